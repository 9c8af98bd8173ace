//! `cargo xtask lifecycle`: builds the older versions that the test upgrades, and runs it.

use std::path::Path;

use anyhow::{Context, Result};

use crate::failover::Args;
use crate::versions::{BELOW_FLOOR, BROKER, FIRST, PREVIOUS, programs_of};

/// The parts of the test that need an older version, the option for its program, and its commit.
const OLDER: [(&[&str], &str, &str); 3] = [
    (&["upgrade", "upgrade-below-floor"], "--previous", PREVIOUS),
    (&["upgrade-below-floor"], "--below-floor", BELOW_FLOOR),
    (&["upgrade-single"], "--single", FIRST),
];

/// Runs the test.
///
/// # Errors
/// If a version cannot be built, or the test fails.
pub fn run(root: &Path, args: &Args) -> Result<()> {
    let mut options = Vec::new();
    for (parts, option, commit) in OLDER {
        let is_run = !args.has("--help")
            && !args.has("-h")
            && (!args.has("--part") || parts.iter().any(|part| args.names(part)));
        if is_run && !args.has(option) {
            let failed =
                || format!("cannot build commit {commit}; fetch it, or name its program with {option}");
            options.push((option, programs_of(root, commit, &[BROKER]).with_context(failed)?.join(BROKER.1)));
        }
    }
    args.run(root, "lifecycle", options)
}
