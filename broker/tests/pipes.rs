//! `chronik consume` in a pipe: with slow readers, beside other members, and with partitions that fail.

mod seeded;

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use chronik_rig::process::until;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::common::TIMEOUT;
use crate::common::cluster::{Cluster, eventually};
use crate::groups::Member;

const SETTINGS: &str = "group.initial.rebalance.delay.ms: 0\n";
/// Of 200 bytes each: more than a pipe and the tool's queue hold.
const RECORDS: usize = 6000;

/// A running command, which is killed if a test fails.
struct Tool(Child);

impl Tool {
    fn start(
        cluster: &Cluster,
        line: &str,
        stdout: impl Into<Stdio>,
        stderr: impl Into<Stdio>,
    ) -> Result<Tool> {
        let mut command = cluster.shell.command(line);
        restore_interrupt(&mut command);
        Ok(Tool(command.stdout(stdout).stderr(stderr).spawn()?))
    }

    fn signal(&mut self, signal: Signal) -> Result<()> {
        if self.0.try_wait()?.is_none() {
            kill_process(Pid::from_child(&self.0), signal)?;
        }
        Ok(())
    }

    fn wait(&mut self) -> Result<ExitStatus> {
        // A rebalance may wait for a session to expire.
        until("the command's end", 2 * TIMEOUT, || Ok(self.0.try_wait()?.is_some()))?;
        Ok(self.0.wait()?)
    }
}

