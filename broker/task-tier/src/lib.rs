//! A broker's work for the tier (ADR 0013): a task for each partition that it leads ([`leaders`]), the tasks of the
//! active controller ([`controller`]), and reads for clients ([`reading`]). With a store, all of it runs on threads
//! with a lower priority.
//!
//! This is the inside of the program `chronik`, not a stable interface.

// `println!` and `eprintln!` panic when the output is closed.
#![deny(clippy::print_stdout, clippy::print_stderr)]
// For readable functions: see CONTRIBUTING.md.
#![cfg_attr(not(test), warn(clippy::too_many_lines, clippy::fn_params_excessive_bools, clippy::match_bool))]
#![cfg_attr(not(test), warn(clippy::needless_for_each))]

mod access;
mod adoption;
mod backups;
mod cleanup;
mod commits;
mod controller;
mod copies;
mod deletions;
mod flush;
mod gaps;
mod group_offsets;
mod history;
mod lag;
mod leaders;
mod reading;
mod recovery;
mod report;
mod restore;
mod restore_source;
mod successors;
mod survey;
mod takeover;
mod upload;

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use chronik_base_protocol::ids::{BrokerId, TopicIdPartition};
use chronik_base_threads::lock;
use chronik_base_threads::priority::lower_priority;
use chronik_cluster_monitoring::metrics::TierMetrics;
use chronik_cluster_quorum::MetadataStore;
use chronik_logic_controller::ControllerError;
use chronik_logic_data::metadata::config::tier::RESTORE_NAME;
use chronik_logic_data::metadata::config::{Setting, Value, settings};
use chronik_store_disk::handle::Logs;
use chronik_store_disk::logs::LogManager;
use chronik_store_disk::partition::ReadError;
use chronik_store_tier::{Ownership, RateLimit, Reader, Store, TierError, copies_key};
use tokio::runtime::{Builder, Handle};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::Instant;

use self::backups::NewestBackup;
use self::commits::Commit;
use self::history::HistoryCheck;
use self::leaders::PartitionLeader;
pub use self::recovery::finish_recovery;
pub use self::restore_source::{backup_at, choose_source};
pub use self::survey::Flush;
use self::survey::Survey;

/// The largest object, unless the memory is too small for four of them.
const OBJECT_BYTES_MAX: usize = 64 << 20;
const UPLOADS_MAX: usize = chronik_store_tier::UPLOADS_MAX as usize;
/// The maximum number of partitions that list their objects at the same time.
const SWEEPS_MAX: usize = 8;
const THREADS_MAX: usize = 4;
/// A failure is reported for this long. Whatever has failed is tried again sooner.
const FAILURE_SHOWN: Duration = Duration::from_secs(60);
const LAG_TOLERATED: Duration = Duration::from_secs(60);
const FAILURES_LOGGED_EVERY: Duration = Duration::from_secs(30);

/// Why a piece of work has to be tried again.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Store(#[from] TierError),
    /// The work was based on an outdated state, or there is no active controller. Such a failure is only logged for debugging.
    #[error("{0}")]
    Stale(String),
    #[error("{0}")]
    Other(String),
}

impl From<ControllerError> for Failure {
    fn from(e: ControllerError) -> Failure {
        Failure::Stale(e.message)
    }
}

impl From<ReadError> for Failure {
    fn from(e: ReadError) -> Failure {
        match e {
            ReadError::OutOfRange { .. } | ReadError::NotLeader | ReadError::Repairing => {
                Failure::Stale(e.to_string())
            }
            e => Failure::Other(e.to_string()),
        }
    }
}

impl From<io::Error> for Failure {
    fn from(e: io::Error) -> Failure {
        match e.kind() {
            io::ErrorKind::Interrupted => Failure::Stale(e.to_string()),
            _ => Failure::Other(e.to_string()),
        }
    }
}

#[derive(Default)]
struct Failures {
    last: Option<(Instant, String)>,
    logged: Option<Instant>,
    /// Set once another cluster has retired this one. That explains all failures, so this text is shown instead of its
    /// effects, such as missing objects.
    lasting_cause: Option<String>,
}

