//! How a starting broker reaches the others, and becomes a member of their cluster.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use chronik_base_threads::control;
use chronik_cluster_monitoring::health::Health;
use chronik_cluster_monitoring::metrics::Metrics;
use chronik_cluster_peer::{Introduction, PEER_LISTENER, Peers};
use chronik_cluster_quorum::{LISTENING_TIME, Seeds, calling_members, is_founder, join_cluster};
use chronik_logic_controller::Join;
use chronik_logic_data::feature_level::FEATURE_LEVEL;
use chronik_logic_data::metadata::{Listener as AdvertisedListener, SecurityProtocol};
use chronik_node_config::Config;
use chronik_server_kafka::net::socket::bind;
use chronik_store_disk::directory::identity;
use chronik_store_disk::directory::identity::DirIdentity;

use super::Identities;
use crate::{placement, restored};

/// Most starts have found the quorum before the first greeting.
const GREETING_INTERVAL: Duration = Duration::from_secs(3);

/// The seeds, and how many brokers a new cluster is meant to have. For an unused disk, the placement files may override both.
pub(super) async fn find_seeds(config: &Config, health: &Health) -> Result<(Seeds, u16)> {
    let mut seeds = Seeds {
        addresses: config.seeds.iter().map(ToString::to_string).collect(),
        current: config.placement_dir.clone().map(placement::seeds_in),
    };
    let mut expected_brokers = config.expected_brokers;
    if let Some(dir) = &config.placement_dir
        && !identity::is_used(&config.data_dir)?
    {
        // Whether the disk may be empty has to be known before anything is written.
        let (_, files) = placement::wait(dir, config, health).await?;
        if let Ok(addresses) = files.seeds() {
            seeds.addresses = addresses;
        }
        expected_brokers = placement::read_expected_brokers(dir)?.unwrap_or(expected_brokers);
    }
    Ok((seeds, expected_brokers))
}

/// Keeps contacting the brokers that the placement files name. If the addresses of all brokers have changed, as with the
/// DNS domain of Kubernetes, those in the metadata lead nowhere.
pub(super) async fn greet_placed_peers(config: &Config, peers: Option<&Arc<Peers>>) -> ! {
    let Some((dir, peers)) = config.placement_dir.as_ref().zip(peers) else { std::future::pending().await };
    loop {
        tokio::time::sleep(GREETING_INTERVAL).await;
        let dir = dir.clone();
        let addresses =
            tokio::task::spawn_blocking(move || placement::read_peers(&dir)).await.unwrap_or_default();
        let _ = tokio::time::timeout(GREETING_INTERVAL, peers.clone().greet(Vec::new(), &addresses)).await;
    }
}

/// Begins to accept other brokers, if the configuration has a listener for them. The quorum needs it before anything else.
/// Returns the listener to register, too.
pub(super) async fn listen_to_peers(
    config: &Config,
    connections_max: usize,
    data: &DirIdentity,
    metrics: &Metrics,
) -> Result<Option<(Arc<Peers>, AdvertisedListener)>> {
    let Some(listener) = &config.peer_listener else { return Ok(None) };
    let control = control::start().context("cannot start the thread `control`")?;

    // A socket is served by the runtime that has bound it.
    let address = listener.bind.clone();
    let backlog = config.listen_backlog;
    let socket = control.spawn(async move { bind(PEER_LISTENER, &address, backlog).await }).await??;
    let mut advertised = listener.advertised.clone();
    if advertised.port == 0 {
        advertised.port = socket.local_addr()?.port();
    }

    let me = Introduction {
        cluster_id: data.bootstrapped.then(|| data.cluster_id.clone()),
        configured_cluster_id: config.cluster_id.clone(),
        disk: data.bootstrapped.then(|| restored::claim(config, data)).transpose()?,
        ..Introduction::new(config.broker_id, data.disk_uuid, advertised.to_string())
    };
    let peers = Peers::new(me, control.clone(), metrics.peers.clone(), config.tls.peer.clone());
    tracing::info!("listening for other brokers on {}, which reach it at {advertised}", listener.bind);
    control.spawn(peers.clone().serve(socket, connections_max));

    let registered = AdvertisedListener {
        name: PEER_LISTENER.to_string(),
        host: advertised.host,
        port: advertised.port,
        security_protocol: SecurityProtocol::Plaintext,
    };
    Ok(Some((peers, registered)))
}

