//! Encodes the response to a Produce request.

use bytes::{BufMut, BytesMut};
use chronik_core::metadata::MetadataImage;
use chronik_protocol::ids::TopicId;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::produce_request::TopicProduceData;
use kafka_protocol::messages::produce_response::{
    LeaderIdAndEpoch, NodeEndpoint, PartitionProduceResponse, ProduceResponse, TopicProduceResponse,
};

use super::super::lengths::{put_array_length, put_string};
use super::{BY_ID, Outcome};
use crate::api::leader_hint::{current_leader, endpoints};
use crate::api::{Frame, FrameError, RequestHead, Responder};

/// From this version on, responses have the log start offset.
const LOG_START_FROM: i16 = 5;
/// From this version on, responses have error messages (KIP-467).
const MESSAGES_FROM: i16 = 8;
/// From this version on, lengths are compact, and structures have tagged fields (KIP-482).
const FLEXIBLE_FROM: i16 = 9;
/// From this version on, responses name the current leader (KIP-951).
const HINTS_FROM: i16 = 10;

/// Encodes the response. `outcomes` has one element for each partition of `topics`, in order.
pub fn encode(
    responder: &Responder,
    listener: &str,
    topics: Vec<TopicProduceData>,
    outcomes: Vec<Outcome>,
) -> Result<Frame, FrameError> {
    let head = &responder.head;
    if let Some(frame) = all_accepted(head, &topics, &outcomes) {
        return Ok(frame);
    }
    let (mut response, image) = (build(head.version, topics, outcomes), responder.broker.metadata.image());
    report_missing_replicas(&mut response, &image);
    if head.version >= HINTS_FROM {
        add_leader_hints(&mut response, &image, listener);
    }
    head.frame(&response)
}

/// The usual response, written directly: building and encoding its structures takes a sixth of the instructions of a small request.
/// `None` if a batch was rejected.
fn all_accepted(head: &RequestHead, topics: &[TopicProduceData], outcomes: &[Outcome]) -> Option<Frame> {
    let (version, is_flexible) = (head.version, head.version >= FLEXIBLE_FROM);
    let no_tags: &[u8] = if is_flexible { &[0] } else { &[] };
    // An empty list of record errors, a null message, and no tags.
    let no_errors: &[u8] = match version {
        FLEXIBLE_FROM.. => &[1, 0, 0],
        MESSAGES_FROM => &[0, 0, 0, 0, 0xff, 0xff],
        _ => &[],
    };
    let names: usize = topics.iter().map(|topic| topic.name.len()).sum();
    let mut out = BytesMut::with_capacity(20 + names + 24 * topics.len() + 36 * outcomes.len());
    out.put_i32(0);
    out.put_i32(head.correlation_id);
    out.put_slice(no_tags);
    put_array_length(&mut out, topics.len(), is_flexible)?;
    let mut outcomes = outcomes.iter();
    for topic in topics {
        if version >= BY_ID {
            out.put_slice(topic.topic_id.as_bytes());
        } else {
            put_string(&mut out, &topic.name, is_flexible)?;
        }
        put_array_length(&mut out, topic.partition_data.len(), is_flexible)?;
        for partition in &topic.partition_data {
            let accepted = outcomes.next()?.as_ref().ok()?;
            out.put_i32(partition.index);
            out.put_i16(0);
            out.put_i64(accepted.base_offset);
            out.put_i64(accepted.append_time_ms);
            if version >= LOG_START_FROM {
                out.put_i64(accepted.log_start);
            }
            out.put_slice(no_errors);
        }
        out.put_slice(no_tags);
    }
    // The throttle time.
    out.put_i32(0);
    out.put_slice(no_tags);
    let size = i32::try_from(out.len() - 4).ok()?;
    out[..4].copy_from_slice(&size.to_be_bytes());
    Some(Frame { pieces: vec![out.freeze()] })
}

fn build(version: i16, topics: Vec<TopicProduceData>, outcomes: Vec<Outcome>) -> ProduceResponse {
    let mut outcomes = outcomes.into_iter();
    let responses = topics.into_iter().map(|data| {
        let partitions = data.partition_data.iter().zip(&mut outcomes).map(|(partition, outcome)| {
            let response = PartitionProduceResponse::default().with_index(partition.index);
            match outcome {
                Ok(accepted) => response
                    .with_base_offset(accepted.base_offset)
                    .with_log_append_time_ms(accepted.append_time_ms)
                    .with_log_start_offset(accepted.log_start),
                Err(rejected) => rejected.fill(response),
            }
        });
        let topic = TopicProduceResponse::default().with_partition_responses(partitions.collect());
        if version >= BY_ID { topic.with_topic_id(data.topic_id) } else { topic.with_name(data.name) }
    });
    ProduceResponse::default().with_responses(responses.collect())
}

