//! Counts how often logs rolled, lost records to retention, deletion and compaction, and so on. A run in which
//! something never happened has not tested it.

use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};

use crate::journal::Journal;
use crate::process::Broker;
use crate::rounds::CoordinatorClients;

/// Rounds after which everything must have happened.
const ROUNDS: u64 = 4;

/// What happened in a run.
#[derive(Clone, Debug, Default)]
pub struct Coverage {
    /// Passes of the cleaner.
    cleaner_passes: u64,
    /// Bytes that were written only to segments.
    bypassed_bytes: u64,
    /// Bytes that were written to segments without the page cache.
    direct_bytes: u64,
    /// Segments that were seen, by their partition's directory and base offset.
    segments: BTreeSet<(PathBuf, String)>,
    starts_by_size: u64,
    starts_by_request: u64,
    tombstones_expired: u64,
    /// Transactions by their outcome, those whose outcome was unknown after a crash, and fenced producers that were
    /// rejected.
    committed: u64,
    aborted: u64,
    in_doubt: u64,
    zombies_rejected: u64,
    /// Acknowledged offset commits of groups, and rejected ones of former members.
    offset_commits: u64,
    stale_commits_rejected: u64,
}

impl Coverage {
    /// Reads metrics and segments of a broker that is about to be killed.
    pub fn observe(&mut self, running: &Broker) {
        // A broker that has exited by itself is reported elsewhere.
        self.cleaner_passes += running.metric("chronik_cleaner_passes_total").unwrap_or(0);
        self.bypassed_bytes += running.bypassed_bytes();
        self.direct_bytes += running.direct_bytes();
        self.add_segments(&running.spec().data_dir.join("topics"));
    }

    /// Files that are deleted meanwhile do not count.
    fn add_segments(&mut self, dir: &Path) {
        for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
            let path = entry.path();
            if path.is_dir() {
                self.add_segments(&path);
            } else if let Some((base, _)) = entry.file_name().to_string_lossy().split_once('.') {
                self.segments.insert((dir.to_path_buf(), base.to_owned()));
            }
        }
    }

    /// Takes over the counters of the log checks.
    pub fn add_log_checks(&mut self, journal: &Journal) {
        self.starts_by_size = journal.starts.by_size;
        self.starts_by_request = journal.starts.by_request;
        self.tombstones_expired = journal.compacted_logs.tombstones_expired;
    }

    /// Takes over the counters of the coordinators' clients.
    pub fn add_coordinator_clients(&mut self, coordinator_clients: &mut CoordinatorClients) {
        let CoordinatorClients { transactors, members, consumers } = coordinator_clients;
        (self.committed, self.aborted) = (transactors.committed, transactors.aborted);
        (self.in_doubt, self.zombies_rejected) = (transactors.in_doubt, transactors.zombies_rejected);
        self.offset_commits = members.committed() + consumers.committed();
        self.stale_commits_rejected = consumers.iter().map(|consumer| consumer.rejected_commits).sum();
    }

    fn rolls(&self) -> usize {
        let partitions: BTreeSet<&PathBuf> = self.segments.iter().map(|(dir, _)| dir).collect();
        self.segments.len() - partitions.len()
    }

    /// Fails when something never happened.
    ///
    /// # Errors
    /// When something never happened in a run of at least [`ROUNDS`] rounds.
    pub fn check(&self, rounds: u64) -> Result<()> {
        let all = [
            self.cleaner_passes,
            self.bypassed_bytes,
            self.direct_bytes,
            self.rolls() as u64,
            self.starts_by_size,
            self.starts_by_request,
            self.committed,
            self.aborted,
            self.zombies_rejected,
            self.offset_commits,
            self.stale_commits_rejected,
        ];
        let is_complete = rounds < ROUNDS || all.iter().all(|count| *count > 0);
        ensure!(is_complete, "something never happened in {rounds} rounds: {self}");
        Ok(())
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} bytes have bypassed the WAL and {} the page cache, {} passes of compaction, {} segments rolled, log starts moved {} times by size and {} times by \
             DeleteRecords, {} tombstones expired; {} transactions committed, {} aborted, {} in doubt, \
             {} fenced producers rejected, {} offset commits, {} of former members rejected",
            self.bypassed_bytes,
            self.direct_bytes,
            self.cleaner_passes,
            self.rolls(),
            self.starts_by_size,
            self.starts_by_request,
            self.tombstones_expired,
            self.committed,
            self.aborted,
            self.in_doubt,
            self.zombies_rejected,
            self.offset_commits,
            self.stale_commits_rejected,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_in_which_something_never_happened_fails() {
        let segment = |n: &str| (PathBuf::from("topic/0"), n.to_owned());
        let segments = BTreeSet::from([segment("0"), segment("7")]);
        let all = Coverage {
            cleaner_passes: 1,
            bypassed_bytes: 1,
            direct_bytes: 1,
            segments,
            starts_by_size: 1,
            starts_by_request: 1,
            tombstones_expired: 0,
            committed: 1,
            aborted: 1,
            in_doubt: 0,
            zombies_rejected: 1,
            offset_commits: 1,
            stale_commits_rejected: 1,
        };
        all.check(ROUNDS).unwrap();
        let mut without = [(); 11].map(|()| all.clone());
        without[0].cleaner_passes = 0;
        _ = without[1].segments.pop_first();
        without[2].starts_by_size = 0;
        without[3].starts_by_request = 0;
        without[4].committed = 0;
        without[5].aborted = 0;
        without[6].zombies_rejected = 0;
        without[7].offset_commits = 0;
        without[8].stale_commits_rejected = 0;
        without[9].bypassed_bytes = 0;
        without[10].direct_bytes = 0;
        for coverage in without {
            assert!(coverage.check(ROUNDS).is_err(), "{coverage}");
            coverage.check(1).unwrap();
        }
    }
}
