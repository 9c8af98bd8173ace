//! Parses Produce responses, of which the generator needs only a few fields.

use std::fmt;

/// The result of a Produce request with one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProduceResult {
    /// The correlation id of the request.
    pub correlation: i32,
    /// Kafka's error code, or 0.
    pub code: i16,
    /// The offset of the first record.
    pub base_offset: i64,
}

/// An invalid response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Unreadable(&'static str);

impl fmt::Display for Unreadable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "invalid Produce response: {}", self.0)
    }
}

impl std::error::Error for Unreadable {}

/// Parses the response to a Produce request of `version` (one of [`super::frame::VERSIONS`]) with one partition. `frame` is
/// the response without its length.
///
/// The fields after the base offset are not needed and not parsed.
///
/// # Errors
/// [`Unreadable`] when the response is incomplete or not for a single partition.
pub fn read(frame: &[u8], version: i16) -> Result<ProduceResult, Unreadable> {
    let mut rest = frame;
    let correlation = i32::from_be_bytes(take(&mut rest)?);
    let tags = uvarint(&mut rest)?;
    for _ in 0..tags {
        uvarint(&mut rest)?;
        let length = uvarint(&mut rest)?;
        skip(&mut rest, length as usize)?;
    }

    // The length of a compact array or string is stored plus one.
    if uvarint(&mut rest)? != 2 {
        return Err(Unreadable("it does not contain exactly one topic"));
    }
    // The topic's id, or its name.
    if version >= 13 {
        skip(&mut rest, 16)?;
    } else {
        let name = uvarint(&mut rest)?.saturating_sub(1);
        skip(&mut rest, name as usize)?;
    }

    if uvarint(&mut rest)? != 2 {
        return Err(Unreadable("it does not contain exactly one partition"));
    }
    skip(&mut rest, 4)?; // the partition's index
    let code = i16::from_be_bytes(take(&mut rest)?);
    let base_offset = i64::from_be_bytes(take(&mut rest)?);
    Ok(ProduceResult { correlation, code, base_offset })
}

fn take<const N: usize>(rest: &mut &[u8]) -> Result<[u8; N], Unreadable> {
    let (taken, after) = rest.split_first_chunk().ok_or(Unreadable("it is incomplete"))?;
    *rest = after;
    Ok(*taken)
}

fn skip(rest: &mut &[u8], bytes: usize) -> Result<(), Unreadable> {
    *rest = rest.get(bytes..).ok_or(Unreadable("it is incomplete"))?;
    Ok(())
}

fn uvarint(rest: &mut &[u8]) -> Result<u32, Unreadable> {
    let mut value = 0;
    for shift in (0..35).step_by(7) {
        let [byte] = take(rest)?;
        value |= u32::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok(value);
        }
    }
    Err(Unreadable("it contains a number of more than five bytes"))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::{Bytes, BytesMut};
    use kafka_protocol::messages::produce_response::{PartitionProduceResponse, TopicProduceResponse};
    use kafka_protocol::messages::{ProduceResponse, ResponseHeader, TopicName};
    use kafka_protocol::protocol::{Encodable, HeaderVersion, StrBytes};
    use proptest::prelude::*;
    use uuid::Uuid;

    use super::super::frame::VERSIONS;
    use super::*;

    fn encoded(version: i16, code: i16) -> Bytes {
        let partition = PartitionProduceResponse::default()
            .with_index(2)
            .with_error_code(code)
            .with_base_offset(1 << 40)
            .with_error_message((code != 0).then(|| StrBytes::from_static_str("because")));
        let mut topic = TopicProduceResponse::default().with_partition_responses(vec![partition]);
        topic = match version {
            13 => topic.with_topic_id(Uuid::from_u128(77)),
            _ => topic.with_name(TopicName(StrBytes::from_static_str("events"))),
        };
        let body = ProduceResponse::default().with_responses(vec![topic]);
        let header = ResponseHeader::default()
            .with_correlation_id(-5)
            .with_unknown_tagged_fields(BTreeMap::from([(9, Bytes::from_static(b"tag"))]));
        let mut out = BytesMut::new();
        header.encode(&mut out, ProduceResponse::header_version(version)).unwrap();
        body.encode(&mut out, version).unwrap();
        out.freeze()
    }

    #[test]
    fn every_version_is_parsed() {
        for version in VERSIONS {
            for code in [0, 56] {
                let answer = read(&encoded(version, code), version).unwrap();
                assert_eq!(answer, ProduceResult { correlation: -5, code, base_offset: 1 << 40 });
            }
        }
    }

    #[test]
    fn incomplete_responses_are_invalid() {
        for version in VERSIONS {
            let whole = encoded(version, 0);
            // After the base offset, there are two times eight bytes, two lists, tagged fields, and the throttle time.
            let needed = whole.len() - (8 + 8 + 1 + 1 + 1) - 1 - 4 - 1;
            assert!(read(&whole[..needed], version).is_ok());
            for cut in 0..needed {
                assert!(read(&whole[..cut], version).is_err(), "version {version} cut at {cut}");
            }
        }
    }

    proptest! {
        #[test]
        fn no_response_panics(data in proptest::collection::vec(any::<u8>(), 0..80), version in 9i16..=13) {
            let _ = read(&data, version);
        }
    }
}
