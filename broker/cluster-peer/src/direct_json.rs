//! Writes and reads the JSON of replication without serde, which would take a third of a leader's instructions.
//!
//! The bytes are exactly those of serde. Any other message, and any other spelling, results in `None`, and is left to serde.

use bytes::Bytes;
use chronik_base_protocol::ids::{BrokerEpoch, LeaderEpoch, TopicId, TopicIdPartition, Uuid};
use chronik_logic_data::replication::Fetcher;
use chronik_logic_data::replication::{Answer, Fetch, FetchResult};
use uuid::fmt::Hyphenated;

use super::message::replication::{ReplicateRequest, ReplicateResponse};
use super::message::{Numbered, PeerRequest, PeerResponse};

pub trait DirectJson: Sized {
    fn write(&self, out: &mut Vec<u8>) -> Option<()>;
    /// Reads a value from the start of `input`, and leaves the rest there.
    fn read(input: &mut &[u8]) -> Option<Self>;
}

#[inline(always)]
fn put(out: &mut Vec<u8>, text: &str) {
    out.extend_from_slice(text.as_bytes());
}

/// Removes `text` from the start of `input`, if it is there.
#[inline(always)]
fn skip(input: &mut &[u8], text: &str) -> Option<()> {
    // Unlike `strip_prefix`, this is compiled to a comparison with constants.
    let (start, rest) = input.split_at_checked(text.len())?;
    (start == text.as_bytes()).then(|| *input = rest)
}

/// Implements the trait for a struct or for one variant of an enum. A field with a default is left out if it has that value. The
/// field after `skip` is never sent.
macro_rules! object {
    ($type:ty: $open:literal $($name:ident)::+ {
        $first:ident $(, $field:ident $(= $default:expr)?)* $(; skip $raw:ident)?
    } $close:literal) => {
        impl DirectJson for $type {
            fn write(&self, out: &mut Vec<u8>) -> Option<()> {
                #[allow(irrefutable_let_patterns)]
                let $($name)::+ { $first, $($field,)* $($raw: _)? } = self else { return None };
                put(out, concat!($open, "\"", stringify!($first), "\":"));
                $first.write(out)?;
                $(if true $(&& *$field != $default)? {
                    put(out, concat!(",\"", stringify!($field), "\":"));
                    $field.write(out)?;
                })*
                put(out, $close);
                Some(())
            }

            fn read(input: &mut &[u8]) -> Option<Self> {
                skip(input, concat!($open, "\"", stringify!($first), "\":"))?;
                let $first = DirectJson::read(input)?;
                $(let $field = match skip(input, concat!(",\"", stringify!($field), "\":")) {
                    Some(()) => DirectJson::read(input),
                    None => [$($default)?].into_iter().next(),
                }?;)*
                skip(input, $close)?;
                Some($($name)::+ { $first, $($field,)* $($raw: Bytes::new())? })
            }
        }
    };
}

/// Implements the trait for a struct or a variant with one unnamed field.
macro_rules! wrapper {
    ($type:ty: $open:literal $($name:ident)::+ $close:literal) => {
        impl DirectJson for $type {
            fn write(&self, out: &mut Vec<u8>) -> Option<()> {
                #[allow(irrefutable_let_patterns)]
                let $($name)::+(inner) = self else { return None };
                put(out, $open);
                inner.write(out)?;
                put(out, $close);
                Some(())
            }

            fn read(input: &mut &[u8]) -> Option<Self> {
                skip(input, $open)?;
                let inner = DirectJson::read(input)?;
                skip(input, $close)?;
                Some($($name)::+(inner))
            }
        }
    };
}

macro_rules! tuple {
    ($first:ident: $first_type:ty $(, $name:ident: $type:ty)+) => {
        impl DirectJson for ($first_type, $($type),+) {
            fn write(&self, out: &mut Vec<u8>) -> Option<()> {
                let ($first, $($name),+) = self;
                put(out, "[");
                $first.write(out)?;
                $(put(out, ","); $name.write(out)?;)+
                put(out, "]");
                Some(())
            }

            fn read(input: &mut &[u8]) -> Option<Self> {
                skip(input, "[")?;
                let $first = DirectJson::read(input)?;
                $(skip(input, ",")?; let $name = DirectJson::read(input)?;)+
                skip(input, "]")?;
                Some(($first, $($name),+))
            }
        }
    };
}

macro_rules! integers {
    ($($type:ty),+) => {
        $(impl DirectJson for $type {
            fn write(&self, out: &mut Vec<u8>) -> Option<()> {
                put(out, itoa::Buffer::new().format(*self));
                Some(())
            }

            fn read(input: &mut &[u8]) -> Option<Self> {
                read_integer(input)?.try_into().ok()
            }
        })+
    };
}

