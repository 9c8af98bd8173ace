//! Makes the newest surviving disk the only voter, after the majority was lost.
//!
//! All changes are one snapshot, of a much later term and index than any entry, so they take effect together or not at all. The
//! other survivors get it like any member that is behind. Since none of them has newer metadata, none has a topic that the
//! snapshot lacks, and whose records it would delete.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{fs, io};

use chronik_base_protocol::ids::{BrokerId, DiskUuid, Uuid};
use chronik_cluster_peer::message::raft::{LogId, Membership, SnapshotMeta, StoredMembership, Vote, Voter};
use chronik_logic_controller::{ControllerError, Recovery, recover};
use chronik_logic_data::metadata::MetadataLimits;
use chronik_store_disk::directory::durable::sync_dir;
use chronik_store_disk::metrics::StorageMetrics;
use chronik_store_disk::wal::{Engine, FlushMode};
use openraft::storage::RaftLogStorage;
use thiserror::Error;

use super::disk::{DiskWal, DiskWalError};
use super::inspection::{Disks, StoppedDisk};
use super::log::{LogError, LogStore};
use super::snapshot::{self, SnapshotDir, SnapshotError};

/// The recovery skips this many terms, since the lost voters may have held elections that no survivor knows of.
const SKIPPED_TERMS: u64 = 1_000;

/// Why a recovery is refused, or has failed.
#[derive(Debug, Error)]
pub enum RecoveryError {
    #[error(
        "the recovery must begin with the disk of broker {0}, which has the newest metadata. Run the \
         command on the machine of that broker, with its data directory first"
    )]
    NotNewest(BrokerId),
    #[error("nothing is known of broker {0}. Pass its data directory or its report, or add it to --lost")]
    Unaccounted(BrokerId),
    #[error("broker {0} is in --lost, but its disk was passed as a survivor, too")]
    NotLost(BrokerId),
    #[error("broker {0} is not registered with the disk that was passed for it. Leave that disk out")]
    NotRegistered(BrokerId),
    #[error(transparent)]
    Metadata(#[from] ControllerError),
    #[error("cannot copy the metadata to {}: {source}", path.display())]
    Backup { path: PathBuf, source: io::Error },
    #[error("cannot write the metadata log: {0}")]
    Vote(String),
    #[error(transparent)]
    Wal(#[from] DiskWalError),
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
}

/// A recovery that is computed, but not written yet.
pub struct RecoveryPlan<'a> {
    disk: &'a StoppedDisk,
    pub outcome: Recovery,
    vote: Vote,
    meta: SnapshotMeta,
}

impl<'a> RecoveryPlan<'a> {
    /// Computes the metadata, the vote and the membership with which `disk` becomes the only voter. Writes nothing.
    ///
    /// # Errors
    /// Unless `disk` is the newest of the `survivors`, each survivor is registered with its disk, and every broker is either a
    /// survivor or `lost`.
    pub fn new(
        disk: &'a StoppedDisk,
        survivors: &Disks<'_>,
        lost: &[BrokerId],
    ) -> Result<Self, RecoveryError> {
        if survivors.newest.broker_id != disk.report.broker_id {
            return Err(RecoveryError::NotNewest(survivors.newest.broker_id));
        }

        let mut replicas = BTreeMap::new();
        let mut members = BTreeMap::new();
        let mut term = 0;
        for (&id, report) in &survivors.all {
            if lost.contains(&id) {
                return Err(RecoveryError::NotLost(id));
            }
            if disk.image.broker(id).is_none_or(|broker| broker.disk_uuid != report.disk_uuid) {
                return Err(RecoveryError::NotRegistered(id));
            }
            replicas.insert(id, report.replicas.iter().copied().collect());
            members.insert(report.node_id(), Voter { disk_uuid: report.disk_uuid });
            term = term.max(report.term.saturating_add(SKIPPED_TERMS));
        }

        // Each broker must be either a survivor or declared lost, so that none is given up by mistake.
        if let Some(id) =
            disk.report.brokers.iter().find(|id| !replicas.contains_key(*id) && !lost.contains(id))
        {
            return Err(RecoveryError::Unaccounted(*id));
        }

        // The lost voters may have given out disk generations that no survivor knows of. So that none is used twice, the
        // recovery records a much higher generation, for a disk that does not exist.
        let unused_disk = DiskUuid(Uuid::new_v4());
        let outcome = recover(&disk.image, &replicas, &survivors.restored(), unused_disk)?;

        // This disk is the only voter. The other survivors follow it.
        let me = disk.report.node_id();
        let vote = Vote::new(term, me);
        let index = outcome.image.offset();
        let last_log_id = Some(LogId::new(vote.leader_id, index));
        let membership = Membership::new(vec![BTreeSet::from([me])], members)
            .map_err(|_| RecoveryError::Unaccounted(disk.report.broker_id))?;
        let last_membership = StoredMembership::new(last_log_id, membership);
        let meta = SnapshotMeta { last_log_id, last_membership };
        Ok(RecoveryPlan { disk, outcome, vote, meta })
    }

    /// Writes the recovery. Returns the directory with a copy of the metadata from before.
    ///
    /// # Errors
    /// When the disk cannot be written. The recovery can be repeated then.
    pub async fn execute(&self) -> Result<PathBuf, RecoveryError> {
        let StoppedDisk { dirs, report, .. } = self.disk;
        let bytes = snapshot::encode(&self.meta, &self.outcome.image)?;
        let backup = dirs.data.join(format!("metadata-before-recovery-{}", report.last_entry.index));
        copy_once(&dirs.metadata, &backup)
            .map_err(|source| RecoveryError::Backup { path: backup.clone(), source })?;

        // The vote first: no entry may have a later term. Alone, it is only an election that was not won.
        let metrics = StorageMetrics::default().wal("metadata");
        let (wal, replayed) = DiskWal::open(
            &dirs.metadata,
            report.disk_uuid,
            MetadataLimits::DEFAULT.file_bytes,
            Engine::Pwrite,
            FlushMode::Fdatasync,
            metrics,
        )?;
        let voted = LogStore::recover(wal.clone(), &replayed)?.save_vote(&self.vote).await;
        wal.stop();
        voted.map_err(|e| RecoveryError::Vote(e.to_string()))?;

        SnapshotDir::open(&dirs.metadata)?.write(&self.meta, &bytes)?;
        Ok(backup)
    }
}

/// Copies the files of a directory durably, unless an earlier attempt has.
fn copy_once(from: &Path, to: &Path) -> io::Result<()> {
    if !to.exists() {
        let partial = to.with_extension("tmp");
        if partial.exists() {
            fs::remove_dir_all(&partial)?;
        }
        fs::create_dir(&partial)?;
        for entry in fs::read_dir(from)? {
            let entry = entry?;
            if entry.path().is_file() {
                let copy = partial.join(entry.file_name());
                fs::copy(entry.path(), &copy)?;
                fs::File::open(copy)?.sync_all()?;
            }
        }
        sync_dir(&partial)?;
        fs::rename(partial, to)?;
    }
    to.parent().map_or(Ok(()), sync_dir)
}
