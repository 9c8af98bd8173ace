//! The state machine: applies committed batches to the image, calls the publishers, and takes snapshots.

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use chronik_base_threads::lock;
use chronik_cluster_peer::message::raft::{
    Applied, Batch, Entry, LogId, NodeId, SnapshotMeta, StoredMembership, TypeConfig,
};
use chronik_logic_data::metadata::{Changes, LocalConfig, MetadataImage};
use futures::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use tokio::sync::watch;

use super::log::Saved;
use super::snapshot::{self, SnapshotDir, SnapshotError};

/// Called in order, once per applied batch that changes something, with the new image and the changes, before the caller of
/// the change gets its result. It runs on the quorum's task: it may use the disk briefly, but must not wait for the
/// quorum.
pub type Publisher = Box<dyn Fn(&Arc<MetadataImage>, &Changes) + Send + Sync>;

pub type Snapshot = openraft::alias::SnapshotOf<TypeConfig, Bytes>;

/// The newest snapshot, kept in memory for openraft, which asks for it with each attempt to reach a member that needs it.
type CurrentSnapshot = Arc<Mutex<Option<(SnapshotMeta, Bytes)>>>;

/// What the state machine shares with the [`MetadataStore`](super::MetadataStore).
pub struct Shared {
    image: ArcSwap<MetadataImage>,
    voters: ArcSwap<BTreeSet<NodeId>>,
    publishers: Mutex<Vec<Publisher>>,
    /// The offset of the image, once the publishers have been called.
    published: watch::Sender<u64>,
    /// Records applied since the last snapshot.
    unsaved_records: AtomicU64,
}

impl Shared {
    pub fn new(image: MetadataImage) -> Arc<Shared> {
        Arc::new(Shared {
            published: watch::Sender::new(image.offset()),
            image: ArcSwap::from_pointee(image),
            voters: ArcSwap::default(),
            publishers: Mutex::default(),
            unsaved_records: AtomicU64::new(0),
        })
    }

    pub fn image(&self) -> Arc<MetadataImage> {
        self.image.load_full()
    }

    pub fn offset(&self) -> u64 {
        self.image.load().offset()
    }

    /// The voters after the last change that is complete and applied.
    pub fn voters(&self) -> Arc<BTreeSet<NodeId>> {
        self.voters.load_full()
    }

    fn set_voters(&self, membership: &StoredMembership) {
        // During a change, the old voters are first.
        let voters = membership.membership().get_joint_config().first();
        self.voters.store(Arc::new(voters.cloned().unwrap_or_default()));
    }

    /// Waits until the entry at `offset` is applied and published.
    pub async fn reached(&self, offset: u64) {
        // The sender exists as long as `self`.
        let _ = self.published.subscribe().wait_for(|published| *published >= offset).await;
    }

    pub fn unsaved_records(&self) -> u64 {
        self.unsaved_records.load(Ordering::Relaxed)
    }

    pub fn subscribe(&self, publisher: Publisher) -> Arc<MetadataImage> {
        let mut publishers = self.publishers();
        publishers.push(publisher);
        self.image()
    }

    fn publishers(&self) -> MutexGuard<'_, Vec<Publisher>> {
        lock(&self.publishers)
    }

    /// Replaces the image. The publishers stay locked meanwhile, so that one that subscribes at the same time sees this
    /// change either in its first image or as its first change.
    fn advance(&self, next: MetadataImage, changes: &Changes) {
        let publishers = self.publishers();
        let next = Arc::new(next);
        self.image.store(next.clone());
        if !changes.is_empty() {
            for publish in publishers.iter() {
                publish(&next, changes);
            }
        }
        self.published.send_replace(next.offset());
    }
}

/// The state machine for openraft.
pub struct Machine {
    shared: Arc<Shared>,
    local: Arc<LocalConfig>,
    dir: SnapshotDir,
    applied: Option<LogId>,
    membership: StoredMembership,
    /// The newest snapshot, as written to its file.
    current: CurrentSnapshot,
    saved: watch::Sender<Saved>,
}

