//! Records that a leader cannot upload, because it has lost them. Consumers get an error there until an administrator accepts
//! the loss.
//!
//! Uploads wait at damaged records, so that a repair still makes the tier complete. They continue after them once the loss is
//! accepted, or if the disk would fill up otherwise. The damaged segment is set aside first, since retention deletes it then.

use std::ops::Range;
use std::sync::atomic::Ordering;

use chronik_base_protocol::ids::Offset;
use chronik_logic_data::feature_level::TIER_LOSSES_LEVEL;
use chronik_logic_data::tier::{Head, Loss, LossKind, ObjectId, TierOp, TierState};
use chronik_store_disk::partition::tier::Uploadable;

use super::Failure;
use super::leaders::PartitionLeader;

impl PartitionLeader {
    /// Lets uploads continue after the records at `base`, if these are damaged. Returns whether it has done so, and fails
    /// while uploads have to wait there.
    pub(super) async fn skip_damage(
        &self,
        state: &TierState,
        log: &Uploadable,
        base: Offset,
    ) -> Result<bool, Failure> {
        // Another replica may have the records. A loss that was accepted before that replica was added still counts.
        if log.has_other_replicas && !state.has_accepted(&(base..base + 1)) {
            return Ok(false);
        }
        let damage = self.partition.uploader().damage().await?;
        let Some(part) = damage.iter().find(|part| (part.from_offset..part.to_offset).contains(&base)) else {
            return Ok(false);
        };

        let lost = base..part.to_offset.min(log.end);
        if !state.has_accepted(&lost) && !self.partition.is_disk_short() {
            return Err(self.wait_at_damage(state, lost).await);
        }

        let kept = match self.partition.uploader().set_aside_damaged(base).await? {
            Some(path) => format!("The damaged segment is kept as {}", path.display()),
            None => "Their segment is missing".to_string(),
        };
        if state.has_accepted(&lost) {
            tracing::warn!("{}. Uploads continue after them. {kept}", self.loss(&lost, LossKind::Accepted));
        } else {
            self.record_gap(&lost).await?;
            let loss = self.loss(&lost, LossKind::Gap);
            tracing::error!("{loss}. Uploads continue after them, because disk space is low. {kept}");
        }
        self.skipped_end.store(lost.end, Ordering::Relaxed);
        Ok(true)
    }

    /// Records the damage, so that its loss can be accepted. Returns the failure of the upload.
    async fn wait_at_damage(&self, state: &TierState, damaged: Range<Offset>) -> Failure {
        let loss = self.loss(&damaged, LossKind::Damaged);
        let can_record = self.tier.metadata.image().feature_level() >= TIER_LOSSES_LEVEL;
        if can_record && state.damaged.as_ref() != Some(&damaged) {
            if let Err(failure) = self.commit(TierOp::Damaged(damaged)).await {
                return failure;
            }
            tracing::error!("{loss}");
        }
        Failure::Other(loss.to_string())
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

        let lost = state.end()..log.start;
        if !state.has_accepted(&lost) {
            self.record_gap(&lost).await?;
            tracing::error!(
                "{}. They are neither in the tier nor on this broker",
                self.loss(&lost, LossKind::Gap)
            );
        }
        Ok(())
    }

    /// Uploads must not continue after a gap that the metadata lacks, since consumers would skip it unnoticed.
    async fn record_gap(&self, lost: &Range<Offset>) -> Result<(), Failure> {
        self.commit(TierOp::Gap(lost.clone())).await
    }

    /// The gap at which consumers stop, although uploads continue.
    pub(super) fn unaccepted_gap(&self) -> Option<Loss<'_>> {
        Some(self.loss(self.partition.tier()?.gap.as_ref()?, LossKind::Gap))
    }

    fn loss(&self, offsets: &Range<Offset>, kind: LossKind) -> Loss<'_> {
        let partition = self.partition.id.partition;
        Loss { topic: &self.partition.topic, partition, offsets: offsets.clone(), kind }
    }
}
