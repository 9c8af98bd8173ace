//! Tells the storage what the clocks of the other brokers show, so that one wrong clock deletes no records.

use std::sync::Arc;
use std::time::Duration;

use chronik_server_kafka::broker::Broker;

/// Well within the hour after which a broker follows a step of its own clock.
const COMPARE_EVERY: Duration = Duration::from_secs(60);

/// Runs until dropped. Returns at once for a broker without a peer listener.
pub(super) async fn compare(broker: Arc<Broker>) {
    let Some(peers) = broker.metadata.peers() else { return };
    loop {
        let image = broker.metadata.image();
        let others = image.brokers().keys().filter(|id| **id != broker.config.broker_id);
        broker.logs.clock().set_others(others.filter_map(|id| peers.clock_of(*id)));
        drop(image);

        tokio::time::sleep(COMPARE_EVERY).await;
        // Only the handshake of a new connection has the other broker's clock.
        let addresses = Vec::from_iter(peers.addresses_with(&[]));
        peers.clone().greet(Vec::new(), &addresses).await;
    }
}
