//! `chronik groups`: saving, restoring, copying and deleting offsets.

use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::common::cluster::{Cluster, eventually};

/// The topics `a` and `b` have three records each, of which the group `g` has read one and two.
async fn with_offsets() -> Result<Cluster> {
    let cluster = Cluster::new(1, "")?;
    for (topic, offset) in [("a", 1), ("b", 2)] {
        cluster.expect(&format!("topics create {topic} --partitions 1"), "").await?;
        cluster.shell.output(&format!("produce {topic}"), b"1\n2\n3\n")?;
        cluster.expect(&format!("groups reset-offsets g --topic {topic} --to-offset {offset}"), "").await?;
    }
    Ok(cluster)
}

#[tokio::test(flavor = "multi_thread")]
async fn offsets_are_saved_restored_and_copied() -> Result<()> {
    let cluster = with_offsets().await?;
    let run = |line: &str| cluster.shell.output(&format!("groups {line}"), b"");
    let file = cluster.dir(1).join("offsets.csv");
    let restore = format!("groups reset-offsets g --from-file {}", file.display());

    let saved = run("export-offsets g")?;
    assert_eq!(saved, "a,0,1\nb,0,2\n");
    std::fs::write(&file, &saved)?;
    run("reset-offsets g --to-latest")?;
    cluster.shell.output(&restore, b"")?;
    assert_eq!(run("export-offsets g")?, saved);

    run("reset-offsets copy --from-group g --topic b")?;
    assert_eq!(run("export-offsets copy")?, "b,0,2\n");
    run("reset-offsets shared --share --from-group g")?;
    assert_eq!(run("export-offsets shared")?, saved);

    // A bad line changes nothing, and an offset beyond the end needs a flag.
    std::fs::write(&file, "a,0,0\nmissing,0,0\n")?;
    assert!(cluster.shell.refusal(&restore, b"")?.contains("missing"));
    std::fs::write(&file, "b,0,9\n")?;
    assert!(cluster.shell.refusal(&restore, b"")?.contains("No offset was reset"));
    assert_eq!(
        cluster.shell.run(&format!("{restore} --nearest"), b"")?.stderr,
        b"b-0 has no offset 9; the nearest is 3.\n"
    );
    assert_eq!(run("export-offsets g")?, "a,0,1\nb,0,3\n");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_offsets_of_one_topic_are_deleted() -> Result<()> {
    let cluster = with_offsets().await?;
    cluster.expect("groups reset-offsets shared --share --from-group g", "").await?;
    for group in ["g", "shared"] {
        let delete = format!("groups delete-offsets {group} --topic a");
        assert_eq!(cluster.shell.output(&delete, b"")?, format!("Deleted the offsets of {group} in a:0.\n"));
        assert_eq!(cluster.shell.output(&format!("groups export-offsets {group}"), b"")?, "b,0,2\n");
        assert!(cluster.shell.refusal(&delete, b"")?.contains("has no offset in topic a"));
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_stand_in_for_kafkas_tool_does_the_same() -> Result<()> {
    let cluster = with_offsets().await?;
    let run = |line: &str| {
        let output = cluster.shell.command(line).arg0("kafka-consumer-groups").output()?;
        ensure!(output.status.success(), "{line}: {output:?}");
        Ok(String::from_utf8(output.stdout)?)
    };
    let export = "--reset-offsets --all-topics --to-current --export --dry-run";
    let saved = run(&format!("--all-groups {export}"))?;
    assert_eq!(saved, "g,a,0,1\ng,b,0,2\n");

    run("--group g --delete-offsets --topic b")?;
    assert_eq!(run(&format!("--group g {export}"))?, "a,0,1\n");
    let file = cluster.dir(1).join("offsets.csv");
    std::fs::write(&file, saved)?;
    run(&format!("--group g --reset-offsets --from-file {} --execute", file.display()))?;
    assert_eq!(run(&format!("--group g {export}"))?, "a,0,1\nb,0,2\n");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: run by `cargo xtask test long`"]
async fn offsets_that_may_be_outdated_are_shown_but_not_exported() -> Result<()> {
    let settings = "offsets.topic.num.partitions: 1\nshare.coordinator.state.topic.num.partitions: 1\n";
    let mut cluster = Cluster::new(2, settings)?;
    cluster.expect("topics create a --partitions 1", "").await?;
    cluster.shell.output("produce a", b"1\n2\n3\n")?;
    cluster.expect("groups reset-offsets g --topic a --to-offset 1", "").await?;
    cluster.expect("groups reset-offsets shared --share --from-group g", "").await?;
    for topic in ["a", "__consumer_offsets", "__share_group_state"] {
        cluster.move_to(topic, 0, &[2, 1]).await?;
    }
    cluster.expect("groups export-offsets shared", "a,0,1").await?;

    // Broker 1 is the controller and the follower, so broker 2 cannot know whether it still leads.
    cluster.kill(1);
    let mut exports = Vec::new();
    for group in ["g", "shared"] {
        let described = cluster.expect(&format!("groups describe {group} --json"), "").await?;
        assert_eq!(serde_json::from_str::<Value>(&described)?["partitions"][0]["offset"], 1);

        let mut command = cluster.shell.command(&format!("groups export-offsets {group}"));
        let mut export = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let mut note = String::new();
        BufReader::new(export.stderr.as_mut().context("no standard error")?).read_line(&mut note)?;
        assert!(note.starts_with("Still trying"), "{group}: {note:?}");
        exports.push(export);
    }
    let warning = "__consumer_offsets-0 are refused, since it may have been replaced: no controller answers, and there is no \
                   confirmation from broker 1";
    eventually(async || cluster.log(2).contains(warning).then_some(()).context("no warning")).await?;

    cluster.start(1)?;
    for export in exports {
        assert_eq!(export.wait_with_output()?.stdout, b"a,0,1\n");
    }
    Ok(())
}