impl Drop for Tool {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A script's background jobs ignore SIGINT. A tool would inherit that, and miss a signal that arrives before it has a handler.
#[allow(unsafe_code)]
fn restore_interrupt(command: &mut Command) {
    // SAFETY: `signal` is async-signal-safe, and gets no handler to call.
    unsafe {
        command.pre_exec(|| {
            libc::signal(libc::SIGINT, libc::SIG_DFL);
            Ok(())
        });
    }
}

/// Creates the topic `t`, whose records are the numbers below [`RECORDS`].
async fn fill(cluster: &Cluster, partitions: usize) -> Result<()> {
    cluster.expect(&format!("topics create t --partitions {partitions}"), "").await?;
    for partition in 0..partitions {
        let lines: String =
            (partition..RECORDS).step_by(partitions).map(|number| format!("{number:0199}\n")).collect();
        cluster.shell.output(&format!("produce t --partition {partition}"), lines.as_bytes())?;
    }
    Ok(())
}

/// Fails at a line that is not whole.
fn numbers(text: &str) -> Result<Vec<usize>> {
    let whole = |line: &str| {
        line.trim_end().parse().ok().filter(|_| line.len() == 200).with_context(|| line.to_owned())
    };
    text.split_inclusive('\n').map(whole).collect()
}

fn describe(cluster: &Cluster, group: &str) -> Result<Value> {
    Ok(serde_json::from_str(&cluster.shell.output(&format!("groups describe {group} --json"), b"")?)?)
}

fn sum(group: &Value, field: &str) -> u64 {
    group["partitions"].as_array().into_iter().flatten().filter_map(|row| row[field].as_u64()).sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blocked_reader_holds_up_no_commit_no_rebalance_and_no_signal() -> Result<()> {
    let cluster = Cluster::new(1, SETTINGS)?;
    fill(&cluster, 2).await?;
    let (mut reader, writer) = std::io::pipe()?;
    let mut blocked = Tool::start(&cluster, "consume t --group g", writer, Stdio::inherit())?;
    let mut of_first = String::new();
    (&mut reader).take(10_000).read_to_string(&mut of_first)?;
    eventually(async || {
        let group = describe(&cluster, "g")?;
        ensure!(sum(&group, "offset") > 0, "{group}");
        Ok(())
    })
    .await?;

    let of_second = cluster.shell.output("consume t --group g", b"")?;
    blocked.signal(Signal::TERM)?;
    assert!(blocked.wait()?.success());

    let group = describe(&cluster, "g")?;
    assert_eq!(group["members"].as_array().map(Vec::len), Some(0));
    let of_last = cluster.shell.output("consume t --group g", b"")?;
    // What is left in the first one's pipe is never read.
    let printed = BTreeSet::from_iter(numbers(&[of_first, of_second.clone(), of_last].concat())?);
    assert!(!of_second.is_empty() && printed.into_iter().eq(0..RECORDS), "{group}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupt_right_after_the_start_ends_a_member() -> Result<()> {
    let cluster = Cluster::new(1, SETTINGS)?;
    cluster.expect("topics create t", "").await?;
    let mut member = Tool::start(&cluster, "consume t --group g --follow", Stdio::null(), Stdio::inherit())?;

    member.signal(Signal::INT)?;
    let status = member.wait()?;
    assert!(status.success() || status.signal() == Some(libc::SIGINT), "{status}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blocked_share_member_ends_at_a_signal_and_accepts_nothing_that_was_not_read() -> Result<()> {
    let cluster = Cluster::new(1, "")?;
    fill(&cluster, 1).await?;
    cluster.expect("groups reset-offsets g --share --topic t --to-earliest", "").await?;
    let (reader, writer) = std::io::pipe()?;
    let mut blocked = Tool::start(&cluster, "consume t --share-group g", writer, Stdio::inherit())?;
    until("records in the pipe", TIMEOUT, || Ok(rustix::io::ioctl_fionread(&reader)? > 0))?;

    blocked.signal(Signal::INT)?;
    assert!(blocked.wait()?.success());
    assert_eq!(sum(&describe(&cluster, "g")?, "offset"), 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_waits_for_the_partitions_that_a_new_style_member_hands_over() -> Result<()> {
    let cluster = Cluster::new(1, SETTINGS)?;
    fill(&cluster, 2).await?;
    // The first lookup of a coordinator creates the offsets' topic.
    cluster.client().await?.describe_group("new").await?;
    let mut other = Member::new(&cluster.running[&1], "other").await?;
    while other.partitions().count() < 2 {
        assert_eq!(other.heartbeat().await?, 0);
    }

    let out = tempfile::NamedTempFile::new()?;
    let (messages, stderr) = std::io::pipe()?;
    let mut tool = Tool::start(&cluster, "consume t --group new", out.reopen()?, stderr)?;
    let message = BufReader::new(messages).lines().next().context("it has ended without a word")??;
    assert_eq!(message, "Still trying: other members of group new have yet to hand over partitions");

    eventually(async || {
        other.heartbeat().await?;
        ensure!(tool.0.try_wait()?.is_some_and(|status| status.success()));
        Ok(())
    })
    .await?;
    assert_eq!(numbers(&std::fs::read_to_string(&out)?)?.len(), RECORDS / 2);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partition_whose_broker_is_away_is_named_and_holds_up_no_other() -> Result<()> {
    let mut cluster = Cluster::new(2, SETTINGS)?;
    cluster.expect("topics create t --partitions 2 --replication-factor 1", "").await?;
    for (partition, broker) in [(0, 2), (1, 1)] {
        cluster.move_to("t", partition, &[broker]).await?;
        cluster
            .shell
            .output(&format!("produce t --partition {partition}"), format!("on {broker}").as_bytes())?;
    }
    // The topics of groups are created while both brokers run.
    cluster.expect("groups reset-offsets s --share --topic t --to-latest", "").await?;
    cluster.shell.output("cluster health --wait 1m", b"")?;
    cluster.running.remove(&2).context("broker 2")?.stop()?;

    let output = cluster.shell.run("consume t --timeout-ms 100", b"")?;
    assert_eq!((output.status.code(), output.stdout), (Some(1), b"on 1\n".to_vec()));
    assert!(String::from_utf8(output.stderr)?.ends_with("chronik: 1 partition could not be read: t-0\n"));

    let error = cluster.shell.refusal("consume t --share-group s --timeout-ms 100", b"")?;
    assert!(error.ends_with("chronik: 1 partition could not be read: t-0\n"), "{error}");

    let (reader, writer) = std::io::pipe()?;
    let mut tool = Tool::start(&cluster, "consume t", writer.try_clone()?, writer)?;
    let mut lines = BufReader::new(reader).lines();
    let mut next_line = || anyhow::Ok(lines.next().context("no further line")??);
    assert_eq!(next_line()?, "on 1");
    assert!(next_line()?.starts_with("Still trying: t-0: "));
    cluster.start(2)?;
    assert_eq!(next_line()?, "on 2");
    assert!(tool.wait()?.success());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_follower_has_one_waiting_fetch_and_ends_with_its_reader() -> Result<()> {
    let cluster = Cluster::new(1, "")?;
    cluster.expect("topics create t --partitions 50", "").await?;
    cluster.shell.output("consume t", b"")?;
    let fetches = || {
        let metrics = cluster.running[&1].metrics()?;
        anyhow::Ok(metrics.value("chronik_requests_total", &[("api", "Fetch")]).unwrap_or(0.0))
    };

    let began = Instant::now();
    let (reader, writer) = std::io::pipe()?;
    let mut tool = Tool::start(&cluster, "consume t --follow", writer, Stdio::inherit())?;
    until("three fetches", TIMEOUT, || Ok(fetches()? >= 3.0))?;
    // A slow machine only sends fewer.
    assert!(fetches()? <= 1.0 + began.elapsed().div_duration_f64(Duration::from_millis(400)));

    drop(reader);
    assert!(tool.wait()?.success());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_that_is_deleted_ends_only_its_own_partitions() -> Result<()> {
    let cluster = Cluster::new(1, "")?;
    for topic in ["gone", "kept"] {
        cluster.expect(&format!("topics create {topic} --partitions 1"), "").await?;
    }
    cluster.shell.output("produce gone", b"first")?;
    let (reader, writer) = std::io::pipe()?;
    let line = "consume gone kept --follow --from-beginning --max 2";
    let mut tool = Tool::start(&cluster, line, writer.try_clone()?, writer)?;
    let mut lines = BufReader::new(reader).lines().map_while(Result::ok);

    assert_eq!(lines.next().as_deref(), Some("first"));
    cluster.shell.output("topics delete gone", b"")?;
    assert!(lines.any(|line| line.starts_with("gone-0 is left out: topic gone was deleted")));
    cluster.shell.output("produce kept", b"second")?;
    let rest: BTreeSet<String> = lines.collect();
    assert_eq!(rest, ["second", "chronik: 1 partition could not be read: gone-0"].map(String::from).into());
    assert_eq!(tool.wait()?.code(), Some(1));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_that_is_created_again_is_neither_read_nor_committed() -> Result<()> {
    const LINES: usize = 60_000;
    let cluster = Cluster::new(1, SETTINGS)?;
    let create = async |letter: &str| {
        cluster.expect("topics create t --partitions 1", "").await?;
        cluster.shell.output("produce t", (letter.repeat(99) + "\n").repeat(LINES).as_bytes())
    };

    // The first fetch does not get all records.
    create("a").await?;
    let mut tools = Vec::new();
    for line in ["consume t", "consume t --group g"] {
        let (mut reader, writer) = std::io::pipe()?;
        let tool = Tool::start(&cluster, line, writer, Stdio::null())?;
        reader.read_exact(&mut [0])?;
        tools.push((tool, reader));
    }
    // Stopped, they cannot notice the moment without a topic.
    tools.iter_mut().try_for_each(|(tool, _)| tool.signal(Signal::STOP))?;
    cluster.shell.output("topics delete t", b"")?;
    create("b").await?;

    for (mut tool, mut reader) in tools {
        tool.signal(Signal::CONT)?;
        let mut printed = String::new();
        reader.read_to_string(&mut printed)?;
        assert!(tool.wait()?.code() == Some(1) && !printed.contains('b'));
    }
    assert_eq!(cluster.shell.output("consume t --group g", b"")?.lines().count(), LINES);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_follows_reads_a_new_partition_from_its_start() -> Result<()> {
    let cluster = Cluster::new(1, SETTINGS)?;
    cluster.expect("topics create t --partitions 1", "").await?;
    let (reader, writer) = std::io::pipe()?;
    let mut tool = Tool::start(&cluster, "consume t --group g --follow --max 1", writer, Stdio::inherit())?;
    cluster.expect("groups export-offsets g", "t,0,0").await?;

    tool.signal(Signal::STOP)?;
    cluster.shell.output("topics alter t --partitions 2", b"")?;
    cluster.shell.output("produce t --partition 1", b"first")?;
    tool.signal(Signal::CONT)?;
    assert_eq!(std::io::read_to_string(reader)?, "first\n");
    assert!(tool.wait()?.success());
    Ok(())
}
