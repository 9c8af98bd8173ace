//! The cause of a group's last rebalance, as DescribeGroups carries it for `chronik groups describe`.

use bytes::{BufMut, Bytes};

/// The tagged field by which a request asks for it, and in which each group of the response has it, whatever its type.
pub const LAST_REBALANCE_TAG: i32 = 10_000;

/// Why a group has last rebalanced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LastRebalance {
    /// How long ago, in milliseconds.
    pub age_ms: i64,
    /// A phrase that names the member and what it has done, without control characters.
    pub cause: String,
}

impl LastRebalance {
    /// The content of the tagged field.
    pub fn encode(&self) -> Bytes {
        let mut bytes = Vec::new();
        bytes.put_i64(self.age_ms);
        bytes.put_slice(self.cause.as_bytes());
        bytes.into()
    }

    /// `None` if the field has another format.
    pub fn decode(bytes: &[u8]) -> Option<LastRebalance> {
        let (age_ms, cause) = bytes.split_first_chunk()?;
        let cause = str::from_utf8(cause).ok().filter(|cause| !cause.contains(char::is_control))?;
        Some(LastRebalance { age_ms: i64::from_be_bytes(*age_ms), cause: cause.to_owned() })
    }
}
