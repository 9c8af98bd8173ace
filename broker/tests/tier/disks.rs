//! The tier makes up for disks that are full or damaged.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use chronik_client::{Client, Position};

use super::backups::restored;
use super::{await_recovery_point, of_store, settings, start};
use crate::common::cluster::{Cluster, eventually};
use crate::groups::SmallDisk;
use crate::logs::{now_ms, produce, read, topic};
use crate::scrub::repair::restart_with_damage;

/// Starts a broker whose segments are on a small disk.
pub fn start_on(cluster: &mut Cluster, id: u16, disk: &SmallDisk) -> Result<()> {
    let dir = cluster.dir(id);
    std::fs::create_dir(&dir)?;
    std::os::unix::fs::symlink(disk.0.path(), dir.join("data"))?;
    cluster.settings += &format!(
        "\nchronik.disk.reserve.bytes: 8388608\nchronik.wal.dir: {0}/wal\nchronik.metadata.dir: {0}/metadata",
        dir.display()
    );
    cluster.start(id)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: run by `cargo xtask test long`"]
async fn a_full_disk_gives_up_uploaded_segments_as_a_follower_and_as_the_leader() -> Result<()> {
    let Some(disk) = SmallDisk::mount(32)? else { return Ok(()) };
    let store = tempfile::tempdir()?;
    let mut cluster = Cluster::new(1, &settings(store.path(), "chronik.tier.all.topics: true\n"))?;
    start_on(&mut cluster, 2, &disk)?;
    topic(&mut cluster.client().await?, "t", &[("min.insync.replicas", "2")]).await?;
    let value = vec![7; 500_000];
    for replicas in [&[1, 2][..], &[2]] {
        cluster.move_to("t", 0, replicas).await?;
        let mut client = cluster.client().await?;
        for _ in 0..70 {
            eventually(async || produce(&mut client, "t", &[(now_ms(), b"k", Some(&value))]).await).await?;
        }
        ensure!((client.local_start("t", 0).await? > 0) == (replicas[0] == 2), "only the small disk deletes");
    }
    let records = read(&mut cluster.client().await?, "t", 0).await?;
    ensure!(records.len() >= 140 && records.iter().map(|it| it.offset).eq(0..records.len() as i64));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_move_copies_all_records_if_the_store_is_lost() -> Result<()> {
    let store = tempfile::tempdir()?;
    let mut cluster = Cluster::new(2, &settings(store.path(), ""))?;
    cluster.expect("topics create t -p 1 -r 1 --config remote.storage.enable=true", "t").await?;
    cluster.move_to("t", 0, &[2]).await?;
    let mut client = cluster.client().await?;
    for _ in 0..3 {
        eventually(async || produce(&mut client, "t", &[(now_ms(), b"k", Some(b"v"))]).await).await?;
    }
    await_recovery_point(&store).await?;
    (1..=2).for_each(|id| cluster.kill(id));
    std::fs::remove_dir_all(store.path())?;
    std::fs::create_dir(store.path())?;
    (1..=2).try_for_each(|id| cluster.start(id))?;
    cluster.move_to("t", 0, &[1]).await?;
    let mut client = cluster.client().await?;
    ensure!(eventually(async || read(&mut client, "t", 0).await).await?.len() >= 3);
    ensure!(client.local_start("t", 0).await? == 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: run by `cargo xtask test long`"]
async fn damage_is_repaired_from_the_tier_or_left_out_once_it_is_accepted() -> Result<()> {
    let (store, mut cluster, mut client) = start(1, "chronik.tier.all.topics: true").await?;
    for (name, policy) in [("plain", "delete"), ("keys", "compact"), ("both", "delete")] {
        topic(&mut client, name, &[("cleanup.policy", policy)]).await?;
        for n in 0..5 {
            if (name, n) == ("both", 2) {
                await_recovery_point(&store).await?;
                cluster.expect("topics alter both --config remote.log.copy.disable=true", "").await?;
            }
            produce(&mut client, name, &[(now_ms(), &[n], Some(format!("{name}-{n}").as_bytes()))]).await?;
        }
    }
    restart_with_damage(&mut cluster, 1, &["plain-2", "keys-2", "both-1", "both-3"])?;
    cluster.expect("topics alter both --reset remote.log.copy.disable", "").await?;
    let mut client = cluster.client().await?;
    for name in ["plain", "keys"] {
        ensure!(eventually(async || read(&mut client, name, 0).await).await?.len() == 5);
    }
    eventually(async || cluster.log(1).find("repaired from the tier").context("no repair")).await?;
    // Its segment cannot be repaired, since the tier lacks the other record.
    eventually(async || {
        ensure!(!client.fetch("both", 0, 1, 1, 100).await?.records.is_empty());
        Ok(())
    })
    .await?;
    eventually(async || {
        cluster.expect("tier status", "both-0 has damaged records at the offsets 3 to 3").await
    })
    .await?;
    ensure!(client.fetch("both", 0, 3, 1, 5000).await.is_err(), "a consumer must notice the loss");
    cluster.expect("tier accept-loss both --partition 0", "This loss is accepted").await?;
    let id = await_recovery_point(&store).await?;
    drop(cluster);
    ensure!(
        of_store(&store, &format!("verify {id}"))?
            .contains("both-0, offsets 3 to 3: no object contains these offsets")
    );
    let new = restored(&store, &id)?;
    let records = eventually(async || read(&mut new.client().await?, "both", 0).await).await?;
    ensure!(records.iter().map(|it| it.offset).eq([0, 1, 2, 4]));
    new.expect("tier status", "both-0 lacks records within the offsets 3 to 3").await.map(drop)
}

/// Gives the topic `t` five records that are not uploaded, damages the third, and lets uploads begin.
async fn damage_before_upload(cluster: &mut Cluster, first_ms: i64) -> Result<Client> {
    let mut client = cluster.client().await?;
    topic(&mut client, "t", &[("remote.log.copy.disable", "true")]).await?;
    for n in 0..5 {
        produce(&mut client, "t", &[(first_ms + n, b"k", Some(format!("value-{n}").as_bytes()))]).await?;
    }
    restart_with_damage(cluster, 1, &["value-2"])?;
    cluster
        .expect("topics alter t --reset remote.log.copy.disable --config local.retention.ms=0", "")
        .await?;
    cluster.client().await
}

async fn until_local_start(client: &mut Client, offset: i64) -> Result<()> {
    eventually(async || {
        let start = client.local_start("t", 0).await?;
        ensure!(start >= offset, "the leader has records from {start} on");
        Ok(())
    })
    .await
}

/// Accepts the loss of the third record, and checks that consumers skip it and that its segment is kept.
async fn accept_loss(cluster: &Cluster, client: &mut Client) -> Result<()> {
    cluster.expect("tier accept-loss t --partition 0", "within the offsets 2 to 2").await?;
    cluster.expect("tier accept-loss t --partition 0", "t-0 has no loss to accept").await?;
    let offsets = async |client: &mut Client| -> Result<Vec<i64>> {
        Ok(read(client, "t", 0).await?.iter().map(|record| record.offset).take(4).collect())
    };
    ensure!(offsets(client).await? == [0, 1, 3, 4]);
    until_local_start(client, 5).await?;
    ensure!(offsets(client).await? == [0, 1, 3, 4]);

    let log = cluster.log(1);
    let (_, rest) = log.split_once("The damaged segment is kept as ").context("no segment is kept")?;
    let kept = PathBuf::from(rest.split_whitespace().next().unwrap_or_default());
    ensure!(std::fs::read(kept)?.windows(7).any(|bytes| bytes == b"value-3"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn uploads_and_consumers_stop_at_a_damaged_record_until_its_loss_is_accepted() -> Result<()> {
    let store = tempfile::tempdir()?;
    let mut cluster = Cluster::new(1, &settings(store.path(), "chronik.tier.all.topics: true"))?;
    let mut client = damage_before_upload(&mut cluster, now_ms()).await?;

    let advice = "accept the loss with `chronik tier accept-loss t --partition 0`";
    eventually(async || cluster.expect("tier status", advice).await).await?;
    ensure!(cluster.log(1).contains(advice));
    ensure!(client.fetch("t", 0, 2, 1, 5000).await.is_err() && client.local_start("t", 0).await? == 0);
    accept_loss(&cluster, &mut client).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_that_fills_lets_uploads_pass_a_damaged_record_but_not_consumers() -> Result<()> {
    let Some(disk) = SmallDisk::mount(32)? else { return Ok(()) };
    let store = tempfile::tempdir()?;
    let mut cluster = Cluster::new(0, &settings(store.path(), "chronik.tier.all.topics: true\n"))?;
    start_on(&mut cluster, 1, &disk)?;
    let first_ms = now_ms();
    let mut client = damage_before_upload(&mut cluster, first_ms).await?;

    let value = vec![7; 500_000];
    for _ in 0..70 {
        eventually(async || produce(&mut client, "t", &[(now_ms(), b"k", Some(&value))]).await).await?;
    }
    until_local_start(&mut client, 5).await?;
    ensure!(client.fetch("t", 0, 2, 1, 5000).await.is_err(), "a consumer must notice the loss");
    client.set_retry_limit(std::time::Duration::ZERO);
    ensure!(client.list_offset("t", 0, Position::Time(first_ms + 2)).await.is_err());
    cluster.expect("tier status", "Consumers stop there until you accept the loss").await?;
    accept_loss(&cluster, &mut cluster.client().await?).await
}
