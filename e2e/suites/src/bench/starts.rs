//! `cargo xtask bench --starts`: whether what else uses the disk during a start decides how a broker writes afterwards.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use anyhow::{Context, Result};
use chronik_rig::server::Server;

use super::load::{Setup, Size};
use super::rows::{self, Target};
use super::verdict::{columns, grouped, ms};

const STARTS: usize = 20;
/// The load that a broker gets before it is measured, and the measurement.
const SETTLING: Size = Size { warmup: 0.0, duration: 2.0, mib: 0 };
const MEASURED: Size = Size { warmup: 0.0, duration: 2.0, mib: 0 };

/// Measures, and prints the table.
pub fn run(setup: &mut Setup<'_>, settings: &[String]) -> Result<()> {
    let (row, dir) =
        (rows::row("start", "a start", Target::Chronik("high"), 128, 3), setup.dir.join("start"));
    let mut starts = Vec::new();
    for _ in 0..STARTS {
        let broker = beside_writes(&setup.dir.join("neighbour"), || {
            let mut broker = Server::chronik(setup.program, &dir, settings)?;
            broker.wait_ready()?;
            Ok(broker)
        })?;
        setup.chronik = vec![broker];
        setup.measure(&row, SETTLING)?;
        let sample = setup.measure(&row, MEASURED)?;
        let per_group = sample.used_for.zip(sample.used.groups).map(|(records, groups)| records / groups);
        let mode = setup.chronik[0].metrics()?.labels("chronik_wal_write_mode_info").unwrap_or_default();
        starts.push((per_group.context("no count of groups")?, sample, mode));
        setup.chronik.clear();
        fs::remove_dir_all(&dir)?;
    }
    let best = starts.iter().map(|(per_group, ..)| *per_group).fold(0.0, f64::max);
    let mut lines =
        vec![["mode", "records a group", "to best", "records/s", "p99 ms"].map(String::from).to_vec()];
    lines.extend(starts.into_iter().map(|(per_group, sample, mode)| {
        let (rate, p99) = (grouped(sample.records_per_second), ms(sample.p99_us.unwrap_or(f64::NAN)));
        vec![mode, format!("{per_group:.1}"), format!("{:.2}", per_group / best), rate, p99]
    }));
    println!("\n{}128 producers, from the third second after a start beside a busy disk", columns(&lines));
    Ok(())
}

/// Does some work while another thread writes and flushes a file.
fn beside_writes<T>(path: &Path, work: impl FnOnce() -> Result<T>) -> Result<T> {
    let (file, block, is_done) = (File::create(path)?, vec![1; 8 << 20], AtomicBool::new(false));
    thread::scope(|scope| {
        let writer = scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                file.write_all_at(&block, 0)?;
                file.sync_data()?;
            }
            fs::remove_file(path)
        });
        let result = work();
        is_done.store(true, Ordering::Relaxed);
        writer.join().ok().context("a panic")??;
        result
    })
}
