//! The command line tools in a shell: input as people save it, closed pipes, Ctrl-C, and the flags of Kafka's tools and kcat.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use chronik_client::compression::Codec;
use chronik_client::{CommittedOffset, NewTopic, batches};
use chronik_rig::server::Server;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::common::TIMEOUT;
use crate::common::cluster::Cluster;
use crate::logs;
use crate::transactions::Producer;

/// Runs commands against one broker.
pub struct Shell {
    pub server: String,
}

impl Shell {
    pub fn command(&self, line: &str) -> Command {
        let mut command = Command::new(crate::common::PROGRAM);
        command.args(line.split(' ')).env("CHRONIK_BOOTSTRAP", &self.server).stdin(Stdio::null());
        command
    }

    /// The result of a command, whose arguments are separated by spaces.
    pub fn run(&self, line: &str, input: &[u8]) -> Result<Output> {
        let mut command = self.command(line);
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        child.stdin.take().context("stdin")?.write_all(input)?;
        Ok(child.wait_with_output()?)
    }

    /// The output of a command that succeeds.
    pub fn output(&self, line: &str, input: &[u8]) -> Result<String> {
        let output = self.run(line, input)?;
        ensure!(output.status.success(), "{line}: {output:?}");
        Ok(String::from_utf8(output.stdout)?)
    }

    /// The messages of a command that fails.
    pub fn refusal(&self, line: &str, input: &[u8]) -> Result<String> {
        let output = self.run(line, input)?;
        ensure!(!output.status.success(), "{line}: {output:?}");
        Ok(String::from_utf8(output.stderr)?)
    }

