//! `cargo xtask bench --large`: what a GiB costs a broker with the buffers of a large machine, and how long it replays after a kill.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use chronik_rig::process::Run;
use chronik_rig::server::Server;

use super::counts::wrapper_script;
use super::host::{io_counter, thread_times};
use super::life;
use super::table::{columns, grouped, ms};

const GIB: f64 = (1_u64 << 30) as f64;
/// Twice the largest cache.
const WRITTEN_BYTES: f64 = 4.0 * GIB;
/// The sizes that a memory limit of 16 GiB gives, and the largest that any gives.
const OF_16_GIB: [&str; 2] = ["chronik.tail.cache.bytes=1431306240", "chronik.wal.size.bytes=5704253440"];
const LARGEST: [&str; 2] = ["chronik.tail.cache.bytes=2147483648", "chronik.wal.size.bytes=8589934592"];
const LOAD: &str = "bench --quiet --json - --topic large --partitions 1000 --topic-config retention.bytes=-1 --producers 1 \
                    --in-flight 32 --record-bytes 1024 --records-per-batch 64 --warmup 0 --duration 2";
const HEADER: [&str; 9] = [
    "",
    "MB/s",
    "p99 ms",
    "WAL us/MB",
    "in the kernel",
    "syncs/GiB",
    "threads/GiB",
    "checkpoints/GiB",
    "MiB read/GiB",
];
const RECOVERY_HEADER: [&str; 5] = ["", "MiB written", "s to the first acknowledgement", "CPU s", "MiB read"];
const RECOVERY_ROUNDS: usize = 3;

/// Measures, and prints the tables. For the first one, `previous` runs with its default sizes.
pub fn run(program: &Path, previous: Option<&Path>, dir: &Path, settings: &[String]) -> Result<()> {
    let with = |sizes: [&str; 2]| [&sizes.map(String::from)[..], settings].concat();
    let mut brokers =
        vec![("16 GiB", program, with(OF_16_GIB)), ("default sizes", program, settings.to_vec())];
    brokers.extend(previous.map(|previous| ("previous", previous, settings.to_vec())));
    let mut lines = vec![HEADER.map(String::from).to_vec()];
    for (name, broker, settings) in brokers {
        eprintln!("{name}");
        let memory = tempfile::tempdir_in("/dev/shm").context("a directory in memory")?;
        lines.push([vec![name.to_owned()], costs(program, broker, memory.path(), dir, &settings)?].concat());
    }
    println!("\n{}1,000 partitions, batches of 64 KiB, with the data in memory (tmpfs)", columns(&lines));

    let mut lines = vec![RECOVERY_HEADER.map(String::from).to_vec()];
    let programs = [("Chronik", Some(program)), ("previous", previous)];
    for (name, broker) in programs.repeat(RECOVERY_ROUNDS) {
        let Some(broker) = broker else { continue };
        let found =
            life::recovery(program, dir, 2.0 * GIB, |dir| Server::chronik(broker, dir, &with(LARGEST)))?;
        let [first_ack, processor] =
            [found.first_ack_s, found.processor_s].map(|seconds| format!("{seconds:.1}"));
        lines.push(vec![
            name.to_owned(),
            grouped(found.wal_mib),
            first_ack,
            processor,
            grouped(found.read_mib),
        ]);
    }
    println!("\n{}starts after a kill, on this disk and with the largest sizes", columns(&lines));
    Ok(())
}

/// The cells of a row. `tool` generates the load.
fn costs(tool: &Path, program: &Path, data: &Path, dir: &Path, settings: &[String]) -> Result<Vec<String>> {
    let traced = dir.join("traced");
    let mut broker = Server::chronik(&under_strace(program, &traced)?, data, settings)?;
    broker.wait_ready()?;
    let load = || -> Result<[f64; 3]> {
        let output = Run::new(tool).args(LOAD.split_whitespace()).args(["-b", &broker.bootstrap]).output()?;
        let report: serde_json::Value = serde_json::from_slice(&output.stdout)?;
        let number = |pointer| report.pointer(pointer).and_then(|it| it.as_f64()).context(pointer);
        Ok([number("/requests_all")? * 65_536.0, number("/seconds")?, number("/latency/p99_us")?])
    };
    // It creates the partitions.
    load()?;
    let before = counters(&broker, &traced)?;
    let (mut bytes, mut seconds, mut p99_us) = (0.0, 0.0, 0.0_f64);
    while bytes < WRITTEN_BYTES {
        let run = load()?;
        (bytes, seconds, p99_us) = (bytes + run[0], seconds + run[1], p99_us.max(run[2]));
    }
    let after = counters(&broker, &traced)?;
    let [wal_us, kernel_us, syncs, threads, checkpoints, read] =
        std::array::from_fn(|at| after[at] - before[at]);
    drop(broker);
    fs::remove_dir_all(&traced)?;
    let mut cells = vec![grouped(bytes / 1e6 / seconds), ms(p99_us)];
    cells.extend([wal_us, kernel_us].map(|us| grouped(us / (bytes / 1e6))));
    cells.extend(
        [syncs, threads, checkpoints, read / 1_048_576.0].map(|it| format!("{:.1}", it * GIB / bytes)),
    );
    Ok(cells)
}

/// The processor time of the WAL's thread in microseconds and its part in the kernel, syncs, started threads, checkpoints, and bytes read from files.
fn counters(broker: &Server, traced: &Path) -> Result<[f64; 6]> {
    let threads = thread_times(broker.pid());
    let of_wal = threads.iter().filter(|(name, _)| ["wal-io_uring", "wal-pwrite"].contains(&name.as_str()));
    let calls = fs::read_to_string(traced.join("calls"))?;
    let count = |words: &str| calls.matches(words).count() as f64;
    Ok([
        of_wal.clone().map(|(_, time)| time.user_us + time.kernel_us).sum(),
        of_wal.map(|(_, time)| time.kernel_us).sum(),
        count("sync(") + count("syncfs("),
        count("clone3(") + count("clone("),
        count("/checkpoint\""),
        io_counter(broker.pid(), "rchar")?,
    ])
}

/// A script that starts the program under strace, which stops it only for the calls that are counted.
fn under_strace(program: &Path, dir: &Path) -> Result<PathBuf> {
    const OPTIONS: &str = "-D -f -qq --seccomp-bpf -e 'trace=/^(fsync|fdatasync|syncfs|clone3?|rename.*)$'";
    wrapper_script(program, dir, &format!("strace {OPTIONS} -o \"$here/calls\""))
}
