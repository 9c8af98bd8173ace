//! Decides which of several brokers with equal configurations and empty disks founds their cluster.

use std::sync::Arc;

use chronik_peer::{PeerError, PeerRequest, Peers};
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
        let (mut lowest, mut silent) = (me, Vec::new());
        let mut pings =
            FuturesUnordered::from_iter(voters.iter().map(|voter| peers.ask(voter, PeerRequest::Ping)));
        while let Some(answer) = pings.next().await {
            match answer {
                Ok((other, _)) if other.cluster_id.is_some() => return false,
                Ok((other, _)) => lowest = lowest.min(other.broker_id),
                // Joining fails, too, and reports the reason.
                Err(PeerError::Refused { .. }) => return false,
                Err(e) => silent.push(e.to_string()),
            }
        }
        silent.sort();
        let why = match silent.is_empty() {
            true if lowest == me => return true,
            true => format!("waiting for broker {lowest} to create the cluster"),
            false => format!(
                "waiting for all voters, to create a cluster or to find theirs: {}",
                silent.join("; ")
            ),
        };
        report(&why);
        if waiting.is_due(&why) {
            tracing::info!("{why}");
        }
        tokio::time::sleep(RETRY).await;
    }
}
