//! Damaged segments are repaired from other replicas.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, ensure};
use chronik_client::{Client, Move, Resource};

use super::{NEVER, flip_at, metric, wait_for_metric};
use crate::common::cluster::{Cluster, eventually};
use crate::logs::{now_ms, produce, read, segment_files, topic};
use crate::transactions::Producer;

const REPAIRED: &str = "chronik_repair_segments_total";
/// Records are soon in segments, and are read from there.
const SETTINGS: &str = "log.retention.check.interval.ms: 200\n\
    log.cleaner.backoff.ms: 100\n\
    log.segment.delete.delay.ms: 0\n\
    transaction.state.log.num.partitions: 1\n\
    chronik.tail.cache.bytes: 1048576";

/// Gives the topic `t` these replicas, and waits until all are in sync, and the first one leads.
async fn assign(cluster: &Cluster, replicas: &[i32]) -> Result<Client> {
    eventually(async || {
        let mut client = cluster.client().await?;
        client.reassign(&[Move { topic: "t".into(), partition: 0, replicas: Some(replicas.into()) }]).await?;
        client.elect_preferred_leaders().await?;
        let found = client.topic("t").await?.partitions.remove(0);
        ensure!(found.leader == Some(replicas[0]) && found.isr.len() == replicas.len(), "{found:?}");
        client.list_offset("t", 0, chronik_client::Position::Latest).await?;
        Ok(client)
    })
    .await
}

/// The segment file of a broker that has this text, and its position.
fn find(cluster: &Cluster, id: u16, text: &str) -> Result<Option<(PathBuf, u64)>> {
    let mut found = None;
    for file in segment_files(&cluster.dir(id))?.into_keys() {
        if let Some(at) = std::fs::read(&file)?.windows(text.len()).position(|it| it == text.as_bytes()) {
            ensure!(found.replace((file, at as u64)).is_none(), "an old file with {text} is still there");
        }
    }
    Ok(found)
}

async fn damage(cluster: &Cluster, id: u16, text: &str) -> Result<PathBuf> {
    eventually(async || find(cluster, id, text)?.context("not in a segment")).await?;
    // Other records take the place of this one in memory.
    cluster.shell.output("topics create filler -p 1 -r 2 -c retention.ms=1 --if-not-exists", b"")?;
    let filler = vec![0; 600_000];
    let record = [(now_ms(), &b"k"[..], Some(&filler[..]))];
    for _ in 0..2 {
        eventually(async || produce(&mut cluster.client().await?, "filler", &record).await).await?;
    }

    // Compaction may have replaced the file meanwhile.
    eventually(async || {
        let (file, at) = find(cluster, id, text)?.context("not in a segment")?;
        flip_at(&file, at).map(|()| file)
    })
    .await
}

/// Stops a broker, damages the records with these texts, and starts it again.
pub fn restart_with_damage(cluster: &mut Cluster, id: u16, texts: &[&str]) -> Result<()> {
    cluster.running.remove(&id).context("not running")?.stop()?;
    for text in texts {
        let (file, at) = find(cluster, id, text)?.context("not in a segment")?;
        flip_at(&file, at)?;
    }
    cluster.start(id)
}

fn wait_for_repairs(cluster: &mut Cluster, id: u16, count: i64) -> Result<()> {
    let broker = cluster.running.get_mut(&id).context("not running")?;
    let repaired = wait_for_metric(broker, REPAIRED, |n| n >= count)
        .and_then(|_| wait_for_metric(broker, "chronik_scrub_damaged_segments", |n| n == 0));
    repaired.map(drop).with_context(|| cluster.log(id))
}

async fn set(client: &mut Client, resource: Resource, name: &str, value: &str) -> Result<()> {
    Ok(client.alter_configs(&resource, &[(name.into(), Some(value.into()))]).await?)
}

/// The first twelve fill more than a segment.
fn value(offset: i64) -> Vec<u8> {
    format!("<{offset}>{}", ".".repeat(if offset < 12 { 100_000 } else { 10 })).into_bytes()
}

