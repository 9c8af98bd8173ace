//! The field `throttle_time_ms` in encoded responses. It is set afterwards, so that no handler can forget it, and so
//! that responses which come from the controller get it, too.

use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::{ApiVersionsResponse, ProduceResponse};
use kafka_protocol::protocol::Decodable;

use crate::api::{ApiKey, Frame, RequestHead, is_served};

/// The first version whose response has the field.
fn first_version(api: ApiKey) -> i16 {
    use ApiKey as A;
    match api {
        A::SaslHandshake | A::SaslAuthenticate | A::WriteTxnMarkers | A::DescribeQuorum => i16::MAX,
        A::Metadata | A::OffsetCommit | A::OffsetFetch => 3,
        A::ListOffsets | A::JoinGroup => 2,
        A::ApiVersions | A::FindCoordinator | A::Heartbeat | A::LeaveGroup | A::SyncGroup => 1,
        A::DescribeGroups | A::ListGroups => 1,
        _ => 0,
    }
}

/// The position of a response's body: after the size, the correlation id and, in flexible versions, an empty list of tags.
fn body_start(api: ApiKey, version: i16) -> usize {
    8 + usize::from(api.response_header_version(version) > 0)
}

pub fn milliseconds(pause: Duration) -> i32 {
    i32::try_from(pause.as_millis()).unwrap_or(i32::MAX)
}

/// Reads the throttle time of a response whose body begins with it.
pub fn read(api: ApiKey, version: i16, frame: &Frame) -> Option<Duration> {
    let field = frame.pieces.first()?.get(body_start(api, version)..)?.first_chunk()?;
    Some(Duration::from_millis(u32::from_be_bytes(*field).into()))
}

/// Sets the throttle time if the response has that field. `None` if the frame is not a valid response of this API.
pub fn write(api: ApiKey, head: &RequestHead, mut frame: Frame, pause: Duration) -> Option<Frame> {
    let version = head.version;
    let ms = milliseconds(pause);
    if version < first_version(api) || !is_served(head.api_key, version) {
        return Some(frame);
    }

    let first = frame.pieces.first()?.clone();
    let start = body_start(api, version);
    let mut body = first.get(start..)?;
    let at = match api {
        // In Produce and ApiVersions, the field lies between fields of variable length.
        ApiKey::Produce => {
            let response = ProduceResponse::decode(&mut body, version).ok()?;
            return head.frame(&response.with_throttle_time_ms(ms)).ok();
        }
        ApiKey::ApiVersions => {
            let response = ApiVersionsResponse::decode(&mut body, version).ok()?;
            return head.frame(&response.with_throttle_time_ms(ms)).ok();
        }
        // The field follows the error code.
        ApiKey::OffsetDelete => start + 2,
        _ => start,
    };

    // Only the bytes up to the end of the field are copied.
    let rest = first.slice_ref(first.get(at + 4..)?);
    frame.pieces.splice(..1, [Bytes::from([&first[..at], &ms.to_be_bytes()].concat()), rest]);
    Some(frame)
}
