//! `cargo xtask lifecycle`: builds the older versions that the test upgrades, and runs it.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::failover::Args;

/// The part of the test that needs an older version, the option for its program, and its commit.
const OLDER: [(&str, &str, &str); 2] =
    [("upgrade", "--previous", "161c20d"), ("upgrade-single", "--single", "512d7ad")];

/// Runs the test.
///
/// # Errors
/// If a version cannot be built, or the test fails.
pub fn run(root: &Path, args: &Args) -> Result<()> {
    let mut options = Vec::new();
    for (part, option, commit) in OLDER {
        let is_run = !args.has("--help") && !args.has("-h") && (!args.has("--part") || args.names(part));
        if is_run && !args.has(option) {
            let failed =
                || format!("cannot build commit {commit}; fetch it, or name its program with {option}");
            options.push((option, program_of(root, commit).with_context(failed)?));
        }
    }
    args.run(root, "lifecycle", options)
}

/// The broker of a commit. It is built once, and only the program is kept.
fn program_of(root: &Path, commit: &str) -> Result<PathBuf> {
    let versions = crate::target_dir(root).join("versions");
    let (program, source) = (versions.join(format!("chronik-{commit}")), versions.join(commit));
    if program.exists() {
        return Ok(program);
    }
    println!("Building commit {commit}, once.");
    std::fs::create_dir_all(&source)?;
    let archive = source.join("source.tar");
    succeed(Command::new("git").args(["archive", commit, "--output"]).arg(&archive).current_dir(root))?;
    succeed(Command::new("tar").arg("-xf").arg(&archive).current_dir(&source))?;
    // In the usual target directory, it would replace the current broker.
    let build = ["build", "--locked", "--profile", "ci", "-p", "chronik-broker", "--target-dir", "target"];
    succeed(Command::new("cargo").args(build).current_dir(&source))?;
    std::fs::rename(source.join("target/ci/chronik"), &program)?;
    std::fs::remove_dir_all(&source)?;
    Ok(program)
}

fn succeed(command: &mut Command) -> Result<()> {
    let status = command.status().with_context(|| format!("cannot start {command:?}"))?;
    ensure!(status.success(), "{command:?}: {status}");
    Ok(())
}
