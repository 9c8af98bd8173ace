//! The life of a cluster, by the commands of its administrator, while a producer writes.

use anyhow::{Result, ensure};
use chronik_client::CommittedOffset;

use crate::common::cluster::{Cluster, eventually};
use crate::logs::segment_files;
use crate::replication::Numbers;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: run by `cargo xtask test long`"]
async fn one_broker_grows_into_a_cluster_and_is_given_up() -> Result<()> {
    let settings = "offsets.topic.num.partitions: 2\nlog.retention.check.interval.ms: 1000";
    let mut cluster = Cluster::new(1, settings)?;
    cluster.expect("topics create t --partitions 4 --config min.insync.replicas=2", "Created").await?;
    let numbers = Numbers::start(&cluster.shell.server);
    numbers.more_are_written().await?;
    let offsets = [CommittedOffset { topic: "t".into(), partition: 0, offset: 7 }];
    eventually(async || Ok(cluster.client().await?.commit("g", &offsets).await?)).await?;
    ensure!(
        cluster.shell.refusal("topics alter t -r 3", b"")?.contains("cannot have 3 replicas with 1 broker")
    );

    (2..=3).try_for_each(|id| cluster.start(id))?;
    cluster.voters(&[1, 2, 3]).await?;
    cluster.expect("cluster replicate -r 3 --dry-run", "4 partitions to change").await?;
    cluster.expect("topics alter t -r 1", "t has 1 replica already").await?;
    cluster
        .expect("cluster replicate -r 3 --throttle 10MiB", "controller.quorum.bootstrap.servers of broker 1")
        .await?;
    cluster.expect("cluster replicate -r 3", "All topics have at least 3 replicas").await?;
    ensure!(cluster.shell.refusal("cluster decommission 1", b"")?.contains("can hold only 2"));
    // The internal topic has got its replicas by itself, and kept its leader.
    cluster.expect("cluster rebalance --execute", "Nothing to move").await?;

    cluster.start(4)?;
    cluster.expect("cluster cordon 4", "Broker 4 is cordoned").await?;
    cluster.expect("cluster rebalance", "Nothing to move").await?;
    cluster.expect("configs alter --broker 4 --reset cordoned.log.dirs", "").await?;
    let plan = cluster.expect("cluster rebalance", "To execute this plan").await?;
    ensure!(plan.contains("replica-count") && plan.contains("  0 -> "), "{plan}");
    cluster.expect("cluster rebalance --execute --throttle 20MiB", "Nothing to move").await?;
    numbers.more_are_written().await?;

    cluster.expect("cluster decommission 1", "Broker 1 is decommissioned").await?;
    cluster.voters(&[2, 3, 4]).await?;
    let is_empty = async || {
        let files = segment_files(&cluster.dir(1))?;
        ensure!(files.is_empty(), "{files:?}");
        Ok(())
    };
    eventually(is_empty).await?;
    ensure!(cluster.shell.refusal("cluster unregister 1", b"")?.contains("is running"));
    cluster.kill(1);
    cluster.expect("cluster unregister 1", "Broker 1 is unregistered").await?;
    numbers.more_are_written().await?;
    let committed = eventually(async || Ok(cluster.client().await?.committed("g").await?)).await?;
    ensure!(committed == offsets, "{committed:?}");
    numbers.verify().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: run by `cargo xtask test long`"]
async fn a_drained_voter_gets_a_new_disk_and_the_old_one_is_refused() -> Result<()> {
    let mut cluster = Cluster::new(3, "")?;
    let id = cluster.voters(&[1, 2, 3]).await?;
    let other = id % 3 + 1;
    cluster.expect("topics create t -p 3 -r 3 --config min.insync.replicas=2 --if-not-exists", "").await?;
    let numbers = Numbers::start(&cluster.shell.server);
    numbers.more_are_written().await?;
    cluster.expect(&format!("cluster drain {id}"), "is drained").await?;
    let mut ask = |path: String, words| cluster.running.get_mut(&other).unwrap().wait_for(&path, words);
    ask(format!("/v1/brokers/{other}/pre-restart"), "\"blockingCount\":3")?;
    ask(format!("/v1/brokers/{id}/disk-loss-safe"), "\"safe\":true")?;

    cluster.kill(id);
    let [data, old, new] = ["data", "old", "new"].map(|name| cluster.dir(id).join(name));
    std::fs::rename(&data, &old)?;
    cluster.start(id)?;
    cluster.expect("cluster status", "ready,drained").await?;
    cluster.expect(&format!("cluster drain {id} --undo"), "").await?;
    cluster.expect("cluster status", "all in sync").await?;
    cluster.voters(&[1, 2, 3]).await?;

    cluster.kill(id);
    std::fs::rename(&data, &new)?;
    std::fs::rename(&old, &data)?;
    let mut broker = cluster.spawn(id)?;
    broker.wait_exit()?;
    let log = broker.output();
    ensure!(log.contains("was replaced") && log.contains("with an empty data directory"), "{log}");
    std::fs::remove_dir_all(&data)?;
    std::fs::rename(&new, &data)?;
    cluster.start(id)?;

    cluster.expect(&format!("cluster remove-voter {other}"), "can lose 0").await?;
    cluster.voters(&Vec::from_iter((1..=3).filter(|voter| *voter != other))).await?;
    cluster.expect(&format!("cluster add-voter {other}"), "The voters are 1, 2, 3").await?;
    cluster.voters(&[1, 2, 3]).await?;
    // From here on, nothing works without the new disk's vote and replicas.
    cluster.kill(other);
    numbers.more_are_written().await?;
    numbers.verify().await
}
