//! Thousands of partitions with three replicas, of which few are written to, in a cluster of Chronik or of Kafka.

use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use chronik_rig::server::Server;

/// The topic under load.
pub const LOADED: &str = "loaded";
/// The partitions of each other topic.
const TOPIC_PARTITIONS: usize = 1_000;
/// The time limit of everything that is waited for.
const LIMIT: Duration = Duration::from_secs(300);
/// How many different keys are sent, so that every partition gets some.
const KEYS_PER_PARTITION: usize = 20;

pub struct Topics<'a> {
    /// The `chronik` program, which is the client.
    pub program: &'a Path,
    /// The partitions of all topics together.
    pub partitions: usize,
    /// The partitions of the topic [`LOADED`].
    pub loaded: usize,
}

impl Topics<'_> {
    pub fn tool(&self, broker: &Server, args: &[&str]) -> Command {
        let mut command = Command::new(self.program);
        command.args(args).args(["--bootstrap", &broker.bootstrap]);
        command
    }

    pub fn create(&self, broker: &Server) -> Result<()> {
        let idle = self.partitions - self.loaded;
        for (number, first) in (0..idle).step_by(TOPIC_PARTITIONS).enumerate() {
            self.create_topic(broker, &format!("idle-{number}"), (idle - first).min(TOPIC_PARTITIONS))?;
        }
        self.create_topic(broker, LOADED, self.loaded)
    }

    fn create_topic(&self, broker: &Server, topic: &str, partitions: usize) -> Result<()> {
        let partitions = partitions.to_string();
        let create = ["topics", "create", topic, "--partitions", &partitions, "--replication-factor", "3"];
        let min = ["--config", "min.insync.replicas=2"];
        let created = self.tool(broker, &[&create[..], &min].concat()).output()?;
        ensure!(created.status.success(), "{topic}: {}", String::from_utf8_lossy(&created.stderr));
        Ok(())
    }

    /// Whether three brokers run, and all replicas are in sync.
    pub fn are_in_sync(&self, broker: &Server) -> Result<bool> {
        Ok(self.tool(broker, &["cluster", "health", "--min-brokers", "3"]).output()?.status.success())
    }

    /// Whether all loaded partitions take a record at the moment.
    pub fn take_records(&self, broker: &Server) -> Result<bool> {
        let produce = ["produce", "--topic", LOADED, "--key-separator", ":"];
        let mut command = self.tool(broker, &produce);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        if let Some(mut input) = child.stdin.take() {
            let lines: String =
                (0..self.loaded * KEYS_PER_PARTITION).map(|key| format!("{key}:v\n")).collect();
            // This fails if the program has already exited, because it was refused.
            let _ = input.write_all(lines.as_bytes());
        }
        Ok(child.wait()?.success())
    }
}

/// The time from `begun` until `is_done`.
pub fn until(begun: Instant, is_done: impl Fn() -> Result<bool>) -> Result<f64> {
    let mut last = None;
    while begun.elapsed() < LIMIT {
        match is_done() {
            Ok(true) => return Ok(begun.elapsed().as_secs_f64()),
            Ok(false) => {}
            Err(error) => last = Some(error),
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    let last = last.map_or(String::new(), |error| format!(": {error:#}"));
    anyhow::bail!("not within {LIMIT:?}{last}")
}
