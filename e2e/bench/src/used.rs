//! What the brokers use for a load.

use chronik_rig::server::Server;
use serde::Serialize;

use super::host::{Disk, processor_s};

/// Counters of all brokers of a cluster. `None`: this server does not count that.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub struct Used {
    /// Groups that Chronik's WALs (or the floor) have written.
    pub groups: Option<f64>,
    /// Flush requests that the device has completed.
    pub device_flushes: Option<f64>,
    /// Messages that Chronik's brokers have sent to each other.
    pub peer_messages: Option<f64>,
    /// The bytes of these messages.
    pub peer_bytes: Option<f64>,
    /// CPU time, in microseconds.
    pub processor_us: Option<f64>,
}

impl Used {
    /// Reads the counters.
    pub fn until_now(servers: &[Server], disk: &Disk) -> Self {
        let metrics: Vec<_> = servers.iter().filter_map(|server| server.metrics().ok()).collect();
        let sum = |name: &str, labels: &[(&str, &str)]| {
            let values = metrics.iter().map(|metrics| metrics.value(name, labels));
            values.sum::<Option<f64>>().filter(|_| !metrics.is_empty())
        };
        let processor_s: f64 = servers.iter().map(|server| processor_s(server.pid())).sum();
        Self {
            groups: sum("chronik_wal_groups_total", &[("wal", "data")]),
            device_flushes: disk.flushes().map(|flushes| flushes as f64),
            peer_messages: sum("chronik_peer_sent_messages_total", &[]),
            peer_bytes: sum("chronik_peer_sent_bytes_total", &[]),
            processor_us: (!servers.is_empty()).then_some(processor_s * 1e6),
        }
    }

    /// What has been used since `before`.
    #[must_use]
    pub fn since(&self, before: &Self) -> Self {
        let less = |now: Option<f64>, before: Option<f64>| Some(now? - before?);
        Self {
            groups: less(self.groups, before.groups),
            device_flushes: less(self.device_flushes, before.device_flushes),
            peer_messages: less(self.peer_messages, before.peer_messages),
            peer_bytes: less(self.peer_bytes, before.peer_bytes),
            processor_us: less(self.processor_us, before.processor_us),
        }
    }
}
