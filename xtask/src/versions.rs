//! `cargo xtask versions`: builds the older versions that tests upgrade and benchmarks compare, from git.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use chronik_rig::workspace::{profile_dir_name, succeed};

/// The last version whose clusters have a single broker.
pub const FIRST: &str = "512d7ad";
/// Version 0.2.0, whose clusters are below the floor of feature levels.
pub const BELOW_FLOOR: &str = "e64b6da4";
/// Version 0.3.0, from which clusters are upgraded broker by broker, and beside which the figures are measured.
pub const PREVIOUS: &str = "aacb866d";

/// The package and the name of a program.
pub type Program = (&'static str, &'static str);
pub const BROKER: Program = ("chronik-broker", "chronik");
pub const OPERATOR: Program = ("chronik-operator", "chronik-operator");

/// Builds what the tests would otherwise build when they begin.
pub fn build_all(root: &Path) -> Result<()> {
    let programs: [(&str, &[Program]); 3] =
        [(FIRST, &[BROKER]), (BELOW_FLOOR, &[BROKER]), (PREVIOUS, &[BROKER, OPERATOR])];
    for (commit, programs) in programs {
        programs_of(root, commit, programs)
            .with_context(|| format!("cannot build commit {commit}; fetch it"))?;
    }
    Ok(())
}

/// A directory with these programs of a commit. They are built once, and nothing else is kept.
///
/// They run for a few minutes under a light load, so optimising them would take far longer than the tests.
pub fn programs_of(root: &Path, commit: &str, programs: &[Program]) -> Result<PathBuf> {
    build_once(root, commit, programs, "dev")
}

/// The broker of [`PREVIOUS`], as it is in the images.
pub fn previous_release(root: &Path) -> Result<PathBuf> {
    let dir = build_once(root, PREVIOUS, &[BROKER], "dist");
    Ok(dir.with_context(|| format!("cannot build commit {PREVIOUS}; fetch it"))?.join(BROKER.1))
}

fn build_once(root: &Path, commit: &str, programs: &[Program], profile: &str) -> Result<PathBuf> {
    let dir = std::path::absolute(crate::target_dir(root))?.join("versions").join(commit).join(profile);
    let missing: Vec<_> = programs.iter().filter(|(_, name)| !dir.join(name).exists()).collect();
    if missing.is_empty() {
        return Ok(dir);
    }
    println!("Building commit {commit}, once.");
    let source = dir.join("source");
    extract(root, commit, ".", &source)?;
    // In the usual target directory, they would replace the current programs.
    let build = ["build", "--locked", "--profile", profile, "--target-dir", "target"];
    let packages = missing.iter().flat_map(|(package, _)| ["-p", package]);
    // Neither is of use in a single build, and debug information would go into the images.
    let settings = [("CARGO_INCREMENTAL", "0"), ("CARGO_PROFILE_DEV_DEBUG", "false")];
    succeed(crate::cargo().args(build).args(packages).envs(settings).current_dir(&source))?;

    let built = source.join("target").join(profile_dir_name(profile));
    for (_, name) in missing {
        std::fs::rename(built.join(name), dir.join(name))?;
    }
    std::fs::remove_dir_all(&source)?;
    Ok(dir)
}

/// Writes the files below `path` of a commit into the directory `to`, which must be absolute.
pub fn extract(root: &Path, commit: &str, path: &str, to: &Path) -> Result<()> {
    std::fs::create_dir_all(to)?;
    let archive = to.join("source.tar");
    succeed(
        Command::new("git")
            .args(["archive", "--output"])
            .arg(&archive)
            .args([commit, path])
            .current_dir(root),
    )?;
    succeed(Command::new("tar").arg("-xf").arg(&archive).current_dir(to))
}
