//! Groups and committed offsets in the real binary: after a kill, after compaction, and with a full disk.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use chronik_client::{
    Acks, BatchBuilder, Client, ClientError, CommittedOffset, Connection, NewRecord, NewTopic, Position,
    batches,
};
use chronik_rig::server::Server;
use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    ConsumerGroupHeartbeatRequest, GroupId, OffsetCommitRequest, TopicName, consumer_group_heartbeat_response,
};
use kafka_protocol::protocol::StrBytes;

use crate::common::{self, TIMEOUT};

const OFFSETS: &str = "__consumer_offsets";

fn start(dir: &Path, more: &str) -> Result<Server> {
    let mut broker = common::start(dir, more)?;
    broker.wait_ready()?;
    Ok(broker)
}

async fn client(broker: &Server) -> Result<Client> {
    Ok(Client::connect(&broker.bootstrap, Duration::from_secs(10)).await?)
}

async fn topic(client: &mut Client, partitions: i32) -> Result<()> {
    let topic = NewTopic {
        name: "t".to_string(),
        partitions: Some(partitions),
        replication_factor: None,
        configs: Vec::new(),
    };
    client.create_topic(&topic).await?;
    Ok(())
}

fn at(partition: i32, offset: i64) -> CommittedOffset {
    CommittedOffset { topic: "t".to_string(), partition, offset }
}

