//! The results of all rows, and their table for one broker.

use serde::Serialize;

use super::life::{Life, Lives, Recovery};
use super::rows::{Measured, median};
use super::table::{cell, columns, grouped, ms};

/// All results.
#[derive(Debug, Default, Serialize)]
pub struct Results {
    /// Throughput and latency, by row.
    pub rows: Vec<Measured>,
    /// Chronik's WAL engine and flush mode, according to its metrics.
    pub wal: Option<String>,
    /// Memory and startup times.
    pub lives: Lives,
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

    /// The rate of a row in relation to that of another.
    pub fn ratio(&self, key: &str, to: &str) -> Option<f64> {
        Some(self.rate(key)? / self.rate(to)?)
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
        let both = |number: fn(&Life) -> f64, unit: &str| {
            [&self.lives.chronik, &self.lives.kafka].map(|rounds| {
                let value = median(rounds.iter().map(number));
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
        Measured {
            key,
            title: key,
            samples,
            pressures: Vec::new(),
            warmed_up: true,
            verified: false,
            failures: Vec::new(),
        }
    }

    #[test]
    fn tables_and_ratios_use_medians() {
        let rows = vec![
            measured("adaptive", &[90_000.0, 110_000.0, 100_000.0], 1_000.0),
            measured("kafka", &[50_000.0], 1_000.0),
        ];
        let results = Results { rows, ..Results::default() };

        assert_eq!(results.ratio("adaptive", "kafka"), Some(2.0));
        assert_eq!(results.ratio("adaptive", "floor"), None);
        let table = results.table();
        assert!(table.contains("adaptive") && table.contains("100,000"), "{table}");
    }
}
