//! One group, as its coordinator describes it for the status page.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::monitoring::GroupReport;

/// The number of rows on one page of a group's or a topic's partitions.
pub const PAGE_ROWS: usize = 100;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub enum GroupResponse {
    Found(Box<GroupDetails>),
    Unknown,
    /// The broker is not its coordinator, or is still loading.
    NotLoaded,
}

/// A group's members and partitions, those with the greatest lag first. What is unknown is null.
#[derive(Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GroupDetails {
    pub summary: GroupReport,
    /// `classic`, `consumer`, `share` or `streams`.
    pub group_type: String,
    pub coordinator: i32,
    /// Null if there has been none since this broker became the coordinator.
    pub last_rebalance: Option<Rebalance>,
    /// The first 500.
    pub members: Vec<MemberLag>,
    /// One page of a hundred.
    pub partitions: Vec<GroupPartition>,
    pub partition_count: usize,
}

#[derive(Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Rebalance {
    pub age_ms: i64,
    pub cause: String,
}

#[derive(Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MemberName {
    pub id: String,
    pub instance_id: Option<String>,
    pub client_id: String,
    pub host: String,
}

#[derive(Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MemberLag {
    pub member: MemberName,
    pub partitions: usize,
    pub lag_records: Option<i64>,
    /// The records in its partitions without a committed offset.
    pub uncommitted_records: Option<i64>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GroupPartition {
    pub topic: String,
    pub partition: i32,
    pub committed_offset: Option<i64>,
    pub high_watermark: Option<i64>,
    pub lag_records: Option<i64>,
    /// The age of the oldest unread record.
    pub lag_ms: Option<i64>,
    /// All its records, if the group has no committed offset. The group may have skipped them or not.
    pub uncommitted_records: Option<i64>,
    /// The first of the members that consume it.
    pub member: Option<MemberName>,
    /// More than one only in a share group.
    pub member_count: usize,
}
