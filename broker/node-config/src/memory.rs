//! Sizes the large buffers and the numbers of connections and partitions by the memory limit of the broker's container, and
//! the write-ahead log by its cache and its disk.

use std::fs;
use std::path::Path;

use chronik_store_disk::capacity::Capacity;

use super::values::Values;
use super::{Config, Source, find};

const REQUESTS: &str = "chronik.request.memory.bytes";
const TAIL_CACHE: &str = "chronik.tail.cache.bytes";
const CLEANER: &str = "log.cleaner.dedupe.buffer.size";
const TIER: &str = "chronik.tier.memory.bytes";
/// Each buffer's setting, and two divisors of the memory limit: the first gives its size up to its default, the second
/// above that, if it may grow. Together they take less than the limit, which a test checks. Most of a large limit is
/// left to the page cache.
const SHARES: [(&str, u64, Option<u64>); 6] = [
    (REQUESTS, 8, Some(16)),
    ("chronik.fetch.memory.bytes", 16, Some(32)),
    (TAIL_CACHE, 8, Some(12)),
    (CLEANER, 32, None),
    (TIER, 8, None),
    ("chronik.producer.memory.bytes", 4, None),
];
/// The same for the stored state of the coordinators. It is no buffer: it grows only with the ids that clients name.
const STATE_SHARES: [(&str, u64, Option<u64>); 2] =
    [("chronik.group.memory.bytes", 8, None), ("chronik.transaction.memory.bytes", 32, None)];
const BUFFER_BYTES_MIN: u64 = 1 << 20;
/// A start after a crash replays about as much as the cache holds.
const BUFFER_BYTES_MAX: u64 = 2 << 30;
const CONNECTIONS: &str = "max.connections";
/// Unless their number is set, connections take at most this part of the memory limit.
const CONNECTIONS_DIVISOR: u64 = 4;
/// About what a connection keeps between its requests.
const CONNECTION_BYTES: u64 = 16 << 10;
const TLS_CONNECTION_BYTES: u64 = 32 << 10;
const PARTITIONS: &str = "chronik.partitions.per.broker.max";
/// Unless their number is set, the replicas of partitions take at most this part of the memory limit.
const PARTITIONS_DIVISOR: u64 = 4;
/// What a replica takes at the peak of a start, if it has records and a topic of its own. `cargo xtask growth` checks this.
const PARTITION_BYTES: u64 = 8 << 10;
const WAL_SIZE: &str = "chronik.wal.size.bytes";
/// The segment writer delays writing to segments for at most a quarter of the write-ahead log.
const WAL_PER_CACHE: u64 = 4;
/// Unless it is set, the write-ahead log grows to at most this part of its file system.
const WAL_DISK_PART: u64 = 32;
/// Each file takes a file descriptor.
const WAL_FILES_MAX: u64 = 128;

/// The lowest memory limit of this process's control group and those above it, in bytes, if that is less than the
/// machine has. `root` is that of the file system.
pub(super) fn limit(root: &Path) -> Option<u64> {
    let mount = root.join("sys/fs/cgroup");
    let groups = fs::read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
    let version_2 = own_group(&groups, "").ancestors().map(|group| mount.join(group).join("memory.max"));
    let version_1 = own_group(&groups, "memory")
        .ancestors()
        .map(|group| mount.join("memory").join(group).join("memory.limit_in_bytes"));
    let files = version_2.chain(version_1);
    let limit = files.filter_map(|file| fs::read_to_string(file).ok()?.trim().parse().ok()).min()?;

    let info = fs::read_to_string(root.join("proc/meminfo")).unwrap_or_default();
    let total_kib: Option<u64> =
        info.strip_prefix("MemTotal:").and_then(|rest| rest.split_whitespace().next()?.parse().ok());
    // Without a limit, cgroup v1 reports a huge number.
    (limit >> 10 < total_kib.unwrap_or(1 << 50)).then_some(limit)
}

/// The group of a controller in the text of `/proc/self/cgroup`, relative to the root. In version 2, the controller has no name.
fn own_group<'a>(groups: &'a str, controller: &str) -> &'a Path {
    let group = groups.lines().find_map(|line| {
        let (controllers, group) = line.split_once(':')?.1.split_once(":/")?;
        controllers.split(',').any(|name| name == controller).then_some(group)
    });
    Path::new(group.unwrap_or_default())
}

