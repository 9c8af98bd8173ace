//! The value of `sasl.jaas.config`: `MODULE required name="value" …;`, with comments as in Java between its parts.

use std::collections::BTreeMap;

const MODULES: [&str; 3] =
    ["plain.PlainLoginModule", "scram.ScramLoginModule", "oauthbearer.OAuthBearerLoginModule"];

/// The options of one of Kafka's own login modules.
///
/// # Errors
/// What is wrong, phrased to follow the setting's name. It quotes nothing of the value, which has secrets.
pub fn options(text: &str) -> Result<BTreeMap<String, String>, &'static str> {
    let (module, options) = parse(text).ok_or("must have the form: MODULE required name=\"value\" ...;")?;
    match module.strip_prefix("org.apache.kafka.common.security.") {
        Some(name) if MODULES.contains(&name) => Ok(options),
        _ => Err(
            "must name Kafka's PlainLoginModule, ScramLoginModule or OAuthBearerLoginModule with its package",
        ),
    }
}

fn parse(mut rest: &str) -> Option<(String, BTreeMap<String, String>)> {
    let module = word(&mut rest)?;
    let flag = word(&mut rest)?.to_lowercase();
    let mut options = BTreeMap::new();
    while !blanks_skipped(rest)?.starts_with(';') {
        let name = word(&mut rest)?;
        rest = blanks_skipped(rest)?.strip_prefix('=')?;
        options.insert(name, word(&mut rest)?);
    }
    let is_over = blanks_skipped(blanks_skipped(rest)?.strip_prefix(';')?)?.is_empty();
    (is_over && ["required", "requisite", "sufficient", "optional"].contains(&flag.as_str()))
        .then_some((module, options))
}

/// The text after white space and comments; `None` if a comment does not end.
fn blanks_skipped(mut text: &str) -> Option<&str> {
    loop {
        text = text.trim_start();
        text = match (text.strip_prefix("//"), text.strip_prefix("/*")) {
            (Some(comment), _) => comment.split_once(['\n', '\r']).map_or("", |(_, after)| after),
            (_, Some(comment)) => comment.split_once("*/")?.1,
            _ => return Some(text),
        };
    }
}

/// Takes a word, or a text in quotes.
fn word(rest: &mut &str) -> Option<String> {
    let text = blanks_skipped(rest)?;
    let mut chars = text.chars();
    let Some(quote) = chars.next().filter(|c| matches!(c, '"' | '\'')) else {
        let (word, after) = text.split_at(text.find(|c: char| c.is_whitespace() || "=;\"'".contains(c))?);
        *rest = after;
        return (!word.is_empty()).then(|| word.to_owned());
    };

    let mut word = String::new();
    loop {
        word.push(match chars.next()? {
            '\\' => match chars.next()? {
                'n' => '\n',
                'r' => '\r',
                't' => '\t',
                other => other,
            },
            c if c == quote => break,
            c => c,
        });
    }
    *rest = chars.as_str();
    Some(word)
}
