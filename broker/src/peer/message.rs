//! The requests that brokers send each other, and the answers.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use chronik_core::controller::{
    BrokerAnswer, BrokerRequest, ControllerError, Heartbeat, HeartbeatAnswer, Join, Quorum,
};
use chronik_core::group::lag::Unread;
use chronik_core::ids::TopicIdPartition;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::Purpose;
use crate::api::relay::Relayed;
use crate::monitoring::lag;
use crate::monitoring::report::BrokerReport;
use crate::quorum::{NodeId, QuorumRequest, QuorumResponse};
use crate::replication::{Answers, CatchUp, Question};
use crate::storage::repair::{RepairAnswer, RepairRequest};
use crate::txn::batches;

/// A request to another broker.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum PeerRequest {
    /// Asks only whether the broker is there.
    Ping,
    /// For a member of the metadata quorum.
    Quorum { to: NodeId, request: Box<QuorumRequest> },
    /// For the active controller.
    Controller(BrokerRequest),
    /// A broker that belongs to no cluster yet wants to join that of the broker which it asks.
    Join(Join),
    /// Asks the active controller which voters have all committed records.
    Voters,
    /// A client's request, for the active controller.
    Relay(Box<Relayed>),
    /// For the active controller.
    Heartbeat(Heartbeat),
    /// From a follower to the leader of partitions.
    Replicate(Question),
    /// A follower that is behind asks for records.
    CatchUp(CatchUp),
    /// For coordinators of transactional ids, and leaders of partitions.
    Transactions(batches::Batch),
    /// Asks for the sizes of the broker's replicas. From feature level 3 on.
    Sizes(Vec<TopicIdPartition>),
    /// A damaged replica asks for records. From feature level 3 on.
    Repair(RepairRequest),
    /// A group coordinator asks a leader what follows committed offsets. From feature level 6 on.
    Unread(Vec<lag::Question>),
    /// Asks for the broker's part of the status page. From feature level 6 on.
    Report,
    /// Asks for a part of a metadata snapshot that contains the entry `index`. Sent at any feature level, on a connection of its
    /// own, which an older version closes: the broker that asks could not start otherwise.
    Snapshot { index: u64, offset: usize },
}

/// The answer to a [`PeerRequest`].
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub enum PeerResponse {
    /// There is nothing to tell.
    Done,
    Quorum(QuorumResponse),
    /// The controller's answer, and the offset of the metadata at which it is true.
    Controller(Result<(BrokerAnswer, u64), ControllerError>),
    Voters(Quorum),
    Heartbeat(Result<HeartbeatAnswer, ControllerError>),
    Transactions(batches::Answers),
    Replicated(Answers),
    /// In bytes, in the order of the request.
    Sizes(Vec<u64>),
    Repair(RepairAnswer),
    /// In the order of the request.
    Unread(Vec<Option<Unread>>),
    Report(Box<BrokerReport>),
    Snapshot(Blob),
    /// The response for the client, and the offset of the metadata at which it is true.
    Relayed {
        response: Blob,
        offset: u64,
    },
}

impl PeerRequest {
    /// The connection that it belongs on.
    pub fn purpose(&self) -> Purpose {
        match self {
            // Snapshots are large.
            PeerRequest::Quorum { request, .. } if matches!(**request, QuorumRequest::Snapshot { .. }) => {
                Purpose::Control
            }
            PeerRequest::Snapshot { .. } => Purpose::Single,
            PeerRequest::Quorum { .. } => Purpose::Quorum,
            PeerRequest::Heartbeat(_) => Purpose::Heartbeat,
            PeerRequest::Replicate(_) => Purpose::Replication,
            PeerRequest::CatchUp(_) | PeerRequest::Repair(_) => Purpose::CatchUp,
            PeerRequest::Transactions(_) | PeerRequest::Relay(_) | PeerRequest::Sizes(_) => Purpose::Clients,
            PeerRequest::Unread(_) | PeerRequest::Report => Purpose::Clients,
            PeerRequest::Ping | PeerRequest::Voters | PeerRequest::Controller(_) | PeerRequest::Join(_) => {
                Purpose::Control
            }
        }
    }
}

/// Bytes within a message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Blob(pub Bytes);

impl Serialize for Blob {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for Blob {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Blob, D::Error> {
        let text = <std::borrow::Cow<'de, str>>::deserialize(deserializer)?;
        STANDARD.decode(text.as_bytes()).map(|bytes| Blob(bytes.into())).map_err(de::Error::custom)
    }
}
