//! The stand-ins for Kafka's tools.
//!
//! `kafka_tools.txt` has command lines after `$ `, each followed by its output, in which `…` stands for any text. To check it against
//! Kafka itself, set `KAFKA_TOOLS` to a directory with Kafka's tools, with and without `.sh`, and `KAFKA_SERVER` to a new broker with
//! the id 1, an authorizer, and `User:ANONYMOUS` as a super user.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use chronik_client::{Client, Position};
use chronik_rig::process::Run;
use chronik_rig::server::Server;
use regex::Regex;
use rustix::process::Signal;
use tempfile::TempDir;

use crate::acls::AUTHORIZER;
use crate::common::cluster::{Cluster, eventually};
use crate::common::{PROGRAM, TIMEOUT, start};

const TOOLS: [&str; 7] =
    ["acls", "configs", "console-consumer", "console-producer", "consumer-groups", "get-offsets", "topics"];

/// A shell with the tools on its path.
struct Shell {
    dir: TempDir,
    tools: PathBuf,
    server: String,
    _broker: Option<Server>,
}

fn link_tools(dir: &Path) -> Result<()> {
    for tool in TOOLS {
        for ending in ["", ".sh"] {
            std::os::unix::fs::symlink(PROGRAM, dir.join(format!("kafka-{tool}{ending}")))?;
        }
    }
    Ok(())
}

impl Shell {
    fn with_chronik(settings: &str) -> Result<Shell> {
        let dir = tempfile::tempdir()?;
        link_tools(dir.path())?;
        let mut broker = start(dir.path(), &format!("group.initial.rebalance.delay.ms: 0\n{settings}"))?;
        broker.wait_ready()?;
        Ok(Shell {
            tools: dir.path().to_owned(),
            dir,
            server: broker.bootstrap.clone(),
            _broker: Some(broker),
        })
    }

    fn of_cluster(cluster: &Cluster) -> Result<Shell> {
        let dir = tempfile::tempdir()?;
        link_tools(dir.path())?;
        Ok(Shell { tools: dir.path().to_owned(), dir, server: cluster.shell.server.clone(), _broker: None })
    }

    /// Waits until a file has exactly these numbers.
    async fn await_lines(&self, file: &str, expected: &[u32]) -> Result<()> {
        eventually(async || {
            let read = lines(&self.dir.path().join(file))?;
            ensure!(read == expected, "{read:?}");
            Ok(())
        })
        .await
    }

    fn port(&self) -> &str {
        self.server.rsplit(':').next().unwrap_or_default()
    }

    fn command(&self, line: &str) -> Run {
        Run::new("/bin/bash")
            .args(["--norc", "-o", "pipefail", "-c", line])
            .dir(self.dir.path())
            .env("PATH", &format!("{}:{}", self.tools.display(), std::env::var("PATH").unwrap_or_default()))
            .env("LC_ALL", "C")
            .env("B", &format!("--bootstrap-server {}", self.server))
            .env("PORT", self.port())
    }

    fn output(&self, line: &str) -> Result<String> {
        Ok(self.command(line).output()?.text())
    }

    fn refusal(&self, line: &str) -> Result<String> {
        let output = self.command(line).may_fail().output()?;
        ensure!(!output.success, "{line} has succeeded");
        Ok(output.stderr)
    }
}

/// Without the spaces with which Kafka's tools pad their lines.
fn trimmed(text: &str) -> String {
    text.trim_end().lines().map(str::trim_end).collect::<Vec<_>>().join("\n")
}

