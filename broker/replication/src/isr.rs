//! Tells the active controller which replicas of the partitions that this broker leads are in sync: one request at a time, with
//! all changes. Also withdraws the replicas of this broker that must not be elected.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use chronik_controller::{BrokerAnswer, BrokerRequest};
use chronik_core::feature_level::INTEGRITY_LEVEL;
use chronik_protocol::ids::{BrokerEpoch, BrokerId};
use chronik_storage::clock::steady_ms;
use chronik_storage::partition::Partition;
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::Replication;
use chronik_core::link::status::some_of;

/// The pause after a change was refused.
const RETRY: Duration = Duration::from_millis(100);
/// The changes in one request, which become one entry of the metadata log.
const CHANGES_MAX: usize = 500;
/// How often replicas are checked for their lag at least.
const CHECK_EVERY_MAX_MS: i64 = 5_000;

/// Runs until it is aborted.
pub async fn run(replication: Arc<Replication>) {
    let changed = replication.logs.queues.controller.clone();
    let check_every = (replication.lag_max_ms / 2).clamp(1, CHECK_EVERY_MAX_MS);
    let mut checks = interval(Duration::from_millis(check_every as u64));
    checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let is_check = tokio::select! {
            () = changed.any() => false,
            () = replication.brokers_changed.notified() => true,
            _ = checks.tick() => true,
        };
        let partitions: Vec<Arc<Partition>> = match is_check {
            true => {
                replication.count_idle_followers();
                let all = replication.logs.all();
                all.iter().for_each(|partition| partition.check_space());
                all
            }
            false => changed.take().into_iter().filter_map(|id| replication.logs.get(id)).collect(),
        };
        for some in partitions.chunks(CHANGES_MAX) {
            let withdrawn = replication.withdraw(some).await;
            if !(replication.propose(some).await && withdrawn) {
                sleep(RETRY).await;
            }
        }
    }
}

impl Replication {
    /// Withdraws the replicas that must not be elected from the ISR and the ELR. Returns whether none was refused.
    async fn withdraw(&self, partitions: &[Arc<Partition>]) -> bool {
        let due: Vec<_> =
            partitions.iter().filter_map(|partition| Some((partition, partition.withdrawal()?))).collect();
        let Some(broker_epoch) = self.own_epoch().ok().filter(|_| !due.is_empty()) else { return true };
        if self.metadata.image().feature_level() < INTEGRITY_LEVEL {
            // A damaged replica then waits for the next leader epoch, or for a restart.
            return true;
        }
        let replicas = due.iter().map(|(_, withdrawal)| *withdrawal).collect();
        let request = BrokerRequest::Withdraw { broker_id: self.logs.queues.me, broker_epoch, replicas };
        let results = match self.metadata.request(request).await {
            Ok(BrokerAnswer::Isrs(results)) => results,
            other => {
                tracing::warn!(
                    "replicas of this broker that must not become leaders cannot be withdrawn from the ISR and ELR: {other:?}"
                );
                return false;
            }
        };
        for ((partition, withdrawal), result) in due.iter().zip(&results) {
            match result {
                Ok(()) => partition.withdrawn(withdrawal),
                Err(why) => {
                    tracing::debug!(partition = partition.name(), "the replica was not withdrawn: {why}")
                }
            }
        }
        results.iter().all(Result::is_ok)
    }

    /// Proposes the changes that are due in these partitions. Returns whether none was refused.
    async fn propose(&self, partitions: &[Arc<Partition>]) -> bool {
        let image = self.metadata.image();
        let epoch_of =
            |id: BrokerId| image.broker(id).map_or(BrokerEpoch::default(), |broker| broker.broker_epoch);
        let due = partitions.iter().filter_map(|partition| {
            let (proposal, change) = partition.isr_change(steady_ms(), self.lag_max_ms, epoch_of)?;
            Some(((partition, proposal), change))
        });
        let (proposals, changes): (Vec<_>, Vec<_>) = due.unzip();
        if changes.is_empty() {
            return true;
        }
        let broker_id = self.logs.queues.me;
        let request = BrokerRequest::ChangeIsrs { broker_id, broker_epoch: epoch_of(broker_id), changes };
        let results = match self.metadata.request(request).await {
            Ok(BrokerAnswer::Isrs(results)) => results,
            other => {
                tracing::warn!("the in-sync replicas cannot be changed: {other:?}");
                return false;
            }
        };
        // Many partitions change in the same way when a broker comes or goes.
        let mut accepted: BTreeMap<&BTreeSet<BrokerId>, usize> = BTreeMap::new();
        let mut removed: BTreeMap<BrokerId, Vec<String>> = BTreeMap::new();
        for ((partition, proposal), result) in proposals.iter().zip(&results) {
            match result {
                Ok(()) if proposal.acks.is_some() => {}
                Ok(()) => {
                    *accepted.entry(&proposal.isr).or_default() += 1;
                    let topic = image.topic_by_id(partition.id.topic_id);
                    let before = topic
                        .and_then(|topic| topic.partition(partition.id.partition))
                        .into_iter()
                        .flat_map(|it| &it.isr);
                    for follower in before.filter(|id| !proposal.isr.contains(id)) {
                        removed.entry(*follower).or_default().push(partition.name());
                    }
                }
                Err(why) => {
                    tracing::debug!(partition = partition.name(), "the ISR change was refused: {why}");
                    partition.isr_refused(proposal);
                }
            }
        }
        for (follower, partitions) in removed {
            tracing::info!(
                "removed broker {follower} from the ISR of {}: it has not caught up within replica.lag.time.max.ms, or its disk is full",
                some_of(partitions.iter().map(String::as_str))
            );
        }
        for (isr, partitions) in accepted {
            let brokers: Vec<String> = isr.iter().map(ToString::to_string).collect();
            tracing::info!(partitions, "brokers in sync: {}", brokers.join(", "));
        }
        results.iter().all(Result::is_ok)
    }
}
