//! The tier with real brokers, and a directory as the store. `cargo xtask tier` has an S3 server and real clients.

pub mod backups;
mod deletions;
mod disks;
mod recipes;
mod released;
mod restores;
mod spared;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use chronik_client::{Acks, BatchBuilder, Client, CommittedOffset, NewRecord, Position, Producer};
use serde_json::Value;
use tempfile::TempDir;

use crate::common::cluster::{Cluster, eventually};
use crate::logs::{now_ms, produce, read};

const TIERED: &str = "--config remote.storage.enable=true --config local.retention.ms=0";

pub fn settings(store: &Path, more: &str) -> String {
    format!(
        "chronik.tier.url: file://{}\nchronik.tier.upload.interval.ms: 200\nlog.retention.check.interval.ms: 100\n\
         offsets.topic.num.partitions: 2\nlog.cleaner.backoff.ms: 100\n{more}",
        store.display()
    )
}

/// A cluster with the topic `t`, whose brokers keep nothing that is in the tier.
async fn start(brokers: u16, more: &str) -> Result<(TempDir, Cluster, Client)> {
    let store = tempfile::tempdir()?;
    let cluster = Cluster::new(brokers, &settings(store.path(), more))?;
    cluster
        .expect(&format!("topics create t --partitions 1 --replication-factor {brokers} {TIERED}"), "t")
        .await?;
    let client = cluster.client().await?;
    Ok((store, cluster, client))
}

/// Writes records with their offsets as values, and waits until only the tier has them.
async fn write_to_tier(client: &mut Client, offsets: std::ops::Range<i64>, first_ms: i64) -> Result<()> {
    for offset in offsets.clone() {
        let value = offset.to_string();
        let write = async || produce(client, "t", &[(first_ms + offset, b"k", Some(value.as_bytes()))]).await;
        ensure!(eventually(write).await? == offset);
    }
    eventually(async || {
        let start = client.local_start("t", 0).await?;
        ensure!(start == offsets.end, "the leader has records from {start} on");
        Ok(())
    })
    .await
}

async fn expect_records(client: &mut Client, topic: &str, offsets: std::ops::Range<i64>) -> Result<()> {
    eventually(async || {
        let start = client.list_offset(topic, 0, Position::Earliest).await?;
        let found = read(client, topic, start).await?.into_iter().map(|record| (record.offset, record.value));
        let expected = offsets.clone().map(|offset| (offset, Some(offset.to_string().into())));
        ensure!(found.clone().eq(expected), "{:?}", Vec::from_iter(found));
        Ok(())
    })
    .await
}

/// The objects with records, ordered by their keys.
fn objects(dir: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<PathBuf> =
        std::fs::read_dir(dir).into_iter().flatten().flatten().map(|it| it.path()).collect();
    paths.sort();
    let below = |path: PathBuf| if path.is_dir() { objects(&path) } else { vec![path] };
    paths.into_iter().flat_map(below).filter(|path| path.iter().any(|part| part == "topics")).collect()
}

async fn expect_objects(store: &TempDir, count: usize) -> Result<()> {
    eventually(async || {
        let found = objects(store.path());
        ensure!(found.len() == count, "{found:?}");
        Ok(())
    })
    .await
}

/// Runs a command that needs no broker.
pub fn of_store(store: &TempDir, command: &str) -> Result<String> {
    let line = format!("tier {command} --url file://{}", store.path().display());
    let output = std::process::Command::new(crate::common::PROGRAM).args(line.split(' ')).output()?;
    Ok(String::from_utf8([output.stdout, output.stderr].concat())?)
}

/// The time, as the tools print it.
fn now_text() -> String {
    jiff::Timestamp::now().strftime("%F %T%.3f").to_string()
}

/// The id of the cluster with the newest backup, and its recovery point.
fn recovery_point(store: &TempDir) -> Result<(String, String)> {
    let clusters: Vec<Value> = serde_json::from_str(&of_store(store, "clusters --json")?)?;
    let newest = clusters.iter().max_by_key(|it| it["last_backup"].as_str()).context("no backup")?;
    let text = |name: &str| newest[name].as_str().map(str::to_owned).with_context(|| newest.to_string());
    Ok((text("cluster")?, text("recovery_point")?))
}

