//! Changes the metadata on the active controller, one decision at a time.
//!
//! A *decision* is the records of one change. It is written as one or more *batches*, each of which is an entry of the log.
//! The lock `deciding` is held from reading the image until the decision is applied. Its value is the Raft term of this
//! broker's last write, if that has succeeded: in that term, the image is known to contain all earlier entries.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use chronik_base_threads::lock;
use chronik_cluster_peer::message::raft::{Applied, Batch, TypeConfig};
use chronik_logic_controller::ControllerError;
use chronik_logic_data::metadata::{MetadataDelta, MetadataImage, MetadataRecord, batches};
use chronik_logic_data::simulated_bug;
use kafka_protocol::error::ResponseError;
use openraft::ReadPolicy;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, Fatal, ForwardReason, LinearizableReadError, RaftError};
use openraft::raft::ClientWriteResponse;
use tokio::sync::OwnedMutexGuard;
use tokio::time::sleep;

use super::leadership::leads;
use super::{MetadataStore, RETRY, not_controller, redirect_to, stopping, storage_error};
use crate::Raft;

/// How long the answer to a write may take after the next leader was elected.
const ANSWER_DELAY: Duration = Duration::from_secs(2);
/// The maximum number of bytes that openraft adds to a batch in a log entry.
const ENTRY_OVERHEAD: u64 = 512;

impl MetadataStore {
    /// Makes a change, on the active controller only: calls `decide` with the newest image and writes the records it returns,
    /// if any. Returns when these are durable and applied and every publisher has been called. Changes are made one at a
    /// time. If the caller is cancelled, the change is still completed, and later ones wait for it.
    ///
    /// `decide` is called again if others have changed the metadata before its records were written.
    pub async fn change<T>(
        &self,
        decide: impl FnMut(&MetadataImage) -> Result<(Vec<MetadataRecord>, T), ControllerError>,
    ) -> Result<T, ControllerError> {
        self.change_at(decide).await.map(|(outcome, _)| outcome)
    }

