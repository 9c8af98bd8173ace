//! The transport for requests about transactions to other brokers.

use std::sync::Arc;
use std::time::Duration;

use chronik_protocol::ids::BrokerId;
use chronik_storage::BoxFuture;
use kafka_protocol::error::ResponseError;

use crate::peer::message::transactions::{TransactionAnswers, TransactionBatch};
use crate::peer::{PeerError, PeerRequest, PeerResponse, Peers};

/// A broker answers each batch soon, whatever becomes of its requests. After this time, it has probably lost its power.
const ANSWER_LIMIT: Duration = Duration::from_secs(5);

/// Why a request to another broker has no answer. It may have had its effect, now or later.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unanswered {
    #[error(transparent)]
    Peer(#[from] PeerError),
    #[error("there is no connection to other brokers yet")]
    NotConnected,
    #[error("earlier requests are not known here")]
    UnknownSession,
    #[error("the broker is stopping")]
    Stopping,
}

/// The other brokers of the cluster.
pub trait OtherBrokers: Send + Sync {
    /// Sends a batch, which the other broker answers with [`super::Transactions::serve`].
    ///
    /// # Errors
    /// The reason why there are no answers. The requests may have had their effect, now or later.
    fn ask(
        &self,
        to: BrokerId,
        batch: TransactionBatch,
    ) -> BoxFuture<'_, Result<TransactionAnswers, Unanswered>>;
}

impl OtherBrokers for Arc<Peers> {
    fn ask(
        &self,
        to: BrokerId,
        batch: TransactionBatch,
    ) -> BoxFuture<'_, Result<TransactionAnswers, Unanswered>> {
        Box::pin(async move {
            match self.call_within(ANSWER_LIMIT, to, PeerRequest::Transactions(batch)).await {
                Ok(PeerResponse::Transactions(answers)) => Ok(answers),
                Ok(_) => Err(PeerError::UnexpectedAnswer.into()),
                Err(e) => Err(e.into()),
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
    use chronik_coordinators::txn::Producer;
    use chronik_core::log::EndMarker;
    use chronik_protocol::ids::LeaderEpoch;

    use super::super::batches::Batches;
    use super::*;
    use crate::api::testing::Fixture;
    use crate::config::Config;
    use crate::peer::message::transactions::{TransactionAnswer, TransactionRequest};
    use crate::quorum::tests::cluster::cluster;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn brokers_ask_each_other_on_the_peer_listener() {
        let nodes = cluster::<2>().await;
        let fixture = Fixture::on(Config::of(&[]).unwrap(), nodes[0].store().clone(), None);
        nodes[0].peers().services().register(crate::peer::Part::Broker, &fixture.broker);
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
