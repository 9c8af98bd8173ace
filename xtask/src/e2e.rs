//! `cargo xtask e2e`: builds the images and the end-to-end tests, and runs them on a real Kubernetes.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};
use chronik_rig::conda::SEAWEEDFS;
use chronik_rig::system::skip;
use chronik_rig::workspace::succeed;

use crate::programs;
use crate::versions::{BELOW_FLOOR, BROKER, OPERATOR, PREVIOUS, Program, extract, programs_of};

/// The status by which the tests say that this machine cannot run them.
const UNABLE: i32 = 3;

/// End-to-end tests on a real Kubernetes, which they stand up themselves.
#[derive(clap::Args)]
pub struct Args {
    /// Run only these scenarios; by default those of the short run
    #[arg(value_name = "SCENARIO")]
    scenarios: Vec<String>,
    /// The long run: all scenarios, and every operation also with the operator killed in the middle
    #[arg(long)]
    full: bool,
    /// Leave the Kubernetes up afterwards
    #[arg(long)]
    keep: bool,
    /// The directory of the binaries; built by default
    #[arg(long, value_name = "DIR")]
    bin_dir: Option<PathBuf>,
}

impl Args {
    /// For a scenario that is not in the short run.
    fn runs(&self, scenario: &str) -> bool {
        self.scenarios.iter().any(|name| name == scenario) || (self.full && self.scenarios.is_empty())
    }
}

pub fn run(root: &Path, args: &Args) -> Result<()> {
    let target = std::path::absolute(crate::target_dir(root))?;
    let binaries = match &args.bin_dir {
        Some(dir) => std::path::absolute(dir)?,
        None => programs::build_all(root)?,
    };
    let tests = binaries.join("chronik-e2e");
    if let Some(why) = unable(&tests)? {
        return skip(why);
    }
    let this = std::env::current_exe()?;
    let dir = target.join("e2e");
    let images = dir.join("images");
    let mut build = Command::new(&this);
    build.current_dir(root).arg("images").arg(&images).arg("--bin-dir").arg(&binaries);
    succeed(build.args(["--only", "broker", "--only", "operator", "--only", "e2e"]))?;
    let mut run = Command::new(&tests);
    run.current_dir(root).env("CHRONIK_XTASK", this).arg("run").args(&args.scenarios);
    run.arg("--root").arg(root).arg("--dir").arg(&dir).arg("--images").arg(images);
    run.arg("--out").arg(dir.join("out"));
    let old = dir.join("old");
    run.arg("--old").arg(&old);
    if args.runs("upgrade") || args.runs("release") {
        prepare_old(root, PREVIOUS, &[BROKER, OPERATOR], &old.join("previous"))?;
    }
    if args.runs("release") {
        prepare_old(root, BELOW_FLOOR, &[BROKER], &old.join("below-floor"))?;
        prepare_release(root, &binaries, &old.join("dist"))?;
    }
    if args.runs("restore") {
        // The tests have no network.
        SEAWEEDFS.install(root)?;
    }
    for (given, flag) in [(args.full, "--full"), (args.keep, "--keep")] {
        if given {
            run.arg(flag);
        }
    }
    succeed(&mut run)
}

/// Writes the release that the scenario `release` upgrades to.
fn prepare_release(root: &Path, binaries: &Path, to: &Path) -> Result<()> {
    if to.exists() {
        std::fs::remove_dir_all(to)?;
    }
    let mut release = Command::new(std::env::current_exe()?);
    succeed(release.current_dir(root).arg("release").arg(to).arg("--bin-dir").arg(binaries))
}

/// Writes the charts of an older commit, and the images of these programs.
fn prepare_old(root: &Path, commit: &str, programs: &[Program], to: &Path) -> Result<()> {
    extract(root, commit, "charts", to).with_context(|| format!("cannot read commit {commit}; fetch it"))?;
    let binaries =
        programs_of(root, commit, programs).with_context(|| format!("cannot build commit {commit}"))?;
    let mut images = Command::new(std::env::current_exe()?);
    images.current_dir(root).arg("images").arg(to.join("images")).arg("--bin-dir").arg(binaries);
    let names = programs.iter().map(|(package, _)| package.trim_start_matches("chronik-"));
    succeed(images.args(names.flat_map(|name| ["--only", name])))
}

/// Why the tests cannot run here.
fn unable(tests: &Path) -> Result<Option<String>> {
    let check = Command::new(tests).arg("check").output();
    let check = check.with_context(|| format!("cannot run {}", tests.display()))?;
    let said = String::from_utf8_lossy(&check.stdout).trim().to_owned();
    match check.status.code() {
        Some(0) => Ok(None),
        Some(UNABLE) => Ok(Some(said)),
        _ => bail!("{} check: {}", tests.display(), check.status),
    }
}
