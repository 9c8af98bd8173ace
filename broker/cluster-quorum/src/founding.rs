//! Decides whether a broker with an empty disk founds a cluster.

use std::sync::Arc;
use std::time::Duration;

use chronik_cluster_peer::{PeerError, PeerRequest, Peers};
use futures::StreamExt;
use futures::stream::FuturesUnordered;

use super::joining::{JoinError, RETRY};
use super::waiting::WaitLog;

/// How long a broker without seeds listens before it founds a cluster. The controller calls a missing member several times a second.
pub const LISTENING_TIME: Duration = Duration::from_secs(3);

/// The addresses of the brokers that have called this one, whose disk is empty. If there are any, it has lost its disk, and must
/// join them instead of founding a second cluster.
///
/// # Errors
/// If they expect another broker at this address, or belong to different clusters.
pub fn calling_members(peers: &Peers) -> Result<Vec<String>, JoinError> {
    let callers = peers.callers();
    let me = peers.me().broker_id;
    for caller in &callers {
        let cluster = &caller.cluster_id;
        if let Some(expected) = caller.expected.filter(|expected| *expected != me) {
            let why = format!(
                "cluster {cluster} expects broker {expected} at this address, and this is broker {me}"
            );
            return Err(JoinError::Called(why));
        }
        if *cluster != callers[0].cluster_id {
            let why = format!("the clusters {} and {cluster} both call this address", callers[0].cluster_id);
            return Err(JoinError::Called(why));
        }
    }
    Ok(callers.into_iter().map(|caller| caller.address).collect())
}

/// For brokers with equal configurations: waits until one of the `voters` has a cluster, or it is certain that none has and this broker has the lowest id. Returns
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