/// The size of the file system in which a directory is, or will be created.
pub(super) fn disk_bytes(dir: &Path) -> Option<u64> {
    let disk = std::path::absolute(dir).ok()?.ancestors().find_map(|dir| Capacity::read(dir).ok())?;
    Some(disk.size_bytes)
}

/// Gives the buffers that were not set their shares of `limit`.
pub(super) fn fit(config: &mut Config, values: &mut Values, limit: u64) {
    let has_tier = config.tier.location.is_some();
    for (name, divisor, large) in
        SHARES.into_iter().chain(STATE_SHARES).filter(|(name, ..)| has_tier || *name != TIER)
    {
        let Some(key) = find(name).filter(|_| !values.set.contains_key(name)) else { continue };
        let Ok(default) = key.default.parse::<u64>() else { continue };
        let large = large.map_or(0, |divisor| limit / divisor);
        let most = default.max(large.min(BUFFER_BYTES_MAX) & !(BUFFER_BYTES_MIN - 1));
        let share = (limit / divisor).max(BUFFER_BYTES_MIN).min(most);
        if share != default && key.apply(config, &share.to_string()).is_ok() {
            values.set.insert(name.to_string(), (share.to_string(), Source::MemoryLimit));
        }
    }
}

/// Lowers the numbers of connections and partitions to what fits into `limit`, unless they were set.
pub(super) fn fit_counts(config: &mut Config, values: &mut Values, limit: u64) {
    let connection_bytes =
        if config.tls.clients.is_empty() { CONNECTION_BYTES } else { TLS_CONNECTION_BYTES };
    let counts = [
        (CONNECTIONS, limit / CONNECTIONS_DIVISOR / connection_bytes),
        (PARTITIONS, limit / PARTITIONS_DIVISOR / PARTITION_BYTES),
    ];
    for (name, fitting) in counts {
        let Some(key) = find(name).filter(|_| !values.set.contains_key(name)) else { continue };
        let is_lower = key.default.parse().is_ok_and(|default: u64| fitting < default);
        if is_lower && key.apply(config, &fitting.to_string()).is_ok() {
            values.set.insert(name.to_string(), (fitting.to_string(), Source::MemoryLimit));
        }
    }
}

/// Enlarges a write-ahead log whose size was not set, so that records stay in it for as long as they are in the cache.
pub(super) fn fit_wal(config: &mut Config, values: &mut Values, disk_bytes: u64) {
    let wanted = WAL_PER_CACHE * (config.tail_cache_bytes as u64).min(BUFFER_BYTES_MAX);
    let files = wanted.min(disk_bytes / WAL_DISK_PART) / config.wal_file_bytes.max(1);
    let bytes = files.min(WAL_FILES_MAX) * config.wal_file_bytes;
    let is_set = values.set.get(WAL_SIZE).is_some_and(|(_, source)| !matches!(source, Source::Raised(_)));
    if !is_set && bytes > config.wal_size_bytes {
        config.wal_size_bytes = bytes;
        values.set.insert(WAL_SIZE.to_string(), (bytes.to_string(), Source::Raised(TAIL_CACHE)));
    }
}

#[cfg(test)]
mod tests {
    use super::super::{BrokerArgs, ProcessContext};
    use super::*;

