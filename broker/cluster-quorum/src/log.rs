//! The Raft log: kept in memory completely, since snapshots keep it short, and written through a [`MetaWal`].

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use chronik_base_protocol::ids::{DiskUuid, WalPosition};
use chronik_base_threads::lock;
use chronik_cluster_peer::message::raft::{Batch, Entry, LogId, StoredMembership, TypeConfig, Vote};
use chronik_logic_data::metadata::record::MetadataError;
use chronik_logic_data::metadata::{DiskStart, MetadataRecord};
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{EntryPayload, LogIdOptionExt, LogState, OptionalSend, RaftLogReader};
use serde::Serialize;
use thiserror::Error;
use tokio::sync::{oneshot, watch};

use super::wal::{MetaEntry, MetaEntryKind, MetaWal, Replayed};

/// The first byte of each entry's body: the version of its encoding.
const BODY_VERSION: u8 = 1;

/// Followers get entries in messages of up to this size, since their heartbeats wait behind them. A single entry may be
/// larger.
const SENT_BYTES_MAX: usize = 512 << 10;

/// Why a replayed log is invalid.
#[derive(Debug, Error)]
pub enum LogError {
    #[error("metadata log entry at {position}: {source}")]
    Entry { position: WalPosition, source: MetadataError },
    #[error("metadata log has a gap: entry {found} follows {expected_after}")]
    Gap { expected_after: u64, found: u64 },
}

fn malformed(what: impl ToString) -> MetadataError {
    MetadataError::Malformed(what.to_string())
}

fn encode(value: &impl Serialize) -> Result<Bytes, io::Error> {
    let mut body = vec![BODY_VERSION];
    serde_json::to_writer(&mut body, value)?;
    Ok(Bytes::from(body))
}

fn json(body: &[u8]) -> Result<&[u8], MetadataError> {
    match body.split_first() {
        Some((&BODY_VERSION, json)) => Ok(json),
        Some((version, _)) => {
            Err(malformed(format!("its version is {version}, but only {BODY_VERSION} is supported")))
        }
        None => Err(malformed("it is empty")),
    }
}

fn decode_entry(body: &[u8]) -> Result<Entry, MetadataError> {
    let json = json(body)?;
    serde_json::from_slice(json).map_err(|e| {
        // Report a record type of a newer version by name, rather than as a damaged record.
        let value: serde_json::Value = serde_json::from_slice(json).unwrap_or_default();
        let records = value.pointer("/payload/Normal").and_then(|r| r.as_array()).into_iter().flatten();
        let names = records.filter_map(|r| r.as_object()).flat_map(|r| r.keys());
        let mut unknown = names.filter(|name| !MetadataRecord::NAMES.contains(&name.as_str()));
        match unknown.next() {
            Some(name) => MetadataError::UnknownRecord { name: name.clone() },
            None => malformed(e),
        }
    })
}

fn decode<T: serde::de::DeserializeOwned>(body: &[u8]) -> Result<T, MetadataError> {
    serde_json::from_slice(json(body)?).map_err(malformed)
}

/// The log, including entries that are still being written.
///
/// The indexes of `entries` have no gaps and begin after `purged`. Only openraft's core task writes, one call at a time,
/// so entries are submitted in the order of its calls.
#[derive(Default)]
struct State {
    entries: BTreeMap<u64, Entry>,
    /// The positions of the durable entries, by index.
    positions: BTreeMap<u64, WalPosition>,
    purged: Option<LogId>,
    vote: Option<Vote>,
    /// The last start of each disk in the entries, and its index. A start has happened even if its entry is never committed.
    starts: BTreeMap<DiskUuid, (DiskStart, u64)>,
}

impl State {
    fn insert(&mut self, entry: Entry) {
        let index = entry.log_id.index;
        if let EntryPayload::Normal(Batch(records)) = &entry.payload {
            for record in records {
                if let MetadataRecord::DiskStart { disk_uuid, start } = record {
                    self.starts.insert(*disk_uuid, (*start, index));
                }
            }
        }
        self.entries.insert(index, entry);
    }

    fn last(&self) -> Option<LogId> {
        self.entries.last_key_value().map(|(_, entry)| entry.log_id).or(self.purged)
    }