/// The state that the tier's tasks on this broker share.
pub struct Tier {
    broker_id: BrokerId,
    cluster_id: Arc<str>,
    metadata: Arc<MetadataStore>,
    logs: Arc<LogManager>,
    store: Arc<Store>,
    reader: Arc<Reader>,
    metrics: TierMetrics,
    /// Whether the store is known to be this cluster's.
    is_owner: AtomicBool,
    history_check: Mutex<HistoryCheck>,
    /// A cluster that has adopted this one while it was stopped, as of the last check of the owner.
    adopted_by: Mutex<Option<String>>,
    successor_search: tokio::sync::Mutex<Option<successors::SuccessorSearch>>,
    /// The offset of the metadata in the last backup that this broker has made.
    backed_up: AtomicU64,
    newest_backup: Mutex<Option<NewestBackup>>,
    /// When the backups were last listed, and the metadata offset of the oldest.
    oldest_backup: tokio::sync::Mutex<Option<(Instant, u64)>>,
    /// See [`chronik_cluster_peer::message::monitoring::TierReport::adoptions`].
    adoptions: Mutex<Vec<String>>,
    flush_requested: Mutex<Option<Instant>>,
    object_bytes_max: usize,
    /// One permit for each byte.
    upload_memory: Semaphore,
    uploads: Semaphore,
    sweeps: Semaphore,
    upload_rate: RateLimit,
    commits: mpsc::UnboundedSender<Commit>,
    led: Mutex<BTreeMap<TopicIdPartition, Arc<PartitionLeader>>>,
    /// The last survey, with the time of its end. The lock makes partitions wait for one survey together.
    last_survey: tokio::sync::Mutex<Option<(Arc<Survey>, Instant)>>,
    failures: Mutex<Failures>,
    tasks: Mutex<JoinSet<()>>,
}

fn millis(time: Duration) -> u64 {
    time.as_millis().try_into().unwrap_or(u64::MAX)
}

/// Starts the threads, which last as long as the process.
fn start_runtime() -> io::Result<Handle> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let runtime = Builder::new_multi_thread()
        .worker_threads((cores / 2).clamp(1, THREADS_MAX))
        .max_blocking_threads(UPLOADS_MAX)
        .thread_name("tier")
        .on_thread_start(lower_priority)
        .enable_all()
        .build()?;
    Ok(Box::leak(Box::new(runtime)).handle().clone())
}

impl Tier {
    /// Starts the tier's tasks, also without a store: the broker may lead partitions that others have uploaded.
    ///
    /// # Errors
    /// When the system has no more threads.
    pub fn start(
        store: Arc<Store>,
        metadata: Arc<MetadataStore>,
        logs: Arc<LogManager>,
        metrics: TierMetrics,
    ) -> io::Result<Arc<Tier>> {
        let has_store = store.settings().location.is_some();
        let runtime = if has_store { start_runtime()? } else { Handle::current() };

        // Half of the memory is for uploads, and the other half for the reader's caches.
        let image = metadata.image();
        let half_of_memory = store.settings().memory_bytes / 2;
        let object_bytes_max =
            store.settings().object_bytes_max.unwrap_or(OBJECT_BYTES_MAX).min(half_of_memory / 4);

        let (commits, waiting) = mpsc::unbounded_channel();
        let tier = Arc::new(Tier {
            broker_id: image.local().broker_id,
            cluster_id: image.cluster_id().into(),
            metadata,
            logs,
            reader: Reader::new(store.clone(), half_of_memory, runtime.clone()),
            store,
            metrics,
            is_owner: AtomicBool::new(false),
            history_check: Mutex::default(),
            adopted_by: Mutex::default(),
            successor_search: Default::default(),
            backed_up: AtomicU64::new(0),
            newest_backup: Mutex::default(),
            oldest_backup: Default::default(),
            adoptions: Mutex::default(),
            flush_requested: Mutex::default(),
            object_bytes_max,
            upload_memory: Semaphore::new(half_of_memory),
            uploads: Semaphore::new(UPLOADS_MAX),
            sweeps: Semaphore::new(SWEEPS_MAX),
            upload_rate: RateLimit::default(),
            commits,
            led: Mutex::default(),
            last_survey: Default::default(),
            failures: Mutex::default(),
            tasks: Mutex::default(),
        });

        // The logs get only a weak reference, since the tier holds them.
        let weak = Arc::downgrade(&tier);
        tier.logs.disk.set_tier(weak);

        tier.spawn_tasks(waiting, &runtime);
        Ok(tier)
    }