async fn append(client: &mut Client, offset: i64) -> Result<()> {
    ensure!(produce(client, "t", &[(now_ms(), b"k", Some(&value(offset)))]).await? == offset);
    Ok(())
}

/// Checks all records, and returns their number.
async fn check(client: &mut Client) -> Result<i64> {
    let records = read(client, "t", 0).await?;
    for (offset, record) in (0..).zip(&records) {
        ensure!(record.offset == offset && record.value == Some(value(offset).into()), "offset {offset}");
    }
    Ok(records.len() as i64)
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_repair_each_other_under_load() -> Result<()> {
    let mut cluster = Cluster::new(2, &format!("{SETTINGS}\n{NEVER}"))?;
    // So the producer fails if a replica leaves the ISR.
    let settings = [("segment.bytes", "1048576"), ("min.insync.replicas", "2")];
    topic(&mut cluster.client().await?, "t", &settings).await?;
    let (mut writer, mut client) = (assign(&cluster, &[1, 2]).await?, cluster.client().await?);
    let done = Arc::new(AtomicBool::new(false));
    let producer = tokio::spawn({
        let done = done.clone();
        async move {
            let mut end = 0;
            while !done.load(Ordering::Relaxed) {
                append(&mut writer, end).await?;
                end += 1;
                tokio::time::sleep(std::time::Duration::from_millis(10)).await;
            }
            anyhow::Ok(end)
        }
    });

    // The consumer finds the damage of the leader, also in its newest segment, and the scrub that of the follower.
    for (id, text) in [(1, "<14>"), (1, "<1>."), (2, "<3>.")] {
        damage(&cluster, id, text).await?;
    }
    check(&mut client).await?;
    wait_for_repairs(&mut cluster, 1, 2)?;
    set(&mut client, Resource::Broker(2), "chronik.scrub.interval.ms", "1000").await?;
    wait_for_repairs(&mut cluster, 2, 1)?;
    let fetched = metric(cluster.running.get_mut(&2).context("2")?, "chronik_repair_fetched_bytes_total")?;
    ensure!(fetched < 450_000, "{fetched} bytes: more than the damaged batch");

    // A whole file is gone.
    std::fs::remove_file(damage(&cluster, 1, "<0>.").await?)?;
    check(&mut client).await?;
    wait_for_repairs(&mut cluster, 1, 3)?;
    done.store(true, Ordering::Relaxed);
    let end = producer.await??;
    for log in [cluster.log(1), cluster.log(2)] {
        ensure!(log.contains("was repaired from broker") && !log.contains("ERROR"), "{log}");
    }

    // Whether or not a checkpoint has the last repair, nothing is missing after a crash.
    cluster.kill(1);
    cluster.start(1)?;
    for replicas in [[2, 1], [1, 2]] {
        ensure!(check(&mut assign(&cluster, &replicas).await?).await? == end);
    }

    // A new follower finds damage.
    damage(&cluster, 1, "<2>.").await?;
    cluster.start(3)?;
    ensure!(check(&mut assign(&cluster, &[3, 1, 2]).await?).await? == end);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_in_all_replicas_is_reported() -> Result<()> {
    let cluster = Cluster::new(2, SETTINGS)?;
    topic(&mut cluster.client().await?, "t", &[]).await?;
    let mut client = assign(&cluster, &[1, 2]).await?;
    for offset in 0..3 {
        append(&mut client, offset).await?;
    }
    for id in [1, 2] {
        damage(&cluster, id, "<1>.").await?;
    }
    let error = read(&mut client, "t", 0).await.err().context("damaged records were served")?;
    ensure!(error.to_string().contains("KAFKA_STORAGE_ERROR"), "{error}");
    ensure!(read(&mut client, "t", 2).await?.len() == 1);
    eventually(async || cluster.log(1).find("continue at offset 2").with_context(|| cluster.log(1))).await?;
    Ok(())
}

/// Only the broker `cleaning` has removed a deleted key and an aborted transaction when broker 1 is damaged at `text`.
async fn repair_after_compaction(cleaning: u16, text: &str) -> Result<()> {
    const RATIO: &str = "log.cleaner.min.cleanable.ratio";
    let mut cluster = Cluster::new(1, &format!("{SETTINGS}\n{RATIO}: 1"))?;
    let mut client = cluster.client().await?;
    topic(&mut client, "t", &[("delete.retention.ms", "0")]).await?;
    let mut transactional = Producer::connect(&cluster.running[&1], "x")?;
    transactional.init(60_000)?;
    produce(&mut client, "t", &[(now_ms(), b"gone", Some(b"<old>")), (now_ms(), b"a", Some(b"<first>"))])
        .await?;
    transactional.produce("<aborted>")?;
    transactional.end(false)?;
    transactional.wait_for_state("CompleteAbort")?;
    produce(&mut client, "t", &[(now_ms(), b"gone", None), (now_ms(), b"b", Some(b"<second>"))]).await?;
    cluster.start(2)?;
    let mut client = assign(&cluster, &[1, 2]).await?;
    cluster.shell.output("topics alter t -c cleanup.policy=compact -c segment.ms=100", b"")?;
    set(&mut client, Resource::Broker(cleaning.into()), RATIO, "0").await?;
    let passes = "chronik_cleaner_passes_total";
    eventually(async || {
        produce(&mut client, "t", &[(now_ms(), b"c", Some(b"<third>"))]).await?;
        // A marker is removed one pass later than a tombstone.
        ensure!(metric(cluster.running.get_mut(&cleaning).context("not running")?, passes)? > 3);
        Ok(())
    })
    .await?;
    set(&mut client, Resource::Broker(cleaning.into()), RATIO, "1").await?;
    eventually(async || find(&cluster, cleaning, "gone")?.is_none().then_some(()).context("not compacted"))
        .await?;

    damage(&cluster, 1, text).await?;
    read(&mut client, "t", 0).await?;
    wait_for_repairs(&mut cluster, 1, 1)?;
    let mut table = BTreeMap::new();
    for record in read(&mut client, "t", 0).await? {
        table.insert(record.key.context("an aborted record is back")?, record.value);
    }
    // The keys of markers begin with a zero.
    let values: Vec<_> =
        table.into_iter().filter(|(key, _)| key[0] != 0).filter_map(|(_, value)| value).collect();
    ensure!(values == ["<first>", "<second>", "<third>"], "{values:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_is_compacted_less_brings_no_deleted_key_back() -> Result<()> {
    repair_after_compaction(1, "<first>").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_is_compacted_more_loses_no_deletion() -> Result<()> {
    repair_after_compaction(2, "<second>").await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: run by `cargo xtask test long`"]
async fn the_last_replica_in_sync_gives_way_if_its_uncommitted_records_are_damaged() -> Result<()> {
    let mut cluster = Cluster::new(2, SETTINGS)?;
    topic(&mut cluster.client().await?, "t", &[("min.insync.replicas", "2")]).await?;
    append(&mut assign(&cluster, &[1, 2]).await?, 0).await?;
    cluster.running.remove(&2).unwrap().stop()?;
    cluster.shell.output("produce --topic t --acks 1", b"uncommitted\n")?;
    cluster.shell.output("produce --topic t --acks 1", b"intact\n")?;
    restart_with_damage(&mut cluster, 1, &["uncommitted"])?;
    cluster.start(2)?;
    let mut client = assign(&cluster, &[1, 2]).await?;
    append(&mut client, 1).await?;
    ensure!(check(&mut client).await? == 2);
    eventually(async || {
        let saved = std::fs::read_dir(cluster.dir(1).join("data/set-aside"))?
            .next()
            .context("nothing is saved")??;
        let content = std::fs::read(saved.path().join(format!("{:020}.log", 2)))?;
        ensure!(String::from_utf8_lossy(&content).contains("intact"));
        Ok(())
    })
    .await
}
