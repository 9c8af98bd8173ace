//! Encodes the response to a Produce request.
//!
//! The usual one, without errors, is written directly: building and encoding its structures would take a sixth of the
//! instructions of a small request. Errors are added to this draft afterwards.

use bytes::{Buf, BufMut, Bytes};
use chronik_base_protocol::ids::TopicId;
use chronik_base_protocol::wire::frame::SIZE_LEN;
use chronik_base_protocol::wire::guard::{ProducedBatch, TopicRef};
use chronik_logic_data::metadata::MetadataImage;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::ResponseHeader;
use kafka_protocol::messages::produce_response::{
    LeaderIdAndEpoch, NodeEndpoint, PartitionProduceResponse, ProduceResponse,
};
use kafka_protocol::protocol::{Decodable, HeaderVersion};

use super::super::lengths::{put_array_length, put_string};
use super::Outcome;
use super::request::by_topic;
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

/// Encodes the response as if no batch had an error. `outcomes` has one element for each batch. `None` if it is too
/// large for a frame.
pub fn draft(head: &RequestHead, batches: &[ProducedBatch<'_>], outcomes: &[Outcome]) -> Option<Bytes> {
    let version = head.version;
    let is_flexible = head.version >= FLEXIBLE_FROM;
    // Flexible versions end each structure with the number of its tagged fields. Older versions have nothing there.
    let no_tags: &[u8] = if is_flexible { &[0] } else { &[] };
    // An empty list of record errors, a null message, and no tags.
    let no_errors: &[u8] = match version {
        FLEXIBLE_FROM.. => &[1, 0, 0],
        MESSAGES_FROM => &[0, 0, 0, 0, 0xff, 0xff],
        _ => &[],
    };

    let mut out: Vec<u8> = Vec::with_capacity(128 + 36 * batches.len());
    out.put_i32(0); // The size.
    out.put_i32(head.correlation_id);
    out.put_slice(no_tags);

    let mut outcomes = outcomes.iter();
    put_array_length(&mut out, by_topic(batches).count(), is_flexible)?;
    for batches in by_topic(batches) {
        match batches[0].topic {
            TopicRef::Id(id) => out.put_slice(id.0.as_bytes()),
            TopicRef::Name(name) => put_string(&mut out, name, is_flexible)?,
        }
        put_array_length(&mut out, batches.len(), is_flexible)?;
        for (batch, outcome) in batches.iter().zip(&mut outcomes) {
            let (base_offset, append_time_ms, log_start) = match outcome {
                Ok(accepted) => (accepted.base_offset, accepted.append_time_ms, accepted.log_start),
                // The protocol has -1 for an offset or a time that is not known.
                Err(_) => (-1, -1, -1),
            };
            out.put_i32(batch.partition);
            out.put_i16(0); // The error code.
            out.put_i64(base_offset);
            out.put_i64(append_time_ms);
            if version >= LOG_START_FROM {
                out.put_i64(log_start);
            }
            out.put_slice(no_errors);
        }
        out.put_slice(no_tags);
    }

    out.put_i32(0); // The throttle time.
    out.put_slice(no_tags);
    let size = i32::try_from(out.len() - SIZE_LEN).ok()?;
    out[..SIZE_LEN].copy_from_slice(&size.to_be_bytes());
    Some(out.into())
}

/// Returns the draft, with the errors of `outcomes` if there are any.
pub fn finish(
    draft: Bytes,
    outcomes: &[Outcome],
    responder: &Responder,
    listener: &str,
) -> Result<Frame, FrameError> {
    if outcomes.iter().all(Result::is_ok) {
        return Ok(Frame { pieces: vec![draft] });
    }

    let head = &responder.head;
    let image = responder.broker.metadata.image();
    let mut response =
        with_errors(draft, head.version, outcomes).map_err(|e| FrameError::Encode(e.to_string()))?;
    report_missing_replicas(&mut response, &image);
    if head.version >= HINTS_FROM {
        add_leader_hints(&mut response, &image, listener);
    }
    head.frame(&response)
}

fn with_errors(mut draft: Bytes, version: i16, outcomes: &[Outcome]) -> anyhow::Result<ProduceResponse> {
    draft.advance(SIZE_LEN);
    ResponseHeader::decode(&mut draft, ProduceResponse::header_version(version))?;
    let mut response = ProduceResponse::decode(&mut draft, version)?;

    let partitions = response.responses.iter_mut().flat_map(|topic| &mut topic.partition_responses);
    for (partition, outcome) in partitions.zip(outcomes) {
        if let Err(rejected) = outcome {
            *partition = rejected.clone().fill(std::mem::take(partition));
        }
    }
    Ok(response)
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
    use chronik_store_disk::partition::{Accepted, Acknowledge};
    use kafka_protocol::messages::TopicName;
    use kafka_protocol::messages::produce_response::TopicProduceResponse;

    use super::super::{API, Rejection};
    use super::*;
    use crate::api::text;

    fn accepted(n: i64) -> Outcome {
        let acknowledge = Acknowledge::Now;
        Ok(Accepted {
            base_offset: n << 33,
            append_time_ms: n - 1,
            log_start: n,
            acknowledge,
            queued: true,
            original_crc: None,
        })
    }

    fn of_library(batches: &[ProducedBatch<'_>], outcomes: &[Outcome]) -> ProduceResponse {
        let mut outcomes = outcomes.iter();
        let responses = by_topic(batches).map(|batches| {
            let partitions = batches.iter().zip(&mut outcomes).map(|(batch, outcome)| {
                let response = PartitionProduceResponse::default().with_index(batch.partition);
                match outcome {
                    Ok(accepted) => response
                        .with_base_offset(accepted.base_offset)
                        .with_log_append_time_ms(accepted.append_time_ms)
                        .with_log_start_offset(accepted.log_start),
                    Err(rejected) => rejected.clone().fill(response),
                }
            });
            let response = TopicProduceResponse::default().with_partition_responses(partitions.collect());
            match batches[0].topic {
                TopicRef::Id(id) => response.with_topic_id(id.0),
                TopicRef::Name(name) => response.with_name(TopicName(text(name))),
            }
        });
        ProduceResponse::default().with_responses(responses.collect())
    }

    #[test]
    fn responses_have_the_bytes_that_the_library_writes() {
        let long = "n".repeat(249);
        for shape in [&[][..], &[("t", 1)], &[(&long, 126), ("u", 127), ("v", 17_000)]] {
            for version in 3..=API.max {
                let mut batches = Vec::new();
                for (name, partitions) in shape {
                    let topic = if version >= 13 {
                        TopicRef::Id(TopicId(uuid::Uuid::new_v4()))
                    } else {
                        TopicRef::Name(name)
                    };
                    batches.extend((0..*partitions).map(|index| ProducedBatch {
                        topic,
                        partition: index * 7,
                        records: &[],
                    }));
                }
                let head = RequestHead { api_key: 0, version, correlation_id: -5, client_id: None };
                let encode = |response: ProduceResponse| head.frame(&response).unwrap().pieces.concat();

                let mut outcomes: Vec<Outcome> = (0..batches.len() as i64).map(accepted).collect();
                let draft = draft(&head, &batches, &outcomes).unwrap();
                assert!(draft == encode(of_library(&batches, &outcomes)), "{version}");

                for outcome in outcomes.iter_mut().step_by(100) {
                    *outcome = Err(Rejection::of_request(ResponseError::RequestTimedOut, "late"));
                }
                let finished = with_errors(draft, version, &outcomes).unwrap();
                assert!(encode(finished) == encode(of_library(&batches, &outcomes)), "{version}");
            }
        }
    }
}
