//! Where the audit log goes.

use std::path::PathBuf;

/// The settings `chronik.audit.*`.
#[derive(Clone, Debug, Default)]
pub struct AuditConfig {
    pub destination: Destination,
    pub file_bytes: u64,
    /// The number of files, including the current one; at least 2.
    pub files: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Destination {
    #[default]
    None,
    Stdout,
    File(PathBuf),
}