    fn spawn_tasks(self: &Arc<Self>, commits: mpsc::UnboundedReceiver<Commit>, runtime: &Handle) {
        let mut tasks = lock(&self.tasks);
        tasks.spawn_on(commits::send(self.clone(), commits), runtime);
        tasks.spawn_on(leaders::supervise(self.clone()), runtime);

        if self.store.settings().location.is_some() {
            tasks.spawn_on(access::watch(self.clone()), runtime);
            tasks.spawn_on(survey::compare_settings(self.clone()), runtime);
            tasks.spawn_on(controller::run(self.clone()), runtime);
        }
    }

    /// Aborts all tasks, so that nothing more is uploaded or committed.
    pub fn stop(&self) {
        lock(&self.tasks).abort_all();
    }

    /// The current value of a live setting.
    fn setting<T: Value>(&self, setting: Setting<T>) -> T {
        setting.get(&self.metadata.image())
    }

    /// `chronik.restore.name`
    fn name(&self) -> Option<String> {
        self.metadata.image().local().settings.get(RESTORE_NAME).filter(|name| !name.is_empty()).cloned()
    }

    /// The prefixes of the objects that this cluster has uploaded or copied.
    fn own_prefixes(&self) -> Vec<(String, Ownership)> {
        let mut prefixes = vec![(self.cluster_id.to_string(), Ownership::Own)];
        if self.metadata.image().tier().restore.is_some() {
            prefixes.push((copies_key(&self.cluster_id), Ownership::Copied));
        }
        prefixes
    }

    fn upload_interval(&self) -> Duration {
        Duration::from_millis(self.setting(settings::TIER_UPLOAD_INTERVAL_MS).unsigned_abs())
    }

    /// The upload lag beyond which the tier counts as behind.
    fn lag_max(&self) -> Duration {
        self.upload_interval().saturating_mul(2) + LAG_TOLERATED
    }

    /// Whether a grace period that has begun at this time is over.
    fn is_grace_over(&self, since_ms: i64) -> bool {
        let age_ms = u64::try_from(self.logs.clock().now().age_ms(since_ms)).unwrap_or(0);
        age_ms >= self.setting(settings::TIER_GRACE_PERIOD_MS).unsigned_abs()
    }

    /// Notes that something has failed, for the log, the metrics and the status page.
    fn failed(&self, what: impl std::fmt::Display, failure: &Failure) {
        if matches!(failure, Failure::Stale(_)) {
            return tracing::debug!("tier: cannot {what}: {failure}");
        }
        let mut failures = lock(&self.failures);
        let cause = failures.lasting_cause.clone().unwrap_or_else(|| failure.to_string());
        let text = format!("cannot {what}: {cause}");
        if failures.logged.is_none_or(|at| at.elapsed() >= FAILURES_LOGGED_EVERY) {
            failures.logged = Some(Instant::now());
            tracing::error!("tier: {text}");
        }
        failures.last = Some((Instant::now(), text));
    }

    fn recent_failure(&self) -> Option<String> {
        lock(&self.failures)
            .last
            .as_ref()
            .filter(|(at, _)| at.elapsed() < FAILURE_SHOWN)
            .map(|(_, text)| text.clone())
    }

    /// Stops reporting the last failure, if this is what had failed.
    fn succeeded(&self, what: impl std::fmt::Display) {
        let is_over = |(_, text): &mut (Instant, String)| {
            self.may_write() && text.starts_with(&format!("cannot {what}:"))
        };
        if lock(&self.failures).last.take_if(is_over).is_some() {
            tracing::info!("tier: can {what} again");
        }
    }
}

/// The pauses between attempts: longer after each failure.
struct Retry(Duration);

impl Retry {
    const FIRST: Duration = Duration::from_millis(100);
    const LONGEST: Duration = Duration::from_secs(15);

    fn new() -> Retry {
        Retry(Retry::FIRST)
    }

    /// Returns the value of a success. After a failure, reports it and waits.
    async fn check<T>(
        &mut self,
        tier: &Tier,
        what: impl std::fmt::Display,
        result: Result<T, Failure>,
    ) -> Option<T> {
        let failure = match result {
            Ok(value) => {
                if std::mem::replace(&mut self.0, Retry::FIRST) != Retry::FIRST {
                    tier.succeeded(what);
                }
                return Some(value);
            }
            Err(failure) => failure,
        };

        tier.failed(what, &failure);
        tokio::time::sleep(self.0).await;
        let is_transient = matches!(failure, Failure::Stale(_));
        self.0 = (self.0 * 2).min(if is_transient { Retry::FIRST * 8 } else { Retry::LONGEST });
        None
    }
}
