//! The traffic that this broker sends to its peers. Received traffic is counted by its sender.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;

type Labels = [(&'static str, String); 1];

/// Requests and answers to other brokers, by the purpose of their connection.
#[derive(Clone, Debug, Default)]
pub struct PeerMetrics {
    messages: Family<Labels, Counter>,
    bytes: Family<Labels, Counter>,
}

/// Counts what is sent on a connection.
#[derive(Clone, Debug)]
pub struct Sent {
    messages: Counter,
    bytes: Counter,
}

impl PeerMetrics {
    pub fn register(registry: &mut Registry) -> PeerMetrics {
        let metrics = PeerMetrics::default();
        registry.register(
            "peer_sent_messages",
            "Requests and answers sent to other brokers, by purpose",
            metrics.messages.clone(),
        );
        registry.register(
            "peer_sent_bytes",
            "Bytes sent to other brokers, by purpose",
            metrics.bytes.clone(),
        );
        metrics
    }

    /// The counters for a new connection with this purpose.
    pub fn sent(&self, purpose: &str) -> Sent {
        let labels = [("purpose", purpose.to_string())];
        Sent {
            messages: self.messages.get_or_create_owned(&labels),
            bytes: self.bytes.get_or_create_owned(&labels),
        }
    }
}

impl Sent {
    /// Counts a message.
    pub fn count(&self, bytes: usize) {
        self.messages.inc();
        self.bytes.inc_by(bytes as u64);
    }

    /// The messages of all connections with the same purpose.
    pub fn messages(&self) -> u64 {
        self.messages.get()
    }
}
