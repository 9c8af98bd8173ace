//! The state that API handlers and the admin server share.

mod connection;
pub(crate) mod fetch_memory;
pub(crate) mod fetch_sessions;
pub mod pace;
pub(crate) mod recent;
mod refused_batches;
pub mod response_memory;
pub(crate) mod throttler;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use arc_swap::ArcSwap;
use chronik_base_logging::LineLimit;
use chronik_base_protocol::ids::DiskUuid;
use chronik_base_threads::memory_budget::MemoryBudget;
use chronik_cluster_coordinators::group;
use chronik_cluster_coordinators::share::Shares;
use chronik_cluster_coordinators::txn::Transactions;
use chronik_cluster_coordinators::txn::verifier::TransactionVerifier;
use chronik_cluster_monitoring::metrics::{Lags, Metrics, Space};
use chronik_cluster_peer::message::monitoring::TierReport;
use chronik_cluster_quorum::MetadataStore;
use chronik_cluster_quorum::controller::Controller;
use chronik_logic_controller::ControllerError;
use chronik_logic_data::health::Condition;
use chronik_logic_data::metadata::{Impairment, MetadataImage, MetadataRecord, TopicImage};
use chronik_node_audit::AuditLog;
use chronik_node_config::Config;
use chronik_store_disk::handle::Logs;
use chronik_store_disk::handle::led::{LedPartition, LocalReplica};
use chronik_store_disk::wal::ChosenMode;
use chronik_task_balance::Balance;
use chronik_task_link::LinkService;
use chronik_task_tier::Tier;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::ApiKey;
use kafka_protocol::protocol::StrBytes;
use tokio::sync::{Mutex, Semaphore};
use tokio::time::{Instant, timeout_at};

pub use self::connection::ConnectionInfo;
use self::fetch_memory::FetchMemory;
use self::fetch_sessions::FetchSessions;
use self::recent::Recent;
use self::refused_batches::RefusedBatches;
use self::response_memory::ResponseMemory;
use self::throttler::Throttler;

/// How many metadata changes of clients may wait for the controller. They outlive their requests, so the request budget
/// does not limit them.
pub(crate) const CHANGES_MAX: usize = 100;

/// Who this broker is, and what it runs on.
#[derive(Clone, Debug)]
pub struct Identity {
    pub disk_uuid: DiskUuid,
    pub wal_disk_uuid: DiskUuid,
    /// `io_uring` or `pwrite`.
    pub wal_engine: String,
    pub wal_engine_reason: String,
    /// How the write-ahead log for records is written at the moment.
    pub wal_mode: Arc<ArcSwap<ChosenMode>>,
    pub started_at: SystemTime,
}

/// The broker's state and services.
pub struct Broker {
    pub config: Config,
    pub identity: Identity,
    pub metadata: Arc<MetadataStore>,
    pub logs: Arc<dyn Logs>,
    pub metrics: Arc<Metrics>,
    /// `None` without a peer listener. [`Broker::new`] leaves it unset.
    pub controller: Option<Arc<Controller>>,
    /// [`Broker::new`] leaves it unset.
    pub tier: Option<Arc<Tier>>,
    /// [`Broker::new`] leaves it unset.
    pub links: Option<Arc<LinkService>>,
    pub balance: Arc<Balance>,
    /// The last measurements for metrics and the status page.
    pub(crate) lags: Recent<Lags>,
    pub(crate) space: Recent<Space>,
    pub fetch_sessions: FetchSessions,
    pub fetch_memory: FetchMemory,
    pub response_memory: ResponseMemory,
    /// Limits the log lines about denials.
    pub denials: LineLimit,
    /// [`Broker::new`] leaves it turned off.
    pub audit: AuditLog,
    pub throttler: Throttler,
    pub groups: Arc<group::Coordinator>,
    pub shares: Arc<Shares>,
    pub txn: Arc<Transactions>,
    /// The same as `txn`, except in tests.
    pub verifier: Arc<dyn TransactionVerifier>,
    /// The memory of the Produce requests that may wait long for a transaction coordinator.
    pub(crate) unverified_bytes: MemoryBudget,
    pub(crate) refused_batches: RefusedBatches,
    pub(crate) change_slots: Arc<Semaphore>,
    /// Held during each metadata change of a client, so that fencing and changes of the ISR wait for at most one such change.
    pub(crate) change_turn: Mutex<()>,
}

