//! Splits input into lines, as people save them: with a byte-order mark, with any line ends, and in UTF-16.

use std::io::{self, BufRead, Cursor, ErrorKind, Read};

use bytes::Bytes;

use crate::cli::note;

/// A line with its number, which begins at 1.
pub type Line = (u64, Bytes);

/// The default of `socket.request.max.bytes`.
pub const LINE_BYTES_MAX: usize = 100 << 20;

/// Passes each line to `take`, until that returns false. A byte-order mark and the line ends are not part of a line.
pub fn read_lines(input: impl BufRead, limit: usize, take: &mut dyn FnMut(Line) -> bool) -> io::Result<()> {
    let mut input = decoded(input)?;
    let mut line = read_line(&mut input, b'\n', limit)?;

    let mut end = b'\n';
    if has_only_carriage_returns(&line) {
        note("The input's lines end in CR alone. To send it as one record, use --whole.");
        end = b'\r';
        input = Box::new(Cursor::new(line).chain(input));
        line = read_line(&mut input, end, limit)?;
    }

    for number in 1.. {
        if line.is_empty() || number == 1 && line == "\u{feff}".as_bytes() {
            break;
        }
        let text = without_marks(line, number, end);
        if text.len() > limit {
            return Err(too_long(format_args!("line {number}"), limit));
        }
        if !take((number, text)) {
            break;
        }
        line = read_line(&mut input, end, limit)?;
    }
    Ok(())
}

/// All of the input, unchanged.
pub fn read_whole(input: impl Read, limit: usize) -> io::Result<Bytes> {
    let mut all = Vec::new();
    input.take(limit as u64 + 1).read_to_end(&mut all)?;
    if all.len() > limit { Err(too_long("it", limit)) } else { Ok(all.into()) }
}

fn too_long(what: impl std::fmt::Display, limit: usize) -> io::Error {
    let limit = chronik_client::readable(limit as u64);
    io::Error::new(ErrorKind::InvalidData, format!("{what} is longer than {limit}, the limit for a record"))
}

/// A line with its end, or enough of it to see that it is too long. Empty at the end of the input.
fn read_line(input: &mut impl BufRead, end: u8, limit: usize) -> io::Result<Vec<u8>> {
    const MARKS_BYTES_MAX: usize = "\u{feff}\r\n".len();
    let mut line = Vec::new();
    input.take((limit + MARKS_BYTES_MAX + 1) as u64).read_until(end, &mut line)?;
    Ok(line)
}

fn without_marks(mut line: Vec<u8>, number: u64, end: u8) -> Bytes {
    if line.pop_if(|last| *last == end).is_some() && end == b'\n' {
        line.pop_if(|last| *last == b'\r');
    }
    let has_mark = number == 1 && line.starts_with("\u{feff}".as_bytes());
    Bytes::from(line).slice(if has_mark { "\u{feff}".len() } else { 0 }..)
}

/// Whether the first line is really text with the line ends of old Macs, as spreadsheets still save it.
fn has_only_carriage_returns(line: &[u8]) -> bool {
    line.contains(&b'\r') && line.iter().all(|byte| !byte.is_ascii_control() || b"\r\t".contains(byte))
}

/// Converts the input to UTF-8 if it begins with the byte-order mark of UTF-16.
fn decoded<'a>(mut input: impl BufRead + 'a) -> io::Result<Box<dyn BufRead + 'a>> {
    let unit: fn([u8; 2]) -> u16 = match input.fill_buf()? {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => {
            return Err(io::Error::new(ErrorKind::InvalidData, "it is UTF-32; save it as UTF-8"));
        }
        [0xff, 0xfe, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] => u16::from_be_bytes,
        _ => return Ok(Box::new(input)),
    };
    note("The input is UTF-16, and is sent as UTF-8.");
    Ok(Box::new(io::BufReader::new(Utf16 { input, unit })))
}

/// Reads UTF-16 as UTF-8, a character at a time, so that a line in a pipe does not wait for the next.
struct Utf16<R> {
    input: R,
    unit: fn([u8; 2]) -> u16,
}

impl<R: BufRead> Utf16<R> {
    fn next_unit(&mut self) -> Option<u16> {
        let mut bytes = [0; 2];
        self.input.read_exact(&mut bytes).ok().map(|()| (self.unit)(bytes))
    }
}

impl<R: BufRead> Read for Utf16<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        if self.input.fill_buf()?.is_empty() {
            return Ok(0);
        }
        match char::decode_utf16(std::iter::from_fn(|| self.next_unit())).next() {
            Some(Ok(letter)) => letter.encode_utf8(&mut [0; 4]).as_bytes().read(buf),
            _ => Err(io::Error::new(ErrorKind::InvalidData, "it begins as UTF-16, but continues otherwise")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: usize = 8;

    fn read(input: impl BufRead) -> io::Result<Vec<Bytes>> {
        let mut lines = Vec::new();
        read_lines(input, LIMIT, &mut |(number, line)| {
            lines.push(line);
            number == lines.len() as u64
        })?;
        Ok(lines)
    }

    #[test]
    fn files_are_read_as_people_save_them() {
        let cases: [(&[u8], &[&str]); 10] = [
            (b"a\nb\n", &["a", "b"]),
            (b"a\nb", &["a", "b"]),
            (b"\xef\xbb\xbf12345678\r\nb\r\n", &["12345678", "b"]),
            (b"a\tb\n\n\xef\xbb\xbfc \n", &["a\tb", "", "\u{feff}c "]),
            (b"a\rb\r", &["a", "b"]),
            (b"one\rtwo\rthree\r\rfour", &["one", "two", "three", "", "four"]),
            (b"a\rb\nc\r", &["a\rb", "c\r"]),
            (b"\0\r\x01", &["\0\r\x01"]),
            (b"", &[]),
            (b"\xef\xbb\xbf", &[]),
        ];
        for (input, lines) in cases {
            assert_eq!(read(input).unwrap(), lines, "{input:?}");
        }
    }

    #[test]
    fn utf_16_becomes_utf_8() {
        for bytes_of in [u16::to_le_bytes, u16::to_be_bytes] {
            // The first letter has the byte of a line feed.
            let input: Vec<u8> = "\u{feff}\u{10a}é\r\n😀\r\n".encode_utf16().flat_map(bytes_of).collect();
            assert_eq!(read(&input[..]).unwrap(), ["\u{10a}é", "😀"]);
            assert!(read(&input[..input.len() - 1]).unwrap_err().to_string().contains("continues otherwise"));
        }
    }

    #[test]
    fn input_without_an_end_is_refused_at_the_limit() {
        let endless = || io::BufReader::new(b"a\n".chain(io::repeat(b'x')));
        assert!(read(endless()).unwrap_err().to_string().starts_with("line 2 is longer than 8 B"));
        assert!(read_whole(endless(), LIMIT).is_err());
    }
}
