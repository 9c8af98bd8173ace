//! Progress lines of commands that wait for the cluster.

use std::collections::VecDeque;
use std::io::Write;
use std::time::{Duration, Instant};

use anyhow::Result;
use chronik_client::readable;

use crate::cli::count;
use crate::cli::retry::{LONG_WAIT, note_wait};

/// How long a command waits without a response from the cluster, for example while a controller is elected.
const NO_RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// The rate is averaged over this time.
const WINDOW: Duration = Duration::from_secs(30);

/// Paces a command's polling, and prints the remaining work: often at first, and less often the longer it takes.
pub struct Meter {
    started: Instant,
    /// How many bytes were left, and when.
    samples: VecDeque<(Duration, u64)>,
    next_line: Duration,
    /// Whether the user knows that the last polls have failed.
    has_noted_failure: bool,
}

impl Meter {
    pub fn new() -> Meter {
        Meter {
            started: Instant::now(),
            samples: VecDeque::new(),
            next_line: Duration::from_secs(1),
            has_noted_failure: false,
        }
    }

    pub async fn pause(&self) {
        let pause = (self.started.elapsed() / 10).clamp(Duration::from_millis(100), Duration::from_secs(2));
        tokio::time::sleep(pause).await;
    }

    /// Ignores a failed poll, unless the last response is older than [`NO_RESPONSE_TIMEOUT`].
    pub fn tolerate(&mut self, error: anyhow::Error) -> Result<()> {
        let answered = self.samples.back().map_or(Duration::ZERO, |(at, _)| *at);
        let waited = self.started.elapsed() - answered;
        if waited >= LONG_WAIT && !std::mem::replace(&mut self.has_noted_failure, true) {
            note_wait(&format_args!("{error:#}"));
        }

        if waited < NO_RESPONSE_TIMEOUT {
            Ok(())
        } else {
            Err(error.context("cannot read the progress; the operation continues in the cluster"))
        }
    }

    /// Records the remaining work, and prints it if a line is due. `cause` is one of the reasons for waiting.
    pub fn report(&mut self, partitions: usize, bytes: u64, cause: &str, out: &mut impl Write) -> Result<()> {
        self.has_noted_failure = false;
        let now = self.started.elapsed();
        let left = self.bytes_left(now, bytes);
        if now >= self.next_line {
            self.next_line = now + (now / 5).clamp(Duration::from_secs(2), WINDOW);
            writeln!(
                out,
                "{:>8}  {} left{left}; {cause}",
                duration(now.as_secs()),
                count(partitions, "partition")
            )?;
        }
        Ok(())
    }

    fn bytes_left(&mut self, now: Duration, bytes: u64) -> String {
        while self.samples.pop_front_if(|(at, _)| *at + WINDOW < now).is_some() {}
        let (then, before) = self.samples.front().copied().unwrap_or((now, bytes));
        self.samples.push_back((now, bytes));
        let rate = (before.saturating_sub(bytes) as f64 / (now - then).as_secs_f64().max(0.001)) as u64;
        match (bytes, rate) {
            (0, _) => String::new(),
            (_, 0) => format!(", {}", readable(bytes)),
            _ => format!(
                ", {} at {}/s, about {}",
                readable(bytes),
                readable(rate),
                duration(bytes.div_ceil(rate))
            ),
        }
    }
}

pub fn duration(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7200 => format!("{} min", seconds / 60),
        _ => format!("{:.1} h", seconds as f64 / 3600.0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_left_follows_the_recent_rate() {
        let mut meter = Meter::new();
        for (seconds, mib, expected) in [
            (0, 1000, ", 1000.0 MiB"),
            (20, 800, ", 800.0 MiB at 10.0 MiB/s, about 80 s"),
            (40, 780, ", 780.0 MiB at 1.0 MiB/s, about 13 min"),
            (60, 790, ", 790.0 MiB"),
            (80, 0, ""),
        ] {
            assert_eq!(meter.bytes_left(Duration::from_secs(seconds), mib << 20), expected);
        }
    }
}