impl Broker {
    /// Starts loading consumer groups and transactions. Must be called in a Tokio runtime.
    pub fn new(
        config: Config,
        identity: Identity,
        metadata: Arc<MetadataStore>,
        logs: Arc<dyn Logs>,
        metrics: Arc<Metrics>,
    ) -> Broker {
        // The memory of fetch sessions is limited separately: it is not taken from `fetch_memory`.
        let fetch_sessions =
            FetchSessions::new(config.fetch_sessions_max, config.fetch_memory_bytes / 2, &metrics);

        // Transactions need the group coordinator, since they commit offsets.
        let groups = group::start(config.broker_id, metadata.clone(), logs.clone(), &metrics.groups);
        let txn = Transactions::start(
            config.broker_id,
            metadata.clone(),
            logs.clone(),
            groups.clone(),
            &metrics.transactions,
        );
        if let Some(peers) = metadata.peers() {
            txn.connect(Arc::new(peers.clone()));
        }
        let shares = Shares::start(config.broker_id, metadata.clone(), logs.clone(), &metrics.shares);

        let verifier = txn.clone();
        let throttler = Throttler::new(&config, metadata.clone());
        let balance = Balance::new(&config, metadata.clone(), logs.clone(), metrics.balance.clone());
        let fetch_memory = FetchMemory::new(config.fetch_memory_bytes, metrics.network.memory_waits("fetch"));
        // Produce requests that wait long for a transaction coordinator may hold only a part of the request memory, so that
        // a hanging coordinator does not stop all other producers.
        let unverified_bytes =
            MemoryBudget::new(config.request_memory_bytes / 4, metrics.network.memory_waits("requests"));

        Broker {
            balance,
            fetch_memory,
            response_memory: ResponseMemory::new(
                config.request_memory_bytes,
                metrics.network.memory_waits("responses"),
            ),
            unverified_bytes,
            refused_batches: RefusedBatches::default(),
            config,
            identity,
            metadata,
            logs,
            metrics,
            controller: None,
            tier: None,
            links: None,
            lags: Recent::default(),
            space: Recent::default(),
            fetch_sessions,
            denials: LineLimit::new(),
            audit: AuditLog::default(),
            throttler,
            groups,
            shares,
            txn,
            verifier,
            change_slots: Arc::new(Semaphore::new(CHANGES_MAX)),
            change_turn: Mutex::default(),
        }
    }

    /// A partition that this broker leads, for the handler of a client's request.
    pub fn led_partition(&self, topic: &TopicImage, index: i32) -> Result<LedPartition<'_>, ResponseError> {
        LedPartition::find(self.config.broker_id, &*self.logs, topic, index)
    }

    /// A partition of which this broker has a replica, for consumers.
    pub fn local_replica(&self, topic: &TopicImage, index: i32) -> Result<LocalReplica<'_>, ResponseError> {
        LocalReplica::find(self.config.broker_id, &*self.logs, topic, index)
    }

    /// What this broker knows of its own state. That is more than its metadata does, above all if it is alone or outdated.
    pub fn condition(&self) -> Condition {
        let image = self.metadata.image();
        let recorded =
            image.broker(self.config.broker_id).map(|own| Condition::recorded(own)).unwrap_or_default();
        let observed = self.controller.as_ref().and_then(|controller| controller.own_impairment());
        let observed = observed.or(self.logs.refuses_produce().map(|_| Impairment::Full));
        Condition {
            impairment: observed.or(recorded.impairment),
            fenced_partitions: self.logs.partitions_fenced(),
            set_aside_files: self.metrics.set_aside_files.get() as usize,
            ..recorded
        }
    }

    pub fn tier_report(&self) -> Option<TierReport> {
        self.tier.as_ref()?.report()
    }

    /// The error code and message for a response. An error is counted.
    pub fn error_fields(&self, api: ApiKey, result: Result<(), ControllerError>) -> (i16, Option<StrBytes>) {
        let Err(e) = result else { return (0, None) };
        self.metrics.error(api as i16, e.code.code());
        (e.code.code(), Some(StrBytes::from_string(e.message)))
    }

    /// Changes the metadata, and waits for the change for at most `timeout_ms`. The timeout starts when the change has got one
    /// of the `CHANGES_MAX` slots. A change that has begun continues after it, and its result is unknown to the client, as in
    /// Kafka. One that still waits for its turn is dropped, or the retries of clients could keep a slow controller busy for
    /// ever. Without a positive timeout, the client does not wait for the result, and the change is never dropped.
    pub async fn change<T: Send + 'static>(
        self: &Arc<Self>,
        timeout_ms: i32,
        decide: impl FnMut(&MetadataImage) -> (Vec<MetadataRecord>, T) + Send + 'static,
    ) -> Result<T, ControllerError> {
        let slot = self.change_slots.clone().acquire_owned().await;
        let broker = self.clone();
        let limit = Duration::from_millis(u64::try_from(timeout_ms).unwrap_or(0));
        let deadline = Instant::now() + limit;
        let change = self.metadata.control().spawn(async move {
            let _held = (slot, broker.change_turn.lock().await);
            if !limit.is_zero() && Instant::now() >= deadline {
                return Err(change_timed_out());
            }
            broker.metadata.change_for_client(decide).await
        });

        match timeout_at(deadline, change).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(stopped)) => {
                Err(ControllerError::new(ResponseError::UnknownServerError, stopped.to_string()))
            }
            Err(_) => Err(change_timed_out()),
        }
    }

    /// Like [`Broker::change`], for the elements of a request that are left after the denials. A client without rights has none
    /// left, and must not keep the controller busy.
    pub async fn change_each<E: Send + 'static, T: Send + 'static>(
        self: &Arc<Self>,
        timeout_ms: i32,
        elements: Vec<E>,
        mut decide: impl FnMut(&MetadataImage, &[E]) -> (Vec<MetadataRecord>, Vec<T>) + Send + 'static,
    ) -> Result<Vec<T>, ControllerError> {
        if elements.is_empty() {
            return Ok(Vec::new());
        }
        self.change(timeout_ms, move |image| decide(image, &elements)).await
    }
}

fn change_timed_out() -> ControllerError {
    let why = "Timed out waiting for the metadata change; it may still take effect";
    ControllerError::new(ResponseError::RequestTimedOut, why)
}
