//! Share groups and the settings of groups move with a link.

use anyhow::{Result, ensure};
use chronik_client::{CommittedOffset, Verdict};

use super::{SMALL, create, has, write};
use crate::common::cluster::Cluster;
use crate::logs::{now_ms, produce, topic};
use crate::share::Worker;

const QUEUES: &str =
    "share.coordinator.state.topic.num.partitions: 2\ngroup.share.assignment.interval.ms: 0\n";

/// A source on which the share group `g` has finished two of the four records of `t`, and an empty cluster.
async fn start(brokers: u16) -> Result<(Cluster, Cluster)> {
    let settings = format!("{SMALL}{QUEUES}");
    let source = Cluster::new(1, &settings)?;
    let mut old = source.client().await?;
    topic(&mut old, "t", &[]).await?;
    write(&mut old, "t", "a b c d").await?;
    source.expect("groups reset-offsets g --share --topic t:0 --to-offset 2", "").await?;
    Ok((source, Cluster::new(brokers, &settings)?))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_continues_with_its_unfinished_jobs_and_its_settings() -> Result<()> {
    let (source, mut target) = start(3).await?;
    source.expect("configs alter --group g -c share.isolation.level=read_committed", "").await?;
    source.expect("configs alter --group unused -c consumer.session.timeout.ms=59000", "").await?;
    target.voters(&[1, 2, 3]).await?;
    target.expect(&format!("{} --replication-factor 3", create(&source)), "mirroring").await?;
    target.expect("groups describe g --json", "\"offset\": 2").await?;

    // A reset on the source is followed, also by other coordinators.
    target.kill(1);
    source.expect("groups reset-offsets g --topic t:0 --to-offset 1", "").await?;
    target.expect("link promote l", "can be written now").await?;
    target.expect("configs describe --group g", "read_committed").await?;
    target.expect("configs describe --group unused", "59000").await?;
    Worker::new(&target).await?.take("b1 c1 d1").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: run by `cargo xtask test long`"]
async fn the_progress_of_a_queue_here_wins_until_the_group_is_deleted() -> Result<()> {
    let (source, target) = start(1).await?;
    target.expect(&create(&source), "mirroring").await?;
    has(&target, "t", "0:a 1:b 2:c 3:d").await?;
    target.expect("groups describe g --json", "\"offset\": 2").await?;
    target.expect("groups reset-offsets g --topic t:0 --to-offset 0", "").await?;
    target.expect("link status l", "The offsets of g are not copied: consumers here").await?;
    target.expect("groups describe g --json", "\"offset\": 0").await?;

    target.expect("groups delete g", "").await?;
    target.expect("groups describe g --json", "\"offset\": 2").await?;
    let mut worker = Worker::new(&target).await?;
    let acquired = worker.take("c1 d1").await?;
    worker.say(&acquired, |_| Verdict::Accept).await?;
    target.expect("link status l", "The offsets of g are not copied: consumers here").await?;
    target.expect("groups describe g --json", "\"offset\": 4").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_of_another_type_and_void_schemas_are_named() -> Result<()> {
    let (source, target) = start(1).await?;
    let mut old = source.client().await?;
    topic(&mut old, "_schemas", &[]).await?;
    for _ in 0..2 {
        produce(&mut old, "_schemas", &[(now_ms(), br#"{"seq":0}"#, Some(br#"{"id":7}"#))]).await?;
    }
    target.expect(&format!("{} --dry-run", create(&source)), "for the schema ids 7.").await?;

    let mut new = target.client().await?;
    topic(&mut new, "own", &[]).await?;
    new.commit("g", &[CommittedOffset { topic: "own".into(), partition: 0, offset: 0 }]).await?;
    target.expect(&create(&source), "mirroring").await?;
    let status = target.expect("link status l", "share groups on one cluster").await?;
    ensure!(status.contains("for the schema ids 7."), "{status}");
    target.shell.refusal("link promote l --timeout 2", b"").map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_whose_workers_have_moved_gets_its_progress_in_a_topic_that_follows() -> Result<()> {
    let (source, target) = start(1).await?;
    target.expect(&create(&source), "mirroring").await?;
    target.expect("groups describe g --json", "\"offset\": 2").await?;
    let mut worker = Worker::new(&target).await?;
    worker.take("c1 d1").await?;

    let mut old = source.client().await?;
    topic(&mut old, "later", &[]).await?;
    write(&mut old, "later", "a b c d e f g h").await?;
    source.expect("groups reset-offsets g --topic later:0 --to-offset 7", "").await?;
    target.expect("groups describe g --json", "\"offset\": 7").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_progress_of_a_queue_that_is_deleted_on_the_source_is_deleted_here() -> Result<()> {
    let (source, target) = start(1).await?;
    source.expect("configs alter --group g -c share.auto.offset.reset=earliest", "").await?;
    target.expect(&create(&source), "mirroring").await?;
    target.expect("groups describe g --json", "\"offset\": 2").await?;

    source.expect("groups delete g", "").await?;
    target.expect("link promote l", "can be written now").await?;
    Worker::new(&target).await?.take("a1 b1 c1 d1").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: run by `cargo xtask test long`"]
async fn consumer_groups_are_copied_while_the_share_coordinator_of_the_source_is_down() -> Result<()> {
    let unreplicated =
        "share.coordinator.state.topic.replication.factor: 1\nshare.coordinator.state.topic.min.isr: 1\n";
    let mut source = Cluster::new(3, &format!("{SMALL}{QUEUES}{unreplicated}"))?;
    source.voters(&[1, 2, 3]).await?;
    source.expect("topics create t --replication-factor 3", "").await?;
    for group in 0..10 {
        source
            .expect(&format!("groups reset-offsets g{group} --share --topic t:0 --to-offset 0"), "")
            .await?;
    }
    for partition in 0..2 {
        source.move_to("__share_group_state", partition, &[3]).await?;
    }
    source.kill(3);

    let target = Cluster::new(1, SMALL)?;
    source.expect("groups reset-offsets readers --topic t:0 --to-offset 0", "").await?;
    target.expect(&create(&source), "mirroring").await?;
    target.expect("groups describe readers --json", "\"offset\": 0").await?;
    target.expect("link status l", "for the offsets of g0").await.map(drop)
}
