//! How long partitions acknowledge nothing after a fault, or during an operation.

use std::fmt::Write as _;
use std::ops::Range;

use super::inject::Happened;
use super::plan::Kind;
use crate::client::ledger::Ledger;

/// The time from `at_us` until the first record that became due afterwards was acknowledged. `None` if none was.
fn silence_us(ledgers: &[Ledger], partition: i32, at_us: u64) -> Option<u64> {
    let first = |ledger: &Ledger| {
        let later = ledger.entries.partition_point(|entry| entry.due_us < at_us);
        let entries = ledger.entries.iter().enumerate().skip(later);
        let mut mine = entries.filter(|(number, _)| ledger.partition(*number as u64) == partition);
        mine.find_map(|(_, entry)| entry.delivery.is_acknowledged().then(|| entry.settled_us - at_us))
    };
    ledgers.iter().filter_map(first).min()
}

/// The longest time that the producer of one partition got no acknowledgement. A silence that reaches into `during_us` counts
/// in full.
pub fn longest_us(ledgers: &[Ledger], during_us: &Range<u64>) -> u64 {
    let mut longest = 0;
    for ledger in ledgers {
        let mut last_us = vec![None; ledger.head.partitions as usize];
        for (entry, number) in ledger.entries.iter().zip(0..) {
            if entry.delivery.is_acknowledged()
                && let Some(from_us) = last_us[ledger.partition(number) as usize].replace(entry.settled_us)
                && from_us < during_us.end
                && entry.settled_us > during_us.start
            {
                longest = longest.max(entry.settled_us - from_us);
            }
        }
    }
    longest
}

/// Median and worst, in seconds.
fn median_and_worst(mut times_us: Vec<u64>) -> String {
    times_us.sort_unstable();
    let seconds = |us: &u64| *us as f64 / 1e6;
    match (times_us.get(times_us.len() / 2), times_us.last()) {
        (Some(median), Some(worst)) => format!("{:>8.1} s {:>6.1} s", seconds(median), seconds(worst)),
        _ => format!("{:>10} {:>8}", "-", "-"),
    }
}

/// A table of all kinds of faults: how often they happened, and the time without an acknowledgement after each that
/// happened alone, for the partitions that the broker led and for the others.
pub fn table(happened: &[Happened], ledgers: &[Ledger], partitions: i32) -> String {
    let mut table = format!(
        "{:<34} {:>4}   {:^19}   {:^19}\n{:<34} {:>4}   {:>10} {:>8}   {:>10} {:>8}\n",
        "", "", "led there", "other partitions", "fault", "hits", "median", "worst", "median", "worst"
    );
    for kind in Kind::ALL {
        let all: Vec<&Happened> = happened.iter().filter(|fault| fault.kind == kind).collect();
        let times = |led: bool| {
            let alone = all.iter().filter(|fault| fault.alone);
            let each = alone.flat_map(|fault| {
                let mine = (0..partitions).filter(move |partition| fault.led.contains(partition) == led);
                mine.filter_map(|partition| silence_us(ledgers, partition, fault.from_us))
            });
            median_and_worst(each.collect())
        };
        let _ = writeln!(table, "{:<34} {:>4}   {}   {}", kind.name(), all.len(), times(true), times(false));
    }
    table
}

#[cfg(test)]
mod tests {
    use chronik_workload::Delivery;

    use super::*;
    use crate::client::ledger::Entry;

    /// Records of two partitions, due every 100 µs. `settled_us` is 0 for those that were not acknowledged.
    fn ledger(settled_us: &[u64]) -> Ledger {
        let mut ledger = Ledger::default();
        ledger.head.partitions = 2;
        ledger.entries = settled_us
            .iter()
            .enumerate()
            .map(|(n, &settled_us)| Entry {
                due_us: n as u64 * 100,
                settled_us,
                in_doubt: 0,
                delivery: if settled_us == 0 { Delivery::Unknown } else { Delivery::Acknowledged(0) },
            })
            .collect();
        ledger
    }

    #[test]
    fn silence_ends_with_a_record_that_became_due_after_the_fault() {
        // The first record of each partition was under way at 150, and acknowledged afterwards.
        let ledgers = [ledger(&[160, 170, 900, 350, 910, 550])];
        assert_eq!(silence_us(&ledgers, 0, 150), Some(750));
        assert_eq!(silence_us(&ledgers, 1, 150), Some(200));
        assert_eq!(silence_us(&ledgers, 1, 501), None);
        // Producers of other loads are heard, too.
        let more = [ledgers[0].clone(), ledger(&[0, 0, 0, 0, 700, 0])];
        assert_eq!(silence_us(&more, 0, 150), Some(550));
    }

    #[test]
    fn other_partitions_do_not_hide_the_longest_silence() {
        let ledgers = [ledger(&[160, 170, 900, 350, 910, 550])];
        assert_eq!(longest_us(&ledgers, &(300..400)), 740);
        assert_eq!(longest_us(&ledgers, &(900..1_000)), 10);
        assert_eq!(longest_us(&ledgers, &(0..160)), 0);
    }

    #[test]
    fn the_table_separates_the_partitions_of_the_broker_from_others() {
        let fault = |alone, from_us| Happened {
            kind: Kind::KillLeader,
            what: String::new(),
            from_us,
            to_us: 0,
            led: vec![0],
            alone,
        };
        let ledgers = [ledger(&[160, 170, 2_000_150, 1_000_150])];
        let table = table(&[fault(true, 150), fault(false, 0)], &ledgers, 2);
        let row = table.lines().find(|line| line.starts_with("leader killed")).unwrap();
        let columns: Vec<&str> = row.split_whitespace().collect();
        assert_eq!(columns[2..], ["2", "2.0", "s", "2.0", "s", "1.0", "s", "1.0", "s"]);
        assert!(table.lines().any(|line| line.starts_with("clean restart") && line.contains(" 0 ")));
    }
}
