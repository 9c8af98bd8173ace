//! Who decides where replicas and leaders are: Cruise Control's executor, a person, a topic's leader racks, or the planner.

use anyhow::{Context, Result, ensure};
use chronik_client::{Move, Reassignment, Resource};
use kafka_protocol::messages::create_topics_request::{CreatableReplicaAssignment, CreatableTopic};
use kafka_protocol::messages::{BrokerId, CreateTopicsRequest, TopicName};
use kafka_protocol::protocol::StrBytes;
use serde_json::Value;

use crate::common::cluster::{Cluster, eventually};
use crate::logs;
use crate::tools::Shell;

const RECORDS: usize = 12;
/// All of them are several times what a replica gets in one answer.
const VALUE: &[u8] = &[b'v'; 400_000];

/// Changes a setting, and waits until it is described so. One that was removed must have no value.
async fn set(cluster: &Cluster, resource: Resource, name: String, value: Option<&str>) -> Result<()> {
    let attempt = async || {
        let mut client = cluster.client().await?;
        client.alter_configs(&resource, &[(name.clone(), value.map(str::to_owned))]).await?;
        let entry = client.describe_configs(&resource).await?.into_iter().find(|entry| entry.name == name);
        let found = entry.and_then(|entry| entry.value).filter(|value| !value.is_empty());
        ensure!(found.as_deref() == value, "{name} is {found:?}");
        Ok(())
    };
    eventually(attempt).await
}

async fn throttle(cluster: &Cluster, side: &str, rate: Option<&str>) -> Result<()> {
    for id in 1..=2 {
        set(cluster, Resource::Broker(id), format!("{side}.replication.throttled.rate"), rate).await?;
    }
    let (topic, replicas) = (Resource::Topic("t".into()), rate.and(Some("0:1,0:2")));
    set(cluster, topic, format!("{side}.replication.throttled.replicas"), replicas).await
}

async fn reassign(cluster: &Cluster, replicas: Option<&[i32]>) -> Result<()> {
    let moved = Move { topic: "t".into(), partition: 0, replicas: replicas.map(Vec::from) };
    Ok(cluster.client().await?.reassign(&[moved]).await?)
}

async fn has_records(cluster: &Cluster, broker: i32, expected: bool) -> Result<()> {
    let attempt = async || {
        let dirs = cluster.client().await?.log_dirs(broker).await?;
        ensure!(dirs.iter().flat_map(|dir| &dir.partitions).any(|p| p.bytes > 0) == expected, "{dirs:?}");
        Ok(())
    };
    eventually(attempt).await
}

/// Waits until the partition has arrived, and reads it from its preferred leader.
async fn arrived(cluster: &Cluster, replicas: &[i32]) -> Result<()> {
    let attempt = async || {
        let mut client = cluster.client().await?;
        ensure!(client.reassignments().await?.is_empty());
        client.elect_preferred_leaders().await?;
        let p = client.topic("t").await?.partitions.remove(0);
        ensure!(p.replicas == replicas && p.isr == replicas && p.leader == Some(replicas[0]), "{p:?}");
        let records = logs::read(&mut client, "t", 0).await?;
        ensure!(
            records.len() == RECORDS && records.iter().all(|record| record.value.as_deref() == Some(VALUE))
        );
        Ok(())
    };
    eventually(attempt).await
}

/// The admin requests of its executor, in its order and with the checks that it makes between them.
#[tokio::test(flavor = "multi_thread")]
async fn replicas_are_moved_throttled_and_cancelled_as_cruise_control_does_it() -> Result<()> {
    let mut cluster = Cluster::new(1, "")?;
    let mut client = cluster.client().await?;
    logs::topic(&mut client, "t", &[]).await?;
    for _ in 0..RECORDS {
        logs::produce(&mut client, "t", &[(logs::now_ms(), b"k", Some(VALUE))]).await?;
    }
    cluster.start(2)?;

    for (side, from, to) in [("follower", 1, 2), ("leader", 2, 1)] {
        throttle(&cluster, side, Some("1")).await?;
        reassign(&cluster, Some(&[to])).await?;
        has_records(&cluster, to, true).await?;
        cluster.expect("cluster reassignments", "MiB").await?;
        let (replicas, adding, removing) = (vec![to, from], vec![to], vec![from]);
        let listed = Reassignment { topic: "t".into(), partition: 0, replicas, adding, removing };
        ensure!(cluster.client().await?.reassignments().await? == [listed], "the {side} does not throttle");

        // The execution is stopped, and begun again.
        reassign(&cluster, None).await?;
        arrived(&cluster, &[from]).await?;
        reassign(&cluster, Some(&[to])).await?;
        cluster.kill(to as u16);
        cluster.start(to as u16)?;
        throttle(&cluster, side, None).await?;
        arrived(&cluster, &[to]).await?;
        has_records(&cluster, from, false).await?;
    }
    // A leader is moved by the order of the replicas.
    for replicas in [[1, 2], [2, 1]] {
        reassign(&cluster, Some(&replicas)).await?;
        arrived(&cluster, &replicas).await?;
    }
    Ok(())
}

