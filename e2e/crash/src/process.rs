//! Starts, observes and kills the broker's process.

use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use chronik_rig::ports::free_ports;
use chronik_rig::process::{Run, until};
use chronik_rig::server::{Server, add_settings};

use crate::kafka::Connection;
use crate::topics::{PARTITIONS, TOPICS};

/// How long a start may take, recovery included.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a running broker may take to exit, after SIGTERM or a failure of its disk.
const EXIT_TIMEOUT: Duration = Duration::from_secs(20);

/// How to start a broker.
#[derive(Clone, Debug)]
pub struct Spec {
    /// The `chronik` binary.
    pub binary: PathBuf,
    /// Its data directory.
    pub data_dir: PathBuf,
    /// `--wal-engine`.
    pub engine: String,
    /// `--set NAME=VALUE`.
    pub settings: Vec<String>,
    /// Start it with its test-only switch that leaves out every flush.
    pub no_flush: bool,
    /// Otherwise the allocator keeps freed memory for ten seconds.
    pub returns_memory_at_once: bool,
    /// Where its output goes, appended.
    pub log: PathBuf,
    /// Instead of all that: a shell command that starts another Kafka broker (with `exec`). `{data}` and `{port}` are
    /// replaced in it.
    pub command: Option<String>,
    pub port: u16,
    pub admin_port: u16,
}

impl Spec {
    /// A broker on free ports.
    ///
    /// # Errors
    /// When there are none.
    pub fn new(binary: &Path, data_dir: &Path, log: &Path) -> Result<Self> {
        let port = free_ports(2)?;
        Ok(Self {
            binary: binary.to_owned(),
            data_dir: data_dir.to_owned(),
            engine: "auto".into(),
            settings: Vec::new(),
            no_flush: false,
            returns_memory_at_once: false,
            log: log.to_owned(),
            command: None,
            port,
            admin_port: port + 1,
        })
    }

    /// Adds a setting.
    pub fn with(mut self, name: &str, value: &str) -> Self {
        self.settings.push(format!("{name}={value}"));
        self
    }

    pub fn with_all(self, settings: &[(&str, &str)]) -> Self {
        settings.iter().fold(self, |spec, (name, value)| spec.with(name, value))
    }

    /// Where Kafka clients connect.
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Starts the process without waiting for anything.
    ///
    /// # Errors
    /// When there is no such program.
    pub fn spawn(&self) -> Result<Broker> {
        let command = match &self.command {
            Some(text) => {
                let data = self.data_dir.to_string_lossy();
                let text = text.replace("{data}", &data).replace("{port}", &self.port.to_string());
                let mut shell = Command::new("sh");
                shell.args(["-c", &text]);
                shell
            }
            None => self.chronik(),
        };
        let started = Instant::now();
        let process = Run::from(command).limit(START_TIMEOUT).start_with_log(&self.log)?;
        let admin = self.command.is_none().then(|| self.admin_address());
        Ok(Broker {
            server: Server { process, bootstrap: self.address(), admin },
            spec: self.clone(),
            started,
        })
    }

    fn admin_address(&self) -> String {
        format!("127.0.0.1:{}", self.admin_port)
    }

    fn chronik(&self) -> Command {
        let mut command = Command::new(&self.binary);
        command.args(["broker", "--listen", &self.address(), "--admin-listen", &self.admin_address()]);
        command.args(["--wal-engine", &self.engine, "--data-dir"]).arg(&self.data_dir);
        add_settings(&mut command, &self.settings)
            .envs(self.no_flush.then_some(("CHRONIK_TEST_NO_FLUSH", "1")))
            .envs(self.returns_memory_at_once.then_some(("MIMALLOC_PURGE_DELAY", "0")));
        command
    }

    /// Starts the process and waits until it is ready.
    ///
    /// # Errors
    /// When it exits or is not ready in time, with the end of its output.
    pub fn start(&self) -> Result<Broker> {
        let mut running = self.spawn()?;
        running.wait_ready()?;
        Ok(running)
    }
}

