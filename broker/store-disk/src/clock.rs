//! The system clock, with a memory of its steps. `chronik_logic_data::clock` has the rules.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use chronik_base_clock::{now_ms, steady_ms};
use chronik_base_protocol::ids::{TopicId, TopicIdPartition};
use chronik_base_threads::lock;
use chronik_logic_data::clock::{Clock, Now, STORE_EVERY_MS, Span};
use chronik_logic_data::metadata::TopicImage;
use chronik_logic_data::terms::Terms;
use serde::{Deserialize, Serialize};

use crate::directory::durable;

/// The file in the data directory with the clock's spans, and the terms of coordinators.
const FILE: &str = "clock.json";
/// How often the clock is checked for steps when nobody reads it.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// The two clocks are read again if more time passes between them.
const READ_WITHIN_MS: i64 = 100;
/// Further steps within this time are only logged with the level `debug`.
const LOG_EVERY: Duration = Duration::from_secs(60);

/// The system clock as one broker knows it.
#[derive(Default)]
pub struct SystemClock {
    clock: Mutex<Option<Clock>>,
    /// The leaders' terms for each partition of the coordinators' topics. They are times of this clock, and stored with it.
    terms: Mutex<BTreeMap<TopicId, Vec<Terms>>>,
    has_unstored_terms: AtomicBool,
    storing: Mutex<()>,
    /// The clocks of the other brokers, as their distances from [`steady_ms`].
    others: Mutex<Vec<i64>>,
}

#[derive(Default, Serialize, Deserialize)]
struct Stored {
    spans: Vec<Span>,
    #[serde(default)]
    terms: BTreeMap<TopicId, Vec<Terms>>,
}

/// Both clocks at the same moment.
fn read() -> (i64, i64) {
    loop {
        let before_ms = steady_ms();
        let clock_ms = now_ms();
        let after_ms = steady_ms();
        if after_ms - before_ms <= READ_WITHIN_MS {
            return (clock_ms, after_ms);
        }
    }
}

fn log_step(step_ms: i64) {
    static LOGGED: Mutex<Option<Instant>> = Mutex::new(None);
    let by = Duration::from_secs(step_ms.unsigned_abs() / 1000);
    let what = if step_ms > 0 { "was set ahead, or the machine was suspended," } else { "was set back" };
    let mut logged = lock(&LOGGED);
    if logged.is_some_and(|at| at.elapsed() < LOG_EVERY) {
        return tracing::debug!("the system clock {what} by {by:?}");
    }
    *logged = Some(Instant::now());
    tracing::warn!(
        "the system clock {what} by {by:?}; this step does not count towards the expiry of committed offsets and transactions"
    );
}

impl SystemClock {
    /// The time, and the age of stored times.
    pub fn now(&self) -> Now {
        let (now, step_ms) = {
            // Read while locked: an older time after a newer one would look like a step.
            let mut clock = lock(&self.clock);
            let (clock_ms, steady_ms) = read();
            clock
                .get_or_insert_with(|| Clock::start(Vec::new(), clock_ms, steady_ms))
                .now(clock_ms, steady_ms)
        };
        if let Some(step_ms) = step_ms {
            log_step(step_ms);
        }
        now
    }

    /// Notes what the clocks of the other brokers show now.
    pub fn set_others(&self, clocks_ms: impl Iterator<Item = i64>) {
        let steady_ms = steady_ms();
        *lock(&self.others) = clocks_ms.map(|clock_ms| clock_ms.saturating_sub(steady_ms)).collect();
    }

    /// The time by which records expire: see [`Now::agreed_ms`].
    pub fn retention_ms(&self) -> i64 {
        self.retention_ms_at(&self.now())
    }

    pub fn retention_ms_at(&self, now: &Now) -> i64 {
        let steady_ms = steady_ms();
        let others = lock(&self.others).iter().map(|offset_ms| offset_ms.saturating_add(steady_ms)).collect();
        now.agreed_ms(others)
    }

    /// Notes who leads the partitions of a coordinator's topic now.
    pub fn see_terms(&self, topic: &TopicImage) {
        let now_ms = self.now().clock_ms;
        let mut all = lock(&self.terms);
        let known = all.entry(topic.id).or_default();
        known.resize_with(topic.partitions.len(), Terms::default);
        for (terms, partition) in known.iter_mut().zip(&topic.partitions) {
            if terms.see(partition.leader_epoch, partition.leader, now_ms) {
                self.has_unstored_terms.store(true, Ordering::Relaxed);
            }
        }
    }

