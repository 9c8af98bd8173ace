//! DeleteRecords reaches the backup only with all that was written before it (invariant 34). Otherwise an application
//! that deletes its processed input, as Kafka Streams does, could be restored with neither input nor output.
//!
//! Until then, the deletion is [pending](TierState::pending_start). The active controller completes it when the
//! recovery point has passed it, and the leader does if it cannot wait for that.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use chronik_base_protocol::ids::{BrokerId, Offset, TopicIdPartition};
use chronik_logic_controller::{BrokerRequest, TierChange};
use chronik_logic_data::metadata::MetadataImage;
use chronik_logic_data::tier::{TierOp, TierState};
use tokio::time::{Instant, sleep};

use super::commits::CHANGES_MAX;
use super::leaders::PartitionLeader;
use super::survey::Survey;
use super::{Failure, Retry, Tier};

/// While the recovery point stands still, further observations replace the last one.
const OBSERVATIONS_MAX: usize = 32;

type PendingStarts = Vec<(TopicIdPartition, Offset)>;

/// Which deletions the active controller has seen pending at which times, the oldest first.
#[derive(Default)]
pub(super) struct PendingDeletions(VecDeque<(Instant, PendingStarts)>);

impl PendingDeletions {
    pub fn observe(&mut self, image: &MetadataImage) {
        let states = image.tier().states.iter();
        let starts: PendingStarts =
            states.filter_map(|(id, state)| Some((*id, state.pending_start?))).collect();
        if !starts.is_empty() && self.0.back().is_none_or(|(_, last)| *last != starts) {
            self.0.truncate(OBSERVATIONS_MAX - 1);
            self.0.push_back((Instant::now(), starts));
        }
    }

    /// Removes the observations that all topics have caught up with. Returns the newest, which includes the others.
    fn take_covered(&mut self, survey: &Survey) -> PendingStarts {
        let is_covered = |seen: Instant| survey.topics_behind(seen).next().is_none();
        let count = self.0.partition_point(|(seen, _)| is_covered(*seen));
        self.0.drain(..count).next_back().map(|(_, starts)| starts).unwrap_or_default()
    }
}

/// The change that completes a deletion, and the leader in whose name it is made. That leader has reported its lag, so
/// it is not in the middle of a takeover, which must not see the state change.
fn completion(survey: &Survey, id: TopicIdPartition, offset: Offset) -> Option<(BrokerId, TierChange)> {
    if !matches!(survey.lags_ms.get(&id.topic_id), Some(Some(_))) {
        return None;
    }

    let partition = survey.image.partition(id)?;
    let offset = survey.image.tier().states.get(&id)?.pending_start?.min(offset);
    let op = TierOp::Start { offset, position: None };
    Some((partition.leader, TierChange { partition: id, leader_epoch: partition.leader_epoch, op }))
}

impl Tier {
    /// As the active controller, completes the deletions from before the survey's recovery point.
    pub(super) async fn complete_deletions(
        &self,
        pending: &mut PendingDeletions,
        survey: &Survey,
    ) -> Result<(), Failure> {
        let mut by_leader: BTreeMap<BrokerId, Vec<TierChange>> = BTreeMap::new();
        for (id, offset) in pending.take_covered(survey) {
            if let Some((leader, change)) = completion(survey, id, offset) {
                by_leader.entry(leader).or_default().push(change);
            }
        }

        // A deletion whose change is rejected stays pending, and is observed again.
        for (broker_id, changes) in by_leader {
            for changes in changes.chunks(CHANGES_MAX) {
                self.metadata
                    .request(BrokerRequest::ChangeTiers { broker_id, changes: changes.to_vec() })
                    .await?;
            }
        }
        Ok(())
    }
}

impl PartitionLeader {
    /// Completes the deletions that cannot wait for the recovery point. Runs until it is dropped.
    pub(super) async fn complete_urgent_deletions(&self) {
        let mut retry = Retry::new();
        let mut oldest: Option<(Offset, Instant)> = None;
        let what = format!("delete records of {}", self.partition.name());
        loop {
            sleep(self.pause()).await;
            let Some(state) = self.partition.tier().filter(|state| state.pending_start.is_some()) else {
                continue;
            };

            // The wait is measured from the oldest deletion that is still pending.
            oldest.take_if(|(offset, _)| *offset <= state.start);
            let (_, since) = *oldest.get_or_insert((state.first_offset(), Instant::now()));
            retry.check(&self.tier, &what, self.complete_if_urgent(&state, since.elapsed()).await).await;
        }
    }

