//! Configuration files: Java properties, as Kafka has them, or a YAML map of the same keys.

use std::borrow::Cow;
use std::fmt;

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
    #[error("line {line}: {why}")]
    Escape { line: usize, why: EscapeError },
}

/// Why a backslash in Java properties does not begin a valid escape.
#[derive(Debug, Error, PartialEq, Eq)]
pub(super) enum EscapeError {
    #[error("\\u{0} is not a character")]
    NotACharacter(String),
    #[error("there is nothing after the last backslash")]
    TrailingBackslash,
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
    let bytes = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
    let (text, not_utf8_at) = match std::str::from_utf8(bytes) {
        Ok(text) => (Cow::Borrowed(text), None),
        // Java reads properties as Latin-1, which has a character for every byte.
        Err(e) => (Cow::Owned(bytes.iter().copied().map(char::from).collect()), Some(e.valid_up_to())),
    };
    let text = text.replace("\r\n", "\n").replace('\r', "\n");

    if format == Format::Unknown && !has_equals_signs(&text) {
        if let Some(at) = not_utf8_at {
            let line = 1 + bytes.iter().take(at).filter(|byte| **byte == b'\n').count();
            return Err(ParseError::NotUtf8 { line });
        }
        if let Some(pairs) = parse_yaml(&text)? {
            return Ok(pairs);
        }
    }

    let pairs = parse_properties(&text)?;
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

/// The format of `java.util.Properties.load`: `#` and `!` begin comments, `=`, `:` or white space ends the key, and a
/// backslash at a line's end continues it. A key that is set again takes the last value.
fn parse_properties(text: &str) -> Result<Vec<(String, String)>, ParseError> {
    let mut pairs: Vec<(String, String)> = Vec::new();
    let mut lines = text.split('\n').enumerate();
    while let Some((number, line)) = lines.next() {
        let mut logical = line.trim_start_matches(BLANKS).to_string();
        if logical.is_empty() || logical.starts_with(['#', '!']) {
            continue;
        }

        // An even number of backslashes at the end are escaped ones.
        while logical.chars().rev().take_while(|c| *c == '\\').count() % 2 == 1 {
            logical.pop();
            match lines.next() {
                Some((_, next)) => logical.push_str(next.trim_start_matches(BLANKS)),
                None => break,
            }
        }

        let (key, value) = property(&logical).map_err(|why| ParseError::Escape { line: number + 1, why })?;
        match pairs.iter_mut().find(|(earlier, _)| *earlier == key) {
            Some(earlier) => earlier.1 = value,
            None => pairs.push((key, value)),
        }
    }
    Ok(pairs)
}

/// What Java's properties take for white space within a line.
const BLANKS: [char; 3] = [' ', '\t', '\u{c}'];

/// Splits a line into its key and its value, and replaces the escapes in both.
fn property(line: &str) -> Result<(String, String), EscapeError> {
    let mut key = String::new();
    let mut value = String::new();
    let mut in_value = false;
    let mut chars = line.chars().peekable();
    while let Some(c) = chars.next() {
        let target = if in_value { &mut value } else { &mut key };
        match c {
            '\\' => target.push(escaped(&mut chars)?),
            '=' | ':' | ' ' | '\t' | '\u{c}' if !in_value => {
                in_value = true;
                // White space, at most one separator, and white space again belong to neither side.
                let mut separator = matches!(c, '=' | ':');
                while let Some(next) = chars.peek() {
                    match next {
                        ' ' | '\t' | '\u{c}' => {}
                        '=' | ':' if !separator => separator = true,
                        _ => break,
                    }
                    chars.next();
                }
            }
            other => target.push(other),
        }
    }
    Ok((key, value.trim_end().to_string()))
}

fn escaped(chars: &mut impl Iterator<Item = char>) -> Result<char, EscapeError> {
    Ok(match chars.next() {
        Some('t') => '\t',
        Some('n') => '\n',
        Some('r') => '\r',
        Some('f') => '\u{c}',
        Some('u') => {
            let first = code_unit(chars)?;
            // Java writes a character beyond U+FFFF as two escapes.
            let is_half =
                (0xd800..0xdc00).contains(&first) && chars.next() == Some('\\') && chars.next() == Some('u');
            let units = if is_half { vec![first, code_unit(chars)?] } else { vec![first] };
            let character = char::decode_utf16(units).next().and_then(Result::ok);
            character.ok_or_else(|| EscapeError::NotACharacter(format!("{first:04x}")))?
        }
        Some(other) => other,
        None => return Err(EscapeError::TrailingBackslash),
    })
}

/// The four hexadecimal digits after `\u`.
fn code_unit(chars: &mut impl Iterator<Item = char>) -> Result<u16, EscapeError> {
    let digits: String = chars.take(4).collect();
    let code = u16::from_str_radix(&digits, 16).ok().filter(|_| digits.len() == 4);
    code.ok_or(EscapeError::NotACharacter(digits))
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
