//! Regular expressions that users write, which must match a whole name. They are compiled within limits.

mod re2;

use regex::{Regex, RegexBuilder};
use regex_automata::nfa::thompson::NFA;

/// The maximum size of a compiled expression, in bytes.
const SIZE_LIMIT: usize = 1 << 20;

/// For the expressions of Kafka's requests, which mean what they do in RE2/J. So `\w` has only ASCII characters.
///
/// # Errors
/// As for [`compile`].
pub fn compile_re2(expression: &str) -> Result<Regex, String> {
    // What only the library's own syntax allows stays valid, and its error messages quote the user's text.
    compile(&re2::translate(expression)).or_else(|_| compile(expression))
}

/// Supports most of the syntax of RE2 and Java, without look-around and back-references. Classes such as `\w` are those of Unicode.
///
/// # Errors
/// A description of what is wrong with the expression, for users.
pub fn compile(expression: &str) -> Result<Regex, String> {
    let expression = without_quotes(expression);
    // Compiled on its own first, since the added parentheses could make an invalid expression valid.
    build(&expression)?;
    build(&format!(r"\A(?:{expression})\z"))
}

fn build(expression: &str) -> Result<Regex, String> {
    if is_too_large(expression) {
        return Err(regex::Error::CompiledTooBig(SIZE_LIMIT).to_string());
    }
    RegexBuilder::new(expression).size_limit(usize::MAX).build().map_err(|e| e.to_string())
}

/// `RegexBuilder` has a limit of its own, but with the cargo feature `perf` it also applies to the larger automaton for searching
/// backwards. Expressions are stored, so all builds of broker and operator must accept the same ones.
fn is_too_large(expression: &str) -> bool {
    let compiled =
        NFA::compiler().configure(NFA::config().nfa_size_limit(Some(SIZE_LIMIT))).build(expression);
    compiled.is_err_and(|error| error.size_limit().is_some())
}

/// Escapes text between `\Q` and `\E` (or the end), which RE2 takes literally. The regex library does not support
/// this syntax.
fn without_quotes(expression: &str) -> String {
    let mut plain = String::with_capacity(expression.len());
    let mut rest = expression;
    while let Some(at) = rest.find('\\') {
        let (before, escape) = rest.split_at(at);
        plain.push_str(before);
        if let Some(quoted) = escape.strip_prefix(r"\Q") {
            let (quoted, after) = quoted.split_once(r"\E").unwrap_or((quoted, ""));
            plain.push_str(&regex::escape(quoted));
            rest = after;
        } else {
            let escaped = escape.chars().nth(1).map_or(1, |escaped| 1 + escaped.len_utf8());
            let (pair, after) = escape.split_at(escaped);
            plain.push_str(pair);
            rest = after;
        }
    }
    plain + rest
}

#[cfg(test)]
mod tests {
    use super::compile;

    #[test]
    fn the_size_limit_does_not_depend_on_the_features_of_the_library() {
        assert!(compile(r"\w{50}").unwrap().is_match(&"a".repeat(50)));
        assert_eq!(compile(r"\w{51}").unwrap_err(), "Compiled regex exceeds size limit of 1048576 bytes.");
    }

    #[test]
    fn groups_can_be_nested_248_deep() {
        let nested = |depth| format!("{}a{}", "(".repeat(depth), ")".repeat(depth));
        assert!(matches(&nested(248), "a"));
        assert!(compile(&nested(249)).unwrap_err().contains("nested parentheses"));
    }

    fn matches(expression: &str, topic: &str) -> bool {
        compile(expression).unwrap().is_match(topic)
    }

    #[test]
    fn an_expression_must_match_the_whole_name() {
        assert!(matches("a|ab", "ab"));
        assert!(matches("foo.*", "foo-1"));
        assert!(!matches("foo", "foo-1"));
        assert!(!matches("o+", "foo"));
        assert!(matches("", ""));
        assert!(!matches("", "a"));
    }

    #[test]
    fn quoted_text_is_literal() {
        assert!(matches(r"\Qa.b\E", "a.b"));
        assert!(!matches(r"\Qa.b\E", "a-b"));
        assert!(matches(r"\Qa.b", "a.b"));
        assert!(matches(r"x\Q.\E.*\Q-\E\d", "x.yz-1"));
        assert!(matches(r"\\Q", r"\Q"), "a backslash, and a letter");
    }

    #[test]
    fn invalid_expressions_are_rejected() {
        for expression in ["(", "a)|(b", "*", "[", r"\", "a{1000}{1000}{1000}", r"(?!a)", r"(a)\1"] {
            assert!(compile(expression).is_err(), "{expression}");
        }
        assert!(compile(&"(".repeat(1000)).is_err());
    }
}
