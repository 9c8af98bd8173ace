//! Limits the lines about failures. Within a minute, a failure that repeats is written once and then counted. Distinct
//! failures are limited in total, and for each address, so that one client cannot crowd out the others.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use serde_json::json;

use super::event::encode;

pub(super) const WINDOW: Duration = Duration::from_secs(60);
pub(super) const LINES_PER_ADDRESS: usize = 100;
pub(super) const LINES_MAX: usize = 1000;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Admission {
    New,
    Repeated,
    Omitted,
}

/// The failures of the current minute.
#[derive(Default)]
pub(super) struct FailureLimiter {
    began: Option<Instant>,
    /// How often each line was repeated.
    repeated: BTreeMap<String, u64>,
    /// The number of lines written for each address.
    written: BTreeMap<IpAddr, usize>,
    /// The number of omitted failures by address. `None` stands for all addresses for which no line was written.
    omitted: BTreeMap<Option<IpAddr>, u64>,
}

impl FailureLimiter {
    pub fn admit(&mut self, now: Instant, address: IpAddr, fields: &str) -> Admission {
        self.began.get_or_insert(now);
        if let Some(count) = self.repeated.get_mut(fields) {
            *count += 1;
            return Admission::Repeated;
        }
        let written = self.written.get(&address).copied();
        if self.repeated.len() >= LINES_MAX || written >= Some(LINES_PER_ADDRESS) {
            *self.omitted.entry(written.map(|_| address)).or_default() += 1;
            return Admission::Omitted;
        }
        *self.written.entry(address).or_default() += 1;
        self.repeated.insert(fields.to_owned(), 0);
        Admission::New
    }

    pub fn end_if_due(&mut self, now: Instant) -> Vec<String> {
        if self.began.is_some_and(|began| now - began >= WINDOW) { self.end() } else { Vec::new() }
    }

    /// Ends the minute, and returns the fields of the lines that count the repeated and omitted failures.
    pub fn end(&mut self) -> Vec<String> {
        let FailureLimiter { repeated, omitted, .. } = std::mem::take(self);
        let repeated = repeated.into_iter().filter(|(_, count)| *count > 0);
        let omitted = omitted.into_iter().map(|(address, count)| {
            encode(&json!({ "event": "omitted", "address": address, "count": count }))
        });
        repeated.map(|(fields, count)| format!("{fields},\"count\":{count}")).chain(omitted).collect()
    }
}
