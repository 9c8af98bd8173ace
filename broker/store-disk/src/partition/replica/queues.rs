//! The queues through which replicated partitions wake the server's replication tasks.

use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::AtomicU16;
use std::sync::{Arc, Mutex};

use arc_swap::ArcSwap;
use chronik_base_protocol::ids::BrokerId;
use chronik_base_threads::lock;
use chronik_logic_data::metadata::PartitionImage;

use super::fetchers::FetcherQueues;
use crate::partition::changed::ChangedPartitions;

/// The partitions that need attention, queued by the task that is to handle them.
#[derive(Debug, Default)]
pub struct ReplicaQueues {
    pub me: BrokerId,
    /// By the leader that this broker follows: partitions that have a fetch request to send, unless they are
    /// [behind](ReplicaQueues::behind).
    leaders: Mutex<HashMap<BrokerId, Arc<FetcherQueues>>>,
    /// By follower: partitions led here that have new records, or a new high watermark.
    followers: Mutex<HashMap<BrokerId, Arc<FetcherQueues>>>,
    /// By the leader that this broker follows: partitions that are behind. They have a single fetcher.
    behind: Mutex<HashMap<BrokerId, Arc<FetcherQueues>>>,
    /// Partitions that have an ISR change or a withdrawal to send to the controller.
    pub controller: Arc<ChangedPartitions>,
    /// Partitions that have records to [set aside](super::set_aside_pending).
    pub set_aside: Arc<ChangedPartitions>,
    /// Partitions whose logs have to be [compared](super::Comparison::log_report) to find a leader.
    pub comparisons: Arc<ChangedPartitions>,
    /// Partitions that have to [ask the transaction coordinators](super::inquire_pending) before they are led.
    pub inquiries: Arc<ChangedPartitions>,
    /// Brokers that are being drained. Their replicas are not proposed for the ISR, unless they are needed.
    pub draining: ArcSwap<BTreeSet<BrokerId>>,
    /// Brokers that are fenced, or being fenced. Their replicas are never proposed for the ISR.
    pub fenced: ArcSwap<BTreeSet<BrokerId>>,
    /// The cluster's feature level.
    pub feature_level: AtomicU16,
}

impl ReplicaQueues {
    pub fn new(me: BrokerId) -> ReplicaQueues {
        ReplicaQueues { me, ..ReplicaQueues::default() }
    }

    pub fn leader(&self, id: BrokerId) -> Arc<FetcherQueues> {
        changes_for(&self.leaders, id)
    }

    pub fn follower(&self, id: BrokerId) -> Arc<FetcherQueues> {
        changes_for(&self.followers, id)
    }

    pub(super) fn followers_of(&self, image: &PartitionImage) -> Vec<Arc<FetcherQueues>> {
        image.replicas.iter().filter(|id| **id != self.me).map(|id| self.follower(*id)).collect()
    }

    pub fn behind(&self, leader: BrokerId) -> Arc<FetcherQueues> {
        changes_for(&self.behind, leader)
    }

    /// The queue of the fetcher that sends a follower's requests to `leader`.
    pub(super) fn fetcher(&self, leader: BrokerId, is_behind: bool) -> Arc<FetcherQueues> {
        if is_behind { self.behind(leader) } else { self.leader(leader) }
    }
}

fn changes_for(all: &Mutex<HashMap<BrokerId, Arc<FetcherQueues>>>, id: BrokerId) -> Arc<FetcherQueues> {
    lock(all).entry(id).or_default().clone()
}
