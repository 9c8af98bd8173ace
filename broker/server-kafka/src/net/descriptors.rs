//! Divides the file descriptors of the process, so that no listener can use up those that the storage and the quorum need.

use anyhow::{Result, ensure};
use chronik_logic_data::metadata::MetadataImage;
use chronik_logic_data::metadata::config::settings;
use chronik_node_config::Config;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The descriptors for segments, snapshots, the metadata WAL, listeners and runtimes. A segment is open only while a
/// thread works on it, so this depends on the number of threads, not of partitions.
const BROKER_DESCRIPTORS: usize = 256;
/// The descriptors for the tier's threads and its connections to the object store.
const TIER_DESCRIPTORS: usize = 96;
/// Connections from other brokers get the limit of open files divided by this. Connections to other brokers get as many.
const PEERS_DIVISOR: usize = 8;
const PEERS_MAX: usize = 1_000;
/// The fewest client connections with which a broker is of any use.
const CLIENTS_MIN: usize = 16;

/// Raises the soft limit of open files to the hard one, since the usual 1,024 is meant for programs that use `select`.
/// Returns the limit that applies.
pub fn raise_limit() -> usize {
    let maximum = getrlimit(Resource::Nofile).maximum;
    // If the limit cannot be raised, the old one applies.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    getrlimit(Resource::Nofile).current.and_then(|limit| limit.try_into().ok()).unwrap_or(usize::MAX)
}

/// How many connections the listeners may have within the limit of open files.
#[derive(Clone, Copy, Debug)]
pub struct DescriptorLimits {
    limit: usize,
    /// The most connections on all Kafka listeners together.
    pub clients: usize,
    /// The most connections on the peer listener.
    pub peers: usize,
}

impl DescriptorLimits {
    /// # Errors
    /// If this limit of open files leaves too little for clients.
    pub fn of(config: &Config, limit: usize) -> Result<DescriptorLimits> {
        // Each WAL file may be open for reading.
        let wal_files = usize::try_from(config.wal_size_bytes / config.wal_file_bytes.max(1))?;
        let admin = config.admin_listen.as_ref().map_or(0, |_| chronik_base_net::http::CONNECTIONS_MAX);
        let peers = config.peer_listener.as_ref().map_or(0, |_| PEERS_MAX.min(limit / PEERS_DIVISOR));
        let tier = config.tier.location.as_ref().map_or(0, |_| TIER_DESCRIPTORS);
        let reserved = BROKER_DESCRIPTORS + wal_files + admin + 2 * peers + tier;

        ensure!(
            limit >= reserved + CLIENTS_MIN,
            "the limit of open files is {limit}, which leaves too few for client connections: the broker itself \
             needs {reserved}, including {wal_files} for WAL files; raise the hard limit (ulimit -Hn, LimitNOFILE)"
        );
        Ok(DescriptorLimits { limit, clients: limit - reserved, peers })
    }

    /// Tells the administrator if `max.connections` cannot be reached.
    pub fn warn_if_short(&self, image: &MetadataImage) {
        let wanted: usize = settings::MAX_CONNECTIONS.get(image);
        if self.clients < wanted {
            tracing::warn!(
                "the limit of {} open files leaves {} connections for clients, fewer than max.connections={wanted}; \
                 raise the hard limit (ulimit -Hn, LimitNOFILE)",
                self.limit,
                self.clients
            );
        }
    }
}
