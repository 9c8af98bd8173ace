//! The request guard: every request is checked here, without allocating, before it is decoded.
//!
//! The decoder trusts the sizes that it reads (it allocates an array for as many elements as the request claims, and
//! panics on a header under 4 bytes), and it runs before authentication. So the guard checks each request against a
//! table of message shapes, generated from Kafka's own schemas, and rejects whatever the decoder cannot read, or only
//! with an unreasonable amount of memory. What the guard accepts, the decoder can decode, and both use the same
//! bytes; `tests/guard_sweep.rs` and the fuzz target `guard` verify this.
//!
//! The guard is as lenient as Kafka: bytes after a body are ignored, any byte but 0 is `true`, tagged fields may come
//! in any order, and varints need not be minimal. It is stricter in four places, which no known client needs: a
//! string must be UTF-8 (Kafka replaces invalid bytes; the decoder rejects them), a null array has the count -1 and
//! no other negative one, a known tagged field must have the size that it claims, and a varint must fit into 32 bits.
//!
//! Clients check responses in the same way, with [`check_response`].

mod header;
mod produce;
#[rustfmt::skip]
mod response_shapes;
mod shape;
// Generated with one row per line.
#[rustfmt::skip]
mod shapes;
mod walk;

pub use header::{HeaderFacts, check_header};
pub use produce::{Produce, ProducedBatch, TopicRef, parse_produce};
pub use shape::{Field, Kind, Message, Struct, Tagged, Versions};
pub use shapes::REQUESTS;

/// The most elements in all arrays of a request, however much memory there is.
const ELEMENTS_MAX: usize = 1_000_000;

/// What a handler may allocate for an element: its call to a coordinator or a partition, and its part of the response.
const RESULT_BYTES: usize = 1 << 10;
/// The results of this many are not charged, so that usual requests count as small, and pass while large ones wait for memory.
const FREE_RESULTS: usize = 1 << 10;
/// Each resource of this request is charged for the settings in its response, except the first few.
const DESCRIBE_CONFIGS: i16 = 32;
const RESOURCE_BYTES: usize = 16 << 10;
const FREE_RESOURCES: usize = 64;
/// However little memory is set, a request may have this many elements.
const ELEMENTS_ALLOWED_MIN: usize = 1 << 16;

/// Enough for the metadata of a million partitions.
const RESPONSE_LIMITS: Limits = Limits { decoded_bytes_max: 256 << 20, elements_max: usize::MAX };

/// The limits for a request.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// The heap that decoding one request may take, in bytes, in addition to the request's own buffer.
    pub decoded_bytes_max: usize,
    /// In all arrays together.
    pub elements_max: usize,
}

impl Limits {
    /// The heap for decoding an accepted request, and for a result of each element.
    pub fn handled_bytes(&self, api_key: i16, cost: Cost) -> usize {
        let resources =
            if api_key == DESCRIBE_CONFIGS { cost.elements.saturating_sub(FREE_RESOURCES) } else { 0 };
        let of_settings = (resources * RESOURCE_BYTES).min(self.elements_max * RESULT_BYTES);
        cost.decoded_bytes + cost.elements.saturating_sub(FREE_RESULTS) * RESULT_BYTES + of_settings
    }

    /// Such that the results of one request fit into the memory for all requests.
    pub fn for_memory(bytes: usize) -> Limits {
        Limits {
            elements_max: (bytes / RESULT_BYTES).clamp(ELEMENTS_ALLOWED_MIN, ELEMENTS_MAX),
            ..Limits::default()
        }
    }
}

impl Default for Limits {
    /// 64 MiB, which is some 700,000 partitions in one request.
    fn default() -> Limits {
        Limits { decoded_bytes_max: 64 << 20, elements_max: ELEMENTS_MAX }
    }
}

