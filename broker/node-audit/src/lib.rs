//! The audit log: a line of JSON for each authentication that fails, each denial and each change.
//!
//! Recording never waits for the disk: lines go through a bounded queue to a thread of their own. Failures cost a client
//! nothing, so their number is limited ([`flood`]). Whatever is left out is counted, in the log itself and in the metrics. The line of a
//! change is never left out: while the queue is full, [changes are refused](AuditLog::check_room).
//!
//! This is the inside of the program `chronik`, not a stable interface.

// `println!` and `eprintln!` panic when the output is closed.
#![deny(clippy::print_stdout, clippy::print_stderr)]
// For readable functions: see CONTRIBUTING.md.
#![cfg_attr(not(test), warn(clippy::too_many_lines, clippy::fn_params_excessive_bools, clippy::match_bool))]
#![cfg_attr(not(test), warn(clippy::needless_for_each))]

mod event;
mod flood;
mod output;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use std::{fmt, io};

use chronik_base_protocol::ids::BrokerId;
use chronik_base_threads::lock;
use chronik_cluster_monitoring::metrics::AuditMetrics;
use chronik_node_config::AuditConfig;
pub use event::{Actor, Event, Kind, Outcome, TEXT_CHARS_MAX};
use flood::{Admission, FailureLimiter};
use serde_json::json;

/// The size of the queue above which changes are refused. Failures may fill only half of it.
const QUEUE_BYTES: usize = 16 << 20;
/// The approximate size of one write, and thus the amount by which a file can exceed its size limit.
const BATCH_BYTES: usize = 256 << 10;
/// How often the writer looks for counts that are due, and repeats a write that has failed.
const TICK: Duration = Duration::from_secs(1);
const CLOSE_LIMIT: Duration = Duration::from_secs(2);

/// A handle of the audit log. The default one records nothing.
#[derive(Clone, Default)]
pub struct AuditLog(Option<Arc<Shared>>);

#[derive(Debug)]
pub struct QueueFull;

impl fmt::Display for QueueFull {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("changes are refused until the audit log can be written again (chronik.audit.log)")
    }
}

struct Shared {
    broker: BrokerId,
    metrics: AuditMetrics,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    lines: VecDeque<String>,
    /// The size of `lines` and of the batch that is being written.
    bytes: usize,
    /// The number of lines that did not fit into the queue, since that number was last reported.
    lost: u64,
    flood: FailureLimiter,
    is_closed: bool,
}

impl AuditLog {
    /// Starts the thread that writes, unless the log is turned off.
    ///
    /// # Errors
    /// If the file cannot be opened.
    pub fn open(config: &AuditConfig, broker: BrokerId, metrics: &AuditMetrics) -> io::Result<AuditLog> {
        match output::open(config)? {
            Some(write) => AuditLog::start(write, broker, metrics),
            None => Ok(AuditLog::default()),
        }
    }

    fn start(write: output::Write, broker: BrokerId, metrics: &AuditMetrics) -> io::Result<AuditLog> {
        let shared = Arc::new(Shared {
            broker,
            metrics: metrics.clone(),
            state: Mutex::default(),
            changed: Condvar::new(),
        });
        let start = json!({ "event": "start", "version": chronik_cluster_monitoring::version::VERSION });
        shared.push(&mut shared.state(), &event::encode(&start), usize::MAX);
        let writer = shared.clone();
        std::thread::Builder::new().name("audit".into()).spawn(move || writer.write_until_closed(write))?;
        Ok(AuditLog(Some(shared)))
    }

    pub fn is_on(&self) -> bool {
        self.0.is_some()
    }

    /// To be called before a change is made.
    ///
    /// # Errors
    /// If the queue is full, so that the change must be refused.
    pub fn check_room(&self) -> Result<(), QueueFull> {
        if self.0.as_ref().is_some_and(|shared| shared.state().bytes >= QUEUE_BYTES) {
            tracing::warn!("{QueueFull}");
            return Err(QueueFull);
        }
        Ok(())
    }

