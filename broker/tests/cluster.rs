//! Three brokers as one cluster: any of them serves all of it, and it goes on without its controller.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail, ensure};
use chronik_client::{
    Acks, BatchBuilder, Client, ClientError, CommittedOffset, Connection, NewRecord, NewTopic, Position,
    batches, error_name,
};
use chronik_rig::dev_cluster::{DevCluster, ports};
use chronik_rig::ports::free_ports;
use chronik_rig::server::Server;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::{CreateTopicsRequest, FindCoordinatorRequest, TopicName};
use kafka_protocol::protocol::StrBytes;
use serde_json::Value;

use crate::common::cluster::eventually;
use crate::common::{self, TIMEOUT};
use crate::dev_cluster;
use crate::tools::Shell;

const BROKERS: u16 = 3;
const PARTITIONS: i32 = 6;
const ANSWER: Duration = Duration::from_secs(20);
/// UNKNOWN_TOPIC_OR_PARTITION and NOT_LEADER_OR_FOLLOWER.
const NOT_READY: [i16; 2] = [3, 6];
const NOT_CONTROLLER: i16 = 41;
const ALREADY_EXISTS: i16 = 36;

struct Cluster {
    running: DevCluster,
    port: u16,
    shell: Shell,
}

impl Cluster {
    fn address(&self, broker: u16) -> String {
        format!("127.0.0.1:{}", self.port + broker - 1)
    }

    async fn client(&self, broker: u16) -> Result<Client> {
        Ok(Client::connect(&self.address(broker), ANSWER).await?)
    }

