//! What was tried, and what came of it.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use anyhow::Result;

pub struct Report {
    begun: Instant,
    passed: AtomicU32,
    /// Their lines.
    failed: Mutex<Vec<String>>,
}

impl Report {
    /// `begun`: from when on to count the time.
    pub fn new(begun: Instant) -> Report {
        Report { begun, passed: AtomicU32::new(0), failed: Mutex::default() }
    }

    /// One line, and one count, for each thing tried. What fails does not stop the others.
    pub fn add(&self, what: &str, who: &str, since: Instant, result: Result<String>) -> bool {
        let at = format!("[{:6.1} s] {what:8} {who:12}", self.begun.elapsed().as_secs_f64());
        let took = since.elapsed().as_secs_f64();
        match &result {
            Ok(said) => {
                println!("{at} ok {took:5.1} s  {said}");
                self.passed.fetch_add(1, Ordering::Relaxed);
            }
            Err(error) => {
                let line = format!("{at} FAILED {took:.1} s  {error:#}");
                println!("{line}");
                self.failed.lock().unwrap_or_else(PoisonError::into_inner).push(line);
            }
        }
        result.is_ok()
    }

    pub fn outcome(&self, what: &str, who: &str, act: impl FnOnce() -> Result<()>) -> bool {
        let since = Instant::now();
        let result = act();
        self.add(what, who, since, result.map(|()| String::new()))
    }

    pub fn conclude(self) -> Result<()> {
        let passed = self.passed.into_inner();
        let failed = self.failed.into_inner().unwrap_or_else(PoisonError::into_inner);
        println!("clients: {passed} passed, {} failed", failed.len());
        anyhow::ensure!(failed.is_empty(), "not all clients passed:\n{}", failed.join("\n"));
        anyhow::ensure!(passed > 0, "nothing was tried");
        Ok(())
    }
}
