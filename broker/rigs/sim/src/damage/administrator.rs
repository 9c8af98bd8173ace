//! Follows the runbook's procedure for fenced partitions. It knows only what the brokers report.

use std::time::Duration;

use bytes::Bytes;
use chronik_base_protocol::ids::TopicIdPartition;
use chronik_logic_data::fence_report::{FENCES_TAG, FenceReport, FenceState, Holder};
use chronik_logic_data::internal_topics::TRANSACTIONS_TOPIC;
use chronik_store_disk::logs::acceptance::accept_losses;
use kafka_protocol::messages::{DescribeClusterRequest, MetadataRequest};
use reqwest::Method;
use serde_json::Value;
use tokio::time::sleep;

use crate::clients::{Operator, Route};
use crate::cluster::{partitions_of, run_tool, wait_until_ended};
use crate::oracle::Topic;
use crate::os::{HostId, now};
use crate::report::{ensure, fail};
use crate::run::{PATIENCE, Run};

const LOOK_EVERY: Duration = Duration::from_millis(700);
/// A broker asks the other replicas again within this time, so an older report is not outdated.
const REPORTS_SETTLE: Duration = Duration::from_millis(1300);
/// Brokers that no report has named are started after this time.
const START_ALL_AFTER: Duration = Duration::from_secs(12);
/// Long enough for a partition to be repaired without an administrator, if it can be.
const ATTEND_EVERY: Duration = Duration::from_secs(30);

pub struct Administrator<'a> {
    run: &'a Run,
    /// The damaged topic must need nothing but the start of its brokers.
    is_unneeded: bool,
    /// Whether a loss was accepted in that topic, or a replica that was out of sync was made the leader.
    pub has_decided: bool,
    /// Whether that was done for a partition of the transaction coordinators.
    pub has_decided_for_coordinators: bool,
}

impl<'a> Administrator<'a> {
    pub fn new(run: &'a Run, is_unneeded: bool) -> Administrator<'a> {
        Administrator { run, is_unneeded, has_decided: false, has_decided_for_coordinators: false }
    }

    /// Returns when all replicas are in sync, and none is fenced.
    pub async fn follow_runbook(&mut self) {
        let (cluster, began) = (&self.run.cluster, now());
        let (mut last_reports, mut unchanged_since) = (Vec::new(), began);
        loop {
            sleep(LOOK_EVERY).await;
            if now() > began + START_ALL_AFTER {
                cluster.power_on();
            }

            let health = cluster.check_health().await;
            let (reports, have_all_answered) = self.reports().await;
            if reports.is_empty() && have_all_answered && health.is_ok() {
                return;
            }
            ensure!(now() < began + 3 * PATIENCE, "recovery", "{:?}, {reports:?}", health.err());
            if reports != last_reports {
                (last_reports, unchanged_since) = (reports, now());
            } else if now() > unchanged_since + REPORTS_SETTLE {
                self.take_next_step(&std::mem::take(&mut last_reports)).await;
            }
        }
    }

    /// Follows the runbook for a fenced replica of this topic if no other is in sync. Everything else must recover by itself. Never
    /// returns.
    pub async fn attend_to(&mut self, topic: Topic) {
        loop {
            sleep(ATTEND_EVERY).await;
            let (reports, _) = self.reports().await;
            for report in reports.into_iter().filter(|report| report.topic == topic.name()) {
                if is_no_other_in_sync(topic, &report).await {
                    self.take_next_step(&[report]).await;
                }
            }
        }
    }

    async fn reports(&self) -> (Vec<FenceReport>, bool) {
        let request = DescribeClusterRequest::default().with_unknown_tagged_field(FENCES_TAG, Bytes::new());
        let (mut reports, mut have_all_answered) = (Vec::new(), true);
        for id in self.run.cluster.brokers() {
            let response = Route::to(id).call(1, &request).await;
            have_all_answered &= response.is_some();
            let field = response.and_then(|mut response| response.unknown_tagged_fields.remove(&FENCES_TAG));
            reports.extend(FenceReport::decode_all(&field.unwrap_or_default()));
        }
        (reports, have_all_answered)
    }

    async fn take_next_step(&mut self, reports: &[FenceReport]) {
        let mut without_holders = Vec::new();
        for report in reports {
            let FenceState::Lacks(missing) = &report.state else { continue };
            tracing::info!("the administrator reads: {report}");
            if let Some(silent) = missing.holders.iter().find(|holder| holder.log_end.is_none()) {
                return self.run.cluster.broker(silent.broker.0 as HostId).stays_down.set(false);
            }
            if let Some(holder) = missing.holders.first() {
                return self.let_lead(report, holder).await;
            }
            without_holders.push(report);
        }

        if let Some(broker) = without_holders.first().map(|report| report.broker) {
            without_holders.retain(|report| report.broker == broker);
            self.accept_losses(broker.0 as HostId, &without_holders).await;
        }
    }

    fn decide(&mut self, report: &FenceReport) {
        if report.topic == Topic::Damaged.name() {
            ensure!(!self.is_unneeded, "repair without an administrator", "{report}");
            self.has_decided = true;
        }
        self.has_decided_for_coordinators |= report.topic == TRANSACTIONS_TOPIC;
    }

    /// `chronik cluster recopy --from`
    async fn let_lead(&mut self, report: &FenceReport, holder: &Holder) {
        self.decide(report);
        let mut operator = Operator::new(self.run);
        operator.hosts = report.broker.0 as HostId..=report.broker.0 as HostId;
        let path = format!("replicas/{}/{}/recopy?from={}", report.topic, report.id.partition, holder.broker);
        let answer = operator.attempt(Method::POST, &path, &Value::Null).await;
        tracing::info!("the administrator has called {path}: {answer:?}");
    }

    /// `chronik wal fenced --accept-loss`, while the broker is stopped.
    async fn accept_losses(&mut self, id: HostId, reports: &[&FenceReport]) {
        reports.iter().for_each(|report| self.decide(report));
        let selected: Vec<TopicIdPartition> = reports.iter().map(|report| report.id).collect();

        let broker = self.run.cluster.broker(id);
        broker.stays_down.set(true);
        self.run.cluster.stop(id);
        wait_until_ended(id).await;
        let accepting =
            run_tool(id, move |data_dir| accept_losses(data_dir, |id| selected.contains(&id)).map(drop));
        accepting.await.unwrap_or_else(|e| fail("recovery", format!("the loss cannot be accepted: {e}")));
        tracing::info!("the administrator has accepted the loss on broker {id}");
        broker.stays_down.set(false);
    }
}

/// Asks for the metadata instead of trusting the report, which could hide a fault in the automatic repair.
async fn is_no_other_in_sync(topic: Topic, report: &FenceReport) -> bool {
    let request = MetadataRequest::default().with_topics(None);
    let Some(metadata) = Route::to(report.broker.0 as HostId).call(12, &request).await else { return false };
    partitions_of(&metadata, topic)
        .find(|partition| partition.partition_index == report.id.partition)
        .is_some_and(|partition| partition.isr_nodes.iter().all(|id| id.0 == report.broker.0))
}