/// The cost of an accepted request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cost {
    /// An upper bound for the heap that decoding takes, in bytes: the elements of arrays, and maps of unknown tagged
    /// fields. Strings and records do not count, because they share the request's buffer if the decoder gets
    /// [`bytes::Bytes`].
    pub decoded_bytes: usize,
    /// Where the body ends, in bytes. Like Kafka, we ignore what follows.
    pub body_bytes: usize,
    /// Of all arrays.
    pub elements: usize,
}

/// Why a request was rejected. The connection cannot be used after it, except that an unsupported version of
/// ApiVersions gets a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum GuardError {
    #[error("unknown API key {api_key}")]
    UnknownApi { api_key: i16 },
    #[error("{name} has no version {version}, only {first} to {last}")]
    UnsupportedVersion { name: &'static str, version: i16, first: i16, last: i16 },
    /// `at` counts bytes from the start of the header or of the body, whichever was checked.
    #[error("{field} at byte {at}: {flaw}")]
    Malformed { field: &'static str, at: usize, flaw: Flaw },
    #[error("{field} at byte {at}: decoding would take {decoded_bytes} bytes or more, over {max}")]
    TooMuchMemory { field: &'static str, at: usize, decoded_bytes: usize, max: usize },
    #[error(
        "{field} at byte {at}: the request has more than {max} elements; chronik.request.memory.bytes allows one for each KiB, up to {ELEMENTS_MAX}"
    )]
    TooManyElements { field: &'static str, at: usize, max: usize },
}

/// What is wrong with a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Flaw {
    #[error("needs {needs} bytes, but only {left} are left")]
    Truncated { needs: usize, left: usize },
    #[error("negative length {0}")]
    NegativeLength(i32),
    #[error("null, but the field is not nullable")]
    Null,
    #[error("not UTF-8")]
    NotUtf8,
    #[error("a varint of more than 32 bits")]
    VarintTooLong,
    #[error("{0} is neither 1 (a struct follows) nor -1 (null)")]
    StructMarker(i8),
    #[error("tag {0} is not valid in this version")]
    TagNotInVersion(u32),
    #[error("a tagged field of {actual} bytes claims {claimed}")]
    TagSize { claimed: usize, actual: usize },
}

/// The shape of a request, by its API key.
pub fn request(api_key: i16) -> Result<&'static Message, GuardError> {
    let row = usize::try_from(api_key).ok().and_then(|key| REQUESTS.get(key));
    row.copied().flatten().ok_or(GuardError::UnknownApi { api_key })
}

/// Checks the body of a request, which starts [`HeaderFacts::header_bytes`] into the frame.
///
/// Allocates nothing, and reads each byte once; record bytes are skipped.
///
/// # Errors
/// [`GuardError`] if the request must not be decoded.
pub fn check_body(api_key: i16, version: i16, body: &[u8], limits: &Limits) -> Result<Cost, GuardError> {
    walk::check(request(api_key)?, version, body, limits)
}

