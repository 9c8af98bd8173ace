//! A program in the background.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};

use crate::process::{tail, until, wait};

/// Dropping it kills the program. Both its streams are one file, which is read by position, so that it never waits for its reader.
#[derive(Debug)]
pub struct Running {
    command: Command,
    /// How long it may take to print a line that is waited for, or to exit.
    pub limit: Duration,
    child: Child,
    log: File,
    /// Where the output of this start begins in the log.
    log_start: u64,
    read_up_to: u64,
}

impl Running {
    pub(crate) fn start(mut command: Command, limit: Duration, log: File) -> Result<Running> {
        let log_start = log.metadata()?.len();
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log.try_clone()?);
        let child = command.spawn().with_context(|| format!("cannot start {:?}", command.get_program()))?;
        Ok(Running { command, limit, child, log, log_start, read_up_to: log_start })
    }

    /// Starts the same command again, after it has ended.
    pub fn start_again(&mut self) -> Result<()> {
        ensure!(!self.is_alive(), "{} is still running", self.name());
        self.log_start = self.log.metadata()?.len();
        self.read_up_to = self.log_start;
        self.child = self.command.spawn().with_context(|| format!("cannot start {}", self.name()))?;
        Ok(())
    }

    fn name(&self) -> String {
        self.command.get_program().display().to_string()
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// `None` while it runs.
    pub fn exit_status(&mut self) -> Result<Option<ExitStatus>> {
        Ok(self.child.try_wait()?)
    }

    pub fn is_alive(&mut self) -> bool {
        matches!(self.exit_status(), Ok(None))
    }

    /// Fails with the end of its output if it has ended.
    pub fn check_alive(&mut self) -> Result<()> {
        match self.exit_status()? {
            Some(status) => bail!("{} has ended by itself ({status}):\n{}", self.name(), self.tail()),
            None => Ok(()),
        }
    }

    /// All that it has printed since its last start.
    pub fn output(&self) -> String {
        match self.bytes_from(self.log_start) {
            Ok(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
            Err(error) => format!("(its output cannot be read: {error})"),
        }
    }

    /// The end of its output.
    pub fn tail(&self) -> String {
        tail(&self.output()).to_owned()
    }

    fn bytes_from(&self, start: u64) -> Result<Vec<u8>> {
        let mut bytes = vec![0; usize::try_from(self.log.metadata()?.len().saturating_sub(start))?];
        self.log.read_exact_at(&mut bytes, start)?;
        Ok(bytes)
    }

    /// Reads whole lines, up to the first one for which `is_last` holds.
    fn read_lines(&mut self, is_last: impl Fn(&str) -> bool) -> Result<Vec<String>> {
        let mut lines = Vec::new();
        for line in self.bytes_from(self.read_up_to)?.split_inclusive(|byte| *byte == b'\n') {
            let Some(text) = line.strip_suffix(b"\n").map(String::from_utf8_lossy) else { break };
            self.read_up_to += line.len() as u64;
            lines.push(text.to_string());
            if is_last(&text) {
                break;
            }
        }
        Ok(lines)
    }

    /// The lines that have not been read yet. Fails if it has ended.
    pub fn new_lines(&mut self) -> Result<Vec<String>> {
        self.check_alive()?;
        self.read_lines(|_| false)
    }

    /// Reads up to a line that contains one of `texts` in any letter case, and returns that line. It may have ended by then.
    pub fn wait_for_line(&mut self, texts: &[&str]) -> Result<String> {
        let matches =
            |line: &str| texts.iter().any(|text| line.to_lowercase().contains(&text.to_lowercase()));
        let mut found = None;
        let waited = until("the line", self.limit, || {
            let has_ended = !self.is_alive();
            found = self.read_lines(matches)?.pop().filter(|line| matches(line));
            Ok(has_ended || found.is_some())
        });
        waited.and(found.context("it has ended")).with_context(|| {
            format!("{} has printed none of {texts:?}, but:\n{}\n", self.name(), self.tail())
        })
    }

    /// The end of its output and, if it is written in Java, Go or Python, the stack of each thread.
    pub fn stacks(&self) -> Result<String> {
        self.signal(Signal::QUIT)?;
        // It may end by the signal, or be paused and print nothing: no condition tells when it is done.
        std::thread::sleep(Duration::from_secs(1));
        Ok(self.tail())
    }

    pub fn signal(&self, signal: Signal) -> Result<()> {
        Ok(kill_process(Pid::from_child(&self.child), signal)?)
    }

    /// Waits until it exits.
    pub fn wait_exit(&mut self) -> Result<ExitStatus> {
        match wait(&mut self.child, self.limit)? {
            Some(status) => Ok(status),
            None => bail!("{} has not exited within {:?}:\n{}", self.name(), self.limit, self.stacks()?),
        }
    }

    /// Sends SIGTERM, and waits until it exits.
    pub fn terminate(&mut self) -> Result<ExitStatus> {
        self.check_alive()?;
        self.signal(Signal::TERM)?;
        self.wait_exit()
    }

    /// The same, but the exit status must be 0. Returns the lines that have not been read yet.
    pub fn stop(&mut self) -> Result<Vec<String>> {
        let status = self.terminate()?;
        ensure!(status.success(), "{}: {status} after SIGTERM:\n{}", self.name(), self.tail());
        self.read_lines(|_| false)
    }

    /// Sends SIGKILL; fails if it has ended before. Returns the lines that have not been read yet.
    pub fn kill(&mut self) -> Result<Vec<String>> {
        self.check_alive()?;
        self.child.kill()?;
        self.child.wait()?;
        self.read_lines(|_| false)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[cfg(test)]
mod tests {
    use crate::process::Run;

    #[test]
    fn lines_are_read_once_and_each_start_has_its_own_output() {
        let mut running =
            Run::new("sh").args(["-c", "printf 'One\ntwo\nthree\n'; exec sleep 60"]).start().unwrap();
        assert_eq!(running.wait_for_line(&["one"]).unwrap(), "One");
        assert_eq!(running.wait_for_line(&["t"]).unwrap(), "two");
        assert_eq!(running.kill().unwrap(), ["three"]);
        assert!(running.check_alive().unwrap_err().to_string().contains("three"));
        running.start_again().unwrap();
        running.wait_for_line(&["three"]).unwrap();
        assert_eq!(running.output(), "One\ntwo\nthree\n");
        assert!(running.stop().unwrap_err().to_string().contains("SIGTERM"));
    }
}
