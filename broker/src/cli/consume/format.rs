//! The output formats of `chronik consume`.

use std::io::{self, Write};

use bytes::Bytes;
use chronik_client::{Batch, Record};
use serde_json::{Value, json};

use super::poll::Printer;
use super::template::Template;
use crate::cli::{escape, lossless, time};

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    /// One line with partition, offset, time, key, value and headers
    Line,
    /// The value, followed by a line feed
    Value,
    /// One JSON object per line
    Json,
    /// One JSON object per line, from which `chronik produce` restores the record exactly
    Lossless,
}

pub enum FormatPrinter {
    Named {
        format: Format,
        /// Whether several topics are read.
        shows_topics: bool,
    },
    Template(Template),
}

impl Printer for FormatPrinter {
    fn print(&self, out: &mut Vec<u8>, at: (&str, i32), _: &Batch, record: &Record) -> io::Result<()> {
        self.write(out, at, record)
    }
}

impl FormatPrinter {
    pub fn write(
        &self,
        out: &mut Vec<u8>,
        (topic, partition): (&str, i32),
        record: &Record,
    ) -> io::Result<()> {
        let (format, shown_topic) = match self {
            FormatPrinter::Named { format, shows_topics } => (format, shows_topics.then_some(topic)),
            FormatPrinter::Template(template) => return template.write(out, (topic, partition), record),
        };
        match format {
            Format::Value => out.write_all(record.value.as_deref().unwrap_or_default())?,
            Format::Line => write_line(out, shown_topic, partition, record)?,
            Format::Json => write_json(out, &as_json(shown_topic, partition, record).to_string())?,
            Format::Lossless => {
                write_json(out, &serde_json::to_string(&lossless::Line::of(topic, partition, record))?)?;
            }
        }
        writeln!(out)
    }
}

fn write_line(out: &mut impl Write, topic: Option<&str>, partition: i32, record: &Record) -> io::Result<()> {
    if let Some(topic) = topic {
        write!(out, "{topic}-")?;
    }
    write!(out, "{partition}:{}  {}  ", record.offset, time::show(record.timestamp))?;
    if let Some(key) = &record.key {
        write!(out, "{} = ", text(key))?;
    }
    write!(out, "{}", record.value.as_ref().map_or("(null)".to_owned(), text))?;

    for (name, value) in &record.headers {
        let value = value.as_ref().map_or("(null)".to_owned(), text);
        write!(out, "  [{}: {value}]", text(name))?;
    }
    Ok(())
}

fn as_json(topic: Option<&str>, partition: i32, record: &Record) -> Value {
    let headers = record.headers.iter().map(|(name, value)| json!([plain(name), value.as_ref().map(plain)]));
    let mut line = json!({
        "partition": partition,
        "offset": record.offset,
        "timestamp": record.timestamp,
        "key": record.key.as_ref().map(plain),
        "value": record.value.as_ref().map(plain),
        "headers": headers.collect::<Value>(),
    });
    if let Some(topic) = topic {
        line["topic"] = topic.into();
    }
    line
}

/// Escapes the few control characters that JSON allows, and that a terminal would obey.
fn write_json(out: &mut impl Write, json: &str) -> io::Result<()> {
    out.write_all(escape::one_line(json).as_bytes())
}

/// Converts bytes to text. Only invalid UTF-8 is escaped, as `\xff`.
fn plain(bytes: &Bytes) -> String {
    let mut out = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        out.push_str(chunk.valid());
        for byte in chunk.invalid() {
            out.push_str(&format!("\\x{byte:02x}"));
        }
    }
    out
}

/// Converts bytes to text for a terminal: control characters are escaped, too.
fn text(bytes: &Bytes) -> String {
    let mut out = String::with_capacity(bytes.len());
    for letter in plain(bytes).chars() {
        if escape::is_unsafe(letter) { out.extend(letter.escape_default()) } else { out.push(letter) }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(format: Format, shows_topics: bool, record: &Record) -> String {
        let mut out = Vec::new();
        FormatPrinter::Named { format, shows_topics }.write(&mut out, ("t", 3), record).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn records_are_formatted() {
        let record = Record {
            offset: 7,
            timestamp: 0,
            key: Some("k".into()),
            value: Some(Bytes::from_static(b"a\x1b[2J\xff z\xc3\xa9")),
            headers: vec![("h".into(), None), ("h".into(), Some("1".into()))],
        };
        let alone = |format| shown(format, false, &record);
        assert_eq!(
            alone(Format::Line),
            "3:7  1970-01-01 00:00:00.000  k = a\\u{1b}[2J\\xff z\u{e9}  [h: (null)]  [h: 1]\n"
        );
        let json: Value = serde_json::from_str(&alone(Format::Json)).unwrap();
        assert_eq!((json["offset"].as_i64(), json["headers"][1][1].as_str()), (Some(7), Some("1")));
        assert_eq!(json["value"], "a\u{1b}[2J\\xff z\u{e9}");

        assert!(json.get("topic").is_none());
        assert!(shown(Format::Json, true, &record).contains(r#""topic":"t""#));
        assert!(shown(Format::Line, true, &record).starts_with("t-3:7  "));
    }

    #[test]
    fn text_in_json_is_escaped_once() {
        let value = Some(Bytes::from_static(b"a\tb\r\n\"c\" \\\x7f"));
        let record = Record { offset: 0, timestamp: 0, key: None, value, headers: vec![] };
        let out = shown(Format::Json, false, &record);
        let json: Value = serde_json::from_str(&out).unwrap();
        assert_eq!(json["value"], "a\tb\r\n\"c\" \\\x7f");
        assert!(out.contains(r#""value":"a\tb\r\n\"c\" \\\u007f""#));
    }
}
