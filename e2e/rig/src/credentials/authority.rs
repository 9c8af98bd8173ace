//! A certificate authority.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;

use super::openssl;

const REQUEST: &str = "req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";

pub struct Authority {
    dir: PathBuf,
    /// Its own, in PEM.
    pub certificate: String,
}

impl Authority {
    /// Its files are in `parent/name`.
    pub fn new(parent: &Path, name: &str) -> Result<Authority> {
        let dir = parent.join(name);
        fs::create_dir_all(&dir)?;
        fs::write(dir.join("extensions"), "basicConstraints=CA:FALSE\nsubjectAltName=IP:127.0.0.1\n")?;
        let usage = "-addext keyUsage=critical,keyCertSign";
        openssl(&dir, &format!("{REQUEST} -x509 -subj /CN={name} {usage} -keyout ca.key -out ca.crt"))?;
        Ok(Authority { certificate: fs::read_to_string(dir.join("ca.crt"))?, dir })
    }

    /// A key and its certificate for 127.0.0.1, in PEM. With 0 `days`, it expires within a second.
    pub fn issue(&self, name: &str, days: u32) -> Result<String> {
        let key = openssl(&self.dir, &format!("{REQUEST} -subj /CN={name} -keyout - -out {name}.csr"))?;
        let sign =
            format!("x509 -req -in {name}.csr -CA ca.crt -CAkey ca.key -days {days} -extfile extensions");
        Ok(key.text() + &openssl(&self.dir, &sign)?.text())
    }
}
