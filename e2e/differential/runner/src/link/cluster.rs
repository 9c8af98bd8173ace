//! The source or the destination of the test: three brokers.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use chronik_rig::kafka::{self, SMALL_JVM};
use chronik_rig::process::{Run, until};
use chronik_rig::server::{Server, chronik_cluster};
use serde_json::Value;

use super::{POLL, WITHIN};

const BROKERS: usize = 3;

/// Members join at once, there are few partitions of coordinators, and compaction and failovers take seconds.
const BOTH: [&str; 8] = [
    "group.initial.rebalance.delay.ms=0",
    "offsets.topic.num.partitions=2",
    "transaction.state.log.num.partitions=2",
    "share.coordinator.state.topic.num.partitions=2",
    "default.replication.factor=3",
    "log.cleaner.backoff.ms=500",
    "log.cleaner.dedupe.buffer.size=4194304",
    "broker.session.timeout.ms=6000",
];
const OF_KAFKA: [&str; 4] = [
    "min.insync.replicas=2",
    "broker.heartbeat.interval.ms=500",
    // A node ends if it cannot register in time.
    "initial.broker.registration.timeout.ms=300000",
    "replica.fetch.backoff.ms=100",
];

pub struct Cluster {
    pub brokers: Vec<Server>,
    /// The addresses of all brokers.
    pub bootstrap: String,
    /// Its tools work with Kafka, too.
    program: PathBuf,
}

impl Cluster {
    pub fn kafka(program: &Path, jars: &Path, dir: &Path) -> Result<Cluster> {
        let settings: Vec<_> = BOTH.into_iter().chain(OF_KAFKA).map(str::to_owned).collect();
        Ok(Cluster::of(program, kafka::cluster_with(jars, &SMALL_JVM, dir, BROKERS, &settings)?))
    }

    pub fn chronik(program: &Path, dir: &Path, more: &[String]) -> Result<Cluster> {
        let settings = [&BOTH.map(str::to_owned), more].concat();
        Ok(Cluster::of(program, chronik_cluster(program, dir, &settings, BROKERS)?))
    }

    fn of(program: &Path, mut brokers: Vec<Server>) -> Cluster {
        brokers.iter_mut().for_each(|broker| broker.limit = WITHIN);
        let addresses: Vec<_> = brokers.iter().map(|broker| broker.bootstrap.as_str()).collect();
        Cluster { bootstrap: addresses.join(","), brokers, program: program.to_owned() }
    }

    /// Waits until all replicas are in sync, so that a broker may fail.
    pub fn await_in_sync(&mut self) -> Result<()> {
        let mut last = String::new();
        let waited = until("all replicas are in sync", WITHIN, || {
            self.check_alive()?;
            let list = ["topics", "list", "--internal", "--json", "--bootstrap", &self.bootstrap];
            let output = Run::new(&self.program).args(list).may_fail().output()?;
            last = output.text() + &output.stderr;
            let topics: Vec<Value> = serde_json::from_slice(&output.stdout).unwrap_or_default();
            std::thread::sleep(POLL);
            Ok(!topics.is_empty() && topics.iter().all(|topic| topic["state"] == "ok"))
        });
        waited.context(last)
    }

    pub fn check_alive(&mut self) -> Result<()> {
        self.brokers.iter_mut().try_for_each(|broker| broker.check_alive())
    }
}
