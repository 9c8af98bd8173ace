//! `cargo xtask bench --grid`: the adaptive policy beside fixed ones, by the number of producers and the time of a flush.

mod plot;

use std::fs;
use std::mem::swap;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use chronik_faultfs::mount::{self, Mounted};
use chronik_rig::server::{Server, chronik_cluster};

use super::load::{Setup, Size};
use super::rows::{self, Measured, Target};
use super::table::{cell, columns, grouped, ms};

const PRODUCERS: [u32; 4] = [1, 8, 128, 1024];
/// Titles and profiles. The first one is compared with the best of the others.
const POLICIES: [(&str, &str); 4] = [
    ("adaptive", "high"),
    ("pipelined", "bench-pipelined"),
    ("hybrid, 0.4 ms or 64", "bench-short"),
    ("hybrid, 5 ms", "ultra"),
];
/// The settings that define those profiles.
const PROFILES: [&str; 5] = [
    "chronik.wal.profile.bench-pipelined.policy=pipelined",
    "chronik.wal.profile.bench-pipelined.max.delay.us=100000",
    "chronik.wal.profile.bench-short.policy=hybrid",
    "chronik.wal.profile.bench-short.max.delay.us=400",
    "chronik.wal.profile.bench-short.max.group.records=64",
];
/// Without a delay, the WAL is on the real disk. With one, it is on a file system in memory that flushes one group at a time.
const DISKS: [(&str, Option<Duration>); 3] = [
    ("this disk", None),
    ("1 ms a flush", Some(Duration::from_millis(1))),
    ("10 ms a flush", Some(Duration::from_millis(10))),
];

/// All policies with one disk and load.
struct Cell {
    disk: &'static str,
    producers: u32,
    policies: Vec<Measured>,
}

impl Cell {
    fn rates(&self) -> Vec<f64> {
        self.policies.iter().map(|policy| policy.rate().unwrap_or(f64::NAN)).collect()
    }

    fn p99s_us(&self) -> Vec<f64> {
        self.policies.iter().map(|policy| policy.median(|sample| sample.p99_us).unwrap_or(f64::NAN)).collect()
    }
}

/// Measures, prints the table, and writes `grid.svg` into `out`.
pub fn run(setup: &mut Setup<'_>, settings: &[String], rounds: usize, size: Size, out: &Path) -> Result<()> {
    if let Some(why) = mount::unavailable() {
        anyhow::bail!("slow disks cannot be simulated: {why}");
    }
    let (mut cells, slow_dir) = (Vec::new(), setup.dir.join("slow"));
    for (disk, delay) in DISKS {
        let (dir, mut settings) = (setup.dir.join("grid"), [&PROFILES.map(String::from), settings].concat());
        let slow = delay.map(|delay| slow_wal(&slow_dir, delay, &mut settings)).transpose()?;
        // A broker tunes itself to the policy in use, so each policy gets its own.
        let start = |(_, profile): &(&str, &str)| {
            let wal = slow.as_ref().map(|_| format!("chronik.wal.dir={}/{profile}", slow_dir.display()));
            chronik_cluster(
                setup.program,
                &dir.join(profile),
                &[settings.clone(), Vec::from_iter(wal)].concat(),
                1,
            )
        };
        let mut brokers: Vec<Vec<Server>> = POLICIES.iter().map(start).collect::<Result<_>>()?;
        for producers in PRODUCERS {
            eprintln!("{disk}, {producers} producers");
            cells.push(Cell {
                disk,
                producers,
                policies: measure(setup, &mut brokers, producers, rounds, size)?,
            });
        }
        drop((brokers, slow));
        fs::remove_dir_all(&dir)?;
    }
    println!("\n{}", table(&cells));
    plot::draw(&cells, &out.join("grid.svg"))?;
    println!("written to {}/grid.svg", out.display());
    Ok(())
}

/// Mounts a slow file system, and adds the settings for a small WAL.
fn slow_wal(path: &Path, delay: Duration, settings: &mut Vec<String>) -> Result<Mounted> {
    let mounted = Mounted::new(path, true).context("cannot mount the slow file system")?;
    mounted.state().lock().faults_mut().flush_delay = delay;
    settings.extend(["chronik.wal.file.bytes=16777216", "chronik.disk.reserve.bytes=0"].map(String::from));
    Ok(mounted)
}

fn measure(
    setup: &mut Setup<'_>,
    brokers: &mut [Vec<Server>],
    producers: u32,
    rounds: usize,
    size: Size,
) -> Result<Vec<Measured>> {
    let rows =
        POLICIES.map(|(title, profile)| rows::row(profile, title, Target::Chronik(profile), producers, 3));
    let mut all = Vec::from(rows.each_ref().map(Measured::of));
    let mut sample = |at: usize| {
        swap(&mut setup.chronik, &mut brokers[at]);
        let sample = setup.measure(&rows[at], size);
        swap(&mut setup.chronik, &mut brokers[at]);
        sample
    };
    // Each broker first finds its number of groups in flight.
    for at in 0..rows.len() {
        sample(at)?;
    }
    for round in 0..rounds {
        for turn in 0..rows.len() {
            let at = (round + turn) % rows.len();
            all[at].samples.push(sample(at)?);
        }
    }
    Ok(all)
}

fn table(cells: &[Cell]) -> String {
    let head =
        ["", "producers", "rate to best", "p99 to best"].into_iter().chain(POLICIES.map(|(title, _)| title));
    let mut lines = vec![head.map(String::from).collect()];
    for one in cells {
        let (rates, p99s) = (one.rates(), one.p99s_us());
        let to_best = |values: &[f64], best: fn(f64, f64) -> f64| {
            cell(values[1..].iter().copied().reduce(best), |best| format!("{:.2}", values[0] / best))
        };
        let mut line = vec![one.disk.to_owned(), one.producers.to_string()];
        line.extend([to_best(&rates, f64::max), to_best(&p99s, f64::min)]);
        line.extend(rates.iter().zip(&p99s).map(|(rate, p99)| format!("{} / {}", grouped(*rate), ms(*p99))));
        lines.push(line);
    }
    columns(&lines) + "records a second / p99 in ms; to best: adaptive, divided by the best of the others\n"
}
