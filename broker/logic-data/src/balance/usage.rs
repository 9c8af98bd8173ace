//! The sizes and rates that brokers report. They are not in the metadata log: the active controller keeps them in memory.

use std::collections::{BTreeMap, BTreeSet};

use chronik_base_protocol::ids::{BrokerId, TopicId};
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

/// A figure for partitions, by their topics and numbers.
pub type PerPartition<T> = Vec<(TopicId, Vec<(i32, T)>)>;

/// What one broker has measured.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadReport {
    /// The space for replicas: what they take, and the free space above the reserve. `None` if the file system has no size.
    pub capacity_bytes: Option<u64>,
    /// Whether the broker has measured long enough for its rates to be acted on.
    pub has_rates: bool,
    /// Its replicas, and the partitions that it has recently led, by their numbers. Empty and idle ones are left out.
    pub topics: PerPartition<PartitionLoad>,
    /// In how many thousandths of the time that its rates cover it has led partitions.
    pub led_permille: PerPartition<u16>,
    #[serde(default)]
    pub file_system: Option<FileSystem>,
    /// It has tiered replicas, but has not been able to verify the store.
    #[serde(default)]
    pub lacks_store: bool,
    /// It has to copy replicas for reassignments, and none of them has advanced for a long time.
    #[serde(default)]
    pub has_idle_copies: bool,
    /// The partitions that it does not serve, because records were lost.
    #[serde(default)]
    pub fenced_partitions: usize,
}

/// The file system of a broker's data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileSystem {
    /// The same for all brokers that share it.
    pub id: String,
    /// The part of the broker's capacity that its own segments take.
    pub segment_bytes: u64,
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
    /// The groups of several brokers with one file system. Each of them has the figures of the whole in `disks`.
    shared_file_systems: Vec<Vec<BrokerId>>,
    without_store: BTreeSet<BrokerId>,
    with_idle_copies: BTreeSet<BrokerId>,
    fenced_partitions: BTreeMap<BrokerId, usize>,
    lacks_rates: bool,
    /// Whether reports are collected at all. If not, decisions go by counts.
    is_collected: bool,
    topics: BTreeMap<TopicId, BTreeMap<i32, PartitionLoad>>,
}

impl Usage {
    pub fn of(reports: impl IntoIterator<Item = (BrokerId, LoadReport)>) -> Usage {
        let reports: Vec<(BrokerId, LoadReport)> = reports.into_iter().collect();
        let mut usage = Usage { is_collected: true, ..Usage::default() };
        for (id, report) in &reports {
            usage.add(*id, report);
        }
        usage.scale_to_whole_time(&reports);
        usage.join_shared_disks(&reports);
        usage
    }

    /// A partition has the size of its largest replica, so that one that is catching up counts in full. Its rates are the sums
    /// over all brokers, so that a change of the leader does not affect them.
    fn add(&mut self, id: BrokerId, report: &LoadReport) {
        let mut used_bytes = 0_u64;
        for (topic, partitions) in &report.topics {
            let known = self.topics.entry(*topic).or_default();
            for (number, load) in partitions {
                used_bytes = used_bytes.saturating_add(load.bytes);
                let sum = known.entry(*number).or_default();
                sum.bytes = sum.bytes.max(load.bytes);
                sum.write_rate = sum.write_rate.saturating_add(load.write_rate);
                sum.read_rate = sum.read_rate.saturating_add(load.read_rate);
            }
        }

        self.disks
            .insert(id, report.capacity_bytes.map(|capacity_bytes| Disk { capacity_bytes, used_bytes }));
        self.lacks_rates |= !report.has_rates;
        self.without_store.extend(report.lacks_store.then_some(id));
        self.with_idle_copies.extend(report.has_idle_copies.then_some(id));
        self.fenced_partitions.insert(id, report.fenced_partitions);
    }

