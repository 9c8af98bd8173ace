//! Compares the results with the goals, and formats the tables.

use serde::Serialize;

use super::life::{Life, Recovery};
use super::rows::Measured;

/// A goal and the measured value.
#[derive(Debug, Clone, Serialize)]
pub struct Verdict {
    /// The goal.
    pub goal: String,
    /// The measured value.
    pub figure: String,
    /// `met`, `falls short`, or `not measured`.
    pub verdict: &'static str,
}

/// All results.
#[derive(Debug, Default, Serialize)]
pub struct Results {
    /// Throughput and latency, by row.
    pub rows: Vec<Measured>,
    /// Chronik's WAL engine and flush mode, according to its metrics.
    pub wal: Option<String>,
    /// Chronik's memory and startup times.
    pub chronik_life: Option<Life>,
    /// Kafka's memory and startup times.
    pub kafka_life: Option<Life>,
    /// Chronik's recovery times.
    pub recovery: Option<Recovery>,
    /// Chronik's memory for an idle connection with TLS, in bytes.
    pub chronik_connection_bytes: Option<f64>,
    /// The same of Kafka.
    pub kafka_connection_bytes: Option<f64>,
}

impl Results {
    fn row(&self, key: &str) -> Option<&Measured> {
        self.rows.iter().find(|row| row.key == key)
    }

    fn rate(&self, key: &str) -> Option<f64> {
        self.row(key)?.rate()
    }

    fn p50(&self, key: &str) -> Option<f64> {
        self.row(key)?.median(|sample| sample.p50_us)
    }

    fn p99(&self, key: &str) -> Option<f64> {
        self.row(key)?.median(|sample| sample.p99_us)
    }

    /// The rate of a row in relation to that of another.
    pub fn ratio(&self, key: &str, to: &str) -> Option<f64> {
        Some(self.rate(key)? / self.rate(to)?)
    }

    /// All goals with the measured values.
    pub fn verdicts(&self) -> Vec<Verdict> {
        let per_second = |rate: f64| format!("{} records/s", grouped(rate));
        let times = |ratio: f64| format!("{ratio:.2} times");
        let seconds = |s: f64| format!("{s:.2} s");
        let mib = |mib: f64| format!("{mib:.1} MiB");
        let high = "adaptive";
        let lone = self.p50("lone").zip(self.p50("lone-floor")).map(|(us, floor)| us / floor);
        let p99_ms = self.p99(high).map(|us| us / 1e3);
        let spread = self.spread();
        let chronik = self.chronik_life.as_ref();
        let recovery = self.recovery.as_ref();
        vec![
            verdict(
                "fixed lands near 1,280 records/s (1,100 to 1,400)",
                self.rate("fixed"),
                per_second,
                |r| (1_100.0..=1_400.0).contains(&r),
            ),
            verdict("adaptive passes 50,000 records/s", self.rate(high), per_second, |r| r > 50_000.0),
            verdict("adaptive has a p99 under 10 ms", p99_ms, |ms| format!("{ms:.2} ms"), |ms| ms < 10.0),
            verdict("aim: adaptive at 108,000 records/s", self.rate(high), per_second, |r| r >= 108_000.0),
            verdict("aim: 0.8 of the floor", self.ratio(high, "floor"), times, |r| r >= 0.8),
            verdict("1.5 times Kafka as it ships", self.ratio(high, "kafka"), times, |r| r >= 1.5),
            verdict(
                "128 producers: twice Kafka as it ships",
                self.ratio("cluster", "cluster-kafka"),
                times,
                |r| r >= 2.0,
            ),
            verdict(
                "128 producers, replicated: 3 times Kafka",
                self.ratio("cluster-replicated", "cluster-kafka"),
                times,
                |r| r >= 3.0,
            ),
            verdict(
                "one producer, quorum: 1.1 times durable",
                self.ratio("cluster-lone-quorum", "cluster-lone"),
                times,
                |r| r >= 1.1,
            ),
            verdict(
                "one producer, replicated: 1.5 times durable",
                self.ratio("cluster-lone-replicated", "cluster-lone"),
                times,
                |r| r >= 1.5,
            ),
            verdict(
                "big batches: as fast as Kafka",
                self.ratio("cluster-batches", "cluster-batches-kafka"),
                times,
                |r| r >= 1.0,
            ),
            verdict("10 times Kafka with flush.messages=1", self.ratio(high, "kafka-flush"), times, |r| {
                r >= 10.0
            }),
            verdict(
                "1, 3, 100 and 1,000 partitions at most 15% apart",
                spread,
                |part| format!("{:.1}% apart", part * 100.0),
                |part| part <= 0.15,
            ),
            verdict("one producer: p50 within twice the floor's", lone, times, |r| r <= 2.0),
            verdict("at most 50 MB resident when idle", chronik.and_then(|l| l.idle_mib), mib, |m| {
                m * 1.048_576 <= 50.0
            }),
            verdict(
                "first acknowledged record within 1 s of start (new directory)",
                chronik.and_then(|l| l.first_ack_new_s),
                seconds,
                |s| s <= 1.0,
            ),
            verdict(
                "first acknowledged record within 1 s of start (used directory)",
                chronik.and_then(|l| l.first_ack_again_s),
                seconds,
                |s| s <= 1.0,
            ),
            verdict("1 GiB of WAL recovered within 3 s", recovery.map(|r| r.ready_s), seconds, |s| s <= 3.0),
        ]
    }