    /// Forgets the terms of a deleted topic.
    pub fn forget_terms(&self, topic: TopicId) {
        lock(&self.terms).remove(&topic);
    }

    /// Who has led a partition of a coordinator's topic, and since when.
    pub fn terms(&self, id: TopicIdPartition) -> Terms {
        let number = usize::try_from(id.partition).unwrap_or(usize::MAX);
        lock(&self.terms).get(&id.topic_id).and_then(|known| known.get(number)).cloned().unwrap_or_default()
    }

    /// Continues with the spans of the broker's earlier runs.
    pub fn open(data_dir: &Path) -> SystemClock {
        let read = durable::read(data_dir, FILE).and_then(|bytes| match bytes {
            Some(bytes) => Ok(serde_json::from_slice(&bytes)?),
            None => Ok(Stored::default()),
        });
        let Stored { mut spans, terms } = read.unwrap_or_else(|e| {
            tracing::warn!(
                "cannot read {FILE}; the expiry times of committed offsets and transactions restart from now: {e}"
            );
            Stored::default()
        });
        spans.retain(|span| span.from_ms <= span.to_ms);
        let (clock_ms, steady_ms) = self::read();
        if let Some(last) = spans.last().filter(|last| last.to_ms > clock_ms) {
            let by = Duration::from_millis(last.to_ms.abs_diff(clock_ms));
            tracing::warn!("the system clock was set back by at least {by:?} since the broker was stopped");
        }
        let clock = Mutex::new(Some(Clock::start(spans, clock_ms, steady_ms)));
        SystemClock { clock, terms: Mutex::new(terms), ..SystemClock::default() }
    }

    /// Stores the spans of the clock. Blocks.
    pub fn store(&self, data_dir: &Path) {
        let _one_at_a_time = lock(&self.storing);
        let terms = lock(&self.terms).clone();
        let stored =
            serde_json::to_vec(&Stored { spans: self.now().spans(), terms }).map_err(std::io::Error::from);
        if let Err(e) = stored.and_then(|bytes| durable::replace(data_dir, FILE, &bytes)) {
            // Only the last minutes are missing then, so offsets and transactions from that time expire later.
            tracing::debug!("cannot write {FILE}: {e}");
        }
    }

    /// Notices steps of the clock, and stores its spans. Runs until dropped.
    pub async fn watch(self: Arc<Self>, data_dir: PathBuf) {
        let mut stored: Option<(i64, Instant)> = None;
        loop {
            let from_ms = self.now().span().from_ms;
            let is_stored = |(known_ms, at): (i64, Instant)| {
                known_ms == from_ms && at.elapsed() < Duration::from_millis(STORE_EVERY_MS)
            };
            if self.has_unstored_terms.swap(false, Ordering::Relaxed) || !stored.is_some_and(is_stored) {
                stored = Some((from_ms, Instant::now()));
                let clock = self.clone();
                let data_dir = data_dir.clone();
                let _ = tokio::task::spawn_blocking(move || clock.store(&data_dir)).await;
            }
            tokio::time::sleep(CHECK_EVERY).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_spans_of_earlier_runs_are_kept() {
        let dir = tempfile::tempdir().unwrap();
        let open = || SystemClock::open(dir.path());
        let begin = now_ms() - 3_600_000;
        assert!(open().now().age_ms(begin) < 1_800_000, "the broker has not run for so long");
        std::fs::write(dir.path().join(FILE), "{").unwrap();
        open();
        let spans = vec![
            Span { from_ms: begin, to_ms: begin + 1_000_000, ends_run: true },
            Span { from_ms: 9, to_ms: 1, ends_run: true },
        ];
        std::fs::write(dir.path().join(FILE), serde_json::json!({ "spans": spans }).to_string()).unwrap();
        open().store(dir.path());
        let now = open().now();
        assert!((1_000_000..2_800_000).contains(&now.age_ms(begin)), "{:?}", now.spans());
        assert_eq!(now.spans().len(), 3);
    }
}
