//! The way back after the majority of the voters was lost, as in docs/operate/recovery.md.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Result, ensure};
use chronik_client::Move;

use crate::common::cluster::{Cluster, eventually};
use crate::logs::{now_ms, produce, read, topic};
use crate::tier;
use crate::transactions::{Producer, begin_transaction};

fn data(cluster: &Cluster, id: u16) -> String {
    cluster.dir(id).join("data").display().to_string()
}

/// When each file below a directory was changed.
fn times(dir: &Path) -> Result<BTreeMap<PathBuf, SystemTime>> {
    let mut found = BTreeMap::from([(dir.to_path_buf(), dir.metadata()?.modified()?)]);
    for entry in std::fs::read_dir(dir).into_iter().flatten() {
        found.extend(times(&entry?.path())?);
    }
    Ok(found)
}

/// Waits until these replicas are in sync. Returns the leader epoch.
async fn in_sync(cluster: &Cluster, name: &str, expected: &[i32]) -> Result<i32> {
    eventually(async || {
        let mut found = cluster.client().await?.topic(name).await?.partitions.remove(0);
        found.isr.sort_unstable();
        ensure!(found.isr == expected, "{name}: {found:?}");
        Ok(found.leader_epoch)
    })
    .await
}

/// Creates a topic with one record on these brokers.
async fn create(cluster: &Cluster, name: &str, replicas: &[i32]) -> Result<()> {
    let mut client = cluster.client().await?;
    topic(&mut client, name, &[("min.insync.replicas", "1")]).await?;
    client.reassign(&[Move { topic: name.into(), partition: 0, replicas: Some(replicas.into()) }]).await?;
    in_sync(cluster, name, replicas).await?;
    append(cluster, name, "first").await
}

async fn append(cluster: &Cluster, name: &str, value: &str) -> Result<()> {
    let record = [(now_ms(), &b"k"[..], Some(value.as_bytes()))];
    eventually(async || produce(&mut cluster.client().await?, name, &record).await).await.map(drop)
}

async fn has(cluster: &Cluster, name: &str, expected: &[&str]) -> Result<()> {
    eventually(async || {
        let records = read(&mut cluster.client().await?, name, 0).await?;
        let mut values: Vec<_> = records.into_iter().filter_map(|record| record.value).collect();
        // An append may have been repeated.
        values.dedup();
        ensure!(values == expected, "{name}: {values:?}");
        Ok(())
    })
    .await
}

