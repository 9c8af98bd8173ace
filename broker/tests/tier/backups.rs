//! The store stays a true backup when administrators do unusual things.

use anyhow::{Result, ensure};
use chronik_client::{Client, CommittedOffset, Position};

use super::{
    await_recovery_point, expect_records, now_text, objects, of_store, recovery_point, settings, start,
    write_to_tier,
};
use crate::common::cluster::{Cluster, copy_dir, eventually};
use crate::logs::{now_ms, produce, topic};
use crate::transactions::{Producer, begin_transaction};

pub fn restored(store: &tempfile::TempDir, id: &str) -> Result<Cluster> {
    Cluster::new(1, &settings(store.path(), &format!("chronik.restore.from: \"{id}\"")))
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_copy_of_the_disks_changes_nothing_in_the_store() -> Result<()> {
    let (store, mut cluster, mut client) = start(1, "chronik.tier.grace.period.ms: 0").await?;
    write_to_tier(&mut client, 0..2, now_ms() - 1000).await?;
    await_recovery_point(&store).await?;
    cluster.back_up(1)?;
    write_to_tier(&mut cluster.client().await?, 2..5, now_ms() - 1000).await?;
    let id = await_recovery_point(&store).await?;
    cluster.restore(1)?;
    let before = objects(store.path());

    // The metadata passes the offset of the newest backup before the store is first seen.
    let copy = tempfile::tempdir()?;
    let usual = std::mem::replace(&mut cluster.settings, settings(copy.path(), ""));
    cluster.start(1)?;
    let mut client = cluster.client().await?;
    let backups = std::fs::read_dir(store.path().join(&id).join("metadata"))?.flatten();
    let newest =
        backups.filter_map(|it| it.file_name().to_str()?.split('-').next()?.parse::<u64>().ok()).max();
    for number in 0..newest.unwrap() {
        topic(&mut client, &format!("other-{number}"), &[]).await?;
    }
    cluster.kill(1);
    cluster.settings = usual;
    cluster.start(1)?;
    let mut client = cluster.client().await?;
    ensure!(produce(&mut client, "t", &[(now_ms() - 1000, b"k", Some(b"2"))]).await? == 2);
    cluster.expect("tier status", "the disks are an old copy").await?;
    eventually(async || {
        ensure!(cluster.running[&1].metrics()?.sum("chronik_tier_failing", &[]) == 1.0);
        Ok(())
    })
    .await?;
    expect_records(&mut client, "t", 0..3).await?;
    cluster.kill(1);
    ensure!(objects(store.path()) == before);

    // Both ways out, as in the runbook.
    copy_dir(store.path(), copy.path())?;
    std::fs::remove_dir_all(copy.path().join(&id).join("metadata"))?;
    cluster.settings = settings(copy.path(), "chronik.tier.grace.period.ms: 0");
    cluster.start(1)?;
    let mut client = cluster.client().await?;
    write_to_tier(&mut client, 3..4, now_ms() - 1000).await?;
    await_recovery_point(&copy).await?;
    expect_records(&mut client, "t", 0..4).await?;
    ensure!(of_store(&copy, &format!("verify {id}"))?.contains("All objects are intact"));
    let new = restored(&store, &id)?;
    expect_records(&mut new.client().await?, "t", 0..5).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deletion_within_a_batch_survives_a_failover_without_the_store() -> Result<()> {
    let (store, mut cluster, mut client) = start(3, "").await?;
    cluster.voters(&[1, 2, 3]).await?;
    let records = [b"0", b"1"].map(|value| (now_ms() - 1000, &b"k"[..], Some(&value[..])));
    produce(&mut client, "t", &records).await?;
    write_to_tier(&mut client, 2..3, now_ms() - 1000).await?;
    let id = await_recovery_point(&store).await?;
    std::fs::rename(store.path().join(id), store.path().join("away"))?;
    ensure!(client.delete_records("t", 0, 1).await? == 1);
    cluster.kill(client.topic("t").await?.partitions[0].leader.unwrap().try_into()?);
    let start =
        eventually(async || Ok(cluster.client().await?.list_offset("t", 0, Position::Earliest).await?))
            .await?;
    ensure!(start == 1, "{start}");
    Ok(())
}

pub async fn commit(client: &mut Client, topic: &str, offset: i64) -> Result<()> {
    let offsets = [CommittedOffset { topic: topic.into(), partition: 0, offset }];
    eventually(async || Ok(client.commit("g", &offsets).await?)).await
}

pub async fn expect_committed(cluster: &Cluster, offset: i64) -> Result<()> {
    let found = eventually(async || Ok(cluster.client().await?.committed("g").await?)).await?;
    ensure!(found.iter().map(|it| it.offset).eq([offset]), "{found:?}");
    Ok(())
}

/// Waits until the controller has written this many more backups.
pub async fn await_backups(store: &tempfile::TempDir, id: &str, count: usize) -> Result<()> {
    let names = || -> Result<Vec<_>> {
        Ok(std::fs::read_dir(store.path().join(id).join("metadata"))?
            .flatten()
            .map(|it| it.file_name())
            .collect())
    };
    let before = names()?;
    eventually(async || {
        ensure!(names()?.iter().filter(|name| !before.contains(name)).count() >= count);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_offset_is_not_ahead_of_the_output_of_its_application() -> Result<()> {
    let (store, mut old, mut client) =
        start(1, "chronik.tier.all.topics: true\ntransaction.state.log.num.partitions: 1").await?;
    topic(&mut client, "input", &[]).await?;
    produce(&mut client, "input", &[(now_ms(), b"k", Some(b"0"))]).await?;
    commit(&mut client, "input", 0).await?;
    let id = await_recovery_point(&store).await?;
    // Another application's transaction holds back the upload of the output.
    let mut other = Producer::connect(&old.running[&1], "other")?;
    other.init(600_000)?;
    other.produce("open")?;
    produce(&mut client, "t", &[(now_ms(), b"k", Some(b"output"))]).await?;
    commit(&mut client, "input", 1).await?;
    await_backups(&store, &id, 6).await?;
    old.kill(1);
    let copy = tempfile::tempdir()?;
    copy_dir(store.path(), copy.path())?;
    expect_committed(&restored(&copy, &id)?, 0).await?;

    old.start(1)?;
    eventually(async || Ok(old.client().await?.init_transactions("other").await?)).await?;
    await_recovery_point(&store).await?;
    drop(old);
    expect_committed(&restored(&store, &id)?, 1).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: run by `cargo xtask test long`"]
async fn a_broker_with_other_settings_is_named_and_drops_no_backup() -> Result<()> {
    let (store, mut old, mut client) = start(2, "chronik.tier.all.topics: true").await?;
    topic(&mut client, "keys", &[("cleanup.policy", "compact")]).await?;
    eventually(async || produce(&mut client, "keys", &[(now_ms(), b"k", Some(b"0"))]).await).await?;
    commit(&mut client, "keys", 1).await?;
    let id = await_recovery_point(&store).await?;
    for (settings, why) in [
        (settings(store.path(), ""), "broker 2 does not upload the topic keys"),
        (String::new(), "broker 2 has no chronik.tier.url"),
    ] {
        old.kill(2);
        old.settings = settings;
        old.start(2)?;
        for (topic, partition) in [("keys", 0), ("__consumer_offsets", 0), ("__consumer_offsets", 1)] {
            old.move_to(topic, partition, &[2, 1]).await?;
        }
        let since = now_text();
        old.expect("tier status", why).await?;
        await_backups(&store, &id, 3).await?;
        ensure!(recovery_point(&store)?.1 <= since, "the recovery point has advanced");
    }
    drop(old);
    let new = restored(&store, &id)?;
    expect_records(&mut new.client().await?, "keys", 0..1).await?;
    expect_committed(&new, 1).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: run by `cargo xtask test long`"]
async fn a_replica_that_begins_within_an_aborted_transaction_passes_its_outcome_on() -> Result<()> {
    let (_store, mut cluster, _) = start(3, "transaction.state.log.num.partitions: 1").await?;
    cluster.voters(&[1, 2, 3]).await?;
    let unclean = "--config unclean.leader.election.enable=true --config min.insync.replicas=1";
    cluster.expect(&format!("topics alter t {unclean} --config local.retention.ms=-2"), "t").await?;
    cluster.start(4)?;
    cluster.move_to("t", 0, &[1, 4]).await?;
    let mut open = Vec::new();
    for id in ["aborted", "committed", "open"] {
        open.push(begin_transaction(&cluster, id, "t").await?);
    }
    cluster.move_to("__transaction_state", 0, &[1, 2, 3]).await?;
    cluster.kill(4);
    eventually(async || Ok(cluster.client().await?.end_transaction("aborted", open[0], false).await?))
        .await?;
    cluster.expect("tier status --topic t", "0          0           1").await?;
    // Afterwards the marker is in a segment, and only the index of aborted transactions knows of it.
    cluster.running.remove(&1).unwrap().stop()?;
    cluster.start(1)?;
    let to_new = [chronik_client::Move { topic: "t".into(), partition: 0, replicas: Some(vec![3, 4]) }];
    eventually(async || {
        let mut client = cluster.client().await?;
        client.reassign(&to_new).await?;
        ensure!(client.topic("t").await?.partitions[0].replicas == [3, 4]);
        Ok(client.end_transaction("committed", open[1], true).await?)
    })
    .await?;
    cluster.expect("tier status --topic t", "0          0           2").await?;
    cluster.kill(3);
    cluster.start(4)?;
    let seen = eventually(async || {
        let seen = Producer::connect(&cluster.running[&4], "reader")?.committed()?;
        ensure!(seen.iter().any(|value| value == "committed"), "{seen:?}");
        Ok(seen)
    });
    assert_eq!(seen.await?, ["committed"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn positions_that_fill_several_objects_wait_for_the_records_only_once() -> Result<()> {
    // Objects have a megabyte.
    let more = "chronik.tier.memory.bytes: 8388608\ntransaction.state.log.num.partitions: 1";
    let (store, old, mut client) = start(1, more).await?;
    commit(&mut client, "t", 0).await?;
    let id = await_recovery_point(&store).await?;
    let before = objects(store.path()).len();
    let first = begin_transaction(&old, "first", "t").await?;
    let group = "g".repeat(30_000);
    let offsets = |offset| [CommittedOffset { topic: "t".into(), partition: 0, offset }];
    client.commit(&group, &offsets(0)).await?;
    let await_objects = async |count: usize| {
        eventually(async || {
            ensure!(objects(store.path()).len() >= before + count);
            Ok(())
        })
        .await
    };
    // This one waits for the first transaction, and all later ones for the second.
    await_objects(1).await?;
    await_backups(&store, &id, 3).await?;
    for _ in 0..150 {
        client.commit(&group, &offsets(1)).await?;
    }
    let second = begin_transaction(&old, "second", "t").await?;
    client.end_transaction("first", first, true).await?;
    await_objects(6).await?;
    client.commit(&group, &offsets(2)).await?;
    client.end_transaction("second", second, true).await?;
    await_recovery_point(&store).await?;
    drop(old);
    let new = restored(&store, &id)?;
    ensure!(eventually(async || Ok(new.client().await?.committed(&group).await?)).await? == offsets(2));
    Ok(())
}