/// Creates the topic `t`, with three partitions that are assigned to broker 1.
async fn assign_by_hand(cluster: &Cluster) -> Result<()> {
    let assignments = (0..3).map(|index| {
        CreatableReplicaAssignment::default().with_partition_index(index).with_broker_ids(vec![BrokerId(1)])
    });
    let topic = CreatableTopic::default()
        .with_name(TopicName(StrBytes::from_static_str("t")))
        .with_num_partitions(-1)
        .with_replication_factor(-1)
        .with_assignments(assignments.collect());
    let request = CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(10_000);
    let attempt = async || {
        let mut client = cluster.client().await?;
        client.call_any(&request).await?;
        client.topic("t").await?;
        Ok(())
    };
    eventually(attempt).await
}

/// Waits until the sorted leaders of a topic's partitions are as expected.
async fn leaders(cluster: &Cluster, topic: &str, is_expected: fn(&[i32]) -> bool) -> Result<()> {
    let attempt = async || {
        let partitions = cluster.client().await?.topic(topic).await?.partitions;
        let mut found = Vec::from_iter(partitions.iter().filter_map(|p| p.leader));
        found.sort_unstable();
        ensure!(found.len() == partitions.len() && is_expected(&found), "{partitions:?}");
        Ok(())
    };
    eventually(attempt).await
}

