//! A leader whose log lacks what the tier has continues at the tier's end. A compacted log is downloaded first.

use bytes::BytesMut;
use chronik_base_protocol::ids::ProducerId;
use chronik_logic_data::log::{EpochStart, StartState};
use chronik_logic_data::tier::object::CHUNK_BYTES;
use chronik_logic_data::tier::{Footer, Head, TierState};
use chronik_store_disk::handle::PartitionHandle;
use chronik_store_tier::TierError;
use futures::{StreamExt, TryStreamExt, stream};

use super::Failure;
use super::access::Claim;
use super::leaders::PartitionLeader;

/// The maximum number of footers, and of chunks, of one partition that are downloaded at the same time.
const DOWNLOADS_AHEAD: usize = 16;

impl PartitionLeader {
    /// Continues the log at the tier's end. After a failure or a crash, all steps are repeated.
    pub(super) async fn take_over(&self) -> Result<(), Failure> {
        let Some(state) = self.partition.tier() else { return Ok(()) };
        if let Some(offset) = state.pending_start
            && offset > state.end().max(self.partition.offsets().log_end)
        {
            // The next attempt continues after the deleted records.
            return self
                .complete_deletion_early(offset, "neither this broker nor the tier has them all")
                .await;
        }

        let Some(head) = &state.head else {
            return Ok(self
                .partition
                .takeover(self.epoch)
                .restart_at(state.start, &StartState::default())
                .await?);
        };

        match self.continue_after(&state, head).await {
            Err(Failure::Store(e)) if self.can_do_without_footer(&state, head, &e).await? => {
                tracing::error!(
                    partition = self.partition.name(),
                    "continuing without the state of its producers, which cannot be read from the tier: {e}"
                );
                self.continue_without_footer(&state, head).await
            }
            result => result,
        }
    }

    /// Whether the log may continue although the newest footer cannot be read. Without the footer, a retried batch is written
    /// twice, the outcome of open transactions is unknown, and a compacted log is empty.
    async fn can_do_without_footer(
        &self,
        state: &TierState,
        head: &Head,
        e: &TierError,
    ) -> Result<bool, Failure> {
        // An administrator has asked for the tier's records to be deleted.
        let is_turned_off = self.partition.settings().topic.tier.is_turned_off;
        // A new cluster has neither retries nor open transactions. An undeleted topic may, if this cluster has uploaded
        // records to it.
        let restored_end = self.tier.metadata.image().tier().restored_end(self.partition.id, 0);
        let is_restored = restored_end == state.end() && head.page.object.cluster != self.tier.cluster_id;

        if !e.is_lost_object() {
            return Ok(is_turned_off && *e == TierError::NoStore);
        }

        // All objects may be missing only because this is another store.
        let is_own_store = self.tier.check_owner().await? == Claim::Confirmed;
        Ok(is_own_store && (is_turned_off || is_restored && !head.is_backup))
    }

    async fn continue_after(&self, state: &TierState, head: &Head) -> Result<(), Failure> {
        let dir = self.directory(state);
        let end = state.end();
        let footer = self.tier.reader.footer(&dir, &head.page.object).await?;

        if self.partition.status().differs_from_tier() {
            self.partition.takeover(self.epoch).save_if_divergent(&footer.state, end).await?;
            if head.is_backup {
                self.download(state, head, &footer).await?;
            } else {
                let key = dir.object_key(&head.page.object);
                let producers = self.tier.reader.producers(key, &footer).await?;
                self.partition
                    .takeover(self.epoch)
                    .restart_at(end, &StartState { producers, ..footer.state.clone() })
                    .await?;
            }
            tracing::info!(
                partition = self.partition.name(),
                "continuing at offset {end}, the end of the tier"
            );
        }

        // The footer has the outcome of the transactions that are open at the tier's end.
        let spanning = footer.aborted.iter().filter(|aborted| aborted.last_offset >= end);
        let aborted: Vec<ProducerId> = spanning.map(|aborted| aborted.producer_id).collect();
        self.partition.takeover(self.epoch).lead_after_tier(|producer| !aborted.contains(&producer));
        Ok(())
    }

    async fn continue_without_footer(&self, state: &TierState, head: &Head) -> Result<(), Failure> {
        if self.partition.status().differs_from_tier() {
            let end = state.end();
            let epochs = head.last_epoch.map(|epoch| EpochStart { epoch, start_offset: end - 1 });
            let start = StartState { epochs: epochs.into_iter().collect(), ..StartState::default() };
            self.partition.takeover(self.epoch).save_if_divergent(&start, end).await?;
            self.partition.takeover(self.epoch).restart_at(end, &start).await?;
        }
        self.partition.takeover(self.epoch).lead_after_tier(|_| false);
        Ok(())
    }

    /// Replaces the log by the backup, whose newest object has this footer.
    async fn download(&self, state: &TierState, head: &Head, newest: &Footer) -> Result<(), Failure> {
        let reader = &self.tier.reader;
        let dir = &self.directory(state);
        let ahead = (self.tier.object_bytes_max / CHUNK_BYTES).clamp(2, DOWNLOADS_AHEAD);
        let memory_bytes = state.bytes().min(((ahead + 1) * CHUNK_BYTES) as u64);
        let _permit = self.tier.upload_memory.acquire_many(memory_bytes as u32).await;

        // The footers list the chunks. Both are downloaded ahead, and arrive in the order of their offsets.
        let objects = reader.entries(dir, &head.page, state.start).map(|(entry, listed)| async move {
            listed?;
            let footer = reader.footer(dir, &entry.object).await?;
            let key = dir.object_key(&entry.object);
            let chunks: Vec<_> =
                footer.chunks_from(state.start).iter().map(|chunk| Ok((key.clone(), *chunk))).collect();
            Ok::<_, TierError>(stream::iter(chunks))
        });
        let downloads = objects.buffered(DOWNLOADS_AHEAD).try_flatten().map_ok(|(key, chunk)| async move {
            Ok::<_, TierError>((chunk.base, reader.clone().download_chunk(key, chunk).await?))
        });
        let mut downloads = downloads.try_buffered(ahead).boxed();

        // `collected` is empty only before the first chunk.
        let mut collected = BytesMut::new();
        while let Some((base, batches)) = downloads.try_next().await? {
            if collected.is_empty() {
                // The log may start within the first chunk. Its leader deletes the rest again.
                let offset = base.min(state.start);
                let mut start = newest.state.clone();
                start.epochs.retain(|epoch| epoch.start_offset < offset);
                self.partition.takeover(self.epoch).restart_at(offset, &start).await?;
            } else if collected.len() + batches.len() > CHUNK_BYTES.min(self.tier.object_bytes_max) {
                // Small chunks share a flush.
                self.partition.takeover(self.epoch).append_downloaded(collected.split().freeze()).await?;
            }
            collected.extend_from_slice(&batches);
        }
        Ok(self.partition.takeover(self.epoch).append_downloaded(collected.freeze()).await?)
    }
}
