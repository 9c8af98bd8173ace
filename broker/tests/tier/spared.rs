//! A restore to an earlier time shows what it undoes, and keeps retention and compaction from repeating it.

use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use chronik_client::{Acks, BatchBuilder, NewRecord};
use tempfile::TempDir;

use super::backups::await_backups;
use super::disks::start_on;
use super::restores::{ALL, restored_with, write};
use super::{await_recovery_point, expect_records, now_text, objects, of_store, start};
use crate::acls::AUTHORIZER;
use crate::common::cluster::{Cluster, eventually};
use crate::groups::SmallDisk;
use crate::logs::{now_ms, produce, read, topic};

/// The restored cluster's defaults, with which all records expire and are compacted at once.
const IMMEDIATE_CLEANUP: &str = "log.retention.ms: 1\nlog.cleaner.max.compaction.lag.ms: 100";

/// Creates a plain topic, and a compacted one whose two records have the same key.
async fn add_topics(cluster: &Cluster, plain: &str, compacted: &str) -> Result<()> {
    let mut client = cluster.client().await?;
    topic(&mut client, plain, &[]).await?;
    write(cluster, plain, 0..2).await?;
    topic(&mut client, compacted, &[("cleanup.policy", "compact")]).await?;
    for value in [b"0", b"1"] {
        produce(&mut client, compacted, &[(now_ms(), b"k", Some(value))]).await?;
    }
    Ok(())
}

async fn expect_cleaned(cluster: &Cluster, plain: &str, compacted: &str) -> Result<()> {
    let mut client = cluster.client().await?;
    expect_records(&mut client, plain, 2..2).await?;
    expect_records(&mut client, compacted, 1..2).await
}

/// New topics show that retention and compaction have had their chance.
async fn expect_spared(cluster: &Cluster, new_topics: [&str; 2]) -> Result<()> {
    add_topics(cluster, new_topics[0], new_topics[1]).await?;
    expect_cleaned(cluster, new_topics[0], new_topics[1]).await?;
    for name in ["plain", "keys"] {
        expect_records(&mut cluster.client().await?, name, 0..2).await?;
    }
    cluster.expect("tier status", "spare the restored records until 2").await.map(drop)
}

