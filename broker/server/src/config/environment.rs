//! Settings in environment variables: Chronik's own, and those that images of Kafka take.

use std::collections::{BTreeMap, BTreeSet};

use super::kafka::{self, Meaning};
use super::keys::env_name;
use super::values::Values;
use super::{ConfigError, KEYS, Key, Source, authentication, find, tls};

/// Variables that are not configuration keys: the log filter, and the defaults of the command line tools.
const OTHER_VARIABLES: [&str; 3] = ["CHRONIK_LOG", "CHRONIK_BOOTSTRAP", "CHRONIK_COMMAND_CONFIG"];

/// Variables of Kafka's images that set a key with another name.
const ALIASES: [(&str, &str); 2] =
    [("CLUSTER_ID", "chronik.cluster.id"), ("KAFKA_KRAFT_CLUSTER_ID", "chronik.cluster.id")];

type Environment = BTreeMap<String, String>;

/// Adds the settings in the environment to `values`. Returns warnings about the variables that are ignored.
///
/// Kafka's variables apply only on request: a broker that has always ignored `KAFKA_LOG_DIRS` must not change its directory.
pub(super) fn apply(
    environment: &Environment,
    uses_kafka_variables: bool,
    values: &mut Values,
    errors: &mut Vec<ConfigError>,
) -> Vec<String> {
    let mut warnings = Vec::new();
    let of_kafka = environment
        .iter()
        .filter(|(name, value)| name.starts_with("KAFKA_") && !is_from_kubernetes(name, value));
    let (mut settings, mut others) = (Vec::new(), Vec::new());
    for (name, value) in
        of_kafka.chain(environment.get_key_value("CLUSTER_ID").filter(|_| uses_kafka_variables))
    {
        match kafka_key(name) {
            Some(key) => settings.push((key, name, value)),
            None => others.push(name.as_str()),
        }
    }
    if uses_kafka_variables {
        settings.sort_by_key(|(key, ..)| kafka::precedence(key));
        for (key, name, value) in settings {
            values.add(vec![(key, value.clone())], &Source::Environment(name.clone()), errors);
        }
        if !others.is_empty() {
            warnings.push(format!(
                "these environment variables are not broker settings, and are ignored: {}",
                others.join(", ")
            ));
        }
    } else if !settings.is_empty() {
        let names = Vec::from_iter(settings.iter().map(|(_, name, _)| name.as_str())).join(", ");
        warnings.push(format!("these environment variables are ignored unless the broker is started with --kafka-environment: {names}"));
    }
    for key in KEYS.iter() {
        let name = key.env_name();
        if let Some(value) = environment.get(&name) {
            values.put(key, key.name, value, &Source::Environment(name), errors);
        }
    }
    for (name, key) in tls::variables() {
        if let Some(value) = environment.get(&name) {
            values.add(vec![(key.to_string(), value.clone())], &Source::Environment(name), errors);
        }
    }
    warnings.extend(unknown_variables(environment));
    warnings
}

/// The broker key that a variable of Apache's, Confluent's or Bitnami's image sets. They write `_` as `__`, and `-` as `___`.
fn kafka_key(variable: &str) -> Option<String> {
    if let Some((_, key)) = ALIASES.iter().find(|(name, _)| *name == variable) {
        return Some((*key).to_string());
    }
    let rest = variable.strip_prefix("KAFKA_CFG_").or_else(|| variable.strip_prefix("KAFKA_"))?;
    let parts = rest.to_lowercase().replace("___", "-");
    let key = Vec::from_iter(parts.split("__").map(|part| part.replace('_', "."))).join("_");
    let is_known = find(&key).is_some()
        || tls::is_key(&key)
        || authentication::is_key(&key)
        || kafka::meaning(&key).is_some();
    (is_known && !kafka::is_client_key(&key)).then_some(key)
}

/// Whether Kubernetes has made this variable for a Service, such as `KAFKA_PORT=tcp://10.0.0.1:9092`.
fn is_from_kubernetes(name: &str, value: &str) -> bool {
    name.ends_with("_SERVICE_HOST")
        || name.contains("_SERVICE_PORT")
        || name.contains("_PORT_")
        || name.ends_with("_PORT") && value.contains("://")
}

/// Warnings about `CHRONIK_…` variables that set nothing. They cannot be errors, since Kubernetes makes such variables for Services.
fn unknown_variables(environment: &Environment) -> Vec<String> {
    let known: BTreeSet<String> =
        KEYS.iter().map(Key::env_name).chain(tls::variables().map(|(name, _)| name)).collect();
    let ours = environment
        .iter()
        .filter(|(name, value)| name.starts_with("CHRONIK_") && !is_from_kubernetes(name, value));
    let ours = ours
        .map(|(name, _)| name)
        .filter(|name| !OTHER_VARIABLES.contains(&name.as_str()) && !name.starts_with("CHRONIK_TEST_"));
    let warning = |name: &String| {
        let advice =
            replacement(name).map(|key| format!("; set {key} with {}", env_name(key))).unwrap_or_default();
        format!("environment variable {name} matches no configuration key and is ignored{advice}")
    };
    ours.filter(|name| !known.contains(*name)).map(warning).collect()
}

/// The key to use for a variable that is named after another key of Kafka, such as `log.retention.hours`.
fn replacement(variable: &str) -> Option<&'static str> {
    let key = variable.strip_prefix("CHRONIK_")?.to_lowercase().replace('_', ".");
    match kafka::meaning(&key) {
        Some(Meaning::Sets(key, _)) => Some(key),
        _ => find(&key).map(|key| key.name),
    }
}
