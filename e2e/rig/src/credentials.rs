//! Certificates, tokens and the settings of clients, for tests and benchmarks. `openssl` does the cryptography, so that this
//! program stays quick to build, and the files are like those of an administrator.

mod authority;
mod identity;
mod issuer;

use std::path::Path;

use crate::process::{Output, Run};
use anyhow::Result;

pub use authority::Authority;
pub use identity::{Identity, Mechanism};
pub use issuer::Issuer;

fn openssl(dir: &Path, arguments: &str) -> Result<Output> {
    Run::new("openssl").args(arguments.split_whitespace()).dir(dir).output()
}

/// Writes a file so that nobody reads a part of it.
pub fn replace(path: &Path, text: &str) -> Result<()> {
    let new = path.with_extension("new");
    std::fs::write(&new, text)?;
    Ok(std::fs::rename(new, path)?)
}
