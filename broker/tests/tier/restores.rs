//! What a restore brings back: of which time, of which cluster, and what becomes of the source's objects.

use anyhow::{Context, Result, ensure};
use chronik_client::batches;
use serde_json::Value;
use tempfile::TempDir;

use super::backups::{await_backups, commit, expect_committed, restored};
use super::{
    await_recovery_point, expect_records, now_text, objects, of_store, recovery_point, settings, start,
    write_to_tier,
};
use crate::common::cluster::{Cluster, eventually};
use crate::logs::{now_ms, produce, read, topic};
use crate::transactions::begin_transaction;

pub const ALL: &str = "chronik.tier.all.topics: true\ntransaction.state.log.num.partitions: 1";

pub fn restored_with(store: &TempDir, id: &str, more: &str) -> Result<Cluster> {
    Cluster::new(1, &settings(store.path(), &format!("chronik.restore.from: \"{id}\"\n{more}")))
}

fn expect_refusal(store: &TempDir, id: &str, more: &str, words: &str) -> Result<()> {
    let error = format!("{:#}", restored_with(store, id, more).err().context("it has started")?);
    ensure!(error.contains(words), "{error}");
    Ok(())
}

pub async fn write(cluster: &Cluster, topic: &str, offsets: std::ops::Range<i64>) -> Result<()> {
    let mut client = cluster.client().await?;
    for value in offsets.map(|offset| offset.to_string().into_bytes()) {
        eventually(async || produce(&mut client, topic, &[(now_ms(), &value, Some(&value))]).await).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: run by `cargo xtask test long`"]
async fn a_restore_to_an_earlier_time_undoes_a_deletion_and_outlives_its_source() -> Result<()> {
    let (store, old, mut client) = start(1, ALL).await?;
    topic(&mut client, "keys", &[("cleanup.policy", "compact")]).await?;
    write(&old, "keys", 0..2).await?;
    for offsets in [0..2, 2..4] {
        write_to_tier(&mut client, offsets, now_ms() - 1000).await?;
    }
    let (id, at) = (await_recovery_point(&store).await?, now_text());
    client.delete_records("t", 0, 4).await?;
    client.delete_topic("keys").await?;
    await_backups(&store, &id, 11).await?;
    expect_refusal(
        &store,
        &id,
        "chronik.restore.at: 2020-01-01",
        "no backup at or before 2020-01-01 00:00:00.000, only from",
    )?;
    expect_refusal(&store, &id, "chronik.restore.at: 2999-01-01", "in the future")?;

    let new =
        restored_with(&store, &id, &format!("chronik.restore.at: {at}\nchronik.tier.grace.period.ms: 0"))?;
    new.expect("tier status", "Its objects are copied").await?;
    drop(old);
    std::fs::remove_dir_all(store.path().join(id))?;
    let mut client = new.client().await?;
    write_to_tier(&mut client, 4..5, now_ms() - 1000).await?;
    expect_records(&mut client, "t", 0..5).await?;
    let id = await_recovery_point(&store).await?;
    ensure!(of_store(&store, &format!("verify {id}"))?.contains("All objects are intact"));
    let third = restored(&store, &id)?;
    expect_records(&mut third.client().await?, "t", 0..5).await?;
    expect_records(&mut third.client().await?, "keys", 0..2).await?;

    client.delete_records("t", 0, 4).await?;
    let copies = store.path().join(id).join("copies");
    eventually(async || objects(&copies).is_empty().then_some(()).context("the copies stay")).await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_object_that_is_missing_during_the_copy_is_named_and_copied_when_it_is_back() -> Result<()> {
    let (store, old, mut client) = start(1, "").await?;
    for offsets in [0..1, 1..2] {
        write_to_tier(&mut client, offsets, now_ms() - 1000).await?;
    }
    let id = await_recovery_point(&store).await?;
    drop(old);
    let (originals, away) = (objects(store.path()), store.path().join("away"));
    std::fs::rename(&originals[0], &away)?;
    let new = restored_with(&store, &id, &format!("chronik.restore.at: {}", now_text()))?;
    let status = new.expect("tier status", "delete the records before offset 1").await?;
    ensure!(status.contains("still needed for 1 partition"), "{status}");
    std::fs::remove_file(&originals[1])?;
    ensure!(eventually(async || read(&mut new.client().await?, "t", 1).await).await?.len() == 1);
    std::fs::rename(away, &originals[0])?;
    new.expect("tier status", "Its objects are copied").await?;
    expect_records(&mut new.client().await?, "t", 0..2).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_was_restored_under_the_same_name_needs_a_choice() -> Result<()> {
    let (store, old, _) = start(1, "").await?;
    write(&old, "t", 0..1).await?;
    let first = await_recovery_point(&store).await?;
    drop(old);
    let mut last = first.clone();
    for (choice, end) in [("ask", 1), ("Newest", 2)] {
        let next = restored_with(
            &store,
            &first,
            &format!("chronik.restore.name: shop/main\nchronik.restore.choice: {choice}"),
        )?;
        write(&next, "t", end..end + 1).await?;
        expect_records(&mut next.client().await?, "t", 0..end + 1).await?;
        let source = std::mem::replace(&mut last, await_recovery_point(&store).await?);
        ensure!(of_store(&store, "clusters")?.contains(&format!("{source}  shop/main")));
    }
    expect_refusal(
        &store,
        &first,
        "chronik.restore.name: shop/main",
        &format!("continued as cluster {last}"),
    )?;
    for more in
        ["chronik.restore.name: shop/drill", "chronik.restore.name: shop/main\nchronik.restore.choice: exact"]
    {
        expect_records(&mut restored_with(&store, &first, more)?.client().await?, "t", 0..1).await?;
    }
    let _without_name = restored(&store, &first)?;
    await_recovery_point(&store).await?;
    expect_refusal(
        &store,
        &first,
        "chronik.restore.name: shop/main\nchronik.restore.choice: newest",
        "perhaps under this name",
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn the_same_settings_found_a_cluster_and_restore_its_newest_backup() -> Result<()> {
    let newest = "chronik.restore.name: shop/main\nchronik.restore.choice: newest";
    let (store, old, _) = start(1, newest).await?;
    write(&old, "t", 0..1).await?;
    let id = await_recovery_point(&store).await?;
    drop(old);
    let new = Cluster::new(1, &settings(store.path(), newest))?;
    expect_records(&mut new.client().await?, "t", 0..1).await?;
    let cluster = new.running[&1].response("/v1/cluster")?;
    ensure!(cluster.contains(&format!(r#""restoredFrom":["{id}"]"#)), "{cluster}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_offset_that_one_restore_has_set_back_stays_so_in_the_next() -> Result<()> {
    let (store, old, mut client) = start(1, ALL).await?;
    write(&old, "t", 0..1).await?;
    commit(&mut client, "t", 5).await?;
    // The next cluster is lost before it has uploaded any position.
    await_recovery_point(&store).await?;
    old.expect("topics alter __consumer_offsets --config remote.log.copy.disable=true", "").await?;
    let id = await_recovery_point(&store).await?;
    drop(old);
    let second = restored(&store, &id)?;
    write(&second, "t", 1..9).await?;
    let id = await_recovery_point(&store).await?;
    drop(second);
    expect_committed(&restored(&store, &id)?, 1).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stuck_topic_holds_back_only_its_own_recovery_point() -> Result<()> {
    let (store, cluster, mut client) = start(1, ALL).await?;
    topic(&mut client, "stuck", &[]).await?;
    let id = await_recovery_point(&store).await?;
    begin_transaction(&cluster, "open", "stuck").await?;
    let since = now_text();
    eventually(async || {
        let topics: Vec<Value> = serde_json::from_str(&of_store(&store, &format!("topics {id} --json"))?)?;
        let advanced = topics.iter().filter(|it| it["recovery_point"].as_str() > Some(&since));
        ensure!(advanced.map(|it| &it["topic"]).eq(["t"].iter()), "{topics:?}");
        ensure!(cluster.running[&1].metrics()?.sum("chronik_tier_recovery_point_age_seconds", &[]) >= 2.0);
        Ok(())
    })
    .await?;
    ensure!(recovery_point(&store)?.1 <= since);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_committed_transaction_that_spans_the_end_of_the_tier_gets_its_marker() -> Result<()> {
    let (store, mut old, mut client) = start(1, &format!("{ALL}\nchronik.shutdown.timeout.ms: 3000")).await?;
    let id = await_recovery_point(&store).await?;
    old.expect("topics alter t --config remote.log.copy.disable=true", "").await?;
    let committed = begin_transaction(&old, "committed", "t").await?;
    begin_transaction(&old, "open", "t").await?;
    client.end_transaction("committed", committed, true).await?;
    eventually(async || client.init_transactions("committed").await.map_err(Into::into)).await?;
    // Afterwards the log does not know where it began.
    old.running.remove(&1).unwrap().stop()?;
    old.start(1)?;
    old.expect("topics alter t --reset remote.log.copy.disable", "").await?;
    old.expect("tier status --topic t", "0          0           1").await?;
    await_backups(&store, &id, 3).await?;
    drop(old);
    let new = restored(&store, &id)?;
    let marker = eventually(async || {
        let fetched = new.client().await?.fetch("t", 0, 1, 1 << 20, 100).await?;
        Ok(batches(fetched.records).next().context("no marker")??)
    });
    let marker = marker.await?;
    ensure!(marker.is_control() && marker.producer.map(|it| it.id) == Some(committed.id));
    ensure!(marker.records()?[0].key.as_deref() == Some(&[0, 0, 0, 1]), "it aborts");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: run by `cargo xtask test long`"]
async fn a_clean_stop_backs_up_all_records_offsets_and_defaults() -> Result<()> {
    for brokers in [1, 3] {
        let (store, mut old, mut client) =
            start(brokers, "min.insync.replicas: 3\nchronik.wal.profile: low").await?;
        old.voters(&[1, 2, 3][..brokers.into()]).await?;
        commit(&mut client, "t", 0).await?;
        let id = await_recovery_point(&store).await?;
        old.expect("configs alter --cluster --config chronik.tier.upload.interval.ms=3600000", "").await?;
        write(&old, "t", 0..3).await?;
        commit(&mut client, "t", 2).await?;
        std::thread::scope(|scope| {
            old.running.values_mut().for_each(|broker| _ = scope.spawn(|| broker.stop().unwrap()))
        });
        let new = restored(&store, &id)?;
        expect_records(&mut new.client().await?, "t", 0..3).await?;
        expect_committed(&new, 2).await?;
        for (name, value) in [("min.insync.replicas", "3"), ("chronik.wal.profile", "low")] {
            let found = new
                .client()
                .await?
                .config_details(&chronik_client::Resource::Topic("t".into()), &[name.into()])
                .await?;
            ensure!(found[0].entry.value.as_deref() == Some(value), "{found:?}");
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_compacted_topic_that_grows_slowly_has_few_objects() -> Result<()> {
    let (store, old, mut client) = start(1, ALL).await?;
    old.expect("configs alter --cluster --config chronik.tier.upload.interval.ms=100", "").await?;
    topic(&mut client, "keys", &[("cleanup.policy", "compact")]).await?;
    for offset in 0..25 {
        write(&old, "keys", offset..offset + 1).await?;
        eventually(async || (objects(store.path()).len() as i64 > offset).then_some(()).context("no upload"))
            .await?;
    }
    let id = await_recovery_point(&store).await?;
    let verified = of_store(&store, &format!("verify {id}"))?;
    ensure!(verified.contains(", 5 objects"), "{verified}");
    expect_records(&mut restored(&store, &id)?.client().await?, "keys", 0..25).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: run by `cargo xtask test long`"]
async fn an_adopted_cluster_loses_nothing_while_it_runs_and_leaves_nothing_behind() -> Result<()> {
    let (store, mut old, mut client) = start(1, ALL).await?;
    write_to_tier(&mut client, 0..1, now_ms() - 1000).await?;
    let id = await_recovery_point(&store).await?;
    let (new, prefix) =
        (restored_with(&store, &id, "chronik.tier.grace.period.ms: 0")?, store.path().join(&id));
    let shared = objects(&prefix);
    topic(&mut client, "later", &[]).await?;
    write(&old, "later", 0..1).await?;
    write_to_tier(&mut client, 1..2, now_ms() - 1000).await?;
    await_backups(&store, &id, 3).await?;
    new.expect(&format!("configs alter --cluster --config chronik.tier.adopted.clusters={id}"), "").await?;
    new.expect("tier status", "it is still running").await?;
    ensure!(of_store(&store, &format!("verify {id}"))?.contains("All objects are intact"));
    old.kill(1);
    eventually(async || {
        ensure!(objects(&prefix) == shared, "{:?}", objects(&prefix));
        ensure!(of_store(&store, &format!("verify {id}"))?.contains("has no backup"));
        Ok(())
    })
    .await?;
    ensure!(of_store(&store, "clusters")?.contains("was adopted. Keep its prefix"));
    old.start(1)?;
    old.expect("tier status", "has adopted this one").await?;
    expect_records(&mut new.client().await?, "t", 0..1).await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_adopted_cluster_that_starts_again_deletes_no_objects() -> Result<()> {
    let (store, mut old, mut client) = start(1, "chronik.tier.grace.period.ms: 0").await?;
    write_to_tier(&mut client, 0..1, now_ms() - 1000).await?;
    let id = await_recovery_point(&store).await?;
    old.kill(1);
    let new = restored_with(&store, &id, &format!("chronik.tier.adopted.clusters: \"{id}\""))?;
    let record = store.path().join(format!("{id}/owner/adopter-{}", await_recovery_point(&store).await?));
    new.expect("tier status", "is adopted").await?;
    ensure!(record.exists(), "the status is ahead of the store");

    old.start(1)?;
    eventually(async || Ok(old.client().await?.delete_records("t", 0, 1).await?)).await?;
    old.expect("tier status", "has adopted this one, and may read its objects").await?;
    expect_records(&mut new.client().await?, "t", 0..1).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replaced_cluster_that_starts_again_deletes_no_objects_while_its_successor_exists() -> Result<()> {
    let (store, mut old, mut client) = start(1, "chronik.tier.grace.period.ms: 0").await?;
    write_to_tier(&mut client, 0..1, now_ms() - 1000).await?;
    let id = await_recovery_point(&store).await?;
    old.kill(1);
    let new = restored(&store, &id)?;
    let successor = await_recovery_point(&store).await?;

    old.start(1)?;
    eventually(async || Ok(old.client().await?.delete_records("t", 0, 1).await?)).await?;
    old.expect("tier status", &format!("cluster {successor} was restored from this one")).await?;
    expect_records(&mut new.client().await?, "t", 0..1).await?;

    drop(new);
    std::fs::remove_dir_all(store.path().join(successor))?;
    eventually(async || objects(store.path()).is_empty().then_some(()).context("the objects stay")).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drill_with_the_settings_of_an_adopter_says_that_it_adopts_nothing() -> Result<()> {
    let (store, lost, mut client) = start(1, "").await?;
    write_to_tier(&mut client, 0..1, now_ms() - 1000).await?;
    let first = await_recovery_point(&store).await?;
    drop(lost);
    let file = format!("chronik.tier.adopted.clusters: \"{first}\"");
    let production = restored_with(&store, &first, &file)?;
    production.expect("tier status", "is adopted. It can be restored until").await?;

    let second = await_recovery_point(&store).await?;
    let drill = restored_with(&store, &second, &format!("{file}\nchronik.restore.name: drill"))?;
    drill
        .expect("tier status", &format!("has no effect for {first}: cluster {second} is responsible"))
        .await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drill_that_becomes_production_gets_its_name() -> Result<()> {
    let (store, lost, _) = start(1, "chronik.restore.name: main").await?;
    let id = await_recovery_point(&store).await?;
    drop(lost);
    let mut drill = restored_with(&store, &id, "chronik.restore.name: drill")?;
    write(&drill, "t", 0..1).await?;

    let production = settings(store.path(), "chronik.restore.name: main\nchronik.restore.choice: newest");
    drill.kill(1);
    drill.settings = production.clone();
    drill.start(1)?;
    await_recovery_point(&store).await?;
    drop(drill);
    let new = Cluster::new(1, &production)?;
    expect_records(&mut new.client().await?, "t", 0..1).await
}

#[tokio::test(flavor = "multi_thread")]
async fn objects_count_as_copied_when_the_newest_backup_needs_no_original() -> Result<()> {
    let (store, old, mut client) = start(1, "").await?;
    write_to_tier(&mut client, 0..1, now_ms() - 1000).await?;
    let id = await_recovery_point(&store).await?;
    drop(old);
    // The copy is held up until backups have become rare.
    let (original, away) = (objects(store.path()).remove(0), store.path().join("away"));
    std::fs::rename(&original, &away)?;
    let new = restored_with(&store, &id, &format!("chronik.restore.at: {}", now_text()))?;
    let new_id = await_recovery_point(&store).await?;
    new.expect("configs alter --cluster --config chronik.tier.upload.interval.ms=16000", "").await?;
    std::fs::rename(away, original)?;

    new.expect("tier status", "Its objects are copied").await?;
    std::fs::remove_dir_all(store.path().join(id))?;
    ensure!(of_store(&store, &format!("verify {new_id}"))?.contains("All objects are intact"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_that_delayed_its_uploads_has_no_recovery_point_until_they_have_caught_up() -> Result<()> {
    let (store, cluster, mut client) = start(1, ALL).await?;
    topic(&mut client, "late", &[("remote.copy.lag.ms", "3600000")]).await?;
    let id = await_recovery_point(&store).await?;
    let open = begin_transaction(&cluster, "open", "late").await?;
    let written = now_text();
    await_recovery_point(&store).await?;

    cluster.expect("topics alter late --reset remote.copy.lag.ms", "").await?;
    await_backups(&store, &id, 4).await?;
    let clusters: Value = serde_json::from_str(&of_store(&store, "clusters --json")?)?;
    ensure!(clusters[0]["recovery_point"].as_str() <= Some(&written), "{clusters}");

    client.end_transaction("open", open, true).await?;
    await_recovery_point(&store).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stop_that_waits_for_a_stuck_topic_causes_few_uploads() -> Result<()> {
    let (store, mut cluster, mut client) = start(1, ALL).await?;
    topic(&mut client, "stuck", &[]).await?;
    begin_transaction(&cluster, "open", "stuck").await?;
    cluster.expect("configs alter --cluster --config chronik.tier.upload.interval.ms=3600000", "").await?;
    cluster.settings += "\nchronik.shutdown.timeout.ms: 15000";
    cluster.start(2)?;
    cluster.expect("tier status", "2       working").await?;
    let mut second = cluster.running.remove(&2).unwrap();
    let stopping = std::thread::spawn(move || second.stop().map(drop));
    while !stopping.is_finished() {
        write(&cluster, "t", 0..1).await?;
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    }
    ensure!(objects(store.path()).len() <= 6, "{:?}", objects(store.path()));
    stopping.join().unwrap()
}
