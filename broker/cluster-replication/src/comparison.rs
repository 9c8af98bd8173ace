//! Collects the logs of partitions that can get a leader only by a comparison, and has the controller elect the longest.
//! Every replica collects the reports, and the one with the longest log asks for its own election.
//!
//! Once the reports are enough for an election, the missing ones are awaited for `chronik.election.wait.ms` (ADR 0024).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use chronik_base_protocol::ids::{BrokerId, LeaderEpoch, Offset, TopicIdPartition};
use chronik_cluster_peer::{PeerRequest, PeerResponse};
use chronik_logic_controller::{
    BrokerAnswer, BrokerRequest, Comparison, LogReport, Longest, awaited_replicas, is_active, longest_log,
};
use chronik_logic_data::metadata::config::settings;
use chronik_logic_data::metadata::{MetadataImage, PartitionImage};
use chronik_logic_data::simulated_bug;
use futures::future::join_all;
use tokio::time::{Instant, sleep};

use super::Replication;
use super::continuation::Continuation;

const RETRY: Duration = Duration::from_millis(100);
const ANSWER_LIMIT: Duration = Duration::from_secs(2);
/// The partitions in one request, which become one entry of the metadata log.
const PARTITIONS_MAX: usize = 500;
/// After a power failure, brokers come back within seconds of each other. Only a longer wait is worth a warning.
const WARN_AFTER: Duration = Duration::from_secs(10);

type Waiting<'a> = (TopicIdPartition, &'a PartitionImage);

/// The limited waits for missing reports.
#[derive(Default)]
struct Waits {
    /// When each partition first had enough reports for an election, in its leader epoch.
    began: BTreeMap<(TopicIdPartition, LeaderEpoch), Instant>,
    /// The damaged replicas from which this broker has tried to copy in each of these waits, with the end of its log then.
    copied: BTreeSet<(TopicIdPartition, LeaderEpoch, BrokerId, Offset)>,
    /// The brokers that the log has named as awaited.
    logged: BTreeSet<BrokerId>,
}

impl Waits {
    /// Whether the wait of this partition has begun, and has not timed out.
    fn is_running(&self, image: &MetadataImage, (id, partition): Waiting<'_>) -> bool {
        simulated_bug!(FirstLogLeads => return false);
        let began = self.began.get(&(id, partition.leader_epoch));
        began.is_some_and(|began| began.elapsed() < settings::ELECTION_WAIT.get(image))
    }

    /// Whether the partition waits for a broker that is down, so that asking the others again would be of no use.
    fn is_for_stopped_broker(&self, image: &MetadataImage, waiting @ (_, partition): Waiting<'_>) -> bool {
        self.is_running(image, waiting)
            && awaited_replicas(image, partition, &[]).iter().any(|id| !is_active(image, *id))
    }

    /// A damaged log that continues the `longest` intact one, unless this function has returned it for the same end before.
    /// Damaged logs may lack different records, so one can continue where another has stopped.
    fn next_continuation(
        &mut self,
        (id, leader_epoch): (TopicIdPartition, LeaderEpoch),
        longest: BrokerId,
        reports: &[LogReport],
    ) -> Option<Continuation> {
        let intact = reports.iter().find(|report| report.broker_id == longest && !report.is_damaged)?;
        let attempt = |report: &LogReport| (id, leader_epoch, report.broker_id, intact.end);
        let is_untried = |report: &&LogReport| !self.copied.contains(&attempt(report));
        let source =
            reports.iter().filter(is_untried).find(|report| report.is_damaged && report.continues(intact))?;
        self.copied.insert(attempt(source));
        Some(Continuation { partition: id, leader_epoch, from: intact.end, source: source.clone() })
    }

    /// Begins the wait of a partition for the `missing` replicas, unless it has begun already.
    fn begin<'a>(
        &mut self,
        image: &MetadataImage,
        (id, partition): Waiting<'_>,
        missing: impl Iterator<Item = &'a BrokerId>,
    ) {
        self.began.entry((id, partition.leader_epoch)).or_insert_with(Instant::now);
        for broker in missing.filter(|broker| !is_active(image, **broker)) {
            if self.logged.insert(*broker) {
                tracing::info!(
                    "all in-sync replicas of some partitions have crashed: waiting up to {:?} for broker {broker}, \
                     whose logs may be the longest (chronik.election.wait.ms)",
                    settings::ELECTION_WAIT.get(image)
                );
            }
        }
    }
}

