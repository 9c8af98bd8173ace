//! Encodes Fetch responses without copying the records.
//!
//! The layout is that of `FetchResponse.json`. A test compares it with the generated encoder in all versions.

use bytes::{BufMut, Bytes, BytesMut};
use chronik_base_protocol::ids::BrokerId;
use chronik_logic_data::log::AbortedTransaction;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::TopicName;

use super::super::lengths::{put_array_length, put_string, put_varint};
use crate::api::leader_hint::Endpoint;
use crate::api::{Frame, FrameError, RequestHead};
use crate::broker::fetch_sessions::TopicKey;

/// The tag and the size with which these tagged fields of a partition begin.
const DIVERGING_EPOCH_FIELD: [u8; 2] = [0, 13];
const CURRENT_LEADER_FIELD: [u8; 2] = [1, 9];

/// One partition of a response.
#[derive(Clone, Debug)]
pub struct PartitionResponse {
    pub index: i32,
    pub error_code: i16,
    pub high_watermark: i64,
    pub last_stable: i64,
    pub log_start: i64,
    /// Epoch and end offset at which the client's log diverges from this one (from version 12 on).
    pub diverging: Option<(i32, i64)>,
    /// The current leader and its epoch, for a client with old metadata (from version 12 on).
    pub current_leader: Option<(i32, i32)>,
    /// For `read_committed`: the aborted transactions, whose records the consumer skips.
    pub aborted: Option<Vec<AbortedTransaction>>,
    /// The follower from which the consumer should read instead (from version 11 on, KIP-392).
    pub preferred_read_replica: Option<BrokerId>,
    pub records: Vec<Bytes>,
}

impl PartitionResponse {
    pub fn rejected(index: i32, error: ResponseError) -> PartitionResponse {
        let response = PartitionResponse {
            index,
            error_code: error.code(),
            high_watermark: -1,
            last_stable: -1,
            log_start: -1,
            diverging: None,
            current_leader: None,
            aborted: None,
            preferred_read_replica: None,
            records: Vec::new(),
        };
        // For unknown partitions, Kafka returns an empty list instead of null.
        PartitionResponse { aborted: response.is_unknown().then(Vec::new), ..response }
    }

    /// Whether the partition or topic does not exist, or is hidden from the client.
    pub fn is_unknown(&self) -> bool {
        let unknown = [
            ResponseError::UnknownTopicOrPartition,
            ResponseError::UnknownTopicId,
            ResponseError::TopicAuthorizationFailed,
        ];
        unknown.iter().any(|error| error.code() == self.error_code)
    }
}

/// A whole response.
#[derive(Clone, Debug, Default)]
pub struct FetchResponseBody {
    pub error_code: i16,
    pub session_id: i32,
    /// Partitions by topic. A topic may be listed more than once.
    pub topics: Vec<(TopicKey, Vec<PartitionResponse>)>,
    /// The addresses of the current leaders (from version 16 on).
    pub endpoints: Vec<Endpoint>,
}

impl FetchResponseBody {
    /// A response with only a top-level error.
    pub fn failed(error: ResponseError) -> FetchResponseBody {
        FetchResponseBody { error_code: error.code(), ..FetchResponseBody::default() }
    }
}

struct Writer {
    buffer: BytesMut,
    flexible: bool,
    /// Buffers to insert into the frame, with their positions in `buffer`.
    splices: Vec<(usize, Vec<Bytes>)>,
}

impl Writer {
    fn varint(&mut self, value: u32) {
        put_varint(&mut self.buffer, value);
    }

    fn array(&mut self, length: usize) -> Result<(), FrameError> {
        put_array_length(&mut self.buffer, length, self.flexible).ok_or(FrameError::TooLarge(length))
    }

    fn null_array(&mut self) {
        if self.flexible { self.buffer.put_u8(0) } else { self.buffer.put_i32(-1) }
    }

