//! Measures the sizes of this broker's replicas, and averages their traffic.

use std::collections::BTreeMap;

use chronik_core::balance::{LoadReport, PartitionLoad};
use chronik_protocol::ids::{TopicId, TopicIdPartition};

/// The time constant of the averages, in intervals: ten minutes by default.
const AVERAGE_INTERVALS: i64 = 20;
/// The rates are acted on after this many intervals.
const WARM_UP_INTERVALS: i64 = 5;
/// The space of deleted files is freed with a delay. So the capacity is the largest within this many intervals.
const CAPACITY_INTERVALS: i64 = 3;

/// A replica at one moment.
pub struct Sample {
    pub id: TopicIdPartition,
    pub is_led: bool,
    pub bytes: u64,
    /// The bytes that clients have written and read since the replica was opened.
    pub counters: [u64; 2],
}

#[derive(Default)]
struct Average {
    counters: [u64; 2],
    /// In bytes per second, times [`Meter::weight`].
    rates: [f64; 2],
    bytes: u64,
}

#[derive(Default)]
pub struct Meter {
    /// The times of the first and the last measurement.
    measured_ms: Option<(i64, i64)>,
    /// The part of the averages' time that has been measured, from 0 to 1.
    weight: f64,
    partitions: BTreeMap<TopicIdPartition, Average>,
    /// With the times of their measurements.
    capacities: Vec<(i64, Option<u64>)>,
}

impl Meter {
    /// Adds a measurement of all replicas. The rates of a partition that has left this broker fade while they grow on its new leader.
    pub fn report(
        &mut self,
        samples: Vec<Sample>,
        capacity_bytes: Option<u64>,
        interval_ms: i64,
        now_ms: i64,
    ) -> LoadReport {
        let is_first = self.measured_ms.is_none();
        let (first_ms, last_ms) = self.measured_ms.unwrap_or((now_ms, now_ms));
        self.measured_ms = Some((first_ms, now_ms));
        let seconds = (now_ms - last_ms).max(1) as f64 / 1000.0;
        let kept = (-1000.0 * seconds / (AVERAGE_INTERVALS * interval_ms) as f64).exp();
        // A new broker has had no traffic. Its averages must rise only as fast as those of the old leaders fade.
        self.weight = if is_first && samples.is_empty() { 1.0 } else { self.weight * kept + (1.0 - kept) };
        let mut before = std::mem::take(&mut self.partitions);
        for Sample { id, is_led, bytes, counters } in samples {
            let last = before.remove(&id).unwrap_or_default();
            // Counters begin at zero when a replica is opened.
            let added = |at: usize| counters[at].checked_sub(last.counters[at]).unwrap_or(counters[at]);
            // Reads from a follower stay there when the leader changes.
            let added = if is_first { [0, 0] } else { [added(0), if is_led { added(1) } else { 0 }] };
            let rates = [0, 1].map(|at| last.rates[at] * kept + added[at] as f64 / seconds * (1.0 - kept));
            self.partitions.insert(id, Average { counters, rates, bytes });
        }
        let left = before.into_iter().map(|(id, last)| {
            (id, Average { rates: last.rates.map(|rate| rate * kept), ..Average::default() })
        });
        self.partitions.extend(left.filter(|(_, average)| average.rates.iter().any(|rate| *rate >= 1.0)));

        self.capacities.retain(|(at_ms, _)| now_ms - at_ms <= CAPACITY_INTERVALS * interval_ms);
        self.capacities.push((now_ms, capacity_bytes));
        LoadReport {
            capacity_bytes: self.capacities.iter().filter_map(|(_, bytes)| *bytes).max(),
            has_rates: self.partitions.is_empty() || now_ms - first_ms >= WARM_UP_INTERVALS * interval_ms,
            topics: self.loads(),
        }
    }

    fn loads(&self) -> Vec<(TopicId, Vec<(i32, PartitionLoad)>)> {
        let mut topics = BTreeMap::<TopicId, Vec<_>>::new();
        for (id, average) in &self.partitions {
            let [write_rate, read_rate] = average.rates.map(|rate| (rate / self.weight).round() as u64);
            let load = PartitionLoad { bytes: average.bytes, write_rate, read_rate };
            if load != PartitionLoad::default() {
                topics.entry(id.topic_id).or_default().push((id.partition, load));
            }
        }
        topics.into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use chronik_core::balance::Usage;
    use chronik_protocol::ids::BrokerId;

    use super::*;

    const ID: TopicIdPartition =
        TopicIdPartition { topic_id: TopicId(chronik_protocol::ids::Uuid::nil()), partition: 0 };

    #[test]
    fn a_partition_keeps_its_rates_when_it_moves() {
        let (mut old, mut new) = (Meter::default(), Meter::default());
        for second in 0..100_u64 {
            // 1,000 bytes are written and 3,000 read each second: until the 50th on the old broker, which then loses the replica.
            let sample = |seconds: u64| Sample {
                id: ID,
                is_led: true,
                bytes: 7,
                counters: [1000 * seconds, 3000 * seconds],
            };
            let on_old = Vec::from_iter((second <= 50).then(|| sample(second)));
            let on_new = Vec::from_iter((second > 50).then(|| sample(second - 50)));
            let now_ms = 1000 * second as i64;
            let reports = [old.report(on_old, None, 1000, now_ms), new.report(on_new, None, 1000, now_ms)];
            let usage = Usage::of([BrokerId(1), BrokerId(2)].into_iter().zip(reports));
            assert_eq!(usage.has_rates(), second >= 5);
            let load = usage.load(ID.topic_id, 0);
            let is_steady = load.write_rate.abs_diff(1000) <= 30 && load.read_rate.abs_diff(3000) <= 90;
            assert!(load.bytes == 7 && (second == 0 || is_steady), "{second}: {load:?}");
        }
    }

    #[test]
    fn space_that_is_not_freed_yet_does_not_shrink_the_disk() {
        let mut meter = Meter::default();
        let capacities = [100, 60, 60, 100, 80, 80, 80, 80];
        let reports = (0..)
            .zip(capacities)
            .map(|(second, bytes)| meter.report(Vec::new(), Some(bytes), 1000, 1000 * second));
        let reported = Vec::from_iter(reports.filter_map(|report| report.capacity_bytes));
        assert_eq!(reported, [100, 100, 100, 100, 100, 100, 100, 80]);
    }
}
