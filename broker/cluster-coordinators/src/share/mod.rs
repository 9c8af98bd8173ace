//! Share groups (KIP-932) at the leaders of their partitions, and their stored state. The members are in [`crate::group`].

mod dead_letters;
mod partition;
mod reminders;
mod store;
mod task;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use chronik_base_protocol::ids::{BrokerId, TopicIdPartition};
use chronik_base_threads::lock;
use chronik_cluster_monitoring::metrics::ShareMetrics;
use chronik_cluster_peer::message::share::ShareRequest;
use chronik_cluster_quorum::MetadataStore;
use chronik_logic_controller::ControllerError;
use chronik_logic_coordinators::share::ShareKey;
use chronik_logic_coordinators::share::config::ShareConfig;
use chronik_logic_coordinators::share::session::{SessionKey, Sessions};
use chronik_logic_coordinators::share::state::StateResponse;
use chronik_store_disk::handle::Logs;
use chronik_store_disk::handle::led::LedPartition;
use kafka_protocol::error::ResponseError;
use tokio::time::Instant;

pub use self::partition::{FetchLimits, Fetched, LEASE, SharePartition};
pub use self::store::StateStore;

/// The sessions and share-partitions of this broker.
pub struct Shares {
    broker_id: BrokerId,
    metadata: Arc<MetadataStore>,
    logs: Arc<dyn Logs>,
    metrics: ShareMetrics,
    pub store: Arc<StateStore>,
    sessions: Mutex<Sessions>,
    /// The share-partitions that were used recently. Each has a [`task`], which removes it.
    partitions: Mutex<BTreeMap<ShareKey, Arc<SharePartition>>>,
    /// Dead letters are composed one batch at a time, since their records may become large when they are decompressed.
    composing: Arc<tokio::sync::Mutex<()>>,
}

impl Shares {
    /// Must be called in a Tokio runtime.
    pub fn start(
        broker_id: BrokerId,
        metadata: Arc<MetadataStore>,
        logs: Arc<dyn Logs>,
        metrics: &ShareMetrics,
    ) -> Arc<Shares> {
        let shares = Arc::new(Shares {
            store: StateStore::start(broker_id, metadata.clone(), logs.clone(), metrics.load.clone()),
            broker_id,
            metadata,
            logs,
            metrics: metrics.clone(),
            sessions: Mutex::default(),
            partitions: Mutex::default(),
            composing: Arc::default(),
        });
        tokio::spawn(reminders::run(Arc::downgrade(&shares)));
        shares
    }

    pub fn sessions(&self) -> MutexGuard<'_, Sessions> {
        lock(&self.sessions)
    }

    /// The share-partition, if it is in use in this leader epoch.
    pub fn find(&self, group: &str, led: &LedPartition<'_>) -> Option<Arc<SharePartition>> {
        let key = ShareKey { group: group.to_owned(), partition: led.id };
        lock(&self.partitions).get(&key).filter(|partition| partition.epoch == led.leader_epoch).cloned()
    }

    /// The share-partition, which may have to be loaded first.
    ///
    /// # Errors
    /// If the log is not open.
    pub fn open(
        self: &Arc<Self>,
        group: &str,
        led: &LedPartition<'_>,
    ) -> Result<Arc<SharePartition>, ResponseError> {
        let key = ShareKey { group: group.to_owned(), partition: led.id };
        let mut all = lock(&self.partitions);
        match all.get(&key) {
            Some(known) if known.epoch == led.leader_epoch => {
                known.state().used = Instant::now();
                return Ok(known.clone());
            }
            Some(known) if known.epoch > led.leader_epoch => return Err(ResponseError::NotLeaderOrFollower),
            _ => {}
        }

        let partition =
            Arc::new(SharePartition::new(key.clone(), led.leader_epoch, led.log()?, self.metrics.clone()));
        all.insert(key, partition.clone());
        tokio::spawn(task::run(self.clone(), partition.clone()));
        Ok(partition)
    }

    /// Opens those of these share-partitions that this broker leads.
    fn open_led(self: &Arc<Self>, keys: &[ShareKey]) {
        for key in keys {
            _ = self.led(key.partition).and_then(|led| self.open(&key.group, &led));
        }
    }

    /// Renews the leases when a member begins to read these partitions. The group may have been empty, and its offsets reset.
    pub fn revalidate(&self, group: &str, ids: &[TopicIdPartition]) {
        let all = lock(&self.partitions);
        let open = ids.iter().filter_map(|id| all.get(&ShareKey { group: group.to_owned(), partition: *id }));
        for partition in open {
            partition.renew_lease();
        }
    }

    fn remove(&self, partition: &Arc<SharePartition>) {
        let mut all = lock(&self.partitions);
        if all.get(&partition.key).is_some_and(|known| Arc::ptr_eq(known, partition)) {
            all.remove(&partition.key);
        }
    }

    fn led(&self, id: TopicIdPartition) -> Result<LedPartition<'_>, ResponseError> {
        let image = self.metadata.image();
        let topic = image.topic_by_id(id.topic_id).ok_or(ResponseError::UnknownTopicId)?;
        LedPartition::find(self.broker_id, &*self.logs, topic, id.partition)
    }

    /// Ends a member's session, and releases its records.
    pub fn close(&self, key: &SessionKey) {
        self.sessions().close(key);
        self.release(key);
    }

    fn release(&self, SessionKey { group, member }: &SessionKey) {
        let config = ShareConfig::of(&self.metadata.image(), group);
        let all = lock(&self.partitions);
        let of_group = all.range(ShareKey::first_of(group)..).take_while(|(key, _)| key.group == *group);
        for (_, partition) in of_group {
            partition.change(&config, |window| window.release(&config, |owner, _| owner == member));
        }
    }

    /// Ends the sessions of a connection.
    pub fn disconnected(&self, connection: u64) {
        let closed = self.sessions().disconnect(connection);
        for key in &closed {
            self.release(key);
        }
    }

    /// Answers a request of another broker.
    pub async fn answer(
        self: &Arc<Self>,
        request: ShareRequest,
    ) -> Result<Vec<StateResponse>, ControllerError> {
        match request {
            ShareRequest::State(partition, requests) => self
                .store
                .call_own(partition, requests)
                .await
                .map_err(|e| ControllerError::new(e, e.to_string())),
            ShareRequest::Open(keys) => {
                self.open_led(&keys);
                Ok(Vec::new())
            }
            ShareRequest::DeadLetters(id, batch) => {
                dead_letters::append(self, id, batch.0).await.map(|()| Vec::new())
            }
        }
    }
}
