//! Small disks, and what is on them.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use chronik_client::PartitionSize;

use super::load::{self, BROKERS};
use crate::cluster::Cluster;
use crate::process::run;

/// The space for replicas.
pub const CAPACITY_BYTES: u64 = 44 << 20;
const RESERVE_BYTES: u64 = 4 << 20;

pub fn reserve_setting() -> String {
    format!("chronik.disk.reserve.bytes={RESERVE_BYTES}")
}

/// File systems in memory, in the mount namespace of the run. They end when this is dropped.
#[derive(Default)]
pub struct Disks(Vec<PathBuf>);

impl Disks {
    /// Mounts a broker's data directory. Its write-ahead logs are larger than that, and stay on the real disk beside it.
    pub fn mount(&mut self, data: &Path) -> Result<()> {
        std::fs::create_dir_all(data)?;
        let size = format!("size={}", CAPACITY_BYTES + RESERVE_BYTES);
        run("mount", &["-t", "tmpfs", "-o", &size, "tmpfs", &data.to_string_lossy()])?;
        self.0.push(data.to_owned());
        for name in ["wal", "metadata"] {
            let beside = data.with_file_name(name);
            std::fs::create_dir_all(&beside)?;
            std::os::unix::fs::symlink(beside, data.join(name))?;
        }
        Ok(())
    }
}

impl Drop for Disks {
    fn drop(&mut self) {
        for data in &self.0 {
            // If this fails, the mount ends with the run.
            let _ = run("umount", &["--lazy", &data.to_string_lossy()]);
        }
    }
}

/// Each broker's replicas, by DescribeLogDirs. Unlike the file system, that also counts what is still in the write-ahead log.
pub struct Usage(BTreeMap<u16, Vec<PartitionSize>>);

impl Usage {
    pub async fn of(cluster: &Cluster) -> Result<Usage> {
        let (mut client, mut brokers) = (load::connect(cluster).await?, BTreeMap::new());
        for id in 1..=BROKERS {
            let dir = client.log_dirs(id.into()).await?.pop().context("a broker has no directory")?;
            brokers.insert(id, dir.partitions);
        }
        Ok(Usage(brokers))
    }

    pub fn percent(&self, id: u16) -> u64 {
        self.0[&id].iter().map(|replica| replica.bytes).sum::<u64>() * 100 / CAPACITY_BYTES
    }

    /// The size of all partitions, each of which began on the busy broker.
    pub fn busy_bytes(&self) -> u64 {
        let mut largest = BTreeMap::<&str, u64>::new();
        for replica in self.0.values().flatten() {
            let bytes = largest.entry(&replica.topic).or_default();
            *bytes = replica.bytes.max(*bytes);
        }
        largest.values().sum()
    }

    /// The size of the replicas that are not where they began.
    pub fn moved_bytes(&self) -> u64 {
        let moved_to = |id: u16| self.0[&id].iter().filter(move |it| !load::began_on(&it.topic, id));
        (1..=BROKERS).flat_map(moved_to).map(|replica| replica.bytes).sum()
    }
}

impl fmt::Display for Usage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Vec::from_iter((1..=BROKERS).map(|id| format!("{}%", self.percent(id)))).join(", "))
    }
}
