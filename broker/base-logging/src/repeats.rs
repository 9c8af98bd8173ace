//! Combines equal log lines, so that a fault that repeats many times a second does not fill the log.
//!
//! The first of them is written at once. If more follow within a minute, the last one is written at the end of that minute,
//! with their number.

use std::collections::HashMap;
use std::io::{self, Write};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use chronik_base_threads::lock;

const WINDOW: Duration = Duration::from_secs(60);
/// The number of different lines to remember. Beyond it, lines are not combined.
const LINES_MAX: usize = 1000;

/// Writes lines to standard error, and combines equal ones.
#[derive(Clone, Default)]
pub struct Repeats(Arc<Mutex<Seen>>);

#[derive(Default)]
struct Seen {
    /// By text without the time.
    lines: HashMap<Vec<u8>, Line>,
    /// Whether a thread waits to write the numbers.
    reporting: bool,
}

struct Line {
    first: Instant,
    repeated: u64,
    /// The last repetition, with its time.
    last: Vec<u8>,
}

impl Seen {
    /// Whether to write this line now.
    fn is_new(&mut self, line: &[u8], now: Instant) -> bool {
        let text = without_time(line);
        let is_over = |line: &Line| line.repeated == 0 && now - line.first >= WINDOW;
        match self.lines.get_mut(text) {
            Some(known) if is_over(known) => known.first = now,
            Some(known) => {
                known.repeated += 1;
                known.last = line.to_vec();
                return false;
            }
            None => {
                if self.lines.len() >= LINES_MAX {
                    self.lines.retain(|_, line| !is_over(line));
                }
                if self.lines.len() < LINES_MAX {
                    self.lines.insert(text.to_vec(), Line { first: now, repeated: 0, last: Vec::new() });
                }
            }
        }
        true
    }

    /// Returns the repeated lines whose minute is over, and the time until the next one is.
    fn due(&mut self, now: Instant) -> (Vec<u8>, Option<Duration>) {
        let mut due = Vec::new();
        self.lines.retain(|_, line| {
            let is_due = line.repeated > 0 && now - line.first >= WINDOW;
            if is_due {
                due.extend(line.last.trim_ascii_end());
                due.extend(format!(" (repeated {} times within a minute)\n", line.repeated).into_bytes());
            }
            !is_due
        });
        let repeated = self.lines.values().filter(|line| line.repeated > 0);
        (due, repeated.map(|line| WINDOW.saturating_sub(now - line.first)).min())
    }
}

/// The line without the time at its beginning, which ends with a `Z`.
fn without_time(line: &[u8]) -> &[u8] {
    let end = line.iter().take(40).position(|byte| *byte == b'Z').map_or(0, |at| at + 1);
    &line[end..]
}

impl Repeats {
    fn seen(&self) -> MutexGuard<'_, Seen> {
        lock(&self.0)
    }

    /// Writes the numbers when they are due, until nothing is left to report.
    fn report(&self) {
        loop {
            let mut seen = self.seen();
            let (lines, next) = seen.due(Instant::now());
            seen.reporting = next.is_some();
            drop(seen);
            // An error could not be reported anywhere.
            let _ = io::stderr().write_all(&lines);
            let Some(next) = next else { return };
            std::thread::sleep(next);
        }
    }
}

impl Write for Repeats {
    /// Called once for each event, with the complete line.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut seen = self.seen();
        if seen.is_new(line, Instant::now()) {
            drop(seen);
            io::stderr().write_all(line)?;
        } else if !std::mem::replace(&mut seen.reporting, true) {
            let this = self.clone();
            let thread = std::thread::Builder::new().name("log-repeats".to_string());
            seen.reporting = thread.spawn(move || this.report()).is_ok();
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_lines_within_a_minute_become_one_with_a_number() {
        let mut seen = Seen::default();
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let line = |ms: u64| format!("2026-01-02T03:04:{:02}.{:03}000Z  WARN full\n", ms / 1000, ms % 1000);
        assert!(seen.is_new(line(0).as_bytes(), at(0)));
        assert!(seen.is_new(b"2026-01-02T03:04:00.000000Z  WARN other\n", at(0)));
        for ms in 1..46_744 {
            assert!(!seen.is_new(line(ms).as_bytes(), at(ms)));
        }
        assert_eq!(seen.due(at(59_000)), (Vec::new(), Some(Duration::from_secs(1))));
        let (lines, next) = seen.due(at(60_000));
        let expected = "2026-01-02T03:04:46.743000Z  WARN full (repeated 46743 times within a minute)\n";
        assert_eq!((String::from_utf8(lines).unwrap().as_str(), next), (expected, None));
        assert!(seen.is_new(line(1).as_bytes(), at(60_001)), "a new minute");
        assert!(seen.is_new(b"2026-01-02T03:05:00.000000Z  WARN other\n", at(60_001)), "a new minute");
    }

    #[test]
    fn the_number_of_remembered_lines_is_limited() {
        let mut seen = Seen::default();
        let now = Instant::now();
        for n in 0..2 * LINES_MAX {
            assert!(seen.is_new(format!("line {n}").as_bytes(), now));
        }
        assert_eq!(seen.lines.len(), LINES_MAX);
        assert!(seen.is_new(b"later", now + WINDOW));
        assert_eq!(seen.lines.len(), 1);
    }
}
