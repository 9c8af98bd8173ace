//! Builds the programs of this workspace.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

/// Cargo's target directory. It is absolute if `root` is.
pub fn target_dir(root: &Path) -> PathBuf {
    std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| root.join("target"), |dir| root.join(dir))
}

/// Cargo, without the variables that `cargo run` has set for xtask itself. Build scripts that compile C watch them, so that they and all
/// that depends on them would be built again after each cargo command in a shell, and in each new checkout.
pub fn cargo() -> Command {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    for (name, _) in std::env::vars_os() {
        if name
            .to_str()
            .is_some_and(|name| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_"))
        {
            cargo.env_remove(name);
        }
    }
    cargo
}

/// The programs that tests keep busy. They are built in the profile `ci`, and all others in `dev`.
pub const OPTIMISED: [&str; 3] = ["chronik", "chronik-crash", "chronik-sim"];

/// The command that builds programs for tests. With `--workspace`, each of them gets the same features.
pub fn build_command(profile: &str, programs: &[&str]) -> Command {
    let mut build = cargo();
    build.args(["build", "--workspace", "--profile", profile]);
    build.args(programs.iter().flat_map(|program| ["--bin", program]));
    build
}

/// Where the programs of a profile are built.
pub fn profile_dir(root: &Path, profile: &str) -> PathBuf {
    target_dir(root).join(profile_dir_name(profile))
}

/// The name of that directory.
pub fn profile_dir_name(profile: &str) -> &str {
    if profile == "dev" { "debug" } else { profile }
}

/// Where one of them is built.
pub fn program_path(root: &Path, profile: &str, program: &str) -> PathBuf {
    profile_dir(root, profile).join(program)
}

/// The profile in which tests run a program.
pub fn profile_of(program: &str) -> &'static str {
    if OPTIMISED.contains(&program) { "ci" } else { "dev" }
}

/// Builds a program for tests, and returns its path.
pub fn build(root: &Path, program: &str) -> Result<PathBuf> {
    succeed(build_command(profile_of(program), &[program]).current_dir(root))?;
    Ok(program_path(root, profile_of(program), program))
}

/// Builds `chronik` for benchmarks, as it is in the images, and returns its path.
pub fn build_dist(root: &Path) -> Result<PathBuf> {
    succeed(cargo().args(["build", "--profile", "dist", "--package", "chronik-broker"]).current_dir(root))?;
    Ok(program_path(root, "dist", "chronik"))
}

/// Runs a command that prints to the terminal.
pub fn succeed(command: &mut Command) -> Result<()> {
    let status = command.status().with_context(|| format!("cannot start {:?}", command.get_program()))?;
    let args: Vec<_> = command.get_args().map(|arg| arg.to_string_lossy()).collect();
    ensure!(status.success(), "`{} {}` ended with {status}", command.get_program().display(), args.join(" "));
    Ok(())
}
