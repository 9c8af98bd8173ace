//! The programs that tests start. They are built in two profiles, and linked into one directory.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use chronik_rig::workspace::{OPTIMISED, build_command, profile_of, program_path, succeed, target_dir};

/// These mostly wait for other programs.
const UNOPTIMISED: [&str; 8] = [
    "chronik-differential",
    "chronik-e2e",
    "chronik-e2e-client",
    "chronik-failover",
    "chronik-growth",
    "chronik-lifecycle",
    "chronik-memory",
    "chronik-operator",
];

/// Builds the broker, the simulator and the crash tests.
pub fn build_optimised() -> Command {
    build_command("ci", &OPTIMISED)
}

/// Builds all programs without optimisation.
pub fn build_unoptimised() -> Command {
    build_command("dev", &[&UNOPTIMISED[..], &OPTIMISED].concat())
}

/// The directory with a link to each program, whether it is built or not.
pub fn dir(root: &Path) -> Result<PathBuf> {
    let dir = std::path::absolute(target_dir(root))?.join("programs");
    std::fs::create_dir_all(&dir)?;
    for program in OPTIMISED.iter().chain(&UNOPTIMISED) {
        let built = program_path(root, profile_of(program), program);
        let relative = Path::new("..").join(built.strip_prefix(target_dir(root))?);
        match std::os::unix::fs::symlink(relative, dir.join(program)) {
            Err(error) if error.kind() != std::io::ErrorKind::AlreadyExists => return Err(error.into()),
            _ => {}
        }
    }
    Ok(dir)
}

/// Builds all programs, and returns their [`dir`].
pub fn build_all(root: &Path) -> Result<PathBuf> {
    succeed(build_unoptimised().current_dir(root))?;
    succeed(build_optimised().current_dir(root))?;
    dir(root)
}
