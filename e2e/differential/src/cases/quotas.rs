//! Quotas: the two APIs, and that both servers throttle the same requests.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::fixture::{self, produce_request};
use super::{Case, Scenario, sample, send};
use crate::pair::{Both, Pair};
use crate::server::CLIENT_ID;

/// No client reaches this.
const PLENTY: f64 = 2e9;
const BYTES: &str = "producer_byte_rate";
const CONNECTIONS: &str = "connection_creation_rate";
const MUTATIONS: (&str, f64) = ("controller_mutation_rate", 0.001);

pub const SCENARIOS: &[Scenario] = &[
    Scenario { api: "AlterClientQuotas", name: "quotas", run: manage },
    Scenario { api: "Produce", name: "throttled", run: produce },
    Scenario { api: "Fetch", name: "throttled", run: fetch },
    Scenario { api: "CreateTopics", name: "throttled", run: create_topics },
    Scenario { api: "CreatePartitions", name: "throttled", run: create_partitions },
    Scenario { api: "DeleteTopics", name: "throttled", run: delete_topics },
];

pub fn cases() -> Vec<Case> {
    let filter = json!([{"EntityType": "user", "MatchType": 0, "Match": "somebody"}]);
    vec![
        sample("DescribeClientQuotas", json!({"Components": filter, "Strict": false})),
        sample(
            "AlterClientQuotas",
            json!({"Entries": [entry(&json!({"user": "somebody"}), &[(BYTES, Some(PLENTY))])]}),
        ),
    ]
}

/// `entity` has names by type. A quota without a value is removed.
fn entry(entity: &Value, quotas: &[(&str, Option<f64>)]) -> Value {
    let parts = entity.as_object().into_iter().flatten();
    let parts: Value = parts.map(|(of, name)| json!({"EntityType": of, "EntityName": name})).collect();
    let ops = quotas
        .iter()
        .map(|(key, value)| json!({"Key": key, "Value": value.unwrap_or(0.0), "Remove": value.is_none()}));
    json!({"Entity": parts, "Ops": ops.collect::<Value>()})
}

/// Sets, lists and removes quotas, also with invalid entities and values.
fn manage(pair: &mut Pair<'_>, version: i16) -> Result<()> {
    // None has a host name, which Kafka would look up.
    let entities = json!([{"user": "CN=a b,O=*"}, {"user": null}, {"user": "<default>"}, {"client-id": "c"}, {"client-id": null},
        {"user": "u", "client-id": "c"}, {"user": "u", "client-id": null}, {"user": null, "client-id": null},
        {"ip": "192.0.2.1"}, {"ip": null}, {"ip": "1::2::3"}, {"ip": null, "user": "u"}, {"client-id": ""}, {"group": "g"}, {}]);
    let keys = [BYTES, "consumer_byte_rate", "request_percentage", MUTATIONS.0, CONNECTIONS, "other"];
    let alter_all = |pair: &mut Pair<'_>, quotas: &[(&str, Option<f64>)], validate_only: bool| {
        let entries: Value =
            entities.as_array().into_iter().flatten().map(|entity| entry(entity, quotas)).collect();
        pair.ask("AlterClientQuotas", version, json!({"Entries": entries, "ValidateOnly": validate_only}))
    };
    for key in keys {
        alter_all(pair, &[(key, Some(PLENTY))], false)?;
        for value in [0.0, -1.0, 0.5, 1.000_000_1, 3e9, i64::MAX as f64, 1e19] {
            alter_all(pair, &[(key, Some(value))], true)?;
        }
    }
    alter_all(pair, &[(BYTES, None), ("other", Some(1.0))], false)?;
    describe(pair, version)?;
    alter_all(pair, &keys.map(|key| (key, None)), false)?;
    describe(pair, version)
}

/// Lists with all filters of up to two components.
fn describe(pair: &mut Pair<'_>, version: i16) -> Result<()> {
    fixture::wait_for_configs(pair)?;
    let components = [("user", "u"), ("client-id", "c"), ("ip", "192.0.2.1")].map(|(of, name)| {
        [0, 1, 2]
            .map(|kind| json!({"EntityType": of, "MatchType": kind, "Match": (kind == 0).then_some(name)}))
    });
    let components = components.as_flattened();
    let pairs =
        components[..3].iter().flat_map(|user| components.iter().map(move |other| json!([user, other])));
    for filter in components.iter().map(|one| json!([one])).chain(pairs).chain([json!([])]) {
        for strict in [false, true] {
            pair.ask("DescribeClientQuotas", version, json!({"Components": filter, "Strict": strict}))?;
        }
    }
    Ok(())
}

