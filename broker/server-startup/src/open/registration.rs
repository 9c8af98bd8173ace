//! Registers a broker that has recovered its logs with the active controller.
//!
//! The disk and the metadata both count the broker's starts. A disk with a lower count than the metadata's is *restored*: it
//! is an old copy, such as a backup. An *incarnation* is a random id for one start, by which a clean stop is recorded.

use std::sync::Arc;

use anyhow::{Result, bail};
use chronik_base_protocol::ids::{BrokerEpoch, Uuid};
use chronik_cluster_monitoring::health::Health;
use chronik_cluster_quorum::MetadataStore;
use chronik_cluster_quorum::controller::Controller;
use chronik_logic_controller::{BrokerAnswer, BrokerRequest, Registration};
use chronik_logic_data::metadata::config::CORDONED;
use chronik_logic_data::metadata::{Listener as AdvertisedListener, LogDir};
use chronik_node_config::Config;
use chronik_store_disk::handle::Logs;
use chronik_store_disk::logs::LogManager;
use tokio::net::TcpListener;

use super::{Identities, Startup};
use crate::placement::{self, Files, Placement, PlacementWatcher};
use crate::restored;

/// Where this broker can be reached.
pub(super) struct Addresses {
    /// From the placement files, if the broker has any. It replaces the listeners and the rack of the configuration.
    placed: Option<(Placement, Files)>,
    /// The ports that the listeners for clients are bound to, in order.
    bound: Vec<u16>,
    peer_listener: Option<AdvertisedListener>,
}

impl Addresses {
    /// Waits for the placement files, if the broker has a directory for them.
    pub(super) async fn wait(
        config: &Config,
        health: &Health,
        listeners: &[(String, TcpListener)],
        peer_listener: Option<AdvertisedListener>,
    ) -> Result<Addresses> {
        let placed = match &config.placement_dir {
            Some(dir) => Some(placement::wait(dir, config, health).await?),
            None => None,
        };

        let mut bound = Vec::new();
        for (_, listener) in listeners {
            bound.push(listener.local_addr()?.port());
        }
        Ok(Addresses { placed, bound, peer_listener })
    }

    /// The listeners and the rack to register.
    fn advertised(&self, config: &Config) -> (Vec<AdvertisedListener>, Option<String>) {
        let (configured, rack) = match &self.placed {
            Some((Placement { listeners, rack }, _)) => (listeners, rack),
            None => (&config.listeners, &config.rack),
        };

        let mut advertised = placement::advertised(configured, &self.bound);
        advertised.extend(self.peer_listener.clone());
        config.set_protocols(&mut advertised);
        (advertised, rack.clone())
    }

    /// What is needed to register later changes of the placement files, if there are such files.
    pub(super) fn into_watcher(
        self,
        config: &Config,
        metadata: &Arc<MetadataStore>,
        broker_epoch: BrokerEpoch,
    ) -> Option<PlacementWatcher> {
        let dir = config.placement_dir.clone()?;
        let (_, files) = self.placed?;
        Some(PlacementWatcher {
            dir,
            config: config.clone(),
            bound: self.bound,
            peer_listener: self.peer_listener,
            broker_epoch,
            metadata: metadata.clone(),
            files,
        })
    }
}

impl Startup<'_> {
    /// Counts this start on the disk, and registers with the active controller. Returns the broker epoch and the incarnation.
    pub(super) async fn register(
        &self,
        metadata: &MetadataStore,
        logs: &LogManager,
        ids: &Identities,
        addresses: &Addresses,
    ) -> Result<(BrokerEpoch, Uuid)> {
        let &Startup { config, peers, seeds, .. } = self;
        let (listeners, rack) = addresses.advertised(config);

        // The start is counted on the disk before the metadata records it, so that a current disk never looks old.
        // Counting removes the mark of a clean stop, which is therefore read first.
        let process = peers.map_or_else(Uuid::new_v4, |peers| peers.me().process);
        let last_start = metadata.image().disk_starts().get(&ids.data.disk_uuid).copied();
        let clean_stop = restored::clean_stop(config)?;
        let incarnation = Uuid::new_v4();
        let (start, is_restored) =
            restored::count_start(config, last_start.as_ref(), ids.data.generation, process)?;

        let registration = Registration {
            start,
            is_restored,
            cluster_id: ids.data.cluster_id.clone(),
            broker_id: config.broker_id,
            incarnation,
            clean_stop,
            disk_uuid: ids.data.disk_uuid,
            wal_disk_uuid: ids.wal.disk_uuid,
            listeners,
            rack,
            damaged: logs.damaged(),
            losses: logs.losses(),
            log_dir: Some(log_dir(config)),
        };
        // Everything is recovered and may be served, as soon as the active controller knows that.
        let broker_epoch = request_registration(metadata, seeds, registration).await?;
        if is_restored {
            // With the registration, the controller has taken this broker out of every ISR, so it is an ordinary follower.
            restored::clear_restored_mark(config)?;
        }

        if let Some(peers) = peers {
            peers.introduce(|me| me.broker_epoch = Some(broker_epoch));
            // Tell all running brokers the current address, since this broker's name may still resolve to its previous one.
            let running =
                metadata.image().brokers().values().filter(|b| !b.fenced).map(|b| b.broker_id).collect();
            let no_seeds: &'static [String] = &[];
            peers.control().spawn(peers.clone().greet(running, no_seeds));
        }
        Ok((broker_epoch, incarnation))
    }
}

fn log_dir(config: &Config) -> LogDir {
    LogDir {
        path: config.data_dir.display().to_string(),
        cordoned: config.value_of(CORDONED).is_some_and(|dirs| !dirs.trim().is_empty()),
        node: config.placement_node.clone(),
    }
}

async fn request_registration(
    metadata: &MetadataStore,
    seeds: &[String],
    registration: Registration,
) -> Result<BrokerEpoch> {
    match metadata.request_with_retries(&BrokerRequest::Register(Box::new(registration)), seeds).await? {
        BrokerAnswer::Registered(epoch) => Ok(epoch),
        other => bail!("unexpected response from the active controller: {other:?}"),
    }
}

/// Begins the heartbeats of a broker that has registered. They also say when its disk is full.
pub(super) fn start_heartbeats(controller: &Controller, logs: &Arc<LogManager>, broker_epoch: BrokerEpoch) {
    let logs = logs.clone();
    controller.watch_space(move || logs.refuses_produce().is_some());
    controller.registered(broker_epoch);
}

/// Waits until the active controller has unfenced this broker. Fails if that can no longer happen.
pub(super) async fn until_unfenced(controller: &Controller, metadata: &MetadataStore) -> Result<()> {
    tokio::select! {
        () = controller.unfenced() => {}
        why = metadata.failed() => bail!("the metadata quorum failed: {why}"),
        why = metadata.excluded() => bail!("the cluster does not accept this broker any more: {why}"),
    }
    Ok(())
}
