//! The brokers: processes of the real program, each in a network namespace of its own.

use std::fs::OpenOptions;
use std::path::{Path, PathBuf};
use std::process::{Child, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};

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
    child: Option<Child>,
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
            child: None,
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
        let settings = self.settings();
        let log = OpenOptions::new().create(true).append(true).open(self.log())?;
        let mut command = net::command(self.id);
        command.arg(&self.program).arg("broker");
        for setting in &settings {
            command.args(["--set", setting]);
        }
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        self.child = Some(command.spawn().context("cannot start nsenter")?);
        Ok(())
    }

    /// Whether it runs, without a fault.
    pub fn can_be_hit(&self) -> bool {
        self.child.is_some() && !self.is_paused
    }

    /// # Errors
    /// If it has ended by itself, with the end of its log.
    pub fn check(&mut self) -> Result<()> {
        let Some(child) = &mut self.child else { return Ok(()) };
        let Some(status) = child.try_wait()? else { return Ok(()) };
        let log = std::fs::read_to_string(self.log()).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        let end = lines[lines.len().saturating_sub(20)..].join("\n");
        anyhow::bail!("broker {} has ended by itself ({status}):\n{end}", self.id)
    }

    /// Stops the process in the middle of what it does (SIGSTOP).
    ///
    /// # Errors
    /// If it is not running.
    pub fn pause(&mut self) -> Result<()> {
        self.is_paused = true;
        self.signal(Signal::STOP)
    }

    /// Lets it go on (SIGCONT).
    ///
    /// # Errors
    /// If it is not running.
    pub fn resume(&mut self) -> Result<()> {
        self.is_paused = false;
        self.signal(Signal::CONT)
    }

    fn signal(&self, signal: Signal) -> Result<()> {
        let child = self.child.as_ref().with_context(|| format!("broker {} is not running", self.id))?;
        Ok(kill_process(Pid::from_child(child), signal)?)
    }

    /// # Errors
    /// If it has ended by itself.
    pub fn kill(&mut self) -> Result<()> {
        self.check()?;
        if let Some(mut child) = self.child.take() {
            child.kill()?;
            child.wait()?;
        }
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
            if let Some(status) = self.child.as_mut().context("it is not running")?.try_wait()? {
                self.child = None;
                return Ok(status);
            }
            ensure!(begun.elapsed() < STOPPING, "broker {} does not stop", self.id);
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        if let Some(child) = &mut self.child {
            // It may have ended by itself.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
