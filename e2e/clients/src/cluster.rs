//! Three brokers of our own, by `chronik dev-cluster`.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use chronik_rig::dev_cluster::{self, DevCluster};
use chronik_rig::directory::empty_directory;
use chronik_rig::process::{Run, until};
use serde_json::Value;

pub const BROKERS: u16 = 3;
/// For replicas to catch up.
const WITHIN: Duration = Duration::from_secs(180);

pub struct Cluster {
    pub brokers: DevCluster,
}

impl Cluster {
    /// Starts `bin` with its data and logs in `dir`, which is emptied first.
    pub fn start(bin: &Path, dir: &Path, settings: &[String]) -> Result<Cluster> {
        empty_directory(dir)?;
        // Topics of programs that say nothing of it, such as Kafka Streams, have a replica on each broker.
        let of_streams = super::streams::BROKER_SETTINGS.map(str::to_owned);
        let settings = [settings, &of_streams, &[format!("default.replication.factor={BROKERS}")]].concat();
        Ok(Cluster {
            brokers: DevCluster::start(bin, dir, BROKERS, dev_cluster::ports(BROKERS)?, &settings)?,
        })
    }

    /// Runs one of the program's commands.
    pub fn chronik(&self, args: &[&str]) -> Result<String> {
        let DevCluster { program, bootstrap, .. } = &self.brokers;
        Ok(Run::new(program).env("CHRONIK_BOOTSTRAP", bootstrap).args(args).output()?.text())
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

    /// Starts a broker again, and waits until all replicas are in sync.
    pub fn restart(&self, broker: u16) -> Result<()> {
        self.brokers.restart(broker)?;
        self.await_in_sync()
    }

    pub fn await_in_sync(&self) -> Result<()> {
        let mut status = String::new();
        let in_sync = until("all replicas are in sync", WITHIN, || {
            status = self.chronik(&["cluster", "status"])?;
            Ok(status.contains("all in sync") && !status.contains("fenced"))
        });
        in_sync.with_context(|| status)
    }
}
