//! Records that a leader cannot upload, because it has lost them.

use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::Duration;

use chronik_base_protocol::ids::Offset;
use chronik_logic_data::feature_level::BACKUP_DETAILS_LEVEL;
use chronik_logic_data::tier::{Head, ObjectId, TierOp, TierState};
use chronik_store_disk::partition::tier::Uploadable;
use tokio::time::Instant;

use super::Failure;
use super::leaders::PartitionLeader;

/// Bytes that cannot be read may be readable again after a restart. Once they are skipped, their segment would be deleted.
const UNREADABLE_WAIT: Duration = Duration::from_secs(3600);

impl PartitionLeader {
    /// Lets uploads continue after the records at `base`, if these are damaged. Returns whether it has done so.
    pub(super) async fn skip_damage(&self, base: Offset) -> Result<bool, Failure> {
        let damage = self.partition.uploader().damage().await?;
        let Some(part) = damage.iter().find(|part| (part.from_offset..part.to_offset).contains(&base)) else {
            return Ok(false);
        };
        if part.is_unreadable && self.unreadable_since.get_or_init(Instant::now).elapsed() < UNREADABLE_WAIT {
            return Ok(false);
        }

        let damaged = part.from_offset..part.to_offset;
        self.record_gap(base..damaged.end).await?;
        tracing::error!(
            partition = self.partition.name(),
            "the offsets {base} to {} are damaged in the only replica, and will be missing in the tier. \
             Uploads continue after them",
            damaged.end - 1
        );
        self.skipped_end.store(damaged.end, Ordering::Relaxed);
        Ok(true)
    }

    /// Handles a log that begins after the tier's end. If `chronik quorum recover` has lost commits, the store still
    /// has their objects.
    pub(super) async fn find_lost_objects(&self, state: &TierState, log: &Uploadable) -> Result<(), Failure> {
        let dir = self.directory(state);
        let generation = state.generation;
        let _permit = self.tier.sweeps.acquire().await;

        // The newest object lists those before it, so one commit brings all of them back.
        let mut newest = None;
        let visit = |id: ObjectId| {
            if id.generation >= generation && (state.end() + 1..=log.high_watermark).contains(&id.end) {
                newest = newest.take().max(Some((id.generation, id.end, id)));
            }
        };
        self.tier.store.visit_objects(&self.tier.cluster_id, &dir, visit).await?;

        if let Some((.., id)) = newest {
            let footer = self.tier.reader.footer(&dir, &id).await?;
            if let Some(head) = Head::of(&id, &footer).filter(|head| !head.is_backup) {
                tracing::warn!(
                    partition = self.partition.name(),
                    "the tier has records up to offset {}, which the metadata had lost",
                    id.end
                );
                return self.commit(TierOp::Append { generation, head: Box::new(head) }).await;
            }
        }

        tracing::error!(
            partition = self.partition.name(),
            "the offsets {} to {} are neither in the tier nor on this broker. Consumers skip them",
            state.end(),
            log.start - 1
        );
        self.record_gap(state.end()..log.start).await
    }

    async fn record_gap(&self, offsets: Range<Offset>) -> Result<(), Failure> {
        if self.tier.metadata.image().feature_level() < BACKUP_DETAILS_LEVEL {
            return Ok(());
        }
        self.commit(TierOp::Gap(offsets)).await
    }
}
