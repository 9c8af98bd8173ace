//! The directories in which tests keep their data.

use std::path::Path;

use anyhow::Result;

/// Creates `dir`, without anything that an earlier run has left in it.
pub fn empty_directory(dir: &Path) -> Result<()> {
    if dir.exists() {
        std::fs::remove_dir_all(dir)?;
    }
    Ok(std::fs::create_dir_all(dir)?)
}
