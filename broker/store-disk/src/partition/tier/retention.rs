//! Decides which records of a partition may go: by its retention, by a deletion in the tier, or because the disk runs short.

use chronik_base_protocol::ids::Offset;
use chronik_logic_data::internal_topics::INTERNAL_TOPICS;
use chronik_logic_data::log::retention::{Stretch, deletable, stretches};
use chronik_logic_data::simulated_bug;
use chronik_logic_data::store::checkpoint::SegmentState;
use chronik_logic_data::tier::TierOp;

use crate::partition::{DeleteRefused, Partition, ReadError, State};

/// Deletes a partition's old records, as far as the tier and a restore allow it.
#[derive(Clone, Copy)]
pub struct Retention<'a> {
    pub(in crate::partition) partition: &'a Partition,
}

impl Retention<'_> {
    /// The first step of DeleteRecords. Afterwards, the brokers may delete their own records, unless the deletion is
    /// [pending](chronik_logic_data::tier::TierState::pending_start).
    pub(crate) async fn delete_in_tier(self, offset: Offset) -> Result<(), DeleteRefused> {
        let (epoch, log_start) = {
            let state = self.partition.state();
            let known_start = match state.log.tier() {
                Some(tier) if offset <= tier.first_offset() => return Ok(()),
                Some(_) => 0,
                None if self.partition.settings().topic.tier.is_enabled && offset >= 0 => state.next_start(),
                None => return Ok(()),
            };
            if offset > state.log.high_watermark() {
                return Err(DeleteRefused::OutOfRange);
            }
            (state.log.leading().ok_or(DeleteRefused::NotServed)?, known_start)
        };

        let mut op = TierOp::Hide { offset, log_start };
        simulated_bug!(DeletionAheadOfRecords => op = TierOp::Start { offset: offset.max(log_start), position: None });
        self.partition
            .disk
            .tier()
            .ok_or(DeleteRefused::NotServed)?
            .commit_deletion(self.partition.id, epoch, op)
            .await
    }

    /// Whether it has restored records that retention and compaction have to
    /// [spare](chronik_logic_data::metadata::tier::SparedRecords).
    pub fn has_spared_records(self) -> bool {
        let live = self.partition.disk.live.load();
        let Some(spared) = &live.spared_records else { return false };
        !INTERNAL_TOPICS.contains(&&*self.partition.topic)
            && self.partition.state().log.first_offset() < spared.end(self.partition.id)
    }

    /// As the leader, deletes the records that the tier has deleted.
    pub fn follow_tier_start(self) {
        let mut state = self.partition.state();
        if let Some(start) = state.log.tier().filter(|_| state.log.leading().is_some()).map(|tier| tier.start)
        {
            let start = start.min(state.log.high_watermark());
            // An error means that the partition was closed.
            let _ = self.partition.deleter().begin_deletion(&mut state, start);
        }
    }

    /// Applies the topic's retention to this broker's records, or its local retention if it uses the tier. Returns the
    /// new start. Blocks.
    pub(crate) fn apply_retention(self, now_ms: i64) -> Option<Offset> {
        let config = self.partition.settings().topic.clone();
        let retention = config.tier.local.filter(|_| !config.cleanup.compact).unwrap_or(config.retention());
        let stretches = self.stretches();
        let expired = deletable(&retention, &stretches, now_ms)?;
        let is_verified = self.partition.disk.tier().is_some_and(|tier| tier.is_verified());
        let is_spared = self.has_spared_records();

        // Under the lock of the deletion, so that the tier is not turned on in between.
        let mut state = self.partition.state();
        let limit = match state.log.tier() {
            None if is_spared => return None,
            Some(tier) if !is_verified => tier.start.min(expired),
            _ => state.log.deletable_end(self.partition.settings().topic.tier.is_enabled).min(expired),
        };
        let to = stretches.iter().map(|stretch| stretch.end_offset).take_while(|end| *end <= limit).last()?;
        (self.partition.deleter().begin_deletion(&mut state, to) == Ok(true)).then_some(to)
    }

    /// The sections of this broker's log that have offsets from `offset` on. A section that begins earlier counts as 0 bytes,
    /// so that no byte is counted twice.
    pub async fn stretches_from(self, offset: Offset) -> Result<Vec<Stretch>, ReadError> {
        let this = self.partition.arc();
        let mut stretches = self.partition.disk.readers.run(move || Ok(this.retention().stretches())).await?;
        let below = stretches.partition_point(|stretch| stretch.end_offset <= offset);
        let begins =
            stretches.drain(..below).next_back().map_or(self.partition.log_start(), |last| last.end_offset);
        if let Some(first) = stretches.first_mut().filter(|_| begins < offset) {
            first.bytes = 0;
        }
        Ok(stretches)
    }

    /// The parts of the log to which retention applies: the segments, then the part that is only in the write-ahead log, up
    /// to the high watermark.
    pub(crate) fn stretches(self) -> Vec<Stretch> {
        let (segments, active_base) = {
            let on_disk = self.partition.on_disk();
            (on_disk.segments.states(), on_disk.segments.active_base())
        };
        let in_segments = segments.iter().map(|s| s.stretch(Some(s.base_offset) != active_base));
        stretches(in_segments, &self.partition.state().log)
    }

    /// The end of the records that can be read from the tier, so that their segments may be evicted.
    pub(in crate::partition) fn evictable_end(self, state: &State) -> Option<Offset> {
        let page =
            state.log.tier()?.readable().filter(|_| !self.partition.settings().topic.tier.is_turned_off)?;
        state.closed().is_none().then(|| page.extent.end.min(state.log.high_watermark()))
    }

    /// The segments that can be evicted. A partition's only segment is closed if a part of it is uploaded, so that it
    /// can be later.
    pub(crate) fn evictable_segments(self) -> Vec<SegmentState> {
        let Some(limit) =
            self.partition.replication().state_if_matched().and_then(|state| self.evictable_end(&state))
        else {
            return Vec::new();
        };

        let segments = &mut self.partition.on_disk().segments;
        if segments.active_base().is_some_and(|base| base < limit) && segments.closed().is_empty() {
            segments.seal();
        }
        segments.states().into_iter().take_while(|segment| segment.end_offset <= limit).collect()
    }

    /// Deletes this broker's records below `end`, if the tier still has them. Returns whether that has begun a deletion.
    pub(crate) fn evict_before(self, end: Offset) -> bool {
        let Some(mut state) = self.partition.replication().state_if_matched() else { return false };
        Some(end) <= self.evictable_end(&state)
            && self.partition.deleter().begin_deletion(&mut state, end) == Ok(true)
    }
}
