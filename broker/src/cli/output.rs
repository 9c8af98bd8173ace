//! What the tools print: lists as tables for people or as JSON for programs, and messages.

use std::fmt::Display;
use std::io::{self, ErrorKind, Write};
use std::sync::mpsc;
use std::time::Duration;

use anyhow::Result;
use serde_json::Value;

use super::escape;

/// How long [`note_without_blocking`] waits for standard error.
const NOTE_LIMIT: Duration = Duration::from_millis(200);

/// A list with named columns.
#[derive(Debug)]
pub struct Table<const COLUMNS: usize> {
    names: [&'static str; COLUMNS],
    rows: Vec<[Value; COLUMNS]>,
}

impl<const COLUMNS: usize> Table<COLUMNS> {
    /// Creates a list. The column names are in capitals.
    pub fn new(names: [&'static str; COLUMNS], rows: impl IntoIterator<Item = [Value; COLUMNS]>) -> Self {
        Self { names, rows: rows.into_iter().collect() }
    }

    /// Prints the list, or the text `empty` if it has no rows. As JSON, an empty list is `[]`.
    ///
    /// # Errors
    /// When the output is closed.
    pub fn list(&self, json: bool, empty: &str, out: &mut impl Write) -> Result<()> {
        if json { Ok(writeln!(out, "{:#}", self.json())?) } else { self.print_or(empty, out) }
    }

    /// Prints the list as a table, or the text `empty` if it has no rows.
    ///
    /// # Errors
    /// When the output is closed.
    pub fn print_or(&self, empty: &str, out: &mut impl Write) -> Result<()> {
        if self.rows.is_empty() { Ok(writeln!(out, "{empty}")?) } else { self.print(out) }
    }

    /// Prints the list as a table.
    ///
    /// # Errors
    /// When the output is closed.
    pub fn print(&self, out: &mut impl Write) -> Result<()> {
        let header = self.names.map(str::to_owned).to_vec();
        let rows = self.rows.iter().map(|row| row.iter().map(cell).collect());
        table(out, std::iter::once(header).chain(rows).collect())
    }

    /// An array with an object for each row. `IN SYNC` becomes `in_sync`.
    pub fn json(&self) -> Value {
        let names = self.names.map(|name| name.to_lowercase().replace(' ', "_"));
        let object =
            |row: &[Value; COLUMNS]| names.iter().cloned().zip(row.iter().cloned()).collect::<Value>();
        self.rows.iter().map(object).collect()
    }
}

/// A value in a cell of a table.
fn cell(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Null | Value::Bool(false) => "-".to_owned(),
        Value::Bool(true) => "yes".to_owned(),
        Value::Array(values) if values.is_empty() => "-".to_owned(),
        Value::Array(values) => values.iter().map(cell).collect::<Vec<_>>().join(","),
        other => other.to_string(),
    }
}

/// Prints a table. Columns are as wide as their widest cell, and separated by two spaces.
///
/// # Errors
/// When the output is closed.
pub fn table(out: &mut impl Write, rows: Vec<Vec<String>>) -> Result<()> {
    let escaped = |row: Vec<String>| row.iter().map(|cell| escape::one_line(cell).into_owned()).collect();
    let rows: Vec<Vec<String>> = rows.into_iter().map(escaped).collect();

    let columns = rows.iter().map(Vec::len).max().unwrap_or(0);
    let width = |at: usize| rows.iter().filter_map(|row| row.get(at)).map(|cell| cell.chars().count()).max();
    let widths: Vec<usize> = (0..columns).map(|at| width(at).unwrap_or(0)).collect();
    for row in &rows {
        let cells = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:width$}", width = *width));
        writeln!(out, "{}", cells.collect::<Vec<_>>().join("  ").trim_end())?;
    }
    Ok(())
}

/// A number and its noun, such as `1 partition` or `3 partitions`.
pub fn count(number: impl Display, noun: &str) -> String {
    let number = number.to_string();
    let (stem, ending) = match noun {
        _ if number == "1" => (noun, ""),
        _ if noun.ends_with("ch") => (noun, "es"),
        _ => noun.strip_suffix('y').map_or((noun, "s"), |stem| (stem, "ies")),
    };
    format!("{number} {stem}{ending}")
}

