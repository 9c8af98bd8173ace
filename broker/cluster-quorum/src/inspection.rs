//! Reads the metadata and the log ends on the disk of a stopped broker, without writing to it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use chronik_base_protocol::ids::{BrokerId, DiskUuid, TopicIdPartition};
use chronik_cluster_peer::message::raft::{LogId, NodeId, broker_id, node_id};
use chronik_logic_controller::{DiskClaim, LogEnd};
use chronik_logic_data::metadata::{DiskStart, MetadataImage};
use chronik_store_disk::directory::identity;
use chronik_store_disk::directory::identity::{DirLock, IdentityError};
use chronik_store_disk::directory::starts::Starts;
use chronik_store_disk::logs::{self, OpenError};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::disk::{self, DiskWalError};
use super::log::{LogError, LogStore};
use super::machine::Machine;
use super::snapshot::{SnapshotDir, SnapshotError};
use super::wal::MemoryWal;

/// The directories of a broker.
#[derive(Clone, Debug)]
pub struct Dirs {
    pub data: PathBuf,
    pub metadata: PathBuf,
    pub wal: PathBuf,
}

/// Why a disk cannot be inspected.
#[derive(Debug, Error)]
pub enum InspectError {
    #[error("its broker is running. Stop it first")]
    Running,
    #[error("this is not the data directory of a broker that has been in a cluster")]
    Unused,
    #[error("the metadata log is empty, or begins after its snapshot")]
    Incomplete,
    #[error("the metadata log cannot be applied: {0}")]
    Apply(String),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Wal(#[from] DiskWalError),
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error(transparent)]
    Partitions(#[from] OpenError),
}

/// The state of the quorum and of the replicas on one disk. As JSON, it can be carried to another machine.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DiskReport {
    pub cluster_id: String,
    pub broker_id: BrokerId,
    pub disk_uuid: DiskUuid,
    pub generation: u32,
    /// The newest term in its vote or its log.
    pub term: u64,
    pub last_entry: LogId,
    /// The voters: one set, or the old and the new one during a change.
    voters: Vec<BTreeSet<NodeId>>,
    pub brokers: BTreeSet<BrokerId>,
    pub replicas: Vec<(TopicIdPartition, LogEnd)>,
    /// The counter of starts in the metadata directory, and those in the directories with records.
    #[serde(default)]
    starts: (Option<u64>, Vec<Starts>),
    /// The last start of each disk, according to the metadata on this one.
    #[serde(default)]
    last_starts: BTreeMap<DiskUuid, DiskStart>,
}

impl DiskReport {
    pub(super) fn node_id(&self) -> NodeId {
        node_id(self.broker_id, self.generation)
    }

    /// The brokers that vote, according to this disk.
    pub fn voters(&self) -> BTreeSet<BrokerId> {
        self.voters.iter().flatten().map(|id| broker_id(*id)).collect()
    }
}

/// Why disks do not belong together.
#[derive(Debug, Error)]
pub enum Mismatch {
    #[error("no data directory or report was given")]
    Empty,
    #[error("the disks belong to different clusters, {0} and {1}. Pass only the disks of one cluster")]
    Clusters(String, String),
    #[error("broker {0} is named twice. Pass only the disk that it used last")]
    Twice(BrokerId),
}

/// Some disks of one cluster.
pub struct Disks<'a> {
    pub all: BTreeMap<BrokerId, &'a DiskReport>,
    /// The disk that has every committed entry that any other has. The lowest broker id breaks ties, so all machines agree.
    pub newest: &'a DiskReport,
}

