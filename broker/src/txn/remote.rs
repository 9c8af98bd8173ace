//! What brokers ask each other about transactions: the leader of a partition asks the coordinator of a transactional id, and
//! a coordinator asks the leaders of partitions. The requests of many transactions travel together ([`super::batches`]).

use std::sync::Arc;
use std::time::Duration;

use chronik_core::ids::{BrokerId, LeaderEpoch, TopicId, Uuid};
use chronik_core::log::EndMarker;
use chronik_core::metadata::MetadataImage;
use chronik_core::metadata::record::INTEGRITY_LEVEL;
use chronik_core::txn::Producer;
use kafka_protocol::error::ResponseError;
use serde::{Deserialize, Serialize};

use super::batches::{Answers, Batch};
use crate::partition::BoxFuture;
use crate::peer::{PeerRequest, PeerResponse, Peers};

/// A broker answers each batch soon, whatever becomes of its requests. After this time, it has probably lost its power.
const ANSWERED_WITHIN: Duration = Duration::from_secs(5);

/// Partitions by the name of their topic.
pub type Partitions = Vec<(String, i32)>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransactionRequest {
    /// To the coordinator: are these partitions in the producer's transaction? With `add` they are from now on. The same as
    /// Kafka's AddPartitionsToTxn between brokers.
    Include { transactional_id: String, producer: Producer, partitions: Partitions, add: bool },
    /// To the leader of a partition: ends the transaction there. The same as Kafka's WriteTxnMarkers. A request that was held up
    /// until there is another leader must not end a later transaction, so it has the epoch in which the partition is led.
    End { marker: EndMarker, own_epoch: bool, topic: String, partition: i32, leader_epoch: LeaderEpoch },
    /// `Include`, from [`INTEGRITY_LEVEL`] on. A coordinator that still knows a deleted topic of the same name would send
    /// the marker there, or none at all, and the transaction would stay open in the new one.
    IncludeById { transactional_id: String, producer: Producer, partitions: Vec<(TopicId, i32)>, add: bool },
    /// `End`, from [`INTEGRITY_LEVEL`] on. A broker that still leads a deleted topic of the same name must not take the marker.
    EndById { marker: EndMarker, own_epoch: bool, topic: TopicId, partition: i32, leader_epoch: LeaderEpoch },
}

impl TransactionRequest {
    /// How many partitions it is about.
    pub fn partitions(&self) -> usize {
        match self {
            TransactionRequest::Include { partitions, .. } => partitions.len(),
            TransactionRequest::IncludeById { partitions, .. } => partitions.len(),
            TransactionRequest::End { .. } | TransactionRequest::EndById { .. } => 1,
        }
    }

    /// The same request with the ids of its topics, if all brokers understand that.
    pub(super) fn by_id(self, image: &MetadataImage) -> TransactionRequest {
        // No broker knows the id that stands for a topic which was deleted just now.
        let id_of = |name: &str| image.topic(name).map_or(TopicId(Uuid::nil()), |topic| topic.id);
        match self {
            _ if image.feature_level() < INTEGRITY_LEVEL => self,
            TransactionRequest::Include { transactional_id, producer, partitions, add } => {
                let partitions = partitions.iter().map(|(topic, index)| (id_of(topic), *index)).collect();
                TransactionRequest::IncludeById { transactional_id, producer, partitions, add }
            }
            TransactionRequest::End { marker, own_epoch, topic, partition, leader_epoch } => {
                TransactionRequest::EndById {
                    marker,
                    own_epoch,
                    topic: id_of(&topic),
                    partition,
                    leader_epoch,
                }
            }
            by_id => by_id,
        }
    }
}

/// The answer to the request of the same name. Errors are Kafka's codes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransactionAnswer {
    /// For each partition, in the order of the request.
    Include(Result<Vec<bool>, i16>),
    /// Success if the marker is committed.
    End(Result<(), i16>),
}

/// The other brokers of the cluster.
pub trait OtherBrokers: Send + Sync {
    /// Sends a batch, which the other broker answers with [`super::Transactions::serve`].
    ///
    /// # Errors
    /// The reason why there are no answers. The requests may have had their effect, now or later.
    fn ask(&self, to: BrokerId, batch: Batch) -> BoxFuture<'_, Result<Answers, String>>;
}

