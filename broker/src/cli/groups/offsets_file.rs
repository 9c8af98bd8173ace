//! A group's offsets in the CSV of `kafka-consumer-groups`: `topic,partition,offset`, with the group in front if a file
//! has several.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use chronik_client::CommittedOffset;
use csv::{ReaderBuilder, Trim};

pub type Offsets = BTreeMap<(String, i32), i64>;

/// Writes a line for each offset, which begins with `group` if there is one.
pub fn write(group: Option<&str>, offsets: &[CommittedOffset], out: &mut impl Write) -> Result<()> {
    let mut lines = csv::Writer::from_writer(Vec::new());
    for CommittedOffset { topic, partition, offset } in offsets {
        let numbers = [partition.to_string(), offset.to_string()];
        lines.write_record(group.into_iter().chain([topic.as_str(), &numbers[0], &numbers[1]]))?;
    }
    Ok(out.write_all(&lines.into_inner()?)?)
}

/// The offsets that a file has for `group`. `-` is standard input.
pub fn read(path: &Path, group: &str) -> Result<Offsets> {
    let path = if path == Path::new("-") { Path::new("/dev/stdin") } else { path };
    let parsed = std::fs::read(path).map_err(Into::into).and_then(|bytes| parse(&bytes, group));
    parsed.with_context(|| format!("cannot read the offsets in {}", path.display()))
}

fn parse(bytes: &[u8], group: &str) -> Result<Offsets> {
    let text = decode(bytes)?;
    // Spreadsheets also save with semicolons or tabs. The last two fields of a line have neither.
    let delimiter = text.trim_end().bytes().rfind(|byte| b",;\t".contains(byte)).unwrap_or(b',');
    let mut builder = ReaderBuilder::new();
    builder.has_headers(false).flexible(true).trim(Trim::All).delimiter(delimiter);

    let mut offsets = Offsets::new();
    let mut width = None;
    for record in builder.from_reader(text.as_bytes()).into_records() {
        let record = record?;
        let mut fields: Vec<&str> = record.iter().collect();
        while fields.pop_if(|field| field.is_empty()).is_some() {}
        if is_data(&fields) {
            let line = record.position().map_or(0, csv::Position::line);
            let width = *width.get_or_insert(fields.len());
            add(&fields, width, group, &mut offsets).with_context(|| format!("line {line}"))?;
        }
    }
    ensure!(!offsets.is_empty(), "it has none for group {group}");
    Ok(offsets)
}

/// Windows PowerShell's `>` writes UTF-16.
fn decode(bytes: &[u8]) -> Result<String> {
    let utf_16 = |rest: &[u8], unit: fn([u8; 2]) -> u16| {
        String::from_utf16(&rest.as_chunks().0.iter().copied().map(unit).collect::<Vec<u16>>()).ok()
    };
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => utf_16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf_16(rest, u16::from_be_bytes),
        _ => String::from_utf8(bytes.to_vec()).ok(),
    };
    // With other line ends, the reader would count lines wrongly.
    Ok(text.context("it is not text in UTF-8 or UTF-16")?.replace("\r\n", "\n").replace('\r', "\n"))
}

/// False for an empty line, a heading, and Excel's line with the separator.
fn is_data(fields: &[&str]) -> bool {
    match fields {
        [] | ["sep="] => false,
        [.., partition, _] => !partition.eq_ignore_ascii_case("partition"),
        _ => true,
    }
}

/// `width` is the number of fields in the first line.
fn add(fields: &[&str], width: usize, group: &str, offsets: &mut Offsets) -> Result<()> {
    let (owner, topic, partition, offset) = match *fields {
        [topic, partition, offset] if width == 3 => (group, topic, partition, offset),
        [owner, topic, partition, offset] if width == 4 => (owner, topic, partition, offset),
        _ => bail!("expected TOPIC,PARTITION,OFFSET in all lines, or GROUP,TOPIC,PARTITION,OFFSET"),
    };

    let Ok(partition @ 0..) = partition.parse::<i32>() else { bail!("{partition:?} is not a partition") };
    let Ok(offset @ 0..) = offset.parse::<i64>() else { bail!("{offset:?} is not an offset") };
    if owner != group {
        return Ok(());
    }

    let earlier = offsets.insert((topic.to_owned(), partition), offset);
    ensure!(earlier.is_none_or(|earlier| earlier == offset), "{topic}-{partition} has another offset above");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expected() -> Offsets {
        [(("a".to_owned(), 0), 5), (("b".to_owned(), 12), 7)].into()
    }

    #[test]
    fn files_are_read_as_people_save_them() {
        for text in [
            "a,0,5\nb,12,7",
            "\u{feff}Topic,Partition,Offset\r\n\"a\", 0 ,5\r\n\r\n,,\r\nb,12,\"7\"\r\n",
            "sep=;\ra;0;5;\rb;12;7\r",
            "a\t0\t5\n \nb\t12\t7\n",
            "\"g,1\",a,0,5\nother,a,0,9\n\"g,1\",b,12,7\n",
        ] {
            assert_eq!(parse(text.as_bytes(), "g,1").unwrap(), expected(), "{text:?}");
        }
        let wide: Vec<u8> = "\u{feff}a,0,5\r\nb,12,7\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(parse(&wide, "g").unwrap(), expected());
    }

    #[test]
    fn what_is_written_is_read() {
        let offsets: Vec<_> = expected()
            .into_iter()
            .map(|((topic, partition), offset)| CommittedOffset { topic, partition, offset })
            .collect();
        for group in [None, Some("g,\"1")] {
            let mut out = Vec::new();
            write(group, &offsets, &mut out).unwrap();
            assert_eq!(parse(&out, "g,\"1").unwrap(), expected());
            assert!(group.is_some() || out == b"a,0,5\nb,12,7\n");
        }
    }

    #[test]
    fn a_bad_line_is_named_with_its_cause() {
        for (text, cause) in [
            ("a,0,5\r\na,1", "line 2: expected TOPIC,PARTITION,OFFSET"),
            ("a,0,5\na,1,4,7", "line 2: expected TOPIC,PARTITION,OFFSET in all lines"),
            ("a,0,5,note", "line 1: \"note\" is not an offset"),
            ("a,x,5", "line 1: \"x\" is not a partition"),
            ("a,0,1.2E+11", "line 1: \"1.2E+11\" is not an offset"),
            ("a,0,-1", "line 1: \"-1\" is not an offset"),
            ("a,0,5\na,0,6", "line 2: a-0 has another offset above"),
            ("other,a,0,5", "it has none for group g"),
        ] {
            let error = format!("{:#}", parse(text.as_bytes(), "g").unwrap_err());
            assert!(error.starts_with(cause), "{text:?}: {error}");
        }
    }
}