impl Machine {
    /// Restores the state machine from its newest snapshot.
    pub fn open(dir: SnapshotDir, local: Arc<LocalConfig>) -> Result<Machine, SnapshotError> {
        let (meta, image, current) = match dir.newest()? {
            None => (SnapshotMeta::default(), MetadataImage::empty(local.clone()), None),
            Some(bytes) => {
                let (meta, image) = snapshot::decode(&bytes, local.clone())?;
                (meta.clone(), image, Some((meta, bytes.into())))
            }
        };
        let shared = Shared::new(image);
        shared.set_voters(&meta.last_membership);
        Ok(Machine {
            shared,
            local,
            dir,
            applied: meta.last_log_id,
            saved: watch::Sender::new(Ok(meta.last_log_id)),
            membership: meta.last_membership,
            current: Arc::new(Mutex::new(current)),
        })
    }

    pub fn shared(&self) -> Arc<Shared> {
        self.shared.clone()
    }

    /// The membership in the snapshot, or in the entries that were applied since.
    pub fn membership(&self) -> &StoredMembership {
        &self.membership
    }

    /// The last entry that the image contains.
    pub fn applied(&self) -> Option<LogId> {
        self.applied
    }

    /// Watches the last entry that a durable snapshot contains.
    pub fn saved(&self) -> watch::Receiver<Saved> {
        self.saved.subscribe()
    }

    /// Decodes the leader's snapshot, and writes it.
    async fn save(&self, meta: &SnapshotMeta, bytes: Bytes) -> io::Result<MetadataImage> {
        let (_, image) = snapshot::decode(&bytes, self.local.clone()).map_err(io::Error::other)?;
        write(self.dir.clone(), meta.clone(), bytes.clone(), OnFullDisk::Fail).await?;
        keep_newer(&self.current, &self.saved, meta, &bytes);
        Ok(image)
    }

    /// Applies the next entry.
    pub fn apply_entry(&mut self, entry: Entry) -> io::Result<Applied> {
        let LogId { leader_id, index } = entry.log_id;
        let records = match entry.payload {
            EntryPayload::Blank => Vec::new(),
            EntryPayload::Normal(Batch(records)) => records,
            EntryPayload::Membership(membership) => {
                self.membership = StoredMembership::new(Some(entry.log_id), membership);
                self.shared.set_voters(&self.membership);
                Vec::new()
            }
        };

        let after = self.shared.image().after_batch(&records, leader_id.term, index);
        let (next, changes, applied) = after.map_err(io::Error::other)?;
        if applied != Applied::Whole {
            tracing::warn!(
                "metadata log entry {index} is skipped, because it was decided in another term or \
                 contradicts the metadata: {applied:?}"
            );
        }

        // A new feature level makes a snapshot due. An older version cannot load it, and exits before it takes part in
        // the quorum.
        let is_upgrade = (1..next.feature_level()).contains(&self.shared.image().feature_level());
        let count = if is_upgrade { u64::from(u32::MAX) } else { records.len() as u64 };
        self.shared.unsaved_records.fetch_add(count, Ordering::Relaxed);

        self.applied = Some(entry.log_id);
        self.shared.advance(next, &changes);
        Ok(applied)
    }
}

/// Keeps the newer one of two snapshots: one that was being built may be finished after a newer one has arrived.
fn keep_newer(current: &CurrentSnapshot, saved: &watch::Sender<Saved>, meta: &SnapshotMeta, bytes: &Bytes) {
    let mut current = lock(current);
    if current.as_ref().is_none_or(|(known, _)| known.last_log_id <= meta.last_log_id) {
        *current = Some((meta.clone(), bytes.clone()));
        saved.send_modify(|saved| {
            if let Ok(last) = saved {
                *last = meta.last_log_id;
            }
        });
    }
}

/// How often a snapshot is tried again while the disk is full.
const FULL_DISK_RETRY: Duration = Duration::from_secs(1);

