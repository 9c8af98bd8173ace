//! Passes the commit on to the programs `chronik` and `chronik-operator`. Nothing depends on their two crates, so a new commit
//! compiles no other.

use std::path::Path;
use std::process::Command;

/// How many digits of a commit's hash are shown.
const DIGITS: usize = 8;

fn main() {
    // A build without the repository, as in a Containerfile, can be told its commit.
    println!("cargo::rerun-if-env-changed=GIT_COMMIT");
    let given = std::env::var("GIT_COMMIT").ok().filter(|commit| !commit.is_empty());
    let commit = given.or_else(checked_out).unwrap_or_default();
    let digits: String = commit.chars().take_while(char::is_ascii_hexdigit).take(DIGITS).collect();
    println!("cargo::rustc-env=BUILT_FROM_COMMIT={digits}");
}

/// The commit of the workspace. A repository that only contains a copy of the sources does not count.
fn checked_out() -> Option<String> {
    if !Path::new("../.git").exists() {
        return None;
    }
    for name in ["HEAD", "refs/heads", "reftable"] {
        let path = git(&["rev-parse", "--git-path", name])?;
        // For a missing path, cargo would run this script in every build.
        if Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "--verify", "HEAD"])
}

fn git(args: &[&str]) -> Option<String> {
    let output = Command::new("git").args(args).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_string())
}
