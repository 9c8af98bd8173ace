//! Asks each broker for its condition.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use chronik_logic_data::fence_report::{FENCES_TAG, FenceReport};
use chronik_logic_data::health::{
    BrokerFacts, CONDITION_TAG, Condition, ConditionReport, VOTERS_TAG, Voters,
};
use kafka_protocol::messages::{DescribeClusterRequest, DescribeClusterResponse};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::cluster::{Broker, Client, Target};
use super::connection::Connection;
use super::error::ClientError;
use super::quorum::Members;

/// For connecting, logging in and the answer together.
const ANSWER_LIMIT: Duration = Duration::from_secs(3);

fn request() -> DescribeClusterRequest {
    DescribeClusterRequest::default().with_unknown_tagged_field(CONDITION_TAG, Bytes::new())
}

fn report_in(response: &DescribeClusterResponse) -> Option<ConditionReport> {
    ConditionReport::decode(response.unknown_tagged_fields.get(&CONDITION_TAG)?)
}

impl Client {
    /// What each of the `members` says of itself. All are asked at the same time, once. Brokers of Kafka
    /// answer without a condition, and so do all to a client that may not describe the cluster.
    pub async fn broker_facts(&mut self, members: &Members) -> Vec<BrokerFacts> {
        // In a container, the first server may be out of reach at the address that it advertises.
        let first = self.call_any(&request()).await.ok().and_then(|response| report_in(&response));
        let mut answers: BTreeMap<i32, Condition> =
            first.iter().map(|report| (report.broker, report.condition)).collect();

        let mut asking = JoinSet::new();
        for (broker, is_fenced) in &members.brokers {
            if *is_fenced || answers.contains_key(&broker.id) {
                continue;
            }
            let (id, address, transport) = (broker.id, broker.address.clone(), self.transport());
            asking.spawn(timeout(ANSWER_LIMIT, async move {
                let mut connection =
                    Connection::connect_with(&address, ANSWER_LIMIT, &*transport).await.ok()?;
                Some((id, connection.call(&request()).await.ok()?))
            }));
        }

        for (id, response) in asking.join_all().await.into_iter().flatten().flatten() {
            // Another broker may have its address by now.
            let report = report_in(&response);
            if *response.cluster_id == members.cluster_id && report.is_none_or(|report| report.broker == id) {
                answers.insert(id, report.map(|report| report.condition).unwrap_or_default());
            }
        }

        let facts = members.brokers.iter().map(|(broker, is_fenced)| BrokerFacts {
            id: broker.id,
            is_down: *is_fenced,
            has_answered: answers.contains_key(&broker.id),
            condition: answers.get(&broker.id).copied().unwrap_or_default(),
        });
        facts.collect()
    }

    /// How many voters the metadata quorum has, and should have. `None` from brokers of Kafka, and for a
    /// client that may not describe the cluster.
    ///
    /// # Errors
    /// [`ClientError`] if no server answers.
    pub async fn voters(&mut self) -> Result<Option<Voters>, ClientError> {
        let request = DescribeClusterRequest::default().with_unknown_tagged_field(VOTERS_TAG, Bytes::new());
        let response = self.call(Target::Any, &request, |response| response.error_code).await?;
        Ok(response.unknown_tagged_fields.get(&VOTERS_TAG).and_then(|field| Voters::decode(field)))
    }

    /// What keeps the first of a broker's partitions fenced. Empty if it does not answer, or is of an older version.
    pub async fn fence_reports(&mut self, broker: &Broker) -> Vec<FenceReport> {
        let request = DescribeClusterRequest::default().with_unknown_tagged_field(FENCES_TAG, Bytes::new());
        let reports_in = |response: DescribeClusterResponse| {
            let mut reports = FenceReport::decode_all(response.unknown_tagged_fields.get(&FENCES_TAG)?);
            reports.retain(|report| report.broker.0 == broker.id);
            Some(reports).filter(|reports| !reports.is_empty())
        };
        // In a container, the first server may be out of reach at the address that it advertises.
        if let Some(reports) = self.call_any(&request).await.ok().and_then(reports_in) {
            return reports;
        }

        let transport = self.transport();
        let asking = async {
            let mut connection =
                Connection::connect_with(&broker.address, ANSWER_LIMIT, &*transport).await.ok()?;
            reports_in(connection.call(&request).await.ok()?)
        };
        timeout(ANSWER_LIMIT, asking).await.ok().flatten().unwrap_or_default()
    }
}