/// Joins the cluster of the seeds, or the one that calls this broker, if this disk belongs to none yet, and this broker is not
/// the one to found it.
pub(super) async fn join_if_new(
    config: &Config,
    health: &Health,
    peers: &Arc<Peers>,
    seeds: &mut Seeds,
    ids: &mut Identities,
) -> Result<()> {
    if ids.data.bootstrapped {
        return Ok(());
    }
    if seeds.addresses.is_empty() {
        let addresses = listen_for_cluster(config, health, peers).await?;
        if addresses.is_empty() {
            return Ok(());
        }
        tracing::info!(
            "the data directory is empty, but brokers of a cluster call this one: {}",
            addresses.join(", ")
        );
        *seeds = Seeds { addresses, current: None };
    } else if founds_for_voters(config, health, peers, seeds, &ids.data).await {
        return Ok(());
    }
    join_seeds(config, health, peers, seeds, ids).await
}

/// Gives the brokers of an existing cluster time to call this one. Returns their addresses.
async fn listen_for_cluster(config: &Config, health: &Health, peers: &Peers) -> Result<Vec<String>> {
    // No cluster knows a port that the system has just chosen.
    let is_port_known = config.peer_listener.as_ref().is_some_and(|listener| listener.advertised.port != 0);
    let is_skipped = cfg!(debug_assertions) && std::env::var_os("CHRONIK_TEST_FOUND_AT_ONCE").is_some();
    if is_port_known && !is_skipped {
        let why = "listening for the brokers of an existing cluster, before a new one is created";
        tracing::info!("{why}");
        health.unmet("joined", why);
        tokio::time::sleep(LISTENING_TIME).await;
        health.met("joined");
    }
    Ok(calling_members(peers)?)
}

/// Whether this broker, whose disk is empty, founds the cluster for all voters of a KRaft configuration.
async fn founds_for_voters(
    config: &Config,
    health: &Health,
    peers: &Arc<Peers>,
    voters: &Seeds,
    data: &DirIdentity,
) -> bool {
    // A disk with a generation has begun to join a cluster.
    if !config.is_kraft_voter || data.generation > 0 {
        return false;
    }
    let founds = is_founder(peers, &voters.addresses, |why| health.unmet("joined", why)).await;
    health.met("joined");
    founds
}

/// Joins the cluster of the seeds with an empty disk, which then belongs to that cluster.
async fn join_seeds(
    config: &Config,
    health: &Health,
    peers: &Arc<Peers>,
    seeds: &mut Seeds,
    Identities { data, wal }: &mut Identities,
) -> Result<()> {
    let join = Join {
        is_restored: false,
        cluster_id: config.cluster_id.clone(),
        broker_id: config.broker_id,
        disk_uuid: data.disk_uuid,
        address: peers.me().address.clone(),
        feature_level: FEATURE_LEVEL,
    };
    let report = |why: &str| health.unmet("joined", why);
    let (cluster_id, generation) = join_cluster(peers, seeds, &join, report).await?;
    health.met("joined");
    tracing::info!("joining cluster {cluster_id}");

    for (dir, disk) in [(&config.wal_dir, wal), (&config.data_dir, &mut *data)] {
        disk.cluster_id = cluster_id.clone();
        disk.generation = generation;
        identity::store(dir, disk)?;
    }

    // The disk may be a copy that was taken while it joined.
    let claim = restored::claim(config, data)?;
    peers.introduce(|me| {
        me.cluster_id = Some(cluster_id.clone());
        me.disk = Some(claim);
    });
    Ok(())
}

/// Records that the cluster's metadata was created on this disk. From then on, an empty metadata log means that data was
/// lost, and never leads to a second cluster.
pub(super) fn record_membership(
    config: &Config,
    peers: Option<&Arc<Peers>>,
    Identities { data, wal }: &mut Identities,
) -> Result<()> {
    if !data.bootstrapped {
        data.bootstrapped = true;
        wal.bootstrapped = true;
        data.is_kraft_voter = config.is_kraft_voter;
        identity::store(&config.wal_dir, wal)?;
        identity::store(&config.data_dir, data)?;
    }

    if let Some(peers) = peers {
        peers.introduce(|me| me.cluster_id = Some(data.cluster_id.clone()));
    }
    Ok(())
}
