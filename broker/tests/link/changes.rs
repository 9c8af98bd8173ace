//! The source changes while a link is paused. The copy follows, or the link says that it differs.

use std::ops::Range;

use anyhow::{Context, Result, ensure};
use chronik_client::{Client, CommittedOffset, Position};

use super::{SMALL, create, has, refuses, start, write};
use crate::common::cluster::{Cluster, copy_dir, eventually};
use crate::logs::{now_ms, produce, read, topic};
use crate::transactions::{Producer, begin_transaction};

#[tokio::test(flavor = "multi_thread")]
async fn only_the_source_deletes_from_a_copy_until_it_is_promoted() -> Result<()> {
    let (source, mut old, target) = start(1, "log.retention.check.interval.ms: 100").await?;
    // The source checks its retention only every five minutes.
    let expired = [(1000, &b"k"[..], Some(&b"old"[..]))];
    produce(&mut old, "t", &expired).await?;
    target.expect(&create(&source), "mirroring").await?;
    let mut new = target.client().await?;
    eventually(async || {
        (new.list_offset("t", 0, Position::Latest).await? == 1).then_some(()).context("not copied")
    })
    .await?;
    target.expect("link pause l", "paused").await?;
    source.expect("topics alter t --config retention.ms=-1", "t").await?;
    topic(&mut new, "own", &[]).await?;
    for _ in 0..2 {
        produce(&mut new, "own", &expired).await?;
        has(&target, "own", "").await?;
    }
    ensure!(new.list_offset("t", 0, Position::Earliest).await? == 0);
    target.expect("link resume l", "").await?;
    target.expect("link promote l", "1 topic can be written now").await?;
    has(&target, "t", "0:old").await?;
    target.expect("topics alter t --config retention.ms=1000", "t").await?;
    has(&target, "t", "").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_truncation_is_noticed_if_the_last_records_are_only_in_the_tier() -> Result<()> {
    let store = tempfile::tempdir()?;
    let (mut source, mut old, mut target) = start(1, &super::tier_settings(&store)).await?;
    write(&mut old, "t", "a").await?;
    source.back_up(1)?;
    write(&mut source.client().await?, "t", "lost").await?;
    target.expect(&create(&source), "mirroring").await?;
    target
        .expect("topics alter t --config remote.storage.enable=true --config local.retention.ms=0", "")
        .await?;
    let mut new = target.client().await?;
    eventually(async || (new.local_start("t", 0).await? == 2).then_some(()).context("not uploaded")).await?;
    target.kill(1);
    source.restore(1)?;
    source.start(1)?;
    write(&mut source.client().await?, "t", "b c").await?;
    target.start(1)?;
    target.expect("link status l", "other records at offset 1").await?;
    has(&target, "t", "0:a 1:lost").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_marker_that_was_compacted_away_commits_no_aborted_record() -> Result<()> {
    let (source, mut old, target) = with_compacted_source().await?;
    begin_transaction(&source, "app", "t").await?;
    target.expect(&format!("{} --settings message.*", create(&source)), "mirroring").await?;
    has(&target, "t", "0:app").await?;
    target.expect("link pause l", "paused").await?;
    // Its start aborts the first transaction.
    let next = begin_transaction(&source, "app", "t").await?;
    old.end_transaction("app", next, true).await?;
    compact_away(&mut old, 0..2).await?;
    source.expect("topics alter t --config delete.retention.ms=86400000", "t").await?;
    resume_to_the_end(&target, &mut old).await?;
    let visible = Producer::connect(&target.running[&1], "reader")?.committed()?;
    ensure!(visible.iter().filter(|value| *value == "app").count() == 1, "{visible:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gap_does_not_end_a_transaction_whose_records_the_source_has() -> Result<()> {
    let (source, mut old, target) = with_compacted_source().await?;
    let open = begin_transaction(&source, "app", "t").await?;
    target.expect(&format!("{} --settings message.*", create(&source)), "mirroring").await?;
    has(&target, "t", "0:app").await?;
    target.expect("link pause l", "paused").await?;
    produce(&mut old, "t", &[(now_ms(), b"fill", Some(b"fill"))]).await?;
    old.end_transaction("app", open, true).await?;
    compact_away(&mut old, 1..2).await?;
    resume_to_the_end(&target, &mut old).await?;
    ensure!(Producer::connect(&target.running[&1], "reader")?.committed()?.contains(&"app".to_owned()));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn replaced_transactions_need_no_free_offsets_and_a_copy_that_keeps_history_warns() -> Result<()> {
    let (source, mut old, target) = with_compacted_source().await?;
    source.expect("topics alter t --config delete.retention.ms=86400000", "t").await?;
    let open = [begin_transaction(&source, "p", "t").await?, begin_transaction(&source, "q", "t").await?];
    target.expect(&format!("{} --exclude-settings cleanup.policy", create(&source)), "mirroring").await?;
    has(&target, "t", "0:p 1:q").await?;
    target.expect("link pause l", "paused").await?;
    produce(&mut old, "t", &[(now_ms(), b"fill", Some(b"fill"))]).await?;
    for (id, open) in ["p", "q"].into_iter().zip(open) {
        old.end_transaction(id, open, true).await?;
    }
    for id in ["p", "q"] {
        let next = begin_transaction(&source, id, "t").await?;
        old.end_transaction(id, next, true).await?;
    }
    compact_away(&mut old, 0..3).await?;
    resume_to_the_end(&target, &mut old).await?;
    let visible = Producer::connect(&target.running[&1], "reader")?.committed()?;
    ensure!(visible.starts_with(&["p".to_owned(), "q".to_owned()]), "{visible:?}");
    target.expect("link status l", "count as aborted").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_abort_is_remembered_until_a_later_fetch_brings_the_marker_that_it_replaces() -> Result<()> {
    let (source, mut old, target) = with_compacted_source().await?;
    source
        .expect(
            "topics alter t --config delete.retention.ms=86400000 --config min.cleanable.dirty.ratio=0",
            "t",
        )
        .await?;
    let open = [begin_transaction(&source, "p", "t").await?, begin_transaction(&source, "q", "t").await?];
    let options = "--exclude-settings cleanup.policy --throttle 400000";
    target.expect(&format!("{} {options}", create(&source)), "mirroring").await?;
    has(&target, "t", "0:p 1:q").await?;
    target.expect("link pause l", "paused").await?;
    produce(&mut old, "t", &[(now_ms(), b"fill", Some(b"fill"))]).await?;
    // A fetch returns a quarter of a second's bytes, so these take several.
    for key in 0..3 {
        produce(&mut old, "t", &[(now_ms(), &[key], Some(&vec![b'x'; 60_000]))]).await?;
    }
    for (id, open) in ["p", "q"].into_iter().zip(open) {
        old.end_transaction(id, open, true).await?;
    }
    for id in ["p", "q"] {
        let next = begin_transaction(&source, id, "t").await?;
        old.end_transaction(id, next, true).await?;
    }
    compact_away(&mut old, 0..3).await?;
    resume_to_the_end(&target, &mut old).await?;
    // The second transaction of each producer, and not the first.
    let visible = Producer::connect(&target.running[&1], "reader")?.committed()?;
    let visible = Vec::from_iter(visible.into_iter().filter(|value| value.len() == 1));
    ensure!(visible == ["p", "q"], "{visible:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missed_tombstone_is_named_although_the_source_has_changed_its_settings_since() -> Result<()> {
    for change in ["delete.retention.ms=86400000", "cleanup.policy=delete"] {
        let (source, mut old, mut target) = with_compacted_source().await?;
        write(&mut old, "t", "a").await?;
        target.expect(&create(&source), "mirroring").await?;
        has(&target, "t", "0:a").await?;
        target.kill(1);
        produce(&mut old, "t", &[(now_ms(), b"k", None)]).await?;
        compact_away(&mut old, 0..2).await?;
        source.expect(&format!("topics alter t --config {change}"), "t").await?;
        target.start(1)?;
        target.expect("link status l", "it may have keys").await?;
    }
    Ok(())
}

/// Like `start`, with a source that compacts `t` at once.
async fn with_compacted_source() -> Result<(Cluster, Client, Cluster)> {
    let source =
        Cluster::new(1, &format!("{SMALL}log.cleaner.backoff.ms: 50\nlog.retention.check.interval.ms: 50"))?;
    let mut client = source.client().await?;
    let compacted = [
        ("cleanup.policy", "compact"),
        ("delete.retention.ms", "200"),
        ("segment.ms", "50"),
        ("min.cleanable.dirty.ratio", "0.01"),
    ];
    topic(&mut client, "t", &compacted).await?;
    Ok((source, client, Cluster::new(1, SMALL)?))
}

/// Writes until compaction has removed these offsets.
async fn compact_away(client: &mut Client, offsets: Range<i64>) -> Result<()> {
    eventually(async || {
        produce(client, "t", &[(now_ms(), b"fill", Some(b"fill"))]).await?;
        ensure!(read(client, "t", 0).await?.iter().all(|record| !offsets.contains(&record.offset)));
        Ok(())
    })
    .await
}

async fn resume_to_the_end(target: &Cluster, source: &mut Client) -> Result<()> {
    target.expect("link resume l", "").await?;
    let (end, mut copy) = (source.list_offset("t", 0, Position::Latest).await?, target.client().await?);
    eventually(async || {
        (copy.list_offset("t", 0, Position::Latest).await? == end).then_some(()).context("behind")
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn copied_offsets_go_with_their_group_but_not_with_their_topic() -> Result<()> {
    let (source, mut old, mut target) = start(1, "").await?;
    topic(&mut old, "gone", &[]).await?;
    let at = |topic: &str| [CommittedOffset { topic: topic.into(), partition: 0, offset: 1 }];
    let groups = [("deleted", "t"), ("kept", "t"), ("moved", "t"), ("orphan", "gone")];
    target.expect(&create(&source), "mirroring").await?;
    for (group, topic) in groups {
        write(&mut old, topic, "a").await?;
        eventually(async || Ok(old.commit(group, &at(topic)).await?)).await?;
    }
    let mut new = target.client().await?;
    for (group, topic) in groups {
        eventually(async || (new.committed(group).await? == at(topic)).then_some(()).context("not copied"))
            .await?;
    }
    new.commit("moved", &at("t")).await?;
    target.kill(1);
    old.delete_group("deleted").await?;
    old.delete_group("moved").await?;
    old.delete_topic("gone").await?;
    target.start(1)?;
    target.expect("link promote l --topics t", "1 topic can be written now").await?;
    let mut new = target.client().await?;
    ensure!(new.committed("deleted").await?.is_empty());
    for (group, topic) in &groups[1..] {
        ensure!(new.committed(group).await? == at(topic), "{group}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_copy_has_no_open_transaction_that_its_source_has_committed() -> Result<()> {
    let store = tempfile::tempdir()?;
    let (source, mut old, mut target) = start(1, &super::tier_settings(&store)).await?;
    let committed = begin_transaction(&source, "committed", "t").await?;
    begin_transaction(&source, "open", "t").await?;
    old.end_transaction("committed", committed, true).await?;
    target.expect(&create(&source), "mirroring").await?;
    let is_copied =
        async || Ok(target.client().await?.list_offset("t", 0, chronik_client::Position::Latest).await? == 3);
    eventually(async || is_copied().await.and_then(|is: bool| is.then_some(()).context("no marker"))).await?;
    let id = crate::tier::await_recovery_point(&store).await?;
    target.running.remove(&1).unwrap().stop()?;
    target.start(1)?;
    target.expect("topics alter t --config remote.storage.enable=true", "").await?;
    target.expect("tier status --topic t", "0          0           1").await?;
    crate::tier::backups::await_backups(&store, &id, 3).await?;
    let new = crate::tier::backups::restored(&store, &id)?;
    has(&new, "t", "0:committed").await?;
    new.expect("link promote l --force", "").await?;
    eventually(async || write(&mut new.client().await?, "t", "own").await).await?;
    has(&new, "t", "0:committed 1:own").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_truncation_is_found_by_epochs_and_is_neither_silent_nor_forgotten() -> Result<()> {
    let (mut source, mut old, mut target) = start(1, "").await?;
    write(&mut old, "t", "a").await?;
    copy_dir(&source.dir(1).join("data"), &source.dir(1).join("backup"))?;
    // The last batch shows no difference.
    let same = [(now_ms(), &b"k"[..], Some(&b"z"[..]))];
    write(&mut old, "t", "lost").await?;
    produce(&mut old, "t", &same).await?;
    target.expect(&create(&source), "mirroring").await?;
    has(&target, "t", "0:a 1:lost 2:z").await?;
    target.kill(1);
    source.restore(1)?;
    source.start(1)?;
    let mut old = source.client().await?;
    write(&mut old, "t", "b").await?;
    produce(&mut old, "t", &same).await?;
    target.start(1)?;
    target.expect("link status l", "other records at offset 1").await?;
    ensure!(target.running[&1].metrics()?.sum("chronik_link_problems", &[]) > 0.0);
    ensure!(target.expect("link resume l", "").await?.contains("1 topic failed"));
    refuses(&target, "link retry l", "differs from the source")?;
    target.shell.output("topics delete t", b"")?;
    has(&target, "t", "0:a 1:b 2:z").await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_backlog_of_a_first_copy_may_expire_and_a_pause_shows_as_lag() -> Result<()> {
    let (source, mut old, target) = start(1, "").await?;
    // The throttle lets the large ones wait for minutes.
    let large = "x".repeat(200_000);
    write(&mut old, "t", &format!("a {large} {large} {large} z")).await?;
    target.expect(&format!("{} --throttle 1024", create(&source)), "mirroring").await?;
    let mut new = target.client().await?;
    eventually(async || {
        (new.list_offset("t", 0, Position::Latest).await? > 0).then_some(()).context("not begun")
    })
    .await?;
    target.expect("link pause l", "paused").await?;
    eventually(async || {
        (target.running[&1].metrics()?.sum("chronik_link_lag_seconds", &[]) > 1.0)
            .then_some(())
            .context("no lag")
    })
    .await?;
    old.delete_records("t", 0, 4).await?;
    target.expect("link alter l --throttle 1000000", "").await?;
    target.expect("link resume l", "").await?;
    has(&target, "t", "4:z").await?;
    ensure!(!target.expect("link status l", "1 topic mirroring").await?.contains("Warnings"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dry_run_counts_the_bytes_in_the_tier_of_the_source() -> Result<()> {
    let store = tempfile::tempdir()?;
    let (target, _, source) = start(1, &super::tier_settings(&store)).await?;
    let (mut old, value) = (source.client().await?, "x".repeat(100 << 10));
    topic(&mut old, "tiered", &[("remote.storage.enable", "true"), ("local.retention.ms", "0")]).await?;
    write(&mut old, "tiered", &[value.as_str(); 4].join(" ")).await?;
    // The segment is deleted after the local start has moved, unless it gets another record before.
    eventually(async || {
        ensure!(
            old.local_start("tiered", 0).await? == 4 && old.sizes().await?.largest("tiered", 0) == Some(0)
        );
        Ok(())
    })
    .await?;
    source.expect("topics alter tiered --config local.retention.ms=600000", "").await?;
    write(&mut old, "tiered", &value).await?;
    let shown = target.expect(&format!("{} --dry-run", create(&source)), "(500").await?;
    ensure!(shown.contains("has a tier for tiered"), "{shown}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: run by `cargo xtask test long`"]
async fn a_source_with_few_replicas_is_awaited_and_one_with_another_history_is_named() -> Result<()> {
    let mut source = Cluster::new(3, &format!("{SMALL}log.cleaner.backoff.ms: 50"))?;
    source.voters(&[1, 2, 3]).await?;
    topic(&mut source.client().await?, "t", &[("min.insync.replicas", "2")]).await?;
    source.move_to("t", 0, &[1, 2]).await?;
    write(&mut source.client().await?, "t", "a").await?;
    let target = Cluster::new(1, SMALL)?;
    target.expect(&format!("{} --exclude-groups .*", create(&source)), "mirroring").await?;
    target.expect(&format!("link alter l --source {}", source.running[&3].bootstrap), "").await?;
    has(&target, "t", "0:a").await?;
    source.running.clear();
    for id in [1, 3] {
        let broker = source.spawn(id)?;
        source.running.insert(id, broker);
    }
    // Unless a checkpoint has saved the high watermark.
    eventually(async || {
        let is_shown =
            target.shell.output("link status l", b"")?.contains("shows fewer records than the copy has");
        ensure!(is_shown || source.client().await?.list_offset("t", 0, Position::Latest).await? == 1);
        Ok(())
    })
    .await?;

    // Each replica gets records that the other lacks. Those of broker 1 are more, and from an earlier epoch.
    target.expect("link pause l", "1 topic paused").await?;
    source
        .expect(
            "topics alter t --config min.insync.replicas=1 --config unclean.leader.election.enable=true",
            "",
        )
        .await?;
    write(&mut source.client().await?, "t", "b c").await?;
    source.kill(1);
    source.start(2)?;
    write(&mut source.client().await?, "t", "lost").await?;
    target.expect("link resume l", "").await?;
    has(&target, "t", "0:a 1:lost").await?;
    target.expect("link pause l", "1 topic paused").await?;
    source.kill(2);
    source.start(1)?;
    source.expect("topics alter t --config cleanup.policy=compact --config segment.ms=50", "").await?;
    has(&source, "t", "2:c").await?;
    target.expect("link resume l", "").await?;
    target.expect("link status l", "may have records that it has lost").await.map(drop)
}