/// The offsets that a group has sent and that were acknowledged.
#[derive(Default)]
struct Progress {
    sent: AtomicI64,
    acknowledged: AtomicI64,
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_offsets_are_there_after_a_kill() -> Result<()> {
    const GROUPS: usize = 12;
    const PER_ROUND: i64 = 600;
    let dir = tempfile::tempdir()?;
    let mut broker = start(dir.path(), "")?;
    topic(&mut client(&broker).await?, 2).await?;
    let progress: Vec<Arc<Progress>> = (0..GROUPS).map(|_| Arc::default()).collect();
    let total = || progress.iter().map(|p| p.acknowledged.load(Ordering::SeqCst)).sum::<i64>();
    for round in 1..=3 {
        let mut committing = Vec::new();
        for (n, progress) in progress.iter().enumerate() {
            let mut client = client(&broker).await?;
            let progress = progress.clone();
            committing.push(tokio::spawn(async move {
                loop {
                    let next = progress.sent.fetch_add(1, Ordering::SeqCst) + 1;
                    if client.commit(&format!("g-{n}"), &[at(0, next), at(1, next)]).await.is_err() {
                        return;
                    }
                    progress.acknowledged.store(next, Ordering::SeqCst);
                }
            }));
        }
        let started = Instant::now();
        while total() < round * PER_ROUND {
            ensure!(started.elapsed() < TIMEOUT, "only {} commits in round {round}", total());
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        broker.kill()?;
        for task in committing {
            task.await?;
        }
        drop(broker);
        broker = start(dir.path(), "")?;
        let mut client = client(&broker).await?;
        for (n, progress) in progress.iter().enumerate() {
            let found = client.committed(&format!("g-{n}")).await?;
            let acknowledged = progress.acknowledged.load(Ordering::SeqCst);
            let sent = progress.sent.load(Ordering::SeqCst);
            let offsets: Vec<i64> = found.iter().map(|at| at.offset).collect();
            let is_expected = |offset: &i64| (acknowledged..=sent).contains(offset);
            ensure!(
                offsets.len() == 2 && offsets.iter().all(is_expected) && offsets[0] == offsets[1],
                "g-{n} has committed {offsets:?} in round {round}; {acknowledged} was acknowledged, {sent} sent"
            );
        }
    }
    broker.stop()?;
    Ok(())
}

/// The number of records in the offsets topic, which has one partition.
async fn records(client: &mut Client) -> Result<usize> {
    let end = client.list_offset(OFFSETS, 0, Position::Latest).await?;
    let (mut at, mut count) = (0, 0);
    let started = Instant::now();
    while at < end {
        ensure!(started.elapsed() < TIMEOUT, "{OFFSETS} was read only up to {at} of {end}");
        let fetched = client.fetch(OFFSETS, 0, at, 1 << 20, 100).await?;
        for batch in batches(fetched.records) {
            let batch = batch?;
            count += batch.records()?.len();
            at = at.max(batch.next_offset);
        }
    }
    Ok(count)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_offsets_topic_is_compacted_without_losing_offsets() -> Result<()> {
    const GROUPS: usize = 5;
    const COMMITS: i64 = 200;
    let dir = tempfile::tempdir()?;
    let soon = "offsets.topic.num.partitions: 1\n\
        log.retention.check.interval.ms: 200\n\
        log.roll.ms: 500\n\
        log.cleaner.min.cleanable.ratio: 0.01\n\
        log.cleaner.backoff.ms: 100";
    let mut broker = start(dir.path(), soon)?;
    let mut c = client(&broker).await?;
    topic(&mut c, 1).await?;
    for offset in 1..=COMMITS {
        for n in 0..GROUPS {
            c.commit(&format!("g-{n}"), &[at(0, offset)]).await?;
        }
    }
    c.delete_group("g-0").await?;
    let started = Instant::now();
    let mut nudges = 0;
    while records(&mut c).await? > 50 + nudges {
        ensure!(started.elapsed() < TIMEOUT, "{} records are left", records(&mut c).await?);
        // The active segment is not compacted: new commits make it roll in time.
        c.commit("g-1", &[at(0, COMMITS)]).await?;
        nudges += 1;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let refused = c.produce(OFFSETS, 0, Acks::All, {
        let mut batch = BatchBuilder::new();
        batch.push(NewRecord { timestamp: 0, key: Some(b"k"), value: None, headers: &[] });
        batch.build()
    });
    let refused = refused.await.unwrap_err().to_string();
    ensure!(refused.contains("INVALID_TOPIC_EXCEPTION"), "{refused}");
    drop(c);

    broker.kill()?;
    drop(broker);
    let mut broker = start(dir.path(), soon)?;
    let mut c = client(&broker).await?;
    for n in 1..GROUPS {
        let found = c.committed(&format!("g-{n}")).await?;
        ensure!(found == [at(0, COMMITS)], "g-{n} has {found:?}");
    }
    ensure!(c.committed("g-0").await?.is_empty(), "a deleted group came back");
    let groups: Vec<String> = c.groups().await?.into_iter().map(|group| group.id).collect();
    ensure!(groups == ["g-1", "g-2", "g-3", "g-4"], "{groups:?}");
    broker.stop()?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn offsets_are_committed_below_the_disks_reserve() -> Result<()> {
    let dir = tempfile::tempdir()?;
    // More than any disk has.
    let mut broker = start(dir.path(), "chronik.disk.reserve.bytes: 1099511627776")?;
    let mut c = client(&broker).await?;
    topic(&mut c, 1).await?;
    let started = Instant::now();
    loop {
        let mut batch = BatchBuilder::new();
        batch.push(NewRecord { timestamp: 0, key: None, value: Some(b"v"), headers: &[] });
        match c.produce("t", 0, Acks::All, batch.build()).await {
            Err(refused) => {
                let refused = refused.to_string();
                ensure!(refused.contains("KAFKA_STORAGE_ERROR"), "{refused}");
                break;
            }
            Ok(_) => ensure!(started.elapsed() < TIMEOUT, "the disk reserve is ignored"),
        }
    }
    c.commit("g", &[at(0, 1)]).await.context("committing an offset below the disk reserve")?;
    ensure!(c.committed("g").await? == [at(0, 1)]);
    broker.stop()?;
    Ok(())
}

/// A file system in memory, with a fixed size.
pub struct SmallDisk(pub tempfile::TempDir);

impl SmallDisk {
    /// `None` if this user may not mount one.
    pub fn mount(mib: u32) -> Result<Option<SmallDisk>> {
        let dir = tempfile::tempdir()?;
        let size = format!("size={mib}m");
        if !rustix::process::geteuid().is_root() {
            return chronik_rig::system::skip("only root can mount a small disk").map(|()| None);
        }
        let mount =
            Command::new("mount").args(["-t", "tmpfs", "-o", &size, "tmpfs"]).arg(dir.path()).output()?;
        if mount.status.success() {
            return Ok(Some(SmallDisk(dir)));
        }
        let said = String::from_utf8_lossy(&mount.stderr);
        chronik_rig::system::skip(format!(
            "cannot mount a small disk: {}",
            said.lines().next().unwrap_or_default()
        ))?;
        Ok(None)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(self.0.path()).status();
    }
}

/// When producers fill the disk in a moment, much of it is still in the write-ahead log, and needs space in segments.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: run by `cargo xtask test long`"]
async fn offsets_are_committed_after_a_burst_has_filled_the_disk() -> Result<()> {
    const PRODUCERS: i32 = 4;
    /// So many that none of them has enough records to be copied into segments early.
    const PARTITIONS: i32 = 80;
    const COMMITS: i64 = 6_000;
    let Some(disk) = SmallDisk::mount(400)? else { return Ok(()) };
    let settings = "chronik.disk.reserve.bytes: 67108864\nchronik.tail.cache.bytes: 1073741824";
    let mut broker = start(disk.0.path(), settings)?;
    let mut c = client(&broker).await?;
    topic(&mut c, PARTITIONS).await?;
    let mut producing = tokio::task::JoinSet::new();
    for producer in 0..PRODUCERS {
        let mut client = client(&broker).await?;
        producing.spawn(async move {
            let started = Instant::now();
            for partition in (0..PARTITIONS).cycle().skip(producer as usize) {
                let mut batch = BatchBuilder::new();
                let value = vec![7; 900_000];
                batch.push(NewRecord { timestamp: 0, key: None, value: Some(&value), headers: &[] });
                match client.produce("t", partition, Acks::All, batch.build()).await {
                    Err(refused) if refused.to_string().contains("KAFKA_STORAGE_ERROR") => return Ok(()),
                    Err(other) => bail!(other),
                    Ok(_) => ensure!(started.elapsed() < TIMEOUT, "the disk reserve is ignored"),
                }
            }
            Ok(())
        });
    }
    while let Some(done) = producing.join_next().await {
        done??;
    }
    // More than a file of the write-ahead log, which has to be reused for them.
    for offset in 1..=COMMITS {
        c.commit("g", &[at(0, offset)]).await.with_context(|| format!("commit {offset}"))?;
    }
    ensure!(c.committed("g").await? == [at(0, COMMITS)]);
    broker.stop()?;
    let log = broker.output();
    ensure!(!log.contains("No space left"), "{log}");
    Ok(())
}

/// A member of the group "new", which uses the consumer protocol. It reads no records, and so gives up revoked
/// partitions at once.
pub struct Member {
    id: &'static str,
    /// The epoch from the coordinator's last response; 0 when it has to join.
    epoch: i32,
    /// The assigned partitions of "t".
    assignment: Vec<TopicPartitions>,
    connection: Connection,
}

fn text(text: &'static str) -> StrBytes {
    StrBytes::from_static_str(text)
}

impl Member {
    pub async fn new(broker: &Server, id: &'static str) -> Result<Member> {
        Ok(Member { id, epoch: 0, assignment: Vec::new(), connection: connection(broker).await? })
    }

    /// Makes it join again as a new incarnation, or leave with epoch -1.
    fn set_epoch(&mut self, epoch: i32) {
        self.epoch = epoch;
        self.assignment.clear();
    }

    /// Sends a full heartbeat, as clients do after a lost response: only then the coordinator sends the assignment
    /// again. Applies the response, and returns its error code. Retries while the group is being loaded.
    pub async fn heartbeat(&mut self) -> Result<i16> {
        let request = ConsumerGroupHeartbeatRequest::default()
            .with_group_id(GroupId(text("new")))
            .with_member_id(text(self.id))
            .with_member_epoch(self.epoch)
            .with_rebalance_timeout_ms(30_000)
            .with_subscribed_topic_names(Some(vec![TopicName(text("t"))]))
            .with_topic_partitions(Some(self.assignment.clone()));
        let started = Instant::now();
        let response = loop {
            let response = self.connection.call(&request).await?;
            if !(14..=16).contains(&response.error_code) {
                break response;
            }
            ensure!(started.elapsed() < TIMEOUT, "no coordinator for {}", self.id);
            tokio::time::sleep(Duration::from_millis(20)).await;
        };
        if response.error_code == 0 {
            ensure!(self.epoch <= response.member_epoch, "the epoch of {} decreased: {response:?}", self.id);
            self.epoch = response.member_epoch;
            if let Some(assignment) = response.assignment {
                let each = assignment.topic_partitions.into_iter();
                let assigned = |t: consumer_group_heartbeat_response::TopicPartitions| {
                    TopicPartitions::default().with_topic_id(t.topic_id).with_partitions(t.partitions)
                };
                self.assignment = each.map(assigned).collect();
            }
        }
        Ok(response.error_code)
    }

    async fn commit(&mut self, partition: i32, offset: i64) -> Result<i16> {
        let partition = OffsetCommitRequestPartition::default()
            .with_partition_index(partition)
            .with_committed_offset(offset)
            .with_committed_metadata(None);
        let topic = OffsetCommitRequestTopic::default()
            .with_name(TopicName(text("t")))
            .with_partitions(vec![partition]);
        let request = OffsetCommitRequest::default()
            .with_group_id(GroupId(text("new")))
            .with_member_id(text(self.id))
            .with_generation_id_or_member_epoch(self.epoch)
            .with_topics(vec![topic]);
        let response = self.connection.call(&request).await?;
        let topic = response.topics.first().context("a response without the topic")?;
        Ok(topic.partitions.first().context("a response without the partition")?.error_code)
    }

    pub fn partitions(&self) -> impl Iterator<Item = i32> {
        self.assignment.iter().flat_map(|topic| topic.partitions.iter().copied())
    }
}

async fn connection(broker: &Server) -> Result<Connection> {
    Ok(Connection::connect(&broker.bootstrap, Duration::from_secs(10)).await?)
}

/// Sends heartbeats until each partition has one owner, and the partitions are evenly distributed.
async fn wait_until_balanced(members: &mut [Member], partitions: i32) -> Result<()> {
    let started = Instant::now();
    loop {
        for member in members.iter_mut() {
            let code = member.heartbeat().await?;
            ensure!(code == 0, "heartbeat of {}: error {code}", member.id);
        }
        let mut all: Vec<i32> = members.iter().flat_map(Member::partitions).collect();
        all.sort_unstable();
        let fair = partitions as usize / members.len();
        if all == Vec::from_iter(0..partitions) && members.iter().all(|m| m.partitions().count() >= fair) {
            return Ok(());
        }
        let each: Vec<_> = members.iter().map(|m| (m.id, m.epoch, &m.assignment)).collect();
        ensure!(started.elapsed() < TIMEOUT, "the assignment does not become stable: {each:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: run by `cargo xtask test long`"]
async fn a_consumer_protocol_group_survives_a_kill() -> Result<()> {
    const PARTITIONS: i32 = 6;
    const COMMITS: i64 = 150;
    let quick = "group.consumer.assignment.interval.ms: 0\n\
        group.consumer.min.session.timeout.ms: 6000\n\
        group.consumer.session.timeout.ms: 6000";
    let dir = tempfile::tempdir()?;
    let mut broker = start(dir.path(), quick)?;
    let mut admin = client(&broker).await?;
    topic(&mut admin, PARTITIONS).await?;
    // The first request for a coordinator creates the offsets topic.
    ensure!(admin.committed("new").await?.is_empty());
    let mut members = Vec::new();
    for id in ["comes-and-goes", "stays", "stays-too"] {
        members.push(Member::new(&broker, id).await?);
    }
    wait_until_balanced(&mut members, PARTITIONS).await?;
    let mut committed = 0;
    for round in 1..=3 {
        // One member leaves and joins all the time, so that assignments keep changing.
        let moving = tokio::spawn(async move {
            for heartbeats in 0.. {
                let next = if members[0].epoch < 0 { 0 } else { -1 };
                members[0].set_epoch(next);
                for member in &mut members {
                    match member.heartbeat().await {
                        Ok(0) => {}
                        Ok(code) => bail!("heartbeat of {}: error {code}", member.id),
                        Err(e) if e.is::<ClientError>() => return Ok((members, heartbeats)),
                        Err(e) => return Err(e),
                    }
                }
            }
            bail!("the broker was not killed")
        });
        // Meanwhile, another group commits offsets.
        let mut other = client(&broker).await?;
        let started = Instant::now();
        for _ in 0..COMMITS {
            ensure!(started.elapsed() < TIMEOUT, "fewer than {COMMITS} commits in round {round}");
            other.commit("old", &[at(0, committed + 1)]).await?;
            committed += 1;
        }
        broker.kill()?;
        let heartbeats;
        (members, heartbeats) = moving.await??;
        ensure!(heartbeats > 0, "no heartbeats in round {round}");
        drop(broker);

        broker = start(dir.path(), quick)?;
        for member in &mut members {
            member.connection = connection(&broker).await?;
        }
        // The effect of its last request is unknown.
        members[0].set_epoch(0);
        // The others are still members, in the epoch that they know or in the next one.
        wait_until_balanced(&mut members, PARTITIONS).await?;
        let mut admin = client(&broker).await?;
        ensure!(admin.committed("old").await? == [at(0, committed)]);
        let group = admin.describe_group("new").await?;
        ensure!(group.epochs.is_some() && group.members.len() == 3, "{group:?}");
    }
    let stays = &mut members[1];
    let own = stays.partitions().next().context("it has partitions")?;
    ensure!(stays.commit(own, 7).await? == 0);
    stays.epoch += 100;
    ensure!(stays.commit(own, 8).await? == 113, "a commit with a future epoch");
    stays.epoch -= 100;

    // The others send no more heartbeats: their sessions, which started anew when the group was loaded, expire.
    let started = Instant::now();
    while stays.partitions().count() < PARTITIONS as usize {
        ensure!(started.elapsed() < TIMEOUT, "{} has only {:?}", stays.id, stays.assignment);
        ensure!(stays.heartbeat().await? == 0);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let mut admin = client(&broker).await?;
    ensure!(admin.committed("new").await? == [at(own, 7)]);
    let group = admin.describe_group("new").await?;
    ensure!(group.state == "Stable" && group.members.len() == 1, "{group:?}");
    broker.stop()?;
    Ok(())
}