    /// Keys and values of all records in a topic.
    fn records(&self, topic: &str) -> Result<Vec<(Value, Value)>> {
        let lines = self.output(&format!("consume --topic {topic} --format json"), b"")?;
        let records = lines.lines().map(|line| {
            let record: Value = serde_json::from_str(line)?;
            Ok((record["key"].clone(), record["value"].clone()))
        });
        records.collect()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tools_work_in_a_shell() -> Result<()> {
    let dir = tempfile::tempdir()?;
    // As in `chronik broker 2>&1 | head`: it keeps serving, also when it logs something.
    let mut broker =
        crate::common::start_after("exec 2> >(true)", dir.path(), "transaction.state.log.num.partitions: 1")?;
    broker.wait_ready()?;
    let shell = Shell { server: broker.bootstrap.clone() };
    shell.output("configs alter --loggers 3 --config chronik_broker.net=DEBUG", b"")?;

    good_lines_are_sent(&shell).context("produce")?;
    a_steady_stream_is_sent_and_survives_a_signal(&shell).context("produce from a stream")?;
    values_can_be_null_and_compressed(&shell, &broker).await.context("produce with null and compression")?;
    kafka_flags_work(&shell).context("flags of other tools")?;
    only_printed_records_count_as_the_last(&shell, &broker).context("consume in transactions")?;
    new_partitions_are_followed(&shell).context("consume --follow")?;
    offsets_move_to_a_time(&shell, &broker).await.context("reset-offsets")?;
    closed_pipes_end_quietly(&shell, dir.path()).context("closed pipes")?;
    an_interrupted_benchmark_leaves_nothing(&shell).context("bench")?;
    manual_and_completions(&shell, dir.path()).context("man and completions")?;
    broker.check_alive()
}

fn good_lines_are_sent(shell: &Shell) -> Result<()> {
    let missing = shell.refusal("produce --topic lines", b"")?;
    ensure!(missing.contains("chronik topics create lines"), "{missing}");
    let invalid = shell.refusal("produce --topic lines?", b"")?;
    ensure!(invalid.contains("ASCII alphanumerics") && !invalid.contains("topics create"), "{invalid}");

    shell.output("topics create lines --partitions 1 --config cleanup.policy=compact", b"")?;
    let input = b"\xef\xbb\xbfa\t1\r\n\r\nno separator\nNULL\t2\nb\t\"x\"\t\\";
    let why = shell.refusal("produce --topic lines --null-marker NULL -k \\t", input)?;
    ensure!(why.contains("line 3: no key separator \"\\t\" in \"no separator\"\n"), "{why}");
    ensure!(
        why.contains("line 4: ") && why.contains("INVALID_RECORD"),
        "a compacted topic needs keys: {why}"
    );
    ensure!(why.contains("2 records sent") && why.ends_with("chronik: 2 lines could not be sent\n"), "{why}");
    let expected = vec![(json!("a"), json!("1")), (json!("b"), json!("\"x\"\t\\"))];
    ensure!(shell.records("lines")? == expected, "{:?}", shell.records("lines"));

    // Together, they exceed max.message.bytes.
    shell.output("topics create large --partitions 1", b"")?;
    let small = [b's'; 1000];
    let large = vec![b'l'; 1_000_000];
    let too_large = vec![b't'; 2_000_000];
    let lines = std::iter::repeat_n(&small[..], 300).chain([&large[..], &too_large, &small]);
    let why = shell.refusal("produce --topic large", &lines.collect::<Vec<_>>().join(&b'\n'))?;
    ensure!(why.contains("302 records sent") && why.contains("line 302: "), "{why}");
    ensure!(shell.records("large")?.len() == 302);

    shell.output("topics create whole", b"")?;
    shell.output("produce --topic whole --whole", b"{\n  \"a\": 1\n}\n")?;
    ensure!(shell.records("whole")? == [(Value::Null, json!("{\n  \"a\": 1\n}\n"))]);
    Ok(())
}

fn a_steady_stream_is_sent_and_survives_a_signal(shell: &Shell) -> Result<()> {
    shell.output("topics create stream --partitions 1", b"")?;
    let mut produce =
        shell.command("produce --topic stream -k :").stdin(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let mut input = produce.stdin.take().context("stdin")?;

    // Empty lines are skipped: they leave no pause, and never fill a batch.
    input.write_all(b"first:1\n")?;
    let (has_arrived, started) = (AtomicBool::new(false), Instant::now());
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let is_done = || has_arrived.load(Ordering::Relaxed) || started.elapsed() > TIMEOUT;
            while !is_done() && input.write_all(&[b'\n'; 1000]).is_ok() {}
        });
        while shell.records("stream")?.is_empty() {
            ensure!(started.elapsed() < TIMEOUT, "the first line waits for a pause");
        }
        has_arrived.store(true, Ordering::Relaxed);
        Ok(())
    })?;

    input.write_all(format!("{}incomplete:", "k:v\n".repeat(1000)).as_bytes())?;
    while rustix::io::ioctl_fionread(&input)? > 0 {
        ensure!(started.elapsed() < TIMEOUT, "the input is not read");
        std::thread::yield_now();
    }
    rustix::process::kill_process(rustix::process::Pid::from_child(&produce), rustix::process::Signal::TERM)?;
    let output = produce.wait_with_output()?;
    let said = String::from_utf8(output.stderr)?;
    ensure!(output.status.code() == Some(143) && said == "1001 records sent to stream.\n", "{said}");
    ensure!(shell.records("stream")?.len() == 1001, "{said}");
    Ok(())
}

async fn values_can_be_null_and_compressed(shell: &Shell, broker: &Server) -> Result<()> {
    shell.output("topics create nulls --partitions 1", b"")?;
    shell.output("produce --topic nulls -K : --null-marker NULL -z zstd", b"a:NULL\nb:x")?;
    ensure!(shell.records("nulls")? == [(json!("a"), Value::Null), (json!("b"), json!("x"))]);
    let fetched = logs::client(broker).await?.fetch("nulls", 0, 0, 1 << 20, 0).await?;
    let codecs = batches(fetched.records).map(|batch| Ok(Codec::of(batch?.attributes)?));
    ensure!(codecs.collect::<Result<Vec<_>>>()?.iter().all(|codec| *codec == Codec::Zstd));
    Ok(())
}

