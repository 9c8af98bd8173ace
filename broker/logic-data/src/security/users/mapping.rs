//! `ssl.principal.mapping.rules` (KIP-371): from the subject of a certificate to a user's name.

use regex::{Captures, Regex};

use crate::pattern;

/// The first rule that matches the whole subject counts.
#[derive(Clone, Debug)]
pub struct MappingRules(Vec<Rule>);

#[derive(Clone, Debug)]
enum Rule {
    Subject,
    Replace { pattern: Regex, replacement: String, case: fn(&str) -> String },
}

impl MappingRules {
    /// # Errors
    /// What is wrong, for users.
    pub fn parse(text: &str) -> Result<MappingRules, String> {
        const FORM: &str = "must be a list of DEFAULT and RULE:pattern/replacement/, optionally \
                            followed by L (lower case) or U (upper case)";
        let mut rules = Vec::new();
        let mut rest = text.trim();
        while !rest.is_empty() {
            // The pattern and the replacement may contain commas, so they are taken before the next comma is searched.
            let mut parts = None;
            if let Some(rule) = rest.strip_prefix("RULE:") {
                let (pattern, after) = until_slash(rule).ok_or(FORM)?;
                let (replacement, after) = until_slash(after).ok_or(FORM)?;
                parts = Some((pattern::compile(pattern)?, replacement.to_owned()));
                rest = after;
            }

            let (end, after) = rest.split_once(',').unwrap_or((rest, ""));
            let replace = |(pattern, replacement), case| Rule::Replace { pattern, replacement, case };
            rules.push(match (parts, end.trim()) {
                (None, "DEFAULT") => Rule::Subject,
                (Some(parts), "") => replace(parts, str::to_owned),
                (Some(parts), "L") => replace(parts, str::to_lowercase),
                (Some(parts), "U") => replace(parts, str::to_uppercase),
                _ => return Err(FORM.to_owned()),
            });
            rest = after.trim_start();
        }
        Ok(MappingRules(rules))
    }

    /// `None` if no rule matches, or the name would be empty.
    pub fn user(&self, subject: &str) -> Option<String> {
        let user = self.0.iter().find_map(|rule| match rule {
            Rule::Subject => Some(subject.to_owned()),
            Rule::Replace { pattern, replacement, case } => {
                Some(case(&expand(replacement, &pattern.captures(subject)?)))
            }
        });
        user.filter(|user| !user.is_empty())
    }
}

fn until_slash(text: &str) -> Option<(&str, &str)> {
    let mut escaped = false;
    text.split_once(|c| {
        let is_end = c == '/' && !escaped;
        escaped = c == '\\' && !escaped;
        is_end
    })
}

/// As in Java, where `$1_a` is the first group and `_a`. The regex library would look for a group `1_a`.
fn expand(replacement: &str, groups: &Captures<'_>) -> String {
    let mut name = String::new();
    let mut chars = replacement.chars().peekable();
    while let Some(c) = chars.next() {
        match c {
            '\\' => name.extend(chars.next()),
            '$' if chars.next_if_eq(&'{').is_some() => {
                let group: String = chars.by_ref().take_while(|c| *c != '}').collect();
                name.extend(groups.name(&group).map(|found| found.as_str()));
            }
            // As many digits as still are the number of a group.
            '$' => {
                let mut group = None;
                while let Some(digit) = chars.peek().and_then(|c| c.to_digit(10))
                    && let longer = group.unwrap_or(0) * 10 + digit as usize
                    && longer < groups.len()
                {
                    group = Some(longer);
                    chars.next();
                }
                name.push_str(
                    group.map_or("$", |group| groups.get(group).map_or("", |found| found.as_str())),
                );
            }
            c => name.push(c),
        }
    }
    name
}