#[test]
fn they_print_what_kafkas_tools_print() -> Result<()> {
    let (shell, id) = match (std::env::var_os("KAFKA_TOOLS"), std::env::var("KAFKA_SERVER")) {
        (Some(tools), Ok(server)) => {
            (Shell { dir: tempfile::tempdir()?, tools: tools.into(), server, _broker: None }, "1")
        }
        _ => (Shell::with_chronik(&format!("{AUTHORIZER}super.users: User:ANONYMOUS\n"))?, "3"),
    };

    let transcript = include_str!("kafka_tools.txt").replace("$ID", id).replace("$PORT", shell.port());
    for case in transcript.split("\n$ ").skip(1) {
        let (line, expected) = case.split_once('\n').unwrap_or((case, ""));
        let pattern = Regex::new(&format!("^{}$", regex::escape(&trimmed(expected)).replace('…', ".*")))?;
        let printed = trimmed(&shell.output(line)?);
        ensure!(pattern.is_match(&printed), "{line}\nprinted:\n{printed}\nexpected:\n{expected}");
    }
    Ok(())
}

#[test]
fn what_is_not_supported_is_named() -> Result<()> {
    let shell = Shell::with_chronik("auto.create.topics.enable: false\n")?;
    for (line, words) in [
        (
            "kafka-topics $B --create --topic a --replica-assignment 3",
            "kafka-topics: --replica-assignment is not supported",
        ),
        (
            "kafka-console-consumer.sh $B --include 'a.*'",
            "kafka-console-consumer: --include is not supported",
        ),
        (
            "kafka-console-consumer $B --topic a --property value.deserializer=x",
            "value.deserializer is not supported",
        ),
        (
            "kafka-console-producer $B --topic a --property parse.headers=true",
            "parse.headers is not supported",
        ),
        (
            "kafka-console-producer $B --topic a --command-property max.block.ms=200",
            "topic a was not created in time",
        ),
        ("kafka-consumer-groups $B --reset-offsets --group g --all-topics --execute", "--to-earliest"),
        ("kafka-configs $B --alter --entity-type topics --add-config retention.ms=1", "--entity-name"),
        ("kafka-consumer-groups $B --delete --group g --to-earliest", "--to-earliest"),
        (
            "kafka-acls $B --add --producer --topic a --allow-principal User:a --deny-host 10.0.0.1",
            "--deny-host needs",
        ),
        (
            "kafka-acls $B --add --idempotent --operation Write --topic a --allow-principal User:a",
            "--idempotent needs",
        ),
        ("kafka-acls $B --remove --topic a --operation Read", "--allow-principal"),
    ] {
        let refusal = shell.refusal(line)?;
        ensure!(refusal.contains(words), "{line}: {refusal}");
    }
    Ok(())
}

/// Waits until the members of the group `g` have these numbers of partitions.
async fn await_shares(client: &mut Client, expected: &[usize]) -> Result<()> {
    eventually(async || {
        let group = client.describe_group("g").await?;
        let mut shares: Vec<usize> = group.members.iter().map(|member| member.assigned.len()).collect();
        shares.sort_unstable();
        ensure!(shares == expected, "{group:?}");
        Ok(())
    })
    .await
}

async fn await_no_lag(client: &mut Client) -> Result<()> {
    eventually(async || {
        let committed = client.committed("g").await?;
        ensure!(committed.len() == client.topic("t").await?.partitions.len(), "{committed:?}");
        for at in committed {
            ensure!(at.offset == client.list_offset("t", at.partition, Position::Latest).await?, "{at:?}");
        }
        Ok(())
    })
    .await
}

fn lines(file: &Path) -> Result<Vec<u32>> {
    std::fs::read_to_string(file)?.lines().map(|line| line.parse().context("a number")).collect()
}