/// Waits until a restore would have all that was written. Returns the id of the running cluster.
pub async fn await_recovery_point(store: &TempDir) -> Result<String> {
    let since = now_text();
    eventually(async || {
        let (id, point) = recovery_point(store)?;
        ensure!(point > since, "the recovery point is {point}");
        Ok(id)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn records_are_read_from_the_tier_by_offset_and_time_until_they_are_deleted() -> Result<()> {
    let (store, cluster, mut client) = start(1, "chronik.tier.grace.period.ms: 0").await?;
    let first_ms = now_ms() - 3_600_000;
    for offsets in [0..10, 10..20, 20..30] {
        write_to_tier(&mut client, offsets, first_ms).await?;
    }
    expect_records(&mut client, "t", 0..30).await?;
    ensure!(client.delete_records("t", 0, 13).await? == 13);
    for (time, offset) in
        [(0, 13), (first_ms + 14, 14), (first_ms + 20, 20), (first_ms + 30, -1), (-3, 29), (-5, 29)]
    {
        let found = client.list_offset("t", 0, Position::Time(time)).await?;
        ensure!(found == offset, "{found} for the time {time}");
    }
    expect_records(&mut client, "t", 13..30).await?;
    cluster.expect("tier status --topic t", "0          13          30").await?;

    cluster.expect("topics alter t --config retention.ms=1000", "t").await?;
    expect_records(&mut client, "t", 30..30).await?;
    expect_objects(&store, 0).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: run by `cargo xtask test long`"]
async fn the_tier_is_turned_off_only_on_purpose_and_a_deleted_topic_comes_back() -> Result<()> {
    let (store, cluster, mut client) = start(1, "").await?;
    write_to_tier(&mut client, 0..5, now_ms() - 1000).await?;
    let off = "topics alter t --config remote.storage.enable=false";
    ensure!(cluster.shell.refusal(off, b"")?.contains("remote.log.delete.on.disable=true"));
    ensure!(
        cluster
            .shell
            .refusal("topics alter t --config cleanup.policy=compact", b"")?
            .contains("cannot be compacted")
    );

    client.delete_topic("t").await?;
    cluster.expect("topics create t --partitions 1", "t").await?;
    cluster.expect("tier status", "DELETED TOPIC").await?;
    ensure!(cluster.shell.refusal("tier undelete t", b"")?.contains("already exists"));
    client.delete_topic("t").await?;
    cluster.expect("tier undelete t", "Topic t is back").await?;
    let mut client = cluster.client().await?;
    write_to_tier(&mut client, 5..8, now_ms() - 1000).await?;
    expect_records(&mut client, "t", 0..8).await?;

    cluster.expect(&format!("{off} --config remote.log.delete.on.disable=true"), "t").await?;
    expect_records(&mut client, "t", 8..8).await?;
    ensure!(!objects(store.path()).is_empty(), "they stay for the grace period");
    cluster.expect("configs alter --cluster --config chronik.tier.grace.period.ms=0", "").await?;
    expect_objects(&store, 0).await?;
    cluster.expect("tier status", "No topic uses the tier").await?;

    cluster.expect("topics alter t --config remote.storage.enable=true", "t").await?;
    write_to_tier(&mut client, 8..9, now_ms() - 1000).await?;
    client.delete_topic("t").await?;
    expect_objects(&store, 0).await?;
    ensure!(cluster.shell.refusal("tier undelete t", b"")?.contains("grace period is over"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_continues_after_the_tier_recognizes_retries_or_waits() -> Result<()> {
    let (store, cluster, mut client) = start(1, "").await?;
    let send = async |client: &mut Client, id: i64| {
        let mut batch = BatchBuilder::new().producer(Producer { id, epoch: 0 }, 0);
        batch.push(NewRecord { timestamp: 1000, key: None, value: None, headers: &[] });
        client.produce("t", 0, Acks::All, batch.build()).await?.context("an offset")
    };
    cluster.expect("topics alter t --config retention.ms=-1", "t").await?;
    for id in 0..1200 {
        ensure!(send(&mut client, id).await? == id);
    }
    write_to_tier(&mut client, 1200..1201, 1000).await?;
    client.delete_topic("t").await?;
    cluster.expect("tier undelete t", "Topic t is back").await?;
    let mut client = cluster.client().await?;
    ensure!(eventually(async || send(&mut client, 0).await).await? == 0);

    write_to_tier(&mut client, 1201..1202, 1000).await?;
    client.delete_topic("t").await?;
    std::fs::remove_file(objects(store.path()).pop().context("an object")?)?;
    cluster.expect("tier undelete t", "Topic t is back").await?;
    cluster.expect("tier status", "is missing").await?;
    let status = cluster.expect("cluster status", "1 waiting for the tier's store: t-0").await?;
    ensure!(!status.contains("all in sync") && status.contains("is missing"), "{status}");
    ensure!(cluster.running[&1].metrics()?.sum("chronik_tier_waiting_partitions", &[]) == 1.0);
    let mut client = cluster.client().await?;
    ensure!(send(&mut client, 0).await.is_err());
    let off =
        "topics alter t --config remote.storage.enable=false --config remote.log.delete.on.disable=true";
    cluster.expect(off, "t").await?;
    ensure!(eventually(async || send(&mut client, 2000).await).await? == 1202);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_continues_without_its_newest_object() -> Result<()> {
    let (store, old, mut client) = start(1, "log.retention.ms: -1").await?;
    write_to_tier(&mut client, 0..1, 1000).await?;
    write_to_tier(&mut client, 1..2, 1000).await?;
    let id = await_recovery_point(&store).await?;
    drop(old);
    std::fs::remove_file(objects(store.path()).pop().context("an object")?)?;
    let new = Cluster::new(1, &settings(store.path(), &format!("chronik.restore.from: \"{id}\"")))?;
    let mut client = new.client().await?;
    write_to_tier(&mut client, 2..3, 1000).await?;
    ensure!(new.log(1).contains("continuing without the state of its producers"));
    ensure!(read(&mut client, "t", 2).await?.len() == 1);
    eventually(async || {
        ensure!(!client.fetch("t", 0, 0, 1, 100).await?.records.is_empty());
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rebuilt_replica_begins_at_the_end_of_the_tier_and_can_lead() -> Result<()> {
    let (_store, mut cluster, mut client) = start(3, "").await?;
    cluster.voters(&[1, 2, 3]).await?;
    write_to_tier(&mut client, 0..20, now_ms() - 1000).await?;
    cluster.expect("topics alter t --config local.retention.ms=-2", "t").await?;
    produce(&mut client, "t", &[(now_ms(), b"k", Some(b"20"))]).await?;
    cluster.expect("tier status --topic t", "0          0           21").await?;
    cluster.kill(3);
    std::fs::remove_dir_all(cluster.dir(3))?;
    cluster.start(3)?;
    cluster.expect("cluster verify --topic t", "1 partition with equal replicas").await?;
    let to_rebuilt = chronik_client::Move { topic: "t".into(), partition: 0, replicas: Some(vec![3]) };
    eventually(async || {
        client.reassign(std::slice::from_ref(&to_rebuilt)).await?;
        ensure!(client.topic("t").await?.partitions[0].replicas == [3]);
        ensure!(client.local_start("t", 0).await? == 21);
        Ok(())
    })
    .await?;
    expect_records(&mut client, "t", 0..21).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: run by `cargo xtask test long`"]
async fn a_new_cluster_has_all_of_the_old_one_and_deletes_none_of_it() -> Result<()> {
    let (store, old, mut client) = start(1, "chronik.tier.all.topics: true\nlog.retention.ms: -1").await?;
    old.expect("topics create keys --partitions 1 --config cleanup.policy=compact", "keys").await?;
    old.shell.output("users set alice", b"secret\n")?;
    for offset in 0..3 {
        let value = offset.to_string();
        produce(&mut client, "keys", &[(now_ms(), value.as_bytes(), Some(value.as_bytes()))]).await?;
    }
    let committed = |offset| CommittedOffset { topic: "t".into(), partition: 0, offset };
    for (group, offset) in [("within", 4), ("beyond", 99)] {
        eventually(async || Ok(client.commit(group, &[committed(offset)]).await?)).await?;
    }
    // Only the old cluster's file says that such old records are kept.
    write_to_tier(&mut client, 0..10, 1000).await?;
    let old_producer = client.init_producer_id().await?;
    let id = await_recovery_point(&store).await?;
    drop(old);
    let before = objects(store.path());

    let more = format!("chronik.restore.from: \"{id}\"\nchronik.tier.grace.period.ms: 0");
    let new = Cluster::new(1, &settings(store.path(), &more))?;
    let mut client = new.client().await?;
    expect_records(&mut client, "keys", 0..3).await?;
    write_to_tier(&mut client, 10..12, now_ms() - 1000).await?;
    expect_records(&mut client, "t", 0..12).await?;
    for (group, offset) in [("within", 4), ("beyond", 10)] {
        let found = eventually(async || Ok(client.committed(group).await?)).await?;
        ensure!(found == [committed(offset)], "{found:?}");
    }
    ensure!(client.init_producer_id().await?.id > old_producer.id + 1000);

    new.expect("tier status", "keys                backup").await?;
    new.expect("users list", "alice").await?;

    // The new cluster's own objects go, and the old one's only after their adoption.
    let own = objects(store.path())
        .into_iter()
        .find(|path| !before.contains(path) && path.to_string_lossy().contains("00010-1"));
    let own = own.context("no new object")?;
    client.delete_records("t", 0, 12).await?;
    eventually(async || Some(()).filter(|()| !own.exists()).context("it is not deleted")).await?;
    ensure!(of_store(&store, &format!("verify {id}"))?.contains("All objects are intact"));
    new.expect(&format!("configs alter --cluster --config chronik.tier.adopted.clusters={id}"), "").await?;
    client.delete_topic("t").await?;
    eventually(async || {
        let left = objects(&store.path().join(&id));
        ensure!(left.is_empty(), "{left:?}");
        Ok(())
    })
    .await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_object_or_a_missing_store_is_named_and_local_work_continues() -> Result<()> {
    let (store, cluster, mut client) = start(1, "").await?;
    write_to_tier(&mut client, 0..1, now_ms() - 1000).await?;
    write_to_tier(&mut client, 1..2, now_ms() - 1000).await?;
    let id = await_recovery_point(&store).await?;
    let first = objects(store.path()).remove(0);
    let mut bytes = std::fs::read(&first)?;
    bytes[7] ^= 1;
    std::fs::write(&first, bytes)?;
    let verified = of_store(&store, &format!("verify {id}"))?;
    ensure!(
        verified.contains("t-0, offsets 0 to 0: the object") && verified.contains("1 problem found"),
        "{verified}"
    );
    ensure!(read(&mut client, "t", 0).await.is_err() && read(&mut client, "t", 1).await?.len() == 1);
    cluster.expect("tier status", "is damaged: a checksum does not match").await?;

    // As if its volume were not mounted.
    let (dir, away) = (store.path().join(&id), store.path().join("away"));
    std::fs::rename(&dir, &away)?;
    ensure!(produce(&mut client, "t", &[(now_ms() - 1000, b"k", Some(b"2"))]).await? == 2);
    cluster.expect("tier status", "it lacks this cluster's objects").await?;
    ensure!(client.local_start("t", 0).await? == 2 && read(&mut client, "t", 2).await?.len() == 1);
    eventually(async || {
        // A request that was under way may have created it again.
        let _ = std::fs::remove_dir_all(&dir);
        Ok(std::fs::rename(&away, &dir)?)
    })
    .await?;
    write_to_tier(&mut client, 3..4, now_ms() - 1000).await?;

    ensure!(read(&mut client, "t", 1).await?.len() == 3);

    let twin = Cluster::new(1, &settings(store.path(), &format!("chronik.cluster.id: \"{id}\"")))?;
    twin.expect("tier status", "Give this cluster another prefix").await.map(drop)
}
