//! Brokers that start and stop in any order: what they wait for, what they refuse, and that nothing is lost.

mod kraft;
mod recovery;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use chronik_client::{Client, NewTopic};
use chronik_rig::ports::free_ports;
use chronik_rig::server::Server;

use crate::common::{self, CLOCK, TIMEOUT};
use crate::logs::{client, now_ms, produce, read};

const READY: &str = "\"ready\":true";
const HOUR_MS: i64 = 3_600_000;

/// Three brokers, each with a directory and a port for the others.
struct Three {
    dir: tempfile::TempDir,
    port: u16,
    running: [Option<Server>; 3],
}

impl Three {
    /// Starts the first broker, and then those that join it.
    fn found() -> Result<Three> {
        let (dir, port) = (tempfile::tempdir()?, free_ports(3)?);
        let mut three = Three { dir, port, running: [None, None, None] };
        for id in 1..=3 {
            std::fs::create_dir(three.dir_of(id))?;
            let broker = common::start(&three.dir_of(id), &three.settings(id, id > 1))?;
            three.running[id - 1] = Some(broker);
            three.wait(id)?;
        }
        Ok(three)
    }

    fn dir_of(&self, id: usize) -> PathBuf {
        self.dir.path().join(format!("broker-{id}"))
    }

    fn settings(&self, id: usize, has_seeds: bool) -> String {
        let peer = |id: usize| format!("127.0.0.1:{}", usize::from(self.port) + id - 1);
        let others: Vec<String> = (1..=3).filter(|other| *other != id).map(peer).collect();
        let seeds = format!("controller.quorum.bootstrap.servers: {}\n", others.join(","));
        let seeds = if has_seeds { seeds.as_str() } else { "" };
        format!(
            "broker.id: {id}\nchronik.peer.listener: {}\n{seeds}broker.session.timeout.ms: 2000",
            peer(id)
        )
    }

    fn start(&mut self, id: usize) -> Result<()> {
        self.running[id - 1] = Some(common::start(&self.dir_of(id), &self.settings(id, true))?);
        Ok(())
    }

    fn broker(&mut self, id: usize) -> Result<&mut Server> {
        self.running[id - 1].as_mut().context("a running broker")
    }

    fn wait(&mut self, id: usize) -> Result<()> {
        self.broker(id)?.wait_for("/readyz", READY).map(drop)
    }

    /// Kills a broker with SIGKILL.
    fn kill(&mut self, id: usize) {
        self.running[id - 1] = None;
    }

    async fn all_vote(&mut self) -> Result<()> {
        until_all_vote(self.broker(1)?).await
    }
}

