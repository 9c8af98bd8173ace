//! Settings in environment variables: Chronik's own, and those that images of Kafka take.

use std::collections::{BTreeMap, BTreeSet};

use super::kafka::{self, Meaning};
use super::keys::env_name;
use super::values::Values;
use super::{ConfigError, KEYS, Key, Source, authentication, find, tls};

/// Variables that are not configuration keys: the log filter, and the defaults of the command line tools.
const OTHER_VARIABLES: [&str; 3] = ["CHRONIK_LOG", "CHRONIK_BOOTSTRAP", "CHRONIK_COMMAND_CONFIG"];

/// Variables of Kafka's images that set a key with another name.
const ALIASES: [(&str, &str); 3] = [
    ("CLUSTER_ID", "chronik.cluster.id"),
    ("KAFKA_CLUSTER_ID", "chronik.cluster.id"),
    ("KAFKA_KRAFT_CLUSTER_ID", "chronik.cluster.id"),
];

/// The prefix of Bitnami's variables. Apache's and Confluent's is `KAFKA_`.
const BITNAMI: &str = "KAFKA_CFG_";

type Environment = BTreeMap<String, String>;

/// Kafka's variables apply only on request: a broker that has always ignored `KAFKA_LOG_DIRS` must not change its directory.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum KafkaVariables {
    Applied,
    Ignored,
}

/// A variable of Kafka's images, and the broker key that it sets.
struct Setting<'a> {
    key: String,
    name: &'a str,
    value: &'a str,
}

