//! The sizes and rates that brokers report. They are not in the metadata log: the active controller keeps them in memory.

use std::collections::BTreeMap;

use chronik_protocol::ids::{BrokerId, TopicId};
use serde::{Deserialize, Serialize};

/// The size of a partition, and its clients' average traffic in bytes per second. Replication is not included, or moves would
/// cause moves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "[u64; 3]", into = "[u64; 3]")]
pub struct PartitionLoad {
    /// Without the segments that are in the tier, which give way when a disk runs short.
    pub bytes: u64,
    pub write_rate: u64,
    /// What consumers read from the leader.
    pub read_rate: u64,
}

impl PartitionLoad {
    /// The traffic that only the leader has.
    pub fn leader_rate(&self) -> u64 {
        self.write_rate.saturating_add(self.read_rate)
    }
}

impl From<[u64; 3]> for PartitionLoad {
    fn from([bytes, write_rate, read_rate]: [u64; 3]) -> PartitionLoad {
        PartitionLoad { bytes, write_rate, read_rate }
    }
}

impl From<PartitionLoad> for [u64; 3] {
    fn from(load: PartitionLoad) -> [u64; 3] {
        [load.bytes, load.write_rate, load.read_rate]
    }
}

/// What one broker has measured.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadReport {
    /// The space for replicas: what they take, and the free space above the reserve. `None` if the file system has no size.
    pub capacity_bytes: Option<u64>,
    /// Whether the broker has measured long enough for its rates to be acted on.
    pub has_rates: bool,
    /// Its replicas, and the partitions that it has recently led, by their numbers. Empty and idle ones are left out.
    pub topics: Vec<(TopicId, Vec<(i32, PartitionLoad)>)>,
}

/// A broker's space for replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Disk {
    pub capacity_bytes: u64,
    pub used_bytes: u64,
}

impl Disk {
    /// This percentage of the capacity.
    pub fn share(&self, percent: u64) -> u64 {
        (u128::from(self.capacity_bytes) * u128::from(percent) / 100) as u64
    }

    /// Whether `bytes` more would leave it at or below `percent`.
    pub fn fits(&self, bytes: u64, percent: u64) -> bool {
        (u128::from(self.used_bytes) + u128::from(bytes)) * 100
            <= u128::from(self.capacity_bytes) * u128::from(percent)
    }

    /// How full it would be with `bytes` more, in thousandths.
    pub fn permille_with(&self, bytes: u64) -> u64 {
        let used = u128::from(self.used_bytes) + u128::from(bytes);
        u64::try_from(used * 1000 / u128::from(self.capacity_bytes.max(1))).unwrap_or(u64::MAX)
    }
}

/// The reports of all brokers together.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The brokers that have reported, with their disks at that time.
    disks: BTreeMap<BrokerId, Option<Disk>>,
    lacks_rates: bool,
    /// Whether reports are collected at all. If not, decisions go by counts.
    is_collected: bool,
    topics: BTreeMap<TopicId, BTreeMap<i32, PartitionLoad>>,
}

impl Usage {
    /// A partition has the size of its largest replica, so that one that is catching up counts in full. Its rates are the sums
    /// over all brokers, so that a change of the leader does not affect them.
    pub fn of(reports: impl IntoIterator<Item = (BrokerId, LoadReport)>) -> Usage {
        let mut usage = Usage { is_collected: true, ..Usage::default() };
        for (id, report) in reports {
            let mut used_bytes = 0_u64;
            for (topic, partitions) in report.topics {
                let known = usage.topics.entry(topic).or_default();
                for (number, load) in partitions {
                    used_bytes = used_bytes.saturating_add(load.bytes);
                    let sum = known.entry(number).or_default();
                    sum.bytes = sum.bytes.max(load.bytes);
                    sum.write_rate = sum.write_rate.saturating_add(load.write_rate);
                    sum.read_rate = sum.read_rate.saturating_add(load.read_rate);
                }
            }
            usage
                .disks
                .insert(id, report.capacity_bytes.map(|capacity_bytes| Disk { capacity_bytes, used_bytes }));
            usage.lacks_rates |= !report.has_rates;
        }
        usage
    }

    pub fn has_report(&self, id: BrokerId) -> bool {
        self.disks.contains_key(&id)
    }

    /// Whether reports are collected, but that of this broker is missing.
    pub fn awaits(&self, id: BrokerId) -> bool {
        self.is_collected && !self.has_report(id)
    }

    /// See [`LoadReport::has_rates`].
    pub fn has_rates(&self) -> bool {
        !self.lacks_rates
    }

    /// The disks of known size, as they were reported.
    pub fn disks(&self) -> impl Iterator<Item = (BrokerId, Disk)> {
        self.disks.iter().filter_map(|(id, disk)| Some((*id, (*disk)?)))
    }

    /// All zero if no broker has reported the partition.
    pub fn load(&self, topic: TopicId, partition: i32) -> PartitionLoad {
        self.topics.get(&topic).and_then(|loads| loads.get(&partition)).copied().unwrap_or_default()
    }
}