/// Runs `requests` with a new client id, for which this user, or else every user, has a quota.
///
/// # Errors
/// When a server cannot be reached, or `requests` fails.
pub fn limited(
    pair: &mut Pair<'_>,
    user: Option<&str>,
    (key, value): (&str, f64),
    requests: impl FnOnce(&mut Pair<'_>) -> Result<()>,
) -> Result<()> {
    let id = format!("limited-{}", pair.unique_number());
    let entry = entry(&json!({"user": user, "client-id": id}), &[(key, Some(value))]);
    pair.ask("AlterClientQuotas", 1, json!({"Entries": [entry]}))?;
    // Kafka shows new metadata before it has passed them to its quotas, but does that before it shows the next.
    fixture::wait_for_configs(pair)?;
    fixture::wait_for_configs(pair)?;
    pair.servers.iter_mut().for_each(|server| server.client_id.clone_from(&id));
    let result = requests(pair);
    pair.servers.iter_mut().for_each(|server| CLIENT_ID.clone_into(&mut server.client_id));
    result
}

fn ensure_throttled(responses: &Both) -> Result<()> {
    ensure!(responses.iter().all(|r| r["ThrottleTimeMs"].as_i64() > Some(0)), "not throttled: {responses:?}");
    Ok(())
}

fn produce(pair: &mut Pair<'_>, version: i16) -> Result<()> {
    let body = produce_request("plain", 2, &json!({"count": 1}));
    limited(pair, None, (BYTES, 1.0), |pair| ensure_throttled(&pair.ask("Produce", version, body)?))
}

fn fetch(pair: &mut Pair<'_>, version: i16) -> Result<()> {
    let body = json!({"Topics": [{"Topic": "plain", "TopicId": "$plain", "Partitions": [{"PartitionMaxBytes": 1000}]}]});
    limited(pair, None, ("consumer_byte_rate", 1.0), |pair| {
        ensure_throttled(&pair.ask("Fetch", version, body)?)
    })
}

/// The first request uses up the quota. Newer versions refuse the second, and all demand a pause after it.
fn mutate(pair: &mut Pair<'_>, api: &str, version: i16, body: impl Fn(&str) -> Value) -> Result<()> {
    let names = [1, 2].map(|n| format!("throttled-{api}-{version}-{n}"));
    for name in names.iter().filter(|_| api != "CreateTopics") {
        fixture::create(pair, name, 1, &[])?;
    }
    limited(pair, None, MUTATIONS, |pair| {
        pair.ask(api, version, body(&names[0]))?;
        ensure_throttled(&pair.ask(api, version, body(&names[1]))?)
    })
}

fn create_topics(pair: &mut Pair<'_>, version: i16) -> Result<()> {
    mutate(
        pair,
        "CreateTopics",
        version,
        |name| json!({"Topics": [{"Name": name, "NumPartitions": 1, "ReplicationFactor": 1}], "validateOnly": version % 2 == 0}),
    )
}

fn create_partitions(pair: &mut Pair<'_>, version: i16) -> Result<()> {
    mutate(
        pair,
        "CreatePartitions",
        version,
        |name| json!({"Topics": [{"Name": name, "Count": 2, "Assignments": null}], "TimeoutMs": 10_000}),
    )
}

fn delete_topics(pair: &mut Pair<'_>, version: i16) -> Result<()> {
    mutate(pair, "DeleteTopics", version, |name| match version {
        ..6 => json!({"TopicNames": [name], "TimeoutMs": 10_000}),
        _ => json!({"Topics": [{"Name": name}], "TimeoutMs": 10_000}),
    })
}

/// Sends the samples with a quota that every request exceeds. This finds the throttle time in each version of each response.
///
/// # Errors
/// When a server cannot be reached.
pub fn request_time(pair: &mut Pair<'_>, mut samples: impl Iterator<Item = Case>) -> Result<()> {
    limited(pair, None, ("request_percentage", 1e-9), |pair| {
        samples.try_for_each(|case| send(pair, &Case { mutated: false, ..case }, "throttled: request time"))
    })
}