fn kafka_flags_work(shell: &Shell) -> Result<()> {
    let server = &shell.server;
    shell.output(&format!("topics create --bootstrap-server {server} --topic kafka --partitions 1"), b"")?;
    shell.output("topics create --topic kafka --if-not-exists", b"")?;
    shell.output(&format!("produce --broker-list {server} --topic kafka --sync"), b"1\n2\n3\n4")?;
    for (flags, printed) in [
        ("--from-beginning --timeout-ms 1", "1\n2\n3\n4\n"),
        ("-o -2 -e", "3\n4\n"),
        ("-o beginning -c 1", "1\n"),
        ("--offset 1 --max-messages 2", "2\n3\n"),
        ("--offset latest --timeout-ms 1", ""),
        ("--from-time 2020-01-01 -n 1", "1\n"),
    ] {
        let output = shell.output(&format!("consume -b {server} -t kafka {flags}"), b"")?;
        ensure!(output == printed, "{flags}: {output}");
    }
    for (line, tip) in [
        ("topics --list", "chronik topics list"),
        ("consume --topic kafka -J", "--format json"),
        ("produce --topic kafka --property parse.key=true", "--key-separator"),
        ("-b localhost -L", "chronik topics list"),
    ] {
        let message = shell.refusal(line, b"")?;
        ensure!(message.contains("tip: ") && message.contains(tip), "{line}: {message}");
    }
    let listed: Value = serde_json::from_str(&shell.output("topics list --json", b"")?)?;
    let listed = listed.as_array().context("a list")?.iter().find(|topic| topic["topic"] == "kafka");
    ensure!(listed == Some(&json!({ "topic": "kafka", "partitions": 1, "replicas": 1, "state": "ok" })));
    let status: Value = serde_json::from_str(&shell.output("cluster status --json", b"")?)?;
    let node = json!([{ "node": 3, "address": server, "rack": null, "state": "ready",
        "leads": status["partitions"], "quorum": "controller", "lag": 0 }]);
    ensure!((&status["controller"], &status["nodes"]) == (&json!(3), &node), "{status}");
    ensure!(shell.output("cluster status", b"")?.contains(", all in sync\n"));
    shell.output("topics delete --topic kafka", b"")?;
    shell.output("topics delete --topic kafka --if-exists", b"")?;
    Ok(())
}

fn only_printed_records_count_as_the_last(shell: &Shell, broker: &Server) -> Result<()> {
    // The producer's timestamps are years old, so retention would delete its records during a slow run.
    shell.output("topics create t --partitions 1 -c retention.ms=-1", b"")?;
    let mut producer = Producer::connect(broker, "tx")?;
    producer.init(60_000)?;
    for (values, commit) in [("a b", true), ("x", false), ("c", true), ("y", false)] {
        values.split(' ').try_for_each(|value| producer.produce(value))?;
        producer.end(commit)?;
    }
    producer.produce("open")?;
    let properties = tempfile::NamedTempFile::new()?;
    std::fs::write(&properties, "isolation.level=read_uncommitted\n")?;
    for (flags, printed) in [
        ("--offset -3 --isolation-level read_uncommitted", "c\ny\nopen\n"),
        (&format!("--offset -1 --consumer.config {}", properties.path().display()), "open\n"),
        ("--offset -2", "b\nc\n"),
        ("--offset -4 --isolation-level read_committed", "a\nb\nc\n"),
        ("--offset -1 --isolation-level read_committed --timeout-ms 1", "c\n"),
        ("--offset -0", ""),
    ] {
        let output = shell.output(&format!("consume --topic t {flags}"), b"")?;
        ensure!(output == printed, "{flags}: {output}");
    }
    producer.end(false)
}

