//! The requests to compare. A [`Case`] is one request, sent in every version that has its fields. A [`Scenario`] is a
//! sequence of requests, run for every version of one API, with topic and group names of its own. Both servers get
//! the requests in the same order, so that each request finds the changes of the earlier ones.

pub mod acls;
mod admin;
mod configs;
mod consumer_members;
mod data;
mod fixture;
mod group_members;
mod groups;
mod other_apis;
mod quotas;
mod share_groups;
mod streams_groups;
pub mod timers;
mod transactions;

use anyhow::Result;
use serde_json::{Value, json};

use crate::mutations::mutations;
use crate::pair::Pair;
use crate::wire;

/// The parts of the comparison. Each needs servers with other settings.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Part {
    Requests,
    Acls,
    Timers,
}

impl Part {
    /// The part that has cases with such a name.
    pub fn of_case(name: &str) -> Part {
        if name.starts_with("authorized") {
            Part::Acls
        } else if name.starts_with(timers::PREFIX) {
            Part::Timers
        } else {
            Part::Requests
        }
    }
}

pub struct Case {
    pub api: &'static str,
    pub name: &'static str,
    /// `{n}` in a string is replaced by a unique number, `$name` by the value that was saved under that name.
    pub body: Value,
    /// Whether it is also sent with one field changed, in all ways ([`crate::mutations`]).
    pub mutated: bool,
}

pub fn case(api: &'static str, name: &'static str, body: Value) -> Case {
    Case { api, name, body, mutated: false }
}

/// A valid request, from which the mutated ones are made.
pub fn sample(api: &'static str, body: Value) -> Case {
    Case { api, name: "sample", body, mutated: true }
}

/// A body with more fields, or with other values for its fields.
pub fn json_with(mut body: Value, fields: &Value) -> Value {
    for (name, value) in fields.as_object().into_iter().flatten() {
        body[name] = value.clone();
    }
    body
}