/// Runs until it is aborted.
pub async fn run(replication: Arc<Replication>) {
    let changed = replication.logs.queues.comparisons.clone();
    loop {
        changed.any().await;

        // Tries again and again, until no partition waits for a comparison any more.
        let mut ids = BTreeSet::new();
        let mut waits = Waits::default();
        let mut warn_at = Some(Instant::now() + WARN_AFTER);
        while !(ids.is_empty() && changed.is_empty()) {
            ids.extend(changed.take());
            let image = replication.metadata.image();
            let (mut ready, blocked): (Vec<_>, Vec<_>) = awaiting_comparison(&image, &ids)
                .into_iter()
                .partition(|(_, partition)| partition.are_enough_to_compare(|id| is_active(&image, id)));
            ready.retain(|waiting| !waits.is_for_stopped_broker(&image, *waiting));

            replication.compare(&image, &ready, &mut waits).await;
            if !blocked.is_empty() && warn_at.take_if(|at| *at <= Instant::now()).is_some() {
                warn_of_missing_brokers(&image, &blocked);
            }

            sleep(RETRY).await;
            // Partitions learn of a change before the image shows it.
            ids.retain(|id| {
                replication.logs.get(*id).is_some_and(|partition| partition.comparison().awaits_comparison())
            });
            waits.began.retain(|(id, _), _| ids.contains(id));
            waits.copied.retain(|(id, ..)| ids.contains(id));
        }
    }
}

/// Those of the partitions that wait for a comparison, according to the metadata.
fn awaiting_comparison<'a>(image: &'a MetadataImage, ids: &BTreeSet<TopicIdPartition>) -> Vec<Waiting<'a>> {
    let find = |id: &TopicIdPartition| Some((*id, image.partition(*id)?));
    ids.iter().filter_map(find).filter(|(_, partition)| partition.awaits_comparison()).collect()
}

