//! Collects the logs of partitions that can get a leader only by a comparison, and has the controller elect the longest.
//! Every replica does so; the controller rejects all requests but the first.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use chronik_controller::{
    BrokerAnswer, BrokerRequest, Comparison, LogReport, Longest, is_active, longest_log,
};
use chronik_core::metadata::{MetadataImage, PartitionImage};
use chronik_peer::{PeerRequest, PeerResponse};
use chronik_protocol::ids::{BrokerId, LeaderEpoch, TopicIdPartition};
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
        let (mut ids, mut warn_at) = (BTreeSet::new(), Some(Instant::now() + WARN_AFTER));
        while !(ids.is_empty() && changed.is_empty()) {
            ids.extend(changed.take());
            let image = replication.metadata.image();
            let find =
                |id: &TopicIdPartition| Some((*id, image.topic_by_id(id.topic_id)?.partition(id.partition)?));
            let waiting: Vec<Waiting<'_>> =
                ids.iter().filter_map(find).filter(|(_, p)| p.awaits_comparison()).collect();
            let (ready, blocked): (Vec<_>, Vec<_>) = waiting
                .iter()
                .copied()
                .partition(|(_, p)| p.are_enough_to_compare(|id| is_active(&image, id)));
            for some in ready.chunks(PARTITIONS_MAX) {
                replication.compare(&image, some).await;
            }
            if !blocked.is_empty() && warn_at.take_if(|at| *at <= Instant::now()).is_some() {
                warn_of_missing_brokers(&image, &blocked);
            }
            sleep(RETRY).await;
            // Partitions learn of a change before the image shows it.
            ids.retain(|id| replication.logs.get(*id).is_some_and(|partition| partition.awaits_comparison()));
        }
    }
}

fn warn_of_missing_brokers(image: &MetadataImage, blocked: &[Waiting<'_>]) {
    let former = blocked.iter().flat_map(|(_, p)| p.early_acks.former_with_records());
    let away: BTreeSet<BrokerId> = former.filter(|id| !is_active(image, *id)).collect();
    let away: Vec<String> = away.iter().map(ToString::to_string).collect();
    tracing::warn!(
        partitions = blocked.len(),
        "partitions with ack=quorum or ack=replicated have no leader until these brokers are back, which may have acknowledged records that the \
         others lack: {}. Start them, or run `chronik cluster give-up` to continue without them and risk losing those records",
        away.join(", ")
    );
}

impl Replication {
    /// Answers another replica, or this one.
    pub(super) fn log_reports(&self, asked: &[(TopicIdPartition, LeaderEpoch)]) -> Vec<Option<LogReport>> {
        let report = |(id, epoch): &(TopicIdPartition, LeaderEpoch)| {
            self.logs.get(*id)?.log_report(self.own_epoch().ok()?, *epoch)
        };
        asked.iter().map(report).collect()
    }

    async fn reports_of(
        &self,
        broker: BrokerId,
        asked: Vec<(TopicIdPartition, LeaderEpoch)>,
    ) -> Vec<(TopicIdPartition, LogReport)> {
        let reports = match broker == self.logs.queues.me {
            true => self.log_reports(&asked),
            false => match self
                .peers
                .call_within(ANSWER_LIMIT, broker, PeerRequest::LogReports(asked.clone()))
                .await
            {
                Ok(PeerResponse::LogReports(reports)) => reports,
                // A lost connection is in the log already.
                _ => Vec::new(),
            },
        };
        asked.into_iter().zip(reports).filter_map(|((id, _), report)| Some((id, report?))).collect()
    }

    async fn compare(&self, image: &MetadataImage, partitions: &[Waiting<'_>]) {
        let mut asked: BTreeMap<BrokerId, Vec<_>> = BTreeMap::new();
        for (id, p) in partitions {
            for broker in p.replicas.iter().filter(|broker| is_active(image, **broker)) {
                asked.entry(*broker).or_default().push((*id, p.leader_epoch));
            }
        }
        let answers = join_all(asked.into_iter().map(|(broker, asked)| self.reports_of(broker, asked))).await;
        let mut reports: BTreeMap<TopicIdPartition, Vec<LogReport>> = BTreeMap::new();
        for (id, report) in answers.into_iter().flatten() {
            reports.entry(id).or_default().push(report);
        }
        let mut comparisons = Vec::new();
        for &(partition, p) in partitions {
            let (reports, leader_epoch) = (reports.remove(&partition).unwrap_or_default(), p.leader_epoch);
            match longest_log(p, &reports) {
                Some(Longest { must_start_at: None, .. }) => {
                    comparisons.push(Comparison { partition, leader_epoch, reports })
                }
                Some(Longest { broker_id, must_start_at: Some(log_start) })
                    if broker_id == self.logs.queues.me =>
                {
                    self.logs.get(partition).inspect(|log| log.catch_up_on_deletion(leader_epoch, log_start));
                }
                _ => {}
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