    /// The times for which brokers have led a partition add up to the whole, except after an outage: a broker that is
    /// down reports nothing, and one that has restarted reports its short time as the whole. The sums of the rates are
    /// wrong by the same factor.
    fn scale_to_whole_time(&mut self, reports: &[(BrokerId, LoadReport)]) {
        let mut led_permille = BTreeMap::<TopicId, BTreeMap<i32, u64>>::new();
        for (_, report) in reports {
            for (topic, partitions) in &report.led_permille {
                let sums = led_permille.entry(*topic).or_default();
                for (number, permille) in partitions {
                    *sums.entry(*number).or_default() += u64::from(*permille);
                }
            }
        }

        for (topic, sums) in led_permille {
            let Some(loads) = self.topics.get_mut(&topic) else { continue };
            for (number, permille) in sums.into_iter().filter(|(_, permille)| *permille > 0) {
                loads.entry(number).and_modify(|load| {
                    load.write_rate = load.write_rate.saturating_mul(1000) / permille;
                    load.read_rate = load.read_rate.saturating_mul(1000) / permille;
                });
            }
        }
    }

    /// Each of the brokers on one file system reports all its free space as its own.
    fn join_shared_disks(&mut self, reports: &[(BrokerId, LoadReport)]) {
        let mut by_file_system = BTreeMap::<&str, Vec<(BrokerId, u64, Disk)>>::new();
        for (id, report) in reports {
            if let Some((file_system, disk)) = report.file_system.as_ref().zip(self.disks[id]) {
                by_file_system.entry(&file_system.id).or_default().push((
                    *id,
                    file_system.segment_bytes,
                    disk,
                ));
            }
        }

        for sharing in by_file_system.into_values().filter(|brokers| brokers.len() > 1) {
            let all_segment_bytes = sharing.iter().map(|(_, bytes, _)| *bytes).fold(0, u64::saturating_add);
            let used_bytes = sharing.iter().map(|(.., disk)| disk.used_bytes).fold(0, u64::saturating_add);
            for (id, segment_bytes, disk) in &sharing {
                let capacity_bytes = disk.capacity_bytes.saturating_add(all_segment_bytes - segment_bytes);
                self.disks.insert(*id, Some(Disk { capacity_bytes, used_bytes }));
            }
            self.shared_file_systems.push(sharing.into_iter().map(|(id, ..)| id).collect());
        }
    }

    /// The groups of several brokers that have one file system.
    pub fn shared_file_systems(&self) -> &[Vec<BrokerId>] {
        &self.shared_file_systems
    }

    /// All brokers on the file system of this one; none if it is alone there.
    pub fn sharing_with(&self, id: BrokerId) -> &[BrokerId] {
        self.shared_file_systems.iter().find(|brokers| brokers.contains(&id)).map_or(&[], Vec::as_slice)
    }

    /// See [`LoadReport::lacks_store`].
    pub fn without_store(&self) -> &BTreeSet<BrokerId> {
        &self.without_store
    }

    /// See [`LoadReport::has_idle_copies`].
    pub fn has_idle_copies(&self, id: BrokerId) -> bool {
        self.with_idle_copies.contains(&id)
    }

    /// See [`LoadReport::fenced_partitions`]. `None` without a report.
    pub fn fenced_partitions(&self, id: BrokerId) -> Option<usize> {
        self.fenced_partitions.get(&id).copied()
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

    /// The partitions of a topic that a broker has reported, by their numbers.
    pub fn loads(&self, topic: TopicId) -> impl Iterator<Item = (i32, PartitionLoad)> {
        self.topics.get(&topic).into_iter().flatten().map(|(number, load)| (*number, *load))
    }

    /// All zero if no broker has reported the partition.
    pub fn load(&self, topic: TopicId, partition: i32) -> PartitionLoad {
        self.topics.get(&topic).and_then(|loads| loads.get(&partition)).copied().unwrap_or_default()
    }
}
