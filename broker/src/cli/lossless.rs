//! `--format lossless`, which `consume` writes and `produce` reads: a JSON object for each record.
//!
//! Bytes are a string if they are UTF-8, and otherwise `{"base64": "…"}`.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use chronik_client::Record;
use serde::{Deserialize, Serialize};

/// Only `value` is required, so that an object of another kind is never taken for a tombstone.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a JSON object with a value")]
pub struct Line {
    topic: Option<String>,
    partition: Option<i32>,
    offset: Option<i64>,
    timestamp: Option<i64>,
    key: Option<Data>,
    #[serde(deserialize_with = "Option::deserialize")]
    value: Option<Data>,
    #[serde(default)]
    headers: Vec<(Data, Option<Data>)>,
}

#[derive(Serialize, Deserialize)]
#[serde(untagged, deny_unknown_fields, expecting = r#"expected a string or {"base64": "..."}"#)]
enum Data {
    Text(String),
    Binary { base64: String },
}

impl Line {
    pub fn of(topic: &str, partition: i32, record: &Record) -> Line {
        let header = |(name, value): &(Bytes, Option<Bytes>)| (Data::of(name), value.as_ref().map(Data::of));
        Line {
            topic: Some(topic.to_owned()),
            partition: Some(partition),
            offset: Some(record.offset),
            timestamp: Some(record.timestamp),
            key: record.key.as_ref().map(Data::of),
            value: record.value.as_ref().map(Data::of),
            headers: record.headers.iter().map(header).collect(),
        }
    }

    fn all_data(&self) -> impl Iterator<Item = &Data> {
        let headers = self.headers.iter().flat_map(|(name, value)| [name].into_iter().chain(value));
        self.key.iter().chain(&self.value).chain(headers)
    }
}

impl Data {
    /// Whether it is text with one of `\x80` to `\xff`.
    fn has_escaped_byte(&self) -> bool {
        let Data::Text(text) = self else { return false };
        let is_escape = |bytes: &[u8]| {
            matches!(bytes, [b'\\', b'x', b'8'..=b'9' | b'a'..=b'f', b'0'..=b'9' | b'a'..=b'f'])
        };
        text.as_bytes().windows(4).any(is_escape)
    }

    fn of(bytes: &Bytes) -> Data {
        match str::from_utf8(bytes) {
            Ok(text) => Data::Text(text.to_owned()),
            Err(_) => Data::Binary { base64: BASE64_STANDARD.encode(bytes) },
        }
    }

    fn into_bytes(self) -> Result<Bytes, String> {
        match self {
            Data::Text(text) => Ok(text.into()),
            Data::Binary { base64 } => {
                BASE64_STANDARD.decode(base64).map(Bytes::from).map_err(|e| format!("invalid base64: {e}"))
            }
        }
    }
}

/// Whether a line is a record with its position, as `chronik consume` prints it in JSON.
pub fn is_printed_record(text: &[u8]) -> bool {
    text.starts_with(b"{") && serde_json::from_slice::<Line>(text).is_ok_and(|line| line.offset.is_some())
}

/// The record of a line, and its partition if the line names one. Without a timestamp, the record gets `now_ms`.
pub fn parse(text: &[u8], now_ms: i64) -> Result<(Option<i32>, Record), String> {
    // serde would also read an array, field by field.
    if !text.trim_ascii_start().starts_with(b"{") {
        return Err("expected a JSON object, as `chronik consume --format lossless` prints it".to_owned());
    }
    // The parser sees one line at a time, so its line number would mislead.
    let line: Line = serde_json::from_slice(text)
        .map_err(|e| e.to_string().replace(" at line 1 column ", " at column "))?;
    // `--format json` has the same fields in another order, and writes a byte that is not UTF-8 as text.
    let is_json_format = line.offset.is_some() && !text.trim_ascii_start().starts_with(br#"{"topic""#);
    if is_json_format && line.all_data().any(Data::has_escaped_byte) {
        return Err(
            "this looks like `consume --format json`, whose escapes of bytes cannot be told from text. \
                    Use `consume --format lossless`, or remove \"offset\" to send the text as it is"
                .to_owned(),
        );
    }

    let nullable = |data: Option<Data>| data.map(Data::into_bytes).transpose();
    let headers = line.headers.into_iter().map(|(name, value)| Ok((name.into_bytes()?, nullable(value)?)));
    let record = Record {
        offset: line.offset.unwrap_or_default(),
        timestamp: line.timestamp.unwrap_or(now_ms),
        key: nullable(line.key)?,
        value: nullable(line.value)?,
        headers: headers.collect::<Result<_, String>>()?,
    };
    Ok((line.partition, record))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_and_its_escape_differ() {
        let (key, value) = (Some(Bytes::from_static(b"\xff")), Some(Bytes::from(r"\xff")));
        let record = Record { offset: 7, timestamp: 5, key, value, headers: vec![("h".into(), None)] };
        assert_eq!(
            serde_json::to_string(&Line::of("t", 3, &record)).unwrap(),
            r#"{"topic":"t","partition":3,"offset":7,"timestamp":5,"key":{"base64":"/w=="},"value":"\\xff","headers":[["h",null]]}"#
        );
    }

    #[test]
    fn a_value_is_enough() {
        let (partition, record) = parse(br#" {"value": null}"#, 9).unwrap();
        assert_eq!((partition, record.timestamp, record.key, record.value), (None, 9, None, None));
    }

    #[test]
    fn a_bad_line_is_refused_by_its_cause() {
        for (line, cause) in [
            ("text", "expected a JSON object"),
            (r#"["t",0,0,0,null,null]"#, "expected a JSON object"),
            ("{}", "missing field `value`"),
            (r#"{"vlaue":"a"}"#, "unknown field `vlaue`"),
            (r#"{"value":{"a":1}}"#, "expected a string or"),
            (r#"{"value":{"base64":"?"}}"#, "invalid base64"),
            (r#"{"offset":0,"topic":"t","value":"\\xff"}"#, "looks like `consume --format json`"),
            (r#"{"value":"a"#, "at column 11"),
        ] {
            let why = parse(line.as_bytes(), 0).unwrap_err();
            assert!(why.contains(cause), "{line}: {why}");
        }
    }
}
