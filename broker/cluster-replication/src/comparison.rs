//! Collects the logs of partitions that can get a leader only by a comparison, and has the controller elect the longest.
//! Every replica does so; the controller rejects all requests but the first.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use chronik_base_protocol::ids::{BrokerId, LeaderEpoch, TopicIdPartition};
use chronik_cluster_peer::{PeerRequest, PeerResponse};
use chronik_logic_controller::{
    BrokerAnswer, BrokerRequest, Comparison, LogReport, Longest, is_active, longest_log,
};
use chronik_logic_data::metadata::{MetadataImage, PartitionImage};
use futures::future::join_all;
use tokio::time::{Instant, sleep};

use super::Replication;

const RETRY: Duration = Duration::from_millis(200);
const ANSWER_LIMIT: Duration = Duration::from_secs(2);
/// The partitions in one request, which become one entry of the metadata log.
const PARTITIONS_MAX: usize = 500;
/// After a power failure, brokers come back within seconds of each other. Only a longer wait is worth a warning.
const WARN_AFTER: Duration = Duration::from_secs(10);

type Waiting<'a> = (TopicIdPartition, &'a PartitionImage);

/// Runs until it is aborted.
pub async fn run(replication: Arc<Replication>) {
    let changed = replication.logs.queues.comparisons.clone();
    loop {
        changed.any().await;

        // Tries again and again, until no partition waits for a comparison any more.
        let mut ids = BTreeSet::new();
        let mut warn_at = Some(Instant::now() + WARN_AFTER);
        while !(ids.is_empty() && changed.is_empty()) {
            ids.extend(changed.take());
            let image = replication.metadata.image();
            let (ready, blocked): (Vec<_>, Vec<_>) = awaiting_comparison(&image, &ids)
                .into_iter()
                .partition(|(_, partition)| partition.are_enough_to_compare(|id| is_active(&image, id)));

            for some in ready.chunks(PARTITIONS_MAX) {
                replication.compare(&image, some).await;
            }
            if !blocked.is_empty() && warn_at.take_if(|at| *at <= Instant::now()).is_some() {
                warn_of_missing_brokers(&image, &blocked);
            }

            sleep(RETRY).await;
            // Partitions learn of a change before the image shows it.
            ids.retain(|id| {
                replication.logs.get(*id).is_some_and(|partition| partition.comparison().awaits_comparison())
            });
        }
    }
}

/// Those of the partitions that wait for a comparison, according to the metadata.
fn awaiting_comparison<'a>(image: &'a MetadataImage, ids: &BTreeSet<TopicIdPartition>) -> Vec<Waiting<'a>> {
    let find = |id: &TopicIdPartition| Some((*id, image.partition(*id)?));
    ids.iter().filter_map(find).filter(|(_, partition)| partition.awaits_comparison()).collect()
}

fn warn_of_missing_brokers(image: &MetadataImage, blocked: &[Waiting<'_>]) {
    let former = blocked.iter().flat_map(|(_, p)| p.early_acks.former_with_records());
    let away: BTreeSet<BrokerId> = former.filter(|id| !is_active(image, *id)).collect();
    let away: Vec<String> = away.iter().map(ToString::to_string).collect();
    tracing::warn!(
        partitions = blocked.len(),
        "partitions with ack=quorum or ack=replicated have no leader until these brokers are back, which \
         may have acknowledged records that the others lack: {}. Start them, or run `chronik cluster \
         give-up` to continue without them and risk losing those records",
        away.join(", ")
    );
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

    /// Asks the running brokers about their replicas of these partitions, with one request for each broker.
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

        let answers = join_all(asked.into_iter().map(|(broker, asked)| self.reports_of(broker, asked))).await;
        let mut reports: BTreeMap<TopicIdPartition, Vec<LogReport>> = BTreeMap::new();
        for (id, report) in answers.into_iter().flatten() {
            reports.entry(id).or_default().push(report);
        }
        reports
    }

    /// Asks for the election of the longest log, in each of these partitions for which the reports show one.
    async fn compare(&self, image: &MetadataImage, partitions: &[Waiting<'_>]) {
        let mut reports = self.collect_reports(image, partitions).await;

        let mut comparisons = Vec::new();
        for &(id, partition) in partitions {
            let reports = reports.remove(&id).unwrap_or_default();
            let leader_epoch = partition.leader_epoch;
            let Some(Longest { broker_id, must_start_at }) = longest_log(partition, &reports) else {
                continue;
            };
            match must_start_at {
                None => comparisons.push(Comparison { partition: id, leader_epoch, reports }),
                // The longest log has missed a deletion of records. Its own broker applies that before the next attempt.
                Some(log_start) => {
                    if broker_id == self.logs.queues.me
                        && let Some(log) = self.logs.get(id)
                    {
                        log.comparison().catch_up_on_deletion(leader_epoch, log_start);
                    }
                }
            }
        }
        if comparisons.is_empty() {
            return;
        }

        match self.metadata.request(BrokerRequest::ElectLongest(comparisons)).await {
            Ok(BrokerAnswer::Isrs(results)) => match results.iter().flatten().count() {
                0 => {}
                partitions => tracing::info!(
                    partitions,
                    "all in-sync replicas had crashed: the replicas with the longest logs were elected leaders"
                ),
            },
            other => {
                tracing::warn!("the replicas with the longest logs cannot be elected leaders: {other:?}")
            }
        }
    }
}
