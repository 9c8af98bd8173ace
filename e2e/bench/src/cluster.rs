//! The table of `--cluster`: three brokers beside three nodes of Kafka.

use super::results::{Results, runs};
use super::table::{cell, columns, grouped, ms};

const COLUMNS: [&str; 10] =
    ["", "to Kafka", "records/s", "p50 ms", "p99 ms", "flushes", "messages", "bytes", "CPU us", "runs"];
const LEGEND: &str = "\
to Kafka: the rate, divided by that of Kafka under the same load
flushes (of the disk), messages and bytes between brokers, CPU us of all brokers: per record
128 producers, one producer: 256-byte records, one in flight for each producer
big batches, reading: values of 1 KiB, by kafka-producer-perf-test and kafka-consumer-perf-test
";

/// One line for each row, first in relation to Kafka.
pub fn table(results: &Results) -> String {
    let mut lines = vec![COLUMNS.map(str::to_owned).to_vec()];
    for row in &results.rows {
        let servers = ["-previous", "-kafka", "-quorum", "-replicated"];
        let load = servers.iter().fold(row.key, |key, server| key.trim_end_matches(server));
        lines.push(vec![
            row.title.to_owned(),
            cell(results.ratio(row.key, &format!("{load}-kafka")), |ratio| format!("{ratio:.2}")),
            cell(row.rate(), grouped),
            cell(row.median(|sample| sample.p50_us), ms),
            cell(row.median(|sample| sample.p99_us), ms),
            cell(row.cost(|used| used.device_flushes), |flushes| format!("{flushes:.3}")),
            cell(row.cost(|used| used.peer_messages), |messages| format!("{messages:.3}")),
            cell(row.cost(|used| used.peer_bytes), grouped),
            cell(row.cost(|used| used.processor_us), |us| format!("{us:.1}")),
            runs(row),
        ]);
    }
    columns(&lines) + LEGEND
}

#[cfg(test)]
mod tests {
    use super::super::rows::{Measured, Sample};
    use super::super::used::Used;
    use super::*;

    #[test]
    fn rates_are_in_relation_to_kafka_and_costs_to_records() {
        let measured = |key, rate, used| {
            let sample = Sample {
                records_per_second: rate,
                p50_us: Some(1_500.0),
                p99_us: None,
                used,
                used_for: Some(1_000.0),
                generator_us_per_request: None,
                errors: 0,
            };
            Measured {
                key,
                title: key,
                samples: vec![sample],
                pressures: vec![],
                warmed_up: true,
                verified: false,
                failures: vec![],
            }
        };
        let used = Used { peer_messages: Some(400.0), peer_bytes: Some(600_000.0), ..Used::default() };
        let kafka = Used { processor_us: Some(350_000.0), ..Used::default() };
        let rows = vec![measured("cluster", 36_000.0, used), measured("cluster-kafka", 9_000.0, kafka)];
        let table = table(&Results { rows, ..Results::default() });
        let cells = |line: usize| table.lines().nth(line).unwrap().split_whitespace().collect::<Vec<_>>();
        assert_eq!(cells(1), ["cluster", "4.00", "36,000", "1.50", "-", "-", "0.400", "600", "-", "1"]);
        assert_eq!(cells(2), ["cluster-kafka", "1.00", "9,000", "1.50", "-", "-", "-", "-", "350.0", "1"]);
    }
}