/// Waits until the cluster can do without any of its three brokers.
async fn until_all_vote(broker: &Server) -> Result<()> {
    let started = Instant::now();
    loop {
        let quorum = client(broker).await?.quorum().await;
        if quorum.as_ref().is_ok_and(|quorum| quorum.replicas.iter().filter(|r| r.votes).count() == 3) {
            return Ok(());
        }
        ensure!(started.elapsed() < TIMEOUT, "{quorum:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn replicated() -> NewTopic {
    NewTopic {
        name: "t".to_owned(),
        partitions: Some(1),
        replication_factor: Some(3),
        configs: vec![("min.insync.replicas".to_owned(), "2".to_owned())],
    }
}

/// Writes one more record to the topic, and checks that it has all of them.
async fn write_one_more(client: &mut Client, count: &mut i64) -> Result<()> {
    let started = Instant::now();
    let key = count.to_string();
    // Even the broker whose clock is behind must not take it for the future, if that one leads.
    let timestamp_ms = now_ms() - 3 * HOUR_MS;
    // A new leader may not be ready yet.
    while let Err(e) = produce(client, "t", &[(timestamp_ms, key.as_bytes(), Some(b"v"))]).await {
        ensure!(started.elapsed() < TIMEOUT, "record {count}: {e:#}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    *count += 1;
    let found: Vec<String> = read(client, "t", 0)
        .await?
        .into_iter()
        .map(|record| String::from_utf8_lossy(&record.key.unwrap_or_default()).into_owned())
        .collect();
    ensure!(found == (0..*count).map(|key| key.to_string()).collect::<Vec<_>>(), "{found:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_starts_in_any_order_and_keeps_its_data() -> Result<()> {
    let mut three = Three::found()?;
    three.all_vote().await?;
    let mut count = 0;
    client(three.broker(1)?).await?.create_topic(&replicated()).await?;
    write_one_more(&mut client(three.broker(1)?).await?, &mut count).await?;
    for order in [[3, 2, 1], [1, 3, 2]] {
        for id in 1..=3 {
            three.kill(id);
        }
        // One alone cannot know what has been decided. It says what it waits for, and touches nothing.
        three.start(order[0])?;
        let waiting = three.broker(order[0])?.wait_for_line(&["waiting for the metadata quorum"])?;
        ensure!(waiting.contains("(brokers 1, 2, 3)") && waiting.contains("Connection refused"), "{waiting}");
        three.kill(order[0]);
        for id in order {
            three.start(id)?;
        }
        for id in order {
            three.wait(id)?;
        }
        write_one_more(&mut client(three.broker(order[0])?).await?, &mut count).await?;
    }
    Ok(())
}

/// Waits until a broker exits with status 1, and returns the last line of its log.
fn last_log_line(broker: &mut Server) -> Result<String> {
    let (status, log) = (broker.wait_exit()?, broker.output());
    ensure!(status.code() == Some(1), "{status}: {log}");
    Ok(log.lines().last().unwrap_or_default().to_owned())
}

#[tokio::test(flavor = "multi_thread")]
async fn what_can_never_join_ends_and_the_others_continue() -> Result<()> {
    let mut three = Three::found()?;
    three.all_vote().await?;

    // The disk of a broker is replaced, and comes back.
    let (data, old, new) =
        (three.dir_of(3).join("data"), three.dir_of(3).join("old"), three.dir_of(3).join("new"));
    three.kill(3);
    std::fs::rename(&data, &old)?;
    three.start(3)?;
    three.wait(3)?;
    three.kill(3);
    std::fs::rename(&data, &new)?;
    std::fs::rename(&old, &data)?;
    three.start(3)?;
    let why = last_log_line(three.broker(3)?)?;
    ensure!(why.contains("was replaced") && why.contains("with an empty data directory"), "{why}");
    std::fs::rename(&data, &old)?;
    std::fs::rename(&new, &data)?;

    // A broker that has a cluster of its own has the seeds of this one.
    let other = tempfile::tempdir()?;
    let settings = three.settings(3, true).replace("broker.id: 3", "broker.id: 4");
    let alone: String =
        settings.lines().filter(|line| !line.contains("bootstrap")).collect::<Vec<_>>().join("\n");
    let mut broker = common::start(other.path(), &alone)?;
    broker.wait_ready()?;
    broker.stop()?;
    let why = last_log_line(&mut common::start(other.path(), &settings)?)?;
    ensure!(why.contains("have different clusters") && why.contains("an empty data directory"), "{why}");

    // The clock of a broker is wrong.
    std::fs::write(three.dir_of(3).join(CLOCK), (-3 * HOUR_MS).to_string())?;
    three.start(3)?;
    three.wait(3)?;
    let log = three.broker(3)?.wait_for_line(&["the clock of broker"])?;
    ensure!(log.contains("3 h 0 min ahead of this broker's"), "{log}");

    // The others have gone on, and have a line for each event.
    let mut client = client(three.broker(1)?).await?;
    client.create_topic(&replicated()).await?;
    write_one_more(&mut client, &mut 0).await?;
    three.broker(1)?.stop()?;
    let log = three.broker(1)?.output();
    ensure!(!log.contains("openraft") && log.contains("no connection to broker 3"), "{log}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_first_broker_that_has_lost_its_disk_founds_no_second_cluster() -> Result<()> {
    let mut three = Three::found()?;
    three.all_vote().await?;
    let mut count = 0;
    let mut other = client(three.broker(2)?).await?;
    other.create_topic(&replicated()).await?;
    write_one_more(&mut other, &mut count).await?;

    let dir = three.dir_of(1);
    three.kill(1);
    std::fs::remove_dir_all(dir.join("data"))?;
    std::fs::write(dir.join(common::LISTENS_FIRST), "")?;
    // The others expect broker 1 at this address.
    let settings = three.settings(1, false);
    let why = last_log_line(&mut common::start(&dir, &settings.replace("broker.id: 1", "broker.id: 7"))?)?;
    ensure!(why.contains("expects broker 1 at this address"), "{why}");

    std::fs::remove_dir_all(dir.join("data"))?;
    three.running[0] = Some(common::start(&dir, &settings)?);
    three.wait(1)?;
    write_one_more(&mut client(three.broker(1)?).await?, &mut count).await
}
