//! `cargo xtask figures`: measures all figures that the manual publishes, with one program on one machine, and writes
//! them into the pages.
//!
//! A *section* is one benchmark with its tables. Each is stored when it is finished, so that a run can be continued.
//! A *trial* is a run that does not write into the manual.

mod bars;
mod headline;
mod markdown;
mod notes;
mod origin;
mod pages;
mod sections;
mod store;
mod table;
#[cfg(test)]
mod tests;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use chronik_rig::cgroup::Cgroup;
use chronik_rig::kafka;
use chronik_rig::process::until;
use chronik_rig::system::{JAVA, Missing, OPENSSL, Program};
use chronik_rig::workspace::{build_dist, target_dir};

use super::host::{Disk, machine};
use super::latency::probe::Probe;
use super::{Testbed, pressure, write_back};
use origin::{Checkout, Origin};
use pages::Pages;
use sections::{Section, Workplace};
use store::{Finished, Store};

/// What the benchmarks need besides a JDK, Maven and OpenSSL.
const PROGRAMS: [Program; 2] = [("git", "git"), ("jcmd", "default-jdk-headless")];
/// The most that a section writes, with a reserve for the topics that Kafka deletes only after a minute.
const DISK_GIB_MIN: u64 = 30;
/// A machine whose processors are busier than this without a load is doing other work.
const IDLE_BUSY_MAX: f64 = 0.1;
/// How long a section waits for other work to end.
const IDLE_LIMIT: Duration = Duration::from_secs(60);
/// How long the processors and the disk are watched without a load.
const AT_REST: Duration = Duration::from_secs(2);

/// Options of `cargo xtask figures`.
#[derive(clap::Args)]
pub struct Args {
    /// A trial with short rounds, to check that everything works. The results are not meaningful.
    #[arg(long)]
    quick: bool,
    /// A trial with this `chronik` program, instead of building one
    #[arg(long, value_name = "PATH")]
    program: Option<PathBuf>,
    /// A trial that writes the pages into this directory [default for other trials: target/figures/trial]
    #[arg(long, value_name = "DIR")]
    output: Option<PathBuf>,
    /// Measure these sections, even if they are finished [default: all that are not]
    #[arg(long, value_delimiter = ',')]
    sections: Vec<Section>,
    /// Directory for the brokers' data; must be on a real disk [default: target/figures]
    #[arg(long)]
    dir: Option<PathBuf>,
}

/// The previous release, which is measured beside the loads of the README unless the run is a quick one.
pub struct Previous<'a> {
    pub commit: &'a str,
    /// Returns its `chronik` program.
    pub build: &'a dyn Fn() -> Result<PathBuf>,
}

impl Args {
    fn is_trial(&self) -> bool {
        self.quick || self.program.is_some() || self.output.is_some()
    }
}

/// Checks the requirements, builds, measures what is missing, and writes the pages.
///
/// # Errors
/// When a requirement is not met, or a section has failed. The other sections are measured and kept all the same.
pub fn run(root: &Path, args: &Args, previous: &Previous<'_>) -> Result<()> {
    let home = target_dir(root).join("figures");
    let parent = args.dir.as_deref().unwrap_or(&home);
    fs::create_dir_all(parent)?;
    let mut run_dir = tempfile::Builder::new().prefix("run-").tempdir_in(parent)?;
    let dir = run_dir.path().canonicalize()?;
    let disk = Disk::below(&dir)?;

    check_requirements(&dir)?;
    let checkout = Checkout::of(root, &pages::WRITTEN)?;
    let pages = if args.is_trial() {
        Pages::of_trial(root, args.output.as_deref().unwrap_or(&home.join("trial")))?
    } else {
        ensure!(!checkout.has_changes, "the pages name the commit: commit your changes, or use --output");
        until("the machine is idle", IDLE_LIMIT, is_idle)?;
        Pages::of_manual(root)?
    };

    let jars = kafka::fetch_jars(root)?;
    let program = private_program(root, args, &dir)?;
    let previous_program = (!args.quick).then(previous.build).transpose()?;
    let origin = Origin {
        checkout,
        program_checksum: origin::checksum(&fs::read(&program)?),
        is_built: args.program.is_none(),
        is_quick: args.quick,
        previous: previous_program.is_some().then(|| previous.commit.to_owned()),
        kafka: kafka::VERSION.to_owned(),
        machine: machine(&disk),
    };
    let store = Store::open(&home, origin)?;

    let bed = Testbed::new(&program, Some(&jars), &dir, &disk, &[]).quick_if(args.quick);
    let place = Workplace {
        root,
        bed,
        previous: previous_program.as_deref(),
        plot: &store.plot(),
        quick: args.quick,
    };
    let failed = measure_sections(args, &place, &store)?;
    run_dir.disable_cleanup(!failed.is_empty());

    pages.write(&store)?;
    ensure!(
        failed.is_empty(),
        "failed: {}. The logs are in {}. Run the command again to continue.",
        failed.join(", "),
        dir.display()
    );
    Ok(())
}