fn contains(text: Result<String>, words: &str) -> Result<()> {
    let text = text?;
    ensure!(text.contains(words), "no {words:?} in\n{text}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: run by `cargo xtask test long`"]
async fn one_of_three_continues_although_the_others_knew_more() -> Result<()> {
    let mut cluster = Cluster::new(3, "")?;
    cluster.voters(&[1, 2, 3]).await?;
    create(&cluster, "single", &[2]).await?;
    create(&cluster, "orders", &[1, 2, 3]).await?;
    let recover = format!("quorum recover {} --lost 1,2", data(&cluster, 3));
    let execute = format!("{recover} --execute");
    contains(cluster.shell.refusal(&execute, b""), "is running")?;
    cluster.kill(3);
    let epoch = in_sync(&cluster, "orders", &[1, 2]).await?;
    let producer = cluster.client().await?.init_producer_id().await?;
    cluster.running.clear();

    let (shell, before) = (&cluster.shell, times(&cluster.dir(3))?);
    contains(shell.output(&format!("quorum inspect {}", data(&cluster, 3)), b""), "Missing brokers: 1,2")?;
    contains(shell.output(&format!("{execute} {}", data(&cluster, 1)), b""), "No recovery is needed")?;
    contains(shell.refusal(&execute.replace("1,2", "1"), b""), "nothing is known of broker 2")?;
    contains(shell.output(&recover, b""), "single  0          3             all records")?;
    ensure!(times(&cluster.dir(3))? == before, "something was written");

    // An attempt that ends before the snapshot can be repeated, and a complete one is not.
    let obstacle = cluster.dir(3).join("data/metadata/snapshot-obstacle.tmp");
    std::fs::create_dir(&obstacle)?;
    contains(shell.refusal(&execute, b""), "metadata snapshot")?;
    std::fs::remove_dir(obstacle)?;
    contains(shell.output(&execute, b""), "metadata-before-recovery")?;
    contains(shell.output(&execute, b""), "No recovery is needed")?;

    cluster.start(3)?;
    ensure!(in_sync(&cluster, "orders", &[3]).await? > epoch);
    ensure!(cluster.client().await?.init_producer_id().await?.id > producer.id);
    for name in ["orders", "single"] {
        append(&cluster, name, "second").await?;
    }
    has(&cluster, "single", &["second"]).await?;
    for id in [1, 2] {
        let refused = cluster.spawn(id)?.wait_for("/readyz", super::READY).err();
        contains(Ok(format!("{refused:?}")), "must not be used again")?;
        std::fs::remove_dir_all(data(&cluster, id))?;
        cluster.start(id)?;
    }
    cluster.voters(&[1, 2, 3]).await?;
    in_sync(&cluster, "orders", &[1, 2, 3]).await?;
    cluster.kill(3);
    has(&cluster, "orders", &["first", "second"]).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: run by `cargo xtask test long`"]
async fn two_of_five_continue_with_the_records_of_both() -> Result<()> {
    let mut cluster = Cluster::new(5, "")?;
    cluster.voters(&[1, 2, 3, 4, 5]).await?;
    create(&cluster, "both", &[2, 4]).await?;
    create(&cluster, "behind", &[2, 3]).await?;
    cluster.kill(2);
    for (name, left) in [("both", 4), ("behind", 3)] {
        in_sync(&cluster, name, &[left]).await?;
        append(&cluster, name, "second").await?;
    }
    create(&cluster, "late", &[4]).await?;
    cluster.running.clear();

    let (shell, older, newer) = (&cluster.shell, data(&cluster, 2), data(&cluster, 4));
    contains(
        shell.refusal(&format!("quorum recover {older} {newer} --lost 1,3,5"), b""),
        "disk of broker 4",
    )?;
    let report = cluster.dir(4).join("2.json");
    std::fs::write(&report, shell.output(&format!("quorum inspect {older} --json"), b"")?)?;
    let recover = format!("quorum recover {newer} {} --lost 1,3,5 --execute", report.display());
    contains(shell.output(&recover, b""), "behind  0          2             any records from offset")?;
    std::fs::remove_dir_all(data(&cluster, 3))?;
    [4, 2, 3].into_iter().try_for_each(|id| cluster.start(id))?;
    cluster.voters(&[2, 3, 4]).await?;
    in_sync(&cluster, "both", &[2, 4]).await?;
    in_sync(&cluster, "behind", &[2, 3]).await?;
    has(&cluster, "both", &["first", "second"]).await?;
    has(&cluster, "behind", &["first"]).await?;
    has(&cluster, "late", &["first"]).await
}

/// Until three brokers vote, the founder is the only voter. The others follow its log, and have all that their records need.
#[tokio::test(flavor = "multi_thread")]
async fn a_broker_that_has_never_voted_continues_without_the_founder() -> Result<()> {
    let mut cluster = Cluster::new(2, "")?;
    create(&cluster, "early", &[1, 2]).await?;
    cluster.voters(&[1]).await?;
    cluster.running.clear();
    std::fs::remove_dir_all(data(&cluster, 1))?;
    cluster.shell.output(&format!("quorum recover {} --lost 1 --execute", data(&cluster, 2)), b"")?;
    [2, 1].into_iter().try_for_each(|id| cluster.start(id))?;
    in_sync(&cluster, "early", &[1, 2]).await?;
    has(&cluster, "early", &["first"]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_backup_neither_votes_nor_leads_until_it_has_caught_up() -> Result<()> {
    restore_without(&[]).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: run by `cargo xtask test long`"]
async fn a_backup_from_before_the_first_counted_start_is_recognized() -> Result<()> {
    restore_without(&["chronik.starts.json", "wal/chronik.starts.json", "metadata/chronik.starts.json"]).await
}

async fn restore_without(files: &[&str]) -> Result<()> {
    let mut cluster = Cluster::new(3, "")?;
    cluster.voters(&[1, 2, 3]).await?;
    create(&cluster, "single", &[1]).await?;
    create(&cluster, "orders", &[1, 2, 3]).await?;
    cluster.back_up(1)?;
    in_sync(&cluster, "orders", &[1, 2, 3]).await?;
    append(&cluster, "orders", "second").await?;
    cluster.voters(&[1, 2, 3]).await?;
    cluster.running.clear();
    cluster.restore(1)?;
    files.iter().try_for_each(|file| std::fs::remove_file(cluster.dir(1).join("data").join(file)))?;
    let inspect = format!("quorum inspect {} {}", data(&cluster, 1), data(&cluster, 2));
    contains(cluster.shell.output(&inspect, b""), "as in a backup.\nThese disks are not a majority")?;

    let (mut first, second) = (cluster.spawn(1)?, cluster.spawn(2)?);
    first.wait_for("/readyz", "this disk is a backup")?;
    cluster.running.extend([(1, first), (2, second)]);
    cluster.start(3)?;
    in_sync(&cluster, "orders", &[1, 2, 3]).await?;
    has(&cluster, "orders", &["first", "second"]).await?;
    has(&cluster, "single", &["first"]).await?;
    cluster.voters(&[1, 2, 3]).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: run by `cargo xtask test long`"]
async fn a_survivor_that_is_behind_continues_with_what_the_tier_has() -> Result<()> {
    let store = tempfile::tempdir()?;
    let more = "chronik.tier.all.topics: true\nchronik.tier.grace.period.ms: 0";
    let mut cluster = Cluster::new(3, &tier::settings(store.path(), more))?;
    cluster.voters(&[1, 2, 3]).await?;
    for (name, replicas) in [("single", &[2][..]), ("all", &[1, 2, 3]), ("again", &[1, 2, 3])] {
        create(&cluster, name, replicas).await?;
    }
    cluster.shell.output("users set alice", b"secret\n")?;
    tier::await_recovery_point(&store).await?;
    cluster.kill(3);
    in_sync(&cluster, "all", &[1, 2]).await?;
    eventually(async || cluster.shell.output("users set bob", b"secret\n")).await?;
    cluster.expect("users delete alice", "").await?;
    for name in ["single", "all"] {
        append(&cluster, name, "second").await?;
    }
    eventually(async || Ok(cluster.client().await?.delete_topic("again").await?)).await?;
    for name in ["again", "late"] {
        cluster.expect(&format!("topics create {name} --partitions 1 --replication-factor 1"), name).await?;
        append(&cluster, name, "second").await?;
    }
    tier::await_recovery_point(&store).await?;
    cluster.running.clear();

    let recover = format!("quorum recover {} --lost 1,2 --execute", data(&cluster, 3));
    contains(cluster.shell.output(&recover, b""), "If the tier has a newer backup")?;
    cluster.start(3)?;
    for name in ["single", "all", "again", "late"] {
        append(&cluster, name, "third").await?;
    }
    let id = tier::await_recovery_point(&store).await?;
    for (name, skipped) in [("single", 0), ("all", 0), ("again", 1), ("late", 1)] {
        has(&cluster, name, &["first", "second", "third"][skipped..]).await?;
    }
    ensure!(!cluster.expect("users list", "bob").await?.contains("alice"), "a removed user is back");
    contains(tier::of_store(&store, &format!("verify {id}")), "All objects are intact")
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: run by `cargo xtask test long`"]
async fn transactions_continue_although_the_tier_has_newer_epochs_than_the_coordinator() -> Result<()> {
    let store = tempfile::tempdir()?;
    let more = "chronik.tier.all.topics: true\ntransaction.state.log.num.partitions: 1";
    let mut cluster = Cluster::new(3, &tier::settings(store.path(), more))?;
    cluster.voters(&[1, 2, 3]).await?;
    create(&cluster, "t", &[1, 2, 3]).await?;
    let transact = async |cluster: &Cluster| {
        let producer = begin_transaction(cluster, "app", "t").await?;
        eventually(async || Ok(cluster.client().await?.end_transaction("app", producer, true).await?)).await
    };
    // For the survivor, this one is still open.
    begin_transaction(&cluster, "app", "t").await?;
    in_sync(&cluster, "__transaction_state", &[1, 2, 3]).await?;
    cluster.kill(3);
    for _ in 0..4 {
        transact(&cluster).await?;
    }
    tier::await_recovery_point(&store).await?;
    cluster.running.clear();
    cluster.shell.output(&format!("quorum recover {} --lost 1,2 --execute", data(&cluster, 3)), b"")?;
    cluster.start(3)?;
    std::fs::remove_dir_all(data(&cluster, 1))?;
    cluster.start(1)?;
    transact(&cluster).await?;
    cluster.move_to("t", 0, &[3]).await?;
    eventually(async || {
        let seen = Producer::connect(&cluster.running[&3], "reader")?.committed()?;
        ensure!(seen.iter().filter(|value| *value == "app").count() == 5, "{seen:?}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: run by `cargo xtask test long`"]
async fn a_second_recovery_of_the_same_disk_does_not_mix_with_the_first_in_the_tier() -> Result<()> {
    let store = tempfile::tempdir()?;
    let mut cluster = Cluster::new(2, &tier::settings(store.path(), "chronik.tier.all.topics: true"))?;
    create(&cluster, "t", &[1, 2]).await?;
    tier::await_recovery_point(&store).await?;
    cluster.back_up(2)?;
    cluster.running.clear();
    let recover = format!("quorum recover {} --lost 1 --execute", data(&cluster, 2));
    cluster.shell.output(&recover, b"")?;
    cluster.start(2)?;
    append(&cluster, "t", "second").await?;
    tier::await_recovery_point(&store).await?;
    cluster.restore(2)?;
    cluster.shell.output(&recover, b"")?;
    cluster.start(2)?;
    cluster.expect("tier status", "the disks are an old copy").await?;
    has(&cluster, "t", &["first"]).await
}
