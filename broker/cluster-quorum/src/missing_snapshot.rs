//! Fetches a snapshot for a log that begins after the snapshot on its disk.
//!
//! Earlier versions purged the log before the leader's snapshot was written, and a stop in between left this state. The purged
//! entries were committed, so any member's snapshot that contains them can take their place. The log and the vote are kept, so
//! the member forgets nothing that it has acknowledged. The leader would not send the snapshot by itself if it believes that
//! this member has those entries.

use std::sync::Arc;
use std::time::Duration;

use chronik_cluster_peer::message::raft::{LogId, SnapshotMeta};
use chronik_cluster_peer::{PeerError, PeerRequest, PeerResponse, Peers, ServiceError};
use chronik_logic_data::blob::Blob;
use tokio::time::sleep;

use super::log::LogStore;
use super::snapshot::{self, SnapshotDir};
use super::snapshot_transfer::PART_BYTES;
use super::store::{MetadataStore, QuorumError, QuorumOptions};
use super::waiting::WaitLog;

/// The pause after all brokers were asked.
const RETRY: Duration = Duration::from_millis(500);

/// Writes a snapshot that contains the entry `purged`. Waits until another broker has one.
pub async fn fetch(
    options: &QuorumOptions,
    dir: &SnapshotDir,
    log: &mut LogStore,
    purged: LogId,
) -> Result<(), QuorumError> {
    let peers = options.peers.as_ref().ok_or(QuorumError::LostSnapshot { index: purged.index })?;
    let mut waiting = WaitLog::new();
    loop {
        let mut reasons = Vec::new();
        for address in peers.addresses_with(&options.seeds) {
            match download_checked(peers, &address, purged.index, options).await {
                Ok((meta, bytes)) => {
                    // The snapshot is committed, so an entry of this log that contradicts it is not.
                    let truncated = log.truncate_conflict(meta.last_log_id).await;
                    truncated.map_err(|e| QuorumError::Failed(e.to_string()))?;
                    dir.write(&meta, &bytes)?;
                    tracing::info!("the metadata snapshot that was missing has been fetched from {address}");
                    return Ok(());
                }
                Err(why) => reasons.push(format!("; {why}")),
            }
        }

        let why = reasons.concat();
        if waiting.is_due(&why) {
            tracing::warn!(
                "the snapshot of the metadata up to entry {} is missing. Waiting for another broker of this \
                 version that has it{why}",
                purged.index
            );
        }
        sleep(RETRY).await;
    }
}

/// Downloads a snapshot that contains the entry `index`, and checks that it can be decoded. The error is for the log.
async fn download_checked(
    peers: &Arc<Peers>,
    address: &str,
    index: u64,
    options: &QuorumOptions,
) -> Result<(SnapshotMeta, Vec<u8>), String> {
    let bytes = download(peers, address, index).await.map_err(|e| e.to_string())?;
    // The checksum also fails if the other broker has taken a newer snapshot between two parts.
    let (meta, _) = snapshot::decode(&bytes, options.local.clone()).map_err(|e| format!("{address}: {e}"))?;
    Ok((meta, bytes))
}

async fn download(peers: &Arc<Peers>, address: &str, index: u64) -> Result<Vec<u8>, PeerError> {
    let mut bytes = Vec::new();
    loop {
        match peers.ask(address, PeerRequest::Snapshot { index, offset: bytes.len() }).await?.1 {
            PeerResponse::Snapshot(part) if part.0.is_empty() => return Ok(bytes),
            PeerResponse::Snapshot(part) => bytes.extend_from_slice(&part.0),
            _ => {
                return Err(PeerError::Failed {
                    address: address.to_string(),
                    why: "unexpected response".into(),
                });
            }
        }
    }
}

impl MetadataStore {
    /// The part at `offset` of a snapshot that contains the entry `index`; empty after its end.
    ///
    /// # Errors
    /// When there is no such snapshot yet. One is taken then, if this broker has the entry.
    pub(crate) async fn snapshot_part(&self, index: u64, offset: usize) -> Result<Blob, ServiceError> {
        let current = self.raft.get_snapshot().await.map_err(ServiceError::refused)?;
        let contains_entry = |meta: &SnapshotMeta| meta.last_log_id.is_some_and(|last| last.index >= index);
        let Some(snapshot) = current.filter(|snapshot| contains_entry(&snapshot.meta)) else {
            if self.applied_offset() >= index {
                self.raft.trigger().snapshot().await.map_err(ServiceError::refused)?;
            }
            return Err(ServiceError::refused("it has no such snapshot yet"));
        };
        let bytes = snapshot.snapshot;
        let rest = bytes.slice(offset.min(bytes.len())..);
        Ok(Blob(rest.slice(..rest.len().min(PART_BYTES))))
    }
}
