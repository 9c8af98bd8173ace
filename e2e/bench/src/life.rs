//! Measures memory when idle, startup time and recovery time.

use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use chronik_rig::kafka;
use chronik_rig::server::Server;
use serde::Serialize;

use super::Testbed;
use super::host::{io_counter, processor_s, resident_mib};
use super::pressure::{self, Pressure};

/// How long a server is idle before its memory is measured.
const IDLE: Duration = Duration::from_secs(5);
/// How much is written before the crash, for measuring the recovery.
pub const RECOVERY_BYTES: f64 = (1u64 << 30) as f64;
/// A WAL size with which all of that stays in the WAL.
const RECOVERY_POOL: &str = "chronik.wal.size.bytes=8589934592";

/// Memory and startup times of a server, in one round.
#[derive(Debug, Clone, Serialize)]
pub struct Life {
    /// Resident memory when idle, in MiB.
    pub idle_mib: f64,
    /// Time from the start of the process with an empty directory to the first acknowledged record, in seconds.
    pub first_ack_new_s: f64,
    /// The same with a directory that was used before.
    pub first_ack_again_s: f64,
    /// During that second start.
    pub pressure: Pressure,
}

/// The rounds of both servers.
#[derive(Debug, Default, Serialize)]
pub struct Lives {
    pub chronik: Vec<Life>,
    pub kafka: Vec<Life>,
}

/// Chronik's recovery after it was killed.
#[derive(Debug, Clone, Serialize)]
pub struct Recovery {
    /// Size of the values written before the crash, in MiB. Only those after the last checkpoint are replayed.
    pub wal_mib: f64,
    /// Time from the start of the process until it is ready, in seconds.
    pub ready_s: f64,
    /// Time until the first acknowledged record, in seconds.
    pub first_ack_s: f64,
    /// The broker's CPU time until then, in seconds.
    pub processor_s: f64,
    /// What it has read from the disk until then, in MiB.
    pub read_mib: f64,
}

/// Measures startup and memory of Chronik and, if the testbed has its jars, of Kafka, in turns.
///
/// # Errors
/// When a server does not start.
pub(super) fn measure_starts(bed: &Testbed<'_>, rounds: usize) -> Result<Lives> {
    let mut lives = Lives::default();
    for round in 1..=rounds {
        eprintln!("round {round}/{rounds}  memory and startup");
        lives.chronik.push(life(bed, |dir| Server::chronik(bed.program, dir, bed.settings))?);
        if let Some(jars) = bed.jars {
            lives.kafka.push(life(bed, |dir| kafka::start(jars, dir, &[]))?);
        }
    }
    Ok(lives)
}

fn life(bed: &Testbed<'_>, start: impl Fn(&Path) -> Result<Server>) -> Result<Life> {
    let dir = bed.dir.join("life");
    let timed_start = || {
        let begun = Instant::now();
        let mut server = start(&dir)?;
        first_ack(bed.program, &mut server)?;
        Ok((server, begun.elapsed().as_secs_f64()))
    };

    let (mut server, first_ack_new_s) = timed_start()?;
    server.terminate()?;
    let ((mut server, first_ack_again_s), pressure) = pressure::watch(timed_start)?;

    server.wait_ready()?;
    std::thread::sleep(IDLE);
    let idle_mib = resident_mib(server.pid())?;
    server.terminate()?;
    std::fs::remove_dir_all(&dir)?;
    Ok(Life { idle_mib, first_ack_new_s, first_ack_again_s, pressure })
}

/// The [`recovery`] of a broker whose WAL is large enough for all that was written.
///
/// # Errors
/// When the broker does not start again.
pub(super) fn measure_recovery(bed: &Testbed<'_>, bytes_min: f64) -> Result<Recovery> {
    eprintln!("recovery of Chronik");
    let settings = [bed.settings, &[RECOVERY_POOL.to_owned()]].concat();
    recovery(bed.program, bed.dir, bytes_min, |dir| Server::chronik(bed.program, dir, &settings))
}

/// Writes at least `bytes_min`, kills the broker, and measures its recovery.
///
/// # Errors
/// When the broker does not start again.
pub fn recovery(
    tool: &Path,
    dir: &Path,
    bytes_min: f64,
    start: impl Fn(&Path) -> Result<Server>,
) -> Result<Recovery> {
    let dir = dir.join("recovery");
    let mut server = start(&dir)?;
    server.wait_ready()?;
    first_ack(tool, &mut server)?;
    let json = dir.join("fill.json");
    let mut bytes = 0.0;
    while bytes < bytes_min {
        let shape = ["--records-per-batch", "64", "--record-bytes", "1024", "--in-flight", "4"];
        let output = Command::new(tool)
            .args(["bench", "--quiet", "--topic", "recovery", "--warmup", "0", "--duration", "1"])
            .args(["--producers", "16", "--bootstrap", &server.bootstrap])
            .args(shape)
            .arg("--json")
            .arg(&json)
            .output()?;
        ensure!(output.status.success(), "filling the WAL: {}", String::from_utf8_lossy(&output.stderr));
        let report: serde_json::Value = serde_json::from_slice(&std::fs::read(&json)?)?;
        bytes += report["records"].as_f64().context("no count of records")? * 1024.0;
    }
    let wal_mib = bytes / 1_048_576.0;
    server.kill()?;
    let begun = Instant::now();
    let mut server = start(&dir)?;
    server.wait_ready()?;
    let ready_s = begun.elapsed().as_secs_f64();
    first_ack(tool, &mut server)?;
    let first_ack_s = begun.elapsed().as_secs_f64();
    let processor_s = processor_s(server.pid());
    let read_mib = io_counter(server.pid(), "read_bytes")? / 1_048_576.0;
    server.terminate()?;
    std::fs::remove_dir_all(&dir)?;
    Ok(Recovery { wal_mib, ready_s, first_ack_s, processor_s, read_mib })
}

/// Retries until one record is acknowledged.
fn first_ack(tool: &Path, server: &mut Server) -> Result<()> {
    const TOPIC: &str = "first";
    let begun = Instant::now();
    let within = Duration::from_secs(90);
    let mut last = String::new();
    while begun.elapsed() < within {
        server.check_alive()?;
        let server = ["--bootstrap", server.bootstrap.as_str()];
        let produce = Command::new(tool)
            .args(["produce", "--acks", "1", "--topic", TOPIC])
            .args(server)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn();
        let mut produce = produce.context("cannot start chronik produce")?;
        if let Some(mut input) = produce.stdin.take() {
            // This fails if the program has already exited, because the server is not reachable yet.
            let _ = input.write_all(b"first\n");
        }
        let produced = produce.wait_with_output()?;
        if produced.status.success() {
            return Ok(());
        }
        last = String::from_utf8_lossy(&produced.stderr).trim().to_owned();
        if last.contains("UNKNOWN_TOPIC_OR_PARTITION") {
            let create = ["topics", "create", TOPIC, "--partitions", "1"];
            Command::new(tool).args(create).args(server).output()?;
        }
        std::thread::sleep(Duration::from_millis(2));
    }
    anyhow::bail!("no record acknowledged within {within:?}: {last}")
}
