//! `chronik consume --template`: a record's text, with the placeholders of kcat's `-f`.

use std::io::{self, Write};

use bytes::Bytes;
use chronik_client::Record;

#[derive(Debug, Clone, PartialEq, Eq)]
enum Part {
    Byte(u8),
    Value,
    ValueLength,
    BinaryValueLength,
    Key,
    KeyLength,
    Topic,
    Partition,
    Offset,
    Timestamp,
    Headers,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Template(Vec<Part>);

impl Template {
    pub fn parse(text: &str) -> Result<Template, String> {
        let mut parts = Vec::new();
        let mut rest = text.as_bytes();
        while !rest.is_empty() {
            let (part, length) = match rest {
                [b'%', letter, ..] => (placeholder(*letter)?, 2),
                [b'%'] => return Err("it ends in %; write %% for a percent sign".to_owned()),
                [b'\\', escaped @ ..] => escape(escaped),
                _ => (Part::Byte(rest[0]), 1),
            };
            parts.push(part);
            rest = &rest[length..];
        }
        Ok(Template(parts))
    }

    pub fn write(
        &self,
        out: &mut impl Write,
        (topic, partition): (&str, i32),
        record: &Record,
    ) -> io::Result<()> {
        let length = |bytes: &Option<Bytes>| bytes.as_ref().map_or(-1, |bytes| bytes.len() as i32);
        for part in &self.0 {
            match part {
                Part::Byte(byte) => out.write_all(&[*byte])?,
                Part::Value => out.write_all(record.value.as_deref().unwrap_or_default())?,
                Part::ValueLength => write!(out, "{}", length(&record.value))?,
                Part::BinaryValueLength => out.write_all(&length(&record.value).to_be_bytes())?,
                Part::Key => out.write_all(record.key.as_deref().unwrap_or_default())?,
                Part::KeyLength => write!(out, "{}", length(&record.key))?,
                Part::Topic => out.write_all(topic.as_bytes())?,
                Part::Partition => write!(out, "{partition}")?,
                Part::Offset => write!(out, "{}", record.offset)?,
                Part::Timestamp => write!(out, "{}", record.timestamp)?,
                Part::Headers => write_headers(out, record)?,
            }
        }
        Ok(())
    }
}

fn placeholder(letter: u8) -> Result<Part, String> {
    Ok(match letter {
        b's' => Part::Value,
        b'S' => Part::ValueLength,
        b'R' => Part::BinaryValueLength,
        b'k' => Part::Key,
        b'K' => Part::KeyLength,
        b't' => Part::Topic,
        b'p' => Part::Partition,
        b'o' => Part::Offset,
        b'T' => Part::Timestamp,
        b'h' => Part::Headers,
        b'%' => Part::Byte(b'%'),
        _ => {
            let letter = letter.escape_ascii();
            return Err(format!("%{letter} is none of %s, %S, %R, %k, %K, %t, %p, %o, %T, %h and %%"));
        }
    })
}

/// What a backslash stands for with the text after it, and their length together. Any other backslash stays as it is.
fn escape(after: &[u8]) -> (Part, usize) {
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    let (byte, length) = match after {
        [b'n', ..] => (b'\n', 2),
        [b'r', ..] => (b'\r', 2),
        [b't', ..] => (b'\t', 2),
        [b'\\', ..] => (b'\\', 2),
        [b'x', high, low, ..] => match digit(high).zip(digit(low)) {
            Some((high, low)) => ((16 * high + low) as u8, 4),
            None => (b'\\', 1),
        },
        _ => (b'\\', 1),
    };
    (Part::Byte(byte), length)
}

fn write_headers(out: &mut impl Write, record: &Record) -> io::Result<()> {
    for (index, (name, value)) in record.headers.iter().enumerate() {
        if index > 0 {
            out.write_all(b",")?;
        }
        out.write_all(name)?;
        out.write_all(b"=")?;
        out.write_all(value.as_deref().unwrap_or(b"NULL"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholders_and_escapes_are_those_of_kcat() {
        let headers = vec![("h".into(), Some("1".into())), ("i".into(), None)];
        let record = Record { offset: 7, timestamp: 5, key: None, value: Some("%k\\n".into()), headers };
        for (template, expected) in [
            (r"%t[%p]@%o %T\n", "t[3]@7 5\n"),
            (r"%k|%K|%s|%S\t%h", "|-1|%k\\n|4\th=1,i=NULL"),
            (r"%R\x00é\\n\q\xz 100%%\", "\0\0\0\x04\0é\\n\\q\\xz 100%\\"),
        ] {
            let mut out = Vec::new();
            Template::parse(template).unwrap().write(&mut out, ("t", 3), &record).unwrap();
            assert_eq!(String::from_utf8(out).unwrap(), expected);
        }
    }

    #[test]
    fn an_unknown_placeholder_is_named() {
        assert!(Template::parse("%v").unwrap_err().starts_with("%v is none of %s"));
        assert!(Template::parse("%é").is_err() && Template::parse("100%").is_err());
    }
}
