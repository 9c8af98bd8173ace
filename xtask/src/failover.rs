//! `cargo xtask failover`: builds the broker and the program that tests three of them under faults, and runs the latter.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use chronik_rig::workspace::build;

/// The arguments of a test with brokers in network namespaces.
#[derive(clap::Args)]
#[command(disable_help_flag = true)]
pub struct Args {
    /// The directory of the programs; built by default
    #[arg(long, value_name = "DIR")]
    bin_dir: Option<PathBuf>,
    /// Options of the test; see `--help`.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    rest: Vec<String>,
}

/// Runs the test.
///
/// # Errors
/// If it cannot be built, or fails.
pub fn run(root: &Path, args: &Args) -> Result<()> {
    args.run(root, "failover", Vec::new())
}

impl Args {
    /// Whether this option of the test is given.
    pub fn has(&self, option: &str) -> bool {
        self.rest.iter().any(|arg| arg.split('=').next() == Some(option))
    }

    /// Whether this word is among the arguments of the test, also as in `--option=word`.
    pub fn names(&self, word: &str) -> bool {
        self.rest.iter().any(|arg| arg.rsplit('=').next() == Some(word))
    }

    /// Runs the program `chronik-NAME` with these further options.
    ///
    /// # Errors
    /// If it cannot be built, or fails.
    pub fn run(&self, root: &Path, name: &str, mut options: Vec<(&str, PathBuf)>) -> Result<()> {
        let target = crate::target_dir(root);
        let find = |program: &str| match &self.bin_dir {
            Some(dir) => Ok(dir.join(program)),
            None => build(root, program),
        };
        let mut test = Command::new(find(&format!("chronik-{name}"))?);
        if !self.has("--program") {
            options.push(("--program", find("chronik")?));
        }
        if !self.has("--dir") {
            options.push(("--dir", target.join(name)));
        }
        for (option, value) in options {
            test.arg(option).arg(value);
        }
        let status = test.current_dir(root).args(&self.rest).status();
        ensure!(status.with_context(|| format!("cannot run chronik-{name}"))?.success(), "the test failed");
        Ok(())
    }
}
