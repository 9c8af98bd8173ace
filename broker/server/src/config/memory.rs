//! Fits the large buffers into the memory limit of the broker's container.

use std::fs;
use std::path::Path;

use super::values::Values;
use super::{Config, Source, find};

/// The buffers, and by what the limit is divided for each. At 1 GiB, the first four have their defaults.
const SHARES: [(&str, u64); 6] = [
    ("chronik.request.memory.bytes", 4),
    ("chronik.fetch.memory.bytes", 8),
    ("chronik.tail.cache.bytes", 8),
    ("log.cleaner.dedupe.buffer.size", 8),
    ("chronik.tier.memory.bytes", 8),
    ("chronik.producer.memory.bytes", 4),
];
const BUFFER_BYTES_MIN: u64 = 1 << 20;

/// The lowest memory limit of this process's control group and those above it, in bytes. `root` is that of the file system.
pub(super) fn limit(root: &Path) -> Option<u64> {
    let mount = root.join("sys/fs/cgroup");
    let groups = fs::read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
    let own = Path::new(groups.lines().find_map(|line| line.strip_prefix("0::/")).unwrap_or_default());
    let version_2 = own.ancestors().map(|group| mount.join(group).join("memory.max"));
    let files = version_2.chain([mount.join("memory/memory.limit_in_bytes")]);
    files.filter_map(|file| fs::read_to_string(file).ok()?.trim().parse().ok()).min()
}

/// Lowers the buffers that were not set to their shares of `limit`.
pub(super) fn fit(config: &mut Config, values: &mut Values, limit: u64) {
    let has_tier = config.tier.location.is_some();
    for (name, divisor) in SHARES.into_iter().filter(|(name, _)| has_tier || *name != SHARES[4].0) {
        let Some(key) = find(name).filter(|_| !values.set.contains_key(name)) else { continue };
        let least = if name == SHARES[0].0 { config.request_bytes_max as u64 } else { 0 };
        let share = (limit / divisor).max(least).max(BUFFER_BYTES_MIN);
        if key.default.parse().is_ok_and(|default: u64| share < default)
            && key.apply(config, &share.to_string()).is_ok()
        {
            values.set.insert(name.to_string(), (share.to_string(), Source::MemoryLimit));
        }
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
    }

    #[test]
    fn buffers_that_are_not_set_shrink_with_the_limit() {
        let buffers = |limit_mib: u64, set: &[&str]| {
            let args =
                BrokerArgs { set: set.iter().map(ToString::to_string).collect(), ..BrokerArgs::default() };
            let process = ProcessContext {
                is_root: true,
                memory_limit: Some(limit_mib << 20),
                ..ProcessContext::default()
            };
            let config = Config::load(&args, &process).unwrap();
            let keys =
                config.local().settings.get(SHARES[3].0).map_or(128 << 20, |bytes| bytes.parse().unwrap());
            let producers = config.producer_memory_bytes;
            [config.request_memory_bytes, config.fetch_memory_bytes, config.tail_cache_bytes, keys, producers]
                .map(|bytes| bytes >> 20)
        };
        assert_eq!(buffers(8192, &[]), [256, 128, 128, 128, 2048]);
        assert_eq!(buffers(512, &[]), [128, 64, 64, 64, 128]);
        assert_eq!(buffers(256, &["chronik.tail.cache.bytes=134217728"]), [100, 32, 128, 32, 64]);
    }
}
