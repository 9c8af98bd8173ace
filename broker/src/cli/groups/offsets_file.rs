//! A group's offsets in the CSV of `kafka-consumer-groups`: `topic,partition,offset`, with the group in front if a file
//! has several. With a heading, the columns may be in any order.

use std::collections::BTreeMap;
use std::io::Write;
use std::ops::RangeInclusive;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use chronik_client::CommittedOffset;
use csv::{ReaderBuilder, Trim};

use crate::cli::{count, note};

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
    let file = parsed.with_context(|| format!("cannot read the offsets in {}", path.display()))?;
    if file.other_lines > 0 {
        note(format_args!(
            "The file also has {} of other groups than {group}.",
            count(file.other_lines, "line")
        ));
    }
    Ok(file.offsets)
}

fn parse(bytes: &[u8], group: &str) -> Result<ParsedFile> {
    let text = decode(bytes)?;
    // Spreadsheets also save with semicolons or tabs. The last two fields of a line have neither.
    let delimiter = text.trim_end().bytes().rfind(|byte| b",;\t".contains(byte)).unwrap_or(b',');
    let mut builder = ReaderBuilder::new();
    builder.has_headers(false).flexible(true).trim(Trim::All).delimiter(delimiter);

    let mut file = ParsedFile { offsets: Offsets::new(), other_lines: 0 };
    let mut columns = None;
    for record in builder.from_reader(text.as_bytes()).into_records() {
        let record = record?;
        let mut fields: Vec<&str> = record.iter().collect();
        while fields.pop_if(|field| field.is_empty()).is_some() {}
        let line = || format!("line {}", record.position().map_or(0, csv::Position::line));

        // Excel may begin a file with a line that names the separator.
        if matches!(fields[..], [] | ["sep="]) {
            continue;
        }
        if is_heading(&fields) {
            columns = Some(Columns::of_heading(&fields).with_context(line)?);
        } else {
            let columns = columns.get_or_insert_with(|| Columns::of_first_line(&fields));
            file.add(&fields, columns, group).with_context(line)?;
        }
    }
    ensure!(!file.offsets.is_empty(), "it has none for group {group}");
    Ok(file)
}

/// Windows PowerShell's `>` writes UTF-16.
fn decode(bytes: &[u8]) -> Result<String> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    ensure!(!is_malformed, "it is not text in UTF-8 or UTF-16");
    // Files that were joined have a byte-order mark each. With other line ends, the reader would count lines wrongly.
    Ok(text.replace('\u{feff}', "").replace("\r\n", "\n").replace('\r', "\n"))
}

/// A topic may be called `partition`, but its line has numbers.
fn is_heading(fields: &[&str]) -> bool {
    fields.iter().any(|field| field.eq_ignore_ascii_case("partition"))
        && fields.iter().all(|field| field.parse::<i64>().is_err())
}

/// The indexes of a line's fields.
struct Columns {
    group: Option<usize>,
    topic: usize,
    partition: usize,
    offset: usize,
    /// How many fields a line may have. Empty ones at its end do not count.
    width: RangeInclusive<usize>,
}

impl Columns {
    fn of_heading(titles: &[&str]) -> Result<Columns> {
        let find = |names: &[&str]| {
            let mut found = (0..titles.len()).filter(|at| names.contains(&&*titles[*at].to_uppercase()));
            let first = found.next();
            ensure!(found.next().is_none(), "the heading has several columns for the {}", names[0]);
            Ok(first)
        };
        let required =
            |names: &[&str]| find(names)?.with_context(|| format!("the heading has no column {}", names[0]));

        let group = find(&["GROUP", "GROUP-ID", "GROUP_ID"])?;
        let (topic, partition) = (required(&["TOPIC"])?, required(&["PARTITION"])?);
        let offset = required(&["OFFSET", "CURRENT-OFFSET", "NEW-OFFSET"])?;
        let last = topic.max(partition).max(offset).max(group.unwrap_or(0));
        Ok(Columns { group, topic, partition, offset, width: last + 1..=titles.len() })
    }

    /// Without a heading, a fourth field means that the group is in front.
    fn of_first_line(fields: &[&str]) -> Columns {
        let group = (fields.len() == 4).then_some(0);
        let topic = usize::from(group.is_some());
        Columns { group, topic, partition: topic + 1, offset: topic + 2, width: topic + 3..=topic + 3 }
    }
}

#[derive(Debug)]
struct ParsedFile {
    offsets: Offsets,
    /// The number of lines that belong to other groups.
    other_lines: usize,
}

impl ParsedFile {
    fn add(&mut self, fields: &[&str], columns: &Columns, group: &str) -> Result<()> {
        ensure!(
            columns.width.contains(&fields.len()),
            "expected TOPIC,PARTITION,OFFSET in all lines, or GROUP,TOPIC,PARTITION,OFFSET, or the columns of a heading"
        );
        let (topic, partition, offset) =
            (fields[columns.topic], fields[columns.partition], fields[columns.offset]);
        let Ok(partition @ 0..) = partition.parse::<i32>() else { bail!("{partition:?} is not a partition") };
        let Ok(offset @ 0..) = offset.parse::<i64>() else { bail!("{offset:?} is not an offset") };
        if columns.group.is_some_and(|at| fields[at] != group) {
            self.other_lines += 1;
            return Ok(());
        }

        let earlier = self.offsets.insert((topic.to_owned(), partition), offset);
        ensure!(
            earlier.is_none_or(|earlier| earlier == offset),
            "{topic}-{partition} has another offset above"
        );
        Ok(())
    }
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
            "\u{feff}\"g,1\",a,0,5\r\n\u{feff}\"g,1\",b,12,7\r\n",
            "OFFSET,LAG,partition,topic,note\n5,1,0,a\ntopic,partition,current-offset\nb,12,7",
            "a\t0\t5\n \nb\t12\t7\n",
            "\"g,1\",a,0,5\nother,a,0,9\n\"g,1\",b,12,7\n",
        ] {
            assert_eq!(parse(text.as_bytes(), "g,1").unwrap().offsets, expected(), "{text:?}");
        }
        let wide: Vec<u8> = "\u{feff}a,0,5\r\nb,12,7\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(parse(&wide, "g").unwrap().offsets, expected());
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
            assert_eq!(parse(&out, "g,\"1").unwrap().offsets, expected());
            assert!(group.is_some() || out == b"a,0,5\nb,12,7\n");
        }
    }

    #[test]
    fn a_bad_line_is_named_with_its_cause() {
        for (text, cause) in [
            ("a,0,5\r\na,1", "line 2: expected TOPIC,PARTITION,OFFSET"),
            ("a,0,5\na,1,4,7", "line 2: expected TOPIC,PARTITION,OFFSET in all lines"),
            ("a,0,5,note", "line 1: \"note\" is not an offset"),
            ("TOPIC,PARTITION,LAG\na,0,3", "line 1: the heading has no column OFFSET"),
            ("topic,partition,offset,new-offset", "line 1: the heading has several columns for the OFFSET"),
            ("a,partition,5", "line 1: \"partition\" is not a partition"),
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
