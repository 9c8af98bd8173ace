//! Tracks which broker's clock has produced the times stored in a coordinator's partition.
//!
//! The history of one machine's clock ([`crate::clock`]) says nothing about the times of another machine, which may be
//! wrong by any amount. But all that a leader has written is older than the next leader epoch, and every broker sees in
//! the metadata when that begins. So a time of another broker is replaced by that moment on this broker's clock. A
//! period starts again when the broker that began it stops being the coordinator, and at no later failover or restart.

use chronik_base_protocol::ids::{BrokerId, LeaderEpoch};
use serde::{Deserialize, Serialize};

/// The most terms that are kept. Above this limit, the term whose removal leaves the smallest gap is forgotten.
const TERMS_MAX: usize = 24;

/// A leader epoch, its leader, and when this broker first saw it, in ms since 1970 by its own clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Term(LeaderEpoch, BrokerId, i64);

/// The leader epochs of one partition that this broker has seen, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Terms(Vec<Term>);

impl Terms {
    /// Notes the current leader. Returns whether this term is new.
    pub fn see(&mut self, epoch: LeaderEpoch, leader: BrokerId, now_ms: i64) -> bool {
        let terms = &mut self.0;
        if terms.iter().any(|Term(known, by, _)| (*known, *by) == (epoch, leader)) {
            return false;
        }
        // Epochs are used again if the metadata was recovered from an older copy.
        terms.retain(|Term(known, ..)| *known < epoch);
        terms.push(Term(epoch, leader, now_ms));
        if terms.len() > TERMS_MAX {
            let gap_ms = |n: &usize| terms[n + 1].2.abs_diff(terms[n - 1].2);
            terms.remove((1..TERMS_MAX).min_by_key(gap_ms).unwrap_or_default());
        }
        true
    }

    /// The time that replaces those in a record of this epoch, or `None` if the broker `me` has stored them itself.
    pub fn replacement_ms(&self, epoch: LeaderEpoch, me: BrokerId, now_ms: i64) -> Option<i64> {
        if self.0.iter().any(|Term(known, leader, _)| (*known, *leader) == (epoch, me)) {
            return None;
        }
        let next = self.0.iter().find(|Term(known, ..)| *known > epoch);
        Some(next.map_or(now_ms, |Term(.., seen_ms)| *seen_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME: BrokerId = BrokerId(1);

    #[test]
    fn times_of_other_brokers_count_from_the_end_of_their_term() {
        let mut terms = Terms::default();
        for (epoch, leader, at_ms) in [(1, 2, 100), (2, 1, 200), (3, 3, 300), (5, 2, 500), (6, 1, 600)] {
            assert!(terms.see(LeaderEpoch(epoch), BrokerId(leader), at_ms));
            assert!(!terms.see(LeaderEpoch(epoch), BrokerId(leader), at_ms + 1));
        }
        let replaced =
            [0, 1, 2, 3, 4, 5, 6, 7].map(|epoch| terms.replacement_ms(LeaderEpoch(epoch), ME, 999));
        assert_eq!(replaced, [Some(100), Some(200), None, Some(500), Some(500), Some(600), None, Some(999)]);
        // The metadata went back.
        terms.see(LeaderEpoch(2), BrokerId(3), 700);
        assert_eq!(terms.replacement_ms(LeaderEpoch(1), ME, 999), Some(700));
        assert_eq!(terms.replacement_ms(LeaderEpoch(2), ME, 999), Some(999));
    }

    #[test]
    fn many_failovers_need_little_space_and_make_nothing_older() {
        let mut terms = Terms::default();
        for epoch in 0..1_000 {
            terms.see(LeaderEpoch(epoch), BrokerId(2), i64::from(epoch) * 10);
        }
        assert_eq!(terms.0.len(), TERMS_MAX);
        for epoch in 0..999 {
            let ended_ms = i64::from(epoch + 1) * 10;
            let replaced = terms.replacement_ms(LeaderEpoch(epoch), ME, 10_000).unwrap();
            assert!((ended_ms..ended_ms + 1_500).contains(&replaced), "{epoch}: {replaced}");
        }
    }
}
