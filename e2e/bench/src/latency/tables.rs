//! The tables of the latency benchmark.

use super::super::host::CpuTime;
use super::super::table::{cell, columns, grouped, ms};
use super::{KAFKA, Latency, Measured, Report};

fn header(names: &str) -> Vec<Vec<String>> {
    vec![names.split(',').map(str::to_owned).collect()]
}

/// A figure, and its relation to that of Kafka under the same load.
fn compared(
    all: &[Measured],
    one: &Measured,
    figure: impl Fn(&Report) -> Option<f64>,
    show: fn(f64) -> String,
) -> String {
    let kafka =
        all.iter().find(|it| it.server == KAFKA && one.server != KAFKA && it.report.rate == one.report.rate);
    cell(figure(&one.report), |value| match kafka.and_then(|kafka| figure(&kafka.report)) {
        Some(kafka) => format!("{} ({:.2})", show(value), value / kafka),
        None => show(value),
    })
}

pub fn even(all: &[Measured]) -> String {
    let mut lines =
        header(",offered/s,records/s,p50,p99,p99.9,p99.99,end to end p50,p99,p99.9,p99.99,disk p99,disk max");
    for one in all {
        let mut line = vec![one.server.to_owned(), cell(one.report.rate.map(|rate| rate as f64), grouped)];
        line.push(grouped(one.report.records_per_second));
        let kinds: [fn(&Report) -> Option<&Latency>; 2] =
            [|it| Some(&it.latency), |it| it.end_to_end.as_ref()];
        let percentiles: [fn(&Latency) -> f64; 4] =
            [|it| it.p50_us, |it| it.p99_us, |it| it.p999_us, |it| it.p9999_us];
        for kind in kinds {
            line.extend(
                percentiles.map(|percentile| compared(all, one, |report| kind(report).map(percentile), ms)),
            );
        }
        line.extend([one.disk.p99_us, one.disk.max_us].map(ms));
        lines.push(line);
    }
    columns(&lines)
}

pub fn saturated(all: &[Measured], disk_mb_per_second: f64) -> String {
    let mut lines = header(",MB/s,of the disk,worst second,p50,p99,p99.9,disk p99,disk max");
    for one in all {
        let worst = one
            .report
            .records_by_second
            .iter()
            .min()
            .map(|worst| *worst as f64 / one.report.records_per_second);
        lines.push(vec![
            one.server.to_owned(),
            compared(all, one, |report| Some(report.megabytes_per_second), grouped),
            format!("{:.2}", one.report.megabytes_per_second / disk_mb_per_second),
            cell(worst, |part| format!("{part:.2}")),
            compared(all, one, |report| Some(report.latency.p50_us), ms),
            compared(all, one, |report| Some(report.latency.p99_us), ms),
            compared(all, one, |report| Some(report.latency.p999_us), ms),
            ms(one.disk.p99_us),
            ms(one.disk.max_us),
        ]);
    }
    columns(&lines)
        + &format!(
            "1 broker, 6 partitions, 32 producers with one batch of 64 KiB in flight; the worst second as a part of the mean\n\
             the disk takes {} MB/s directly\n",
            grouped(disk_mb_per_second)
        )
}

pub fn slow_disk(all: &[(Measured, Measured)]) -> String {
    let mut lines =
        header(",p50,p99,end to end p99,disturbed: p50,p99,end to end p99,p99 divided by the undisturbed");
    for (calm, disturbed) in all {
        let mut line = vec![calm.server.to_owned()];
        for Report { latency, end_to_end, .. } in [&calm.report, &disturbed.report] {
            line.extend([
                ms(latency.p50_us),
                ms(latency.p99_us),
                cell(end_to_end.as_ref().map(|it| it.p99_us), ms),
            ]);
        }
        line.push(format!("{:.2}", disturbed.report.latency.p99_us / calm.report.latency.p99_us));
        lines.push(line);
    }
    columns(&lines)
        + "1,000 records/s; disturbed: the WAL of one broker does nothing for 200 ms every two seconds\n"
}

/// What each kind of thread has used of a processor, for small requests and for big batches.
pub fn threads(small: &Measured, big: &Measured) -> String {
    let mut lines = header("thread,us for a small request,of that in the kernel,us for a MB");
    let total = |time: &CpuTime| time.user_us + time.kernel_us;
    let per_request = |us: f64| format!("{:.2}", us / small.report.requests_all);
    let megabytes = big.report.requests_all * 64.0 * 1024.0 / 1e6;
    for (name, time) in &big.threads {
        let of_small = small.threads.get(name).copied().unwrap_or_default();
        if total(time) / megabytes >= 1.0 || total(&of_small) / small.report.requests_all >= 0.01 {
            lines.push(vec![
                name.clone(),
                per_request(total(&of_small)),
                per_request(of_small.kernel_us),
                grouped(total(time) / megabytes),
            ]);
        }
    }
    columns(&lines)
}