/// Reports a timeout as NOT_ENOUGH_REPLICAS_AFTER_APPEND if the partition is below `min.insync.replicas`.
pub(super) fn report_missing_replicas(response: &mut ProduceResponse, image: &MetadataImage) {
    for data in &mut response.responses {
        let late = |p: &&mut PartitionProduceResponse| p.error_code == ResponseError::RequestTimedOut.code();
        for late in data.partition_responses.iter_mut().filter(late) {
            let topic = image.topic(&data.name).or_else(|| image.topic_by_id(TopicId(data.topic_id)));
            let partition = topic.and_then(|topic| Some((topic, topic.partition(late.index)?)));
            if partition.is_some_and(|(topic, p)| p.isr.len() < topic.min_in_sync(p)) {
                late.error_code = ResponseError::NotEnoughReplicasAfterAppend.code();
            }
        }
    }
}

/// Names the current leaders of the partitions that this broker does not lead.
fn add_leader_hints(response: &mut ProduceResponse, image: &MetadataImage, listener: &str) {
    let not_leader = ResponseError::NotLeaderOrFollower;
    let mut leaders = Vec::new();
    for data in &mut response.responses {
        for partition in data.partition_responses.iter_mut().filter(|p| p.error_code == not_leader.code()) {
            let topic = image.topic(&data.name).or_else(|| image.topic_by_id(TopicId(data.topic_id)));
            let Some(leader) = current_leader(topic.map(|t| &**t), partition.index, not_leader) else {
                continue;
            };
            partition.current_leader =
                LeaderIdAndEpoch::default().with_leader_id(leader.0.into()).with_leader_epoch(leader.1);
            leaders.push(leader);
        }
    }
    if leaders.is_empty() {
        return;
    }
    let endpoints = endpoints(image, listener, leaders.into_iter()).into_iter().map(|endpoint| {
        NodeEndpoint::default()
            .with_node_id(endpoint.node_id.into())
            .with_host(endpoint.host)
            .with_port(endpoint.port)
            .with_rack(endpoint.rack)
    });
    response.node_endpoints = endpoints.collect();
}

#[cfg(test)]
mod tests {
    use chronik_storage::partition::{Accepted, Acknowledge};
    use kafka_protocol::messages::TopicName;
    use kafka_protocol::messages::produce_request::PartitionProduceData;

    use super::*;
    use crate::api::text;

    #[test]
    fn the_usual_response_has_the_bytes_that_the_library_writes() {
        let topic = |(name, partitions): &(&str, i32)| {
            let partitions =
                (0..*partitions).map(|index| PartitionProduceData::default().with_index(index * 7));
            let topic = TopicProduceData::default().with_partition_data(partitions.collect());
            topic.with_name(TopicName(text(*name))).with_topic_id(uuid::Uuid::new_v4())
        };
        let outcome = |n| {
            let acknowledge = Acknowledge::Now;
            Ok(Accepted {
                base_offset: n << 33,
                append_time_ms: n - 1,
                log_start: n,
                acknowledge,
                queued: true,
                original_crc: None,
            })
        };
        let long = "n".repeat(249);
        for shape in [&[][..], &[("t", 1)], &[(&long, 126), ("empty", 0), ("u", 127), ("v", 20_000)]] {
            let topics: Vec<_> = shape.iter().map(topic).collect();
            let outcomes =
                || (0..shape.iter().map(|(_, n)| i64::from(*n)).sum()).map(outcome).collect::<Vec<_>>();
            for version in 3..=super::super::API.max {
                let head = RequestHead { api_key: 0, version, correlation_id: -5, client_id: None };
                let expected = head.frame(&build(version, topics.clone(), outcomes())).unwrap();
                assert_eq!(
                    all_accepted(&head, &topics, &outcomes()).unwrap().pieces,
                    expected.pieces,
                    "{version}"
                );
            }
        }
    }
}
