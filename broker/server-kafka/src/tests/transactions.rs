//! Transaction coordinators that reach each other over real connections.

use std::sync::Arc;

use chronik_base_protocol::ids::{BrokerId, LeaderEpoch};
use chronik_cluster_coordinators::txn::batches::Batches;
use chronik_cluster_peer::message::transactions::{TransactionAnswer, TransactionRequest};
use chronik_cluster_quorum::testing::cluster;
use chronik_logic_coordinators::txn::Producer;
use chronik_logic_data::log::EndMarker;
use chronik_node_config::Config;
use kafka_protocol::error::ResponseError;

use crate::api::testing::Fixture;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn brokers_ask_each_other_on_the_peer_listener() {
    let nodes = cluster::<2>().await;
    let fixture = Fixture::on(Config::of(&[]).unwrap(), nodes[0].store().clone(), None);
    nodes[0].peers().services().register(chronik_cluster_peer::Part::Broker, &fixture.broker);
    let producer = Producer::new(7, 0);
    let marker = EndMarker {
        producer_id: producer.id,
        producer_epoch: producer.epoch,
        coordinator_epoch: 0,
        commit: true,
    };
    let end = TransactionRequest::End {
        marker,
        has_own_epoch: true,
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
    let end = TransactionRequest::End { marker, has_own_epoch: false, topic, partition: 0, leader_epoch };
    let ask = |from: &Fixture, request: &TransactionRequest| {
        asked.broker.txn.start_request(request.clone().by_id(&from.broker.metadata.image()))
    };
    let unavailable = ResponseError::CoordinatorNotAvailable.code();
    assert_eq!(ask(&asking, &include).await, TransactionAnswer::Include(Err(unavailable)));
    let unknown = ResponseError::UnknownTopicOrPartition.code();
    assert_eq!(ask(&asking, &end).await, TransactionAnswer::End(Err(unknown)));
    assert_eq!(ask(&asked, &end).await, TransactionAnswer::End(Ok(())));
}
