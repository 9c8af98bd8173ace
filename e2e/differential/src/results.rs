//! Counts the requests, and collects the differences in the responses.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::differences::Difference;
use crate::rules;

/// One request with both responses.
pub struct Exchange<'a> {
    pub api: &'a str,
    pub version: i16,
    pub case: &'a str,
    pub body: &'a Value,
    pub kafka: &'a Value,
    pub chronik: &'a Value,
}

/// Counters for one version of an API.
#[derive(Clone, Copy, Default)]
pub struct Count {
    pub requests: u32,
    /// Requests whose differences are all allowed, and those with other ones.
    pub allowed: u32,
    pub unexpected: u32,
}

/// Differences of one kind that no rule allows.
pub struct Unexpected {
    pub times: u32,
    pub versions: (i16, i16),
    /// The first of them.
    pub case: String,
    pub body: Value,
    pub difference: Difference,
}

#[derive(Default)]
pub struct Results {
    pub verbose: bool,
    pub counts: BTreeMap<(String, i16), Count>,
    /// How often each of [`rules::RULES`] was applied.
    pub rule_uses: BTreeMap<usize, u32>,
    /// By API, path, and, for error codes, both values.
    pub unexpected: BTreeMap<(String, String, String), Unexpected>,
    /// Cases that failed, and why.
    pub failed_cases: Vec<String>,
}

impl Results {
    pub fn add(&mut self, exchange: &Exchange<'_>, differences: Vec<Difference>) {
        let Exchange { api, version, case, .. } = *exchange;
        let mut new = Count { requests: 1, ..Count::default() };
        if self.verbose {
            println!("\n{api} v{version} {case}: {}", exchange.body);
            println!("  Kafka    {}\n  Chronik  {}", exchange.kafka, exchange.chronik);
        }
        for difference in differences {
            match rules::find(api, version, case, &difference) {
                Some(n) => {
                    *self.rule_uses.entry(n).or_default() += 1;
                    new.allowed = 1;
                }
                None => {
                    new.unexpected = 1;
                    self.add_unexpected(exchange, difference);
                }
            }
        }
        let count = self.counts.entry((api.to_owned(), version)).or_default();
        count.requests += new.requests;
        count.allowed += new.allowed;
        count.unexpected += new.unexpected;
    }

    fn add_unexpected(&mut self, exchange: &Exchange<'_>, difference: Difference) {
        // One difference in texts is enough, but each pair of error codes is reported.
        let values = match (&difference.kafka, &difference.chronik) {
            (Value::Number(a), Value::Number(b)) if difference.path.ends_with("Code") => format!("{a} {b}"),
            _ => String::new(),
        };
        let case = exchange.case.split(':').next().unwrap_or_default().to_owned();
        let key = (exchange.api.to_owned(), format!("{} {case}", difference.path), values);
        let version = exchange.version;
        let found = self.unexpected.entry(key).or_insert_with(|| Unexpected {
            times: 0,
            versions: (version, version),
            case: exchange.case.to_owned(),
            body: exchange.body.clone(),
            difference,
        });
        found.times += 1;
        found.versions = (found.versions.0.min(version), found.versions.1.max(version));
    }
}
