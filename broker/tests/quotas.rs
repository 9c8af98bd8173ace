//! Quotas, managed with `chronik quotas`. Times are checked only from below.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use chronik_base_protocol::record_batch::BatchBuilder;
use chronik_client::Connection;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{
    CreateTopicsRequest, FetchRequest, FetchResponse, MetadataRequest, ProduceRequest, TopicName,
};

use crate::common::cluster::{Cluster, eventually};

/// A burst is the quota of one second.
const SHORT_BURST: &str = "quota.window.num: 2\n";

async fn connect(cluster: &Cluster, id: usize) -> Result<Connection> {
    let address = cluster.shell.server.split(',').nth(id - 1).context("no such broker")?;
    Ok(Connection::connect(address, Duration::from_secs(30)).await?)
}

/// A broker with the topic `t`.
async fn broker(settings: &str) -> Result<Cluster> {
    let cluster = Cluster::new(1, &format!("{SHORT_BURST}{settings}"))?;
    cluster.expect("topics create t --partitions 1", "").await?;
    Ok(cluster)
}

/// A little more than 1000 bytes.
fn produce(acks: i16) -> ProduceRequest {
    let records = BatchBuilder::new().record(0, None, Some(&[0; 1000])).build();
    let data = vec![PartitionProduceData::default().with_records(Some(records.into()))];
    let topic = TopicProduceData::default().with_name(TopicName("t".into())).with_partition_data(data);
    ProduceRequest::default().with_acks(acks).with_timeout_ms(30_000).with_topic_data(vec![topic])
}

#[tokio::test]
async fn a_producer_that_does_not_wait_is_slowed_down_and_loses_nothing() -> Result<()> {
    let cluster = broker("").await?;
    cluster.expect("quotas set --default-client-id producer_byte_rate=10kB/s", "9.8 KiB/s").await?;
    let (mut producer, began) = (connect(&cluster, 1).await?, Instant::now());
    for _ in 0..20 {
        producer.send(&produce(0)).await?;
    }
    let last = producer.call(&produce(1)).await?;
    ensure!(last.responses[0].partition_responses[0].base_offset == 20, "{last:?}");
    ensure!(began.elapsed() >= Duration::from_secs(1));
    Ok(())
}

#[tokio::test]
#[ignore = "long: run by `cargo xtask test long`"]
async fn a_muted_connection_outlasts_the_idle_time_but_not_its_quota() -> Result<()> {
    let cluster = broker("connections.max.idle.ms: 6000\n").await?;
    cluster.expect("quotas set --user ANONYMOUS producer_byte_rate=1", "1 B/s").await?;
    let (mut producer, request) = (connect(&cluster, 1).await?, produce(1));
    ensure!(producer.call(&request).await?.throttle_time_ms == 300_000);
    let mut next = std::pin::pin!(producer.call(&request));
    ensure!(tokio::time::timeout(Duration::from_millis(7500), &mut next).await.is_err());
    cluster.expect("quotas remove --user ANONYMOUS", "Removed producer_byte_rate").await?;
    ensure!(next.await?.throttle_time_ms == 0);
    Ok(())
}