    fn truncate(&mut self, from: u64) {
        self.entries.split_off(&from);
        self.positions.split_off(&from);
    }

    fn purge(&mut self, upto: LogId) {
        let keep = upto.index.saturating_add(1);
        self.entries = self.entries.split_off(&keep);
        self.positions = self.positions.split_off(&keep);
        self.starts.retain(|_, (_, index)| *index >= keep);
        self.purged = self.purged.max(Some(upto));
    }

    fn replay(&mut self, position: WalPosition, entry: &MetaEntry) -> Result<(), MetadataError> {
        match entry.kind {
            MetaEntryKind::Append => {
                self.truncate(entry.index);
                self.insert(decode_entry(&entry.body)?);
                self.positions.insert(entry.index, position);
            }
            MetaEntryKind::Truncate => self.truncate(entry.index),
            MetaEntryKind::Purge => self.purge(decode(&entry.body)?),
            MetaEntryKind::Vote => self.vote = Some(decode(&entry.body)?),
        }
        Ok(())
    }
}

/// The last entry that a durable snapshot contains, or why the leader's snapshot could not be installed.
pub type Saved = Result<Option<LogId>, String>;

/// The log storage for openraft. Clones share one log.
#[derive(Clone)]
pub struct LogStore {
    wal: Arc<dyn MetaWal>,
    state: Arc<Mutex<State>>,
    saved: Option<watch::Receiver<Saved>>,
}

impl LogStore {
    /// Rebuilds the log from replayed entries; new ones are written to `wal`.
    pub fn recover(wal: Arc<dyn MetaWal>, replayed: &[Replayed]) -> Result<LogStore, LogError> {
        let mut state = State::default();
        for Replayed { position, entry } in replayed {
            let replayed = state.replay(*position, entry);
            replayed.map_err(|source| LogError::Entry { position: *position, source })?;
        }

        // The entries must follow the purged ones, or begin at 0, without a gap.
        let mut before = state.purged.map(|id| id.index);
        for index in state.entries.keys().copied() {
            match before {
                Some(before) if before + 1 != index => {
                    return Err(LogError::Gap { expected_after: before, found: index });
                }
                None if index != 0 => return Err(LogError::Gap { expected_after: 0, found: index }),
                _ => before = Some(index),
            }
        }
        Ok(LogStore { wal, state: Arc::new(Mutex::new(state)), saved: None })
    }

    /// Purges only what `saved` covers from now on. openraft asks for the purge while the leader's snapshot is still being
    /// written, and a stop in between would leave neither the entries nor the snapshot.
    pub fn purge_only(&mut self, saved: watch::Receiver<Saved>) {
        self.saved = Some(saved);
    }

    /// The last entry that was purged.
    pub fn purged(&self) -> Option<LogId> {
        self.state().purged
    }

    /// Removes the entry that has the index of `committed` but another term, and all after it.
    pub async fn truncate_conflict(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let own = committed.and_then(|id| Some(self.state().entries.get(&id.index)?.log_id));
        match own.filter(|own| Some(*own) != committed) {
            Some(conflict) => self.truncate(conflict.index).await,
            None => Ok(()),
        }
    }

    /// The newest membership in the log. It is checked before openraft is started on the log.
    pub fn membership(&self) -> Option<StoredMembership> {
        let state = self.state();
        let stored = |entry: &Entry| {
            let membership = entry.get_membership()?;
            Some(StoredMembership::new(Some(entry.log_id), membership))
        };
        state.entries.values().rev().find_map(stored)
    }

    /// The last start of a disk in the log. After a stop of all brokers, the image lacks it until there is a leader.
    pub fn last_start(&self, disk: DiskUuid) -> Option<DiskStart> {
        self.state().starts.get(&disk).map(|(start, _)| *start)
    }

    /// The newest entry.
    pub fn last(&self) -> Option<LogId> {
        self.state().last()
    }

    /// The last vote.
    pub fn vote(&self) -> Option<Vote> {
        self.state().vote
    }

    /// The term of the last vote.
    pub fn term(&self) -> u64 {
        self.vote().map_or(0, |vote| vote.leader_id.term)
    }

