//! The real binary on a machine whose clock is set by seconds, days and a year, both ways, while it runs and while it is
//! stopped: what was committed is there, what is due expires, and nobody is blocked.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use chronik_client::{Client, CommittedOffset, Position};
use chronik_rig::server::Server;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{GroupId, OffsetCommitRequest, TopicName};
use kafka_protocol::protocol::StrBytes;

use crate::common::{CLOCK, TIMEOUT};
use crate::logs::{self, client, now_ms, produce, read, topic};
use crate::transactions::Producer;

const SECOND: i64 = 1000;
const DAY: i64 = 24 * 3600 * SECOND;
const YEAR: i64 = 365 * DAY;

/// Everything that expires is checked often.
const SOON: &str = "offsets.retention.check.interval.ms: 50\n\
    offsets.topic.num.partitions: 1\n\
    transaction.state.log.num.partitions: 1\n\
    transaction.abort.timed.out.transaction.cleanup.interval.ms: 50\n\
    transaction.remove.expired.transaction.cleanup.interval.ms: 50\n\
    transactional.id.expiration.ms: 6000";

/// Sets the broker's clock wrong by this much.
fn set_clock(dir: &Path, error_ms: i64) -> Result<()> {
    let file = dir.join(CLOCK);
    std::fs::write(file.with_extension("new"), error_ms.to_string())?;
    Ok(std::fs::rename(file.with_extension("new"), file)?)
}

async fn wait(what: &str, mut is_there: impl AsyncFnMut() -> Result<bool>) -> Result<()> {
    let started = Instant::now();
    while !is_there().await? {
        ensure!(started.elapsed() < TIMEOUT, "waited in vain: {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}

fn text(text: &'static str) -> StrBytes {
    StrBytes::from_static_str(text)
}

/// Commits an offset that expires after half a second, as old clients can.
fn commit_briefly(through: &mut Producer) -> Result<()> {
    let partition = OffsetCommitRequestPartition::default().with_committed_offset(1);
    let request = OffsetCommitRequest::default()
        .with_group_id(GroupId(text("brief")))
        .with_generation_id_or_member_epoch(-1)
        .with_retention_time_ms(500)
        .with_topics(vec![
            OffsetCommitRequestTopic::default()
                .with_name(TopicName(text("t")))
                .with_partitions(vec![partition]),
        ]);
    through.retry(|client| Ok(client.call(4, &request)?.topics[0].partitions[0].error_code))
}

/// What must hold whatever the clock shows.
async fn check(broker: &Server, error_ms: i64) -> Result<()> {
    let mut c = client(broker).await?;
    // What is due expires, which also shows that the broker has checked what is: an offset with a short retention time,
    // a transaction whose producer has died, a record that is too old by any of the clocks.
    commit_briefly(&mut Producer::connect(broker, "any")?)?;
    wait("an offset that is due", async || Ok(c.committed("brief").await?.is_empty())).await?;
    wait("an open transaction", async || {
        let all = c.transactions().await?;
        Ok(all.iter().all(|transaction| transaction.id != "dead" || transaction.state == "CompleteAbort"))
    })
    .await?;
    ensure!(Producer::connect(broker, "any")?.committed()?.is_empty(), "it was aborted");
    let old = produce(&mut c, "brief", &[(now_ms() - 2 * YEAR, b"k", Some(b"v"))]).await?;
    wait("a record that is due", async || Ok(c.list_offset("brief", 0, Position::Earliest).await? > old))
        .await?;
    // Everything else is there.
    let committed = c.committed("g").await?;
    ensure!(committed == [at(7)], "{committed:?} with a clock that is wrong by {error_ms} ms");
    ensure!(read(&mut c, "kept", 0).await?.len() == 1, "records are gone");
    Ok(())
}

fn at(offset: i64) -> CommittedOffset {
    CommittedOffset { topic: "t".to_string(), partition: 0, offset }
}

/// A producer begins a transaction and dies.
fn leave_open(broker: &Server) -> Result<()> {
    let mut producer = Producer::connect(broker, "dead")?;
    producer.init(1000)?;
    producer.produce("lost")
}

async fn prepare(broker: &Server) -> Result<Client> {
    let mut c = client(broker).await?;
    topic(&mut c, "t", &[("retention.ms", "-1")]).await?;
    topic(&mut c, "kept", &[]).await?;
    topic(&mut c, "brief", &[]).await?;
    produce(&mut c, "kept", &[(now_ms(), b"k", Some(b"v"))]).await?;
    c.commit("g", &[at(7)]).await?;
    Ok(c)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: run by `cargo xtask test long`"]
async fn a_clock_that_steps_loses_nothing_and_blocks_nobody() -> Result<()> {
    let dir = tempfile::tempdir()?;
    set_clock(dir.path(), 0)?;
    let mut broker = logs::start(dir.path(), SOON)?;
    let mut c = prepare(&broker).await?;
    let mut idle = Producer::connect(&broker, "idle")?;
    idle.init(1000)?;
    let idle_since = Instant::now();
    for step in [5 * SECOND, 3 * DAY, YEAR] {
        // While it runs.
        leave_open(&broker)?;
        set_clock(dir.path(), step)?;
        check(&broker, step).await?;
        // Used with the wrong clock, which is set while the broker is stopped.
        c.commit("g", &[at(7)]).await?;
        leave_open(&broker)?;
        broker.kill()?;
        set_clock(dir.path(), -step)?;
        broker = logs::start(dir.path(), SOON)?;
        check(&broker, -step).await?;
        c = client(&broker).await?;
    }
    // An unused transactional id expires after six seconds, however long they seemed to be.
    wait("an unused transactional id", async || {
        Ok(!c.transactions().await?.iter().any(|transaction| transaction.id == "idle"))
    })
    .await?;
    ensure!(
        idle_since.elapsed() >= Duration::from_millis(5900),
        "it expired after {:?}",
        idle_since.elapsed()
    );
    broker.stop()?;
    let log = broker.output();
    for words in
        ["committed offsets expired: 1 (brief t-0)", "retention deletes old records: 1 (brief-0 before"]
    {
        ensure!(log.contains(words), "{words:?} is not in {log}");
    }
    Ok(())
}