    #[test]
    fn the_lowest_limit_above_the_process_counts() {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
            limit(root.path())
        };
        assert_eq!(write("proc/self/cgroup", "0::/slice/unit\n"), None);
        assert_eq!(write("sys/fs/cgroup/slice/unit/memory.max", "max\n"), None);
        assert_eq!(write("sys/fs/cgroup/memory.max", "3000\n"), Some(3000));
        assert_eq!(write("sys/fs/cgroup/slice/memory.max", "2000\n"), Some(2000));
        assert_eq!(write("sys/fs/cgroup/memory/memory.limit_in_bytes", "1000\n"), Some(1000));
        assert_eq!(write("sys/fs/cgroup/memory/system/memory.limit_in_bytes", "900\n"), Some(1000));
        assert_eq!(
            write("proc/self/cgroup", "5:cpu:/\n4:blkio,memory:/system/unit\n"),
            Some(900),
            "a service"
        );
        assert_eq!(write("proc/meminfo", "MemTotal:   1 kB\n"), Some(900));
        assert_eq!(write("proc/meminfo", "MemTotal:   0 kB\n"), None, "more than the machine has");
    }

    fn load(limit_mib: u64, set: &[&str]) -> Config {
        let args = BrokerArgs { set: set.iter().map(ToString::to_string).collect(), ..BrokerArgs::default() };
        let process = ProcessContext {
            is_root: true,
            memory_limit: Some(limit_mib << 20),
            ..ProcessContext::default()
        };
        Config::load(&args, &process).unwrap()
    }

    #[test]
    fn a_small_limit_allows_fewer_connections_unless_they_are_set() {
        let connections = |limit_mib, set| load(limit_mib, set).local().settings.get(CONNECTIONS).cloned();
        assert_eq!(connections(512, &[]).as_deref(), Some("8192"));
        assert_eq!(connections(512, &["max.connections=9000"]).as_deref(), Some("9000"));
        assert_eq!(connections(1024, &[]), None);
    }

    #[test]
    fn a_small_limit_allows_fewer_partitions_unless_they_are_set() {
        let partitions = |limit_mib, set| load(limit_mib, set).local().settings.get(PARTITIONS).cloned();
        assert_eq!(partitions(512, &[]).as_deref(), Some("16384"));
        assert_eq!(partitions(512, &["chronik.partitions.per.broker.max=50000"]).as_deref(), Some("50000"));
        assert_eq!(partitions(4096, &[]), None);
    }

    #[test]
    fn buffers_that_are_not_set_follow_the_limit() {
        let buffers = |limit_mib: u64, set: &[&str]| {
            let config = load(limit_mib, set);
            let keys = config.local().settings.get(CLEANER).map_or(128 << 20, |bytes| bytes.parse().unwrap());
            let producers = config.producer_memory_bytes;
            [config.request_memory_bytes, config.fetch_memory_bytes, config.tail_cache_bytes, keys, producers]
                .map(|bytes| bytes >> 20)
        };
        assert_eq!(buffers(256 << 10, &[]), [2048, 2048, 2048, 128, 2048]);
        assert_eq!(buffers(8192, &[]), [512, 256, 682, 128, 2048]);
        assert_eq!(buffers(1024, &[]), [128, 64, 128, 32, 256]);
        assert_eq!(buffers(512, &[]), [64, 32, 64, 16, 128]);
        assert_eq!(buffers(256, &["chronik.tail.cache.bytes=134217728"]), [32, 16, 128, 8, 64]);
    }

    #[test]
    fn all_buffers_fit_into_512_mib_beside_an_idle_broker() {
        let shares_mib = SHARES.map(|(_, divisor, _)| 512 / divisor);
        let [requests, fetch, ..] = shares_mib;
        let [decompression, replication, links] = [requests / 2, requests / 2, requests / 8];
        let [sessions, waiting_fetches, idle] = [fetch / 2, fetch / 2, 33];
        let derived = decompression + replication + links + sessions + waiting_fetches;
        assert!(shares_mib.iter().sum::<u64>() + derived + idle < 512);
    }

    #[test]
    fn the_wal_grows_with_the_cache_as_far_as_its_disk_allows() {
        let wal_mib = |limit_gib: Option<u64>, disk_bytes: fn(&Path) -> Option<u64>, set: &[&str]| {
            let args =
                BrokerArgs { set: set.iter().map(ToString::to_string).collect(), ..BrokerArgs::default() };
            let memory_limit = limit_gib.map(|gib| gib << 30);
            let process = ProcessContext {
                is_root: true,
                memory_limit,
                disk_bytes: Some(disk_bytes),
                ..ProcessContext::default()
            };
            Config::load(&args, &process).unwrap().wal_size_bytes >> 20
        };
        let large = |_: &Path| Some(1 << 40);
        assert_eq!(wal_mib(None, large, &[]), 512);
        assert_eq!(wal_mib(Some(16), large, &[]), 5440);
        assert_eq!(wal_mib(None, large, &["chronik.tail.cache.bytes=17179869184"]), 8192);
        assert_eq!(wal_mib(Some(16), large, &["chronik.wal.size.bytes=268435456"]), 256);
        assert_eq!(wal_mib(Some(16), large, &["chronik.wal.file.bytes=16777216"]), 2048);
        assert_eq!(wal_mib(Some(16), |_| Some(64 << 30), &[]), 2048);
        assert_eq!(wal_mib(Some(16), |_| Some(1 << 30), &[]), 512);
    }
}
