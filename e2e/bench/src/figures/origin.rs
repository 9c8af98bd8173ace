//! What a figure was measured with. Figures of different origins never share a page.

use std::hash::{DefaultHasher, Hasher};
use std::path::Path;

use anyhow::Result;
use chronik_rig::process::Run;
use serde::{Deserialize, Serialize};

use crate::host::Machine;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Origin {
    pub checkout: Checkout,
    /// Tells programs apart where the commit does not.
    pub program_checksum: u64,
    /// Whether the program was built from the checkout, and not given.
    pub is_built: bool,
    pub is_quick: bool,
    /// The commit of the previous release, if it is measured.
    pub previous: Option<String>,
    /// Kafka's version.
    pub kafka: String,
    pub machine: Machine,
}

/// The state of the working tree.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Checkout {
    pub commit: String,
    pub has_changes: bool,
}

impl Checkout {
    /// Changes to the files `ignored` do not count.
    pub fn of(root: &Path, ignored: &[&str]) -> Result<Checkout> {
        let git = || Run::new("git").dir(root);
        let commit = git().args(["rev-parse", "--short=10", "HEAD"]).output()?.last_line();
        let exclusions = ignored.iter().map(|path| format!(":(exclude){path}"));
        let changes = git().args(["status", "--porcelain", "--", "."]).args(exclusions).output()?;
        Ok(Checkout { commit, has_changes: !changes.stdout.is_empty() })
    }
}

impl Origin {
    /// The program, as the pages name it.
    pub fn program(&self) -> String {
        let Checkout { commit, has_changes } = &self.checkout;
        if !self.is_built {
            "a given program, of an unknown commit".to_owned()
        } else if *has_changes {
            format!("commit `{commit}` with uncommitted changes")
        } else {
            format!("commit `{commit}`")
        }
    }
}

/// It may change with the compiler, which then only means that a run is not continued.
pub fn checksum(bytes: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(bytes);
    hasher.finish()
}
