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

/// Builds a package, and returns the path of its program.
pub fn build(root: &Path, profile: &str, package: &str, program: &str) -> Result<PathBuf> {
    succeed(cargo().args(["build", "--profile", profile, "--package", package]).current_dir(root))?;
    Ok(target_dir(root).join(profile).join(program))
}

/// Builds `chronik`: with the profile `ci` for tests, with `release` for benchmarks.
pub fn build_broker(root: &Path, profile: &str) -> Result<PathBuf> {
    build(root, profile, "chronik-broker", "chronik")
}

/// Runs a command that prints to the terminal.
pub fn succeed(command: &mut Command) -> Result<()> {
    let status = command.status().with_context(|| format!("cannot start {:?}", command.get_program()))?;
    let args: Vec<_> = command.get_args().map(|arg| arg.to_string_lossy()).collect();
    ensure!(status.success(), "`{} {}` ended with {status}", command.get_program().display(), args.join(" "));
    Ok(())
}