pub struct Scenario {
    /// The API whose versions it is run in.
    pub api: &'static str,
    pub name: &'static str,
    pub run: fn(&mut Pair<'_>, i16) -> Result<()>,
}

/// Sends everything, or only what tests one API.
///
/// # Errors
/// When a server cannot be reached, or the fixture cannot be created.
pub fn run(pair: &mut Pair<'_>, only: Option<&str>) -> Result<()> {
    let is_selected = |api: &str| only.is_none_or(|only| only == api);
    pair.case = "fixture".to_owned();
    fixture::build(pair)?;
    for case in all_cases().filter(|case| is_selected(case.api)) {
        if case.api == "DescribeConfigs" {
            fixture::wait_for_configs(pair)?;
        }
        if let Err(why) = send(pair, &case, case.name) {
            pair.results.failed_cases.push(format!("{} {}: {why:#}", case.api, pair.case));
        }
    }
    let scenarios = [
        data::SCENARIOS,
        admin::SCENARIOS,
        groups::SCENARIOS,
        group_members::SCENARIOS,
        consumer_members::SCENARIOS,
        share_groups::SCENARIOS,
        streams_groups::SCENARIOS,
        transactions::SCENARIOS,
        quotas::SCENARIOS,
    ];
    for scenario in scenarios.into_iter().flatten() {
        let api = pair.schemas.api(scenario.api)?;
        for version in pair.common(api).all().filter(|_| is_selected(scenario.api)) {
            pair.case = format!("{}: v{version}", scenario.name);
            // A scenario that failed does not affect the next one.
            if let Err(why) = (scenario.run)(pair, version) {
                pair.results.failed_cases.push(format!("{} {}: {why:#}", scenario.api, pair.case));
            }
        }
    }
    for api in pair.schemas.all().filter(|api| is_selected(&api.name)) {
        unserved(pair, &api.name)?;
    }
    quotas::request_time(pair, all_cases().filter(|case| case.mutated && is_selected(case.api)))
}

fn all_cases() -> impl Iterator<Item = Case> {
    let cases = [
        data::cases(),
        admin::cases(),
        configs::cases(),
        groups::cases(),
        share_groups::cases(),
        streams_groups::cases(),
        transactions::cases(),
        other_apis::cases(),
        quotas::cases(),
    ];
    cases.into_iter().flatten()
}

fn send(pair: &mut Pair<'_>, case: &Case, name: &str) -> Result<()> {
    let api = pair.schemas.api(case.api)?;
    for version in pair.common(api).all() {
        if !wire::fits(&api.request.fields, version, &case.body) {
            continue;
        }
        pair.case = name.to_owned();
        let body = with_number(&case.body, pair.unique_number());
        pair.ask_exactly(case.api, version, &body)?;
        if !case.mutated {
            continue;
        }
        for (what, body) in mutations(&api.request, version, &case.body) {
            pair.case = format!("mutated: {what}");
            let body = with_number(&body, pair.unique_number());
            pair.ask_exactly(case.api, version, &body)?;
        }
        malformed(pair, case, version)?;
    }
    Ok(())
}

/// Bodies that are cut short, have extra bytes, or an unknown tag.
fn malformed(pair: &mut Pair<'_>, case: &Case, version: i16) -> Result<()> {
    let api = pair.schemas.api(case.api)?;
    if api.request.flexible(version) {
        pair.case = "malformed: an unknown tag".to_owned();
        let mut body = with_number(&case.body, pair.unique_number());
        body[wire::TAGS] = json!({"9999": "0102"});
        pair.ask_exactly(case.api, version, &body)?;
    }
    type Change = fn(&[u8]) -> Vec<u8>;
    let changes: [(&str, Change); 3] = [
        ("cut", |bytes| bytes[..bytes.len().saturating_sub(1)].to_vec()),
        ("empty", |_| Vec::new()),
        ("going on", |bytes| [bytes, &[0]].concat()),
    ];
    for (what, change) in changes {
        pair.case = format!("malformed: {what}");
        let body = with_number(&case.body, pair.unique_number());
        let encoded = |server| wire::encode(&api.request, version, &pair.substituted(&body, server));
        let bytes = [encoded(0)?, encoded(1)?];
        // Some requests have no body.
        if !bytes[0].is_empty() {
            pair.ask_raw(case.api, version, [&change(&bytes[0]), &change(&bytes[1])])?;
        }
    }
    Ok(())
}

/// Versions that one or both servers do not support: they must be rejected in the same way.
fn unserved(pair: &mut Pair<'_>, name: &str) -> Result<()> {
    let api = pair.schemas.api(name)?;
    let [Some(kafka), Some(chronik)] = pair.servers.each_ref().map(|server| server.versions_of(api)) else {
        return Ok(());
    };
    let below = kafka.0.min(chronik.0).checked_sub(1);
    let above = kafka.1.max(chronik.1).checked_add(1);
    let produce = (name == "Produce").then_some([0, 1, 2]).into_iter().flatten();
    for version in [below, above, Some(i16::MAX)].into_iter().flatten().chain(produce) {
        pair.case = "an unsupported version".to_owned();
        // There is no response with acks=0, which is the default.
        let body = if name == "Produce" { json!({"Acks": -1}) } else { json!({}) };
        let body = wire::encode(&api.request, version, &body)?;
        pair.ask_raw(name, version, [&body, &body])?;
    }
    Ok(())
}

/// Replaces `{n}` in the body by a number.
fn with_number(body: &Value, n: u32) -> Value {
    match body {
        Value::String(text) => json!(text.replace("{n}", &n.to_string())),
        Value::Array(elements) => elements.iter().map(|e| with_number(e, n)).collect(),
        Value::Object(fields) => {
            Value::Object(fields.iter().map(|(name, v)| (name.clone(), with_number(v, n))).collect())
        }
        other => other.clone(),
    }
}