    fn string(&mut self, value: &str) -> Result<(), FrameError> {
        put_string(&mut self.buffer, value, self.flexible).ok_or(FrameError::TooLarge(value.len()))
    }

    fn no_tags(&mut self) {
        if self.flexible {
            self.buffer.put_u8(0);
        }
    }
}

/// Encodes a response with the correlation id and version (4 to 18) of the request.
pub fn encode(response: FetchResponseBody, head: &RequestHead) -> Result<Frame, FrameError> {
    let version = head.version;
    let partitions: usize = response.topics.iter().map(|(_, p)| p.len()).sum();
    let aborted = response.topics.iter().flat_map(|(_, p)| p).filter_map(|p| p.aborted.as_ref());
    let aborted: usize = aborted.map(Vec::len).sum();
    let buffer = BytesMut::with_capacity(64 + response.topics.len() * 32 + partitions * 64 + aborted * 17);
    let mut out = Writer { buffer, flexible: version >= 12, splices: Vec::new() };

    out.buffer.put_i32(0); // The size, filled in at the end.
    out.buffer.put_i32(head.correlation_id);
    out.no_tags();
    out.buffer.put_i32(0); // Throttle time.
    if version >= 7 {
        out.buffer.put_i16(response.error_code);
        out.buffer.put_i32(response.session_id);
    }

    out.array(response.topics.len())?;
    for (key, partitions) in response.topics {
        match key {
            TopicKey::Name(TopicName(name)) => out.string(&name)?,
            TopicKey::Id(id) => out.buffer.put_slice(id.as_bytes()),
        }
        out.array(partitions.len())?;
        for p in partitions {
            partition(&mut out, p, version)?;
        }
        out.no_tags();
    }

    if version >= 16 && !response.endpoints.is_empty() {
        endpoints(&mut out, &response.endpoints)?;
    } else {
        out.no_tags();
    }
    finish(out)
}

/// Writes one partition of a response, with the fields that `version` has.
fn partition(out: &mut Writer, partition: PartitionResponse, version: i16) -> Result<(), FrameError> {
    out.buffer.put_i32(partition.index);
    out.buffer.put_i16(partition.error_code);
    out.buffer.put_i64(partition.high_watermark);
    out.buffer.put_i64(partition.last_stable);
    if version >= 5 {
        out.buffer.put_i64(partition.log_start);
    }

    match &partition.aborted {
        Some(aborted) => {
            out.array(aborted.len())?;
            for transaction in aborted {
                out.buffer.put_i64(transaction.producer_id.0);
                out.buffer.put_i64(transaction.first_offset);
                out.no_tags();
            }
        }
        None => out.null_array(),
    }
    if version >= 11 {
        // -1 means that the consumer is not sent to another replica.
        out.buffer.put_i32(partition.preferred_read_replica.map_or(-1, |id| id.0));
    }

    // The length of the records in bytes, encoded like that of an array. It is never null, which librdkafka rejects.
    out.array(partition.records.iter().map(Bytes::len).sum())?;
    // The records are not copied: `finish` inserts their buffers at this position.
    out.splices.push((out.buffer.len(), partition.records));

    if out.flexible {
        // Flexible versions end each structure with its optional, tagged fields: first their number, then the fields.
        let tag_count =
            u8::from(partition.diverging.is_some()) + u8::from(partition.current_leader.is_some());
        out.buffer.put_u8(tag_count);
        if let Some((epoch, end_offset)) = partition.diverging {
            out.buffer.put_slice(&DIVERGING_EPOCH_FIELD);
            out.buffer.put_i32(epoch);
            out.buffer.put_i64(end_offset);
            out.no_tags();
        }
        if let Some((leader, epoch)) = partition.current_leader {
            out.buffer.put_slice(&CURRENT_LEADER_FIELD);
            out.buffer.put_i32(leader);
            out.buffer.put_i32(epoch);
            out.no_tags();
        }
    }
    Ok(())
}