async fn restored_to_a_time(settings: &str) -> Result<(TempDir, Cluster)> {
    let (store, old, _) = start(1, ALL).await?;
    add_topics(&old, "plain", "keys").await?;
    let id = await_recovery_point(&store).await?;
    drop(old);
    let new = restored_with(
        &store,
        &id,
        &format!("{IMMEDIATE_CLEANUP}\n{settings}\nchronik.restore.at: {}", now_text()),
    )?;
    Ok((store, new))
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_records_are_spared_over_a_restart_until_cleanup_is_resumed() -> Result<()> {
    let (_store, mut new) = restored_to_a_time(ALL).await?;
    expect_spared(&new, ["a", "b"]).await?;
    new.kill(1);
    new.start(1)?;
    expect_spared(&new, ["c", "d"]).await?;

    new.expect("tier resume-cleanup", "now apply to the restored records").await?;
    expect_cleaned(&new, "plain", "keys").await?;
    new.expect("tier resume-cleanup", "are not paused").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_records_are_spared_over_another_restore_until_the_grace_period_is_over() -> Result<()> {
    let (store, second) = restored_to_a_time(ALL).await?;
    let id = await_recovery_point(&store).await?;
    drop(second);
    let third = restored_with(&store, &id, ALL)?;
    expect_spared(&third, ["a", "b"]).await?;

    third.expect("configs alter --cluster --config chronik.tier.grace.period.ms=0", "").await?;
    expect_cleaned(&third, "plain", "keys").await
}

#[tokio::test(flavor = "multi_thread")]
async fn topics_that_are_undeleted_during_the_pause_are_spared() -> Result<()> {
    let (store, old, mut client) = start(1, ALL).await?;
    add_topics(&old, "plain", "keys").await?;
    let id = await_recovery_point(&store).await?;
    client.delete_topic("plain").await?;
    await_backups(&store, &id, 2).await?;
    drop(old);

    // One topic was deleted before the restore, and one is deleted after it.
    let settings = format!("{IMMEDIATE_CLEANUP}\n{ALL}\nchronik.restore.at: {}", now_text());
    let new = restored_with(&store, &id, &settings)?;
    new.client().await?.delete_topic("keys").await?;
    for name in ["plain", "keys"] {
        new.expect(&format!("tier undelete {name}"), "is back").await?;
    }
    expect_spared(&new, ["a", "b"]).await?;

    new.expect("tier resume-cleanup", "now apply to the restored records").await?;
    expect_cleaned(&new, "plain", "keys").await
}

/// Without the state of the producers in that object, a retry would be written twice.
#[tokio::test(flavor = "multi_thread")]
async fn an_undeleted_topic_waits_for_an_object_that_the_restored_cluster_has_uploaded() -> Result<()> {
    let (store, new) = restored_to_a_time(ALL).await?;
    write(&new, "plain", 2..3).await?;
    await_recovery_point(&store).await?;
    new.client().await?.delete_topic("plain").await?;

    let mut newest = objects(store.path());
    newest.retain(|path| path.to_string_lossy().contains(&format!("/{:020}-3-", 2)));
    ensure!(!newest.is_empty());
    newest.iter().try_for_each(std::fs::remove_file)?;

    new.expect("tier undelete plain", "is back").await?;
    new.expect("tier status", "cannot continue plain-0 at the tier's end").await?;
    ensure!(!new.log(1).contains("continuing without the state of its producers"));
    Ok(())
}

/// Moves a topic of a restored cluster to a small disk, and writes to it until that is full. The restored records must stay
/// until an administrator ends the pause, which frees the space.
async fn fill_disk_during_the_pause(topic: &str, setting: &str) -> Result<()> {
    let Some(disk) = SmallDisk::mount(32)? else { return Ok(()) };
    let (_store, mut new) = restored_to_a_time(&format!("{ALL}\nlog.segment.bytes: 1048576")).await?;
    new.expect("tier status", "Its objects are copied").await?;
    start_on(&mut new, 2, &disk)?;
    new.move_to(topic, 0, &[2]).await?;
    new.expect(&format!("topics alter {topic} --config {setting}"), "").await?;

    let (mut client, value) = (new.client().await?, vec![7; 500_000]);
    eventually(async || {
        // More than the disk takes.
        for _ in 0..70 {
            let sent = client.produce(topic, 0, Acks::All, batch_with(&value)).await;
            if sent.is_err() {
                ensure!(new.log(2).contains("are still paused for the restored records"), "{sent:?}");
                return Ok(());
            }
        }
        bail!("the disk does not fill");
    })
    .await?;
    ensure!(read(&mut client, topic, 0).await?.first().is_some_and(|record| record.offset == 0));

    new.expect("tier resume-cleanup", "now apply to the restored records").await?;
    for _ in 0..70 {
        eventually(async || Ok(client.produce(topic, 0, Acks::All, batch_with(&value)).await?)).await?;
    }
    Ok(())
}

fn batch_with(value: &[u8]) -> Bytes {
    let mut batch = BatchBuilder::new();
    batch.push(NewRecord { timestamp: now_ms(), key: Some(b"k"), value: Some(value), headers: &[] });
    batch.build()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_does_not_end_the_pause_of_compaction() -> Result<()> {
    fill_disk_during_the_pause("keys", "cleanup.policy=compact").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_does_not_end_the_pause_of_retention() -> Result<()> {
    fill_disk_during_the_pause("plain", "remote.log.copy.disable=true").await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_preview_names_what_a_restore_undoes() -> Result<()> {
    let (store, old, mut client) = start(1, &format!("{AUTHORIZER}super.users: User:ANONYMOUS")).await?;
    topic(&mut client, "gone", &[]).await?;
    write(&old, "t", 0..1).await?;
    old.expect("acls add --user eve --topic t --operation read", "").await?;
    old.shell.output("users set eve", b"first")?;
    let (id, at) = (await_recovery_point(&store).await?, now_ms());

    client.delete_records("t", 0, 1).await?;
    client.delete_topic("gone").await?;
    old.expect("topics alter t --config retention.ms=-1", "").await?;
    old.expect("acls remove --user eve --topic t", "").await?;
    old.shell.output("users set eve", b"second")?;
    await_recovery_point(&store).await?;

    let preview = of_store(&store, &format!("topics {id} --at {at}"))?;
    let expected = "A restore undoes:
- the change of retention.ms in topic t
- the deletion of records in topic t
- the deletion of topic gone
- the change of the password of eve
- the deletion of ACLs of User:eve
";
    ensure!(preview.ends_with(expected), "{preview}");
    Ok(())
}