/// Prints a message on standard error. A write error is ignored, so that the work continues.
pub fn note(message: impl Display) {
    let line = format!("{message}\n");
    let _ = io::stderr().write_all(escape::lines(&line).as_bytes());
}

/// Like [`note`], for a command with work that must not wait. Standard error may be the same full pipe as its output.
pub fn note_without_blocking(message: impl Display) {
    let message = message.to_string();
    let (done, is_done) = mpsc::channel();
    let printing = std::thread::Builder::new().spawn(move || {
        note(message);
        let _ = done.send(());
    });
    if printing.is_ok() {
        let _ = is_done.recv_timeout(NOTE_LIMIT);
    }
}

/// The output of a command that must complete, even if nobody reads its messages any more. Writing never fails; the
/// first error is kept until [`finish`](Self::finish).
pub struct DeferredErrorWriter<W> {
    out: W,
    result: io::Result<()>,
}

impl<W: Write> DeferredErrorWriter<W> {
    /// Writes to `out`.
    pub fn new(out: W) -> Self {
        Self { out, result: Ok(()) }
    }

    /// Returns the first error of the output.
    ///
    /// # Errors
    /// When the output was closed or full.
    pub fn finish(mut self) -> io::Result<()> {
        self.flush()?;
        self.result
    }
}

impl<W: Write> Write for DeferredErrorWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.result.is_ok() {
            self.result = self.out.write_all(bytes);
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.result.is_ok() {
            self.result = self.out.flush();
        }
        Ok(())
    }
}

/// Whether a command failed only because the reader of its output has ended, as in `chronik config | head`.
pub fn is_closed_pipe(error: &anyhow::Error) -> bool {
    error.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == ErrorKind::BrokenPipe)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn lists_are_tables_or_json() {
        let shown = |rows: Vec<[Value; 3]>, json| {
            let mut out = Vec::new();
            Table::new(["A", "IN SYNC", "LAST"], rows).list(json, "None.", &mut out).unwrap();
            String::from_utf8(out).unwrap()
        };
        let rows = || {
            vec![
                ["wide one".into(), vec![1, 2].into(), None::<i64>.into()],
                [7.into(), "x".into(), true.into()],
            ]
        };
        assert_eq!(
            shown(rows(), false),
            "A         IN SYNC  LAST\nwide one  1,2      -\n7         x        yes\n"
        );
        let expected = json!([
            {"a": "wide one", "in_sync": [1, 2], "last": null},
            {"a": 7, "in_sync": "x", "last": true},
        ]);
        assert_eq!(serde_json::from_str::<Value>(&shown(rows(), true)).unwrap(), expected);
        assert_eq!((shown(vec![], false).as_str(), shown(vec![], true).as_str()), ("None.\n", "[]\n"));
    }

    #[test]
    fn one_is_not_many() {
        let counted = [(1, "partition"), (0, "record"), (2, "batch"), (3, "entry"), (1, "entry")];
        assert_eq!(
            counted.map(|(number, noun)| count(number, noun)),
            ["1 partition", "0 records", "2 batches", "3 entries", "1 entry"]
        );
    }

    #[test]
    fn the_first_write_error_is_deferred() {
        struct Closed;
        impl Write for Closed {
            fn write(&mut self, _: &[u8]) -> io::Result<usize> {
                Err(ErrorKind::BrokenPipe.into())
            }
            fn flush(&mut self) -> io::Result<()> {
                Err(ErrorKind::Other.into())
            }
        }
        let mut out = DeferredErrorWriter::new(Closed);
        assert!(writeln!(out, "one").is_ok() && writeln!(out, "two").is_ok());
        assert_eq!(out.finish().unwrap_err().kind(), ErrorKind::BrokenPipe);
        assert!(DeferredErrorWriter::new(Vec::new()).finish().is_ok());
    }

    #[test]
    fn only_a_closed_pipe_ends_quietly() {
        let of = |kind: ErrorKind| anyhow::Error::from(io::Error::from(kind));
        assert!(is_closed_pipe(&of(ErrorKind::BrokenPipe)));
        assert!(!is_closed_pipe(&of(ErrorKind::StorageFull)));
        // A broker that closes the connection is an error.
        let lost = chronik_client::ClientError::Io {
            address: "a:1".to_owned(),
            source: ErrorKind::BrokenPipe.into(),
        };
        assert!(!is_closed_pipe(&lost.into()));
    }
}