/// A running broker. Dropping it kills it.
#[derive(Debug)]
pub struct Broker {
    server: Server,
    spec: Spec,
    started: Instant,
}

impl Deref for Broker {
    type Target = Server;

    fn deref(&self) -> &Server {
        &self.server
    }
}

impl DerefMut for Broker {
    fn deref_mut(&mut self) -> &mut Server {
        &mut self.server
    }
}

impl Broker {
    /// Waits until the broker serves. Returns how long that took since the start.
    ///
    /// # Errors
    /// When it exits or is not ready in time, with the end of its output.
    pub fn wait_ready(&mut self) -> Result<Duration> {
        match self.spec.command {
            None => self.server.wait_ready()?,
            Some(_) => self.server.wait_until("the broker responds", |server| {
                let broker = Connection::open(&server.bootstrap);
                broker.and_then(|mut broker| broker.partitions_with_leader("crash-nothing")).is_ok()
            })?,
        }
        self.server.limit = EXIT_TIMEOUT;
        Ok(self.started.elapsed())
    }

    /// Creates the topics of the test, if need be, and waits until each partition has a leader.
    ///
    /// # Errors
    /// When the broker refuses or does not get there in time.
    pub fn create_topics(&self) -> Result<()> {
        let mut broker = Connection::open(&self.spec.address())?;
        for topic in TOPICS {
            let settings = topic.settings(self.spec.command.is_none());
            broker.create_topic(topic.name, PARTITIONS as i32, &settings)?;
        }
        self.wait_leaders(&mut broker)
    }

    /// Waits until each partition of the test's topics has a leader that answers for it.
    ///
    /// # Errors
    /// When that takes too long, for example since a topic was lost.
    pub fn wait_leaders(&self, broker: &mut Connection) -> Result<()> {
        TOPICS.iter().try_for_each(|topic| {
            until(&format!("each partition of {} has a leader", topic.name), Duration::from_secs(15), || {
                Ok((0..PARTITIONS).all(|partition| broker.offset(topic.name, partition as i32, -1).is_ok()))
            })
        })
    }

    /// The value of a metric without labels; 0 for another Kafka broker.
    ///
    /// # Errors
    /// When there is no response, or no such metric in it.
    pub fn metric(&self, name: &str) -> Result<u64> {
        if self.spec.command.is_some() {
            return Ok(0);
        }
        Ok(self.metrics()?.value(name, &[]).with_context(|| format!("no metric {name}"))? as u64)
    }

    /// The bytes that have bypassed the write-ahead log since the start; 0 if the broker does not respond.
    pub fn bypassed_bytes(&self) -> u64 {
        let bytes = self.metrics().map(|metrics| metrics.sum("chronik_wal_bypassed_bytes_total", &[]));
        bytes.unwrap_or_default() as u64
    }

    /// Likewise, the bytes that were written to segments without the page cache.
    pub fn direct_bytes(&self) -> u64 {
        self.metric("chronik_log_direct_written_bytes_total").unwrap_or(0)
    }

    /// Checks that the commit groups so far were written by the engine that is to be tested.
    ///
    /// # Errors
    /// When they were not, or the broker does not respond.
    pub fn check_engine(&self) -> Result<()> {
        if self.spec.command.is_some() || self.spec.engine == "auto" {
            return Ok(());
        }
        let metrics = self.metrics()?;
        let [all, in_ring] = ["chronik_wal_groups_total", "chronik_wal_io_uring_groups_total"]
            .map(|name| metrics.sum(name, &[("wal", "data")]));
        // The newest group may be in only one of the counters.
        let is_right = if self.spec.engine == "required" { in_ring + 1.0 >= all } else { in_ring == 0.0 };
        anyhow::ensure!(
            is_right && all > 0.0,
            "{in_ring} of {all} groups went through io_uring, with the engine {}",
            self.spec.engine
        );
        Ok(())
    }

    /// How it was started.
    pub fn spec(&self) -> &Spec {
        &self.spec
    }
}
