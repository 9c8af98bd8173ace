//! The order of the partitions in a leader's answer, when their records do not all fit.
//!
//! As at admission (`flow/fair_queue`), quiet topics come first, and the others share by their weights. But every topic gets a turn before
//! any gets a second one, and the partitions of a topic take turns, since one that waits for long leaves the ISR.

use chronik_base_protocol::ids::TopicIdPartition;

/// A partition that has records for the follower.
#[derive(Clone, Copy, Debug)]
pub struct Candidate {
    pub partition: TopicIdPartition,
    pub is_quiet: bool,
    /// That of its topic's profile.
    pub weight: u32,
    /// The higher this is, the later it has sent records.
    pub last_send: u64,
}

/// A partition's part of an answer.
#[derive(Clone, Copy, Debug)]
pub struct Share {
    pub partition: TopicIdPartition,
    /// Its claim to the answer's bytes, relative to those of the others.
    pub portion: f64,
    /// It has overtaken others, and must leave half of the answer to them.
    pub has_overtaken: bool,
}

impl Share {
    /// For answers in which everything is expected to fit.
    pub fn even(partition: TopicIdPartition) -> Share {
        Share { partition, portion: 1.0, has_overtaken: false }
    }
}

pub fn sending_order(mut candidates: Vec<Candidate>) -> Vec<Share> {
    let has_busy = candidates.iter().any(|candidate| !candidate.is_quiet);
    candidates.sort_unstable_by_key(|candidate| (candidate.partition.topic_id, candidate.last_send));

    let mut shares = Vec::with_capacity(candidates.len());
    for topic in candidates.chunk_by(|one, other| one.partition.topic_id == other.partition.topic_id) {
        for (earlier, &Candidate { partition, is_quiet, weight, last_send }) in (0_u64..).zip(topic) {
            let start = (earlier << 16) / u64::from(weight.max(1));
            let portion = f64::from(weight) / topic.len() as f64;
            let share = Share { partition, portion, has_overtaken: is_quiet && has_busy };
            shares.push(((!is_quiet, start, last_send), share));
        }
    }
    shares.sort_unstable_by_key(|(place, _)| *place);
    shares.into_iter().map(|(_, share)| share).collect()
}

#[cfg(test)]
mod tests {
    use chronik_base_protocol::ids::{TopicId, Uuid};

    use super::*;

    #[test]
    fn quiet_topics_come_first_and_the_others_by_weight_whatever_their_number_of_partitions() {
        let topic = |id: u128, partitions: i32, is_quiet: bool, weight: u32| {
            (0..partitions).map(move |partition| Candidate {
                partition: TopicIdPartition { topic_id: TopicId(Uuid::from_u128(id)), partition },
                is_quiet,
                weight,
                last_send: id as u64 * 1000 + partition as u64,
            })
        };
        let all = topic(1, 1000, false, 10).chain(topic(2, 6, false, 40)).chain(topic(3, 2, true, 5));
        let shares = sending_order(all.collect());

        let topic_of = |share: &Share| share.partition.topic_id.0.as_u128();
        assert_eq!(Vec::from_iter(shares.iter().take(11).map(topic_of)), [3, 3, 1, 2, 2, 2, 2, 1, 2, 2, 1]);
        let portions =
            |id| shares.iter().filter(|share| topic_of(share) == id).map(|share| share.portion).sum::<f64>();
        assert_eq!([1, 2].map(|id| portions(id).round()), [10.0, 40.0]);
    }
}
