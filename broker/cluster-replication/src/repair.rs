//! Carries the requests of repairs between brokers.

use std::error::Error;
use std::sync::{Arc, Weak};

use chronik_base_protocol::ids::{BrokerId, TopicIdPartition};
use chronik_cluster_peer::{PeerError, PeerRequest, PeerResponse};
use chronik_logic_controller::is_active;
use chronik_logic_data::replication::{RepairAnswer, RepairRequest};
use chronik_store_disk::partition::repair::source::{OtherReplica, Replicas};
use tokio::runtime::Handle;

use super::Replication;
use super::error::ReplicationError;

/// Lets repairs ask the other brokers.
pub fn connect(replication: &Arc<Replication>) {
    let replicas = Remote { replication: Arc::downgrade(replication), workers: Handle::current() };
    replication.logs.set_repair_sources(Box::new(replicas));
}

struct Remote {
    replication: Weak<Replication>,
    workers: Handle,
}

impl Replicas for Remote {
    fn others(&self, id: TopicIdPartition) -> Vec<OtherReplica> {
        let Some(replication) = self.replication.upgrade() else { return Vec::new() };
        let image = replication.metadata.image();
        let Some(partition) = image.partition(id) else {
            return Vec::new();
        };
        let others = partition.replicas.iter().copied().filter(|id| *id != replication.logs.queues.me);
        let mut others: Vec<_> = others
            .map(|broker| OtherReplica {
                broker,
                is_in_sync: partition.isr.contains(&broker),
                is_running: is_active(&image, broker),
            })
            .collect();
        others.sort_by_key(|other| (!other.is_in_sync, other.broker != partition.leader));
        others
    }

    fn read(
        &self,
        broker: BrokerId,
        request: RepairRequest,
    ) -> Result<RepairAnswer, Box<dyn Error + Send + Sync>> {
        let peers = self.replication.upgrade().ok_or(ReplicationError::Stopping)?.peers.clone();
        // As a task, the call ends with the runtime, whose timers it uses.
        let call = self.workers.spawn(async move { peers.call(broker, PeerRequest::Repair(request)).await });
        match self.workers.block_on(call).map_err(|_| ReplicationError::Stopping)?? {
            PeerResponse::Repair(answer) => Ok(answer),
            _ => Err(PeerError::UnexpectedAnswer.into()),
        }
    }
}

impl Replication {
    /// Answers a broker whose replica is damaged.
    ///
    /// # Errors
    /// The reason why this broker does not have the records.
    pub(crate) async fn answer_repair(
        &self,
        request: RepairRequest,
    ) -> Result<RepairAnswer, ReplicationError> {
        let partition = self.logs.get(request.partition).ok_or(ReplicationError::NoReplica)?;
        Ok(chronik_store_disk::handle::read_for_repair(partition, request).await?)
    }
}
