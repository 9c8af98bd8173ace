//! What brokers ask each other about transactions: the leader of a partition asks the coordinator of a transactional id, and
//! a coordinator asks the leaders of partitions.

use chronik_base_protocol::ids::{LeaderEpoch, TopicId, Uuid};
use chronik_logic_coordinators::txn::Producer;
use chronik_logic_data::log::{EndMarker, NotAborted, Transactor};
use chronik_logic_data::metadata::MetadataImage;
use serde::{Deserialize, Serialize};

/// The requests of many transactions, which travel together.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransactionBatch {
    /// A new session begins after each failure, when nobody knows which requests and answers were lost.
    pub session: Uuid,
    /// Whether the session begins with this batch.
    pub is_first: bool,
    /// The requests, with the numbers that their answers will have.
    pub requests: Vec<(u64, TransactionRequest)>,
}

/// The answers that are ready, by the numbers of their requests.
pub type TransactionAnswers = Vec<(u64, TransactionAnswer)>;

/// Partitions by the name of their topic.
pub type Partitions = Vec<(String, i32)>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransactionRequest {
    /// To the coordinator: are these partitions in the producer's transaction? With `add` they are from now on. The same as
    /// Kafka's AddPartitionsToTxn between brokers.
    Include { transactional_id: String, producer: Producer, partitions: Partitions, add: bool },
    /// To the leader of a partition: ends the transaction there. The same as Kafka's WriteTxnMarkers. A request that was held up
    /// until there is another leader must not end a later transaction, so it has the epoch in which the partition is led.
    End {
        marker: EndMarker,
        /// Whether each transaction of this producer has its own epoch (KIP-890).
        #[serde(rename = "own_epoch")]
        has_own_epoch: bool,
        topic: String,
        partition: i32,
        leader_epoch: LeaderEpoch,
    },
    /// `Include`, as it is sent to another broker. A coordinator that still knows a deleted topic of the same name would send
    /// the marker there, or none at all, and the transaction would stay open in the new one.
    IncludeById { transactional_id: String, producer: Producer, partitions: Vec<(TopicId, i32)>, add: bool },
    /// `End`, as it is sent to another broker. A broker that still leads a deleted topic of the same name must not take the marker.
    EndById {
        marker: EndMarker,
        /// Whether each transaction of this producer has its own epoch (KIP-890).
        #[serde(rename = "own_epoch")]
        has_own_epoch: bool,
        topic: TopicId,
        partition: i32,
        leader_epoch: LeaderEpoch,
    },
}

impl TransactionRequest {
    /// How many partitions it is about.
    pub fn partitions(&self) -> usize {
        match self {
            TransactionRequest::Include { partitions, .. } => partitions.len(),
            TransactionRequest::IncludeById { partitions, .. } => partitions.len(),
            TransactionRequest::End { .. } | TransactionRequest::EndById { .. } => 1,
        }
    }

    /// The same request with the ids of its topics.
    pub fn by_id(self, image: &MetadataImage) -> TransactionRequest {
        // No broker knows the id that stands for a topic which was deleted just now.
        let id_of = |name: &str| image.topic(name).map_or(TopicId(Uuid::nil()), |topic| topic.id);
        match self {
            TransactionRequest::Include { transactional_id, producer, partitions, add } => {
                let partitions = partitions.iter().map(|(topic, index)| (id_of(topic), *index)).collect();
                TransactionRequest::IncludeById { transactional_id, producer, partitions, add }
            }
            TransactionRequest::End { marker, has_own_epoch, topic, partition, leader_epoch } => {
                TransactionRequest::EndById {
                    marker,
                    has_own_epoch,
                    topic: id_of(&topic),
                    partition,
                    leader_epoch,
                }
            }
            by_id => by_id,
        }
    }
}

/// The answer to the request of the same name. Errors are Kafka's codes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransactionAnswer {
    /// For each partition, in the order of the request.
    Include(Result<Vec<bool>, i16>),
    /// Success if the marker is committed.
    End(Result<(), i16>),
}

/// Asks a broker's coordinator about transactions whose markers a partition may have lost.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inquiry {
    pub topic: String,
    pub partition: i32,
    pub producers: Vec<Transactor>,
    /// The partitions of `__transaction_state` to ask. Any may have a producer, since only its transactional id tells which.
    pub shards: Vec<i32>,
}

/// The answer to an [`Inquiry`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct InquiryAnswer {
    /// The producers that a shard has. With `None`, a transaction may have been aborted.
    pub known: Vec<(Transactor, Option<NotAborted>)>,
    /// The shards that have not answered.
    pub silent: Vec<i32>,
}