/// Fails now for what would otherwise fail in the middle of the run.
fn check_requirements(dir: &Path) -> Result<()> {
    if let Some(missing) = Missing::of(&[&JAVA[..], &[OPENSSL], &PROGRAMS].concat()) {
        anyhow::bail!("{missing}");
    }
    if let Some(why) = chronik_faultfs::mount::unavailable() {
        anyhow::bail!("limited disks cannot be modelled: {why}");
    }

    Cgroup::create().context("the servers of a section need memory limits")?;

    let space = rustix::fs::statvfs(dir)?;
    let free_gib = (space.f_bavail * space.f_frsize) >> 30;
    ensure!(free_gib >= DISK_GIB_MIN, "{} has {free_gib} GiB free, and needs {DISK_GIB_MIN}", dir.display());
    Ok(())
}

/// A copy of the program, so that a build during the run cannot replace it.
fn private_program(root: &Path, args: &Args, dir: &Path) -> Result<PathBuf> {
    let original = match &args.program {
        Some(program) => program.clone(),
        None => build_dist(root)?,
    };
    let copy = dir.join("chronik");
    fs::copy(&original, &copy).with_context(|| format!("cannot copy {}", original.display()))?;
    Ok(copy)
}

/// Measures and stores the sections that are due, and returns the names of those that have failed.
fn measure_sections(args: &Args, place: &Workplace<'_>, store: &Store) -> Result<Vec<String>> {
    let mut due = args.sections.clone();
    if due.is_empty() {
        let finished = store.finished()?;
        due.extend(Section::all().iter().filter(|section| !finished.contains_key(section)));
    }

    let mut failed = Vec::new();
    for section in due {
        eprintln!("\n== {section}");
        let begun = Instant::now();
        match measure_section(section, args, place, store) {
            Ok(()) => eprintln!("== {section}: finished after {} s", begun.elapsed().as_secs()),
            Err(error) => {
                eprintln!("== {section}: FAILED: {error:#}");
                failed.push(section.to_string());
            }
        }
    }
    Ok(failed)
}

fn measure_section(section: Section, args: &Args, place: &Workplace<'_>, store: &Store) -> Result<()> {
    let dir = place.bed.dir.join(section.to_string());
    fs::create_dir_all(&dir)?;
    write_back(&dir)?;

    // The state of the machine may change within an hour, so each section looks at it again.
    if !args.is_trial() {
        until("the machine is idle", IDLE_LIMIT, is_idle)?;
    }
    let probe = Probe::start(&dir.join("flushes"))?;
    std::thread::sleep(AT_REST);
    let flush_us = probe.finish()?.p50_us;

    let bed = Testbed { dir: &dir, ..place.bed };
    let tables = section.measure(&Workplace { bed, ..*place })?;
    store.save(section, Finished { flush_us, tables })?;
    Ok(fs::remove_dir_all(&dir)?)
}

fn is_idle() -> Result<bool> {
    let ((), at_rest) = pressure::watch(|| {
        std::thread::sleep(AT_REST);
        Ok(())
    })?;
    Ok(at_rest.busy <= IDLE_BUSY_MAX)
}
