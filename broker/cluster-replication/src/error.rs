//! Why a request between a follower and its leader fails.

use chronik_cluster_peer::PeerError;
use chronik_store_disk::partition::repair::source::SourceError;
use thiserror::Error;

#[derive(Debug, Error)]
pub enum ReplicationError {
    #[error(transparent)]
    Peer(#[from] PeerError),
    #[error("this broker is not registered")]
    NotRegistered,
    #[error("this broker is stopping")]
    Stopping,
    /// The follower has to begin a new session.
    #[error("the leader does not know this replication session")]
    UnknownSession,
    #[error("the broker has no replica of the partition")]
    NoReplica,
    #[error(transparent)]
    Source(#[from] SourceError),
}
