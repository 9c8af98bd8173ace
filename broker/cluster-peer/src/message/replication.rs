//! What followers and leaders send each other.

use bytes::Bytes;
use chronik_base_protocol::ids::{BrokerEpoch, TopicIdPartition, Uuid};
use chronik_logic_data::replication::Fetcher;
use chronik_logic_data::replication::{Answer, Fetch};
use serde::{Deserialize, Serialize};

use crate::frame::DecodeError;

/// A follower's request to the leader of some partitions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicateRequest {
    /// A random number. The leader remembers what was asked in it, until the follower begins another one.
    pub session: Uuid,
    /// The number of the request in its session, from 0 on. The answers come in the same order.
    pub number: u64,
    /// The follower's incarnation.
    pub broker_epoch: BrokerEpoch,
    /// The replica fetcher that sends the request. Each has its own sessions.
    #[serde(default, skip_serializing_if = "Fetcher::is_only_one")]
    pub fetcher: Fetcher,
    /// Partitions of which the leader shall send the records, from here on.
    pub fetches: Vec<(TopicIdPartition, Fetch)>,
    /// The partitions in which the follower has flushed more since its last request.
    pub flushed: Vec<(TopicIdPartition, Fetch)>,
    /// Partitions of which the leader shall send nothing more.
    pub dropped: Vec<TopicIdPartition>,
    /// Whether the leader may send records now. False while the follower has too many unflushed records, or is ahead of
    /// its disk. The leader then sends only a few records of quiet topics.
    pub has_room: bool,
    /// The follower's window, if it is not the smallest one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes_max: Option<usize>,
}

impl ReplicateRequest {
    /// Whether it only waits for records.
    pub fn is_empty(&self) -> bool {
        self.fetches.is_empty() && self.flushed.is_empty() && self.dropped.is_empty()
    }
}

/// A request of a follower that is behind, for records of several partitions of one leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatchUpRequest {
    /// The follower's incarnation.
    pub broker_epoch: BrokerEpoch,
    pub fetches: Vec<(TopicIdPartition, Fetch)>,
    /// The follower's window, if it is not the smallest one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes_max: Option<usize>,
}

/// The leader's response to a [`ReplicateRequest`] or a [`CatchUpRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicateResponse {
    /// By partition, with the number of the request that asked for its records.
    pub answers: Vec<(TopicIdPartition, u64, Answer)>,
    /// How many bytes of records each answer has. They are sent after the JSON.
    pub(crate) sizes: Vec<usize>,
}

impl ReplicateResponse {
    pub fn new(answers: Vec<(TopicIdPartition, u64, Answer)>) -> ReplicateResponse {
        let sizes = answers.iter().map(|(_, _, answer)| answer.record_bytes()).collect();
        ReplicateResponse { answers, sizes }
    }

    /// The size of the records of all answers.
    pub fn record_bytes(&self) -> usize {
        self.sizes.iter().sum()
    }

    /// The records of all answers.
    pub fn attached(&self) -> impl Iterator<Item = &Bytes> {
        self.answers.iter().filter_map(|(_, _, answer)| answer.found.bytes())
    }

    /// Puts the records into the answers that they were sent with.
    ///
    /// # Errors
    /// When their size is not as announced.
    pub fn attach(&mut self, mut bytes: Bytes) -> Result<(), DecodeError> {
        if self.sizes.len() != self.answers.len()
            || self.sizes.iter().copied().try_fold(0, usize::checked_add) != Some(bytes.len())
        {
            return Err(DecodeError::RecordBytes(bytes.len()));
        }
        for ((_, _, answer), size) in self.answers.iter_mut().zip(&self.sizes) {
            answer.found.attach(bytes.split_to(*size));
        }
        Ok(())
    }
}
