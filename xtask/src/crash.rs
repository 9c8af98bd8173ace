//! `cargo xtask crash`: builds the broker and the crash test program, and runs the latter.

use std::path::Path;
use std::process::Command;

use anyhow::Result;
use chronik_rig::workspace::{build, succeed};

/// Run crash, power loss and fault tests with the real broker.
#[derive(clap::Args)]
#[command(disable_help_flag = true)]
pub struct Args {
    /// `kill`, `power`, `faults` or `ci`, with options; see `--help`.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, required = true)]
    rest: Vec<String>,
}

/// Runs the crash tests.
pub fn run(root: &Path, args: &Args) -> Result<()> {
    let program = build(root, "chronik-crash")?;
    let given = |option: &str| args.rest.iter().any(|arg| arg.starts_with(option));
    let needs_broker = !given("--broker-bin") && !given("--command-line") && !given("--help");
    let target = crate::target_dir(root);
    let mut crash = Command::new(program);
    crash.current_dir(root);
    if needs_broker {
        crash.arg("--broker-bin").arg(build(root, "chronik")?);
    }
    if !given("--work-dir") {
        // In the target directory: on a real disk, and ignored by git.
        crash.arg("--work-dir").arg(target.join("crash"));
    }
    succeed(crash.args(&args.rest))
}
