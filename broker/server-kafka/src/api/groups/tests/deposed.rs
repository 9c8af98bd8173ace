//! Requests for offsets, where the coordinator may have been replaced without knowing it.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_cluster_quorum::testing::{Node, three_with_one_voter};
use chronik_logic_data::internal_topics::{OFFSETS_TOPIC, SHARE_STATE_TOPIC};
use chronik_logic_data::outdated_offsets::OUTDATED_OFFSETS_TAG;
use chronik_node_config::Config;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use kafka_protocol::messages::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use kafka_protocol::messages::{DescribeShareGroupOffsetsRequest, GroupId, OffsetFetchRequest, TopicName};

use crate::api::testing::Fixture;
use crate::api::text;

const GROUP: &str = "g";
const PATIENCE: Duration = Duration::from_secs(60);

/// The errors for a consumer, for a list of all offsets, and for the offsets of a share group.
type Errors = [Option<ResponseError>; 3];
const ANSWERED: Errors = [None; 3];
const REFUSED: Errors = [
    Some(ResponseError::NotCoordinator),
    Some(ResponseError::NotCoordinator),
    Some(ResponseError::CoordinatorNotAvailable),
];

/// Broker 1 is the only voter. Broker 2 has the group's offsets and its share state, and broker 3 follows it.
struct Brokers {
    nodes: [Node; 3],
    controller: Fixture,
    coordinator: Fixture,
}

impl Brokers {
    async fn start() -> Brokers {
        let nodes = three_with_one_voter().await;
        let [controller, coordinator] = [0, 1].map(|at| {
            let config = Config::of(&[("broker.id", &(at + 1).to_string())]).unwrap();
            Fixture::on(config, nodes[at].store().clone(), None)
        });
        coordinator.broker.groups.ensure_topic().await.unwrap();
        coordinator.broker.shares.store.coordinator.ensure_topic().await.unwrap();
        let brokers = Brokers { nodes, controller, coordinator };

        brokers.assign(&[2, 3]).await;
        brokers.nodes[1].store().refresh().await.unwrap();
        let began = Instant::now();
        while brokers.errors().await != ANSWERED {
            assert!(began.elapsed() < PATIENCE, "broker 2 does not become the coordinator");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        brokers
    }

    /// The first replica leads. Broker 3 knows that afterwards.
    async fn assign(&self, replicas: &[i32]) {
        let broker = &self.controller.broker;
        let of_offsets = broker.groups.partition_of(GROUP).unwrap();
        let of_share_state = broker.shares.store.coordinator.partition_of(GROUP).unwrap();

        self.controller.lead_with(OFFSETS_TOPIC, of_offsets, replicas).await;
        self.controller.lead_with(SHARE_STATE_TOPIC, of_share_state, replicas).await;
        self.nodes[2].store().refresh().await.unwrap();
    }

    fn isolate(&self, broker: usize, is_isolated: bool) {
        self.nodes[broker - 1].peers().isolated.store(is_isolated, Ordering::SeqCst);
    }

    async fn errors(&self) -> Errors {
        self.errors_with(BTreeMap::new()).await
    }

    async fn errors_with(&self, tags: BTreeMap<i32, Bytes>) -> Errors {
        let id = || GroupId(text(GROUP));
        let topic = OffsetFetchRequestTopics::default()
            .with_name(TopicName(text("t")))
            .with_partition_indexes(vec![0]);
        let group = |topics| OffsetFetchRequestGroup::default().with_group_id(id()).with_topics(topics);
        let fetch = OffsetFetchRequest::default()
            .with_groups(vec![group(Some(vec![topic])), group(None)])
            .with_unknown_tagged_fields(tags.clone());
        let describe = DescribeShareGroupOffsetsRequest::default()
            .with_groups(vec![DescribeShareGroupOffsetsRequestGroup::default().with_group_id(id())])
            .with_unknown_tagged_fields(tags);

        let (fetched, described) =
            tokio::join!(self.coordinator.call(8, &fetch), self.coordinator.call(0, &describe));
        [fetched.groups[0].error_code, fetched.groups[1].error_code, described.groups[0].error_code]
            .map(ResponseError::try_from_code)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_coordinator_that_is_behind_in_the_metadata_returns_no_offsets() {
    let brokers = Brokers::start().await;
    brokers.nodes[1].peers().entries_delay_ms.store(200, Ordering::SeqCst);
    brokers.assign(&[3, 2]).await;
    assert_eq!(brokers.errors().await, REFUSED);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_coordinator_that_is_cut_off_answers_only_those_who_allow_outdated_offsets() {
    let brokers = Brokers::start().await;
    brokers.isolate(2, true);
    assert_eq!(brokers.errors().await, REFUSED);
    assert_eq!(brokers.errors_with([(OUTDATED_OFFSETS_TAG, Bytes::new())].into()).await, ANSWERED);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_controller_the_followers_confirm_the_coordinator() {
    let brokers = Brokers::start().await;
    brokers.isolate(1, true);
    assert_eq!(brokers.errors().await, ANSWERED);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_controller_a_follower_reports_that_it_has_taken_over() {
    let brokers = Brokers::start().await;
    brokers.isolate(2, true);
    brokers.assign(&[3, 2]).await;
    brokers.isolate(1, true);
    brokers.isolate(2, false);
    assert_eq!(brokers.errors().await, REFUSED);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_is_asked_once_for_all_groups_of_a_shard() {
    let brokers = Brokers::start().await;
    let shards = &brokers.coordinator.broker.groups;
    let ids =
        (0..).map(|n| format!("g-{n}")).filter(|id| shards.partition_of(id) == shards.partition_of(GROUP));
    let groups =
        ids.take(1_000).map(|id| OffsetFetchRequestGroup::default().with_group_id(GroupId(id.into())));
    let request = OffsetFetchRequest::default().with_groups(groups.collect());

    brokers.isolate(1, true);
    let of_follower = brokers.nodes[2].metrics.sent("clients");
    let before = of_follower.messages();
    let response = brokers.coordinator.call(8, &request).await;
    assert_eq!(response.groups.iter().filter(|group| group.error_code == 0).count(), 1_000);
    assert_eq!(of_follower.messages() - before, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_that_is_cut_off_does_not_say_that_a_share_group_has_no_offsets() {
    let nodes = three_with_one_voter().await;
    let broker = Fixture::on(Config::of(&[("broker.id", "2")]).unwrap(), nodes[1].store().clone(), None);
    let group = DescribeShareGroupOffsetsRequestGroup::default().with_group_id(GroupId(text(GROUP)));
    let request = DescribeShareGroupOffsetsRequest::default().with_groups(vec![group]);
    let error = async || ResponseError::try_from_code(broker.call(0, &request).await.groups[0].error_code);
    assert_eq!(error().await, None);

    // The others may create the state topic meanwhile.
    nodes[1].peers().isolated.store(true, Ordering::SeqCst);
    assert_eq!(error().await, Some(ResponseError::CoordinatorNotAvailable));
}
