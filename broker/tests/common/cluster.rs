//! Brokers of one cluster, which a test starts, stops and wipes one by one.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use chronik_client::{Client, Move};
use chronik_rig::ports::{address, free_ports};
use chronik_rig::server::Server;
use serde_json::Value;
use tempfile::TempDir;

use super::{PROGRAM, TIMEOUT, start_at};
use crate::tools::Shell;

const BROKERS_MAX: u16 = 5;

pub struct Cluster {
    pub running: BTreeMap<u16, Server>,
    /// Knows the addresses of all brokers.
    pub shell: Shell,
    root: TempDir,
    /// The first of the ports for clients. Those of the admin servers and for peers follow.
    port: u16,
    /// Those of the next start.
    pub settings: String,
    pub program: PathBuf,
    is_founded: bool,
}

/// Repeats an attempt until it succeeds.
pub async fn eventually<T>(mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let started = Instant::now();
    loop {
        match attempt().await {
            Err(_) if started.elapsed() < TIMEOUT => tokio::time::sleep(Duration::from_millis(100)).await,
            result => return result,
        }
    }
}

pub fn copy_dir(from: &Path, to: &Path) -> Result<()> {
    chronik_rig::workspace::succeed(chronik_rig::system::standard_command("cp").arg("-aT").args([from, to]))
}

impl Cluster {
    /// Starts the brokers 1 to `count`, with more lines of YAML.
    pub fn new(count: u16, settings: &str) -> Result<Cluster> {
        let port = free_ports(3 * BROKERS_MAX)?;
        let servers: Vec<String> =
            (port..port + BROKERS_MAX).map(|port| format!("127.0.0.1:{port}")).collect();
        let mut cluster = Cluster {
            running: BTreeMap::new(),
            shell: Shell { server: servers.join(",") },
            root: tempfile::tempdir()?,
            port,
            settings: settings.to_owned(),
            program: PROGRAM.into(),
            is_founded: false,
        };
        (1..=count).try_for_each(|id| cluster.start(id))?;
        Ok(cluster)
    }

    /// Stopped brokers, whose directories `write` puts into the directory that it is given.
    pub fn stopped(settings: &str, write: impl FnOnce(&Path) -> Result<()>) -> Result<Cluster> {
        let cluster = Cluster { is_founded: true, ..Cluster::new(0, settings)? };
        write(cluster.root.path())?;
        Ok(cluster)
    }

    /// The directory with a broker's `data` and `log`.
    pub fn dir(&self, id: u16) -> PathBuf {
        self.root.path().join(id.to_string())
    }

    pub fn log(&self, id: u16) -> String {
        std::fs::read_to_string(self.dir(id).join("log")).unwrap_or_default()
    }

    /// Starts a broker's process. The first one founds the cluster.
    pub fn spawn(&mut self, id: u16) -> Result<Server> {
        let port = |kind: u16, id: u16| self.port + kind * BROKERS_MAX + id - 1;
        let mut settings = format!("broker.id: {id}\nchronik.peer.listener: 127.0.0.1:{}\n", port(2, id));
        if std::mem::replace(&mut self.is_founded, true) {
            let others = (1..=BROKERS_MAX).filter(|other| *other != id);
            let seeds: Vec<String> = others.map(|other| format!("127.0.0.1:{}", port(2, other))).collect();
            settings += &format!("controller.quorum.bootstrap.servers: {}\n", seeds.join(","));
        }
        if !self.settings.contains("chronik.peer.tls") {
            settings += "chronik.peer.tls: disabled\n";
        }
        std::fs::create_dir_all(self.dir(id))?;
        let (dir, addresses) = (self.dir(id), [port(0, id), port(1, id)].map(address));
        start_at(
            Command::new(&self.program),
            &dir,
            addresses,
            &(settings + &self.settings),
            Some(&dir.join("log")),
        )
    }

    /// Starts a broker, and waits until it is ready.
    pub fn start(&mut self, id: u16) -> Result<()> {
        let mut broker = self.spawn(id)?;
        broker.wait_ready()?;
        self.running.insert(id, broker);
        Ok(())
    }

    /// SIGKILL.
    pub fn kill(&mut self, id: u16) {
        self.running.remove(&id);
    }

    /// Stops a broker, copies its data directory, and starts it again.
    pub fn back_up(&mut self, id: u16) -> Result<()> {
        self.kill(id);
        copy_dir(&self.dir(id).join("data"), &self.dir(id).join("backup"))?;
        self.start(id)
    }

    /// Stops a broker, and puts that copy back.
    pub fn restore(&mut self, id: u16) -> Result<()> {
        self.kill(id);
        std::fs::remove_dir_all(self.dir(id).join("data"))?;
        Ok(std::fs::rename(self.dir(id).join("backup"), self.dir(id).join("data"))?)
    }

    pub async fn client(&self) -> Result<Client> {
        Ok(Client::connect(&self.shell.server, Duration::from_secs(20)).await?)
    }

    /// Moves a partition to these brokers, and waits until the first one leads and all are in sync.
    pub async fn move_to(&self, topic: &str, partition: i32, replicas: &[i32]) -> Result<()> {
        let moves = [Move { topic: topic.into(), partition, replicas: Some(replicas.into()) }];
        eventually(async || {
            let mut client = self.client().await?;
            client.reassign(&moves).await?;
            // It fails for other partitions whose preferred leader is away.
            let _ = client.elect_preferred_leaders().await;
            let found = client.topic(topic).await?.partitions.remove(partition.try_into()?);
            ensure!(
                found.replicas == replicas
                    && found.isr.len() == replicas.len()
                    && found.leader == Some(replicas[0]),
                "{found:?}"
            );
            Ok(())
        })
        .await
    }

    /// Runs a command until it succeeds and prints these words: the controller may change at any time.
    pub async fn expect(&self, line: &str, words: &str) -> Result<String> {
        let attempt = async || {
            let output = self.shell.output(line, b"")?;
            ensure!(output.contains(words), "{line}: no {words:?} in\n{output}");
            Ok(output)
        };
        eventually(attempt).await
    }

    /// Waits until exactly these brokers vote, and one of them is the controller. Returns that one.
    pub async fn voters(&self, expected: &[u16]) -> Result<u16> {
        let attempt = async || {
            let status: Value = serde_json::from_str(&self.shell.output("cluster status --json", b"")?)?;
            let nodes = status["nodes"].as_array().context("nodes")?.iter();
            let voters = nodes.filter(|node| {
                ["voter", "controller"].iter().any(|role| node["quorum"] == *role) && node["lag"] == 0
            });
            ensure!(voters.map(|node| &node["node"]).eq(expected), "not the voters {expected:?}: {status:#}");
            Ok(serde_json::from_value(status["controller"].clone())?)
        };
        eventually(attempt).await
    }
}