/// What the write of a snapshot does when the disk is full.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OnFullDisk {
    /// It tries again until there is space. This is for a snapshot of the broker's own state, whose entries the log still has.
    Wait,
    /// It returns the error. This is for a snapshot that was received from the leader.
    Fail,
}

/// Writes a snapshot on a thread for blocking I/O.
async fn write(
    dir: SnapshotDir,
    meta: SnapshotMeta,
    bytes: Bytes,
    on_full_disk: OnFullDisk,
) -> io::Result<()> {
    let mut is_logged = false;
    loop {
        // The permit allows one write at a time. There is none once the directory is closed.
        let permit = dir.write_permit().await.ok_or_else(|| io::Error::other(SnapshotError::Closed))?;
        let dir = dir.clone();
        let meta = meta.clone();
        let copy = bytes.clone();
        let written = tokio::task::spawn_blocking(move || {
            // The permit lasts as long as the write, even if the caller is cancelled.
            let _permit = permit;
            dir.write(&meta, &copy)
        });

        match written.await? {
            Err(e) if on_full_disk == OnFullDisk::Wait && e.is_full_disk() => {
                if !is_logged {
                    is_logged = true;
                    tracing::warn!(
                        "the disk is full, and the metadata log grows until there is space for a snapshot: {e}"
                    );
                }
                tokio::time::sleep(FULL_DISK_RETRY).await;
            }
            written => return written.map_err(io::Error::other),
        }
    }
}

/// A copy of the state at one moment, to be written as a snapshot.
pub struct Builder {
    image: Arc<MetadataImage>,
    shared: Arc<Shared>,
    dir: SnapshotDir,
    meta: SnapshotMeta,
    current: CurrentSnapshot,
    saved: watch::Sender<Saved>,
    records_covered: u64,
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = Bytes;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        // With many partitions, this takes long enough to delay the quorum's heartbeats.
        let (meta, image) = (self.meta.clone(), self.image.clone());
        let encoded = tokio::task::spawn_blocking(move || snapshot::encode(&meta, &image)).await?;
        let bytes = Bytes::from(encoded.map_err(io::Error::other)?);
        // This may wait for disk space, since the log still has all entries.
        write(self.dir.clone(), self.meta.clone(), bytes.clone(), OnFullDisk::Wait).await?;
        keep_newer(&self.current, &self.saved, &self.meta, &bytes);
        let covered = |unsaved: u64| Some(unsaved.saturating_sub(self.records_covered));
        let _ = self.shared.unsaved_records.try_update(Ordering::Relaxed, Ordering::Relaxed, covered);
        Ok(Snapshot { meta: self.meta.clone(), snapshot: bytes })
    }
}

impl RaftStateMachine<TypeConfig> for Machine {
    type SnapshotData = Bytes;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let applied = self.apply_entry(entry)?;
            if let Some(responder) = responder {
                responder.send(applied);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder {
            image: self.shared.image(),
            shared: self.shared.clone(),
            dir: self.dir.clone(),
            meta: SnapshotMeta { last_log_id: self.applied, last_membership: self.membership.clone() },
            current: self.current.clone(),
            saved: self.saved.clone(),
            records_covered: self.shared.unsaved_records(),
        }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: Bytes) -> io::Result<()> {
        if meta.last_log_id < self.applied {
            return Ok(());
        }

        // The log waits for this snapshot before it purges, so it must learn of a failure.
        let saved = self.save(meta, snapshot).await;
        let image = saved.inspect_err(|e| drop(self.saved.send_replace(Err(e.to_string()))))?;

        self.applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        self.shared.set_voters(&self.membership);
        self.shared.unsaved_records.store(0, Ordering::Relaxed);
        let changes = Changes::between(&self.shared.image(), &image);
        self.shared.advance(image, &changes);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let current = lock(&self.current).clone();
        Ok(current.map(|(meta, bytes)| Snapshot { meta, snapshot: bytes }))
    }
}
