//! The brokers: processes of the real program, each in a network namespace of its own.

use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use chronik_rig::process::{Run, Running};
use chronik_rig::server::add_settings;
use rustix::process::Signal;

use super::net;

/// Brokers have the ids from 1 to this.
pub const BROKERS_MAX: u16 = 5;
/// How long a broker may take to stop. It has work to finish, and the others may not answer.
const STOPPING: Duration = Duration::from_secs(90);

/// What the configuration of a broker says about others.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Peers {
    /// Nothing: it works alone.
    None,
    /// They can reach it. With an empty disk, it founds a cluster.
    Listener,
    /// It also has their addresses. With an empty disk, it joins them.
    Seeds,
}

/// A broker that is started, killed and started again.
pub struct Broker {
    pub id: u16,
    dir: PathBuf,
    /// What its next start runs.
    pub program: PathBuf,
    pub peers: Peers,
    settings: Vec<String>,
    process: Option<Running>,
    is_paused: bool,
}

/// The address of one broker for clients.
pub fn server(id: u16) -> String {
    format!("{}:9092", net::address(id))
}

/// The addresses for clients, also those where no broker runs at the moment.
pub fn servers() -> String {
    (1..=BROKERS_MAX).map(server).collect::<Vec<_>>().join(",")
}

impl Broker {
    /// Its data and its log are in a directory below `dir`.
    ///
    /// # Errors
    /// If that cannot be made.
    pub fn new(id: u16, program: &Path, dir: &Path, settings: &[String]) -> Result<Broker> {
        let dir = dir.join(format!("broker-{id}"));
        std::fs::create_dir_all(&dir).with_context(|| dir.display().to_string())?;
        Ok(Broker {
            id,
            dir,
            program: program.to_owned(),
            peers: Peers::Seeds,
            settings: settings.to_vec(),
            process: None,
            is_paused: false,
        })
    }

    pub fn log(&self) -> PathBuf {
        self.dir.join("log")
    }

    pub fn data(&self) -> PathBuf {
        self.dir.join("data")
    }

    /// Leaves it with an empty disk. Returns where the old one is, until the next one is taken out.
    ///
    /// # Errors
    /// Those of the file system.
    pub fn take_disk_out(&self) -> Result<PathBuf> {
        let old = self.dir.join("old-data");
        if old.exists() {
            std::fs::remove_dir_all(&old)?;
        }
        std::fs::rename(self.data(), &old)?;
        Ok(old)
    }

    fn settings(&self) -> Vec<String> {
        let (own, data) = (net::address(self.id), self.data());
        let mut settings = vec![
            format!("broker.id={}", self.id),
            format!("listeners=PLAINTEXT://{own}:9092"),
            format!("chronik.admin.listen={own}:9292"),
            format!("chronik.data.dir={}", data.display()),
            // Small files, so that they are recycled.
            "chronik.wal.file.bytes=16777216".to_owned(),
            "chronik.wal.size.bytes=67108864".to_owned(),
        ];
        if self.peers != Peers::None {
            settings.push(format!("chronik.peer.listener={own}:9192"));
        }
        if self.peers == Peers::Seeds {
            let others = (1..=BROKERS_MAX).filter(|id| *id != self.id);
            let seeds: Vec<String> = others.map(|id| format!("{}:9192", net::address(id))).collect();
            settings.push(format!("controller.quorum.bootstrap.servers={}", seeds.join(",")));
        }
        settings.extend(self.settings.iter().cloned());
        settings
    }

    /// Starts the process, without waiting for anything.
    ///
    /// # Errors
    /// If that is impossible.
    pub fn start(&mut self) -> Result<()> {
        let mut command = net::command(self.id);
        add_settings(command.arg(&self.program).arg("broker"), &self.settings());
        self.process = Some(Run::from(command).start_with_log(&self.log())?);
        Ok(())
    }

    /// Whether it runs, without a fault.
    pub fn can_be_hit(&self) -> bool {
        self.process.is_some() && !self.is_paused
    }

    /// # Errors
    /// If it has ended by itself, with the end of its log.
    pub fn check(&mut self) -> Result<()> {
        self.process
            .as_mut()
            .map_or(Ok(()), Running::check_alive)
            .with_context(|| format!("broker {}", self.id))
    }

    /// Stops the process in the middle of what it does (SIGSTOP).
    ///
    /// # Errors
    /// If it is not running.
    pub fn pause(&mut self) -> Result<()> {
        self.is_paused = true;
        self.signal(Signal::STOP)
    }

    /// Lets it continue (SIGCONT).
    ///
    /// # Errors
    /// If it is not running.
    pub fn resume(&mut self) -> Result<()> {
        self.is_paused = false;
        self.signal(Signal::CONT)
    }

    fn signal(&self, signal: Signal) -> Result<()> {
        self.process.as_ref().with_context(|| format!("broker {} is not running", self.id))?.signal(signal)
    }

    /// # Errors
    /// If it has ended by itself.
    pub fn kill(&mut self) -> Result<()> {
        self.check()?;
        self.process = None;
        Ok(())
    }

    /// Stops it as an operator would.
    ///
    /// # Errors
    /// If it does not end in time, or not well.
    pub async fn stop(&mut self) -> Result<()> {
        self.check()?;
        self.signal(Signal::TERM)?;
        let status = self.ended().await?;
        ensure!(status.success(), "broker {} did not stop well: {status}", self.id);
        Ok(())
    }

    /// Starts it where that must fail. Returns the last line of its log.
    ///
    /// # Errors
    /// If it keeps running, or does not end with an error.
    pub async fn start_refused(&mut self) -> Result<String> {
        self.start()?;
        let status = self.ended().await.context("it is not refused")?;
        ensure!(status.code().is_some_and(|code| code != 0), "broker {} is not refused: {status}", self.id);
        Ok(std::fs::read_to_string(self.log())?.lines().last().unwrap_or_default().to_owned())
    }

    async fn ended(&mut self) -> Result<ExitStatus> {
        let begun = std::time::Instant::now();
        loop {
            if let Some(status) = self.process.as_mut().context("it is not running")?.exit_status()? {
                self.process = None;
                return Ok(status);
            }
            ensure!(begun.elapsed() < STOPPING, "broker {} does not stop", self.id);
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}
