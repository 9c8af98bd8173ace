//! Limits the rate at which replicas catch up. Replicas in sync are never throttled, nor are partitions below their
//! minimum ISR: producers wait for both.

use chronik_base_protocol::ids::TopicIdPartition;

use crate::metadata::config::{Setting, settings};
use crate::metadata::{MetadataImage, PartitionImage, TopicImage};

/// One of a broker's limits, which all partitions that it applies to share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Throttle {
    /// Limits what the broker sends of `leader.replication.throttled.replicas`.
    Leader,
    /// Limits what the broker fetches of `follower.replication.throttled.replicas`.
    Follower,
    /// Limits what the broker fetches of other replicas that a reassignment adds to it.
    Reassignment,
}

impl Throttle {
    /// The limit for sending records of this partition to a replica that is behind.
    pub fn of_leader(image: &MetadataImage, id: TopicIdPartition) -> Option<Throttle> {
        let (topic, _) = partition_with_min_isr(image, id)?;
        topic.config.throttled_as_leader.contains(id.partition).then_some(Throttle::Leader)
    }

    /// The limit for fetching records of this partition while the replica here is behind.
    pub fn of_follower(image: &MetadataImage, id: TopicIdPartition) -> Option<Throttle> {
        let (topic, p) = partition_with_min_isr(image, id)?;
        let is_listed = topic.config.throttled_as_follower.contains(id.partition);
        if is_listed && Throttle::Follower.bytes_per_second(image) < i64::MAX {
            return Some(Throttle::Follower);
        }
        p.adding().any(|added| added == image.local().broker_id).then_some(Throttle::Reassignment)
    }

    /// The broker setting with its rate.
    pub fn setting(self) -> Setting<u64> {
        match self {
            Throttle::Leader => settings::LEADER_REPLICATION_THROTTLED_RATE,
            Throttle::Follower => settings::FOLLOWER_REPLICATION_THROTTLED_RATE,
            Throttle::Reassignment => settings::REASSIGNMENT_BYTES_PER_SECOND,
        }
    }

    fn bytes_per_second(self, image: &MetadataImage) -> i64 {
        // The table allows no more.
        self.setting().get(image).cast_signed()
    }
}

fn partition_with_min_isr(
    image: &MetadataImage,
    id: TopicIdPartition,
) -> Option<(&TopicImage, &PartitionImage)> {
    let topic = image.topic_by_id(id.topic_id)?;
    let p = topic.partition(id.partition)?;
    (p.isr.len() >= topic.min_in_sync(p)).then_some((topic, p))
}

/// A token bucket for each [`Throttle`], which holds one second's bytes. A transfer may overdraw it, since batches cannot be
/// divided. The debt is in bytes, so that a higher rate takes effect at once.
#[derive(Clone, Debug, Default)]
pub struct Throttles {
    /// The credit of each throttle, in thousandths of a byte.
    credits: [i64; 3],
    refilled_ms: i64,
}

impl Throttles {
    /// Adds what the current rates allow for the time since the last call.
    pub fn refill(&mut self, image: &MetadataImage, now_ms: i64) {
        let elapsed_ms = now_ms.saturating_sub(self.refilled_ms).max(0);
        self.refilled_ms = now_ms;
        for throttle in [Throttle::Leader, Throttle::Follower, Throttle::Reassignment] {
            let rate = throttle.bytes_per_second(image);
            let credit = &mut self.credits[throttle as usize];
            *credit = credit.saturating_add(rate.saturating_mul(elapsed_ms)).min(rate.saturating_mul(1000));
        }
    }

    /// Whether a transfer may begin.
    pub fn allows(&self, throttle: Option<Throttle>) -> bool {
        throttle.is_none_or(|throttle| self.credits[throttle as usize] > 0)
    }

    /// Counts a transfer.
    pub fn spend(&mut self, throttle: Option<Throttle>, bytes: usize) {
        if let Some(throttle) = throttle {
            let credit = &mut self.credits[throttle as usize];
            *credit = credit.saturating_sub_unsigned((bytes as u64).saturating_mul(1000));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::ConfigResource;
    use crate::metadata::testing::{founded, with_setting};

    fn with_rate(image: &MetadataImage, throttle: Throttle, rate: &str) -> MetadataImage {
        with_setting(image, ConfigResource::BrokerDefault, throttle.setting().name(), rate)
    }

    #[test]
    fn the_rate_is_kept_and_can_be_raised() {
        let (slow, throttle) = (with_rate(&founded(), Throttle::Leader, "100"), Some(Throttle::Leader));
        let (mut throttles, mut sent) = (Throttles::default(), 0);
        for now_ms in 1..=60_000 {
            throttles.refill(&slow, now_ms);
            if throttles.allows(throttle) {
                throttles.spend(throttle, 250);
                sent += 250;
            }
        }
        assert_eq!(sent, 6_000);
        throttles.spend(throttle, 1 << 20);
        assert!(!throttles.allows(throttle) && throttles.allows(None));
        throttles.refill(&founded(), 60_001);
        assert!(throttles.allows(throttle));
    }
}