// A request.
object!(Numbered<PeerRequest>: "{" Numbered { id, body } "}");
wrapper!(PeerRequest: r#"{"Replicate":"# PeerRequest::Replicate "}");
object!(ReplicateRequest: "{" ReplicateRequest {
    session, number, broker_epoch, fetcher = Fetcher::default(), fetches, flushed, dropped, has_room, bytes_max = None
} "}");
object!(Fetcher: "{" Fetcher { index, count } "}");
tuple!(partition: TopicIdPartition, fetch: Fetch);

// A response.
object!(Numbered<Result<PeerResponse, String>>: "{" Numbered { id, body } "}");
wrapper!(Result<PeerResponse, String>: r#"{"Ok":"# Ok "}");
wrapper!(PeerResponse: r#"{"Replicated":"# PeerResponse::Replicated "}");
object!(ReplicateResponse: "{" ReplicateResponse { answers, sizes } "}");
tuple!(partition: TopicIdPartition, number: u64, answer: Answer);
object!(Answer: "{" Answer { to, found } "}");
object!(FetchResult: r#"{"Records":{"# FetchResult::Records { high_watermark, log_start, held_from = None; skip batches } "}}");

// Parts of both.
object!(Fetch: "{" Fetch {
    leader_epoch, from, last_epoch, flushed, log_start, high_watermark, copy_of = None, is_full = false
} "}");
object!(TopicIdPartition: "{" TopicIdPartition { topic_id, partition } "}");
wrapper!(TopicId: "" TopicId "");
wrapper!(LeaderEpoch: "" LeaderEpoch "");
wrapper!(BrokerEpoch: "" BrokerEpoch "");
integers!(u8, i32, i64, u64, usize);

fn read_integer(input: &mut &[u8]) -> Option<i128> {
    // JSON has no leading zeros. A digit after this one fails where the next token is expected.
    if skip(input, "0").is_some() {
        return Some(0);
    }
    let sign = if skip(input, "-").is_some() { -1 } else { 1 };
    let [b'1'..=b'9', ..] = input else { return None };

    let mut value: u64 = 0;
    while let [digit @ b'0'..=b'9', rest @ ..] = *input {
        value = value.checked_mul(10)?.checked_add(u64::from(digit - b'0'))?;
        *input = rest;
    }
    Some(sign * i128::from(value))
}

impl DirectJson for bool {
    fn write(&self, out: &mut Vec<u8>) -> Option<()> {
        put(out, if *self { "true" } else { "false" });
        Some(())
    }

    fn read(input: &mut &[u8]) -> Option<bool> {
        if skip(input, "true").is_some() { Some(true) } else { skip(input, "false").map(|()| false) }
    }
}

impl DirectJson for Uuid {
    fn write(&self, out: &mut Vec<u8>) -> Option<()> {
        put(out, "\"");
        put(out, self.hyphenated().encode_lower(&mut [0; Hyphenated::LENGTH]));
        put(out, "\"");
        Some(())
    }

    fn read(input: &mut &[u8]) -> Option<Uuid> {
        skip(input, "\"")?;
        let text = input.split_off(..Hyphenated::LENGTH)?;
        skip(input, "\"")?;
        Uuid::try_parse_ascii(text).ok()
    }
}

impl<T: DirectJson> DirectJson for Option<T> {
    fn write(&self, out: &mut Vec<u8>) -> Option<()> {
        match self {
            Some(value) => value.write(out)?,
            None => put(out, "null"),
        }
        Some(())
    }

    fn read(input: &mut &[u8]) -> Option<Option<T>> {
        if skip(input, "null").is_some() { Some(None) } else { T::read(input).map(Some) }
    }
}

impl<T: DirectJson> DirectJson for Vec<T> {
    fn write(&self, out: &mut Vec<u8>) -> Option<()> {
        put(out, "[");
        for (index, element) in self.iter().enumerate() {
            if index > 0 {
                put(out, ",");
            }
            element.write(out)?;
        }
        put(out, "]");
        Some(())
    }

    fn read(input: &mut &[u8]) -> Option<Vec<T>> {
        let mut elements = Vec::new();
        skip(input, "[")?;
        while skip(input, "]").is_none() {
            if !elements.is_empty() {
                skip(input, ",")?;
            }
            elements.push(T::read(input)?);
        }
        Some(elements)
    }
}

#[cfg(test)]
mod tests;
