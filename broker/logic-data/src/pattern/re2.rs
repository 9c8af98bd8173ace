//! Translates an expression of RE2/J into the syntax of the regex library. What both read alike, or RE2 refuses, is copied.

use std::fmt::Write as _;

/// The characters that an escape or a part of a class stands for.
enum Item<'a> {
    Literal(char),
    /// A class or an assertion, in the library's syntax.
    Translated(String),
    Copied(&'a str),
}

pub fn translate(expression: &str) -> String {
    let mut translator = Translator { rest: expression, out: String::new() };
    while !translator.rest.is_empty() {
        translator.next_token();
    }
    translator.out
}

struct Translator<'a> {
    rest: &'a str,
    out: String,
}

impl<'a> Translator<'a> {
    /// Skips `prefix` if the rest begins with it.
    fn skip(&mut self, prefix: &str) -> bool {
        self.rest.strip_prefix(prefix).map(|rest| self.rest = rest).is_some()
    }

    fn take(&mut self, bytes: usize) -> &'a str {
        let (taken, rest) = self.rest.split_at(bytes);
        self.rest = rest;
        taken
    }

    fn take_char(&mut self) -> Option<char> {
        self.rest.chars().next().inspect(|character| _ = self.take(character.len_utf8()))
    }

    /// Takes everything up to and including `end`, if that comes.
    fn take_through(&mut self, end: &str) -> Option<&'a str> {
        self.rest.find(end).map(|at| self.take(at + end.len()))
    }

    fn write(&mut self, item: Item<'_>) {
        match item {
            // As a number, it means the same inside and outside of a class. Writing to a string cannot fail.
            Item::Literal(character) => _ = write!(self.out, r"\x{{{:x}}}", u32::from(character)),
            Item::Translated(text) => self.out.push_str(&text),
            Item::Copied(text) => self.out.push_str(text),
        }
    }

    fn next_token(&mut self) {
        if self.skip(r"\Q") {
            let (quoted, rest) = self.rest.split_once(r"\E").unwrap_or((self.rest, ""));
            self.out.push_str(&regex::escape(quoted));
            self.rest = rest;
        } else if self.skip("[") {
            self.class();
        } else if self.rest.starts_with('\\') {
            let item = self.escape();
            self.write(item);
        } else if self.rest.starts_with('{') && !starts_with_repetition(self.rest) {
            self.take(1);
            self.write(Item::Literal('{'));
        } else if let Some(bytes) = named_group_bytes(self.rest) {
            // RE2 allows more names, and nothing here uses them.
            self.take(bytes);
            self.out.push('(');
        } else if !self.skip("(?)") {
            let character = self.take_char();
            self.out.extend(character);
        }
    }

    /// RE2 has neither nested classes nor operations on them, and a hyphen is literal unless it is between two characters.
    fn class(&mut self) {
        let opening = if self.skip("^") { "[^" } else { "[" };
        self.out.push_str(opening);

        let mut is_first = true;
        while !self.rest.is_empty() {
            if !std::mem::take(&mut is_first) && self.skip("]") {
                return self.out.push(']');
            }
            if self.rest.starts_with("[:")
                && let Some(name) = self.take_through(":]")
            {
                self.out.push_str(name);
                continue;
            }

            let low = self.class_item();
            let is_range = matches!(low, Item::Literal(_)) && !self.rest.starts_with("-]") && self.skip("-");
            self.write(low);
            if is_range {
                self.out.push('-');
                let high = self.class_item();
                self.write(high);
            }
        }
    }

    fn class_item(&mut self) -> Item<'a> {
        if self.rest.starts_with('\\') {
            return self.escape();
        }
        self.take_char().map_or(Item::Copied(""), Item::Literal)
    }

    /// The rest must begin with a backslash.
    fn escape(&mut self) -> Item<'a> {
        let start = self.rest;
        self.take(1);
        let translated = |text: &str| Some(Item::Translated(text.to_owned()));
        let item = match self.take_char() {
            Some('d') => translated("[0-9]"),
            Some('D') => translated("[^0-9]"),
            Some('s') => translated(r"[\t\n\f\r ]"),
            Some('S') => translated(r"[^\t\n\f\r ]"),
            Some('w') => translated("[0-9A-Za-z_]"),
            Some('W') => translated("[^0-9A-Za-z_]"),
            Some('b') => translated(r"(?-u:\b)"),
            Some('B') => translated(r"(?-u:\B)"),
            Some(letter @ ('p' | 'P')) => self.unicode_class(letter == 'P'),
            Some('x') => self.hexadecimal().map(Item::Literal),
            Some(digit @ '0'..='7') => self.octal(digit).map(Item::Literal),
            Some(letter @ ('a' | 'f' | 'n' | 'r' | 't' | 'v')) => "afnrtv"
                .chars()
                .zip("\x07\x0c\n\r\t\x0b".chars())
                .find(|(known, _)| *known == letter)
                .map(|(_, it)| Item::Literal(it)),
            Some(other) if !other.is_ascii_alphanumeric() => Some(Item::Literal(other)),
            _ => None,
        };
        item.unwrap_or(Item::Copied(&start[..start.len() - self.rest.len()]))
    }

    fn unicode_class(&mut self, is_negated: bool) -> Option<Item<'a>> {
        let (is_negated, name) = if self.skip("{") {
            (is_negated != self.skip("^"), self.take_through("}")?.to_owned())
        } else {
            (is_negated, format!("{}}}", self.take_char()?))
        };
        Some(Item::Translated(format!(r"\{}{{{name}", if is_negated { 'P' } else { 'p' })))
    }

    fn hexadecimal(&mut self) -> Option<char> {
        let digits = if self.skip("{") {
            self.take_through("}")?.strip_suffix('}')?
        } else {
            self.take(self.rest.get(..2)?.len())
        };
        let is_number = digits.bytes().all(|digit| digit.is_ascii_hexdigit());
        char::from_u32(u32::from_str_radix(digits, 16).ok().filter(|_| is_number)?)
    }

    /// Up to three digits. A single one other than 0 would be a back-reference.
    fn octal(&mut self, first: char) -> Option<char> {
        let more = self.rest.bytes().take(2).take_while(|digit| (b'0'..=b'7').contains(digit)).count();
        let digits = format!("{first}{}", self.take(more));
        char::from_u32(u32::from_str_radix(&digits, 8).ok().filter(|_| more > 0 || first == '0')?)
    }
}