fn warn_of_missing_brokers(image: &MetadataImage, blocked: &[Waiting<'_>]) {
    let with_records =
        blocked.iter().flat_map(|(_, p)| p.early_acks.former_with_records().chain(p.elr.iter().copied()));
    tracing::warn!(
        partitions = blocked.len(),
        "partitions have no leader until these brokers are back, which may have acknowledged records that the \
         others lack: {}. Start them, or run `chronik cluster give-up` to continue without them and risk losing \
         those records",
        listed(with_records.filter(|id| !is_active(image, *id)).collect())
    );
}

fn listed(brokers: BTreeSet<BrokerId>) -> String {
    brokers.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

impl Replication {
    /// Answers another replica, or this one.
    pub(super) fn log_reports(&self, asked: &[(TopicIdPartition, LeaderEpoch)]) -> Vec<Option<LogReport>> {
        let report = |(id, epoch): &(TopicIdPartition, LeaderEpoch)| {
            self.logs.get(*id)?.comparison().log_report(self.own_epoch().ok()?, *epoch)
        };
        asked.iter().map(report).collect()
    }

    async fn reports_of(
        &self,
        broker: BrokerId,
        asked: Vec<(TopicIdPartition, LeaderEpoch)>,
    ) -> Vec<(TopicIdPartition, LogReport)> {
        let reports = if broker == self.logs.queues.me {
            self.log_reports(&asked)
        } else {
            let request = PeerRequest::LogReports(asked.clone());
            match self.peers.call_within(ANSWER_LIMIT, broker, request).await {
                Ok(PeerResponse::LogReports(reports)) => reports,
                // A lost connection is in the log already.
                _ => Vec::new(),
            }
        };
        asked.into_iter().zip(reports).filter_map(|((id, _), report)| Some((id, report?))).collect()
    }

    /// Asks the running brokers about their replicas of these partitions.
    async fn collect_reports(
        &self,
        image: &MetadataImage,
        partitions: &[Waiting<'_>],
    ) -> BTreeMap<TopicIdPartition, Vec<LogReport>> {
        let mut asked: BTreeMap<BrokerId, Vec<_>> = BTreeMap::new();
        for (id, partition) in partitions {
            for broker in partition.replicas.iter().filter(|broker| is_active(image, **broker)) {
                asked.entry(*broker).or_default().push((*id, partition.leader_epoch));
            }
        }

        let requests = asked.iter().flat_map(|(broker, asked)| {
            asked.chunks(PARTITIONS_MAX).map(|some| self.reports_of(*broker, some.to_vec()))
        });
        let answers = join_all(requests.collect::<Vec<_>>()).await;
        let mut reports: BTreeMap<TopicIdPartition, Vec<LogReport>> = BTreeMap::new();
        for (id, report) in answers.into_iter().flatten() {
            reports.entry(id).or_default().push(report);
        }
        reports
    }

    /// Takes the next step towards an election, in each of these partitions of which this broker has the longest log.
    async fn compare(&self, image: &MetadataImage, partitions: &[Waiting<'_>], waits: &mut Waits) {
        let mut reports = self.collect_reports(image, partitions).await;

        let mut comparisons = Vec::new();
        let mut continuations = Vec::new();
        let mut absent = BTreeSet::new();
        for &waiting @ (id, partition) in partitions {
            let reports = reports.remove(&id).unwrap_or_default();
            let leader_epoch = partition.leader_epoch;
            let Some(Longest { broker_id, must_start_at }) = longest_log(partition, &reports) else {
                continue;
            };

            // The wait begins on every replica, so that it does not begin again if another one gets the longest log.
            let missing = awaited_replicas(image, partition, &reports);
            if !missing.is_empty() {
                waits.begin(image, waiting, missing.iter().filter(|broker| **broker != self.logs.queues.me));
            }
            if broker_id != self.logs.queues.me || (!missing.is_empty() && waits.is_running(image, waiting)) {
                continue;
            }

            if let Some(continuation) = waits.next_continuation((id, leader_epoch), broker_id, &reports) {
                continuations.push(continuation);
            } else if let Some((log_start, log)) = must_start_at.zip(self.logs.get(id)) {
                // This log has missed a deletion of records, and applies it before the next attempt.
                log.comparison().catch_up_on_deletion(leader_epoch, log_start);
            } else {
                absent.extend(missing);
                comparisons.push(Comparison { partition: id, leader_epoch, reports });
            }
        }
        self.elect(&comparisons, absent).await;
        self.copy_continuations(continuations).await;
    }

    /// Sends the comparisons to the controller. The `absent` brokers have not reported in time for some of them.
    async fn elect(&self, comparisons: &[Comparison], absent: BTreeSet<BrokerId>) {
        let mut partitions = 0;
        for some in comparisons.chunks(PARTITIONS_MAX) {
            match self.metadata.request(BrokerRequest::ElectLongest(some.to_vec())).await {
                Ok(BrokerAnswer::Isrs(results)) => partitions += results.iter().flatten().count(),
                other => {
                    tracing::warn!("the replicas with the longest logs cannot be elected leaders: {other:?}");
                    break;
                }
            }
        }

        if partitions > 0 && absent.is_empty() {
            tracing::info!(
                partitions,
                "the logs were compared, and the replicas with the longest were elected leaders"
            );
        } else if partitions > 0 {
            tracing::warn!(
                partitions,
                "the replicas with the longest logs were elected leaders without these brokers, which have not \
                 reported in time: {}. When they return, they set aside any records that the leaders lack",
                listed(absent)
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use chronik_base_protocol::ids::{BrokerEpoch, TopicId, Uuid};
    use chronik_logic_data::log::EpochStart;

    use super::*;

    #[test]
    fn a_damaged_log_is_asked_again_after_another_has_filled_its_gap() {
        let report = |broker: i32, end: Offset| LogReport {
            broker_id: BrokerId(broker),
            broker_epoch: BrokerEpoch(0),
            log_start: 0,
            end,
            epochs: vec![EpochStart { epoch: LeaderEpoch(0), start_offset: 0 }],
            committed: 0,
            is_damaged: broker != 1,
        };
        let partition = (TopicIdPartition { topic_id: TopicId(Uuid::nil()), partition: 0 }, LeaderEpoch(1));
        let mut waits = Waits::default();
        let next_source = |end| {
            let reports = [report(1, end), report(2, 28), report(3, 28)];
            waits.next_continuation(partition, BrokerId(1), &reports).map(|next| next.source.broker_id.0)
        };

        // Broker 2 has lost offset 4, and broker 3 offset 7.
        assert_eq!([2, 4, 4, 7, 28].map(next_source), [Some(2), Some(2), Some(3), Some(2), None]);
        // Where both have lost a record, the copying ends.
        let mut waits = Waits::default();
        let reports = [report(1, 4), report(2, 28), report(3, 28)];
        assert_eq!(
            std::iter::from_fn(|| waits.next_continuation(partition, BrokerId(1), &reports)).count(),
            2
        );
    }
}