/// Checks the body of a response.
///
/// # Errors
/// [`GuardError`] if the response must not be decoded.
pub fn check_response(api_key: i16, version: i16, body: &[u8]) -> Result<Cost, GuardError> {
    let row = usize::try_from(api_key).ok().and_then(|key| response_shapes::RESPONSES.get(key));
    let response = row.copied().flatten().ok_or(GuardError::UnknownApi { api_key })?;
    walk::check(response, version, body, &RESPONSE_LIMITS)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn metadata_v0(body: &[u8]) -> Result<Cost, GuardError> {
        check_body(3, 0, body, &Limits::default())
    }

    fn flaw(result: Result<Cost, GuardError>) -> Flaw {
        match result {
            Err(GuardError::Malformed { flaw, .. }) => flaw,
            other => panic!("not malformed: {other:?}"),
        }
    }

    #[test]
    fn the_count_that_would_abort_the_process() {
        let refused = metadata_v0(&[0x7f, 0xff, 0xff, 0xff]).unwrap_err();
        assert_eq!(
            refused.to_string(),
            "Metadata.Topics at byte 0: needs 2147483647 bytes, but only 0 are left"
        );
    }

    #[test]
    fn responses_are_checked_in_old_and_flexible_versions() {
        use kafka_protocol::messages::FetchResponse;
        use kafka_protocol::messages::fetch_response::{FetchableTopicResponse, PartitionData};
        use kafka_protocol::protocol::Encodable;

        let partition = PartitionData::default().with_records(Some("records".into()));
        let topic = FetchableTopicResponse::default().with_partitions(vec![partition]);
        let response = FetchResponse::default().with_responses(vec![topic]);
        for version in 4..=13 {
            let mut body = Vec::new();
            response.encode(&mut body, version).unwrap();
            assert_eq!(check_response(1, version, &body).unwrap().body_bytes, body.len());
            assert!((0..body.len()).all(|cut| check_response(1, version, &body[..cut]).is_err()));
        }
        // A throttle time, then 2^32 - 2 brokers.
        assert!(check_response(3, 12, &[0, 0, 0, 0, 0xff, 0xff, 0xff, 0xff, 0x0f]).is_err());
    }

    #[test]
    fn bytes_after_the_body_are_ignored() {
        let cost = metadata_v0(&[0, 0, 0, 1, 0, 1, b't', 9, 9]).unwrap();
        assert_eq!(cost.body_bytes, 7);
        assert!(cost.decoded_bytes >= 64);
    }

    #[test]
    fn lengths() {
        assert_eq!(flaw(metadata_v0(&[0, 0])), Flaw::Truncated { needs: 4, left: 2 });
        assert_eq!(flaw(metadata_v0(&[0xff, 0xff, 0xff, 0xff])), Flaw::Null);
        assert_eq!(flaw(metadata_v0(&[0xff, 0xff, 0xff, 0xfe])), Flaw::NegativeLength(-2));
        assert_eq!(flaw(metadata_v0(&[0, 0, 0, 1, 0xff, 0xff])), Flaw::Null);
        assert_eq!(flaw(metadata_v0(&[0, 0, 0, 1, 0xff, 0xfe])), Flaw::NegativeLength(-2));
        assert_eq!(flaw(metadata_v0(&[0, 0, 0, 1, 0, 9, b't'])), Flaw::Truncated { needs: 9, left: 1 });
        assert_eq!(flaw(metadata_v0(&[0, 0, 0, 1, 0, 1, 0xff])), Flaw::NotUtf8);
    }

    /// Metadata v12: no topics, two booleans, then the tagged fields that are given.
    fn metadata_v12(tags: &[u8]) -> Result<Cost, GuardError> {
        let body = [&[1, 7, 0], tags].concat();
        check_body(3, 12, &body, &Limits::default())
    }

    #[test]
    fn tagged_fields() {
        assert_eq!(
            metadata_v12(&[0]).unwrap().decoded_bytes,
            metadata_v12(&[0x80, 0]).unwrap().decoded_bytes
        );
        // Out of order and twice, as Kafka 4.3.1 accepts them.
        let unknown = metadata_v12(&[3, 9, 1, b'a', 5, 0, 9, 1, b'b']).unwrap();
        assert_eq!(unknown.body_bytes, 12);
        assert!(unknown.decoded_bytes > metadata_v12(&[0]).unwrap().decoded_bytes + 400);
        assert_eq!(flaw(metadata_v12(&[1, 9, 2, 0])), Flaw::Truncated { needs: 2, left: 1 });
        assert_eq!(flaw(metadata_v12(&[0x80, 0x80, 0x80, 0x80, 0x80, 0])), Flaw::VarintTooLong);
        assert_eq!(flaw(metadata_v12(&[0x80, 0x80, 0x80, 0x80, 0x10])), Flaw::VarintTooLong);
        assert!(matches!(flaw(metadata_v12(&[0xff, 0xff, 0xff, 0xff, 0x0f])), Flaw::Truncated { .. }));
    }

    /// Fetch, flexible, without topics, then the tagged fields that are given.
    fn fetch(version: i16, tags: &[u8]) -> Result<Cost, GuardError> {
        let replica_id: &[u8] = if version < 15 { &[0; 4] } else { &[] };
        let body = [replica_id, &[0; 21], &[1, 1, 1], tags].concat();
        check_body(1, version, &body, &Limits::default())
    }

    #[test]
    fn known_tags_are_read_by_shape() {
        let state = [&[1, 1, 13][..], &[0; 12], &[0]].concat();
        fetch(17, &state).unwrap();
        assert_eq!(flaw(fetch(12, &state)), Flaw::TagNotInVersion(1));
        let short = [&[1, 1, 12][..], &[0; 12], &[0]].concat();
        assert_eq!(flaw(fetch(17, &short)), Flaw::TagSize { claimed: 12, actual: 13 });
    }

    #[test]
    fn a_nullable_struct_says_so_in_one_way() {
        // DescribeTopicPartitions v0: no topics, a limit, the cursor, no tagged fields.
        let cursor = |marker: u8| check_body(75, 0, &[1, 0, 0, 0, 0, marker, 0], &Limits::default());
        cursor(0xff).unwrap();
        assert_eq!(flaw(cursor(0)), Flaw::StructMarker(0));
    }

    #[test]
    fn memory_is_bounded() {
        // A million topics of two bytes each: an empty name and no tagged fields.
        let count = 1_000_000_u32;
        let mut body =
            vec![(count + 1) as u8 | 0x80, ((count + 1) >> 7) as u8 | 0x80, ((count + 1) >> 14) as u8];
        body.extend(std::iter::repeat_n([1, 0], count as usize).flatten());
        body.extend([0, 0, 0, 0]);
        let refused = check_body(3, 9, &body, &Limits::default()).unwrap_err();
        assert!(matches!(refused, GuardError::TooMuchMemory { at: 0, .. }), "{refused}");
        let cost =
            check_body(3, 9, &body, &Limits { decoded_bytes_max: 1 << 30, ..Limits::default() }).unwrap();
        assert!(cost.decoded_bytes >= 72_000_000);
    }

    #[test]
    fn what_is_not_served() {
        assert_eq!(request(4).unwrap_err(), GuardError::UnknownApi { api_key: 4 });
        assert_eq!(request(-1).unwrap_err(), GuardError::UnknownApi { api_key: -1 });
        assert_eq!(request(i16::MAX).unwrap_err(), GuardError::UnknownApi { api_key: i16::MAX });
        let refused = check_body(0, 2, &[], &Limits::default()).unwrap_err();
        assert_eq!(refused.to_string(), "Produce has no version 2, only 3 to 13");
    }

    #[test]
    fn the_table_is_indexed_by_key() {
        for (key, row) in REQUESTS.iter().enumerate() {
            assert!(row.is_none_or(|request| request.api_key as usize == key));
        }
    }

    /// The time of a check is limited by the size of the request only if each element takes at least one byte.
    #[test]
    fn no_element_is_empty_on_the_wire() {
        fn visit(request: &Message, version: i16, kind: &Kind) {
            match kind {
                Kind::Fixed(size) => assert!(*size > 0),
                Kind::String | Kind::Bytes => {}
                Kind::Array(element) => visit(request, version, element),
                Kind::Struct(of) => {
                    let there = |field: &&Field| field.versions.contain(version);
                    let fields: Vec<_> = of.fields.iter().filter(there).collect();
                    let empty = fields.is_empty() && version < request.flexible_from;
                    assert!(!empty || std::ptr::eq(*of, request.body), "{} v{version}", request.name);
                    let tagged = of.tagged.iter().map(|tagged| &tagged.field).filter(there);
                    fields.into_iter().chain(tagged).for_each(|field| visit(request, version, &field.kind));
                }
            }
        }
        for request in REQUESTS.iter().flatten() {
            for version in request.versions.0..=request.versions.1 {
                visit(request, version, &Kind::Struct(request.body));
            }
        }
    }
}
