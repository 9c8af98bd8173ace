//! The tasks that run for as long as a broker accepts clients.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use chronik_server_kafka::net::descriptors::DescriptorLimits;
use chronik_server_kafka::net::listener::Connections;
use chronik_store_disk::handle::Logs;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::open::Open;
use super::{certificates, producers, set_aside};
use crate::placement;

/// How long clients are kept waiting while fenced logs are rebuilt.
const REBUILD_WAIT: Duration = Duration::from_secs(2);

/// A broker that accepts clients. Its tasks end when this is dropped.
pub(super) struct Serving {
    /// The name and the address of each listener, for the log.
    pub addresses: Vec<String>,
    /// The listeners, and the periodic work that ends with them.
    pub tasks: JoinSet<()>,
    pub connections: Arc<Connections>,
}

impl Serving {
    /// Begins to accept clients. Takes the listeners and the placement watcher out of `open`.
    pub async fn start(open: &mut Open, descriptors: DescriptorLimits) -> Result<Serving> {
        let Open { broker, logs, listeners, placement_watcher, .. } = open;
        certificates::watch_listeners(broker).await;
        let connections = Connections::new(broker.clone(), descriptors.clients);
        descriptors.warn_if_short(&broker.metadata.image());

        let mut tasks = JoinSet::new();
        tasks.spawn(logs.clone().inquire(broker.txn.clone()));

        // Clients that connect now would get errors from partitions that are served a moment later.
        let (on_settled, settled) = oneshot::channel();
        tasks.spawn(logs.rebuilder(broker.txn.clone()).run(move || _ = on_settled.send(())));
        if !logs.fenced().is_empty() {
            let _ = timeout(REBUILD_WAIT, settled).await;
        }

        let mut addresses = Vec::new();
        for (name, listener) in std::mem::take(listeners) {
            addresses.push(format!("{name} {}", listener.local_addr()?));
            tasks.spawn(connections.clone().accept(listener, name.into()));
        }

        tasks.spawn(connections.clone().sweep());
        tasks.spawn(logs.repair());
        tasks.spawn(broker.balance.clone().run());
        tasks.spawn(producers::expire(logs.clone(), broker.clone()));
        tasks.spawn(producers::limit(logs.clone()));
        tasks.spawn(crate::clocks::compare(broker.clone()));
        tasks.spawn(set_aside::watch(broker.clone()));
        tasks.spawn(logs.clock().clone().watch(broker.config.data_dir.clone()));
        if let Some(watcher) = placement_watcher.take() {
            tasks.spawn(placement::watch(watcher));
        }
        Ok(Serving { addresses, tasks, connections })
    }
}
