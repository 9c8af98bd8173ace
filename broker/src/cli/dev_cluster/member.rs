//! One broker of the cluster: its process, its files, and whether it is ready.

use std::fs::{File, OpenOptions};
use std::io::{Read, Seek, SeekFrom};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use chronik_client::Connection;
use chronik_node_config::Config;
use rustix::process::{Pid, Signal, kill_process};

/// The file that requests a broker's restart. It is removed when the broker is ready; if the start fails, it gets the reason.
pub(super) const RESTART: &str = "restart";
const PID: &str = "pid";
const LOG: &str = "log";
/// The number of log lines in the message about a failed start.
const LOG_LINES_SHOWN: usize = 10;
/// Short, because a broker responds at once when it is ready.
const READY_CHECK_TIMEOUT: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Down,
    Starting,
    Ready,
    /// Stopping, to be started again.
    Restarting,
}

/// What has happened to a broker.
pub(super) enum Change {
    /// The broker exited before it was ready.
    Failed(String),
    /// The broker exited after it was ready.
    Ended(String),
    /// The broker is down, and its restart was requested.
    StartRequested,
}

pub(super) struct Member {
    pub id: u16,
    /// The address that the broker advertises to clients.
    pub advertised: String,
    /// The address to which its client listener is bound.
    pub bound: String,
    /// The address of its status page, if it has an admin server.
    pub page: Option<String>,
    dir: PathBuf,
    program: PathBuf,
    state: State,
    process: Option<Child>,
    /// Where the log of this process begins, in bytes.
    log_start: u64,
}

impl Member {
    pub fn new(id: u16, dir: PathBuf, config: &Config) -> Result<Member> {
        let listener = config.listeners.first().context("a broker needs a listener")?;
        let uses_tls =
            config.value_of("chronik.admin.tls").is_some_and(|value| value.eq_ignore_ascii_case("true"));
        let scheme = if uses_tls { "https" } else { "http" };
        Ok(Member {
            id,
            advertised: listener.advertised.to_string(),
            bound: listener.bind.to_string(),
            page: config.admin_listen.as_ref().map(|address| format!("{scheme}://{address}/")),
            dir,
            program: std::env::current_exe().context("cannot find the running program")?,
            state: State::Down,
            process: None,
            log_start: 0,
        })
    }

    pub fn is_ready(&self) -> bool {
        self.state == State::Ready
    }

    /// Starts the broker in its own process group, so that Ctrl-C reaches only the command that runs all brokers.
    pub fn start(&mut self, settings: &[String]) -> Result<()> {
        let path = self.dir.join(LOG);
        let log = OpenOptions::new().create(true).append(true).open(&path);
        let log = log.with_context(|| format!("cannot write {}", path.display()))?;
        self.log_start = log.metadata()?.len();
        let process = Command::new(&self.program)
            .args(["dev-cluster", "member", &std::process::id().to_string(), "--"])
            .args(settings.iter().flat_map(|setting| ["--set", setting]))
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .process_group(0)
            .spawn()
            .with_context(|| format!("cannot run {}", self.program.display()))?;
        std::fs::write(self.dir.join(PID), format!("{}\n", process.id()))?;
        (self.process, self.state) = (Some(process), State::Starting);
        Ok(())
    }

    /// Returns the change since the last call, if any.
    pub async fn watch(&mut self) -> Result<Option<Change>> {
        // `exit_status` changes the state.
        let before = self.state;
        if let Some(status) = self.exit_status()? {
            return Ok(Some(match before {
                State::Restarting => Change::StartRequested,
                State::Ready | State::Down => Change::Ended(self.exit_reason(status)),
                State::Starting => {
                    let why = format!(
                        "broker {} did not start ({status}):\n{}",
                        self.id,
                        self.log_end(LOG_LINES_SHOWN)
                    );
                    if self.is_restart_requested() {
                        std::fs::write(self.dir.join(RESTART), &why)?;
                    }
                    Change::Failed(why)
                }
            }));
        }

        match self.state {
            State::Starting if Connection::connect(&self.bound, READY_CHECK_TIMEOUT).await.is_ok() => {
                self.state = State::Ready;
                let _ = std::fs::remove_file(self.dir.join(RESTART));
            }
            State::Ready if self.is_restart_requested() => {
                self.terminate();
                self.state = State::Restarting;
            }
            State::Down if self.is_restart_requested() => return Ok(Some(Change::StartRequested)),
            _ => {}
        }
        Ok(None)
    }

    /// The exit status of the broker's process. It is returned only once.
    fn exit_status(&mut self) -> Result<Option<ExitStatus>> {
        let Some(process) = &mut self.process else { return Ok(None) };
        let status = process.try_wait()?;
        if status.is_some() {
            self.process = None;
            self.state = State::Down;
            let _ = std::fs::remove_file(self.dir.join(PID));
        }
        Ok(status)
    }

    pub fn has_ended(&mut self) -> bool {
        self.exit_status().is_err() || self.process.is_none()
    }

    fn is_restart_requested(&self) -> bool {
        std::fs::metadata(self.dir.join(RESTART)).is_ok_and(|request| request.len() == 0)
    }

    /// Sends SIGTERM, and SIGCONT in case the broker is suspended.
    pub fn terminate(&self) {
        for signal in [Signal::TERM, Signal::CONT] {
            if let Some(process) = &self.process {
                // It may just have ended.
                let _ = kill_process(Pid::from_child(process), signal);
            }
        }
    }

    pub fn kill(&mut self) {
        if let Some(process) = &mut self.process {
            let _ = process.kill();
        }
    }

    /// The signal that ended the broker, or its exit status and last log line.
    fn exit_reason(&self, status: ExitStatus) -> String {
        match status.signal() {
            Some(_) => status.to_string(),
            None => format!("{status}: {}", self.log_end(1)),
        }
    }

    /// The last lines that its process has logged.
    fn log_end(&self, lines: usize) -> String {
        end_of(&self.dir.join(LOG), self.log_start, lines)
            .unwrap_or_else(|error| format!("cannot read its log: {error}"))
    }
}

fn end_of(log: &Path, start: u64, lines: usize) -> std::io::Result<String> {
    /// The maximum number of bytes that are read.
    const BYTES_MAX: u64 = 64 << 10;
    let mut file = File::open(log)?;
    let from = file.metadata()?.len().saturating_sub(BYTES_MAX).max(start);
    file.seek(SeekFrom::Start(from))?;
    let mut bytes = Vec::new();
    file.take(BYTES_MAX).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    let all: Vec<&str> = text.lines().collect();
    Ok(all[all.len().saturating_sub(lines)..].join("\n"))
}