/// Whether the text begins with `{N}`, `{N,}` or `{N,M}`. RE2 takes any other brace literally.
fn starts_with_repetition(text: &str) -> bool {
    let inside = &text[1..];
    let (bounds, after) =
        inside.split_at(inside.bytes().take_while(|byte| b"0123456789,".contains(byte)).count());
    let is_number =
        |text: &str| !text.is_empty() && !text.contains(',') && (text == "0" || !text.starts_with('0'));
    let (least, most) = bounds.split_once(',').unwrap_or((bounds, ""));
    after.starts_with('}') && is_number(least) && (most.is_empty() || is_number(most))
}

/// The length of `(?P<NAME>` or `(?<NAME>` at the start of the text.
fn named_group_bytes(text: &str) -> Option<usize> {
    let name = text.strip_prefix("(?P<").or_else(|| text.strip_prefix("(?<"))?;
    let after =
        name.trim_start_matches(|character: char| character.is_ascii_alphanumeric() || character == '_');
    (after.len() < name.len() && after.starts_with('>')).then(|| text.len() - after.len() + 1)
}

#[cfg(test)]
mod tests {
    use super::super::compile_re2;

    /// Each expression with a name that it matches in RE2/J 1.8, and one that it does not.
    const CASES: [(&str, &str, &str); 24] = [
        (r"orders\.\w{1,64}", "orders.eu_1", "orders.é"),
        (r"\w{1,32}\.\w{1,32}", "orders.eu_1", "orders"),
        (r"[\w.-]{1,249}", "orders.eu-1", "a/b"),
        (r"orders[\w-.]+", "orders-a.b", "orders/"),
        (r"[\w-_]+", "a-_", "a."),
        (r"\d\D\s\S\W", "1a a.", "٣a a."),
        (r"a\b-\B-", "a--", "a-a"),
        (r"[a-c-e]", "-", "d"),
        (r"[+--]", ",", "."),
        (r"[a&&b]", "&", "c"),
        (r"[a~~b]", "~", "c"),
        (r"[[a]]", "[]", "a"),
        (r"[]a]", "]", "b"),
        (r"[^]a]", "b", "]"),
        (r"[[:alpha:]-]+", "a-b", "1"),
        (r"[^\W_]", "a", "_"),
        (r"a{,2}", "a{,2}", "aa"),
        (r"${env}|a{01}|b{2,}", "a{01}", "a"),
        (r"\<a\>\_", "<a>_", "a_"),
        (r"\101\x42\x{43}\0?", "ABC", "AB"),
        (r"\p{^Lu}\PL[\pN-]", "a1-", "A1-"),
        (r"(?P<1st>a)(?<b>b)(?)", "ab", "a"),
        (r"(?i)\Qa.[\E[b-d]", "A.[C", "ax[c"),
        (r"[\x41-\103\t-\r]+", "AB\n", "D"),
    ];

    #[test]
    fn expressions_mean_what_they_do_in_re2() {
        for (expression, matching, other) in CASES {
            let regex = compile_re2(expression).unwrap_or_else(|why| panic!("{expression}: {why}"));
            assert_eq!([matching, other].map(|name| regex.is_match(name)), [true, false], "{expression}");
        }
    }

    #[test]
    fn an_error_quotes_the_expression_as_it_was_written() {
        for expression in [r"\w[a", r"\w[b-a]", r"\w(?!a)", r"(\w)\1", r"\w\", r"\w\xé", r"\w\p{", r"\w[a-"]
        {
            assert!(compile_re2(expression).unwrap_err().contains(expression), "{expression}");
        }
    }
}
