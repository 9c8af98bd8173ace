//! Configuration files: Java properties, as Kafka has them, or a YAML map of the same keys.

use std::fmt;

use chronik_logic_data::properties::{self, BLANKS, InvalidEscape};
use serde::Deserializer as _;
use serde::de::{MapAccess, Visitor};
use serde_yaml::Value;
use thiserror::Error;

use super::Key;

/// Why a configuration file cannot be parsed.
#[derive(Debug, Error, PartialEq, Eq)]
pub(super) enum ParseError {
    #[error("the text is UTF-16; save it as UTF-8")]
    Utf16,
    #[error("line {line} is not UTF-8; save the file as UTF-8")]
    NotUtf8 { line: usize },
    #[error("PEM text needs a backslash at the end of each line but its last")]
    CutPem,
    #[error("{0}")]
    Yaml(String),
    #[error("expected a map of keys to values")]
    NotAMap,
    #[error("a key must be text, not {0}")]
    KeyNotText(String),
    #[error(
        "{0} must be text, a number, true or false, or a list of these; nested keys are written in full, \
         with dots"
    )]
    NestedValue(String),
    #[error(transparent)]
    Escape(#[from] InvalidEscape),
}

/// What the name of a file says about its format.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    Properties,
    /// Its text decides between YAML and Java properties.
    Unknown,
}

/// Parses a file into key-value pairs, in order.
pub(super) fn parse(bytes: &[u8], format: Format) -> Result<Vec<(String, String)>, ParseError> {
    if bytes.starts_with(b"\xff\xfe") || bytes.starts_with(b"\xfe\xff") {
        return Err(ParseError::Utf16);
    }
    let text = properties::decode(bytes);

    if format == Format::Unknown && !has_equals_signs(&text) {
        if let Err(e) = std::str::from_utf8(bytes) {
            let line = 1 + bytes.iter().take(e.valid_up_to()).filter(|byte| **byte == b'\n').count();
            return Err(ParseError::NotUtf8 { line });
        }
        if let Some(pairs) = parse_yaml(&text)? {
            return Ok(pairs);
        }
    }

    let pairs = properties::parse(&text)?;
    // The lines of a private key would be reported as unknown keys.
    let is_cut = |(name, value): &(String, String)| {
        name.starts_with("-----") || value.matches("-----BEGIN").count() > value.matches("-----END").count()
    };
    if pairs.iter().any(is_cut) {
        return Err(ParseError::CutPem);
    }
    Ok(pairs)
}

/// Whether a line has `=` after its key. YAML has that only within a block of text, such as PEM.
fn has_equals_signs(text: &str) -> bool {
    let mut in_block = false;
    let outside_blocks = text.split('\n').filter(|line| {
        if in_block && (line.is_empty() || line.starts_with(BLANKS)) {
            return false;
        }
        in_block = line
            .split_once(": ")
            .is_some_and(|(key, value)| !key.contains('#') && value.trim_start().starts_with(['|', '>']));
        true
    });

    let lines = outside_blocks.map(|line| line.trim_start_matches(BLANKS));
    let mut settings = lines.filter(|line| !line.starts_with(['#', '!']));
    settings.any(|line| {
        let after_key = line.trim_start_matches(|c| !matches!(c, '=' | ':') && !BLANKS.contains(&c));
        after_key.trim_start_matches(BLANKS).starts_with('=')
    })
}

/// The pairs of a YAML map; `None` if the text is a single value, as properties without `=` and `:` are.
fn parse_yaml(text: &str) -> Result<Option<Vec<(String, String)>>, ParseError> {
    let map = match serde_yaml::from_str(text).map_err(|e| ParseError::Yaml(e.to_string()))? {
        Value::Null => return Ok(Some(Vec::new())),
        Value::Mapping(map) => map,
        Value::String(_) => return Ok(None),
        _ => return Err(ParseError::NotAMap),
    };

    let is_scalar = |value: &Value| matches!(value, Value::String(_) | Value::Number(_) | Value::Bool(_));
    for (name, value) in &map {
        let name = name.as_str().ok_or_else(|| ParseError::KeyNotText(format!("{name:?}")))?;
        let is_fine = match value {
            // A comma-separated list in properties may be a YAML list here.
            Value::Sequence(items) => items.iter().all(is_scalar),
            other => is_scalar(other),
        };
        if !is_fine {
            return Err(ParseError::NestedValue(name.to_string()));
        }
    }

    let document = serde_yaml::Deserializer::from_str(text);
    document.deserialize_map(AsWritten(&map)).map(Some).map_err(|e| ParseError::Yaml(e.to_string()))
}

/// Reads a YAML map again, with its values as they are written: the text `1.10` is not the number 1.1.
struct AsWritten<'a>(&'a serde_yaml::Mapping);

