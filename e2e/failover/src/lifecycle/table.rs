//! The table of all steps, with what the producers noticed of each.

use std::fmt::Write as _;
use std::ops::Range;
use std::time::Duration;

use crate::client::ledger::Ledger;
use crate::silence;

/// A step that is done.
pub struct Step {
    pub name: &'static str,
    pub during_us: Range<u64>,
    pub moved_bytes: u64,
    pub silence_goal: Option<Duration>,
}

pub struct Table {
    pub text: String,
}

impl Table {
    pub fn new() -> Table {
        let text = format!(
            "{:<46} {:>8} {:>11} {:>10} {:>16}\n",
            "step", "duration", "moved", "p99", "longest silence"
        );
        Table { text }
    }

    pub fn heading(&mut self, name: &str) {
        let _ = writeln!(self.text, "{name}");
    }

    pub fn add(&mut self, step: &Step, ledgers: &[Ledger]) {
        let all = ledgers.iter().flat_map(|ledger| &ledger.entries);
        let entries = all.filter(|entry| step.during_us.contains(&entry.due_us)).copied().collect();
        let p99_us = Ledger { entries, ..Ledger::default() }.latency_us(0.99);
        let silence = Duration::from_micros(silence::longest_us(ledgers, &step.during_us));
        let verdict = |goal| format!("  under {goal:?}: {}", if silence < goal { "met" } else { "MISSED" });
        let _ = writeln!(
            self.text,
            "  {:<44} {:>6.1} s {:>7.1} MiB {:>7.1} ms {:>13} ms{}",
            step.name,
            (step.during_us.end - step.during_us.start) as f64 / 1e6,
            step.moved_bytes as f64 / f64::from(1 << 20),
            p99_us as f64 / 1e3,
            silence.as_millis(),
            step.silence_goal.map(verdict).unwrap_or_default()
        );
    }
}