#[tokio::test]
async fn consumers_of_a_group_share_its_partitions_and_print_each_record_once() -> Result<()> {
    let shell = Shell::with_chronik("")?;
    let client = &mut Client::connect(&shell.server, TIMEOUT).await?;
    let consumer = |file: &str| {
        shell
            .command(&format!("exec kafka-console-consumer $B --topic t --group g --from-beginning > {file}"))
            .start()
    };
    let produce = |from: u32| {
        let options = "--topic t --property parse.key=true --property key.separator=:";
        shell.output(&format!(
            "seq {from} {} | sed 's/.*/&:&/' | kafka-console-producer $B {options}",
            from + 99
        ))
    };
    shell.output("kafka-topics $B --create --topic t --partitions 3")?;

    let mut first = consumer("first")?;
    await_shares(client, &[3]).await?;
    produce(0)?;
    let mut second = consumer("second")?;
    await_shares(client, &[1, 2]).await?;
    produce(100)?;
    shell.output("kafka-topics $B --alter --topic t --partitions 4")?;
    await_shares(client, &[2, 2]).await?;
    produce(200)?;
    await_no_lag(client).await?;

    // It leaves at once, and not when its session expires.
    first.stop()?;
    ensure!(client.describe_group("g").await?.members.len() == 1);
    produce(300)?;
    await_no_lag(client).await?;
    second.stop()?;

    let [first, second] = ["first", "second"].map(|file| lines(&shell.dir.path().join(file)));
    let mut all = [first?, second?].concat();
    all.sort_unstable();
    ensure!(all == (0..400).collect::<Vec<u32>>(), "{all:?}");
    Ok(())
}

#[tokio::test]
async fn records_that_cannot_be_written_out_are_not_committed() -> Result<()> {
    let shell = Shell::with_chronik("")?;
    shell.output("echo one | kafka-console-producer $B --topic t")?;
    shell.refusal(
        "kafka-console-consumer $B --topic t --group g --from-beginning --max-messages 1 > /dev/full",
    )?;

    let mut client = Client::connect(&shell.server, TIMEOUT).await?;
    ensure!(client.committed("g").await?.is_empty());
    Ok(())
}

#[tokio::test]
async fn an_offline_partition_does_not_hold_up_the_others() -> Result<()> {
    let mut cluster = Cluster::new(3, "")?;
    cluster.voters(&[1, 2, 3]).await?;
    let shell = Shell::of_cluster(&cluster)?;
    shell.output("kafka-topics $B --create --topic t --partitions 3 --replication-factor 1")?;
    let partitions = cluster.client().await?.topic("t").await?.partitions;

    let mut consumer =
        shell.command("exec kafka-console-consumer $B --topic t --from-beginning > read").start()?;
    cluster.shell.output("produce --topic t --partition 2", b"1")?;
    shell.await_lines("read", &[1]).await?;

    let leader = u16::try_from(partitions[0].leader.context("a leader")?)?;
    cluster.kill(leader);
    cluster.shell.output("produce --topic t --partition 2", b"2")?;
    shell.await_lines("read", &[1, 2]).await?;

    cluster.start(leader)?;
    cluster.shell.output("produce --topic t --partition 0", b"3")?;
    shell.await_lines("read", &[1, 2, 3]).await?;
    consumer.stop()?;
    Ok(())
}

#[tokio::test]
async fn a_committed_offset_that_is_out_of_range_is_named() -> Result<()> {
    let shell = Shell::with_chronik("")?;
    let consume = "kafka-console-consumer $B --topic t --group g --from-beginning --max-messages 1 2>&1";
    shell.output("seq 3 | kafka-console-producer $B --topic t")?;
    shell.output(consume)?;
    Client::connect(&shell.server, TIMEOUT).await?.delete_records("t", 0, 2).await?;

    let printed = shell.output(consume)?;
    ensure!(printed.contains("continuing at offset 2\n3\n"), "{printed}");
    Ok(())
}

