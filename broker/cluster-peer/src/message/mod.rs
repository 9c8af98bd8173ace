//! The requests that brokers send each other, and the answers.

pub mod balance;
pub mod group_details;
pub mod link;
pub mod monitoring;
pub mod quorum;
pub mod raft;
pub mod replication;
pub mod share;
pub mod transactions;

use std::net::SocketAddr;

use chronik_base_protocol::ids::{LeaderEpoch, TopicIdPartition};
use chronik_logic_controller::{
    BrokerAnswer, BrokerRequest, ControllerError, Heartbeat, HeartbeatAnswer, Join, LogReport, Quorum,
};
use chronik_logic_coordinators::group::lag::Unread;
use chronik_logic_coordinators::share::state::StateResponse;
use chronik_logic_data::blob::Blob;
use chronik_logic_data::replication::{RepairAnswer, RepairRequest};
use chronik_logic_data::security::acl::Standing;
use serde::{Deserialize, Serialize};

use self::balance::{BalanceRequest, BalanceResponse};
use self::group_details::GroupResponse;
use self::link::{LinkRequest, LinkResponse};
use self::monitoring::{BrokerReport, Filter, UnreadRequest, UploadLag};
use self::quorum::{QuorumRequest, QuorumResponse};
use self::raft::NodeId;
use self::replication::{CatchUpRequest, ReplicateRequest, ReplicateResponse};
use self::share::ShareRequest;
use self::transactions::{Inquiry, InquiryAnswer, TransactionAnswers, TransactionBatch};
use super::{Channel, Part, Purpose};

/// A request with the number that its answer will have.
#[derive(Debug, Serialize, Deserialize)]
pub struct Numbered<T> {
    pub id: u64,
    pub body: T,
}

/// A request to another broker.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum PeerRequest {
    /// Checks only whether the broker answers.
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
    Replicate(ReplicateRequest),
    /// A follower that is behind asks for records.
    CatchUp(CatchUpRequest),
    /// For coordinators of transactional ids, and leaders of partitions.
    Transactions(TransactionBatch),
    /// For coordinators of transactional ids, after an unclean election or an accepted loss.
    Inquiry(Inquiry),
    /// Asks for a partition's leader epoch in the broker's metadata.
    LeaderEpoch(TopicIdPartition),
    /// Asks for the sizes of the broker's replicas.
    Sizes(Vec<TopicIdPartition>),
    /// A damaged replica asks for records.
    Repair(RepairRequest),
    /// Asks for the logs of partitions that have no leader in these epochs.
    LogReports(Vec<(TopicIdPartition, LeaderEpoch)>),
    /// A group coordinator asks a leader about the records after committed offsets, for the consumer lag.
    Unread(Vec<UnreadRequest>),
    /// Asks for the broker's part of the status page.
    Report,
    /// Like `Report`, with only some topics and groups.
    FilteredReport(Filter),
    /// Asks a group's coordinator for one page of its details.
    Group { id: String, page: usize },
    /// Asks how far the broker's uploads lag, once it has the metadata up to `offset`.
    UploadLag {
        offset: u64,
        /// Always true. Without it, 0.3.0 would not answer for each topic.
        by_topic: bool,
        /// The sender is stopping, and waits for all uploads.
        #[serde(default)]
        flush: bool,
    },
    /// For cluster links.
    Link(LinkRequest),
    /// For share groups.
    Share(ShareRequest),
    /// For balancing.
    Balance(BalanceRequest),
    /// Asks for a part of a metadata snapshot that contains the entry `index`. Sent on a connection of its own.
    Snapshot { index: u64, offset: usize },
}

/// The answer to a [`PeerRequest`].
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub enum PeerResponse {
    /// Success, without a result.
    Done,
    Quorum(QuorumResponse),
    /// The controller's answer, and the offset of the metadata at which it is true.
    Controller(Result<(BrokerAnswer, u64), ControllerError>),
    Voters(Quorum),
    Heartbeat(Result<HeartbeatAnswer, ControllerError>),
    Transactions(TransactionAnswers),
    Inquiry(InquiryAnswer),
    /// `None` if the partition is unknown, or the broker has not caught up with the metadata since its start.
    LeaderEpoch(Option<LeaderEpoch>),
    Replicated(ReplicateResponse),
    /// In bytes, in the order of the request.
    Sizes(Vec<u64>),
    Repair(RepairAnswer),
    /// In the order of the request.
    LogReports(Vec<Option<LogReport>>),
    /// In the order of the request.
    Unread(Vec<Option<Unread>>),
    Report(Box<BrokerReport>),
    Group(GroupResponse),
    /// `None` if it is unknown.
    UploadLag(Option<UploadLag>),
    Link(LinkResponse),
    /// In the order of the requests for the state; empty for dead letters.
    Share(Result<Vec<StateResponse>, ControllerError>),
    Balance(Result<BalanceResponse, ControllerError>),
    Snapshot(Blob),
    /// The response for the client, and the offset of the metadata at which it is true.
    Relayed {
        response: Blob,
        offset: u64,
    },
}

impl PeerRequest {
    /// The part of the broker that answers it; `None` if there is nothing to answer.
    pub(super) fn part(&self) -> Option<Part> {
        use PeerRequest::*;
        match self {
            Ping => None,
            Quorum { .. } | Controller(_) | Join(_) | Snapshot { .. } | Voters | LeaderEpoch(_) => {
                Some(Part::Metadata)
            }
            Heartbeat(_) => Some(Part::Controller),
            Replicate(_) | CatchUp(_) | Repair(_) | LogReports(_) => Some(Part::Replication),
            Transactions(_)
            | Inquiry(_)
            | Sizes(_)
            | Unread(_)
            | Report
            | FilteredReport(_)
            | Group { .. }
            | UploadLag { .. }
            | Link(_)
            | Share(_)
            | Balance(_)
            | Relay(_) => Some(Part::Broker),
        }
    }

    /// The connection that it belongs on.
    pub fn channel(&self) -> Channel {
        match self {
            PeerRequest::Replicate(request) => {
                Channel { purpose: self.purpose(), fetcher: request.fetcher.index }
            }
            _ => self.purpose().into(),
        }
    }

    fn purpose(&self) -> Purpose {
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
            PeerRequest::Unread(_) | PeerRequest::Report | PeerRequest::LogReports(_) => Purpose::Clients,
            PeerRequest::UploadLag { .. } | PeerRequest::Link(_) | PeerRequest::Share(_) => Purpose::Clients,
            PeerRequest::Balance(_) | PeerRequest::FilteredReport(_) => Purpose::Clients,
            PeerRequest::Group { .. } | PeerRequest::Inquiry(_) | PeerRequest::LeaderEpoch(_) => {
                Purpose::Clients
            }
            PeerRequest::Ping | PeerRequest::Voters | PeerRequest::Controller(_) | PeerRequest::Join(_) => {
                Purpose::Control
            }
        }
    }
}

/// A client's request, with what the controller must know of the client.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Relayed {
    pub api_key: i16,
    pub version: i16,
    pub correlation_id: i32,
    pub client_id: Option<String>,
    /// The address of the client, and the listener that it is connected to.
    pub client: SocketAddr,
    pub listener: String,
    /// Who the client is, and how its broker's authorizer judges it.
    pub user: Option<String>,
    pub standing: Option<Standing>,
    pub body: Blob,
}
