//! What administrators use: the commands of `chronik`, and the admin servers of the brokers.

use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tokio::process::Command;

use super::{PATIENCE, broker, clock, net};
use crate::http::{fetch_metrics, http};

/// No secret: the brokers can be reached only from the namespaces of the run.
const TOKEN: &str = "failover";

/// Runs commands, and keeps what they print in the file `commands`.
pub struct Tools {
    pub program: PathBuf,
    token_file: PathBuf,
    log: File,
}

impl Tools {
    pub fn new(program: &Path, dir: &Path) -> Result<Tools> {
        std::fs::create_dir_all(dir).with_context(|| dir.display().to_string())?;
        let token_file = dir.join("token");
        std::fs::write(&token_file, TOKEN)?;
        Ok(Tools { program: program.to_owned(), token_file, log: File::create(dir.join("commands"))? })
    }

    /// The setting with which a broker accepts the calls of a run.
    pub fn token_setting(&self) -> String {
        format!("chronik.admin.token.file={}", self.token_file.display())
    }

    /// Runs `chronik` with these arguments.
    ///
    /// # Errors
    /// With its message, if it fails.
    pub async fn run(&self, arguments: &str) -> Result<()> {
        let now = clock(SystemTime::now().duration_since(UNIX_EPOCH)?, 0);
        writeln!(&self.log, "\n{now} $ chronik {arguments}")?;
        let mut command = Command::new(&self.program);
        command.args(arguments.split(' ')).kill_on_drop(true);
        command.env("CHRONIK_BOOTSTRAP", broker::servers()).env("CHRONIK_ADMIN_TOKEN_FILE", &self.token_file);
        command.stdin(Stdio::null()).stdout(self.log.try_clone()?).stderr(Stdio::piped());
        let ended = tokio::time::timeout(PATIENCE, command.spawn()?.wait_with_output()).await;
        let ended = ended.with_context(|| format!("chronik {arguments} does not end"))??;
        (&self.log).write_all(&ended.stderr)?;
        ensure!(
            ended.status.success(),
            "chronik {arguments}: {}",
            String::from_utf8_lossy(&ended.stderr).trim()
        );
        Ok(())
    }
}

/// Where the admin server of a broker listens.
pub fn address(id: u16) -> String {
    format!("{}:9292", net::address(id))
}

/// Calls the admin server of a broker.
pub async fn call(id: u16, method: &str, path: &str, body: &str) -> Result<Value> {
    let answer = http(method, &address(id), path, Some(TOKEN), body).await;
    Ok(serde_json::from_str(&answer.with_context(|| format!("{method} {path} at broker {id}"))?)?)
}

/// What a broker has sent since its start to replicas that were catching up; 0 if it does not answer.
pub async fn copied_bytes(id: u16) -> u64 {
    let metrics = fetch_metrics(&address(id)).await;
    metrics
        .map_or(0, |metrics| metrics.sum("chronik_peer_sent_bytes_total", &[("purpose", "catch-up")]) as u64)
}
