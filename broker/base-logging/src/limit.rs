//! A limit for log lines whose text a client chooses, so that it cannot fill the log with different ones.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use chronik_base_threads::lock;

const WINDOW: Duration = Duration::from_secs(60);
const LINES_MAX: usize = 100;

/// Admits each line once a minute, and at most 100 different ones.
#[derive(Default)]
pub struct LineLimit(Mutex<Window>);

#[derive(Default)]
struct Window {
    began: Option<Instant>,
    lines: BTreeSet<String>,
}

impl LineLimit {
    pub const fn new() -> LineLimit {
        LineLimit(Mutex::new(Window { began: None, lines: BTreeSet::new() }))
    }

    /// The line, if it is to be logged.
    pub fn admit(&self, line: impl FnOnce() -> String) -> Option<String> {
        lock(&self.0).admit(Instant::now(), line)
    }
}

impl Window {
    fn admit(&mut self, now: Instant, line: impl FnOnce() -> String) -> Option<String> {
        if self.began.is_none_or(|began| now - began >= WINDOW) {
            *self = Window { began: Some(now), lines: BTreeSet::new() };
        }
        if self.lines.len() >= LINES_MAX {
            return None;
        }

        let mut line = line();
        let is_new = self.lines.insert(line.clone());
        if !is_new {
            return None;
        }
        if self.lines.len() == LINES_MAX {
            line.push_str("; further lines of this kind are left out for up to a minute");
        }
        Some(line)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_logged_once_a_minute_and_limited() {
        let (mut window, start) = (Window::default(), Instant::now());
        for now in [start, start + WINDOW] {
            let lines: Vec<_> = (0..1000).filter_map(|n| window.admit(now, || (n / 2).to_string())).collect();
            assert_eq!(lines[..3], ["0", "1", "2"]);
            assert!(lines.len() == LINES_MAX && lines[LINES_MAX - 1].contains("left out"));
        }
    }
}
