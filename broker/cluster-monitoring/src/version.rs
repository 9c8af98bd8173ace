//! The version of this program, and the commit that it was built from.
//!
//! `main` sets the commit at run time. As a constant here, each commit would compile all crates above this one again.

use std::sync::OnceLock;

pub const VERSION: &str = env!("CARGO_PKG_VERSION");

static COMMIT: OnceLock<&'static str> = OnceLock::new();

/// Only the first call counts.
pub fn set_commit(commit: &'static str) {
    COMMIT.get_or_init(|| commit);
}

/// The first digits of the commit's hash. Empty if the program was built without git.
pub fn commit() -> &'static str {
    COMMIT.get().copied().unwrap_or_default()
}

/// Version and commit as one word, such as `0.2.0+1a2b3c4d`.
pub fn with_commit() -> String {
    match commit() {
        "" => VERSION.to_string(),
        commit => format!("{VERSION}+{commit}"),
    }
}
