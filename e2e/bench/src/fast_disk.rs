//! `cargo xtask bench --fast-disk`: producers and consumers on the machine's own disk, where CPU time is the limit.
//!
//! All servers run all the time, each with a memory limit, and take turns. A ratio is the median of those within each round.

mod consumers;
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

pub use self::loads::{Load, Sample};
use self::servers::Contender;
use super::disk::{Selection, all_if_empty, name_of};
use super::rounds::Rounds;
use super::rows::median;
use super::table::{cell, columns, ms};
use super::{Testbed, pressure};

const SECONDS: f64 = 6.0;
const HEAD: [&str; 9] =
    ["", "MB/s", "ratio", "CPU us/MB", "ratio", "worst s", "p50 ms", "p99 ms", "written directly"];
const LEGEND: &str =
    "A ratio is to the last server. worst s: the worst second over the mean. Kafka does not flush.";

/// What is measured, and how often.
pub struct Plan<'a> {
    pub loads: &'a [Load],
    pub rounds: usize,
    pub seconds: f64,
    pub previous: Option<&'a Path>,
    /// Whether Chronik also runs with `pwrite`.
    pub without_io_uring: bool,
    pub with_kafka: bool,
}

/// The counted runs of one server under one load.
pub struct Measured {
    pub load: Load,
    pub server: &'static str,
    pub samples: Vec<Sample>,
}

/// Measures, and prints a table.
///
/// # Errors
/// When a server does not start, or a load fails.
pub fn run(bed: &Testbed<'_>, selection: &Selection<'_>, loads: &[Load], rounds: usize) -> Result<()> {
    println!("the disk takes {:.0} MB/s directly", direct_bytes_per_second(bed.dir)? / 1e6);
    let plan = Plan {
        loads: all_if_empty(loads),
        rounds,
        seconds: selection.seconds.unwrap_or(SECONDS),
        previous: selection.previous,
        without_io_uring: true,
        with_kafka: selection.with_kafka,
    };
    let all = plan.measure(bed)?;

    let mut lines = vec![HEAD.map(String::from).to_vec()];
    for servers in all.chunk_by(|one, next| one.load == next.load) {
        let peer = &servers[servers.len() - 1];
        lines.extend(servers.iter().map(|own| line(own.title(), &own.samples, &peer.samples)));
    }
    println!("\n{}{LEGEND}", columns(&lines));
    Ok(())
}

impl Plan<'_> {
    /// Starts the servers, and runs all rounds. The results are ordered by load, and then by server.
    ///
    /// # Errors
    /// When a server does not start, or a load fails.
    pub(crate) fn measure(&self, bed: &Testbed<'_>) -> Result<Vec<Measured>> {
        let cgroup = Cgroup::create().context("each server needs a memory limit")?;
        let contenders = Contender::start_all(bed, self, &cgroup)?;

        let mut all = Vec::new();
        for &load in self.loads {
            all.extend(self.in_turns(load, &contenders)?);
        }
        Ok(all)
    }

    fn in_turns(&self, load: Load, contenders: &[Contender<'_>]) -> Result<Vec<Measured>> {
        let unmeasured =
            |contender: &Contender<'_>| Measured { load, server: contender.name, samples: Vec::new() };
        let mut all: Vec<Measured> = contenders.iter().map(unmeasured).collect();

        // The servers' warm-up has only one consumer that waits for records.
        let rounds = Rounds { warm_up: usize::from(load == Load::Consumers), counted: self.rounds };
        for round in rounds.iter() {
            for (contender, measured) in round.order(contenders.iter().zip(&mut all)) {
                let watched = pressure::watch(|| load.measure(contender, self.seconds));
                let (sample, pressure) = watched.with_context(|| measured.title())?;
                eprintln!(
                    "{round}  {}: {:.0} MB/s, {:.0} us/MB",
                    measured.title(),
                    sample.megabytes_per_second,
                    sample.processor_us_per_megabyte
                );
                measured.samples.extend(round.is_counted().then_some(Sample { pressure, ..sample }));
            }
        }
        Ok(all)
    }
}

impl Measured {
    fn title(&self) -> String {
        format!("{}, {}", name_of(&self.load), self.server)
    }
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
pub fn direct_bytes_per_second(dir: &Path) -> Result<f64> {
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