#[tokio::test]
async fn a_consumer_gets_a_batch_above_its_quota_but_no_more_by_connecting_again() -> Result<()> {
    let cluster = broker("").await?;
    let mut consumer = connect(&cluster, 1).await?;
    for _ in 0..2 {
        consumer.call(&produce(-1)).await?;
    }
    cluster.expect("quotas set --default-user consumer_byte_rate=5", "<default>").await?;
    let partitions = vec![FetchPartition::default().with_partition_max_bytes(1 << 20)];
    let topic = FetchTopic::default().with_topic(TopicName("t".into())).with_partitions(partitions);
    let fetch = FetchRequest::default().with_session_epoch(0).with_topics(vec![topic]);
    let batches =
        |of: &FetchResponse| of.responses[0].partitions[0].records.as_ref().map_or(0, |r| r.len() / 1000);
    let first = consumer.call(&fetch).await?;
    ensure!(batches(&first) == 1 && first.throttle_time_ms > 200_000, "{first:?}");
    let mut again = connect(&cluster, 1).await?;
    let second = again.call(&fetch).await?;
    ensure!(batches(&second) == 0 && second.throttle_time_ms > 0, "{second:?}");
    // Nor by a short pause for another quota.
    cluster.expect("quotas set --default-user producer_byte_rate=800", "800 B/s").await?;
    let mut paused = connect(&cluster, 1).await?;
    let elsewhere = produce(1).topic_data.remove(0).with_name(TopicName("missing".into()));
    ensure!(paused.call(&produce(1).with_topic_data(vec![elsewhere])).await?.throttle_time_ms > 0);
    ensure!(batches(&paused.call(&fetch).await?) == 0);
    // The session still has the records that were withheld.
    cluster.expect("quotas set --default-user consumer_byte_rate=1MiB", "1.0 MiB/s").await?;
    let next = FetchRequest::default().with_session_id(second.session_id).with_session_epoch(1);
    ensure!(batches(&again.call(&next).await?) == 2);
    // It does not wait for a minimum that its quota does not allow.
    cluster.expect("quotas set --default-user consumer_byte_rate=1500", "1.5 KiB/s").await?;
    ensure!(batches(&again.call(&fetch.with_min_bytes(1 << 20).with_max_wait_ms(i32::MAX)).await?) == 1);
    Ok(())
}

#[tokio::test]
async fn all_brokers_share_the_quota_on_mutations_which_survives_a_restart() -> Result<()> {
    let mut cluster = Cluster::new(1, "auto.create.topics.enable: true\n")?;
    cluster.expect("quotas set --default-user controller_mutation_rate=0.001", "partitions/s").await?;
    cluster.kill(1);
    (1..=2).try_for_each(|id| cluster.start(id))?;
    cluster.expect("topics create first --partitions 1 --replication-factor 1", "").await?;
    let name = TopicName("second".into());
    let topic =
        CreatableTopic::default().with_name(name.clone()).with_num_partitions(1).with_replication_factor(1);
    let create = CreateTopicsRequest::default().with_topics(vec![topic]);
    let refused = eventually(async || connect(&cluster, 2).await).await?.call(&create).await?;
    ensure!(refused.topics[0].error_code == 89 && refused.throttle_time_ms > 0, "{refused:?}");
    ensure!(cluster.shell.refusal("topics delete first", b"")?.contains("THROTTLING_QUOTA_EXCEEDED"));
    let missing = MetadataRequest::default()
        .with_topics(Some(vec![MetadataRequestTopic::default().with_name(Some(name))]));
    ensure!(connect(&cluster, 1).await?.call(&missing).await?.topics[0].error_code == 3);

    cluster.expect("quotas set --default-client-id request_percentage=1e-9", "of a thread").await?;
    eventually(async || {
        let pause_ms = connect(&cluster, 2).await?.call(&MetadataRequest::default()).await?.throttle_time_ms;
        ensure!((1..=1000).contains(&pause_ms), "{pause_ms}");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn new_connections_wait_for_the_brokers_rate_and_are_closed_above_that_of_their_address() -> Result<()>
{
    let cluster = broker("max.connection.creation.rate: 20\n").await?;
    let began = Instant::now();
    for _ in 0..31 {
        connect(&cluster, 1).await?;
    }
    ensure!(began.elapsed() >= Duration::from_millis(500));
    for (line, words) in [
        ("quotas set producer_byte_rate=1", "--user"),
        ("quotas set --user * producer_byte_rate=1", "use --default-user"),
        ("acls add --principal user:a --deny --cluster --operation all", "write NAME or User:NAME"),
        ("quotas set --user a rate=1", "the quotas are"),
        ("quotas set --default-ip producer_byte_rate=1", "only connection_creation_rate"),
        ("quotas remove --user a", "no such quota"),
    ] {
        ensure!(cluster.shell.refusal(line, b"")?.contains(words), "{line}");
    }
    cluster.expect("quotas set --ip 127.0.0.1 connection_creation_rate=1", "connections/s").await?;
    eventually(async || connect(&cluster, 1).await.err().context("still accepted")).await?;
    eventually(async || connect(&cluster, 1).await).await?;
    Ok(())
}