    /// Like [`MetadataStore::change`], but calls `decide` on a thread that may block. However long a client's request makes it
    /// take, the quorum's heartbeats continue.
    pub async fn change_for_client<T: Send + 'static>(
        &self,
        decide: impl FnMut(&MetadataImage) -> (Vec<MetadataRecord>, T) + Send + 'static,
    ) -> Result<T, ControllerError> {
        let decide = Arc::new(Mutex::new(decide));
        let on_other_thread = |image: Arc<MetadataImage>| {
            let decide = decide.clone();
            let decided = tokio::task::spawn_blocking(move || lock(&decide)(&image));
            async { decided.await.map_err(|_| stopping()) }
        };
        self.decide_and_write(on_other_thread).await.map(|(outcome, _)| outcome)
    }

    /// Like [`MetadataStore::change`]. Also returns the offset of the metadata log from which the outcome holds:
    /// that of the last written batch, or that of the image if nothing was written.
    pub(super) async fn change_at<T>(
        &self,
        mut decide: impl FnMut(&MetadataImage) -> Result<(Vec<MetadataRecord>, T), ControllerError>,
    ) -> Result<(T, u64), ControllerError> {
        self.decide_and_write(|image| std::future::ready(decide(&image))).await
    }

    async fn decide_and_write<T, F: Future<Output = Result<(Vec<MetadataRecord>, T), ControllerError>>>(
        &self,
        mut decide: impl FnMut(Arc<MetadataImage>) -> F,
    ) -> Result<(T, u64), ControllerError> {
        loop {
            let deciding = self.deciding.clone().lock_owned().await;
            self.check_leads()?;

            // `deciding` holds the term in which this broker, as the leader, has applied all earlier entries, so that its
            // image is complete. The term of an earlier leadership does not count: others may have decided since.
            let current = self.raft.metrics().borrow_watched().current_term;
            let mut term = deciding.filter(|term| *term == current);
            simulated_bug!(DecidedOnOldMetadata => term = Some(current));
            let Some(term) = term else {
                // Committing an entry of the new term also commits and applies everything before it.
                let empty_batch = Vec::new();
                self.write(deciding, vec![empty_batch]).await?;
                continue;
            };

            let image = self.image_with_usage();
            let (records, outcome) = match decide(image.clone()).await {
                Ok((records, outcome)) if !records.is_empty() => (records, outcome),
                unwritten => {
                    // A controller that was cut off may not know yet that others have decided since. A write would reveal
                    // that. Without one, the voters are asked before the outcome or the error is returned. Other changes
                    // need not wait for that round trip.
                    drop(deciding);
                    if self.peers.is_some() {
                        self.confirm().await?;
                    }
                    return unwritten.map(|(_, outcome)| (outcome, image.offset()));
                }
            };

            self.check(&image, &records)?;
            // `batches` splits a large decision, and marks each batch with `term`, so that it is skipped if it gets into the
            // log in another term.
            let (applied, offset) = self.write(deciding, batches(term, &records)).await?;
            match applied {
                Applied::Whole => {
                    self.maybe_snapshot().await;
                    return Ok((outcome, offset));
                }
                // Decide again: all entries before the skipped batch have been applied by now.
                Applied::Overtaken => {}
                Applied::Contradictory(why) => {
                    return Err(ControllerError::new(ResponseError::UnknownServerError, why));
                }
            }
        }
    }

    /// Checks that a majority of the voters takes this broker for the active controller.
    pub(super) async fn confirm(&self) -> Result<(), ControllerError> {
        let confirmed = self.raft.ensure_linearizable(ReadPolicy::ReadIndex).await;
        confirmed.map(drop).map_err(|e| match e {
            RaftError::APIError(LinearizableReadError::ForwardToLeader(forward)) => {
                redirect_to(forward.leader_id)
            }
            RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)) => cut_off(),
            RaftError::Fatal(e) => not_controller(e.to_string()),
        })
    }

    /// Checks records before they get into the log.
    fn check(&self, image: &MetadataImage, records: &[MetadataRecord]) -> Result<(), ControllerError> {
        let encoded = serde_json::to_vec(records).map(|json| json.len()).unwrap_or(usize::MAX);
        if u64::try_from(encoded).unwrap_or(u64::MAX).saturating_add(ENTRY_OVERHEAD)
            > self.wal.max_entry_bytes()
        {
            let message = "Unable to perform excessively large batch operation.";
            return Err(ControllerError::new(ResponseError::PolicyViolation, message));
        }

        let mut delta = MetadataDelta::new(image);
        for record in records {
            let applied = delta.replay(record);
            applied.map_err(|e| ControllerError::new(ResponseError::UnknownServerError, e.to_string()))?;
        }
        Ok(())
    }

    /// Writes the batches of a decision. Keeps the lock until they are applied, even if the caller is cancelled, and no longer,
    /// even if the caller is slow. Returns whether the decision was applied, and its offset.
    async fn write(
        &self,
        mut deciding: OwnedMutexGuard<Option<u64>>,
        batches: Vec<Vec<MetadataRecord>>,
    ) -> Result<(Applied, u64), ControllerError> {
        let raft = self.raft.clone();
        let write = self.control.spawn(async move {
            let term = raft.metrics().borrow_watched().current_term;
            let mut written = None;
            for batch in batches {
                written = tokio::select! {
                    written = write_while_leading(&raft, Batch(batch)) => Some(written),
                    () = write_abandoned(&raft, term) => None,
                };
                if !matches!(&written, Some(Ok(response)) if response.data == Applied::Whole) {
                    break;
                }
            }

            // If the write has succeeded, all earlier entries are applied, and the next change can rely on that.
            let response = written.as_ref().and_then(|written| written.as_ref().ok());
            *deciding = response.map(|response| response.log_id.leader_id.term);
            written
        });

        let written = write.await.map_err(|e| storage_error(e.to_string()))?;
        let written = written.ok_or_else(|| not_controller("The active controller has changed"))?;
        match written {
            Ok(response) => Ok((response.data, response.log_id.index)),
            Err(e) if is_lease_expired(&e) => Err(cut_off()),
            Err(RaftError::APIError(
                ClientWriteError::ForwardToLeader(forward) | ClientWriteError::LogEntryDiscarded(forward),
            )) => Err(redirect_to(forward.leader_id)),
            Err(RaftError::Fatal(Fatal::Stopped)) => Err(stopping()),
            Err(e) => Err(storage_error(format!("The metadata could not be written: {e}"))),
        }
    }

    /// Requests a snapshot if there are many entries to replay, or if the log is running out of files.
    pub(crate) async fn maybe_snapshot(&self) {
        let is_short_of_files = self.wal.is_short_of_files();
        let snapshot = self.raft.metrics().borrow_watched().snapshot;
        let requested = async {
            if is_short_of_files && let Some(snapshot) = snapshot {
                self.raft.trigger().purge_log(snapshot.index).await?;
            }
            // A snapshot has a record for each partition. It is worth writing only if it saves the replay of more than that.
            let records_max = self.snapshot_every.max(self.image().replica_counts().partitions() as u64 * 2);
            if is_short_of_files || self.shared.unsaved_records() >= records_max {
                self.raft.trigger().snapshot().await?;
            }
            Ok::<_, Fatal<TypeConfig>>(())
        };
        if let Err(e) = requested.await {
            // The change itself has succeeded. If the quorum has stopped, `failed` reports it.
            tracing::warn!("cannot take a metadata snapshot: {e}");
        }
    }
}

type WriteError = RaftError<TypeConfig, ClientWriteError<TypeConfig>>;

fn cut_off() -> ControllerError {
    not_controller("The active controller does not reach a majority of the voters")
}

/// Whether openraft has refused a write, without appending it, because no majority has answered within the lease.
fn is_lease_expired(e: &WriteError) -> bool {
    matches!(e.api_error(), Some(ClientWriteError::ForwardToLeader(to)) if to.reason == ForwardReason::LeaseExpired)
}

/// Waits for a majority as long as this broker counts as the leader, which begins before its lease and lasts longer.
async fn write_while_leading(
    raft: &Raft,
    batch: Batch,
) -> Result<ClientWriteResponse<TypeConfig>, WriteError> {
    loop {
        match raft.client_write(batch.clone()).await {
            Err(e) if is_lease_expired(&e) && leads(&raft.metrics().borrow_watched()) => sleep(RETRY).await,
            written => return written,
        }
    }
}

/// Resolves some time after the term of a write has ended. Until the next leader's log arrives, openraft does not answer the
/// write, and no other change could be made on this broker.
async fn write_abandoned(raft: &Raft, term: u64) {
    let mut metrics = raft.metrics();
    if metrics.wait_until(|metrics| metrics.current_term > term).await.is_err() {
        // The quorum has stopped, so the write returns an error itself.
        std::future::pending::<()>().await;
    }
    sleep(ANSWER_DELAY).await;
}
