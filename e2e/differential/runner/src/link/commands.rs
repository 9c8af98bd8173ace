//! `chronik link`, as its users run it.

use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use chronik_rig::process::{Run, until};
use serde_json::Value;

use super::{POLL, WITHIN};

pub struct Link<'a> {
    pub program: &'a Path,
    /// The cluster that has the copies.
    pub bootstrap: String,
    /// It copies the topics that begin with this.
    pub name: &'a str,
}

impl Link<'_> {
    pub fn command(&self, verb: &str) -> Run {
        Run::new(self.program).limit(WITHIN).args(["link", verb, self.name, "--bootstrap", &self.bootstrap])
    }

    pub fn create(&self, source: &str) -> Run {
        self.command("create").args(["--source", source, "--topics", &format!("{}.*", self.name)])
    }

    /// Waits until the copy has all that the source has now, and returns the status.
    ///
    /// # Errors
    /// At once if the link gives up a topic.
    pub fn await_caught_up(&self) -> Result<Value> {
        let (since, mut status, mut last) = (Instant::now(), Value::Null, String::new());
        let waited = until("the link has caught up", WITHIN, || {
            std::thread::sleep(POLL);
            let waited_ms = since.elapsed().as_millis();
            // It fails while the broker that it asks is killed.
            let output = self.command("status").args(["--json"]).may_fail().output()?;
            last = output.text() + &output.stderr;
            status = serde_json::from_slice(&output.stdout).unwrap_or_default();
            ensure!(topics(&status).all(|topic| topic["state"] != "failed"), "a topic has failed");
            let lag = &status["lag"];
            let is_known = topics(&status).next().is_some() && lag["unknownPartitions"] == 0;
            Ok(is_known && lag["ms"].as_u64().is_some_and(|ms| u128::from(ms) < waited_ms))
        });
        waited.context(last).map(|()| status)
    }
}

/// The topics in the status of a link.
pub fn topics(status: &Value) -> impl Iterator<Item = &Value> {
    status["topics"].as_array().into_iter().flatten()
}
