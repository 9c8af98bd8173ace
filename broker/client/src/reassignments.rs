//! Moves the replicas of partitions to other brokers (KIP-455).

use bytes::Bytes;
use chronik_logic_data::balance::PLANNED_TAG;
use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, BrokerId, ElectLeadersRequest,
    ListPartitionReassignmentsRequest,
};

use super::cluster::{Client, Target, topic_name};
use super::error::{ClientError, check};
use super::retry::first_error;

/// The requested replicas of one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Move {
    /// The topic's name.
    pub topic: String,
    /// The partition's index.
    pub partition: i32,
    /// Its new replicas, the preferred leader first; `None` cancels its reassignment.
    pub replicas: Option<Vec<i32>>,
}

/// A move that is in progress.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reassignment {
    /// The topic's name.
    pub topic: String,
    /// The partition's index.
    pub partition: i32,
    /// The old and the new replicas.
    pub replicas: Vec<i32>,
    /// The replicas that are being added.
    pub adding: Vec<i32>,
    /// The replicas that are removed when the move is complete.
    pub removing: Vec<i32>,
}

impl Reassignment {
    /// The replicas once it is complete.
    pub fn target(&self) -> Vec<i32> {
        self.replicas.iter().copied().filter(|id| !self.removing.contains(id)).collect()
    }
}

impl Client {
    /// Begins or cancels reassignments.
    ///
    /// # Errors
    /// [`ClientError`], with the first move that the server has rejected. The others have begun.
    pub async fn reassign(&mut self, moves: &[Move]) -> Result<(), ClientError> {
        self.alter_reassignments(AlterPartitionReassignmentsRequest::default(), moves).await
    }

    /// Like [`Client::reassign`], for replicas that a planner has chosen. Balancing may move those again, but leaves alone the
    /// partitions of any other reassignment.
    ///
    /// # Errors
    /// As [`Client::reassign`].
    pub async fn reassign_planned(&mut self, moves: &[Move]) -> Result<(), ClientError> {
        let request = AlterPartitionReassignmentsRequest::default()
            .with_unknown_tagged_field(PLANNED_TAG, Bytes::new());
        self.alter_reassignments(request, moves).await
    }

    async fn alter_reassignments(
        &mut self,
        request: AlterPartitionReassignmentsRequest,
        moves: &[Move],
    ) -> Result<(), ClientError> {
        let topics = moves.chunk_by(|one, next| one.topic == next.topic).map(|moves| {
            let partitions = moves.iter().map(|one| {
                let replicas = one.replicas.as_ref().map(|ids| ids.iter().copied().map(BrokerId).collect());
                ReassignablePartition::default().with_partition_index(one.partition).with_replicas(replicas)
            });
            ReassignableTopic::default()
                .with_name(topic_name(&moves[0].topic))
                .with_partitions(partitions.collect())
        });
        let request = request.with_topics(topics.collect());

        let code = |r: &AlterPartitionReassignmentsResponse| {
            let partitions = r.responses.iter().flat_map(|topic| &topic.partitions);
            first_error([r.error_code].into_iter().chain(partitions.map(|result| result.error_code)))
        };
        let response = self.call(Target::Controller, &request, code).await?;

        check(response.error_code, response.error_message.as_deref(), || "reassign partitions".to_owned())?;
        for topic in response.responses {
            for result in topic.partitions {
                let what = || format!("reassign {}-{}", topic.name.as_str(), result.partition_index);
                check(result.error_code, result.error_message.as_deref(), what)?;
            }
        }
        Ok(())
    }

    /// The reassignments that are in progress.
    ///
    /// # Errors
    /// [`ClientError`], with Kafka's error name if the server rejects the request.
    pub async fn reassignments(&mut self) -> Result<Vec<Reassignment>, ClientError> {
        let request = ListPartitionReassignmentsRequest::default().with_topics(None);
        let response = self.call(Target::Any, &request, |r| r.error_code).await?;
        check(response.error_code, response.error_message.as_deref(), || {
            "list the reassignments".to_owned()
        })?;
        let ids = |ids: &[BrokerId]| ids.iter().map(|id| id.0).collect();
        let all = response.topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(|p| Reassignment {
                topic: topic.name.to_string(),
                partition: p.partition_index,
                replicas: ids(&p.replicas),
                adding: ids(&p.adding_replicas),
                removing: ids(&p.removing_replicas),
            })
        });
        Ok(all.collect())
    }

    /// Makes the first replica of each partition its leader, if that replica is in sync.
    ///
    /// # Errors
    /// [`ClientError`], if the server rejects the request as a whole.
    pub async fn elect_preferred_leaders(&mut self) -> Result<(), ClientError> {
        let request = ElectLeadersRequest::default().with_topic_partitions(None);
        let response = self.call(Target::Controller, &request, |r| r.error_code).await?;
        Ok(check(response.error_code, None, || "elect the preferred leaders".to_owned())?)
    }
}
