//! Brokers that `chronik dev-cluster` runs.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};

use crate::http;
use crate::metrics::Metrics;
use crate::ports::{address, free_ports};
use crate::process::{Run, Running};
use crate::server::add_settings;

/// Dropping it ends the brokers.
pub struct DevCluster {
    pub process: Running,
    pub bootstrap: String,
    pub program: PathBuf,
    pub dir: PathBuf,
    port: u16,
}

/// The first port for a cluster. Those for peers are 100 higher, those of the admin servers 200.
pub fn ports(brokers: u16) -> Result<u16> {
    free_ports(200 + brokers)
}

pub fn command(program: &Path, dir: &Path, brokers: u16, port: u16, settings: &[impl AsRef<str>]) -> Command {
    let mut command = Command::new(program);
    command.args(["dev-cluster", "--brokers", &brokers.to_string(), "--listen", &address(port)]);
    add_settings(&mut command, settings).arg("--data-dir").arg(dir);
    command
}

/// The command that starts a broker again.
pub fn restart(program: &Path, dir: &Path, broker: u16) -> Run {
    Run::new(program).args(["dev-cluster", "restart", &broker.to_string(), "--data-dir"]).args([dir])
}

impl DevCluster {
    /// Starts brokers from `port` on, and waits until they are ready.
    pub fn start(
        program: &Path,
        dir: &Path,
        brokers: u16,
        port: u16,
        settings: &[impl AsRef<str>],
    ) -> Result<DevCluster> {
        let mut process = Run::from(command(program, dir, brokers, port, settings)).start()?;
        let bootstrap = (port..port + brokers).map(address).collect::<Vec<_>>().join(",");
        let line = process.wait_for_line(&["bootstrap.servers="])?;
        ensure!(line == format!("bootstrap.servers={bootstrap}"), "{line}");
        Ok(DevCluster { process, bootstrap, program: program.to_owned(), dir: dir.to_owned(), port })
    }

    pub fn pid(&self, broker: u16) -> Result<Pid> {
        let file = self.dir.join(format!("broker-{broker}/pid"));
        let pid = std::fs::read_to_string(&file).with_context(|| file.display().to_string())?;
        Pid::from_raw(pid.trim().parse()?).context("no process id")
    }

    pub fn metrics(&self, broker: u16) -> Result<Metrics> {
        Ok(Metrics { text: http::get(&address(self.port + 200 + broker - 1), "/metrics")? })
    }

    /// Sends SIGKILL to a broker, which stays down.
    pub fn kill(&mut self, broker: u16) -> Result<()> {
        kill_process(self.pid(broker)?, Signal::KILL)?;
        let line = self.process.wait_for_line(&[&format!("broker {broker} has ended")])?;
        let again = format!("chronik dev-cluster restart {broker} --data-dir {}", self.dir.display());
        ensure!(line.contains("signal: 9") && line.ends_with(&again), "{line}");
        Ok(())
    }

    pub fn restart(&self, broker: u16) -> Result<()> {
        restart(&self.program, &self.dir, broker).output().map(drop)
    }

    /// Stops all brokers with SIGTERM.
    pub fn stop(mut self) -> Result<()> {
        self.process.stop().map(drop)
    }
}
