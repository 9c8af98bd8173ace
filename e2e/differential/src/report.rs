//! Prints the results of a run.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::cases::Part;
use crate::pair::Pair;
use crate::results::{Count, Results};
use crate::rules::RULES;
use crate::schema::Versions;

/// Longer values are cut.
const SHOWN_CHARS: usize = 300;

/// Prints the results. Returns the number of problems: differences that no rule allows and, if `complete` (all cases
/// were run), rules that were not needed, and so on.
pub fn print(pair: &Pair<'_>, complete: bool, part: Part) -> usize {
    let results = &pair.results;
    table(pair, results);
    let unused = rules(results, complete, part);
    let only_kafka = only_kafka(pair);
    if !only_kafka.is_empty() {
        println!("\nSupported by Kafka only: {}", only_kafka.join(", "));
    }
    for ((api, ..), found) in &results.unexpected {
        let versions = range(Versions(found.versions.0, found.versions.1));
        let path = &found.difference.path;
        println!("\n{api} v{versions} {path} ({} times, first in {})", found.times, found.case);
        println!("  request   {}", short(&found.body));
        println!("  at       {}", found.difference.place);
        println!("  Kafka    {}", short(&found.difference.kafka));
        println!("  Chronik  {}", short(&found.difference.chronik));
    }
    for why in &results.failed_cases {
        println!("\nFailed case: {why}");
    }
    let total = results.counts.values().fold(Count::default(), add);
    let only_chronik = only_chronik(pair);
    let untested = if complete && part != Part::Timers { untested(pair) } else { Vec::new() };
    if !untested.is_empty() {
        println!("\nSupported by both, but not tested: {}", untested.join(", "));
    }
    for api in &only_chronik {
        println!("\nAdvertised by Chronik, but not by Kafka: {api}");
    }
    println!(
        "\n{} requests compared: {} with allowed differences, {} with other ones ({} kinds)",
        total.requests,
        total.allowed,
        total.unexpected,
        results.unexpected.len()
    );
    results.unexpected.len() + results.failed_cases.len() + unused + only_chronik.len() + untested.len()
}

fn add(sum: Count, count: &Count) -> Count {
    Count {
        requests: sum.requests + count.requests,
        allowed: sum.allowed + count.allowed,
        unexpected: sum.unexpected + count.unexpected,
    }
}

/// A row for each API: its versions, and the requests of each version.
fn table(pair: &Pair<'_>, results: &Results) {
    println!(
        "\n{:<26} {:>7} {:>7} {:>8} {:>8} {:>6}  requests of each version",
        "API", "Kafka", "Chronik", "requests", "allowed", "other"
    );
    let mut by_api: BTreeMap<&str, Vec<(i16, Count)>> = BTreeMap::new();
    for ((api, version), count) in &results.counts {
        by_api.entry(api).or_default().push((*version, *count));
    }
    for (name, counts) in by_api {
        let Ok(api) = pair.schemas.api(name) else { continue };
        let [kafka, chronik] =
            pair.servers.each_ref().map(|server| server.versions_of(api).map_or("-".into(), range));
        let total = counts.iter().map(|(_, count)| count).fold(Count::default(), add);
        let each: Vec<String> = counts.iter().map(|(v, count)| format!("{v}:{}", count.requests)).collect();
        println!(
            "{name:<26} {kafka:>7} {chronik:>7} {:>8} {:>8} {:>6}  {}",
            total.requests,
            total.allowed,
            total.unexpected,
            each.join(" ")
        );
    }
}

/// Prints the rules, and how often each was applied. Returns the number of those that were not.
fn rules(results: &Results, complete: bool, part: Part) -> usize {
    let mut unused = 0;
    println!("\nAllowed:");
    for (n, rule) in RULES.iter().enumerate() {
        let rule_uses = results.rule_uses.get(&n).copied().unwrap_or_default();
        let is_for_this_run = Part::of_case(rule.case) == part;
        if rule_uses == 0 && !(complete && is_for_this_run) {
            continue;
        }
        unused += usize::from(rule_uses == 0);
        let never = if rule_uses == 0 { "  NOT NEEDED: remove it from rules.rs" } else { "" };
        println!("  {:<26} {:<40} {rule_uses:>6}  {}{never}", rule.api, rule.path, rule.why);
    }
    unused
}

/// What only Kafka advertises: whole APIs, or versions.
fn only_kafka(pair: &Pair<'_>) -> Vec<String> {
    let missing = pair.schemas.all().filter_map(|api| {
        let [kafka, chronik] = pair.servers.each_ref().map(|server| server.versions_of(api));
        let kafka = kafka?;
        let lacking: Vec<i16> = kafka.all().filter(|v| !chronik.unwrap_or_default().contains(*v)).collect();
        let (first, last) = (lacking.first()?, lacking.last()?);
        Some(format!("{} {}", api.name, range(Versions(*first, *last))))
    });
    missing.collect()
}

/// What only Chronik advertises, which must be nothing.
fn only_chronik(pair: &Pair<'_>) -> Vec<String> {
    let more = pair.schemas.all().filter_map(|api| {
        let [kafka, chronik] =
            pair.servers.each_ref().map(|server| server.versions_of(api).unwrap_or_default());
        let within = chronik.all().all(|version| kafka.contains(version));
        (!within).then(|| format!("{} {}", api.name, range(chronik)))
    });
    more.collect()
}

/// What both servers support, but no case tests.
fn untested(pair: &Pair<'_>) -> Vec<String> {
    let is_tested = |api: &str, version: i16| pair.results.counts.contains_key(&(api.to_owned(), version));
    let each =
        pair.schemas.all().flat_map(|api| pair.common(api).all().map(move |version| (&api.name, version)));
    each.filter(|(api, version)| !is_tested(api, *version))
        .map(|(api, version)| format!("{api} {version}"))
        .collect()
}

fn range(versions: Versions) -> String {
    if versions.0 == versions.1 { versions.0.to_string() } else { format!("{}-{}", versions.0, versions.1) }
}

fn short(value: &Value) -> String {
    let text = value.to_string();
    match text.char_indices().nth(SHOWN_CHARS) {
        Some((at, _)) => format!("{}… ({} characters)", &text[..at], text.chars().count()),
        None => text,
    }
}
