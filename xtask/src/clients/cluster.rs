//! Three brokers of our own, by `chronik dev-cluster`.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use super::process::{Run, Running, until};

pub const BROKERS: u16 = 3;
/// For brokers to start, and for replicas to catch up.
const WITHIN: Duration = Duration::from_secs(180);

pub struct Cluster {
    bin: PathBuf,
    dir: PathBuf,
    pub bootstrap: String,
    command: Running,
}

impl Cluster {
    /// Starts `bin` with its data and logs in `dir`, which is emptied first.
    pub fn start(bin: &Path, dir: &Path) -> Result<Cluster> {
        Cluster::start_with(bin, dir, &[])
    }

    /// The same, with more settings as `NAME=VALUE`.
    pub fn start_with(bin: &Path, dir: &Path, settings: &[String]) -> Result<Cluster> {
        if dir.exists() {
            std::fs::remove_dir_all(dir)?;
        }
        let listen = format!("127.0.0.1:{}", free_ports()?);
        let run = Run::new(bin).args(["dev-cluster", "--brokers", &BROKERS.to_string(), "--listen", &listen]);
        let run = run.args(settings.iter().flat_map(|setting| ["--set", setting.as_str()]));
        // Topics of programs that say nothing of it, such as Kafka Streams, have a replica on each broker.
        let replicas = format!("default.replication.factor={BROKERS}");
        let mut command = run.args(["--set", &replicas, "--data-dir"]).args([dir]).start()?;
        let mut bootstrap = None;
        until("the brokers are ready", WITHIN, || {
            let lines = command.new_lines()?;
            bootstrap =
                lines.iter().find_map(|line| line.strip_prefix("bootstrap.servers=").map(str::to_owned));
            Ok(bootstrap.is_some())
        })?;
        let bootstrap = bootstrap.unwrap_or_default();
        Ok(Cluster { bin: bin.to_owned(), dir: dir.to_owned(), bootstrap, command })
    }

    /// Runs one of the program's commands.
    fn chronik(&self, args: &[&str]) -> Result<String> {
        Ok(Run::new(&self.bin).env("CHRONIK_BOOTSTRAP", &self.bootstrap).args(args).output()?.text())
    }

    /// A topic with a replica on each broker, which takes records as long as two of them run. It keeps records with old
    /// timestamps.
    pub fn create(&self, topic: &str, partitions: u32) -> Result<()> {
        let (partitions, replicas) = (partitions.to_string(), BROKERS.to_string());
        let create =
            ["topics", "create", topic, "--partitions", &partitions, "--replication-factor", &replicas];
        let settings = ["--config", "min.insync.replicas=2", "--config", "retention.ms=-1"];
        self.chronik(&[&create[..], &settings].concat()).map(drop)
    }

    /// How many records a group has not committed.
    pub fn lag(&self, group: &str) -> Result<i64> {
        let described: Value =
            serde_json::from_str(&self.chronik(&["groups", "describe", group, "--json"])?)?;
        let partitions = described["partitions"].as_array().context("no partitions")?;
        let lag: Result<i64> =
            partitions.iter().map(|partition| partition["lag"].as_i64().context("no lag")).sum();
        lag.with_context(|| described.to_string())
    }

    /// SIGKILL. The broker stays down.
    pub fn kill(&mut self, broker: u16) -> Result<()> {
        let file = self.dir.join(format!("broker-{broker}/pid"));
        let pid = std::fs::read_to_string(&file).with_context(|| file.display().to_string())?;
        kill_process(Pid::from_raw(pid.trim().parse()?).context("no process id")?, Signal::KILL)?;
        let ended = format!("broker {broker} has ended");
        until(&ended, WITHIN, || Ok(self.command.new_lines()?.iter().any(|line| line.contains(&ended))))
    }

    /// Starts a broker again, and waits until all replicas are in sync.
    pub fn restart(&self, broker: u16) -> Result<()> {
        self.chronik(&[
            "dev-cluster",
            "restart",
            &broker.to_string(),
            "--data-dir",
            &self.dir.to_string_lossy(),
        ])?;
        let mut status = String::new();
        let in_sync = until("all replicas are in sync", WITHIN, || {
            status = self.chronik(&["cluster", "status"])?;
            Ok(status.contains("all in sync") && !status.contains("fenced"))
        });
        in_sync.with_context(|| status)
    }

    /// SIGTERM, which stops all brokers.
    pub fn stop(mut self) -> Result<()> {
        self.command.stop().map(drop)
    }
}

/// The first of the ports that `dev-cluster` uses. The kernel gives none of them to clients.
fn free_ports() -> Result<u16> {
    let all = [0, 100, 200].into_iter().flat_map(|above| above..above + BROKERS);
    let is_free = |port: u16| TcpListener::bind(("127.0.0.1", port)).is_ok();
    let mut first = (10_000..16_000).step_by(usize::from(BROKERS));
    first.find(|port| all.clone().all(|above| is_free(port + above))).context("no ports are free")
}
