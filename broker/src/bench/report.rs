//! The results of a run, as a table and as JSON.

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};

use hdrhistogram::Histogram;
use serde::Serialize;

use super::engine::{Load, Outcome};
use super::plan::Plan;
use super::stats::Second;
use super::verify::Verification;
use crate::cli::count;

/// Latencies of acknowledged requests, in microseconds.
#[derive(Debug, Clone, Serialize)]
pub struct Latency {
    /// Median.
    pub p50_us: f64,
    /// 90th percentile.
    pub p90_us: f64,
    /// 99th percentile.
    pub p99_us: f64,
    /// 99.9th percentile.
    pub p999_us: f64,
    /// 99.99th percentile.
    pub p9999_us: f64,
    /// Maximum.
    pub max_us: f64,
    /// Arithmetic mean.
    pub mean_us: f64,
    /// Pairs of a percentile and its latency, from the median to 99.99, evenly spaced on a logarithmic scale.
    pub curve: Vec<(f64, f64)>,
}

impl Latency {
    /// Summarizes a histogram of latencies in nanoseconds.
    pub(super) fn of(latency: &Histogram<u64>) -> Latency {
        let micros = |quantile| latency.value_at_quantile(quantile) as f64 / 1e3;
        let quantiles = (3..=40).map(|tenths| 1.0 - 0.1_f64.powf(f64::from(tenths) / 10.0));
        Latency {
            p50_us: micros(0.5),
            p90_us: micros(0.9),
            p99_us: micros(0.99),
            p999_us: micros(0.999),
            p9999_us: micros(0.9999),
            max_us: latency.max() as f64 / 1e3,
            mean_us: latency.mean() / 1e3,
            curve: quantiles.map(|quantile| (100.0 * quantile, micros(quantile))).collect(),
        }
    }
}

impl fmt::Display for Latency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let percentiles = [
            ("p50", self.p50_us),
            ("p90", self.p90_us),
            ("p99", self.p99_us),
            ("p99.9", self.p999_us),
            ("max", self.max_us),
        ];
        f.write_str(&percentiles.map(|(name, us)| format!("{name} {}", duration(us))).join("   "))
    }
}

/// The statistics of the floor's server.
#[derive(Debug, Clone, Default, PartialEq, Serialize, serde::Deserialize)]
pub struct FloorGroups {
    /// The number of writes, each with a flush.
    pub groups: u64,
    /// The number of requests in them.
    pub requests: u64,
    /// The total size of these requests.
    pub bytes: u64,
    /// The number of bytes written, including padding.
    pub bytes_written: u64,
    /// The server's CPU time, without the preparation of its file.
    pub cpu_us: u64,
}

/// The results of a run.
#[derive(Debug, Clone, Serialize)]
pub struct Report {
    /// `broker` or `floor`.
    pub target: &'static str,
    /// The address given by the user.
    pub bootstrap: String,
    /// The topic.
    pub topic: String,
    /// The Produce version used.
    pub produce_version: i16,
    /// The number of partitions.
    pub partitions: usize,
    /// The number of producers, each with its own connection.
    pub producers: u32,
    /// The maximum number of unanswered requests per producer.
    pub in_flight: u32,
    /// The size of each value, in bytes.
    pub record_bytes: usize,
    /// The number of records per request.
    pub records_per_batch: u32,
    /// `0`, `1` or `all`.
    pub acks: String,
    /// Whether the producers were idempotent.
    pub idempotent: bool,
    /// The requested number of records per second; `null` if it was not limited.
    pub rate: Option<u64>,
    /// The seed for the contents of the records.
    pub seed: u64,
    /// The duration of the measurement, in seconds.
    pub seconds: f64,
    /// The number of records acknowledged in this time.
    pub records: u64,
    /// The number of requests acknowledged in the whole run, including the warm-up.
    pub requests_all: u64,
    /// The number of records acknowledged per second.
    pub records_per_second: f64,
    /// The size of the acknowledged values per second, in 10^6 bytes.
    pub megabytes_per_second: f64,
    /// The latency from sending a request (with a fixed rate: from its scheduled time) until its response.
    pub latency: Latency,
    /// With `--end-to-end`: the latency from the scheduled time of a request until a consumer has its records.
    pub end_to_end: Option<Latency>,
    /// The number of records acknowledged in each whole second.
    pub records_by_second: Vec<u64>,
    /// The number of errors in the whole run, by name.
    pub errors: BTreeMap<String, u64>,
    /// The number of requests retried by idempotent producers.
    pub resent: u64,
    /// The number of requests acknowledged as duplicates without an offset.
    pub duplicates: u64,
    /// The CPU time of the generator per request, in microseconds.
    pub generator_us_per_request: f64,
    /// The results of `--verify`.
    pub verification: Option<Verification>,
    /// The statistics of the floor's server.
    pub floor: Option<FloorGroups>,
}