    /// Asks this broker to create a topic, whoever is the controller.
    async fn create_topic(&self, broker: u16, name: &str) -> Result<()> {
        let topic = CreatableTopic::default()
            .with_name(TopicName(StrBytes::from_string(name.to_owned())))
            .with_num_partitions(PARTITIONS)
            .with_replication_factor(-1);
        let request = CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(20_000);
        let started = Instant::now();
        loop {
            let response = Connection::connect(&self.address(broker), ANSWER).await?.call(&request).await?;
            let created = response.topics.first().context("a result")?;
            match created.error_code {
                0 | ALREADY_EXISTS => return Ok(()),
                // It was replaced while the request was under way.
                NOT_CONTROLLER if started.elapsed() < TIMEOUT => {}
                code => bail!("{name}: {} {:?}", error_name(code), created.error_message),
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Waits until `chronik cluster status` is as wanted.
    async fn status(&self, what: &str, wanted: impl Fn(&Value) -> bool) -> Result<Value> {
        let started = Instant::now();
        loop {
            let status: Value = serde_json::from_str(&self.shell.output("cluster status --json", b"")?)?;
            if wanted(&status) {
                return Ok(status);
            }
            ensure!(started.elapsed() < TIMEOUT, "{what}: {status:#}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

fn topic(name: &str) -> NewTopic {
    NewTopic {
        name: name.to_owned(),
        partitions: Some(PARTITIONS),
        replication_factor: None,
        configs: Vec::new(),
    }
}

/// The leaders of a topic's partitions.
async fn leaders(client: &mut Client, topic: &str) -> Result<BTreeSet<Option<i32>>> {
    Ok(client.topic(topic).await?.partitions.iter().map(|partition| partition.leader).collect())
}

/// Writes a record with this text to each partition.
async fn write(client: &mut Client, topic: &str, text: &str) -> Result<()> {
    // Old ones would be deleted by retention.
    let timestamp = i64::try_from(SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis())?;
    for partition in 0..PARTITIONS {
        let mut batch = BatchBuilder::new();
        batch.push(NewRecord { timestamp, key: None, value: Some(text.as_bytes()), headers: &[] });
        let (batch, started) = (batch.build(), Instant::now());
        // Its leader may not know the topic yet.
        while let Err(e) = client.produce(topic, partition, Acks::All, batch.clone()).await {
            let early = matches!(&e, ClientError::Refused(refusal) if NOT_READY.contains(&refusal.code));
            ensure!(early && started.elapsed() < TIMEOUT, "{topic}-{partition}: {e}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
    Ok(())
}

/// Checks that each partition has records with these texts.
async fn check(client: &mut Client, topic: &str, texts: &[&str]) -> Result<()> {
    for partition in 0..PARTITIONS {
        // The client may not know yet that a broker is back.
        let end =
            eventually(async || Ok(client.list_offset(topic, partition, Position::Latest).await?)).await?;
        let mut found = Vec::new();
        while (found.len() as i64) < end {
            let fetched = client.fetch(topic, partition, found.len() as i64, 1 << 20, 100).await?;
            for batch in batches(fetched.records) {
                found.extend(batch?.records()?.into_iter().filter_map(|record| record.value));
            }
        }
        ensure!(found == texts, "{topic}-{partition} has {found:?}, not {texts:?}");
    }
    Ok(())
}

fn node(status: &Value, id: i32) -> &Value {
    let nodes = status["nodes"].as_array().map(Vec::as_slice).unwrap_or_default();
    nodes.iter().find(|node| node["node"] == id).unwrap_or(&Value::Null)
}

fn is_well(status: &Value) -> bool {
    let all = |wanted: fn(&Value) -> bool| (1..=i32::from(BROKERS)).all(|id| wanted(node(status, id)));
    all(|node| node["state"] == "ready" && node["lag"] == 0) && status["offline"] == Value::Array(Vec::new())
}

#[tokio::test(flavor = "multi_thread")]
async fn three_brokers_are_one_cluster() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let port = ports(BROKERS)?;
    // The first broker has worked alone before.
    let alone = dev_cluster::start(dir.path(), 1, port, &[])?;
    let mut client = Client::connect(&format!("127.0.0.1:{port}"), ANSWER).await?;
    client.create_topic(&topic("alone")).await?;
    write(&mut client, "alone", "before").await?;
    alone.stop()?;

    let running = dev_cluster::start(dir.path(), BROKERS, port, &[])?;
    let servers: Vec<String> = (port..port + BROKERS).map(|port| format!("127.0.0.1:{port}")).collect();
    let mut cluster = Cluster { running, port, shell: Shell { server: servers.join(",") } };

    check(&mut cluster.client(3).await?, "alone", &["before"]).await?;
    any_broker_serves_all_topics(&cluster).await.context("topics")?;
    groups_are_found_at_their_coordinators(&cluster).await.context("groups")?;
    another_controller_takes_over(&mut cluster).await.context("the controller's loss")?;
    foreign_brokers_are_refused(&cluster).context("foreign brokers")?;
    cluster.running.stop()
}

/// Starts broker 3, or the one in `more`, with an empty disk. It is to join the cluster of the broker with the peer port
/// `seed`.
fn join(dir: &Path, seed: u16, more: &str) -> Result<Server> {
    let settings = format!(
        "chronik.peer.listener: 127.0.0.1:{}\n\
         controller.quorum.bootstrap.servers: 127.0.0.1:{seed}\n{more}",
        free_ports(1)?
    );
    common::start(dir, &settings)
}

fn foreign_brokers_are_refused(cluster: &Cluster) -> Result<()> {
    let other_cluster = "broker.id: 4\nchronik.cluster.id: other";
    for (more, why) in [("", "broker 3 already runs at"), (other_cluster, "belongs to cluster")] {
        let dir = tempfile::tempdir()?;
        let mut refused = join(dir.path(), cluster.port + 100, more)?;
        let (status, log) = (refused.wait_exit()?, refused.output());
        let last = log.lines().last().unwrap_or_default();
        ensure!(status.code() == Some(1) && last.contains(why), "{status}: {log}");
    }
    Ok(())
}

#[test]
fn a_broker_waits_for_the_cluster_that_it_joins() -> Result<()> {
    let (dir, first_dir) = (tempfile::tempdir()?, tempfile::tempdir()?);
    let port = ports(1)?;
    let mut broker = join(dir.path(), port + 100, "")?;
    let waiting = broker.wait_for_line(&["waiting for a cluster to join"])?;
    ensure!(waiting.contains(&format!("127.0.0.1:{} cannot be reached", port + 100)), "{waiting}");
    let listener = format!("chronik.peer.listener=127.0.0.1:{}", port + 100);
    let first = dev_cluster::start(first_dir.path(), 1, port, &[&listener])?;
    broker.wait_ready()?;
    first.stop()
}

async fn any_broker_serves_all_topics(cluster: &Cluster) -> Result<()> {
    for broker in 1..=BROKERS {
        let topic = format!("from-{broker}");
        cluster.create_topic(broker, &topic).await?;
        // The broker that answered knows the topic.
        let mut client = cluster.client(broker).await?;
        let leaders = leaders(&mut client, &topic).await?;
        ensure!(leaders == BTreeSet::from([Some(1), Some(2), Some(3)]), "{topic} is led by {leaders:?}");
        write(&mut client, &topic, "before").await?;
    }
    for broker in 1..=BROKERS {
        for from in 1..=BROKERS {
            check(&mut cluster.client(broker).await?, &format!("from-{from}"), &["before"]).await?;
        }
    }
    Ok(())
}

async fn groups_are_found_at_their_coordinators(cluster: &Cluster) -> Result<()> {
    let offset = CommittedOffset { topic: "from-1".to_owned(), partition: 0, offset: 1 };
    // Creates the topic of the offsets.
    cluster.client(1).await?.commit("g-0", std::slice::from_ref(&offset)).await?;
    let groups: Vec<StrBytes> = (0..60).map(|n| StrBytes::from_string(format!("g-{n}"))).collect();
    let request = FindCoordinatorRequest::default().with_coordinator_keys(groups);
    let found = Connection::connect(&cluster.address(1), ANSWER).await?.call(&request).await?;
    let groups: BTreeMap<i32, String> =
        found.coordinators.iter().map(|found| (found.node_id.0, found.key.to_string())).collect();
    ensure!(groups.keys().copied().eq(1..=i32::from(BROKERS)), "{groups:?}");
    for group in groups.values() {
        for broker in 1..=BROKERS {
            let offset = CommittedOffset { offset: i64::from(broker), ..offset.clone() };
            cluster.client(broker).await?.commit(group, std::slice::from_ref(&offset)).await?;
            let other = broker % BROKERS + 1;
            ensure!(cluster.client(other).await?.committed(group).await? == [offset], "{group} at {other}");
        }
    }
    Ok(())
}

async fn another_controller_takes_over(cluster: &mut Cluster) -> Result<()> {
    let status = cluster.status("all brokers follow the metadata", is_well).await?;
    let lost = status["controller"].as_i64().context("a controller")? as i32;
    cluster.running.kill(lost as u16)?;
    let taken_over = |status: &Value| {
        status["controller"].as_i64().is_some_and(|now| now != i64::from(lost))
            && node(status, lost)["state"] == "fenced"
    };
    let status = cluster.status("another controller fences the lost one", taken_over).await?;
    ensure!(status["offline"].as_array().is_some_and(|offline| !offline.is_empty()), "{status:#}");
    for survivor in (1..=BROKERS).filter(|broker| i32::from(*broker) != lost) {
        let topic = format!("without-{survivor}");
        cluster.create_topic(survivor, &topic).await?;
        let mut client = cluster.client(survivor).await?;
        let leaders = leaders(&mut client, &topic).await?;
        ensure!(leaders.len() == 2 && !leaders.contains(&Some(lost)), "{topic} is led by {leaders:?}");
        write(&mut client, &topic, "before").await?;
    }

    cluster.running.restart(lost as u16)?;
    cluster.status("the lost broker is back", is_well).await?;
    let mut client = cluster.client(lost as u16).await?;
    for topic in client.cluster(None).await?.topics {
        if !topic.internal {
            write(&mut client, &topic.name, "after").await?;
            check(&mut client, &topic.name, &["before", "after"]).await?;
        }
    }
    Ok(())
}
