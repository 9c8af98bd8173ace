//! `chronik consume` and `chronik produce`: lossless copies, groups, ends, and the choice of partitions.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use bytes::Bytes;
use chronik_client::{Acks, BatchBuilder, Client, Record, batches};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use serde_json::Value;

use crate::common::cluster::Cluster;
use crate::logs::{now_ms, read};
use crate::tools::Shell;

#[tokio::test(flavor = "multi_thread")]
async fn records_are_copied_selected_and_spread() -> Result<()> {
    let cluster = Cluster::new(1, "group.initial.rebalance.delay.ms: 0\n")?;
    let shell = &cluster.shell;

    any_records_are_copied_unchanged(shell, &mut cluster.client().await?).await?;
    a_copy_stops_at_a_bad_line(shell)?;
    a_group_continues_where_it_has_stopped(shell)?;
    short_runs_reach_all_partitions(shell)
}

fn any_record() -> impl Strategy<Value = Record> {
    let tricky =
        prop::sample::select(vec!["", r"\xff", "null", "\u{feff}a\r\n", "\0\x7f\u{85}", r#"{"base64":""}"#]);
    let bytes = prop_oneof![
        vec(any::<u8>(), 0..20).prop_map(Bytes::from),
        any::<String>().prop_map(Bytes::from),
        tricky.prop_map(Bytes::from),
    ]
    .boxed();
    let nullable = || prop::option::weighted(0.8, bytes.clone());
    let headers = vec((prop_oneof![Just(Bytes::from("repeated")), bytes.clone()], nullable()), 0..4);
    let timestamp = prop_oneof![Just(-1), Just(0), 0..1_700_000_000_000_i64];

    (timestamp, nullable(), nullable(), headers).prop_map(|(timestamp, key, value, headers)| Record {
        offset: 0,
        timestamp,
        key,
        value,
        headers,
    })
}

async fn any_records_are_copied_unchanged(shell: &Shell, client: &mut Client) -> Result<()> {
    for topic in ["source", "copy"] {
        shell.output(&format!("topics create {topic} --partitions 2 --config retention.ms=-1"), b"")?;
        // Waits for the leaders.
        shell.output(&format!("consume {topic}"), b"")?;
    }
    let mut drawn = vec(any_record(), 300).new_tree(&mut TestRunner::deterministic()).unwrap().current();
    for (record, offset) in drawn.iter_mut().zip(0..) {
        record.offset = offset;
    }
    for chunk in drawn.chunks(7) {
        let mut batch = BatchBuilder::new();
        chunk.iter().for_each(|record| batch.push_copy(record));
        client.produce("source", 1, Acks::All, batch.build()).await?;
    }

    let lines = shell.output("consume source --format lossless", b"")?;
    shell.output("produce copy --format lossless", lines.as_bytes())?;

    let mut copied = Vec::new();
    for batch in batches(client.fetch("copy", 1, 0, 1 << 20, 0).await?.records) {
        copied.extend(batch?.records()?);
    }
    ensure!(copied == drawn, "{} records were copied, and some differ", copied.len());
    ensure!(read(client, "copy", 0).await?.is_empty(), "the records keep their partition");
    Ok(())
}

fn a_copy_stops_at_a_bad_line(shell: &Shell) -> Result<()> {
    shell.output("topics create saved --partitions 1", b"")?;
    let file =
        "\u{feff}{\"value\":\"a\"}\r\n\r\n \t\n{\"value\":\"b\"}\r\n{\"value\":1}\r\n{\"value\":\"c\"}";
    let why = shell.refusal("produce saved --format lossless", file.as_bytes())?;
    ensure!(why.starts_with("2 records sent to saved.\nchronik: line 5: expected a string"), "{why}");

    let elsewhere = br#"{"partition":4,"value":"d"}"#;
    let why = shell.refusal("produce saved --format lossless", elsewhere)?;
    ensure!(why.contains("line 1: topic saved has 1 partition; there is no partition 4"), "{why}");
    shell.output("produce saved --format lossless --partition 0", elsewhere)?;
    ensure!(shell.output("consume saved", b"")? == "a\nb\nd\n");
    Ok(())
}

fn a_group_continues_where_it_has_stopped(shell: &Shell) -> Result<()> {
    let began = now_ms() - 60_000;
    for topic in ["a", "b"] {
        shell.output(&format!("topics create {topic} --partitions 1"), b"")?;
        let line = |number| format!("{{\"timestamp\":{},\"value\":\"{topic}{number}\"}}\n", began + number);
        shell.output(
            &format!("produce {topic} --format lossless"),
            String::from_iter((0..5).map(line)).as_bytes(),
        )?;
    }
    let printed = |flags: &str| {
        anyhow::Ok(shell.output(&format!("consume b -t a {flags}"), b"")?.trim().replace('\n', " "))
    };
    ensure!(printed("--offset 1 --before-offset 3")? == "a1 a2 b1 b2");
    ensure!(printed(&format!("--from-beginning --follow --before-time {}", began + 1))? == "a0 b0");

    // Each topic has one batch, so every end lies inside of it.
    for (flags, expected, lag) in [
        ("--before-offset 1".to_owned(), "a0 b0", 8),
        (format!("--before-time {}", began + 3), "a1 a2 b1 b2", 4),
        ("--max 1".to_owned(), "a3", 3),
        (String::new(), "a4 b3 b4", 0),
        (String::new(), "", 0),
    ] {
        let printed = printed(format!("--group g {flags}").trim())?;
        let listed: Value = serde_json::from_str(&shell.output("groups list --json", b"")?)?;
        ensure!(printed == expected && listed[0]["lag"] == lag, "{flags}: {printed}, {listed}");
    }
    Ok(())
}

fn short_runs_reach_all_partitions(shell: &Shell) -> Result<()> {
    shell.output("topics create spread --partitions 3", b"")?;
    let mut reached = BTreeSet::new();
    for run in 0.. {
        ensure!(run < 100, "only the partitions {reached:?} got records");
        shell.output("produce spread", b"x")?;
        let lines = shell.output("consume spread --format line", b"")?;
        reached.extend(lines.lines().filter_map(|line| line.chars().next()));
        if reached.len() == 3 {
            break;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn following_up_to_an_end_starts_at_the_beginning() -> Result<()> {
    let cluster = Cluster::new(1, "")?;
    cluster.expect("topics create t --partitions 1", "").await?;
    cluster.shell.output("produce t", b"a\nb\nc\n")?;
    assert_eq!(cluster.shell.output("consume t --group g --follow --before-offset 2", b"")?, "a\nb\n");
    assert_eq!(cluster.shell.output("consume t --group g", b"")?, "c\n");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_stops_at_a_record_that_the_broker_rejects() -> Result<()> {
    let cluster = Cluster::new(1, "")?;
    cluster.expect("topics create t --partitions 1 --config cleanup.policy=compact", "").await?;
    let lines = [r#"{"key":"k","value":"a"}"#, r#"{"value":"b"}"#, r#"{"key":"k","value":"c"}"#].join("\n");
    let error = cluster.shell.refusal("produce t --format lossless", lines.as_bytes())?;
    assert!(error.contains("line 2: ") && error.contains("missing from line 2 on"), "{error}");
    assert_eq!(cluster.shell.output("consume t", b"")?, "a\n");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn input_that_means_something_else_is_converted_or_refused() -> Result<()> {
    let cluster = Cluster::new(1, "")?;
    let wide: Vec<u8> = "\u{feff}a\r\nb\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    let json = br#"{"headers":[],"key":null,"offset":0,"partition":0,"timestamp":1,"value":"\\xff"}"#;
    let cases: [(&str, &[u8], &str, &str); 8] = [
        ("-k A17", b"xA17y\n", "For a fixed key, as in kcat, use --key", ""),
        ("--acks all", b"\x1f\x8b\x08a\nb", "looks compressed with gzip", ""),
        ("--format value", b"{\n}\n", "2 records sent", "={;=};"),
        ("-k :", b"x:y\n", "1 record sent", "x=y;"),
        ("--key A17", b"xA17y\n", "1 record sent", "A17=xA17y;"),
        ("--acks all", &wide, "The input is UTF-16", "=a;=b;"),
        ("--acks all", b"a\rb\r", "lines end in CR alone", "=a;=b;"),
        ("--format lossless", json, "line 1: this looks like `consume --format json`", ""),
    ];
    for (number, (flags, input, message, stored)) in cases.into_iter().enumerate() {
        cluster.expect(&format!("topics create t{number} --partitions 1"), "").await?;
        let said =
            String::from_utf8(cluster.shell.run(&format!("produce t{number} {flags}"), input)?.stderr)?;
        assert!(said.contains(message), "{flags}: {said}");
        assert_eq!(cluster.shell.output(&format!("consume t{number} --template %k=%s;"), b"")?, stored);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn records_that_are_missing_make_the_command_fail() -> Result<()> {
    let cluster = Cluster::new(1, "")?;
    cluster.expect("topics create t --partitions 1", "").await?;
    cluster.shell.output("produce t", b"a\nb\n")?;
    assert_eq!(cluster.shell.run("consume t --before-offset 2", b"")?.stderr, b"");
    let said = cluster.shell.refusal("consume t --before-offset 3", b"")?;
    assert_eq!(said, "chronik: some records could not be read: t-0 ends at offset 2\n");

    cluster.expect("groups reset-offsets g --topic t --to-earliest", "").await?;
    cluster.shell.output("topics delete-records t --partition 0 --before-offset 1", b"")?;
    let output = cluster.shell.run("consume t --group g", b"")?;
    assert_eq!((output.status.code(), output.stdout), (Some(1), b"b\n".to_vec()));
    assert!(String::from_utf8(output.stderr)?.ends_with("t-0 has skipped offsets 0 to 0\n"));
    Ok(())
}
