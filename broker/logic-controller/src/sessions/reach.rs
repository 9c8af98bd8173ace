//! Whether the other voters can reach the active controller. If they cannot, their silence says nothing about them.
//!
//! The quorum does not notice this: the controller sends its entries on connections that it has opened itself.

use std::collections::BTreeSet;

use chronik_base_protocol::ids::BrokerId;

/// The controller resigns when it has known for this long that it is cut off.
const RESIGN_MS: i64 = 1_000;

/// The voters: one set, or the old and the new one during a change. A voter is a disk, and is listed as the broker that runs
/// on it. `None` is a disk that was replaced or restored from a backup: it counts for the size of its set, but never votes again.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VoterSets(pub Vec<Vec<Option<BrokerId>>>);

#[derive(Clone, Debug, Default)]
pub(crate) struct Reach {
    voters: VoterSets,
    cut_off_since_ms: Option<i64>,
    /// The brokers that have answered their last ping since the controller was cut off. Fenced ones count: they have no
    /// session, but still vote.
    answering: BTreeSet<BrokerId>,
}

impl Reach {
    /// Sets the `voters`. `reaches` says which of them have reached the controller lately.
    pub fn update(&mut self, voters: VoterSets, reaches: impl Fn(BrokerId) -> bool, now_ms: i64) {
        self.voters = voters;
        let is_cut_off = !self.is_majority(reaches);
        self.cut_off_since_ms = is_cut_off.then_some(self.cut_off_since_ms.unwrap_or(now_ms));
        if !is_cut_off {
            self.answering.clear();
        }
    }

    pub fn pinged(&mut self, id: BrokerId, answers: bool) {
        if answers {
            self.answering.insert(id);
        } else {
            self.answering.remove(&id);
        }
    }

    /// Whether `is_true` holds for the brokers of more than half of each set of voters, or none are known.
    pub fn is_majority(&self, is_true: impl Fn(BrokerId) -> bool) -> bool {
        let count_in = |set: &[Option<BrokerId>]| set.iter().flatten().filter(|id| is_true(**id)).count();
        self.voters.0.iter().all(|set| count_in(set) > set.len() / 2)
    }

    pub fn is_cut_off(&self) -> bool {
        self.cut_off_since_ms.is_some()
    }

    /// Whether the controller is cut off, and the other voters that answer it can elect another without it.
    pub fn should_resign(&self, now_ms: i64) -> bool {
        let is_due =
            self.cut_off_since_ms.is_some_and(|since_ms| now_ms.saturating_sub(since_ms) >= RESIGN_MS);
        is_due && self.is_majority(|id| self.answering.contains(&id))
    }
}
