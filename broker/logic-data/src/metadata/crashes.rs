//! The metadata about replicas that have crashed, and the rules that decide which replica may lead without a comparison of
//! the logs (ADR 0024).
//!
//! A start cannot always notice that a disk has lost its newest records. So a replica that has crashed is not trusted to have
//! all committed records until it is in sync again.

use std::collections::BTreeMap;

use chronik_base_protocol::ids::{BrokerId, Offset};
use serde::{Deserialize, Serialize};

use super::early_acks::{AckRule, Kept};
use super::image::{NO_LEADER, PartitionImage};
use crate::simulated_bug;

/// What crashes have left uncertain about the replicas of a partition. Empty below
/// [`COMPARISON_LEVEL`](crate::feature_level::COMPARISON_LEVEL). A replica is removed from both fields when it joins the ISR.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Crashes {
    /// The members of the ELR whose logs may be short, because their brokers have crashed or an unclean election has made them
    /// candidates. They lead only after a comparison of the logs. One that leaves the ELR because it is damaged stays in this
    /// list until there is a leader, so that the comparison waits for it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub untrusted: Vec<BrokerId>,
    /// The replicas that the last comparison has not shown to be a prefix of the elected log, usually because they were absent,
    /// each with the end of that log. They may have acknowledged records that the leader lacks, so they set aside whatever they
    /// have to remove.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub uncompared: BTreeMap<BrokerId, Offset>,
}

impl Crashes {
    pub fn is_empty(&self) -> bool {
        self.untrusted.is_empty() && self.uncompared.is_empty()
    }

    /// Notes that a member of the ELR has crashed.
    pub fn distrust(&mut self, id: BrokerId) {
        if !self.untrusted.contains(&id) {
            self.untrusted.push(id);
        }
    }

    /// Notes that a log which ends at `elected_end` was elected without a comparison with these replicas.
    pub fn note_uncompared(&mut self, replicas: impl IntoIterator<Item = BrokerId>, elected_end: Offset) {
        for id in replicas {
            let end = self.uncompared.entry(id).or_insert(elected_end);
            *end = elected_end.min(*end);
        }
    }
}

impl PartitionImage {
    /// Whether this replica may lead without a comparison of the logs.
    pub fn is_eligible(&self, id: BrokerId) -> bool {
        self.has_flushed_all_acknowledged(id) && !self.crashes.untrusted.contains(&id)
    }

    /// Whether this replica has all acknowledged records if its disk has kept what it flushed: it is a
    /// [candidate](Self::is_candidate), and has lost no record that was acknowledged early.
    pub fn has_flushed_all_acknowledged(&self, id: BrokerId) -> bool {
        self.is_candidate(id) && self.early_acks.former.get(&id).is_none_or(|kept| *kept == Kept::Everything)
    }

    /// Whether the partition can get a leader by a comparison of logs.
    pub fn awaits_comparison(&self) -> bool {
        self.leader == NO_LEADER && self.elr.iter().any(|id| !self.is_eligible(*id))
    }

    /// Whether the longest log of these replicas has all acknowledged records that are left, provided that their disks have
    /// kept what they flushed. No timeout replaces this condition.
    pub fn are_enough_to_compare(&self, is_among: impl Fn(BrokerId) -> bool) -> bool {
        if self.elr.iter().any(|id| is_among(*id) && self.has_flushed_all_acknowledged(*id)) {
            return true;
        }

        let former = || self.early_acks.former_with_records();
        let mut needed = match self.early_acks.rule {
            // One more than the number of replicas that may lack a record.
            AckRule::Quorum => (self.early_acks.former.len() + 1).saturating_sub(self.majority()),
            AckRule::Durable | AckRule::Replicated => usize::MAX,
        };
        simulated_bug!(FirstLogLeads => needed = 1);
        former().filter(|id| is_among(*id)).count() >= needed.min(former().count())
            && self.elr.iter().any(|id| is_among(*id))
    }
}
