//! Measures the sizes of this broker's replicas, and averages their traffic.

use std::collections::BTreeMap;

use chronik_base_protocol::ids::{TopicId, TopicIdPartition};
use chronik_logic_data::balance::{LoadReport, PartitionLoad, PerPartition};

/// The time constant of the averages, in intervals: ten minutes by default.
const AVERAGE_INTERVALS: i64 = 20;
/// The rates are acted on after this many intervals.
const WARM_UP_INTERVALS: i64 = 5;
/// The space of deleted files is freed with a delay. So the capacity is the largest within this many intervals.
const CAPACITY_INTERVALS: i64 = 3;

/// What clients have written and read.
#[derive(Clone, Copy, Default)]
pub struct Traffic<T> {
    pub written: T,
    pub read: T,
}

/// A replica at one moment.
pub struct Sample {
    pub id: TopicIdPartition,
    pub is_led: bool,
    pub bytes: u64,
    /// In bytes, since the replica was opened.
    pub counters: Traffic<u64>,
}

/// The averages are times [`Meter::weight`].
#[derive(Clone, Copy, Default)]
struct Average {
    counters: Traffic<u64>,
    /// In bytes per second.
    rates: Traffic<f64>,
    /// The part of the time in which this broker was the leader.
    led: f64,
    bytes: u64,
}

impl Average {
    /// The average after a time in which the replica was not here. `kept` is the weight of the earlier times.
    fn faded(self, kept: f64) -> Average {
        let rates = Traffic { written: self.rates.written * kept, read: self.rates.read * kept };
        Average { rates, led: self.led * kept, ..Average::default() }
    }

    /// The average with a sample that was taken `seconds` after the last one.
    fn with(self, sample: &Sample, seconds: f64, kept: f64) -> Average {
        // Counters begin at zero when a replica is opened.
        let rate = |now: u64, before: u64| now.checked_sub(before).unwrap_or(now) as f64 / seconds;
        let mut next = Average { counters: sample.counters, bytes: sample.bytes, ..self.faded(kept) };
        next.rates.written += rate(sample.counters.written, self.counters.written) * (1.0 - kept);
        // Reads from a follower stay there when the leader changes.
        if sample.is_led {
            next.rates.read += rate(sample.counters.read, self.counters.read) * (1.0 - kept);
            next.led += 1.0 - kept;
        }
        next
    }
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
    /// Adds a measurement of all replicas, and returns the averaged load. `interval_ms` is the usual time between two
    /// measurements. The rates of a partition that has left this broker fade while they grow on its new leader.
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

        // The averages are exponential: the longer the time since the last measurement, the less of them is kept.
        let seconds = (now_ms - last_ms).max(1) as f64 / 1000.0;
        let kept = (-1000.0 * seconds / (AVERAGE_INTERVALS * interval_ms) as f64).exp();
        // The averages are divided by `weight`, so that they are not too low after a start. A broker that starts without
        // replicas has had no traffic, so its past counts as measured: its averages must rise only as fast as those of the
        // old leaders fade.
        self.weight = if is_first && samples.is_empty() { 1.0 } else { self.weight * kept + (1.0 - kept) };

        let mut before = std::mem::take(&mut self.partitions);
        for sample in samples {
            // The first measurement only shows where the counters stand. A replica that appears later counts from zero.
            let counters = if is_first { sample.counters } else { Traffic::default() };
            let last = before.remove(&sample.id).unwrap_or(Average { counters, ..Average::default() });
            self.partitions.insert(sample.id, last.with(&sample, seconds, kept));
        }

        // A partition without a sample has left this broker. It is forgotten when its rates fall below one byte per second.
        let left = before.into_iter().map(|(id, last)| (id, last.faded(kept)));
        self.partitions
            .extend(left.filter(|(_, average)| average.rates.written.max(average.rates.read) >= 1.0));

        self.capacities.retain(|(at_ms, _)| now_ms - at_ms <= CAPACITY_INTERVALS * interval_ms);
        self.capacities.push((now_ms, capacity_bytes));

        LoadReport {
            capacity_bytes: self.capacities.iter().filter_map(|(_, bytes)| *bytes).max(),
            has_rates: self.partitions.is_empty() || now_ms - first_ms >= WARM_UP_INTERVALS * interval_ms,
            topics: self.by_topic(|average| self.load(average)),
            led_permille: self.by_topic(|average| (1000.0 * average.led / self.weight).round() as u16),
            ..LoadReport::default()
        }
    }

    fn load(&self, average: &Average) -> PartitionLoad {
        let rate = |weighted: f64| (weighted / self.weight).round() as u64;
        PartitionLoad {
            bytes: average.bytes,
            write_rate: rate(average.rates.written),
            read_rate: rate(average.rates.read),
        }
    }

    /// A figure for each partition, unless it is zero.
    fn by_topic<T: Default + PartialEq>(&self, figure: impl Fn(&Average) -> T) -> PerPartition<T> {
        let mut topics = BTreeMap::<TopicId, Vec<(i32, T)>>::new();
        for (id, average) in &self.partitions {
            let figure = figure(average);
            if figure != T::default() {
                topics.entry(id.topic_id).or_default().push((id.partition, figure));
            }
        }
        topics.into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use chronik_base_protocol::ids::BrokerId;
    use chronik_logic_data::balance::Usage;

    use super::*;

    const ID: TopicIdPartition =
        TopicIdPartition { topic_id: TopicId(chronik_base_protocol::ids::Uuid::nil()), partition: 0 };

    #[test]
    fn a_partition_keeps_its_rates_when_it_moves() {
        let (mut old, mut new) = (Meter::default(), Meter::default());
        for second in 0..100_u64 {
            // 1,000 bytes are written and 3,000 read each second: until the 50th on the old broker, which then loses the replica.
            let sample = |seconds: u64| Sample {
                id: ID,
                is_led: true,
                bytes: 7,
                counters: Traffic { written: 1000 * seconds, read: 3000 * seconds },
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
    fn rates_stay_right_while_a_leader_is_down_and_after_its_restart() {
        let (mut first, mut second) = (Meter::default(), Meter::default());
        let sample = |is_led, seconds: u64| {
            vec![Sample { id: ID, is_led, bytes: 7, counters: Traffic { written: 1000 * seconds, read: 0 } }]
        };
        for time in 0..120_u64 {
            // The first broker leads, except from the 41st to the 60th second, in which it is down.
            let (is_down, now_ms) = ((41..=60).contains(&time), 1000 * time as i64);
            let mut reports = vec![(
                BrokerId(2),
                second.report(sample(is_down, time.clamp(40, 60) - 40), None, 1000, now_ms),
            )];
            if is_down {
                first = Meter::default();
            } else {
                let seconds = if time > 60 { time - 60 } else { time };
                reports.push((BrokerId(1), first.report(sample(true, seconds), None, 1000, now_ms)));
            }
            let rate = Usage::of(reports).load(ID.topic_id, 0).write_rate;
            // The first report after a start has no rates.
            assert!(rate.abs_diff(1000) <= 30 || [0, 61].contains(&time), "{time}: {rate}");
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
