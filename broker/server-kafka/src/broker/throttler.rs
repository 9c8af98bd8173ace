//! Tracks the quota usage of clients, and how long their connections are muted.

use std::hash::RandomState;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use chronik_base_threads::lock;
use chronik_cluster_quorum::MetadataStore;
use chronik_logic_data::metadata::MetadataImage;
use chronik_logic_data::security::quota::{Ledger, Limit, PAUSE_MAX};
use chronik_node_config::Config;

use super::ConnectionInfo;

/// The value of `Throttler::version` in a cluster without quotas.
const NO_QUOTAS: u64 = 0;
const LOG_EVERY_S: u64 = 10;

/// The quota usage of this broker's clients.
pub struct Throttler {
    metadata: Arc<MetadataStore>,
    /// Changes when the quotas do.
    version: Arc<AtomicU64>,
    ledger: Mutex<Ledger>,
    hasher: RandomState,
    started: Instant,
    /// The last period of [`LOG_EVERY_S`] that has a log line, counted from 1.
    logged: AtomicU64,
}

/// The state that the [`Throttler`] keeps for each connection.
#[derive(Debug, Default)]
pub struct ConnectionQuotas {
    /// Microseconds since the throttler's start; 0 if the connection was never muted.
    muted_until_us: AtomicU64,
    /// Whether the connection was muted for the bytes that it fetched, and has not fetched since.
    pub(crate) has_fetch_turn: AtomicBool,
    last: Mutex<Option<Arc<ClientLimits>>>,
}

/// The limits of a connection's user with one client id.
#[derive(Debug)]
pub(crate) struct ClientLimits {
    version: u64,
    pub(crate) client_id: String,
    pub(crate) limits: Vec<Limit>,
}

fn version_of(image: &MetadataImage) -> u64 {
    if image.quotas().is_empty() { NO_QUOTAS } else { image.offset() + 1 }
}

impl Throttler {
    pub fn new(config: &Config, metadata: Arc<MetadataStore>) -> Throttler {
        let version = Arc::new(AtomicU64::new(u64::MAX));
        let published = version.clone();
        let first = metadata.subscribe(Box::new(move |image, changes| {
            if changes.quotas_changed {
                published.store(version_of(image), Ordering::Release);
            }
        }));
        // The subscriber may already have stored a newer version.
        let _ = version.compare_exchange(u64::MAX, version_of(&first), Ordering::Release, Ordering::Relaxed);
        let ledger = Mutex::new(Ledger::new(config.quota_windows, config.controller_quota_windows));
        Throttler {
            metadata,
            version,
            ledger,
            hasher: RandomState::new(),
            started: Instant::now(),
            logged: AtomicU64::new(0),
        }
    }

    /// See [`Ledger::charge`].
    pub fn charge(&self, limit: Limit, amount: f64) -> Duration {
        lock(&self.ledger).charge(limit, amount, self.started.elapsed())
    }

    /// See [`Ledger::admit`].
    pub fn admit(&self, limit: Limit, amount: f64) -> Result<(), Duration> {
        lock(&self.ledger).admit(limit, amount, self.started.elapsed())
    }

    /// The limit for new connections from this address.
    pub fn limit_of_address(&self, address: IpAddr) -> Option<Limit> {
        self.version()?;
        self.metadata.image().quotas().of_address(address, &self.hasher)
    }

    /// Whether to log this throttled client. The log has only samples, so that clients cannot fill it.
    pub fn is_log_due(&self) -> bool {
        let period = self.started.elapsed().as_secs() / LOG_EVERY_S + 1;
        self.logged.fetch_max(period, Ordering::Relaxed) < period
    }

    fn version(&self) -> Option<u64> {
        Some(self.version.load(Ordering::Acquire)).filter(|version| *version != NO_QUOTAS)
    }

    /// `None` if the client has no limits. They are looked up only when the quotas or the client id have changed.
    pub(crate) fn limits(&self, conn: &ConnectionInfo, client_id: &str) -> Option<Arc<ClientLimits>> {
        let version = self.version()?;
        let mut last = lock(&conn.quotas.last);
        last.take_if(|last| last.version != version || last.client_id != client_id);
        let current = last.get_or_insert_with(|| {
            let limits = self.metadata.image().quotas().of_client(conn.user(), client_id, &self.hasher);
            Arc::new(ClientLimits { version, client_id: client_id.to_owned(), limits })
        });
        (!current.limits.is_empty()).then(|| current.clone())
    }

    /// Mutes a connection, at most for [`PAUSE_MAX`]: while it is muted, the broker may not notice that the client is gone.
    pub(crate) fn mute(&self, conn: &ConnectionInfo, pause: Duration) {
        if pause.is_zero() {
            return;
        }
        let until = self.started.elapsed() + pause.min(PAUSE_MAX);
        conn.quotas.muted_until_us.fetch_max(until.as_micros() as u64, Ordering::Relaxed);
    }

    /// Whether the connection may fetch despite its quota. True once after the end of each pause for fetched bytes.
    pub(crate) fn take_fetch_turn(&self, conn: &ConnectionInfo) -> bool {
        self.muted_until(conn).is_some_and(|end| end <= Instant::now())
            && conn.quotas.has_fetch_turn.swap(false, Ordering::Relaxed)
    }

    /// The end of the connection's last pause, which may be over.
    pub fn muted_until(&self, conn: &ConnectionInfo) -> Option<Instant> {
        let until_us = conn.quotas.muted_until_us.load(Ordering::Relaxed);
        (until_us != 0).then(|| self.started + Duration::from_micros(until_us))
    }

    /// How much longer the connection is muted. A change of its limits ends the pause.
    pub fn pause_left(&self, conn: &ConnectionInfo) -> Option<Duration> {
        let left = self.muted_until(conn)?.checked_duration_since(Instant::now())?;
        let before = lock(&conn.quotas.last).clone()?;
        let current = self.limits(conn, &before.client_id);
        if current.as_ref().map_or(&[][..], |current| &current.limits) == before.limits {
            return Some(left);
        }
        conn.quotas.muted_until_us.store(self.started.elapsed().as_micros() as u64, Ordering::Relaxed);
        None
    }
}
