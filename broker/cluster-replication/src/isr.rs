//! Tells the active controller which replicas of the partitions that this broker leads are in sync: one request at a time, with
//! all changes. Also withdraws the replicas of this broker that must not be elected.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use chronik_base_clock::steady_ms;
use chronik_base_protocol::ids::{BrokerEpoch, BrokerId};
use chronik_logic_controller::{BrokerAnswer, BrokerRequest};
use chronik_logic_data::link::status::some_of;
use chronik_logic_data::metadata::MetadataImage;
use chronik_logic_data::replication::IsrProposal;
use chronik_store_disk::partition::Partition;
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::Replication;

/// The pause after a change was refused.
const RETRY: Duration = Duration::from_millis(100);
/// The changes in one request, which become one entry of the metadata log.
const CHANGES_MAX: usize = 500;
/// How often replicas are checked for their lag at least.
const CHECK_EVERY_MAX_MS: i64 = 5_000;

/// What has become of the changes that were due.
#[derive(PartialEq, Eq)]
enum Outcome {
    /// All were accepted, or there was nothing to ask for.
    Done,
    /// At least one was refused, or there was no answer.
    Refused,
}

impl Outcome {
    fn of<E>(results: &[Result<(), E>]) -> Outcome {
        if results.iter().all(Result::is_ok) { Outcome::Done } else { Outcome::Refused }
    }
}

/// Runs until it is aborted.
pub async fn run(replication: Arc<Replication>) {
    let changed = replication.logs.queues.controller.clone();
    let check_every = (replication.lag_max_ms / 2).clamp(1, CHECK_EVERY_MAX_MS);
    let mut checks = interval(Duration::from_millis(check_every as u64));
    checks.set_missed_tick_behavior(MissedTickBehavior::Delay);

    loop {
        let partitions: Vec<Arc<Partition>> = tokio::select! {
            () = changed.any() => changed.take().into_iter().filter_map(|id| replication.logs.get(id)).collect(),
            () = replication.brokers_changed.notified() => replication.refresh_all(),
            _ = checks.tick() => replication.refresh_all(),
        };

        for some in partitions.chunks(CHANGES_MAX) {
            let withdrawn = replication.withdraw(some).await;
            let proposed = replication.propose(some).await;
            if withdrawn == Outcome::Refused || proposed == Outcome::Refused {
                sleep(RETRY).await;
            }
        }
    }
}

impl Replication {
    /// Updates what all partitions know of idle followers and of the space on the disk, and returns them.
    fn refresh_all(&self) -> Vec<Arc<Partition>> {
        self.count_idle_followers();
        let all = self.logs.all();
        for partition in all.iter() {
            partition.follower().check_space();
        }
        all
    }

    /// Withdraws the replicas that must not be elected from the ISR and the ELR.
    async fn withdraw(&self, partitions: &[Arc<Partition>]) -> Outcome {
        let due: Vec<_> = partitions
            .iter()
            .filter_map(|partition| Some((partition, partition.withdrawing().withdrawal()?)))
            .collect();
        let Some(broker_epoch) = self.own_epoch().ok().filter(|_| !due.is_empty()) else {
            return Outcome::Done;
        };

        let replicas = due.iter().map(|(_, withdrawal)| *withdrawal).collect();
        let request = BrokerRequest::Withdraw { broker_id: self.logs.queues.me, broker_epoch, replicas };
        let results = match self.metadata.request(request).await {
            Ok(BrokerAnswer::Isrs(results)) => results,
            other => {
                tracing::warn!(
                    "replicas of this broker that must not become leaders cannot be withdrawn from the ISR and ELR: {other:?}"
                );
                return Outcome::Refused;
            }
        };

        for ((partition, withdrawal), result) in due.iter().zip(&results) {
            match result {
                Ok(()) => partition.withdrawing().withdrawn(withdrawal),
                Err(why) => {
                    tracing::debug!(partition = partition.name(), "the replica was not withdrawn: {why}")
                }
            }
        }
        Outcome::of(&results)
    }

    /// Proposes the changes that are due in these partitions.
    async fn propose(&self, partitions: &[Arc<Partition>]) -> Outcome {
        let image = self.metadata.image();
        let epoch_of =
            |id: BrokerId| image.broker(id).map_or(BrokerEpoch::default(), |broker| broker.broker_epoch);
        let due = partitions.iter().filter_map(|partition| {
            let (proposal, change) = partition.leader().isr_change(steady_ms(), self.lag_max_ms, epoch_of)?;
            Some(((partition, proposal), change))
        });
        let (proposals, changes): (Vec<_>, Vec<_>) = due.unzip();
        if changes.is_empty() {
            return Outcome::Done;
        }

        let broker_id = self.logs.queues.me;
        let request = BrokerRequest::ChangeIsrs { broker_id, broker_epoch: epoch_of(broker_id), changes };
        let results = match self.metadata.request(request).await {
            Ok(BrokerAnswer::Isrs(results)) => results,
            other => {
                tracing::warn!("the in-sync replicas cannot be changed: {other:?}");
                return Outcome::Refused;
            }
        };

        let mut changed = Vec::new();
        for ((partition, proposal), result) in proposals.iter().zip(&results) {
            match result {
                Ok(()) if proposal.acks.is_some() => {}
                Ok(()) => changed.push((*partition, proposal)),
                Err(why) => {
                    tracing::debug!(partition = partition.name(), "the ISR change was refused: {why}");
                    partition.leader().isr_refused(proposal);
                }
            }
        }
        log_changes(&image, &changed);
        Outcome::of(&results)
    }
}

/// Logs accepted changes of the ISR. `image` is from before them. They are summed up, since many partitions change in the
/// same way when a broker comes or goes.
fn log_changes(image: &MetadataImage, changed: &[(&Arc<Partition>, &IsrProposal)]) {
    let mut counts: BTreeMap<&BTreeSet<BrokerId>, usize> = BTreeMap::new();
    let mut removed: BTreeMap<BrokerId, Vec<String>> = BTreeMap::new();
    for (partition, proposal) in changed {
        *counts.entry(&proposal.isr).or_default() += 1;
        let topic = image.topic_by_id(partition.id.topic_id);
        let Some(before) = topic.and_then(|topic| topic.partition(partition.id.partition)) else { continue };
        for follower in before.isr.iter().filter(|id| !proposal.isr.contains(id)) {
            removed.entry(*follower).or_default().push(partition.name());
        }
    }

    for (follower, partitions) in removed {
        tracing::info!(
            "removed broker {follower} from the ISR of {}: it has not caught up within \
             replica.lag.time.max.ms, or its disk is full",
            some_of(partitions.iter().map(String::as_str))
        );
    }
    for (isr, partitions) in counts {
        let brokers: Vec<String> = isr.iter().map(ToString::to_string).collect();
        tracing::info!(partitions, "brokers in sync: {}", brokers.join(", "));
    }
}
