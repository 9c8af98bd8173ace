//! OffsetFetch at a coordinator that may have been replaced without knowing it.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use chronik_cluster_quorum::testing::{Node, cluster};
use chronik_logic_data::internal_topics::OFFSETS_TOPIC;
use chronik_node_config::Config;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::{GroupId, OffsetFetchRequest, TopicName};

use crate::api::testing::Fixture;
use crate::api::text;

const GROUP: &str = "g";
const PATIENCE: Duration = Duration::from_secs(60);
const NOT_COORDINATOR: Option<ResponseError> = Some(ResponseError::NotCoordinator);

/// Broker 1 is the only voter. Broker 2 coordinates the group, and broker 3 follows it.
struct Brokers {
    nodes: [Node; 3],
    controller: Fixture,
    coordinator: Fixture,
    shard: i32,
}

impl Brokers {
    async fn start() -> Brokers {
        let nodes = cluster::<3>().await;
        let [controller, coordinator] = [0, 1].map(|at| {
            let config = Config::of(&[("broker.id", &(at + 1).to_string())]).unwrap();
            Fixture::on(config, nodes[at].store().clone(), None)
        });
        coordinator.broker.groups.ensure_topic().await.unwrap();
        let shard = coordinator.broker.groups.partition_of(GROUP).unwrap();
        let brokers = Brokers { nodes, controller, coordinator, shard };

        brokers.assign(&[2, 3]).await;
        brokers.nodes[1].store().refresh().await.unwrap();
        let began = Instant::now();
        while brokers.error_for_consumer().await.is_some() {
            assert!(began.elapsed() < PATIENCE, "broker 2 does not become the coordinator");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        brokers
    }

    /// The first replica leads. Broker 3 knows that afterwards.
    async fn assign(&self, replicas: &[i32]) {
        self.controller.lead_with(OFFSETS_TOPIC, self.shard, replicas).await;
        self.nodes[2].store().refresh().await.unwrap();
    }

    fn isolate(&self, broker: usize, is_isolated: bool) {
        self.nodes[broker - 1].peers().isolated.store(is_isolated, Ordering::SeqCst);
    }

    async fn error_for_consumer(&self) -> Option<ResponseError> {
        let topic = OffsetFetchRequestTopic::default().with_name(TopicName(text("t")));
        self.error_for(Some(vec![topic.with_partition_indexes(vec![0])])).await
    }

    async fn error_for(&self, topics: Option<Vec<OffsetFetchRequestTopic>>) -> Option<ResponseError> {
        let request = OffsetFetchRequest::default().with_group_id(GroupId(text(GROUP))).with_topics(topics);
        ResponseError::try_from_code(self.coordinator.call(7, &request).await.error_code)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_coordinator_that_is_behind_in_the_metadata_gives_a_consumer_no_offsets() {
    let brokers = Brokers::start().await;
    brokers.nodes[1].peers().entries_delay_ms.store(200, Ordering::SeqCst);
    brokers.controller.lead_with(OFFSETS_TOPIC, brokers.shard, &[3, 2]).await;
    assert_eq!(brokers.error_for_consumer().await, NOT_COORDINATOR);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_coordinator_that_is_cut_off_still_lists_offsets_but_gives_a_consumer_none() {
    let brokers = Brokers::start().await;
    brokers.isolate(2, true);
    assert_eq!(brokers.error_for_consumer().await, NOT_COORDINATOR);
    assert_eq!(brokers.error_for(None).await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_controller_the_followers_confirm_the_coordinator() {
    let brokers = Brokers::start().await;
    brokers.isolate(1, true);
    assert_eq!(brokers.error_for_consumer().await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_controller_a_follower_reports_that_it_has_taken_over() {
    let brokers = Brokers::start().await;
    brokers.isolate(2, true);
    brokers.assign(&[3, 2]).await;
    brokers.isolate(1, true);
    brokers.isolate(2, false);
    assert_eq!(brokers.error_for_consumer().await, NOT_COORDINATOR);
}
