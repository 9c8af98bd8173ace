//! Keeps control characters from the terminal. Any client chooses the names of its groups, members and transactions.

use std::borrow::Cow;
use std::io::{self, Write};

/// Whether a terminal would obey the character: a control character, or one that reverses the direction of text.
pub fn is_unsafe(letter: char) -> bool {
    letter.is_control() || matches!(letter, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// The escapes are those of JSON, so that JSON stays valid and keeps its meaning.
fn escape_except<'a>(text: &'a str, allowed: &[char]) -> Cow<'a, str> {
    let needs_escape = |letter: char| is_unsafe(letter) && !allowed.contains(&letter);
    if !text.contains(needs_escape) {
        return text.into();
    }

    let mut escaped = String::with_capacity(text.len());
    for letter in text.chars() {
        match letter {
            _ if !needs_escape(letter) => escaped.push(letter),
            '\n' | '\r' | '\t' => escaped.extend(letter.escape_default()),
            _ => escaped.push_str(&format!("\\u{:04x}", u32::from(letter))),
        }
    }
    escaped.into()
}

/// Text that must stay in its line or cell.
pub fn one_line(text: &str) -> Cow<'_, str> {
    escape_except(text, &[])
}

/// Text with its own lines and tabs.
pub fn lines(text: &str) -> Cow<'_, str> {
    escape_except(text, &['\n', '\t'])
}

/// Standard output for text, which escapes everything as [`lines`] does.
pub fn stdout() -> impl Write {
    Escaping(io::stdout().lock())
}

struct Escaping<W>(W);

impl<W: Write> Write for Escaping<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write_all(lines(&String::from_utf8_lossy(bytes)).as_bytes())?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    const NAME: &str = "é\x1b[2J\u{9b}\x7f\u{202e}\r\n\t";

    #[test]
    fn a_name_stays_in_its_line() {
        assert_eq!(one_line(NAME), r"é\u001b[2J\u009b\u007f\u202e\r\n\t");
    }

    #[test]
    fn json_keeps_its_meaning() {
        let mut out = Escaping(Vec::new());
        write!(out, "{:#}", json!({ "name": NAME })).unwrap();
        let printed = String::from_utf8(out.0).unwrap();
        assert!(!printed.replace('\n', "").contains(is_unsafe), "{printed:?}");
        assert_eq!(serde_json::from_str::<Value>(&printed).unwrap()["name"], NAME);
    }
}
