//! `cordoned.log.dirs` (KIP-1066), for brokers that have one directory.

use std::path::Path;

use super::ConfigError;

/// The name of the setting.
pub const CORDONED: &str = "cordoned.log.dirs";

/// Checks a value of [`CORDONED`] for the broker with this data directory.
///
/// # Errors
/// If it names another directory.
pub fn check_cordoned(value: &str, data_dir: &Path) -> Result<(), ConfigError> {
    if ["", "*"].contains(&value.trim()) || value.split(',').all(|dir| Path::new(dir.trim()) == data_dir) {
        return Ok(());
    }
    let why = format!("must be * or the broker's data directory, {}", data_dir.display());
    Err(ConfigError::BadValue { name: CORDONED.to_string(), value: value.to_string(), why })
}
