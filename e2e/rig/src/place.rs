//! Common options of all commands that start servers: the `chronik` program, the data directory, and settings.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

/// Common options of these commands.
#[derive(clap::Args)]
pub struct Place {
    /// Use this `chronik` program instead of building one
    #[arg(long)]
    program: Option<PathBuf>,
    /// Directory for all data; must be on a real disk [default: a subdirectory of target]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// A setting for Chronik; can be repeated
    #[arg(long, value_name = "NAME=VALUE")]
    pub set: Vec<String>,
}

impl Place {
    /// The path of the given `chronik` program, or that of a newly built one.
    ///
    /// # Errors
    /// When the file does not exist, or `build` fails.
    pub fn program(&self, build: impl FnOnce() -> Result<PathBuf>) -> Result<PathBuf> {
        match &self.program {
            Some(program) => program.canonicalize().context("--program"),
            None => build(),
        }
    }

    /// Creates a directory for this run, in the given directory or else in `default`.
    ///
    /// # Errors
    /// When it cannot be created.
    pub fn run_dir(&self, default: &Path) -> Result<PathBuf> {
        let dir = self.dir.as_deref().unwrap_or(default);
        fs::create_dir_all(dir)?;
        let dir = dir.canonicalize()?.join(format!("run-{}", std::process::id()));
        fs::create_dir_all(&dir)?;
        Ok(dir)
    }
}