fn endpoints(out: &mut Writer, endpoints: &[Endpoint]) -> Result<(), FrameError> {
    let mut tag = Writer { buffer: BytesMut::new(), flexible: true, splices: Vec::new() };
    tag.array(endpoints.len())?;
    for endpoint in endpoints {
        tag.buffer.put_i32(endpoint.node_id);
        tag.string(&endpoint.host)?;
        tag.buffer.put_i32(endpoint.port);
        match &endpoint.rack {
            Some(rack) => tag.string(rack)?,
            None => tag.buffer.put_u8(0),
        }
        tag.no_tags();
    }
    out.buffer.put_slice(&[1, 0]); // One tag, number 0.
    out.varint(u32::try_from(tag.buffer.len()).map_err(|_| FrameError::TooLarge(tag.buffer.len()))?);
    out.buffer.put_slice(&tag.buffer);
    Ok(())
}

/// Fills in the size, and inserts the records between the parts of the frame.
fn finish(mut out: Writer) -> Result<Frame, FrameError> {
    let spliced: usize = out.splices.iter().flat_map(|(_, pieces)| pieces).map(Bytes::len).sum();
    let size = out.buffer.len() - 4 + spliced;
    let prefix = i32::try_from(size).map_err(|_| FrameError::TooLarge(size))?;
    if let Some(place) = out.buffer.first_chunk_mut() {
        *place = prefix.to_be_bytes();
    }

    let mut rest = out.buffer.freeze();
    let mut pieces = Vec::new();
    let mut taken = 0;
    for (at, records) in out.splices {
        if records.iter().any(|r| !r.is_empty()) {
            pieces.push(rest.split_to(at - taken));
            taken = at;
            pieces.extend(records.into_iter().filter(|r| !r.is_empty()));
        }
    }
    pieces.push(rest);
    Ok(Frame { pieces })
}

#[cfg(test)]
mod tests {
    use chronik_base_protocol::ids::{BrokerId as Replica, ProducerId};
    use kafka_protocol::messages::fetch_response::{
        AbortedTransaction as WireAborted, EpochEndOffset, FetchableTopicResponse, LeaderIdAndEpoch,
        NodeEndpoint, PartitionData,
    };
    use kafka_protocol::messages::{BrokerId, FetchResponse};
    use uuid::Uuid;

    use super::*;
    use crate::api::text;

    fn aborted(transaction: &AbortedTransaction) -> WireAborted {
        WireAborted::default()
            .with_producer_id(transaction.producer_id.0.into())
            .with_first_offset(transaction.first_offset)
    }

    fn generated(response: &FetchResponseBody, version: i16) -> Bytes {
        let partition = |p: &PartitionResponse| {
            let mut data = PartitionData::default()
                .with_partition_index(p.index)
                .with_error_code(p.error_code)
                .with_high_watermark(p.high_watermark)
                .with_last_stable_offset(p.last_stable)
                .with_log_start_offset(p.log_start)
                .with_aborted_transactions(p.aborted.as_ref().map(|all| all.iter().map(aborted).collect()))
                .with_preferred_read_replica(BrokerId(p.preferred_read_replica.map_or(-1, |id| id.0)))
                .with_records(Some(p.records.concat().into()));
            if let Some((epoch, end)) = p.diverging {
                data.diverging_epoch = EpochEndOffset::default().with_epoch(epoch).with_end_offset(end);
            }
            if let Some((leader, epoch)) = p.current_leader {
                data.current_leader =
                    LeaderIdAndEpoch::default().with_leader_id(BrokerId(leader)).with_leader_epoch(epoch);
            }
            data
        };
        let topic = |(key, partitions): &(TopicKey, Vec<PartitionResponse>)| {
            let topic =
                FetchableTopicResponse::default().with_partitions(partitions.iter().map(partition).collect());
            match key {
                TopicKey::Name(name) => topic.with_topic(name.clone()),
                TopicKey::Id(id) => topic.with_topic_id(*id),
            }
        };
        let endpoint = |e: &Endpoint| {
            NodeEndpoint::default()
                .with_node_id(BrokerId(e.node_id))
                .with_host(e.host.clone())
                .with_port(e.port)
                .with_rack(e.rack.clone())
        };
        let response = FetchResponse::default()
            .with_error_code(response.error_code)
            .with_session_id(response.session_id)
            .with_responses(response.topics.iter().map(topic).collect())
            .with_node_endpoints(response.endpoints.iter().map(endpoint).collect());
        head(version).frame(&response).unwrap().pieces.concat().into()
    }

