//! What the broker knows of a client's connection.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use chronik_base_protocol::ids::BrokerId;
use chronik_base_protocol::ids::TopicIdPartition;
use chronik_logic_data::metadata::MetadataImage;
use chronik_logic_data::security::ANONYMOUS;
use chronik_logic_data::security::acl::Standing;
use chronik_logic_data::security::users::ScramMechanism;
use kafka_protocol::protocol::StrBytes;

use super::pace::ReadPace;
use crate::broker::throttler::ConnectionQuotas;

/// The connection on which a request was received.
#[derive(Debug)]
pub struct ConnectionInfo {
    /// Unique among the connections of this process.
    pub id: u64,
    pub peer: SocketAddr,
    /// The name of the listener. Responses contain the brokers' addresses on this listener.
    pub listener: Arc<str>,
    /// The client's name and version, if it has sent them (KIP-511).
    pub software: OnceLock<(StrBytes, StrBytes)>,
    /// For a relayed request: the broker that the client is connected to.
    pub via: Option<BrokerId>,
    /// For a relayed request: how the authorizer of the relaying broker treats the client, if that broker has one.
    pub standing_via: Option<Standing>,
    /// The user name that the client has authenticated as, by its certificate or by SASL. It never changes.
    pub authenticated: OnceLock<String>,
    /// Set if the user has logged in with a password that is stored in the metadata: the mechanisms whose credentials count.
    pub stored_credentials: OnceLock<Vec<ScramMechanism>>,
    /// The partitions that the client has written to since its last read without waiting for the flush, as with `acks=0`.
    pub unawaited: Mutex<HashSet<TopicIdPartition>>,
    pub quotas: ConnectionQuotas,
    pub read_pause: ReadPause,
    pub read_pace: ReadPace,
}

/// A pause before the connection's next request is read. Unlike a request that waits, it takes no memory.
#[derive(Debug)]
pub struct ReadPause {
    origin: Instant,
    /// Its end in microseconds after `origin`; 0 without a pause.
    until_us: AtomicU64,
}

impl ReadPause {
    pub fn begin(&self, pause: Duration) {
        self.until_us.store((self.origin.elapsed() + pause).as_micros() as u64, Ordering::Relaxed);
    }

    /// Returns the end of the pause, once.
    pub fn take(&self) -> Option<Instant> {
        let is_set = self.until_us.load(Ordering::Relaxed) > 0;
        is_set.then(|| self.origin + Duration::from_micros(self.until_us.swap(0, Ordering::Relaxed)))
    }
}

impl ConnectionInfo {
    pub fn new(peer: SocketAddr, listener: Arc<str>) -> ConnectionInfo {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        ConnectionInfo {
            id: NEXT_ID.fetch_add(1, Ordering::Relaxed),
            peer,
            listener,
            software: OnceLock::new(),
            via: None,
            standing_via: None,
            authenticated: OnceLock::new(),
            stored_credentials: OnceLock::new(),
            unawaited: Mutex::default(),
            quotas: ConnectionQuotas::default(),
            read_pause: ReadPause { origin: Instant::now(), until_us: AtomicU64::new(0) },
            read_pace: ReadPace::default(),
        }
    }

    /// Whether the client has logged in with a stored credential that the image lacks.
    pub fn is_user_deleted(&self, image: &MetadataImage) -> bool {
        let is_missing = |mechanism: &ScramMechanism| image.users().get(self.user(), *mechanism).is_none();
        self.stored_credentials.get().is_some_and(|mechanisms| mechanisms.iter().all(is_missing))
    }

    /// The name in the principal `User:NAME`.
    pub fn user(&self) -> &str {
        self.authenticated.get().map_or(ANONYMOUS, String::as_str)
    }
}
