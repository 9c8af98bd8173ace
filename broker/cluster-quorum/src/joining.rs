//! How a broker with an empty disk finds a cluster, and how one that has a cluster finds out that its seeds have another.
//!
//! *Seeds* are the peer addresses at which a broker looks for its cluster. They come from its configuration, or from *placement
//! files*, which may change while it runs. A disk's *generation* is the number that the cluster gives it when it joins. A
//! *restored* disk is an old copy of a member's disk, and joins again to get a new generation.

use std::sync::Arc;
use std::time::Duration;

use chronik_base_threads::BoxFuture;
use chronik_cluster_peer::{PeerError, PeerRequest, PeerResponse, Peers, Reason};
use chronik_logic_controller::{BrokerAnswer, Join};
use thiserror::Error;
use tokio::time::timeout;

use super::waiting::WaitLog;

/// The pause after all seeds were asked.
pub(super) const RETRY: Duration = Duration::from_millis(500);
/// A broker that can start without its seeds does not wait for them longer than this.
const SEED_LIMIT: Duration = Duration::from_secs(1);

/// Why a broker cannot join a cluster.
#[derive(Debug, Error)]
pub enum JoinError {
    #[error("this broker cannot join the cluster of {seed}: {why}")]
    Refused { seed: String, why: String },
    #[error(
        "this broker and its seed (controller.quorum.bootstrap.servers) have different clusters: {0}. To \
         join the other cluster, start with an empty data directory; to keep this one, correct the seeds"
    )]
    OtherCluster(String),
    #[error(
        "this broker has an empty data directory, but does not create a cluster: {0}. To join a cluster, set \
         controller.quorum.bootstrap.servers. To create one, set chronik.cluster.id to a new id"
    )]
    Called(String),
}

/// Reads the current seeds, if there are any.
pub type CurrentSeeds = Box<dyn Fn() -> BoxFuture<'static, Option<Vec<String>>> + Send + Sync>;

/// The peer addresses at which a broker looks for its cluster.
pub struct Seeds {
    pub addresses: Vec<String>,
    /// For a broker with placement files, which may name other seeds at any time.
    pub current: Option<CurrentSeeds>,
}

/// Asks the brokers at the addresses `seeds` until one belongs to a cluster that takes this broker. Returns the cluster's id
/// and the generation of the disk, which tells it apart from this broker's earlier disks in the quorum. After each round
/// without success, `report` is told what the broker waits for.
///
/// # Errors
/// When a cluster refuses this broker. Waiting would not help.
pub async fn join_cluster(
    peers: &Arc<Peers>,
    seeds: &mut Seeds,
    join: &Join,
    report: impl Fn(&str),
) -> Result<(String, u32), JoinError> {
    let mut waiting = WaitLog::new();
    let has_placement_files = seeds.current.is_some();
    // A seed that refuses the handshake usually ends the search. It does not with placement files, as on Kubernetes, where
    // addresses are reused and a name may still lead to another cluster. Nor does it for a restored disk, which already
    // belongs to a cluster, and only has to reach that one.
    let is_handshake_refusal_final = !has_placement_files && !join.is_restored;

    loop {
        if let Some(current) = &seeds.current
            && let Some(addresses) = current().await
        {
            seeds.addresses = addresses;
        }
        // A broker cannot join through itself.
        seeds.addresses.retain(|seed| *seed != join.address);

        let mut reasons = Vec::new();
        if seeds.addresses.is_empty() {
            reasons.push("this broker is its only seed".to_string());
        }
        for seed in &seeds.addresses {
            let refused = |why: String| JoinError::Refused { seed: seed.clone(), why };
            match peers.ask(seed, PeerRequest::Join(join.clone())).await {
                Ok((_, PeerResponse::Controller(Ok((answer, _))))) => {
                    if let BrokerAnswer::Joined { cluster_id, generation } = answer {
                        return Ok((cluster_id, generation));
                    }
                }
                // The active controller has refused the request itself, and its successor would do the same.
                Ok((_, PeerResponse::Controller(Err(e)))) if !e.is_for_next_controller() => {
                    return Err(refused(e.message));
                }
                Ok((_, PeerResponse::Controller(Err(e)))) => reasons.push(format!("{seed}: {}", e.message)),
                Ok(_) => reasons.push(format!("{seed}: unexpected response")),
                Err(PeerError::Refused { why, .. }) if is_handshake_refusal_final => {
                    return Err(refused(why));
                }
                Err(e) => reasons.push(e.to_string()),
            }
        }

        let why = why_waiting(join, has_placement_files, &reasons.join("; "));
        report(&why);
        if waiting.is_due(&why) {
            tracing::info!("{why}");
        }
        tokio::time::sleep(RETRY).await;
    }
}

/// What a broker that no seed has taken yet is waiting for, and what its administrator can do.
fn why_waiting(join: &Join, has_placement_files: bool, reasons: &str) -> String {
    if join.is_restored {
        format!(
            "this disk is a backup, and waits until the other voters have elected a controller: {reasons}. \
             If a majority of the voters is lost, see `chronik quorum recover`"
        )
    } else if has_placement_files {
        format!("waiting for a cluster to join: {reasons}")
    } else {
        format!(
            "waiting for a cluster to join (controller.quorum.bootstrap.servers): {reasons}. If there is \
             none yet, start one broker without this setting"
        )
    }
}

/// Checks that the only broker of a cluster belongs to the cluster of those seeds that answer. It starts without other
/// brokers, so it would not notice otherwise.
///
/// # Errors
/// When a seed belongs to another cluster.
pub async fn check_seeds(peers: &Arc<Peers>, seeds: &[String]) -> Result<(), JoinError> {
    for seed in seeds {
        let asked = timeout(SEED_LIMIT, peers.ask(seed, PeerRequest::Ping)).await;
        if let Ok(Err(PeerError::Refused { why, reason: Reason::OtherCluster, .. })) = asked {
            return Err(JoinError::OtherCluster(why));
        }
    }
    Ok(())
}
