//! The order of the partitions in a leader's answer, when their records do not all fit.
//!
//! As at admission (`wal/line`), quiet topics come first, and the others share by their weights. But every topic gets a turn before
//! any gets a second one, and the partitions of a topic take turns, since one that waits for long leaves the ISR.

use chronik_protocol::ids::TopicIdPartition;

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

/// A partition's place in an answer.
#[derive(Clone, Copy, Debug)]
pub struct Turn {
    pub partition: TopicIdPartition,
    /// Its claim to the answer's bytes, relative to those of the others.
    pub portion: f64,
    /// It has overtaken others, and must leave half of the answer to them.
    pub has_overtaken: bool,
}

impl Turn {
    /// For answers in which everything is expected to fit.
    pub fn even(partition: TopicIdPartition) -> Turn {
        Turn { partition, portion: 1.0, has_overtaken: false }
    }
}

pub fn sending_order(mut candidates: Vec<Candidate>) -> Vec<Turn> {
    let has_busy = candidates.iter().any(|candidate| !candidate.is_quiet);
    candidates.sort_unstable_by_key(|candidate| (candidate.partition.topic_id, candidate.last_send));

    let mut turns = Vec::with_capacity(candidates.len());
    for topic in candidates.chunk_by(|one, other| one.partition.topic_id == other.partition.topic_id) {
        for (earlier, &Candidate { partition, is_quiet, weight, last_send }) in (0_u64..).zip(topic) {
            let start = (earlier << 16) / u64::from(weight.max(1));
            let portion = f64::from(weight) / topic.len() as f64;
            let turn = Turn { partition, portion, has_overtaken: is_quiet && has_busy };
            turns.push(((!is_quiet, start, last_send), turn));
        }
    }
    turns.sort_unstable_by_key(|(place, _)| *place);
    turns.into_iter().map(|(_, turn)| turn).collect()
}

#[cfg(test)]
mod tests {
    use chronik_protocol::ids::{TopicId, Uuid};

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
        let turns = sending_order(all.collect());

        let topic_of = |turn: &Turn| turn.partition.topic_id.0.as_u128();
        assert_eq!(Vec::from_iter(turns.iter().take(11).map(topic_of)), [3, 3, 1, 2, 2, 2, 2, 1, 2, 2, 1]);
        let portions =
            |id| turns.iter().filter(|turn| topic_of(turn) == id).map(|turn| turn.portion).sum::<f64>();
        assert_eq!([1, 2].map(|id| portions(id).round()), [10.0, 40.0]);
    }
}