    fn head(version: i16) -> RequestHead {
        RequestHead { api_key: 1, version, correlation_id: 99, client_id: None }
    }

    fn transaction(producer: i64, first_offset: i64) -> AbortedTransaction {
        AbortedTransaction {
            producer_id: ProducerId(producer),
            first_offset,
            last_offset: first_offset + 9,
            last_stable_offset: first_offset + 10,
        }
    }

    #[test]
    fn equals_the_generated_encoding_in_all_versions() {
        for version in 4..=18 {
            let plain = PartitionResponse {
                index: 0,
                error_code: 0,
                high_watermark: 1 << 40,
                last_stable: 77,
                log_start: if version >= 5 { 5 } else { -1 },
                diverging: None,
                current_leader: None,
                aborted: Some(vec![transaction(7, 40), transaction(1 << 33, 3)]),
                preferred_read_replica: (version >= 11).then_some(Replica(3)),
                records: vec![Bytes::from_static(b"one"), Bytes::new(), Bytes::from(vec![7; 300])],
            };
            let empty = PartitionResponse { index: 1, records: vec![], aborted: None, ..plain.clone() };
            let mut strange = PartitionResponse { index: 2, error_code: 6, ..empty.clone() };
            if version >= 12 {
                strange.diverging = Some((3, 1000));
                strange.current_leader = Some((2, 9));
            }
            let key = |n: u8| match version {
                13.. => TopicKey::Id(Uuid::from_bytes([n; 16])),
                _ => TopicKey::Name(TopicName(text("t".repeat(usize::from(n) * 100)))),
            };
            let rack = |rack: Option<&str>| Endpoint {
                node_id: 2,
                host: text("host-2.example"),
                port: 9092,
                rack: rack.map(text),
            };
            let response = FetchResponseBody {
                error_code: if version >= 7 { 71 } else { 0 },
                session_id: if version >= 7 { 12345 } else { 0 },
                topics: vec![(key(1), vec![plain.clone(), empty]), (key(2), vec![strange, plain])],
                endpoints: if version >= 16 { vec![rack(None), rack(Some("r"))] } else { vec![] },
            };
            for response in [response, FetchResponseBody::default()] {
                let frame = encode(response.clone(), &head(version)).unwrap();
                assert_eq!(frame.pieces.concat(), generated(&response, version), "version {version}");
                assert_eq!(frame.len(), frame.pieces.concat().len());
            }
        }
    }

    #[test]
    fn records_are_not_copied() {
        let records = Bytes::from(vec![1; 5000]);
        let partition = PartitionResponse {
            index: 0,
            error_code: 0,
            high_watermark: 1,
            last_stable: 1,
            log_start: 0,
            diverging: None,
            current_leader: None,
            aborted: Some(vec![]),
            preferred_read_replica: None,
            records: vec![records.clone()],
        };
        let topics = vec![(TopicKey::Name(TopicName(text("a"))), vec![partition])];
        let frame = encode(FetchResponseBody { topics, ..FetchResponseBody::default() }, &head(12)).unwrap();
        assert!(frame.pieces.iter().any(|piece| piece.as_ptr() == records.as_ptr()));
        assert_eq!(frame.pieces.len(), 3);
    }
}