    /// The entries that a snapshot up to `last` does not replace; `None` if some of them were purged.
    pub fn entries_after(&self, last: Option<LogId>) -> Option<Vec<Entry>> {
        let state = self.state();
        let later = state.entries.values().filter(|entry| Some(entry.log_id) > last);
        (state.purged <= last).then(|| later.cloned().collect())
    }

    /// All records in the log, whether they are committed or not.
    pub fn records(&self) -> Vec<MetadataRecord> {
        let state = self.state();
        let records = state.entries.values().filter_map(|entry| match &entry.payload {
            EntryPayload::Normal(Batch(records)) => Some(records.clone()),
            EntryPayload::Blank | EntryPayload::Membership(_) => None,
        });
        records.flatten().collect()
    }

    async fn truncate(&self, from: u64) -> io::Result<()> {
        self.state().truncate(from);
        durable(self.submit(MetaEntryKind::Truncate, from, Bytes::new())).await?;
        Ok(())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Submits one entry to the write-ahead log. The state must not be locked.
    fn submit(
        &self,
        kind: MetaEntryKind,
        index: u64,
        body: Bytes,
    ) -> oneshot::Receiver<io::Result<WalPosition>> {
        let (done, durable) = oneshot::channel();
        let done = move |result| drop(done.send(result));
        self.wal.submit(MetaEntry { kind, index, body }, Box::new(done));
        durable
    }
}

/// Waits until a submitted entry is durable.
async fn durable(receiver: oneshot::Receiver<io::Result<WalPosition>>) -> io::Result<WalPosition> {
    receiver.await.unwrap_or_else(|_| Err(io::Error::other("the metadata log was closed")))
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        Ok(self.state().entries.range(range).map(|(_, entry)| entry.clone()).collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.state().vote)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let mut entries = self.try_get_log_entries(start..end).await?;
        let mut bytes = 0_usize;
        let fit = entries.iter().take_while(|entry| {
            let size = encode(entry).map_or(usize::MAX, |body| body.len());
            bytes = bytes.saturating_add(size);
            bytes <= SENT_BYTES_MAX
        });
        let fit = fit.count().max(1);
        entries.truncate(fit);
        Ok(entries)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogStore;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let state = self.state();
        Ok(LogState { last_purged_log_id: state.purged, last_log_id: state.last() })
    }

    async fn get_log_reader(&mut self) -> LogStore {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let written = self.submit(MetaEntryKind::Vote, 0, encode(vote)?);
        self.state().vote = Some(*vote);
        durable(written).await?;
        Ok(())
    }

    /// Returns only when the entries are durable, although openraft would continue before. So a member whose disk hangs
    /// stops answering, and a leader sends no entry that a crash could take from its own log.
    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut writes = Vec::new();
        for entry in entries {
            let index = entry.log_id.index;
            let body = encode(&entry)?;
            self.state().insert(entry);
            writes.push((index, self.submit(MetaEntryKind::Append, index, body)));
        }

        for (index, written) in writes {
            let position = durable(written).await?;
            self.state().positions.insert(index, position);
        }
        callback.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, last_kept: Option<LogId>) -> io::Result<()> {
        self.truncate(last_kept.next_index()).await
    }

    /// Writes the vote again, since it may be in the purged part of the log, and then releases that part.
    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        if let Some(saved) = &mut self.saved {
            // An error ends the wait, too: then no snapshot will come.
            let is_settled = |saved: &Saved| saved.as_ref().map_or(true, |last| *last >= Some(log_id));
            let stopped = |_| io::Error::other("the state machine has stopped");
            saved.wait_for(is_settled).await.map_err(stopped)?.clone().map_err(io::Error::other)?;
        }

        let vote = {
            let mut state = self.state();
            state.purge(log_id);
            state.vote
        };
        let purge = self.submit(MetaEntryKind::Purge, log_id.index, encode(&log_id)?);
        if let Some(vote) = vote {
            let written = self.submit(MetaEntryKind::Vote, 0, encode(&vote)?);
            durable(written).await?;
        }
        let purge = durable(purge).await?;

        // All remaining entries were submitted before the purge, so they are durable and their positions known.
        let needed = self.state().positions.values().fold(purge, |least, position| least.min(*position));
        let wal = self.wal.clone();
        let released = tokio::task::spawn_blocking(move || wal.release_below(needed)).await;
        released.map_err(io::Error::other)?
    }
}
