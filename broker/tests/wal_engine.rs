//! The way that commit groups take to the disk. The kernel counts a thread's bytes in `pwrite`, but not those in io_uring.

use std::fs;

use anyhow::{Context, Result, ensure};
use chronik_rig::process::Run;
use chronik_rig::server::Server;
use chronik_rig::system::skip;

use crate::common::{PROGRAM, start};

#[test]
fn groups_take_the_way_that_is_configured_and_reported() -> Result<()> {
    for (engine, alone, together) in [("auto", 0.0, 1.0), ("required", 1.0, 1.0), ("disabled", 0.0, 0.0)] {
        let dir = tempfile::tempdir()?;
        let mut broker = start(dir.path(), &format!("chronik.wal.engine: {engine}"))?;
        broker.wait_ready()?;
        if engine == "auto" && !broker.metrics()?.has("chronik_wal_engine_info", &[("engine", "io_uring")]) {
            return skip("needs io_uring");
        }
        Run::new(PROGRAM).args(["topics", "create", "t", "--bootstrap", &broker.bootstrap]).output()?;

        for (producers, expected) in [(1, alone), (8, together)] {
            let shares = shares_through_ring(&broker, producers)?;
            ensure!(
                shares.iter().all(|share| (share - expected).abs() < 0.2),
                "{engine}, {producers}: {shares:?}"
            );
        }
    }
    Ok(())
}

/// The share of the bytes under a load, by the metrics and by the kernel.
fn shares_through_ring(broker: &Server, producers: u32) -> Result<[f64; 2]> {
    let before = written_bytes(broker)?;
    loop {
        Run::new(PROGRAM)
            .args("bench --quiet --topic t --warmup 0 --duration 0.5".split(' '))
            .args(["--bootstrap", &broker.bootstrap, "--producers", &producers.to_string()])
            .output()?;
        let after = written_bytes(broker)?;
        let [all, through_ring, by_pwrite] = std::array::from_fn(|index| after[index] - before[index]);
        if all > 1e6 {
            return Ok([through_ring / all, 1.0 - by_pwrite / all]);
        }
    }
}

/// The bytes of all groups and of those in the ring by the metrics, and of `pwrite` by the kernel.
fn written_bytes(broker: &Server) -> Result<[f64; 3]> {
    let threads = fs::read_dir(format!("/proc/{}/task", broker.pid()))?.flatten().map(|task| task.path());
    let is_wal = |name: String| ["wal-io_uring", "wal-pwrite"].contains(&name.trim());
    let mut by_pwrite = 0.0;
    for thread in threads.filter(|thread| fs::read_to_string(thread.join("comm")).is_ok_and(is_wal)) {
        let counters = fs::read_to_string(thread.join("io"))?;
        by_pwrite += counters
            .lines()
            .find_map(|line| line.strip_prefix("wchar: "))
            .context("no wchar")?
            .parse::<f64>()?;
    }

    let metrics = broker.metrics()?;
    let of_data = |name: &str| metrics.value(name, &[("wal", "data")]).with_context(|| format!("no {name}"));
    Ok([of_data("chronik_wal_group_bytes_sum")?, of_data("chronik_wal_io_uring_bytes_total")?, by_pwrite])
}
