//! Tests that compare Chronik with a real Kafka.

pub mod compare;
pub mod differential;
pub mod link;
pub mod mirror;

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use chronik_rig::kafka;
use chronik_rig::server::Server;

/// Starts Kafka and Chronik with their data in `dir`, and runs the program `judge` with both addresses to compare them.
/// If they differ, `dir` is kept.
///
/// # Errors
/// When a server cannot be started or exits, and with the message `complaint` when `judge` fails.
fn run_judge(
    dir: &Path,
    (jars, of_kafka): (&Path, &[String]),
    (program, of_chronik): (&Path, &[String]),
    mut judge: Command,
    complaint: &str,
) -> Result<()> {
    let mut kafka = kafka::start_reference(jars, &dir.join("kafka"), of_kafka)?;
    let mut chronik = Server::chronik(program, &dir.join("chronik"), of_chronik)?;
    chronik.wait_ready().context("Chronik")?;
    kafka.wait_ready().context("Kafka")?;
    judge.args(["--reference", &kafka.bootstrap, "--bootstrap", &chronik.bootstrap]);
    let status = judge.stdin(Stdio::null()).status()?;
    kafka.check_alive().context("Kafka")?;
    chronik.check_alive().context("Chronik")?;
    ensure!(status.success(), "{complaint}; kept: {}", dir.display());
    drop((kafka, chronik));
    fs::remove_dir_all(dir)?;
    Ok(())
}