impl Report {
    /// Creates the report of a run.
    pub fn new(target: &'static str, bootstrap: &str, plan: &Plan, load: &Load, outcome: &Outcome) -> Self {
        let stats = &outcome.stats;
        let seconds = outcome.elapsed.as_secs_f64();
        let records = stats.requests * u64::from(load.records_per_batch);
        Self {
            target,
            bootstrap: bootstrap.to_owned(),
            topic: plan.topic.clone(),
            produce_version: plan.version,
            partitions: plan.targets.len(),
            producers: load.producers,
            in_flight: load.in_flight,
            record_bytes: load.record_bytes,
            records_per_batch: load.records_per_batch,
            acks: load.acks.to_string(),
            idempotent: false,
            rate: load.rate,
            seed: load.seed,
            seconds,
            records,
            requests_all: stats.requests_all,
            records_per_second: records as f64 / seconds,
            megabytes_per_second: records as f64 * load.record_bytes as f64 / 1e6 / seconds,
            records_by_second: stats.records_by_second.clone(),
            latency: Latency::of(&stats.latency),
            end_to_end: None,
            errors: stats.errors.clone(),
            resent: stats.resent,
            duplicates: stats.duplicates,
            generator_us_per_request: stats.cpu.as_secs_f64() * 1e6 / stats.requests.max(1) as f64,
            verification: None,
            floor: None,
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        load_line(f, self)?;

        // With acks=0 there are no responses, and so no latency.
        writeln!(
            f,
            "{:>13}  {} records/s   {:.1} MB/s   ({} records in {:.1} s)",
            if self.acks == "0" { "sent" } else { "acknowledged" },
            grouped(self.records_per_second as u64),
            self.megabytes_per_second,
            grouped(self.records),
            self.seconds
        )?;
        if self.acks != "0" {
            writeln!(f, "{:>13}  {}", "latency", self.latency)?;
        }
        if let Some(latency) = &self.end_to_end {
            writeln!(f, "{:>13}  {latency}", "end to end")?;
        }

        error_lines(f, self)?;
        if let Some(groups) = &self.floor {
            writeln!(
                f,
                "{:>13}  {} writes with a flush, {:.1} requests per write, {:.0}% padding",
                "groups",
                grouped(groups.groups),
                groups.requests as f64 / groups.groups.max(1) as f64,
                100.0 - 100.0 * groups.bytes as f64 / groups.bytes_written.max(1) as f64
            )?;
        }
        writeln!(f, "{:>13}  {:.2} us of CPU per request", "generator", self.generator_us_per_request)?;
        match &self.verification {
            None => Ok(()),
            Some(v) => verification(f, v),
        }
    }
}

/// Describes the load.
fn load_line(f: &mut fmt::Formatter<'_>, report: &Report) -> fmt::Result {
    let mut shape = format!(
        "{} x {} in flight, {} x {} B records per request, acks={}{}, {}",
        count(report.producers, "producer"),
        report.in_flight,
        report.records_per_batch,
        report.record_bytes,
        report.acks,
        if report.idempotent { ", idempotent" } else { "" },
        count(report.partitions, "partition"),
    );
    if let Some(rate) = report.rate {
        write!(shape, ", limited to {} records/s", grouped(rate))?;
    }
    writeln!(f, "\n{:>13}  {shape}", report.target)
}

/// Lists the errors and the retries.
fn error_lines(f: &mut fmt::Formatter<'_>, report: &Report) -> fmt::Result {
    if report.errors.is_empty() {
        writeln!(f, "{:>13}  none", "errors")?;
    }
    for (at, (error, count)) in report.errors.iter().enumerate() {
        writeln!(f, "{:>13}  {} x {error}", if at == 0 { "errors" } else { "" }, grouped(*count))?;
    }

    if report.resent + report.duplicates > 0 {
        let resent = count(grouped(report.resent), "request");
        let duplicates = grouped(report.duplicates);
        writeln!(f, "{:>13}  {resent} retried, {duplicates} acknowledged as duplicates", "retries")?;
    }
    Ok(())
}

fn verification(f: &mut fmt::Formatter<'_>, v: &Verification) -> fmt::Result {
    writeln!(
        f,
        "{:>13}  {} of {} acknowledged records have the right offset and contents",
        if v.is_good() { "verified" } else { "NOT VERIFIED" },
        grouped(v.found),
        grouped(v.acknowledged)
    )?;
    writeln!(
        f,
        "{:>13}  {} missing, {} at a wrong offset or duplicated, {} changed; {} found that were not acknowledged",
        "",
        grouped(v.missing),
        grouped(v.misplaced),
        grouped(v.corrupt),
        grouped(v.unacknowledged)
    )?;
    for fault in &v.faults {
        writeln!(f, "{:>13}  {fault}", "")?;
    }
    Ok(())
}

/// The progress line of one second.
pub fn progress(second: &Second) -> String {
    format!(
        "{:>5} s {} {:>10} records/s   p50 {:>8}   p99 {:>8}{}",
        second.at,
        if second.warming { "warming" } else { "       " },
        grouped(second.records),
        duration(second.p50_ns as f64 / 1e3),
        duration(second.p99_ns as f64 / 1e3),
        match second.errors {
            0 => String::new(),
            errors => format!("   {} so far", count(grouped(errors), "error")),
        }
    )
}

/// A count with commas between thousands.
pub fn grouped(count: u64) -> String {
    let digits = count.to_string();
    let mut out = String::with_capacity(digits.len() + digits.len() / 3);
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

/// Formats microseconds in a suitable unit.
pub(super) fn duration(us: f64) -> String {
    match us {
        us if us < 1_000.0 => format!("{us:.0} us"),
        us if us < 100_000.0 => format!("{:.2} ms", us / 1e3),
        us if us < 1_000_000.0 => format!("{:.0} ms", us / 1e3),
        us => format!("{:.1} s", us / 1e6),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_formatted() {
        for (count, text) in [(0, "0"), (999, "999"), (1_000, "1,000"), (1_234_567, "1,234,567")] {
            assert_eq!(grouped(count), text);
        }
        for (us, text) in
            [(94.4, "94 us"), (1_500.0, "1.50 ms"), (250_000.0, "250 ms"), (2_500_000.0, "2.5 s")]
        {
            assert_eq!(duration(us), text);
        }
    }
}
