//! The sources of a repair, other replicas or the tier.

use std::ops::Range;
use std::{fmt, io};

use chronik_base_protocol::ids::{BrokerId, Offset, TopicIdPartition};
use chronik_base_protocol::record_batch::BatchError;
use chronik_logic_data::blob::Blob;
use chronik_logic_data::replication::{RepairAnswer, RepairRequest};
use tokio::runtime::Handle;

use crate::partition::{Partition, ReadError};

/// The replicas on other brokers.
pub trait Replicas: Send + Sync {
    /// The replicas that can be asked for a partition's records, the best first.
    fn others(&self, partition: TopicIdPartition) -> Vec<OtherReplica>;

    /// Sends a request to the replica on `broker`. Blocks.
    ///
    /// # Errors
    /// The reason why there is no answer.
    fn read(
        &self,
        broker: BrokerId,
        request: RepairRequest,
    ) -> Result<RepairAnswer, Box<dyn std::error::Error + Send + Sync>>;
}

/// A replica on another broker.
#[derive(Clone, Copy, Debug)]
pub struct OtherReplica {
    pub broker: BrokerId,
    pub is_in_sync: bool,
    /// Whether its broker runs, as far as the metadata knows.
    pub is_running: bool,
}

/// Where intact records may be.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Source {
    Replica(OtherReplica),
    Tier,
}

impl Source {
    /// All sources for a partition, the best first.
    pub fn all(partition: &Partition) -> Vec<Source> {
        let others = partition
            .disk
            .repairs
            .replicas
            .get()
            .into_iter()
            .flat_map(|replicas| replicas.others(partition.id));
        others.map(Source::Replica).chain(partition.tier().map(|_| Source::Tier)).collect()
    }

    pub fn is_in_sync(self) -> bool {
        matches!(self, Source::Replica(OtherReplica { is_in_sync: true, .. }))
    }

    /// Blocks, on a thread of the runtime.
    pub fn read(self, partition: &Partition, request: RepairRequest) -> io::Result<RepairAnswer> {
        if let (Source::Replica(other), Some(replicas)) = (self, partition.disk.repairs.replicas.get()) {
            return replicas.read(other.broker, request).map_err(io::Error::other);
        }
        // As a task, the read ends with the runtime, whose timers it uses.
        let partition = partition.arc();
        let task =
            tokio::spawn(async move { partition.tiered_reader().read_uploaded(request.offsets).await });
        let read = Handle::current().block_on(task)?;
        Ok(RepairAnswer { batches: Blob(read.map_err(io::Error::other)?), cleaned_to: (0, 0), log: None })
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Source::Replica(other) => write!(f, "broker {}", other.broker),
            Source::Tier => f.write_str("the tier"),
        }
    }
}

/// Why a replica does not send the records for a repair.
#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    #[error("its replica is damaged or incomplete, too")]
    Damaged,
    #[error("its log is being truncated")]
    Truncating,
    #[error("it can serve only offsets from {} up to, but not including, {}", .0.start, .0.end)]
    OutOfRange(Range<Offset>),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Batch(#[from] BatchError),
}
