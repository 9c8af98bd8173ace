//! Builds the programs of a release, without the paths of this machine in their panic and log messages.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use chronik_rig::workspace::succeed;

use super::{file_names, released, stdout_of};
use crate::images::cargo;

/// Returns the directory with the programs.
pub fn build(root: &Path) -> Result<PathBuf> {
    // Other flags in the usual directory would make cargo compile everything there again.
    let target = std::path::absolute(crate::target_dir(root))?.join("published");
    let sysroot = stdout_of(Command::new("rustc").current_dir(root).args(["--print", "sysroot"]))?;
    let mut renamed =
        vec![(root.to_owned(), "chronik"), (target.clone(), "target"), (sysroot.trim().into(), "rust")];
    let sources = crate_sources()?;
    // These directories are named after the registry or its mirror. There are none if the crates are vendored.
    renamed
        .extend(file_names(&sources).unwrap_or_default().iter().map(|name| (sources.join(name), "crates")));

    let mut rust_flags: Vec<String> =
        env::var("RUSTFLAGS").unwrap_or_default().split_whitespace().map(str::to_owned).collect();
    let mut c_flags = env::var("CFLAGS").unwrap_or_default();
    for (from, to) in renamed {
        rust_flags.push(format!("--remap-path-prefix={}={to}", from.display()));
        c_flags += &format!(" \"-ffile-prefix-map={}={to}\"", from.display());
    }
    // One by one: together, each program would get the other's features, and so crates that its SBOM does not list.
    for (package, program) in released().flat_map(|image| image.programs) {
        succeed(
            cargo(root)
                .args(["build", "--profile", "dist", "--locked", "--package", package, "--bin", program])
                .env("CARGO_TARGET_DIR", &target)
                .env("CARGO_ENCODED_RUSTFLAGS", rust_flags.join("\x1f"))
                .env("CFLAGS", &c_flags)
                .env("CC_SHELL_ESCAPED_FLAGS", "1"),
        )?;
    }
    Ok(target.join("dist"))
}

/// Programs that [`build`] has not built usually name the directory of their crates, and may have the test switches.
pub fn warn_of_other_builds(program: &Path) -> Result<()> {
    let (sources, name) =
        (crate_sources()?.display().to_string(), program.file_name().unwrap_or_default().display());
    let content = String::from_utf8_lossy(&std::fs::read(program)?).into_owned();
    if content.contains("CHRONIK_TEST_NO_FLUSH") {
        eprintln!(
            "Warning: the program {name} has test switches; to publish a release, build it without --bin-dir"
        );
    }
    if content.contains(&sources) {
        eprintln!(
            "Warning: the program {name} contains the path {sources}; to publish a release, build it without --bin-dir"
        );
    }
    Ok(())
}

/// Where cargo unpacks crates.
fn crate_sources() -> Result<PathBuf> {
    let home = env::var_os("CARGO_HOME").map(PathBuf::from).or_else(|| Some(env::home_dir()?.join(".cargo")));
    Ok(home.context("neither CARGO_HOME nor HOME is set")?.join("registry/src"))
}