    /// The difference between the highest and the lowest rate for different numbers of partitions, relative to the
    /// highest.
    fn spread(&self) -> Option<f64> {
        let keys = ["partitions-1", "adaptive", "partitions-100", "partitions-1000"];
        let rates = keys.map(|key| self.rate(key)).into_iter().collect::<Option<Vec<_>>>()?;
        let highest = rates.iter().copied().fold(f64::MIN, f64::max);
        let lowest = rates.iter().copied().fold(f64::MAX, f64::min);
        Some((highest - lowest) / highest)
    }

    /// All results as text tables.
    pub fn table(&self) -> String {
        let header = [
            "",
            "records/s",
            "p50 ms",
            "p99 ms",
            "groups",
            "device flushes",
            "broker us/record",
            "us/request*",
            "runs",
        ];
        let mut lines = vec![header.map(str::to_owned).to_vec()];
        for row in &self.rows {
            lines.push(vec![
                row.title.to_owned(),
                cell(row.rate(), grouped),
                cell(row.median(|s| s.p50_us), ms),
                cell(row.median(|s| s.p99_us), ms),
                cell(row.median(|s| s.used.groups), grouped),
                cell(row.median(|s| s.used.device_flushes), grouped),
                cell(row.cost(|used| used.processor_us), |us| format!("{us:.1}")),
                cell(row.median(|s| s.generator_us_per_request), |us| format!("{us:.1}")),
                runs(row),
            ]);
        }
        let mut text = columns(&lines);
        text += "* CPU time of the load generator itself, on the same processors\n";
        text += "Groups and flushes count the warm-up too. With several groups at the device at once the kernel\n";
        text += "lets one flush serve all that were written before it: fewer flushes than groups.\n";
        if let Some(wal) = &self.wal {
            text += &format!("Chronik's WAL: {wal}\n");
        }
        text.push('\n');
        let mut lines = vec![["", "Chronik", "Kafka"].map(str::to_owned).to_vec()];
        let both = |number: fn(&Life) -> Option<f64>, unit: &str| {
            [&self.chronik_life, &self.kafka_life].map(|life| {
                let value = life.as_ref().and_then(number);
                value.map_or("-".to_owned(), |value| format!("{value:.2} {unit}"))
            })
        };
        let mut line = |title: &str, [chronik, kafka]: [String; 2]| {
            lines.push(vec![title.to_owned(), chronik, kafka]);
        };
        line("resident when idle", both(|life| life.idle_mib, "MiB"));
        line("start to first acknowledged record, new directory", both(|life| life.first_ack_new_s, "s"));
        line("start to first acknowledged record, used directory", both(|life| life.first_ack_again_s, "s"));
        if let Some(recovery) = &self.recovery {
            let wal = format!("{:.0} MiB", recovery.wal_mib);
            let none = || "-".to_owned();
            line(&format!("kill -9, {wal} of WAL: ready"), [format!("{:.2} s", recovery.ready_s), none()]);
            let first = format!("{:.2} s", recovery.first_ack_s);
            line(&format!("kill -9, {wal} of WAL: first acknowledged record"), [first, none()]);
        }
        text + &columns(&lines)
    }

    /// The goals that were measured, as a text table.
    pub fn goals(&self) -> String {
        let mut lines = vec![["goal", "figure", "verdict"].map(str::to_owned).to_vec()];
        let measured = self.verdicts().into_iter().filter(|v| v.verdict != "not measured");
        lines.extend(measured.map(|v| vec![v.goal, v.figure, v.verdict.to_owned()]));
        columns(&lines)
    }
}

