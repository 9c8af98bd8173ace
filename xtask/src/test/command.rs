//! The commands of a step: their output is shown as it comes, the last lines are kept for when they fail, and their
//! processor time is counted.

use std::cell::Cell;
use std::collections::VecDeque;
use std::io::{BufRead, BufReader, PipeReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use chronik_rig::level::Level;
use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};

/// Lines that are kept.
const KEPT: usize = 60;
/// A process that the command left running may hold the pipe open: how long it is read after the command's end.
const AFTERWARDS: Duration = Duration::from_secs(2);
/// The unit of times in `/proc/PID/stat` (USER_HZ).
const TICK: Duration = Duration::from_millis(10);

/// Runs the commands of one step.
pub struct Shell<'a> {
    pub root: &'a Path,
    /// The level of the whole run.
    pub level: Level,
    /// Put before each line of output, to tell apart steps that run at the same time.
    prefix: String,
    processor_time: Cell<Duration>,
    skipped: Cell<Option<&'static str>>,
}

impl<'a> Shell<'a> {
    pub fn new(root: &'a Path, level: Level, prefix: String) -> Shell<'a> {
        Shell { root, level, prefix, processor_time: Cell::default(), skipped: Cell::default() }
    }

    /// Of all commands so far, and of the processes that they waited for.
    pub fn processor_time(&self) -> Duration {
        self.processor_time.get()
    }

    /// Records that the step leaves out a check, which the summary then shows.
    pub fn skip(&self, what: &'static str) {
        self.say(&format!("SKIPPED {what}"));
        self.skipped.set(Some(what));
    }

    pub fn skipped(&self) -> Option<&'static str> {
        self.skipped.get()
    }

    pub fn say(&self, line: &str) {
        println!("{}{line}", self.prefix);
    }

    /// Runs the command to its end, in the workspace's directory.
    ///
    /// # Errors
    /// If it cannot be started, or fails. The message's source is then the end of its output.
    pub fn run(&self, command: &mut Command) -> Result<()> {
        let shown =
            command.get_args().map(|a| a.to_string_lossy().into_owned()).collect::<Vec<_>>().join(" ");
        let (reader, writer) = std::io::pipe()?;
        let child = command.current_dir(self.root).stdout(writer.try_clone()?).stderr(writer).spawn();
        // Drops the command's copies of the pipe, which would never end otherwise.
        command.stdout(Stdio::inherit()).stderr(Stdio::inherit());
        let mut child = child.with_context(|| format!("cannot run {:?}", command.get_program()))?;
        let kept = Arc::new(Mutex::new(VecDeque::new()));
        let (ended, end) = mpsc::channel();
        std::thread::spawn({
            let (kept, prefix) = (kept.clone(), self.prefix.clone());
            move || {
                let _ = ended.send(show(reader, &prefix, &kept));
            }
        });
        self.processor_time.set(self.processor_time.get() + time_until_exit(child.id()));
        let status = child.wait()?;
        if let Ok(shown) = end.recv_timeout(AFTERWARDS) {
            shown?;
        }
        if status.success() {
            return Ok(());
        }
        let kept: Vec<String> = kept.lock().unwrap_or_else(PoisonError::into_inner).drain(..).collect();
        Err(anyhow!("{}", kept.join("\n")).context(format!("`{shown}` ended with {status}")))
    }
}

/// Waits for a child's end, and reads its processor time while it can still be waited for.
fn time_until_exit(id: u32) -> Duration {
    let Some(pid) = i32::try_from(id).ok().and_then(Pid::from_raw) else { return Duration::ZERO };
    while matches!(
        waitid(WaitId::Pid(pid), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT),
        Err(rustix::io::Errno::INTR)
    ) {}
    let stat = std::fs::read_to_string(format!("/proc/{id}/stat")).unwrap_or_default();
    // The program's name may contain spaces. After it, fields 14 to 17: utime, stime, cutime, cstime.
    let fields = stat.rsplit_once(") ").map_or("", |(_, fields)| fields).split(' ').skip(11).take(4);
    let ticks: u32 = fields.filter_map(|field| field.parse::<u32>().ok()).sum();
    TICK * ticks
}

fn show(reader: PipeReader, prefix: &str, kept: &Mutex<VecDeque<String>>) -> Result<()> {
    let mut reader = BufReader::new(reader);
    let mut line = prefix.as_bytes().to_vec();
    while reader.read_until(b'\n', &mut line)? > 0 {
        // In one piece, or lines of other steps would come in between.
        std::io::stdout().write_all(&line)?;
        let mut kept = kept.lock().unwrap_or_else(PoisonError::into_inner);
        if kept.len() == KEPT {
            kept.pop_front();
        }
        let text = line.get(prefix.len()..).unwrap_or_default();
        kept.push_back(String::from_utf8_lossy(text).trim_end().to_owned());
        line.truncate(prefix.len());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failures_last_lines_are_in_its_error() {
        let shell = Shell::new(Path::new("/"), Level::Full, "step | ".to_owned());
        let error = shell.run(Command::new("sh").args(["-c", "seq 100; echo why >&2; exit 3"])).unwrap_err();
        assert!(error.to_string().ends_with("ended with exit status: 3"), "{error}");
        let kept = error.root_cause().to_string();
        assert_eq!(kept.lines().count(), KEPT);
        assert!(kept.ends_with("100\nwhy"), "{kept}");
    }

    #[test]
    fn processes_left_running_are_not_waited_for() {
        let begun = std::time::Instant::now();
        Shell::new(Path::new("/"), Level::Full, String::new())
            .run(Command::new("sh").args(["-c", "sleep 20 &"]))
            .unwrap();
        assert!(begun.elapsed() < Duration::from_secs(15));
    }

    #[test]
    fn processor_time_of_a_commands_children_counts() {
        let shell = Shell::new(Path::new("/"), Level::Full, String::new());
        let busy = "sh -c 'i=0; while [ $i -lt 300000 ]; do i=$((i+1)); done'; true";
        shell.run(Command::new("sh").args(["-c", busy])).unwrap();
        assert!(shell.processor_time() >= TICK, "{:?}", shell.processor_time());
    }
}
