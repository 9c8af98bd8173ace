//! `cargo xtask bench --fast-disk`: bulk loads on the machine's own disk, where processor time is the limit.
//!
//! All servers run all the time, each with a memory limit, and take turns. A ratio is the median of those within each round.

mod fetcher;
mod loads;
mod servers;

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result};
use chronik_rig::cgroup::Cgroup;

pub use self::loads::Load;
use self::loads::Sample;
use self::servers::Contender;
use super::Testbed;
use super::disk::{Selection, all_if_empty, name_of};
use super::rounds::Rounds;
use super::rows::median;
use super::table::{cell, columns, ms};

const SECONDS: f64 = 6.0;
const HEAD: [&str; 9] =
    ["", "MB/s", "ratio", "CPU us/MB", "ratio", "worst s", "p50 ms", "p99 ms", "written directly"];
const LEGEND: &str =
    "A ratio is to the last server. worst s: the worst second over the mean. Kafka does not flush.";

/// Measures, and prints a table.
///
/// # Errors
/// When a server does not start, or a load fails.
pub fn run(bed: &Testbed<'_>, selection: &Selection<'_>, loads: &[Load], rounds: usize) -> Result<()> {
    println!("the disk takes {:.0} MB/s directly", direct_bytes_per_second(bed.dir)? / 1e6);
    let cgroup = Cgroup::create().context("each server needs a memory limit")?;
    let contenders = Contender::start_all(bed, selection, &cgroup)?;
    let seconds = selection.seconds.unwrap_or(SECONDS);

    let mut lines = vec![HEAD.map(String::from).to_vec()];
    for &load in all_if_empty(loads) {
        let mut samples = vec![Vec::new(); contenders.len()];
        for round in (Rounds { warm_up: 0, counted: rounds }).iter() {
            for (contender, samples) in round.order(contenders.iter().zip(&mut samples)) {
                let title = format!("{}, {}", name_of(&load), contender.name);
                let sample = load.measure(contender, seconds).context(title.clone())?;
                eprintln!("{round}  {title}: {:.0} MB/s", sample.megabytes_per_second);
                samples.push(sample);
            }
        }

        let peer = samples.last().context("there is no server")?;
        for (contender, samples) in contenders.iter().zip(&samples) {
            lines.push(line(format!("{}, {}", name_of(&load), contender.name), samples, peer));
        }
    }
    println!("\n{}{LEGEND}", columns(&lines));
    Ok(())
}

fn line(title: String, samples: &[Sample], peer: &[Sample]) -> Vec<String> {
    let of = |reading: fn(&Sample) -> Option<f64>| median(samples.iter().filter_map(reading));
    let ratio = |reading: fn(&Sample) -> f64| {
        median(samples.iter().zip(peer).map(|(own, peer)| reading(own) / reading(peer)))
    };
    let whole = |value| cell(value, |value| format!("{value:.0}"));
    let part = |value| cell(value, |value| format!("{value:.2}"));
    vec![
        title,
        whole(of(|sample| Some(sample.megabytes_per_second))),
        part(ratio(|sample| sample.megabytes_per_second)),
        whole(of(|sample| Some(sample.processor_us_per_megabyte))),
        part(ratio(|sample| sample.processor_us_per_megabyte)),
        part(of(|sample| sample.worst_second)),
        cell(of(|sample| Some(sample.latency?.p50_us)), ms),
        cell(of(|sample| Some(sample.latency?.p99_us)), ms),
        part(of(|sample| sample.direct_share)),
    ]
}

/// Writes 2 GiB to a new file with `O_DIRECT`.
fn direct_bytes_per_second(dir: &Path) -> Result<f64> {
    const BLOCK: usize = 4096;
    const WRITE_BYTES: usize = 8 << 20;
    const WRITES: usize = 256;
    let memory = vec![7; WRITE_BYTES + BLOCK];
    let aligned = &memory[memory.as_ptr().align_offset(BLOCK)..][..WRITE_BYTES];

    let path = dir.join("direct");
    let direct = rustix::fs::OFlags::DIRECT.bits().cast_signed();
    let mut file = File::options().write(true).create(true).custom_flags(direct).open(&path)?;
    let began = Instant::now();
    for _ in 0..WRITES {
        file.write_all(aligned)?;
    }
    file.sync_data()?;
    let seconds = began.elapsed().as_secs_f64();

    fs::remove_file(path)?;
    Ok((WRITES * WRITE_BYTES) as f64 / seconds)
}
