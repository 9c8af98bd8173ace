use chronik_base_protocol::ids::BrokerId;

use crate::testing::{Node, cluster, cluster_with, until};

fn is_fenced(seen_by: &Node, id: i32) -> bool {
    seen_by.store().image().broker(BrokerId(id)).is_none_or(|broker| broker.fenced)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_broker_is_fenced_until_it_is_back() {
    let mut nodes = cluster_with::<3>(2_000).await;
    until("all serve", || (1..=3).all(|id| !is_fenced(&nodes[0], id))).await;
    nodes[2].stop().await;
    until("the others know", || nodes[..2].iter().all(|node| is_fenced(node, 3))).await;
    nodes[2].start(None).await;
    assert!(!is_fenced(&nodes[2], 3));
}

/// The sessions of these brokers would last longer than the test.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_whose_process_has_died_is_fenced_before_its_session_ends() {
    let mut nodes = cluster::<2>().await;
    assert!(!nodes[0].peers().refuses_connections(BrokerId(2)).await);
    nodes[1].stop().await;
    until("its port refuses connections", || is_fenced(&nodes[0], 2)).await;
    assert!(nodes[0].peers().refuses_connections(BrokerId(2)).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_that_stops_is_fenced_at_once() {
    let nodes = cluster::<2>().await;
    until("it serves", || !is_fenced(&nodes[0], 2)).await;
    nodes[1].controller().hand_over(std::time::Duration::from_secs(60)).await;
    assert!(!is_fenced(&nodes[0], 2));
    nodes[1].controller().leave().await;
    until("it is fenced", || is_fenced(&nodes[0], 2)).await;
}

/// A broker alone is not fenced, and not even asked.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_alone_stops_without_asking() {
    let nodes = cluster::<1>().await;
    nodes[0].controller().hand_over(std::time::Duration::ZERO).await;
    nodes[0].controller().leave().await;
    assert!(!is_fenced(&nodes[0], 1));
}
