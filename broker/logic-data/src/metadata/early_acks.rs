//! The metadata about *early acknowledgements*, which a leader sends before all in-sync replicas have flushed the
//! record (ADR 0012).

use std::collections::BTreeMap;

use chronik_base_protocol::ids::BrokerId;
use serde::{Deserialize, Serialize};

use super::config::TopicConfig;
use super::image::PartitionImage;
use crate::flow::profile::AckMode;
use crate::internal_topics::INTERNAL_TOPICS;

/// Which replicas have flushed a record when `acks=all` is answered. All in-sync replicas have received it. A greater
/// rule guarantees less.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AckRule {
    /// All in-sync replicas.
    #[default]
    Durable,
    /// A majority of the replicas.
    Quorum,
    /// None yet.
    Replicated,
}

/// What a replica still has of the records that it had when it left the ISR.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Kept {
    Everything,
    /// Only the flushed records: its broker has not stopped cleanly.
    Flushed,
    /// Its disk is lost or damaged, or the replica was discarded.
    Nothing,
}

/// The early acknowledgements of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EarlyAcks {
    /// The weakest rule by which records were acknowledged that the ISR may not have flushed yet. No leader uses a weaker one.
    pub rule: AckRule,
    /// The replicas that have left the ISR since it last had flushed all such records. Empty with [`AckRule::Durable`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub former: BTreeMap<BrokerId, Kept>,
}

impl AckRule {
    /// The rule that the leader of this partition should use.
    pub fn wanted(topic: &str, config: &TopicConfig, p: &PartitionImage) -> AckRule {
        // A reassignment changes what a majority is.
        if INTERNAL_TOPICS.contains(&topic) || config.limits_unflushed || p.reassignment.is_some() {
            return AckRule::Durable;
        }
        match config.wal_profile.ack {
            AckMode::Quorum if p.replicas.len() >= 3 => AckRule::Quorum,
            AckMode::Replicated if p.replicas.len() >= 2 => AckRule::Replicated,
            _ => AckRule::Durable,
        }
    }
}

impl EarlyAcks {
    pub fn is_none(&self) -> bool {
        self.rule == AckRule::Durable
    }

    /// The former members of the ISR whose logs count in an election.
    pub fn former_with_records(&self) -> impl Iterator<Item = BrokerId> {
        self.former.iter().filter(|(_, kept)| **kept != Kept::Nothing).map(|(id, _)| *id)
    }

    /// Notes that a former member has kept at most this much.
    pub fn reduce(&mut self, id: BrokerId, to: Kept) {
        self.former.entry(id).and_modify(|kept| *kept = to.max(*kept));
    }
}

impl PartitionImage {
    /// More than half of the replicas, without those that a reassignment is adding.
    pub fn majority(&self) -> usize {
        self.original().len() / 2 + 1
    }
}
