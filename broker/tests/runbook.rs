//! Runs every `sh` block of the runbook, after the fault that it is for.

use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use chronik_client::Position;
use chronik_rig::process::Run;

use crate::common::PROGRAM;
use crate::common::cluster::{Cluster, eventually};
use crate::logs::{now_ms, produce, read, segment_files, topic};
use crate::scrub::flip_at;

const PAGE: &str = include_str!("../../docs/operate/runbook.md");

fn blocks() -> impl Iterator<Item = &'static str> {
    PAGE.split("```sh\n").skip(1).filter_map(|rest| rest.split("```").next())
}

/// Follows the page on broker 1.
struct Administrator {
    cluster: Cluster,
    blocks: std::vec::IntoIter<&'static str>,
    segment: PathBuf,
}

impl Administrator {
    fn new(cluster: Cluster, blocks: impl IntoIterator<Item = &'static str>) -> Administrator {
        Administrator { cluster, blocks: Vec::from_iter(blocks).into_iter(), segment: PathBuf::new() }
    }

    /// A single broker that was restarted, so that its one record is in a segment.
    async fn after_restart(blocks: impl IntoIterator<Item = &'static str>) -> Result<Administrator> {
        let mut admin = Administrator::new(Cluster::new(1, "")?, blocks);
        topic(&mut admin.cluster.client().await?, "orders", &[]).await?;
        admin.write("<in a segment>").await?;
        admin.cluster.running.remove(&1).unwrap().stop()?;
        admin.cluster.start(1)?;
        Ok(admin)
    }

    fn data(&self) -> PathBuf {
        self.cluster.dir(1).join("data")
    }

    fn wal_files(&self) -> Result<Vec<PathBuf>> {
        Ok(self.data().join("wal").read_dir()?.flatten().map(|file| file.path()).collect())
    }

    /// Runs the next block, which has these words. Returns its output, with a line `failed` for each command that fails.
    fn run(&mut self, words: &str) -> Result<String> {
        let block = self.blocks.next().filter(|block| block.contains(words));
        let mut output = String::new();
        for line in block.with_context(|| format!("the next block has no {words:?}"))?.lines() {
            for command in line.split(" #").next().unwrap().split("&&").map(str::trim) {
                match command {
                    "stop_broker" => _ = self.cluster.running.remove(&1).context("not running")?.stop()?,
                    // With the test's ports.
                    "start_broker" | r#"chronik --data-dir "$DATA""# => self.cluster.start(1)?,
                    _ => output += &self.shell(command)?,
                }
            }
        }
        Ok(output)
    }

    /// The same for a block that must succeed.
    fn succeed(&mut self, words: &str) -> Result<String> {
        let output = self.run(words)?;
        ensure!(!output.lines().any(|line| line == "failed"), "{words}: {output}");
        Ok(output)
    }

    fn shell(&self, command: &str) -> Result<String> {
        let programs = Path::new(PROGRAM).parent().unwrap().display();
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("{command} 2>&1 || echo failed")]).env_clear();
        shell.env("PATH", format!("{programs}:{}", chronik_rig::system::standard_path()));
        shell.env("CHRONIK_BOOTSTRAP", &self.cluster.shell.server);
        shell.env("DATA", self.data()).env("SEGMENT", &self.segment);
        shell.envs(self.cluster.running.get(&1).map(|broker| ("PID", broker.pid().to_string())));
        Ok(Run::from(shell).output()?.text())
    }

    async fn write(&self, value: &str) -> Result<i64> {
        let record = [(now_ms(), &b"k"[..], Some(value.as_bytes()))];
        eventually(async || produce(&mut self.cluster.client().await?, "orders", &record).await).await
    }

    async fn expect_records(&self, expected: &[&str]) -> Result<()> {
        eventually(async || {
            let records = read(&mut self.cluster.client().await?, "orders", 0).await?;
            let values = Vec::from_iter(records.into_iter().filter_map(|record| record.value));
            ensure!(values == Vec::from_iter(expected.iter().map(|it| it.as_bytes())), "{values:?}");
            Ok(())
        })
        .await
    }
}

/// The first of the files that has this text, and where.
fn find(files: impl IntoIterator<Item = PathBuf>, text: &str) -> Result<(PathBuf, u64)> {
    for file in files.into_iter().filter(|file| file.is_file()) {
        if let Some(at) = std::fs::read(&file)?.windows(text.len()).position(|it| it == text.as_bytes()) {
            return Ok((file, at as u64));
        }
    }
    anyhow::bail!("no file has {text}")
}

