//! DeleteRecords hides records at once, and reaches the backup only with what was written before it.

use anyhow::{Context, Result, ensure};
use chronik_client::Client;
use serde_json::Value;
use tempfile::TempDir;

use super::backups::{await_backups, restored};
use super::disks::start_on;
use super::restores::{ALL, write};
use super::{await_recovery_point, expect_records, of_store, start};
use crate::common::cluster::{Cluster, eventually};
use crate::groups::SmallDisk;
use crate::logs::{now_ms, produce, topic};
use crate::transactions::Producer;

/// A cluster with three records in `input`, whose recovery point is held back by an open transaction in `t`. Returns its id, too.
async fn held_back() -> Result<(TempDir, Cluster, Client, String)> {
    let (store, cluster, mut client) = start(1, ALL).await?;
    topic(&mut client, "input", &[]).await?;
    write(&cluster, "input", 0..3).await?;
    let id = await_recovery_point(&store).await?;

    let mut other = Producer::connect(&cluster.running[&1], "other")?;
    other.init(600_000)?;
    other.produce("open")?;
    Ok((store, cluster, client, id))
}

async fn stop_uploads(store: &TempDir, cluster: &Cluster) -> Result<()> {
    await_recovery_point(store).await?;
    cluster.expect("configs alter --cluster --config chronik.tier.upload.interval.ms=3600000", "").await?;
    Ok(())
}

async fn expect_tier_start(cluster: &Cluster, topic: &str, offset: i64) -> Result<()> {
    eventually(async || {
        let status = cluster.expect(&format!("tier status --topic {topic} --json"), "").await?;
        ensure!(serde_json::from_str::<Value>(&status)?[0]["tier_start"] == offset, "{status}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_input_is_restored_until_the_backup_has_its_output() -> Result<()> {
    let (store, old, mut client, id) = held_back().await?;
    produce(&mut client, "t", &[(now_ms(), b"k", Some(b"output"))]).await?;
    ensure!(client.delete_records("input", 0, 2).await? == 2);
    ensure!(client.fetch("input", 0, 1, 1, 100).await.is_err(), "a deleted record is served");
    await_backups(&store, &id, 6).await?;
    expect_records(&mut restored(&store, &id)?.client().await?, "input", 0..3).await?;
    old.expect("tier status", "Deleted records of 1 partition are kept").await?;
    ensure!(of_store(&store, &format!("topics {id}"))?.contains("the deletion of records in topic input"));

    eventually(async || Ok(client.init_transactions("other").await?)).await?;
    expect_tier_start(&old, "input", 2).await?;
    await_backups(&store, &id, 2).await?;
    expect_records(&mut restored(&store, &id)?.client().await?, "input", 2..3).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_without_a_recovery_point_does_not_wait_for_that_of_others() -> Result<()> {
    let (_store, cluster, mut client, _) = held_back().await?;
    client.delete_records("input", 0, 2).await?;
    cluster.expect("topics alter input --config remote.log.copy.disable=true", "").await?;
    expect_tier_start(&cluster, "input", 2).await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_undeleted_topic_neither_shows_deleted_records_nor_reuses_their_offsets() -> Result<()> {
    let (store, cluster, mut client) = start(1, "").await?;
    write(&cluster, "t", 0..2).await?;
    stop_uploads(&store, &cluster).await?;
    write(&cluster, "t", 2..4).await?;
    client.delete_records("t", 0, 4).await?;

    client.delete_topic("t").await?;
    cluster.expect("tier undelete t", "Topic t is back").await?;
    write(&cluster, "t", 4..5).await?;
    expect_records(&mut cluster.client().await?, "t", 4..5).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clean_stop_backs_up_all_deletions() -> Result<()> {
    let (store, mut cluster, mut client) = start(1, "").await?;
    let id = await_recovery_point(&store).await?;
    stop_uploads(&store, &cluster).await?;
    write(&cluster, "t", 0..3).await?;
    client.delete_records("t", 0, 2).await?;

    cluster.running.remove(&1).context("no broker")?.stop()?;
    expect_records(&mut restored(&store, &id)?.client().await?, "t", 2..3).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: run by `cargo xtask test long`"]
async fn a_deletion_frees_a_full_disk_of_a_follower_and_of_the_leader_without_uploads() -> Result<()> {
    let Some(disk) = SmallDisk::mount(32)? else { return Ok(()) };
    let (store, mut cluster, mut client) = start(1, "log.segment.bytes: 1048576").await?;
    let id = await_recovery_point(&store).await?;
    start_on(&mut cluster, 2, &disk)?;
    std::fs::rename(store.path().join(id), store.path().join("away"))?;
    cluster.expect("topics alter t --config min.insync.replicas=2", "").await?;

    let value = vec![7; 1_000_000];
    for replicas in [&[1, 2][..], &[2]] {
        cluster.move_to("t", 0, replicas).await?;
        // More than the disk takes.
        for _ in 0..28 {
            let offset = eventually(async || {
                client = cluster.client().await?;
                produce(&mut client, "t", &[(now_ms(), b"k", Some(&value))]).await
            })
            .await?;
            eventually(async || Ok(cluster.client().await?.delete_records("t", 0, offset).await?)).await?;
        }
    }
    ensure!([1, 2].into_iter().all(|id| cluster.log(id).contains("because disk space is low")));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_records_of_a_deleted_topic_do_not_return_with_a_restore() -> Result<()> {
    let (store, _old, mut client, id) = held_back().await?;
    client.delete_records("input", 0, 2).await?;
    client.delete_topic("input").await?;
    await_backups(&store, &id, 2).await?;

    let new = restored(&store, &id)?;
    new.expect("tier undelete input", "is back").await?;
    expect_records(&mut new.client().await?, "input", 2..3).await
}
