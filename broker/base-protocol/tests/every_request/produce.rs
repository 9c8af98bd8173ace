//! Compares the parser of Produce requests with the guard and the decoder.

use bytes::Bytes;
use chronik_base_protocol::ids::TopicId;
use chronik_base_protocol::wire::guard::{Limits, ProducedBatch, TopicRef, check_body, parse_produce};
use kafka_protocol::messages::ProduceRequest;
use kafka_protocol::protocol::Decodable;

/// Panics unless the parser has the guard's error, or else its cost and the decoder's values. Returns whether the body
/// is accepted.
pub fn compare(version: i16, body: &[u8], limits: &Limits) -> bool {
    let mut batches = Vec::new();
    let parsed = parse_produce(version, body, limits, &mut |batch| batches.push(batch));
    assert_eq!(
        parsed.map(|parsed| parsed.cost),
        check_body(0, version, body, limits),
        "v{version}: {body:02x?}"
    );
    let Ok(parsed) = parsed else { return false };

    let decoded = ProduceRequest::decode(&mut Bytes::copy_from_slice(body), version).unwrap();
    assert_eq!(parsed.transactional_id, decoded.transactional_id.as_ref().map(|id| id.as_str()));
    assert_eq!((parsed.acks, parsed.timeout_ms), (decoded.acks, decoded.timeout_ms));

    let mut expected = Vec::new();
    for data in &decoded.topic_data {
        let topic =
            if version >= 13 { TopicRef::Id(TopicId(data.topic_id)) } else { TopicRef::Name(&data.name) };
        for data in &data.partition_data {
            let records = data.records.as_deref().unwrap_or_default();
            expected.push(ProducedBatch { topic, partition: data.index, records });
        }
    }
    assert_eq!(batches, expected, "v{version}: {body:02x?}");
    true
}