#[tokio::test(flavor = "multi_thread")]
async fn balancing_respects_leader_racks_and_people() -> Result<()> {
    let mut cluster = Cluster::new(0, "")?;
    for (id, rack) in [(1, "a"), (2, "b"), (3, "c")] {
        cluster.settings = format!("broker.rack: {rack}");
        cluster.start(id)?;
    }
    cluster.voters(&[1, 2, 3]).await?;
    assign_by_hand(&cluster).await?;
    cluster
        .expect("topics create near -p 3 -r 3 --config chronik.leader.racks=c --if-not-exists", "")
        .await?;
    leaders(&cluster, "near", |ids| ids == [3, 3, 3]).await?;
    cluster.kill(3);
    leaders(&cluster, "near", |ids| !ids.contains(&3)).await?;

    // While a broker is down, nothing is planned, and a move to it does not end.
    cluster.expect("configs alter --cluster --config chronik.balance=auto", "").await?;
    eventually(async || reassign(&cluster, Some(&[3])).await).await?;
    let refusal = cluster.shell.refusal("cluster rebalance", b"")?;
    ensure!(refusal.contains("Broker 3 has stopped"), "{refusal}");
    let preview = cluster.expect("cluster rebalance --stop --dry-run", "from auto to advise").await?;
    ensure!(preview.contains("1 reassignment would be cancelled"), "{preview}");
    let stopped = cluster.expect("cluster rebalance --stop", "start again by themselves").await?;
    ensure!(stopped.contains("Changed chronik.balance"), "{stopped}");
    ensure!(cluster.client().await?.reassignments().await?.is_empty());

    cluster.start(3)?;
    leaders(&cluster, "near", |ids| ids == [3, 3, 3]).await?;
    cluster.expect("cluster rebalance --execute", "Nothing to move").await?;
    leaders(&cluster, "t", |ids| ids == [1, 1, 1]).await?;
    let json = cluster.expect("cluster rebalance --include-manual --json", r#""isBlocked": false"#).await?;
    let plan: Value = serde_json::from_str(&json)?;
    ensure!(plan["mode"] == "advise" && plan["moveCount"] == 2, "{plan}");
    cluster.expect("cluster rebalance --include-manual --execute", "").await?;
    leaders(&cluster, "t", |ids| ids == [1, 2, 3]).await?;

    // A plan by counts needs no admin server, and still leaves the leaders in their rack.
    let missing = format!("--token-file {}", cluster.dir(1).join("missing").display());
    cluster.expect(&format!("cluster rebalance --by-counts {missing}"), "evenly spread").await.map(drop)
}

/// The topic `t` is assigned to the first of two brokers.
async fn assigned_by_hand(settings: &str) -> Result<Cluster> {
    let cluster = Cluster::new(2, settings)?;
    assign_by_hand(&cluster).await?;
    Ok(cluster)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_hint_executes_the_plan_that_was_shown_and_no_other_is_run() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let token = dir.path().join("token").display().to_string();
    std::fs::write(&token, "secret")?;
    let cluster = assigned_by_hand(&format!("chronik.admin.token.file: {token}")).await?;

    for wrong in [String::new(), format!(" --token-file {token}x")] {
        let refusal = cluster.shell.refusal(&format!("cluster rebalance --execute{wrong}"), b"")?;
        ensure!(refusal.contains("cannot get the controller's plan"), "{refusal}");
    }
    leaders(&cluster, "t", |ids| ids == [1, 1, 1]).await?;

    let options = format!("--include-manual --token-file {token}");
    let plan = cluster.expect(&format!("cluster rebalance {options}"), "To execute this plan").await?;
    ensure!(plan.contains(&options) && plan.ends_with(" --execute\n"), "{plan}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn assignments_by_hand_survive_a_cancelled_move_and_can_be_released() -> Result<()> {
    let cluster = assigned_by_hand("chronik.reassignment.bytes.per.second: 1000").await?;
    let mut client = cluster.client().await?;
    for _ in 0..RECORDS {
        eventually(async || logs::produce(&mut client, "t", &[(logs::now_ms(), b"k", Some(VALUE))]).await)
            .await?;
    }
    let marked = async || {
        let listed: Vec<Value> =
            serde_json::from_str(&cluster.expect("cluster assignments --json", "[").await?)?;
        anyhow::Ok(listed.len())
    };

    client.reassign_planned(&[Move { topic: "t".into(), partition: 0, replicas: Some(vec![2]) }]).await?;
    // The replica that is being copied is neither missing, nor does a restart wait for it.
    cluster.expect("cluster status", "all in sync\n            1 moving").await?;
    ensure!(!cluster.expect("topics list", "t ").await?.contains("under-replicated"));
    cluster.expect("cluster rebalance --stop", "Cancelled 1 reassignment").await?;
    ensure!(marked().await? == 3);
    cluster.expect("cluster rebalance", "was assigned by hand").await?;

    cluster.expect("cluster assignments --topic t --release", "may move 3 partitions of t again").await?;
    ensure!(marked().await? == 0);
    cluster.expect("cluster rebalance", "1 partition to change").await.map(drop)
}

/// Broker 1 has four large partitions, and three empty brokers have joined. Moves take minutes.
async fn with_slow_moves() -> Result<Cluster> {
    let mut cluster = Cluster::new(1, "chronik.reassignment.bytes.per.second: 1000")?;
    cluster.expect("topics create t -p 4 -r 1", "").await?;
    let lines = [VALUE, b"\n"].concat().repeat(RECORDS);
    for partition in 0..4 {
        cluster.shell.output(&format!("produce --topic t --partition {partition}"), &lines)?;
    }

    // It forgets the rate of those writes, which is above the throttle.
    cluster.kill(1);
    for id in 1..=3 {
        cluster.start(id)?;
    }
    cluster.voters(&[1, 2, 3]).await?;
    cluster.start(4)?;
    cluster.expect("cluster rebalance", "3 partitions to change").await?;
    Ok(cluster)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: run by `cargo xtask test long`"]
async fn execute_stops_at_a_lost_target_and_the_next_run_needs_two_plans() -> Result<()> {
    let mut cluster = with_slow_moves().await?;
    let shell = Shell { server: cluster.shell.server.clone() };
    let executing = tokio::task::spawn_blocking(move || {
        let execute = || shell.refusal("cluster rebalance --execute", b"");
        // On a busy machine, a broker's report may be late for the plan.
        std::iter::repeat_with(execute)
            .take(10)
            .find(|end| !end.as_ref().is_ok_and(|why| why.contains("no plan")))
    });
    eventually(async || {
        ensure!(cluster.client().await?.reassignments().await?.len() == 3);
        Ok(())
    })
    .await?;

    cluster.kill(4);
    cluster.expect("cluster unregister 4", "is unregistered").await?;
    let refusal = executing.await?.context("no plan was made")??;
    ensure!(refusal.contains("stopped waiting") && refusal.contains("roker 4"), "{refusal}");

    // Also without advice, the stalled move is counted for its alert.
    cluster.expect("configs alter --cluster --config chronik.balance=off", "").await?;
    let controller = cluster.voters(&[1, 2, 3]).await?;
    eventually(async || {
        let metrics = cluster.running[&controller].get("/metrics")?;
        ensure!(
            metrics.contains("balance_stalled_moves 1\n") && metrics.contains("balance_advised_moves 0\n")
        );
        Ok(())
    })
    .await?;

    // The first plan withdraws that move, and a further one waits for the others.
    cluster.expect("cluster rebalance", "continues with a further plan").await?;
    let output = cluster.expect("cluster rebalance --execute --throttle 5MiB", "Done.").await?;
    ensure!(cluster.client().await?.reassignments().await?.is_empty(), "{output}");
    leaders(&cluster, "t", |ids| ids.ends_with(&[2, 3]) || ids.ends_with(&[3, 3])).await?;
    cluster.expect("cluster rebalance", "Nothing to move").await.map(drop)
}
