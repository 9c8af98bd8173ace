//! Child processes with a time limit, whose output is kept for when they fail.

use std::fs::File;
use std::io::{Read, Seek};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

pub use crate::running::Running;

/// What a failed command's message quotes of its output, from the end.
const QUOTED_BYTES: usize = 4000;

/// Waits for the child to end; `None` if it has not within `limit`.
pub(crate) fn wait(child: &mut Child, limit: Duration) -> Result<Option<ExitStatus>> {
    let deadline = Instant::now() + limit;
    loop {
        if let Some(status) = child.try_wait()? {
            return Ok(Some(status));
        }
        if Instant::now() >= deadline {
            return Ok(None);
        }
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Waits for a condition.
///
/// # Errors
/// If it does not hold within `limit`, or cannot be told.
pub fn until(what: &str, limit: Duration, mut holds: impl FnMut() -> Result<bool>) -> Result<()> {
    let deadline = Instant::now() + limit;
    while !holds()? {
        ensure!(Instant::now() < deadline, "not within {limit:?}: {what}");
        std::thread::sleep(Duration::from_millis(10));
    }
    Ok(())
}

/// A command that is being put together, with how long it may take.
pub struct Run {
    command: Command,
    limit: Duration,
    may_fail: bool,
}

/// What a command printed, both streams apart.
pub struct Output {
    pub stdout: Vec<u8>,
    pub stderr: String,
    pub success: bool,
}

impl Output {
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.stdout).into_owned()
    }

    /// The last line that says something.
    pub fn last_line(&self) -> String {
        self.text().lines().rev().find(|line| !line.trim().is_empty()).unwrap_or_default().to_owned()
    }
}

impl From<Command> for Run {
    fn from(command: Command) -> Run {
        Run { command, limit: Duration::from_secs(120), may_fail: false }
    }
}

impl Run {
    pub fn new(program: impl AsRef<std::ffi::OsStr>) -> Run {
        Run::from(Command::new(program))
    }

    pub fn args(mut self, args: impl IntoIterator<Item = impl AsRef<std::ffi::OsStr>>) -> Run {
        self.command.args(args);
        self
    }

    pub fn dir(mut self, dir: &Path) -> Run {
        self.command.current_dir(dir);
        self
    }

    pub fn env(mut self, name: &str, value: &str) -> Run {
        self.command.env(name, value);
        self
    }

    pub fn limit(mut self, limit: Duration) -> Run {
        self.limit = limit;
        self
    }

    /// An exit code other than 0 is an answer, not an error.
    pub fn may_fail(mut self) -> Run {
        self.may_fail = true;
        self
    }

    /// Starts it in the background.
    pub fn start(self) -> Result<Running> {
        Running::start(self.command, self.limit, unnamed_file()?)
    }

    /// The same, with its output appended to a file.
    pub fn start_with_log(self, log: &Path) -> Result<Running> {
        let file = File::options().create(true).read(true).append(true).open(log);
        Running::start(self.command, self.limit, file.with_context(|| log.display().to_string())?)
    }

    /// Runs it to its end.
    ///
    /// # Errors
    /// If it cannot be started, takes longer than its limit (it is killed then), or exits with another code than
    /// 0. The message quotes the end of what it printed.
    pub fn output(mut self) -> Result<Output> {
        let program = self.command.get_program().to_string_lossy().into_owned();
        // Files, not pipes: nothing has to be read while the command runs.
        let (mut stdout, mut stderr) = (unnamed_file()?, unnamed_file()?);
        self.command.stdout(stdout.try_clone()?).stderr(stderr.try_clone()?);
        self.command.stdin(Stdio::null());
        let mut child = self.command.spawn().with_context(|| format!("cannot start {program}"))?;
        let ended = wait(&mut child, self.limit)?;
        if ended.is_none() {
            child.kill()?;
            child.wait()?;
        }
        let output = Output {
            stdout: read_back(&mut stdout)?,
            stderr: String::from_utf8_lossy(&read_back(&mut stderr)?).into_owned(),
            success: ended.is_some_and(|status| status.success()),
        };
        match ended {
            Some(status) if status.success() || self.may_fail => Ok(output),
            Some(status) => bail!("{program}: {status}\n{}", quote(&output)),
            None => bail!("{program}: not done after {:?}\n{}", self.limit, quote(&output)),
        }
    }
}

fn unnamed_file() -> Result<File> {
    tempfile::tempfile().context("cannot make a temporary file")
}

fn read_back(file: &mut File) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.rewind()?;
    file.read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn quote(output: &Output) -> String {
    tail(&(output.text() + &output.stderr)).to_owned()
}

/// The end of a long text.
pub fn tail(text: &str) -> &str {
    text[text.ceil_char_boundary(text.len().saturating_sub(QUOTED_BYTES))..].trim_end()
}

/// The resident memory of a process.
pub fn resident_bytes(pid: u32) -> Result<u64> {
    status_bytes(pid, "VmRSS:")
}

/// The most resident memory that a process has had.
pub fn peak_resident_bytes(pid: u32) -> Result<u64> {
    status_bytes(pid, "VmHWM:")
}

/// The resident memory of a process and its peak, both without the code that it has loaded.
pub fn anonymous_bytes_and_peak(pid: u32) -> Result<[u64; 2]> {
    let peak = peak_resident_bytes(pid)?.saturating_sub(status_bytes(pid, "RssFile:")?);
    Ok([status_bytes(pid, "RssAnon:")?, peak])
}

/// By how much the peak of a process's memory during `work` exceeds what it had before, without the code that it has loaded.
pub fn peak_growth_during(pid: u32, work: impl FnOnce() -> Result<()>) -> Result<u64> {
    std::fs::write(format!("/proc/{pid}/clear_refs"), "5")
        .context("cannot reset the peak of the resident memory")?;
    let [before, _] = anonymous_bytes_and_peak(pid)?;
    work()?;
    let [_, peak] = anonymous_bytes_and_peak(pid)?;
    Ok(peak.saturating_sub(before))
}

fn status_bytes(pid: u32, field: &str) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let kib = status.lines().find_map(|line| line.strip_prefix(field)?.strip_suffix("kB"));
    Ok(kib.with_context(|| format!("no {field} in the status of process {pid}"))?.trim().parse::<u64>()?
        * 1024)
}