fn new_partitions_are_followed(shell: &Shell) -> Result<()> {
    shell.output("topics create growing --partitions 1", b"")?;
    shell.output("produce --topic growing", b"old")?;
    let follow = "consume --topic growing --follow --offset -1 --max 2 --timeout-ms 60000";
    let mut consumer = shell.command(follow).stdout(Stdio::piped()).spawn()?;
    let mut output = BufReader::new(consumer.stdout.take().context("stdout")?).lines();
    ensure!(output.next().transpose()?.as_deref() == Some("old"));
    shell.output("topics alter growing --partitions 2", b"")?;
    shell.output("produce --topic growing --partition 1", b"new")?;
    ensure!(output.next().transpose()?.as_deref() == Some("new"));
    ensure!(consumer.wait()?.success());
    Ok(())
}

async fn offsets_move_to_a_time(shell: &Shell, broker: &Server) -> Result<()> {
    let mut client = logs::client(broker).await?;
    logs::topic(&mut client, "times", &[("retention.ms", "-1")]).await?;
    // 2024-01-01, 2024-01-02 and 2024-01-03.
    for day in 0..3 {
        logs::produce(&mut client, "times", &[(1_704_067_200_000 + day * 86_400_000, b"k", Some(b"v"))])
            .await?;
    }
    let offset = |offset| CommittedOffset { topic: "times".to_string(), partition: 0, offset };
    client.commit("g", &[offset(3)]).await?;
    let reset = "groups reset-offsets --group g --topic times:0";
    let shown = shell.output(&format!("{reset} --to-time 2024-01-02 --dry-run --json"), b"")?;
    let expected = json!([{ "topic": "times", "partition": 0, "before": 3, "now": 1 }]);
    ensure!(serde_json::from_str::<Value>(&shown)? == expected, "{shown}");
    ensure!(client.committed("g").await? == [offset(3)], "--dry-run changes nothing");
    for (flags, why) in [
        ("--to-earliest", "add --execute"),
        ("--to-offset 4 --execute", "times-0 has no offset 4; the nearest is 3"),
        ("--to-time 2099-01-01 --execute", "is in the future"),
    ] {
        let refusal = shell.refusal(&format!("{reset} {flags}"), b"")?;
        ensure!(refusal.contains(why), "{refusal}");
    }
    let seconds = shell.refusal(&format!("{reset} --to-time 1704153600"), b"")?;
    ensure!(seconds.contains("for 2024-01-02 00:00:00.000, append 000"), "{seconds}");
    for (time, expected) in [
        ("--to-datetime 2024-01-02T00:00:00.001", 2),
        ("--to-time 1704153600000", 1),
        ("--by-duration P1D", 3),
    ] {
        shell.output(&format!("{reset} {time} --execute"), b"")?;
        ensure!(client.committed("g").await? == [offset(expected)], "{time}");
    }
    Ok(())
}

/// Every command that prints, with a reader that has already ended.
fn closed_pipes_end_quietly(shell: &Shell, dir: &Path) -> Result<()> {
    let data = dir.join("data");
    let data = data.display();
    for line in [
        "config",
        "completions bash",
        "topics list",
        "topics describe times",
        "groups list",
        "groups describe g",
        "transactions list",
        "configs describe --broker 3",
        "log-dirs",
        "cluster status",
        "consume --topic large",
        &format!("wal inspect {data}/wal"),
        &format!("wal verify {data}/wal"),
        "bench --producers 1 --partitions 1 --warmup 0 --duration 0.1",
    ] {
        let closed = || std::io::pipe().map(|(_, writer)| writer);
        let output = shell.command(line).stdout(closed()?).stderr(Stdio::piped()).output()?;
        ensure!(output.status.success(), "{line}: {output:?}");
        ensure!(!String::from_utf8_lossy(&output.stderr).contains("chronik: "), "{line}: {output:?}");
        let status = shell.command(line).stdout(closed()?).stderr(closed()?).status()?;
        ensure!(status.success(), "{line} without standard error: {status}");
    }
    Ok(())
}