impl<'a> Disks<'a> {
    /// # Errors
    /// See [`Mismatch`].
    pub fn compare(reports: &'a [DiskReport]) -> Result<Disks<'a>, Mismatch> {
        let newest = reports.iter().max_by_key(|disk| (disk.last_entry, std::cmp::Reverse(disk.broker_id)));
        let newest = newest.ok_or(Mismatch::Empty)?;

        let mut all = BTreeMap::new();
        for disk in reports {
            if disk.cluster_id != newest.cluster_id {
                return Err(Mismatch::Clusters(newest.cluster_id.clone(), disk.cluster_id.clone()));
            }
            if all.insert(disk.broker_id, disk).is_some() {
                return Err(Mismatch::Twice(disk.broker_id));
            }
        }
        Ok(Disks { all, newest })
    }

    fn last_start(&self, disk: &DiskReport) -> Option<&DiskStart> {
        self.all.values().filter_map(|other| other.last_starts.get(&disk.disk_uuid)).max()
    }

    /// The brokers whose records are known to be those of a backup.
    pub fn restored(&self) -> BTreeSet<BrokerId> {
        let is_old = |disk: &&&DiskReport| {
            let last = self.last_start(disk).map_or(0, |last| last.count);
            let (_, of_records) = &disk.starts;
            of_records.iter().any(|starts| starts.is_older(last))
        };
        self.all.values().filter(is_old).map(|disk| disk.broker_id).collect()
    }

    /// False for a disk that was restored from a backup, which the other members do not let vote.
    fn may_vote(&self, disk: &DiskReport) -> bool {
        let (of_metadata, _) = disk.starts;
        let claim = DiskClaim { generation: disk.generation, starts: of_metadata };
        !self.last_start(disk).is_some_and(|last| claim.is_behind(last))
    }

    /// Whether these disks can elect a controller without a recovery.
    pub fn have_majority(&self) -> bool {
        let present = |voters: &BTreeSet<NodeId>| {
            self.all.values().filter(|d| voters.contains(&d.node_id()) && self.may_vote(d)).count()
        };
        self.newest.voters.iter().all(|voters| present(voters) > voters.len() / 2)
    }
}

/// The disk of a broker, which cannot start until this is dropped.
pub struct StoppedDisk {
    pub dirs: Dirs,
    pub report: DiskReport,
    /// The metadata with all entries of the log applied, since any of them may have been committed.
    pub image: Arc<MetadataImage>,
    _lock: Option<DirLock>,
}

impl StoppedDisk {
    /// # Errors
    /// See [`InspectError`].
    pub fn read(dirs: Dirs) -> Result<StoppedDisk, InspectError> {
        let lock = identity::lock_existing(&dirs.data).map_err(|e| match e {
            IdentityError::Locked(_) => InspectError::Running,
            e => e.into(),
        })?;
        let identity = identity::load(&dirs.data)?.filter(|dir| dir.bootstrapped && dir.role == "data");
        let identity = identity.ok_or(InspectError::Unused)?;
        if identity::load(&dirs.wal)?.is_none_or(|wal| wal.disk_uuid != identity.paired_with) {
            return Err(IdentityError::WalMissing { path: dirs.wal, wal: identity.paired_with }.into());
        }

        // The log is rebuilt over a WAL in memory, so that nothing can be written to this disk.
        let replayed = disk::inspect(&dirs.metadata, identity.disk_uuid)?;
        let log = LogStore::recover(Arc::new(MemoryWal::default()), &replayed)?;
        let mut machine = Machine::open(SnapshotDir::at(&dirs.metadata), Arc::default())?;
        for entry in log.entries_after(machine.applied()).ok_or(InspectError::Incomplete)? {
            machine.apply_entry(entry).map_err(|e| InspectError::Apply(e.to_string()))?;
        }
        let last_entry = machine.applied().ok_or(InspectError::Incomplete)?;
        let image = machine.shared().image();

        let report = DiskReport {
            cluster_id: identity.cluster_id,
            broker_id: identity.broker_id,
            disk_uuid: identity.disk_uuid,
            generation: identity.generation,
            term: log.term().max(last_entry.leader_id.term),
            last_entry,
            voters: machine.membership().membership().get_joint_config().clone(),
            brokers: image.brokers().keys().copied().collect(),
            replicas: logs::inspect(&dirs.data, &dirs.wal, identity.paired_with)?,
            starts: (
                Starts::load(&dirs.metadata)?.map(|starts| starts.count),
                Starts::of_records(&dirs.data, &dirs.wal)?,
            ),
            last_starts: image.disk_starts().clone(),
        };
        Ok(StoppedDisk { dirs, report, image, _lock: lock })
    }
}