/// Compares a value with a goal.
pub fn verdict(
    goal: &str,
    value: Option<f64>,
    show: impl Fn(f64) -> String,
    met: impl Fn(f64) -> bool,
) -> Verdict {
    Verdict {
        goal: goal.to_owned(),
        figure: value.map_or("-".to_owned(), show),
        verdict: match value {
            None => "not measured",
            Some(value) if met(value) => "met",
            Some(_) => "FALLS SHORT",
        },
    }
}

/// A cell of a table.
pub fn cell(value: Option<f64>, show: impl Fn(f64) -> String) -> String {
    value.map_or("-".to_owned(), show)
}

/// Formats microseconds as milliseconds.
pub fn ms(us: f64) -> String {
    format!("{:.2}", us / 1e3)
}

/// How often a row was measured, and what went wrong.
pub fn runs(row: &Measured) -> String {
    let errors: u64 = row.samples.iter().map(|sample| sample.errors).sum();
    let mut runs = row.samples.len().to_string();
    runs += if row.verified { ", verified" } else { "" };
    if errors > 0 {
        runs += &format!(", {errors} errors");
    }
    if !row.failures.is_empty() {
        runs += &format!(", {} FAILED", row.failures.len());
    }
    runs
}

/// Formats a count with thousands separators.
pub fn grouped(value: f64) -> String {
    let digits = format!("{value:.0}");
    let mut out = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

/// Formats a text table. The first column is left-aligned, the others right-aligned.
pub fn columns(lines: &[Vec<String>]) -> String {
    let count = lines.iter().map(Vec::len).max().unwrap_or(0);
    let width = |at: usize| {
        let cells = lines.iter().filter_map(|line| line.get(at));
        cells.map(|cell| cell.chars().count()).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..count).map(width).collect();
    let mut text = String::new();
    for line in lines {
        let cells = line.iter().zip(&widths).enumerate().map(|(at, (cell, width))| match at {
            0 => format!("{cell:<width$}"),
            _ => format!("{cell:>width$}"),
        });
        text += cells.collect::<Vec<_>>().join("  ").trim_end();
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::super::rows::Sample;
    use super::super::used::Used;
    use super::*;

    fn measured(key: &'static str, rates: &[f64], p50_us: f64) -> Measured {
        let sample = |rate: &f64| Sample {
            records_per_second: *rate,
            p50_us: Some(p50_us),
            p99_us: Some(9_000.0),
            used: Used { groups: Some(1_234.0), ..Used::default() },
            used_for: Some(10_000.0),
            generator_us_per_request: Some(3.0),
            errors: 0,
        };
        let samples = rates.iter().map(sample).collect();
        Measured { key, title: key, samples, verified: false, failures: Vec::new() }
    }

    #[test]
    fn goals_are_compared_with_medians() {
        let results = Results {
            rows: vec![
                measured("adaptive", &[90_000.0, 110_000.0, 100_000.0], 1_000.0),
                measured("kafka", &[70_000.0], 1_000.0),
                measured("floor", &[120_000.0], 1_000.0),
                measured("lone", &[5_000.0], 199.0),
                measured("lone-floor", &[9_000.0], 100.0),
                measured("cluster-lone", &[1_000.0], 900.0),
                measured("cluster-lone-quorum", &[1_200.0], 800.0),
                measured("cluster-lone-replicated", &[1_400.0], 700.0),
            ],
            ..Results::default()
        };
        let verdicts = results.verdicts();
        let of = |start: &str| verdicts.iter().find(|v| v.goal.starts_with(start)).unwrap().verdict;
        assert_eq!(of("adaptive passes"), "met");
        assert_eq!(of("aim: adaptive"), "FALLS SHORT");
        assert_eq!(of("aim: 0.8"), "met");
        assert_eq!(of("1.5 times"), "FALLS SHORT");
        assert_eq!(of("one producer: p50"), "met");
        assert_eq!(of("one producer, quorum"), "met");
        assert_eq!(of("one producer, replicated"), "FALLS SHORT");
        assert_eq!(of("10 times"), "not measured");
        assert_eq!(of("1, 3, 100"), "not measured");
        let table = results.table();
        assert!(table.contains("adaptive") && table.contains("100,000"), "{table}");
    }

    #[test]
    fn the_spread_is_relative_to_the_highest_rate() {
        let rows = [("partitions-1", 100.0), ("adaptive", 95.0), ("partitions-100", 90.0)];
        let mut results = Results::default();
        results.rows.extend(rows.map(|(key, rate)| measured(key, &[rate], 1.0)));
        assert_eq!(results.spread(), None);
        results.rows.push(measured("partitions-1000", &[80.0], 1.0));
        assert_eq!(results.spread(), Some(0.2));
    }
}
