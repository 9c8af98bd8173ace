//! A client on the host, for the broker behind a published port.

use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Result, ensure};
use chronik_rig::process::{Output, Run};

pub struct Client<'a> {
    /// The program `chronik`.
    pub program: &'a Path,
    pub port: u16,
    pub properties: Option<PathBuf>,
}

impl Client<'_> {
    /// Runs a command, with one line as its input.
    pub fn run(&self, command: &[&str]) -> Result<Output> {
        let bootstrap = format!("--bootstrap=127.0.0.1:{}", self.port);
        let properties = self.properties.iter().map(|file| format!("--command-config={}", file.display()));
        let shell = Run::new("sh").args(["-c", r#"echo hello | "$0" "$@""#]).args([self.program]);
        shell.args(command).args([bootstrap]).args(properties).output()
    }

    /// Writes a record and reads it back. Prints how long after `started` it was acknowledged.
    pub fn check(&self, title: &str, topic: &str, started: Instant) -> Result<()> {
        self.run(&["produce", "--topic", topic])?;
        println!("{:>5.2} s  {title}", started.elapsed().as_secs_f64());
        let read = self.run(&["consume", "--topic", topic])?.text();
        ensure!(read == "hello\n", "read {read:?} from {topic}");
        Ok(())
    }
}
