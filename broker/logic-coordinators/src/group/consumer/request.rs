//! Validation of ConsumerGroupHeartbeat requests, and helpers for responses.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::consumer_group_heartbeat_response::{Assignment, TopicPartitions};
use kafka_protocol::messages::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse};
use kafka_protocol::protocol::StrBytes;

use super::super::GroupConfig;
use super::super::epochs::{LEAVE_EPOCH, check_not_blank, invalid};
use super::super::record::{self, PartitionEpochs};
use super::{Refusal, STATIC_LEAVE_EPOCH};

/// Members choose their own ids from this version on.
const CLIENT_MEMBER_ID: i16 = 1;

/// Kafka's `throwIfConsumerGroupHeartbeatRequestIsInvalid`, plus a check that all strings fit into records.
pub(super) fn check(
    config: &GroupConfig,
    request: &ConsumerGroupHeartbeatRequest,
    version: i16,
) -> Result<(), Refusal> {
    let epoch = request.member_epoch;
    if version >= CLIENT_MEMBER_ID || epoch > 0 || epoch == LEAVE_EPOCH {
        check_not_blank(Some(&request.member_id), "MemberId")?;
    }
    check_not_blank(Some(&request.group_id.0), "GroupId")?;
    check_not_blank(request.instance_id.as_ref(), "InstanceId")?;
    check_not_blank(request.rack_id.as_ref(), "RackId")?;
    check_fields_for_epoch(request)?;

    if let Some(assignor) = &request.server_assignor {
        let supported: Vec<_> = config.consumer_assignors.iter().map(|assignor| assignor.name()).collect();
        if !supported.contains(&assignor.as_str()) {
            let message = format!(
                "ServerAssignor {assignor} is not supported. Supported assignors: {}.",
                supported.join(", ")
            );
            return Err(Refusal::new(ResponseError::UnsupportedAssignor, message));
        }
    }

    if is_writable(request) { Ok(()) } else { Err(invalid("The request has a string that is too long.")) }
}

/// A member that joins, or leaves as a static one, has to send more than others.
fn check_fields_for_epoch(request: &ConsumerGroupHeartbeatRequest) -> Result<(), Refusal> {
    let why = match request.member_epoch {
        0 if request.rebalance_timeout_ms == -1 => "RebalanceTimeoutMs must be provided in first request.",
        0 if request.topic_partitions.as_ref().is_none_or(|partitions| !partitions.is_empty()) => {
            "TopicPartitions must be empty when (re-)joining."
        }
        0 if request.subscribed_topic_names.is_none() && request.subscribed_topic_regex.is_none() => {
            "Either SubscribedTopicNames or SubscribedTopicRegex must be non-null when (re-)joining."
        }
        STATIC_LEAVE_EPOCH if request.instance_id.is_none() => "InstanceId can't be null.",
        ..STATIC_LEAVE_EPOCH => "MemberEpoch is invalid.",
        _ => return Ok(()),
    };
    Err(invalid(why))
}

fn is_writable(request: &ConsumerGroupHeartbeatRequest) -> bool {
    let optional = [&request.instance_id, &request.rack_id, &request.subscribed_topic_regex];
    let names = request.subscribed_topic_names.iter().flatten();
    record::writable(&request.group_id)
        && record::writable(&request.member_id)
        && optional.into_iter().flatten().all(|text| record::writable(text))
        && names.into_iter().all(|name| record::writable(name))
}

/// Whether the request has all fields. The member then expects its complete assignment.
pub(super) fn is_full(request: &ConsumerGroupHeartbeatRequest) -> bool {
    request.rebalance_timeout_ms != -1
        && (request.subscribed_topic_names.is_some() || request.subscribed_topic_regex.is_some())
        && request.topic_partitions.is_some()
}

pub(super) fn assignment(partitions: &PartitionEpochs) -> Assignment {
    let topics = partitions.iter().map(|(topic, partitions)| {
        TopicPartitions::default()
            .with_topic_id(topic.0)
            .with_partitions(partitions.keys().copied().collect())
    });
    Assignment::default().with_topic_partitions(topics.collect())
}

impl Refusal {
    pub(super) fn answer(self) -> ConsumerGroupHeartbeatResponse {
        ConsumerGroupHeartbeatResponse::default()
            .with_error_code(self.error.code())
            .with_error_message(Some(StrBytes::from_string(self.message)))
    }
}