/// Adds the settings in the environment to `values`. Returns warnings about the variables that are ignored.
pub(super) fn apply(
    environment: &Environment,
    kafka_variables: KafkaVariables,
    values: &mut Values,
    errors: &mut Vec<ConfigError>,
) -> Vec<String> {
    let mut warnings = match kafka_variables {
        KafkaVariables::Applied => apply_kafka_variables(environment, values, errors),
        KafkaVariables::Ignored => ignored_kafka_variables(environment).into_iter().collect(),
    };

    // Chronik's own variables come later, and so take precedence.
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

fn with_kafka_prefix(environment: &Environment) -> impl Iterator<Item = (&String, &String)> {
    environment.iter().filter(|(name, value)| name.starts_with("KAFKA_") && !is_from_kubernetes(name, value))
}

/// Adds the settings in the variables of Kafka's images to `values`. Returns warnings about those that have no effect.
fn apply_kafka_variables(
    environment: &Environment,
    values: &mut Values,
    errors: &mut Vec<ConfigError>,
) -> Vec<String> {
    let mut settings = Vec::new();
    let mut others = Vec::new();
    for (name, value) in with_kafka_prefix(environment).chain(environment.get_key_value("CLUSTER_ID")) {
        match kafka_key(name) {
            Some(key) => settings.push(Setting { key, name, value }),
            None => others.push(name.as_str()),
        }
    }
    // An environment with both prefixes was made for Bitnami's image, which reads only its own.
    settings.sort_by_key(|setting| (kafka::precedence(&setting.key), setting.name.starts_with(BITNAMI)));

    let mut warnings = overridden(&settings);
    if let Some(Setting { name, .. }) = settings.iter().find(|setting| setting.key == "zookeeper.connect") {
        warnings.push(format!(
            "{name} has no effect: brokers do not find each other through ZooKeeper. Several brokers need \
             controller.quorum.voters to form one cluster"
        ));
    }
    if !others.is_empty() {
        warnings.push(format!(
            "these environment variables are not broker settings, and are ignored: {}",
            others.join(", ")
        ));
    }

    for Setting { key, name, value } in settings {
        values.add(vec![(key, value.to_string())], &Source::Environment(name.to_string()), errors);
    }
    warnings
}

/// A warning about the variables that would set a key if those of Kafka's images were applied.
fn ignored_kafka_variables(environment: &Environment) -> Option<String> {
    let names = with_kafka_prefix(environment).map(|(name, _)| name.as_str());
    let settings: Vec<&str> = names.filter(|name| kafka_key(name).is_some()).collect();
    if settings.is_empty() {
        return None;
    }

    let names = settings.join(", ");
    Some(format!(
        "these environment variables are ignored unless the broker is started with --kafka-environment: \
         {names}"
    ))
}

/// Warnings about variables whose key a later one sets to another value.
fn overridden(settings: &[Setting<'_>]) -> Vec<String> {
    let mut latest = BTreeMap::new();
    let mut warnings = Vec::new();
    for Setting { key, name, value } in settings {
        let key = find(key).map_or(key.as_str(), |known| known.name);
        let value = value.trim();
        // This id means that none is set.
        if (key, value) != ("broker.id", "-1")
            && let Some((earlier, other)) = latest.insert(key, (name, value))
            && other != value
        {
            warnings.push(format!("{earlier} is ignored, because {name} sets {key}, too"));
        }
    }
    warnings
}

/// The broker key that a variable of Apache's, Confluent's or Bitnami's image sets. They write `_` as `__`, and `-` as `___`.
fn kafka_key(variable: &str) -> Option<String> {
    if let Some((_, key)) = ALIASES.iter().find(|(name, _)| *name == variable) {
        return Some((*key).to_string());
    }

    let rest = variable.strip_prefix(BITNAMI).or_else(|| variable.strip_prefix("KAFKA_"))?;
    let parts = rest.to_lowercase().replace("___", "-");
    let mut key = parts.split("__").map(|part| part.replace('_', ".")).collect::<Vec<_>>().join("_");
    if variable.starts_with(BITNAMI) {
        // It knows these two names of listeners, and needs no `__` in them.
        key = key
            .replace(".name.sasl.ssl.", ".name.sasl_ssl.")
            .replace(".name.sasl.plaintext.", ".name.sasl_plaintext.");
    }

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

/// Warnings about `CHRONIK_…` variables that set nothing. They cannot be errors, since Kubernetes makes such variables
/// for Services.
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

#[cfg(test)]
mod tests {
    use super::*;

    fn applied(variables: &[(&str, &str)]) -> (Values, Vec<String>) {
        let environment =
            variables.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
        let (mut values, mut errors) = (Values::default(), Vec::new());
        let warnings = apply(&environment, KafkaVariables::Applied, &mut values, &mut errors);
        assert!(errors.is_empty(), "{errors:?}");
        (values, warnings)
    }

    #[test]
    fn each_image_has_its_own_spelling() {
        for (variable, key) in [
            ("KAFKA_CLUSTER_ID", "chronik.cluster.id"),
            (
                "KAFKA_CFG_LISTENER_NAME_SASL_SSL_PLAIN_SASL_JAAS_CONFIG",
                "listener.name.sasl_ssl.plain.sasl.jaas.config",
            ),
            ("KAFKA_LISTENER_NAME_SASL__SSL_SSL_CLIENT_AUTH", "listener.name.sasl_ssl.ssl.client.auth"),
            ("KAFKA_LISTENER_NAME_SASL_SSL_CLIENT_AUTH", "listener.name.sasl.ssl.client.auth"),
        ] {
            assert_eq!(kafka_key(variable).as_deref(), Some(key));
        }
    }

    #[test]
    fn a_variable_that_another_overrides_is_named() {
        let (values, warnings) = applied(&[("KAFKA_CFG_BROKER_ID", "2"), ("KAFKA_NODE_ID", "3")]);
        assert_eq!(values.get("broker.id").0, "2");
        assert_eq!(warnings, ["KAFKA_NODE_ID is ignored, because KAFKA_CFG_BROKER_ID sets broker.id, too"]);
        for id in ["3", "-1"] {
            let (values, warnings) = applied(&[("KAFKA_CFG_BROKER_ID", id), ("KAFKA_NODE_ID", "3")]);
            assert_eq!((values.get("broker.id").0.as_str(), warnings.len()), ("3", 0));
        }
    }

    #[test]
    fn zookeeper_is_said_to_join_no_brokers() {
        let (_, warnings) = applied(&[("KAFKA_ZOOKEEPER_CONNECT", "zookeeper:2181")]);
        assert!(matches!(&warnings[..], [only] if only.starts_with("KAFKA_ZOOKEEPER_CONNECT has no effect")));
    }
}