fn an_interrupted_benchmark_leaves_nothing(shell: &Shell) -> Result<()> {
    let table = shell.output("bench standard --threads 2 --warmup 0 --duration 0.2", b"")?;
    ensure!(table.starts_with("1 broker, 12 partitions, 1 replica, acks=all\nLOAD"), "{table}");
    ensure!(table.lines().count() == 7 && table.contains("128 producers"), "{table}");
    let own = || Ok::<_, anyhow::Error>(shell.output("topics list", b"")?.contains("bench-"));
    ensure!(!own()?, "the benchmarks before this one have deleted their topics");
    let mut bench = shell.command("bench --quiet --producers 1 --partitions 1 --duration 3600").spawn()?;
    let started = Instant::now();
    while !own()? {
        ensure!(started.elapsed() < TIMEOUT, "no topic was created");
    }
    rustix::process::kill_process(rustix::process::Pid::from_child(&bench), rustix::process::Signal::INT)?;
    ensure!(bench.wait()?.code() == Some(130));
    ensure!(!own()?, "the topic still exists");
    Ok(())
}

fn manual_and_completions(shell: &Shell, dir: &Path) -> Result<()> {
    let man = dir.join("man");
    shell.output(&format!("man {}", man.display()), b"")?;
    let page = std::fs::read_to_string(man.join("chronik-topics-create.1"))?;
    ensure!(page.contains("Create a topic") && !page.contains("bootstrap\\-server"), "{page}");
    for name in ["bash", "zsh", "fish"] {
        ensure!(shell.output(&format!("completions {name}"), b"")?.contains("reset-offsets"));
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: run by `cargo xtask test long`"]
async fn tools_survive_the_restart_of_every_broker() -> Result<()> {
    let small = "offsets.topic.num.partitions: 1\nshare.coordinator.state.topic.num.partitions: 1\n\
        group.share.assignment.interval.ms: 0\n";
    let mut cluster = Cluster::new(3, small)?;
    cluster.voters(&[1, 2, 3]).await?;
    cluster.expect("topics create t --partitions 1 --replication-factor 3", "t").await?;
    cluster.expect("configs alter --group g -c share.auto.offset.reset=earliest", "").await?;
    let start = |line: &str| cluster.shell.command(line).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
    let mut consumer = start("consume --topic t --from-beginning --timeout-ms 60000 --max 4")?;
    let mut member = start("consume --topic t --share-group g --timeout-ms 60000")?;
    let mut producer = start("produce --topic t")?;
    let mut input = producer.stdin.take().context("stdin")?;
    let mut output = BufReader::new(consumer.stdout.take().context("stdout")?).lines();
    let mut shared = BufReader::new(member.stdout.take().context("stdout")?).lines();
    let mut pass = |line: &str| {
        writeln!(input, "{line}")?;
        ensure!(
            output.next().transpose()?.as_deref() == Some(line),
            "{line} is missing, or another line came twice"
        );
        // A share group delivers a record again if its acknowledgement was lost.
        while shared.next().context("the member has ended")?? != line {}
        Ok(())
    };
    pass("first")?;
    for id in 1..=3 {
        cluster.expect("cluster status", "all in sync").await?;
        cluster.kill(id);
        // Each has one attempt, and the first ones run before the cluster has noticed the loss.
        for line in [
            "topics create new --partitions 1 --replication-factor 2",
            "groups list",
            "groups describe g",
            "topics describe t",
            "topics delete new",
            "cluster cordon 1 --no-wait",
            "cluster cordon 1 --undo",
        ] {
            cluster.shell.output(line, b"")?;
        }
        pass(&format!("without broker {id}"))?;
        cluster.start(id)?;
        cluster.voters(&[1, 2, 3]).await?;
        cluster.move_to("t", 0, &[1, 2, 3]).await?;
    }
    drop(input);
    rustix::process::kill_process(rustix::process::Pid::from_child(&member), rustix::process::Signal::TERM)?;
    ensure!(producer.wait()?.success() && consumer.wait()?.success() && member.wait()?.success());

    (1..=3).for_each(|id| cluster.kill(id));
    let began = Instant::now();
    let why = cluster.shell.refusal("topics list", b"")?;
    ensure!(why.contains("cannot connect to") && began.elapsed() < Duration::from_secs(20), "{why}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn http_requests_to_a_kafka_port_are_logged_once_in_plain_words() -> Result<()> {
    let cluster = Cluster::new(1, "")?;
    for _ in 0..3 {
        let mut stream = TcpStream::connect(&cluster.running[&1].bootstrap)?;
        stream.write_all(b"GET /health HTTP/1.1\r\n\r\n")?;
        // It ends when the broker closes the connection, perhaps with a reset.
        let _ = stream.read_to_end(&mut Vec::new());
    }
    let log = cluster.log(1);
    ensure!(log.matches("sent an HTTP request to the Kafka listener").count() == 1, "{log}");
    Ok(())
}

#[tokio::test]
async fn the_oldest_records_are_deleted_by_offset_by_time_or_all() -> Result<()> {
    let cluster = Cluster::new(1, "")?;
    let (shell, mut client) = (&cluster.shell, cluster.client().await?);
    logs::topic(&mut client, "t", &[]).await?;
    let now = logs::now_ms();
    for (hours, value) in [(4, "a"), (3, "b"), (2, "c"), (0, "d")] {
        logs::produce(&mut client, "t", &[(now - hours * 3_600_000, b"k", Some(value.as_bytes()))]).await?;
    }
    let left_after = |options: &str| {
        shell.output(&format!("topics delete-records t {options}"), b"")?;
        shell.output("consume --topic t", b"")
    };

    for time in ["2099-01-01", "20270107120000"] {
        shell.refusal(&format!("topics delete-records t --before-time {time}"), b"")?;
    }
    ensure!(left_after("--all --dry-run")? == "a\nb\nc\nd\n");
    ensure!(left_after("--partition 0 --before-offset 1")? == "b\nc\nd\n");
    ensure!(left_after("--partition 0 --before-offset 0")? == "b\nc\nd\n");
    ensure!(left_after(&format!("--before-time {}", now - 1000))? == "d\n");
    let refusal = shell.refusal("topics delete-records t --partition 0 --before-offset 5", b"")?;
    ensure!(refusal.contains("t-0: offset 5 is beyond its end, 4"), "{refusal}");
    ensure!(shell.refusal("topics delete-records t", b"")?.contains("--before-time"));
    ensure!(left_after("--all")?.is_empty());
    Ok(())
}

#[test]
fn help_pages_end_with_examples_that_parse() -> Result<()> {
    // Nothing listens there, so no example has an effect.
    let shell = Shell { server: "127.0.0.1:1".to_owned() };
    for command in [
        "produce",
        "consume",
        "topics create",
        "topics alter",
        "topics delete-records",
        "quotas set",
        "acls add",
    ] {
        let help = shell.output(&format!("{command} --help"), b"")?;
        let (_, examples) = help.rsplit_once("\nExample").with_context(|| help.clone())?;
        for example in examples.lines().skip(1) {
            let example = example.trim().strip_prefix("chronik ").with_context(|| help.clone())?;
            let refusal = shell.refusal(example.split(" < ").next().unwrap_or_default(), b"")?;
            ensure!(refusal.contains("cannot connect to 127.0.0.1:1"), "{example}: {refusal}");
        }
    }
    for line in [
        "cluster verify --throttle 50MiB --wait 1m",
        "link create l --source 127.0.0.1:1 --topics t --throttle 50MiB/s",
    ] {
        let refusal = shell.refusal(line, b"")?;
        ensure!(refusal.contains("cannot connect to 127.0.0.1:1"), "{line}: {refusal}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deletion_acts_on_the_cluster_of_the_file_and_names_it() -> Result<()> {
    let (staging, other) = (Cluster::new(1, "")?, Cluster::new(1, "")?);
    let file = staging.dir(1).join("staging.properties");
    std::fs::write(&file, format!("\u{feff}bootstrap.servers = {}\r\n", staging.shell.server))?;
    let line = format!("topics delete orders --command-config {}", file.display());

    // The environment comes before the file.
    for (cluster, in_environment) in [(&staging, None), (&other, Some(&other.shell.server))] {
        cluster.expect("topics create orders", "").await?;
        let mut command = other.shell.command(&line);
        command
            .env_remove("CHRONIK_BOOTSTRAP")
            .envs(in_environment.map(|servers| ("CHRONIK_BOOTSTRAP", servers)));
        let output = command.output()?;

        let id = cluster.client().await?.members().await?.cluster_id;
        assert_eq!(
            String::from_utf8(output.stderr)?,
            format!("Using cluster {id} ({}).\n", cluster.running[&1].bootstrap)
        );
        assert_eq!(output.stdout, b"Deleted orders.\n");
        cluster.expect("topics list", "No topics yet").await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn no_control_character_of_a_name_reaches_the_terminal() -> Result<()> {
    const NAME: &str = "x\x1b[2J\u{9b}\u{202e}\nforged";
    let cluster = Cluster::new(1, "")?;
    cluster.expect("topics create t --partitions 1", "").await?;
    cluster.expect(&format!("groups reset-offsets {NAME} --topic t --to-earliest"), "").await?;
    Producer::connect(&cluster.running[&1], NAME)?.init(60_000)?;

    let describe = |what: &str| format!("{what} describe {NAME}");
    for line in [
        "groups list",
        "groups list --json",
        "transactions list",
        &describe("groups"),
        &describe("transactions"),
    ] {
        let output = cluster.expect(line, r"x\u001b[2J\u009b\u202e\nforged").await?;
        assert!(
            !output.contains(['\x1b', '\u{9b}', '\u{202e}']) && !output.contains("\nforged"),
            "{line}: {output:?}"
        );
    }
    let message = cluster.shell.refusal(&format!("groups describe other{NAME}"), b"")?;
    assert!(message.contains(r"otherx\u001b[2J"), "{message:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn listings_leave_out_what_is_deleted_meanwhile() -> Result<()> {
    let cluster = Cluster::new(1, "")?;
    let names: Vec<String> = (0..40).map(|number| format!("t{number:02}")).collect();
    let mut client = cluster.client().await?;
    for name in ["kept"].into_iter().chain(names.iter().map(String::as_str)) {
        let topic = NewTopic {
            name: name.to_owned(),
            partitions: Some(1),
            replication_factor: None,
            configs: Vec::new(),
        };
        client.create_topic(&topic).await?;
    }

    // Each tool has printed the first topic of its list when another one goes.
    let tools = [
        ("kafka-topics", "--describe"),
        ("kafka-get-offsets", "--time -1"),
        ("kafka-configs", "--describe --entity-type topics"),
    ];
    for ((tool, line), name) in tools.into_iter().zip(names.iter().rev()) {
        let mut listing = cluster.shell.command(line).arg0(tool).stdout(Stdio::piped()).spawn()?;
        let mut out = listing.stdout.take().context("stdout")?;
        out.read_exact(&mut [0])?;
        let pid = Pid::from_child(&listing);
        kill_process(pid, Signal::STOP)?;
        let deleted = client.delete_topic(name).await;
        kill_process(pid, Signal::CONT)?;

        deleted?;
        out.read_to_end(&mut Vec::new())?;
        ensure!(listing.wait()?.success(), "{tool}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_that_hangs_is_named_and_breaks_no_deadline() -> Result<()> {
    let hanging = std::net::TcpListener::bind("127.0.0.1:0")?;
    let shell = Shell { server: hanging.local_addr()?.to_string() };
    let output = shell.run("cluster health --wait 6s", b"")?;
    assert_eq!(output.stdout, b"no answer within 6 s\n");
    assert!(
        String::from_utf8(output.stderr)?
            .starts_with(&format!("Still trying: no answer from {}", shell.server))
    );
    Ok(())
}
