//! Requests between brokers for cluster links.

use std::collections::BTreeMap;

use chronik_base_protocol::ids::{LeaderEpoch, Offset, TopicIdPartition};
use chronik_logic_coordinators::group::GroupPartitions;
use chronik_logic_data::link::LinkSpec;
use chronik_logic_data::link::status::Lag;
use chronik_logic_data::metadata::link::Link;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum LinkRequest {
    /// Whether the broker can read the link's properties, and reach its source.
    Check(Box<LinkSpec>),
    /// Answered once the broker has the metadata up to `offset`.
    Progress { link: String, offset: u64 },
    /// For the coordinator of these groups. The offset -1 deletes a copied one.
    CopyOffsets(Vec<GroupOffsets>),
    /// Which offsets the broker's coordinators have from this link.
    ListCopied(String),
    /// Where the records from this link end in promoted partitions.
    CopiedEnds(String),
    /// Like `CopyOffsets`, for the start offsets of share groups.
    CopyShareOffsets(Vec<GroupOffsets>),
    /// Like `ListCopied`, for share groups.
    ListCopiedShares(String),
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub enum LinkResponse {
    /// The id of the source, or why it is unknown.
    Checked(Result<String, String>),
    Progress(Vec<PartitionProgress>, Option<Box<ControllerReport>>),
    /// Kafka's error codes, in the order of the request.
    Copied(Vec<i16>),
    /// `None` if a coordinator cannot answer.
    Listed(Option<GroupPartitions>),
    CopiedEnds(Vec<(TopicIdPartition, Offset)>),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupOffsets {
    pub group: String,
    pub offsets: Vec<GroupOffset>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupOffset {
    pub topic: String,
    pub partition: i32,
    pub offset: Offset,
    pub metadata: String,
}

/// A copied partition, as its leader sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionProgress {
    pub id: TopicIdPartition,
    pub leader_epoch: LeaderEpoch,
    /// Release 0.3.0 does not send it.
    #[serde(default)]
    pub start: Offset,
    pub high_watermark: Offset,
    /// How far the last stable offset is below the high watermark. Release 0.3.0 does not send it.
    #[serde(default)]
    pub unstable_records: Offset,
    pub end: Offset,
    pub open_transactions: usize,
    /// The source's log is known to continue this one.
    pub is_verified: bool,
    pub lag: Lag,
    pub problem: Option<String>,
}

/// The problems that the active controller found when it last looked at a source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControllerReport {
    /// The link as it was at that time.
    pub link: Link,
    pub problems: Vec<String>,
    pub topic_problems: BTreeMap<String, String>,
    pub notes: Vec<String>,
    pub waiting_for: Vec<String>,
}
