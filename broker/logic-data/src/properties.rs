//! Reads the format of `java.util.Properties.load`: `#` and `!` begin comments, `=`, `:` or white space ends the key, and
//! a backslash at a line's end continues it.

use thiserror::Error;

/// Why a text is not in this format.
#[derive(Debug, Error, PartialEq, Eq)]
#[error("line {line}: {why}")]
pub struct InvalidEscape {
    line: usize,
    why: EscapeError,
}

/// Why a backslash does not begin a valid escape.
#[derive(Debug, Error, PartialEq, Eq)]
enum EscapeError {
    #[error("\\u{0} is not a character")]
    NotACharacter(String),
    #[error("there is nothing after the last backslash")]
    TrailingBackslash,
}

/// The text of a file, without a byte order mark, and with `\n` as the end of each line.
pub fn decode(bytes: &[u8]) -> String {
    let bytes = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
    let text = match std::str::from_utf8(bytes) {
        Ok(text) => text.to_owned(),
        // Java reads properties as Latin-1, which has a character for every byte.
        Err(_) => bytes.iter().copied().map(char::from).collect(),
    };
    text.replace("\r\n", "\n").replace('\r', "\n")
}

/// The keys and values in the result of [`decode`], in order. A key that is set again takes the last value.
///
/// # Errors
/// When a backslash does not begin a valid escape.
pub fn parse(text: &str) -> Result<Vec<(String, String)>, InvalidEscape> {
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

        let (key, value) = property(&logical).map_err(|why| InvalidEscape { line: number + 1, why })?;
        match pairs.iter_mut().find(|(earlier, _)| *earlier == key) {
            Some(earlier) => earlier.1 = value,
            None => pairs.push((key, value)),
        }
    }
    Ok(pairs)
}

/// What Java's properties take for white space within a line.
pub const BLANKS: [char; 3] = [' ', '\t', '\u{c}'];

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
