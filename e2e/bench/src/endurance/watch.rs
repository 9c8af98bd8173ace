//! Measures the resource usage of a broker under load: memory, file descriptors, threads, CPU time and disk space.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::Result;
use chronik_rig::server::Server;

use crate::files::each_file;
use crate::host::{processor_s, resident_mib};

/// The disk usage is only measured every so many samples, because that takes longer.
const DISK_EVERY: usize = 5;
/// The unit of `st_blocks`, in bytes.
const BLOCK_BYTES: u64 = 512;

/// The resource usage in one phase.
#[derive(Debug, Clone, Default)]
pub struct Usage {
    /// Samples of the resident memory, in MiB.
    pub resident_mib: Vec<f64>,
    /// Maximum number of open file descriptors.
    pub descriptors: usize,
    /// Maximum number of threads.
    pub threads: usize,
    /// Maximum size of the data directory, in bytes.
    pub disk_bytes: u64,
    /// CPU time, in seconds.
    pub processor_s: f64,
    /// Duration of the phase, in seconds.
    pub seconds: f64,
    /// 99th percentile of the data WAL's flushes, in milliseconds (Chronik).
    pub flush_p99_ms: Option<f64>,
}

impl Usage {
    /// The median of the resident memory.
    pub fn resident(&self) -> Option<f64> {
        let mut samples = self.resident_mib.clone();
        samples.sort_by(f64::total_cmp);
        samples.get(samples.len() / 2).copied()
    }
}

/// Measures one broker.
#[derive(Debug)]
pub struct Watch {
    dir: PathBuf,
    /// By phase.
    pub phases: BTreeMap<String, Usage>,
    current: Option<Current>,
    looks: usize,
}

#[derive(Debug)]
struct Current {
    phase: String,
    begun: std::time::Instant,
    processor_s: f64,
    buckets: Vec<(f64, f64)>,
}

impl Watch {
    /// `dir`: the directory of the broker.
    pub fn new(dir: &Path) -> Self {
        Self { dir: dir.join("data"), phases: BTreeMap::new(), current: None, looks: 0 }
    }

    /// Ends the current phase and starts another one.
    ///
    /// # Errors
    /// When the process is gone.
    pub fn enter(&mut self, phase: &str, server: &Server) -> Result<()> {
        let buckets = server.metrics().map(|metrics| flush_buckets(&metrics.text)).unwrap_or_default();
        let processor_s = processor_s(server.pid());
        if let Some(last) = self.current.take() {
            let seen = self.phases.entry(last.phase).or_default();
            seen.seconds = last.begun.elapsed().as_secs_f64();
            seen.processor_s = processor_s - last.processor_s;
            seen.flush_p99_ms = quantile(&last.buckets, &buckets, 0.99).map(|s| s * 1e3);
        }
        let begun = std::time::Instant::now();
        self.current = Some(Current { phase: phase.to_owned(), begun, processor_s, buckets });
        self.look(server)
    }

    /// Takes a sample.
    ///
    /// # Errors
    /// When the process is gone.
    pub fn look(&mut self, server: &Server) -> Result<()> {
        let Some(current) = &self.current else { return Ok(()) };
        let pid = server.pid();
        let seen = self.phases.entry(current.phase.clone()).or_default();
        let count = |what: &str| fs::read_dir(format!("/proc/{pid}/{what}")).map_or(0, Iterator::count);
        seen.resident_mib.push(resident_mib(pid)?);
        seen.descriptors = seen.descriptors.max(count("fd"));
        seen.threads = seen.threads.max(count("task"));
        if self.looks.is_multiple_of(DISK_EVERY) {
            seen.disk_bytes = seen.disk_bytes.max(allocated(&self.dir));
        }
        self.looks += 1;
        Ok(())
    }
}

/// The allocated size of all files below `dir`, in bytes.
fn allocated(dir: &Path) -> u64 {
    let mut bytes = 0;
    each_file(dir, &mut |_, metadata| bytes += metadata.blocks() * BLOCK_BYTES);
    bytes
}

/// The upper bounds and cumulative counts in the histogram of the data WAL's flush times.
fn flush_buckets(metrics: &str) -> Vec<(f64, f64)> {
    let bucket = |line: &str| {
        let rest = line.strip_prefix("chronik_wal_flush_seconds_bucket{")?;
        let (labels, count) = rest.rsplit_once("} ")?;
        let bound = labels.split("le=\"").nth(1)?.split('"').next()?;
        labels.contains("wal=\"data\"").then_some(())?;
        let bound = if bound == "+Inf" { f64::INFINITY } else { bound.parse().ok()? };
        Some((bound, count.trim().parse().ok()?))
    };
    metrics.lines().filter_map(bucket).collect()
}

/// A quantile of the values that were added between two samples of a histogram, interpolated linearly within a bucket.
fn quantile(before: &[(f64, f64)], after: &[(f64, f64)], quantile: f64) -> Option<f64> {
    let counts: Vec<(f64, f64)> = after
        .iter()
        .map(|(bound, count)| {
            let earlier = before.iter().find(|(b, _)| b == bound).map_or(0.0, |(_, count)| *count);
            (*bound, count - earlier)
        })
        .collect();
    let wanted = counts.last().filter(|(_, all)| *all > 0.0)?.1 * quantile;
    let at = counts.iter().position(|(_, count)| *count >= wanted)?;
    let (low, below) = at.checked_sub(1).map_or((0.0, 0.0), |before| counts[before]);
    let (high, count) = counts[at];
    if high.is_infinite() {
        return Some(low);
    }
    Some(low + (high - low) * (wanted - below) / (count - below).max(1.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_quantile_only_includes_new_values() {
        let text = "chronik_wal_flush_seconds_bucket{le=\"0.001\",wal=\"data\"} 90\n\
            chronik_wal_flush_seconds_bucket{le=\"0.002\",wal=\"data\"} 100\n\
            chronik_wal_flush_seconds_bucket{le=\"+Inf\",wal=\"data\"} 100\n\
            chronik_wal_flush_seconds_bucket{le=\"0.002\",wal=\"metadata\"} 7\n";
        let after = flush_buckets(text);
        assert_eq!(after, [(0.001, 90.0), (0.002, 100.0), (f64::INFINITY, 100.0)]);
        assert_eq!(quantile(&[], &after, 0.5).map(|s| (s * 1e6).round()), Some(556.0));
        let before = [(0.001, 90.0), (0.002, 90.0), (f64::INFINITY, 90.0)];
        assert_eq!(quantile(&before, &after, 0.5), Some(0.0015));
        assert_eq!(quantile(&after, &after, 0.5), None);
    }

    #[test]
    fn the_allocated_size_is_measured() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("deep")).unwrap();
        fs::write(dir.path().join("deep/file"), [1; 100_000]).unwrap();
        let sparse = fs::File::create(dir.path().join("sparse")).unwrap();
        sparse.set_len(1 << 30).unwrap();
        crate::files::evict(dir.path(), 16 << 20);
        assert!((100_000..1 << 20).contains(&allocated(dir.path())));
        assert!(processor_s(std::process::id()) >= 0.0);
    }
}