#[tokio::test]
async fn records_that_replace_lost_ones_are_not_skipped() -> Result<()> {
    let mut cluster = Cluster::new(3, "")?;
    cluster.voters(&[1, 2, 3]).await?;
    let shell = Shell::of_cluster(&cluster)?;
    let unclean = "--config unclean.leader.election.enable=true --config min.insync.replicas=1";
    shell.output(&format!("kafka-topics $B --create --topic t --replication-factor 2 {unclean}"))?;
    let replicas = cluster.client().await?.topic("t").await?.partitions.remove(0).replicas;
    let (leader, follower) = (u16::try_from(replicas[0])?, u16::try_from(replicas[1])?);
    cluster.shell.output("produce --topic t", b"1")?;
    cluster.kill(follower);
    cluster.shell.output("produce --topic t", b"2\n3")?;
    let mut consumer =
        shell.command("exec kafka-console-consumer $B --topic t --from-beginning > read 2> notes").start()?;
    shell.await_lines("read", &[1, 2, 3]).await?;

    // When it continues, its offset is in range again.
    consumer.signal(Signal::STOP)?;
    cluster.kill(leader);
    cluster.start(follower)?;
    cluster.shell.output("produce --topic t", b"4\n5\n6")?;
    consumer.signal(Signal::CONT)?;

    shell.await_lines("read", &[1, 2, 3, 4, 5, 6]).await?;
    consumer.stop()?;
    let notes = std::fs::read_to_string(shell.dir.path().join("notes"))?;
    ensure!(
        notes.contains("t-0 was truncated: its new leader lacks the records from offset 1 on"),
        "{notes}"
    );
    Ok(())
}

#[tokio::test]
#[ignore = "long: run by `cargo xtask test long`"]
async fn a_group_continues_when_its_coordinator_dies() -> Result<()> {
    let mut cluster = Cluster::new(3, "")?;
    cluster.voters(&[1, 2, 3]).await?;
    let shell = Shell::of_cluster(&cluster)?;
    shell.output("kafka-topics $B --create --topic t --partitions 1 --replication-factor 3")?;
    let mut consumer = shell
        .command("exec kafka-console-consumer $B --topic t --group g --from-beginning > read")
        .start()?;

    // One of them is the coordinator.
    for id in 1..=3 {
        cluster.shell.output("produce --topic t", id.to_string().as_bytes())?;
        await_no_lag(&mut cluster.client().await?).await?;
        cluster.kill(id);
        cluster.start(id)?;
        // Otherwise the next kill could leave one replica in sync.
        eventually(async || {
            let in_sync = cluster.client().await?.topic("t").await?.partitions.remove(0).isr;
            ensure!(in_sync.len() == 3, "in sync: {in_sync:?}");
            Ok(())
        })
        .await?;
    }
    cluster.shell.output("produce --topic t", b"4")?;
    await_no_lag(&mut cluster.client().await?).await?;

    shell.await_lines("read", &[1, 2, 3, 4]).await?;
    consumer.stop()?;
    Ok(())
}

#[tokio::test]
#[ignore = "long: run by `cargo xtask test long`"]
async fn a_group_notices_a_truncation_since_its_commit() -> Result<()> {
    let mut cluster = Cluster::new(3, "")?;
    cluster.voters(&[1, 2, 3]).await?;
    let shell = Shell::of_cluster(&cluster)?;
    let unclean = "--config unclean.leader.election.enable=true --config min.insync.replicas=1";
    shell.output(&format!("kafka-topics $B --create --topic t --replication-factor 2 {unclean}"))?;
    let replicas = cluster.client().await?.topic("t").await?.partitions.remove(0).replicas;
    let (leader, follower) = (u16::try_from(replicas[0])?, u16::try_from(replicas[1])?);
    let consume = "kafka-console-consumer $B --topic t --group g --from-beginning --max-messages 3 >> read";

    cluster.shell.output("produce --topic t", b"1")?;
    cluster.kill(follower);
    cluster.shell.output("produce --topic t", b"2\n3")?;
    shell.output(consume)?;

    cluster.kill(leader);
    cluster.start(follower)?;
    cluster.shell.output("produce --topic t", b"4\n5\n6\n7\n8")?;
    shell.output(consume)?;
    shell.await_lines("read", &[1, 2, 3, 4, 5, 6]).await
}