/// Flips a bit of this text in one of the files, and returns that file.
fn damage(files: impl IntoIterator<Item = PathBuf>, text: &str) -> Result<PathBuf> {
    let (file, at) = find(files, text)?;
    flip_at(&file, at)?;
    Ok(file)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_procedures_do_what_the_page_says() -> Result<()> {
    let mut admin = Administrator::new(Cluster::new(0, "unclean.leader.election.enable: true\n")?, blocks());

    admin.succeed("--data-dir")?;
    topic(&mut admin.cluster.client().await?, "orders", &[("segment.ms", "1")]).await?;
    admin.write("<first>").await?;
    admin.succeed("kill -TERM")?;
    ensure!(admin.cluster.running.remove(&1).unwrap().wait_exit()?.success());
    admin.cluster.start(1)?;
    admin.write("<second>").await?;

    admin.succeed("$DATA.backup")?;
    admin.write("<after the backup>").await?;
    admin.succeed("$DATA.old")?;
    admin.expect_records(&["<first>", "<second>"]).await?;

    ensure!(admin.succeed("retention.ms")?.contains("orders"));
    admin.cluster.kill(1);
    admin.succeed("wal verify")?;
    admin.succeed("chmod")?;

    let segment = damage(segment_files(&admin.cluster.dir(1))?.into_keys(), "<first>")?;
    admin.segment = segment.strip_prefix(admin.data().join("topics"))?.to_owned();
    let found = admin.run("segment verify")?;
    ensure!(found.contains("checksum") && found.ends_with("failed\n"), "{found}");
    admin.succeed("$SEGMENT")?;
    admin.expect_records(&["<first>", "<second>"]).await?;

    // Later groups show that the first was durable. Its damage is harmless if the segment writer was faster than the kill.
    admin.cluster.shell.output("topics create unwritten --partitions 1", b"")?;
    for attempt in 0.. {
        let lost = format!("<lost {attempt}>");
        for value in [&lost, "<later>", "<last>"] {
            admin.cluster.shell.output("produce --topic unwritten", value.as_bytes())?;
        }
        admin.cluster.kill(1);
        damage(admin.wal_files()?, &lost)?;
        if admin.shell(r#"chronik wal verify "$DATA/wal""#)?.ends_with("failed\n") {
            break;
        }
        ensure!(attempt < 5, "the damage is not found");
        admin.cluster.start(1)?;
    }
    ensure!(admin.run("wal inspect")?.lines().filter(|line| *line == "failed").count() == 1);
    admin.cluster.start(1)?;
    ensure!(admin.cluster.log(1).contains("the partition is fenced"));
    ensure!(admin.run("cluster status")?.contains("No other replica has an intact copy"));
    ensure!(admin.run("--from")?.ends_with("failed\n"), "there is no other replica");
    admin.succeed("--accept-loss")?;
    admin.cluster.expect("consume --topic unwritten", "<later>").await?;

    // Broker 3 lacks a record when it is elected. The other brokers keep the quorum.
    (2..=3).try_for_each(|id| admin.cluster.start(id))?;
    admin.cluster.voters(&[1, 2, 3]).await?;
    admin.cluster.move_to("orders", 0, &[1, 3]).await?;
    admin.cluster.expect("topics alter orders --config min.insync.replicas=1", "").await?;
    admin.cluster.running.remove(&3).unwrap().stop()?;
    admin.write("<set aside>").await?;
    admin.cluster.kill(1);
    admin.cluster.start(3)?;
    admin.expect_records(&["<first>", "<second>"]).await?;
    admin.cluster.start(1)?;
    admin.cluster.move_to("orders", 0, &[3, 1]).await?;
    let saved = admin.succeed("set-aside")?;
    ensure!(saved.contains("<set aside>"), "{saved}");

    ensure!(admin.blocks.next().is_none(), "the page has a further procedure");
    Ok(())
}

/// Three brokers, of which the first and the second have the records of `orders`. The second has left the ISR when the first
/// crashes, and loses its WAL.
async fn with_a_fenced_leader() -> Result<Administrator> {
    let steps = blocks().filter(|block| block.contains("cluster status") || block.contains("--from"));
    let mut admin = Administrator::new(Cluster::new(3, "")?, steps);
    admin.cluster.voters(&[1, 2, 3]).await?;
    topic(&mut admin.cluster.client().await?, "orders", &[("min.insync.replicas", "1")]).await?;
    admin.cluster.move_to("orders", 0, &[1, 2]).await?;
    // The status has room for fewer, and these come first by their name.
    admin.cluster.expect("topics create a --partitions 90 --replication-factor 1", "").await?;
    admin.write("<first>").await?;
    admin.write("<second>").await?;

    admin.cluster.running.remove(&2).unwrap().stop()?;
    eventually(async || {
        let isr = admin.cluster.client().await?.topic("orders").await?.partitions.remove(0).isr;
        ensure!(isr == [1], "{isr:?}");
        Ok(())
    })
    .await?;
    admin.cluster.kill(1);
    admin.shell(r#"rm "$DATA"/wal/*.wal"#)?;
    Ok(admin)
}

/// Steps 1 and 3, after which both replicas have all records.
async fn let_the_intact_replica_lead(mut admin: Administrator) -> Result<()> {
    const COMMAND: &str = "chronik cluster recopy --topic orders --partition 0 --broker 1 --from 2";
    admin.cluster.expect("cluster status", "whose log ends at offset 2").await?;
    let status = admin.run("cluster status")?;
    ensure!(status.contains(COMMAND) && status.contains("more replicas are fenced"), "{status}");
    admin.succeed(COMMAND)?;
    admin.cluster.expect("topics delete a", "").await?;

    admin.cluster.expect("cluster status", "all in sync").await?;
    admin.expect_records(&["<first>", "<second>"]).await?;
    admin.cluster.move_to("orders", 0, &[1, 2]).await?;
    admin.expect_records(&["<first>", "<second>"]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fenced_partition_continues_with_the_intact_replica_that_is_running() -> Result<()> {
    let mut admin = with_a_fenced_leader().await?;
    admin.cluster.start(2)?;
    admin.cluster.start(1)?;
    let_the_intact_replica_lead(admin).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fenced_partition_names_the_intact_replica_that_is_down() -> Result<()> {
    let words = "They may be on broker 2, from which there is no answer: check that first";
    let mut admin = with_a_fenced_leader().await?;
    admin.cluster.start(1)?;
    admin.cluster.expect("cluster status", words).await?;
    ensure!(PAGE.contains(words));

    admin.cluster.start(2)?;
    let_the_intact_replica_lead(admin).await
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_wal_files_are_reported_until_the_loss_is_accepted() -> Result<()> {
    let blocks = blocks().filter(|block| block.contains("--accept-loss all"));
    let mut admin = Administrator::after_restart(blocks).await?;

    admin.cluster.kill(1);
    admin.shell(r#"rm "$DATA"/wal/*.wal"#)?;
    admin.cluster.start(1)?;
    let status =
        admin.cluster.expect("cluster status", "has lost records, and does not serve 1 partition:").await?;
    ensure!(!status.contains("all in sync"), "{status}");

    // A consumer at or beyond the shortened end must not take it for the real one.
    let mut client = admin.cluster.client().await?;
    for offset in [0, 1, 5] {
        let refused =
            client.fetch("orders", 0, offset, 1 << 20, 0).await.err().context("a fetch was served")?;
        ensure!(refused.to_string().contains("KAFKA_STORAGE_ERROR"), "{offset}: {refused}");
    }
    let refused =
        client.list_offset("orders", 0, Position::Latest).await.err().context("the end was served")?;
    ensure!(refused.to_string().contains("KAFKA_STORAGE_ERROR"), "{refused}");
    admin.cluster.expect("topics describe orders", "orders").await?;

    admin.succeed("--accept-loss")?;
    admin.cluster.expect("cluster status", "all in sync").await?;
    admin.write("<after the loss>").await?;
    admin.cluster.kill(1);
    admin.cluster.start(1)?;
    admin.expect_records(&["<in a segment>", "<after the loss>"]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_short_or_missing_segment_is_only_damaged_once_the_loss_is_accepted() -> Result<()> {
    for loss in [r#"truncate -s 20 "$DATA"/topics/*/0/*.log"#, r#"rm -r "$DATA"/topics/*"#] {
        let blocks = blocks().filter(|block| block.contains("--accept-loss all"));
        let mut admin = Administrator::after_restart(blocks).await?;
        admin.cluster.running.remove(&1).unwrap().stop()?;
        admin.shell(loss)?;
        admin.cluster.start(1)?;
        ensure!(admin.succeed("--accept-loss")?.contains("a segment is damaged"));

        ensure!(admin.write("<after the loss>").await? == 1);
        admin.cluster.running.remove(&1).unwrap().stop()?;
        admin.cluster.start(1)?;
        let mut client = admin.cluster.client().await?;
        eventually(async || {
            let records = read(&mut admin.cluster.client().await?, "orders", 1).await?;
            ensure!(records.len() == 1, "{} records", records.len());
            Ok(())
        })
        .await?;
        let refused = client.fetch("orders", 0, 0, 1 << 20, 0).await.err().context("zeros were served")?;
        ensure!(refused.to_string().contains("KAFKA_STORAGE_ERROR"), "{refused}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wal_file_without_a_header_stops_the_start_until_it_is_moved() -> Result<()> {
    const BOTH_HEADERS: [u8; 8192] = [0; 8192];
    let mut admin = Administrator::after_restart([]).await?;
    admin.write("<only in the WAL>").await?;
    admin.cluster.kill(1);

    let (file, _) = find(admin.wal_files()?, "<only in the WAL>")?;
    std::fs::File::options().write(true).open(&file)?.write_all_at(&BOTH_HEADERS, 0)?;
    std::fs::remove_file(file.with_file_name("headers"))?;
    let damaged = std::fs::read(&file)?;

    let mut broker = admin.cluster.spawn(1)?;
    let (status, log) = (broker.wait_exit()?, broker.output());
    let words = "has records that the rest of the log lacks, but its header is lost";
    ensure!(status.code() == Some(1) && log.contains(words) && PAGE.contains(words), "{status}: {log}");
    ensure!(std::fs::read(&file)? == damaged, "the file was changed");

    std::fs::rename(&file, admin.cluster.dir(1).join("kept.wal"))?;
    admin.cluster.start(1)?;
    admin.write("<after the loss>").await?;
    admin.cluster.kill(1);
    admin.cluster.start(1)?;
    admin.expect_records(&["<in a segment>", "<after the loss>"]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_torn_tail_is_logged_kept_and_shown_by_wal_verify() -> Result<()> {
    const VERIFY: &str = r#"chronik wal verify "$DATA/wal""#;
    let mut admin = Administrator::after_restart([]).await?;
    admin.write("<last>").await?;
    admin.cluster.kill(1);
    ensure!(admin.shell(VERIFY)?.contains("intact: no acknowledged records are damaged"));

    // The seal, if it was written, is the next block.
    let (file, at) = find(admin.wal_files()?, "<last>")?;
    flip_at(&file, at)?;
    std::fs::File::options().write(true).open(file)?.write_all_at(&[0; 4096], at.next_multiple_of(4096))?;
    let check = |admin: &Administrator, outcome: &str| {
        let said = admin.shell(VERIFY)?;
        ensure!(said.contains("-0 offsets 1 to 1") && said.contains(outcome), "{said}");
        ensure!(!said.contains("intact") && !said.contains("failed"), "{said}");
        Ok(())
    };
    check(&admin, "the next start cuts it off")?;

    admin.cluster.start(1)?;
    admin.expect_records(&["<in a segment>"]).await?;
    let log = admin.cluster.log(1);
    let warnings = Vec::from_iter(log.lines().filter(|line| line.contains("has a torn tail")));
    ensure!(
        matches!(warnings[..], [line] if line.contains("WARN") && line.contains("-0 offsets 1 to 1")),
        "{log}"
    );

    admin.cluster.kill(1);
    check(&admin, "a start has cut it off, and kept it in")?;
    find(admin.data().join("wal/torn-tails").read_dir()?.flatten().map(|file| file.path()), "last>").map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn wal_verify_shows_a_torn_tail_of_the_metadata_log() -> Result<()> {
    let mut admin = Administrator::after_restart([]).await?;
    // The checkpoint of the records is then beyond the end of the metadata log.
    admin.write(&"x".repeat(900_000)).await?;
    admin.cluster.running.remove(&1).unwrap().stop()?;
    admin.cluster.start(1)?;
    topic(&mut admin.cluster.client().await?, "the-last-topic", &[]).await?;
    admin.cluster.kill(1);

    let files = admin.data().join("metadata").read_dir()?.flatten().map(|file| file.path());
    let is_of_log = |path: &PathBuf| path.extension().is_some_and(|extension| extension == "wal");
    let (file, at) = find(files.filter(is_of_log), "the-last-topic")?;
    std::fs::File::options().write(true).open(file)?.write_all_at(&[0; 100_000], at)?;
    let said = admin.shell(r#"chronik wal verify "$DATA/metadata""#)?;
    ensure!(said.contains("torn tail: positions") && said.contains("metadata entry"), "{said}");

    admin.cluster.start(1)?;
    ensure!(admin.cluster.log(1).contains("It names metadata entry"));
    ensure!(admin.data().join("metadata/torn-tails").read_dir()?.count() == 2);
    Ok(())
}
