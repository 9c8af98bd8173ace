//! Decides which of several brokers with equal configurations and empty disks founds their cluster.

use std::sync::Arc;

use chronik_cluster_peer::{PeerError, PeerRequest, Peers};
use futures::StreamExt;
use futures::stream::FuturesUnordered;

use super::joining::RETRY;
use super::waiting::WaitLog;

/// Waits until one of the `voters` has a cluster, or it is certain that none has and this broker has the lowest id. Returns
/// whether this broker founds the cluster. Meanwhile, `report` is told what it waits for.
///
/// All voters must answer: with a majority, two brokers that have lost their disks would found a second cluster.
pub async fn is_founder(peers: &Arc<Peers>, voters: &[String], report: impl Fn(&str)) -> bool {
    let mut waiting = WaitLog::new();
    let me = peers.me().broker_id;
    loop {
        let mut lowest = me;
        let mut silent = Vec::new();
        let mut pings: FuturesUnordered<_> =
            voters.iter().map(|voter| peers.ask(voter, PeerRequest::Ping)).collect();
        while let Some(answer) = pings.next().await {
            match answer {
                Ok((other, _)) if other.cluster_id.is_some() => return false,
                Ok((other, _)) => lowest = lowest.min(other.broker_id),
                // Joining fails, too, and reports the reason.
                Err(PeerError::Refused { .. }) => return false,
                Err(e) => silent.push(e.to_string()),
            }
        }

        if silent.is_empty() && lowest == me {
            return true;
        }

        // Sorted, so that the reason does not seem to change with the order of the answers.
        silent.sort();
        let why = if silent.is_empty() {
            format!("waiting for broker {lowest} to create the cluster")
        } else {
            format!("waiting for all voters, to create a cluster or to find theirs: {}", silent.join("; "))
        };
        report(&why);
        if waiting.is_due(&why) {
            tracing::info!("{why}");
        }
        tokio::time::sleep(RETRY).await;
    }
}