impl<'de> Visitor<'de> for AsWritten<'_> {
    type Value = Vec<(String, String)>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map of keys to values")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut pairs = Vec::new();
        while let Some(name) = map.next_key::<String>()? {
            let value = match self.0.get(name.as_str()) {
                Some(Value::Sequence(_)) => map.next_value::<Vec<String>>()?.join(","),
                // A numeric key may have a number that only YAML writes this way, such as 0x10.
                Some(Value::Number(n)) if super::find(&name).is_some_and(Key::is_number) => {
                    let text: String = map.next_value()?;
                    if n.is_f64() || text.parse::<i64>().is_ok() { text } else { n.to_string() }
                }
                _ => map.next_value()?,
            };
            pairs.push((name, value));
        }
        Ok(pairs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pairs(list: &[(&str, &str)]) -> Vec<(String, String)> {
        list.iter().map(|(k, v)| (k.to_string(), v.to_string())).collect()
    }

    #[test]
    fn yaml_takes_scalars_and_lists_as_they_are_written() {
        let text = "broker.id: 3\nauto.create.topics.enable: false\nlisteners: [A://h:1, B://h:2]\nbroker.rack: 1.10\n\
                    chronik.wal.file.bytes: 0x2000000\nlog.cleaner.min.cleanable.ratio: .5\nchronik.cluster.id: 0x10\n";
        let want = [
            ("broker.id", "3"),
            ("auto.create.topics.enable", "false"),
            ("listeners", "A://h:1,B://h:2"),
            ("broker.rack", "1.10"),
            ("chronik.wal.file.bytes", "33554432"),
            ("log.cleaner.min.cleanable.ratio", ".5"),
            ("chronik.cluster.id", "0x10"),
        ];
        assert_eq!(parse(text.as_bytes(), Format::Unknown).unwrap(), pairs(&want));
        assert_eq!(parse(b"# nothing\n", Format::Unknown).unwrap(), vec![]);
        for (bad, word) in [
            (&b"- 1"[..], "map"),
            (b"broker: {id: 3}", "in full"),
            (b"broker.id:", "must be"),
            (b"a: 1\na: 2", "a"),
            (b"a: [", "line"),
            (b"a: 1\r\nbroker.rack: Z\xfcrich", "line 2 is not UTF-8"),
            (b"\xff\xfea\0", "UTF-16"),
        ] {
            assert!(parse(bad, Format::Unknown).unwrap_err().to_string().contains(word), "{bad:?}");
        }
    }

    #[test]
    fn properties_are_read_as_java_reads_them() {
        let text = "# c\n! c\n\nbroker.id=2\n  a : b c \nk v\nlong=one,\\\n   two\nu=\\u0041\\t\\\\\nempty=\n\
                    sp\\ ace==x\nwide=\\ud83d\\ude00\nbroker.id\t=\t3\t";
        let want = [
            ("broker.id", "3"),
            ("a", "b c"),
            ("k", "v"),
            ("long", "one,two"),
            ("u", "A\t\\"),
            ("empty", ""),
            ("sp ace", "=x"),
            ("wide", "\u{1f600}"),
        ];
        for ends in ["\n", "\r\n", "\r"] {
            let text = text.replace('\n', ends);
            assert_eq!(parse(text.as_bytes(), Format::Properties).unwrap(), pairs(&want), "{ends:?}");
        }
        for bad in [&b"\na=\\u00"[..], b"\na=\\udc00", b"\na=\\ud83dx"] {
            assert!(parse(bad, Format::Properties).unwrap_err().to_string().contains("line 2"), "{bad:?}");
        }
    }

    #[test]
    fn the_text_tells_properties_from_yaml() {
        let want = pairs(&[("broker.id", "7"), ("broker.rack", "a=b: c")]);
        for text in [
            "\u{feff}broker.id=7\nbroker.rack=a=b: c",
            "#\u{fc}\rbroker.id=7\rbroker.rack=a=b: c\r",
            "broker.id = 7\r\nbroker.rack a=b: c",
            "\u{feff}broker.id: 7\r\nbroker.rack: 'a=b: c'\r\n",
            "{broker.id: 7, broker.rack: 'a=b: c'}",
        ] {
            assert_eq!(parse(text.as_bytes(), Format::Unknown).as_ref(), Ok(&want), "{text:?}");
        }
        assert_eq!(parse(b"broker.id 7", Format::Unknown), Ok(pairs(&[("broker.id", "7")])));
        let blocks = b"a: |\n  cGVt==\nb: >-\n  required\n  user_a=x;\n";
        assert_eq!(
            parse(blocks, Format::Unknown),
            Ok(pairs(&[("a", "cGVt==\n"), ("b", "required user_a=x;")]))
        );
        // Latin-1, as Java reads it.
        assert_eq!(
            parse(b"broker.rack=Z\xfcrich", Format::Unknown),
            Ok(pairs(&[("broker.rack", "Z\u{fc}rich")]))
        );
    }
}