    /// Queues an event, which is built only if the log is turned on.
    pub fn record(&self, event: impl FnOnce() -> Event) {
        let Some(shared) = &self.0 else { return };
        let event = event();
        let address = event.actor.address;
        let is_failure = event.result == Outcome::Failed;
        let fields = event.encode();

        let mut state = shared.state();
        if !is_failure {
            return shared.push(&mut state, &fields, usize::MAX);
        }
        match state.flood.admit(Instant::now(), address, &fields) {
            Admission::New => shared.push(&mut state, &fields, QUEUE_BYTES / 2),
            Admission::Repeated => {}
            Admission::Omitted => drop(shared.metrics.omitted.inc()),
        }
    }

    /// Writes the remaining counts and a last line. Blocks until that is done, but only briefly.
    pub fn close(&self) {
        let Some(shared) = &self.0 else { return };
        let mut state = shared.state();
        let last = event::encode(&json!({ "event": "stop" }));
        for fields in state.flood.end().into_iter().chain([last]) {
            shared.push(&mut state, &fields, usize::MAX);
        }
        state.is_closed = true;
        shared.changed.notify_all();

        let waited = shared.changed.wait_timeout_while(state, CLOSE_LIMIT, |state| state.bytes > 0);
        let left = waited.unwrap_or_else(PoisonError::into_inner).0.bytes;
        if left > 0 {
            tracing::warn!("the last {left} bytes of the audit log could not be written before shutdown");
        }
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Queues a line with these fields, unless the queue would then have more than `bytes_max`.
    fn push(&self, state: &mut State, fields: &str, bytes_max: usize) {
        let time = jiff::Timestamp::now();
        let broker = self.broker;
        let line = format!("{{\"time\":\"{time:.3}\",\"broker\":{broker},{fields}}}\n");
        if state.bytes + line.len() > bytes_max {
            state.lost += 1;
            self.metrics.lost.inc();
            return;
        }

        state.bytes += line.len();
        self.metrics.queue_bytes.set(state.bytes as i64);
        state.lines.push_back(line);
        self.changed.notify_all();
    }

    fn write_until_closed(&self, mut write: output::Write) {
        while let Some((batch, lines)) = self.next_batch() {
            while let Err(e) = write(batch.as_bytes()) {
                tracing::warn!("cannot write the audit log, retrying: {e}");
                std::thread::sleep(TICK);
            }

            self.metrics.lines.inc_by(lines);
            let mut state = self.state();
            state.bytes -= batch.len();
            self.metrics.queue_bytes.set(state.bytes as i64);

            // The count of lost lines goes into the queue even if that is full, so that no gap is hidden.
            let lost = std::mem::take(&mut state.lost);
            if lost > 0 {
                self.push(&mut state, &event::encode(&json!({ "event": "lost", "count": lost })), usize::MAX);
            }
            self.changed.notify_all();
            drop(state);

            if lost > 0 {
                tracing::warn!("audit log lines were dropped, because the log cannot be written fast enough");
            }
        }
    }

    /// Waits for lines, and returns them with their number. `None` after the last one.
    fn next_batch(&self) -> Option<(String, u64)> {
        let mut state = self.state();
        loop {
            for fields in state.flood.end_if_due(Instant::now()) {
                self.push(&mut state, &fields, QUEUE_BYTES / 2);
            }

            let mut batch = String::new();
            let mut lines = 0;
            while batch.len() < BATCH_BYTES
                && let Some(line) = state.lines.pop_front()
            {
                batch.push_str(&line);
                lines += 1;
            }

            if lines > 0 {
                return Some((batch, lines));
            }
            if state.is_closed {
                return None;
            }
            state = self.changed.wait_timeout(state, TICK).unwrap_or_else(PoisonError::into_inner).0;
        }
    }
}