impl OtherBrokers for Arc<Peers> {
    fn ask(&self, to: BrokerId, batch: Batch) -> BoxFuture<'_, Result<Answers, String>> {
        Box::pin(async move {
            match self.call_within(ANSWERED_WITHIN, to, PeerRequest::Transactions(batch)).await {
                Ok(PeerResponse::Transactions(answers)) => Ok(answers),
                Ok(other) => Err(format!("an unexpected answer: {other:?}")),
                Err(e) => Err(e.to_string()),
            }
        })
    }
}

/// The error with this code.
pub(super) fn error_of(code: i16) -> ResponseError {
    ResponseError::try_from_code(code).unwrap_or(ResponseError::UnknownServerError)
}

#[cfg(test)]
mod tests {
    use super::super::batches::Batches;
    use super::*;
    use crate::api::testing::Fixture;
    use crate::config::Config;
    use crate::quorum::cluster_tests::cluster;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn brokers_ask_each_other_on_the_peer_listener() {
        let nodes = cluster::<2>().await;
        let fixture = Fixture::on(Config::of(&[]).unwrap(), nodes[0].store().clone(), None);
        let _ = nodes[0].peers().services().broker.set(Arc::downgrade(&fixture.broker));
        let producer = Producer::new(7, 0);
        let marker = EndMarker {
            producer_id: producer.id,
            producer_epoch: producer.epoch,
            coordinator_epoch: 0,
            commit: true,
        };
        let end = TransactionRequest::End {
            marker,
            own_epoch: true,
            topic: "gone".to_string(),
            partition: 0,
            leader_epoch: LeaderEpoch(0),
        };
        let include = TransactionRequest::Include {
            transactional_id: "tx".to_string(),
            producer,
            partitions: vec![("gone".to_string(), 0)],
            add: true,
        };
        let batches = Arc::new(Batches::default());
        batches.connect(Arc::new(nodes[1].peers().clone()));
        let (ended, included) = (batches.ask(BrokerId(1), end), batches.ask(BrokerId(1), include));
        let unknown = ResponseError::UnknownTopicOrPartition.code();
        assert_eq!(ended.await, Ok(TransactionAnswer::End(Err(unknown))));
        let unavailable = ResponseError::CoordinatorNotAvailable.code();
        assert_eq!(included.await, Ok(TransactionAnswer::Include(Err(unavailable))));
    }

    #[tokio::test]
    async fn a_broker_that_knows_another_topic_of_the_same_name_takes_no_part() {
        let (asking, asked) = (Fixture::with(&[]).await, Fixture::with(&[]).await);
        asking.create_topic("t", 1).await;
        asked.create_topic("t", 1).await;
        let producer = Producer::new(7, 0);
        let (producer_id, producer_epoch) = (producer.id, producer.epoch);
        let marker = EndMarker { producer_id, producer_epoch, coordinator_epoch: 0, commit: true };
        let leader_epoch = asked.broker.metadata.image().topic("t").unwrap().partitions[0].leader_epoch;
        let topic = "t".to_string();
        let (transactional_id, partitions) = ("tx".to_string(), vec![(topic.clone(), 0)]);
        let include = TransactionRequest::Include { transactional_id, producer, partitions, add: true };
        let end = TransactionRequest::End { marker, own_epoch: false, topic, partition: 0, leader_epoch };
        let ask = |from: &Fixture, request: &TransactionRequest| {
            asked.broker.txn.begin(request.clone().by_id(&from.broker.metadata.image()))
        };
        let unavailable = ResponseError::CoordinatorNotAvailable.code();
        assert_eq!(ask(&asking, &include).await, TransactionAnswer::Include(Err(unavailable)));
        let unknown = ResponseError::UnknownTopicOrPartition.code();
        assert_eq!(ask(&asking, &end).await, TransactionAnswer::End(Err(unknown)));
        assert_eq!(ask(&asked, &end).await, TransactionAnswer::End(Ok(())));
    }
}