    /// The oldest pending deletion has `waited` for this long.
    async fn complete_if_urgent(&self, state: &TierState, waited: Duration) -> Result<(), Failure> {
        let newest = state.first_offset();
        // Only this broker's file may lack the settings, so the others are asked.
        if !self.is_counted
            && !self.tier.recent_survey().await?.lags_ms.contains_key(&self.partition.id.topic_id)
        {
            return self.complete_deletion(newest).await;
        }

        let is_evictable =
            self.tier.may_write() && state.readable().is_some_and(|page| newest <= page.extent.end);
        if self.lacks_disk_space() && !is_evictable {
            self.complete_deletion_early(newest, "disk space is low").await
        } else if waited > self.tier.lag_max() && self.has_damage_between(state.end(), newest).await? {
            self.complete_deletion_early(newest, "they are damaged").await
        } else {
            Ok(())
        }
    }

    pub(super) async fn complete_deletion_early(&self, offset: Offset, why: &str) -> Result<(), Failure> {
        self.complete_deletion(offset).await?;
        tracing::warn!(
            partition = self.partition.name(),
            "the deleted records before offset {offset} are removed ahead of the recovery point, because \
             {why}"
        );
        Ok(())
    }

    async fn has_damage_between(&self, from: Offset, to: Offset) -> Result<bool, Failure> {
        Ok(from < to
            && self
                .partition
                .uploader()
                .damage()
                .await?
                .iter()
                .any(|part| part.from_offset < to && part.to_offset > from))
    }

    async fn complete_deletion(&self, offset: Offset) -> Result<(), Failure> {
        self.commit(TierOp::Start { offset, position: None }).await?;
        self.partition.retention().follow_tier_start();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use chronik_base_protocol::ids::{TopicId, Uuid};

    use super::*;

    const OUTPUT: TopicId = TopicId(Uuid::from_u128(1));
    const INPUT: TopicIdPartition = TopicIdPartition { topic_id: TopicId(Uuid::from_u128(2)), partition: 0 };

    /// Deletions up to the offsets 10 and 20, which were seen at `start` and a minute later.
    fn two_deletions(start: Instant) -> PendingDeletions {
        let later = start + Duration::from_secs(60);
        PendingDeletions(VecDeque::from([(start, vec![(INPUT, 10)]), (later, vec![(INPUT, 20)])]))
    }

    /// A survey in which the output has waited for its upload for this long.
    fn survey(started: Instant, waited_s: u64, is_lag_known: bool) -> Survey {
        Survey {
            started,
            started_ms: 0,
            image: Arc::new(MetadataImage::empty(Arc::default())),
            lags_ms: BTreeMap::from([(OUTPUT, is_lag_known.then_some(waited_s * 1000))]),
            settings: BTreeMap::new(),
        }
    }

    #[test]
    fn each_deletion_waits_for_the_records_from_before_it() {
        let start = Instant::now();
        let (mut pending, now) = (two_deletions(start), start + Duration::from_secs(100));
        assert_eq!(pending.take_covered(&survey(now, 101, true)), []);
        assert_eq!(pending.take_covered(&survey(now, 0, false)), []);
        assert_eq!(pending.take_covered(&survey(now, 41, true)), [(INPUT, 10)]);
        assert_eq!(pending.take_covered(&survey(now, 40, true)), [(INPUT, 20)]);
    }

    #[test]
    fn deletions_wait_for_a_stuck_topic() {
        let start = Instant::now();
        let now = start + Duration::from_secs(100);
        for is_lag_known in [true, false] {
            let mut pending = two_deletions(start);
            assert_eq!(pending.take_covered(&survey(now, 30 * 24 * 3600, is_lag_known)), []);
        }
    }
}
