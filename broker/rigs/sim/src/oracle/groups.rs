//! Who owns a partition in a group, and which committed offsets must exist.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Outcome, Records, TransactionId};
use crate::os::now;
use crate::report::ensure;

/// A member's claim to a partition, from the moment at which it was assigned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ownership {
    pub group: &'static str,
    pub partition: i32,
    pub member: String,
    pub since: Duration,
}

#[derive(Default)]
pub struct Groups {
    /// The acknowledged commits of members: when each was sent, and when it was answered.
    commits: Vec<(Ownership, Duration, Duration)>,
    /// By group, generation or epoch, and partition.
    owners: BTreeMap<(&'static str, i32, i32), String>,
    /// Groups that get one commit only, so that no later one hides its loss. With the transaction of the commit, and a time
    /// before it.
    single_commits: Vec<(Option<TransactionId>, i64)>,
    /// When those without a transaction were acknowledged.
    pub acknowledged_ms: BTreeMap<String, i64>,
}

impl Groups {
    /// No partition has two owners in one generation or epoch.
    pub fn assigned(&mut self, group: &'static str, epoch: i32, partition: i32, owner: &str) {
        let other = self.owners.entry((group, epoch, partition)).or_insert_with(|| owner.to_string());
        ensure!(
            other == owner,
            "one owner",
            "{other} and {owner} have partition {partition} in epoch {epoch} of {group}"
        );
    }

    /// Once the next owner of a partition has committed, the last one cannot. Only a commit proves membership: a coordinator that
    /// was replaced may not know yet, and still answers heartbeats.
    pub fn committed(&mut self, owner: &Ownership, sent: Duration) {
        for (other, other_sent, answered) in &self.commits {
            let is_rival = (other.group, other.partition) == (owner.group, owner.partition)
                && other.member != owner.member;
            let has_taken_over = is_rival && owner.since < *other_sent && *answered < sent;
            ensure!(!has_taken_over, "one owner", "{owner:?} has committed after {other:?}");
        }
        self.commits.push((owner.clone(), sent, now()));
    }

    /// The name of a new group. Its only commit must be acknowledged before the end, or be part of `transaction`.
    pub fn add_single_commit(&mut self, transaction: Option<TransactionId>) -> String {
        self.single_commits.push((transaction, chronik_base_clock::now_ms()));
        format!("single-{}", self.single_commits.len() - 1)
    }

    /// Those groups, each with a time before its commit.
    pub fn commit_times_ms(&self) -> BTreeMap<String, i64> {
        self.single_commits
            .iter()
            .enumerate()
            .map(|(number, (_, ms))| (format!("single-{number}"), *ms))
            .collect()
    }

    /// Those groups, and whether each must have its offset.
    pub fn expected(&self, records: &Records) -> BTreeMap<String, bool> {
        let is_committed = |transaction: &Option<TransactionId>| {
            transaction.is_none_or(|it| records.outcome(it) == Outcome::Committed)
        };
        self.single_commits
            .iter()
            .enumerate()
            .map(|(number, (it, _))| (format!("single-{number}"), is_committed(it)))
            .collect()
    }
}
