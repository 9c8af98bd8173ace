//! Admission of a partition's batches: pauses for slow replicas, and its topic's turn at the [disk](crate::flow::fair_queue).

use std::sync::Arc;
use std::time::Duration;

use chronik_logic_data::internal_topics::INTERNAL_TOPICS;

use super::Appender;
use crate::flow::fair_queue::{Reservation, Size};
use crate::flow::profiles::ProfileEntry;

/// How often a waiting producer checks whether it still has to wait for a replica.
const PAUSE_STEP: Duration = Duration::from_millis(100);

impl Appender<'_> {
    /// Reserves room in the queues of the profile and of the broker, if there is enough at the moment, and neither a replica nor
    /// the segment writer has to catch up first.
    pub(crate) fn try_reserve(self, profile: &ProfileEntry, size: Size) -> Option<Reservation> {
        if self.partition.gate.pause().is_some() {
            return None;
        }
        self.partition.disk.admitting().try_reserve(profile, size)
    }

    /// Waits for room in the queues of the profile and of the broker, and reserves it.
    pub(crate) async fn reserve(self, profile: &Arc<ProfileEntry>, size: Size) -> Reservation {
        let partition = self.partition;
        while let Some(pause) = partition.gate.pause() {
            // The pause ends early if this broker loses the leadership.
            tokio::time::sleep(pause.min(PAUSE_STEP)).await;
        }
        partition
            .disk
            .admitting()
            .reserve(partition.id.topic_id, self.is_quiet(), profile.clone(), size)
            .await
    }

    /// Whether the partition's records go before those of busy topics (`logic-data/flow/quiet`). Those of internal topics always do.
    pub fn is_quiet(self) -> bool {
        self.partition.traffic.recent().is_quiet(self.partition.disk.wal.signals().allowance())
            || self.is_internal()
    }

    /// Counts bytes that are about to be submitted, and for which somebody waits. Returns whether they are quiet.
    #[inline]
    pub(super) fn count_written(self, bytes: usize) -> bool {
        self.partition.disk.wal.pacer().note_foreground();
        self.partition.traffic.recent().add(bytes as u64, self.partition.disk.wal.signals().allowance())
            || self.is_internal()
    }

    fn is_internal(self) -> bool {
        INTERNAL_TOPICS.contains(&&*self.partition.topic)
    }
}
