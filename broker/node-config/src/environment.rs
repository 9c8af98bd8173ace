//! Settings in environment variables: Chronik's own, and those that images of Kafka take.

use std::collections::{BTreeMap, BTreeSet};

use super::kafka::{self, Meaning};
use super::keys::env_name;
use super::values::{Values, profile_key};
use super::{ConfigError, KEYS, Key, Source, authentication, find, kraft, tls};

/// Variables that are not configuration keys: the log filter, and the defaults of the command line tools.
const OTHER_VARIABLES: [&str; 3] = ["CHRONIK_LOG", "CHRONIK_BOOTSTRAP", "CHRONIK_COMMAND_CONFIG"];

/// Variables of Kafka's images that set a key with another name.
const ALIASES: [(&str, &str); 3] = [
    ("CLUSTER_ID", "chronik.cluster.id"),
    ("KAFKA_CLUSTER_ID", "chronik.cluster.id"),
    ("KAFKA_KRAFT_CLUSTER_ID", "chronik.cluster.id"),
];

/// How the names of variables begin that applications commonly have for their clients. Without `--kafka-environment`, they are
/// not taken to be meant for the broker.
const CLIENT_VARIABLES: [&str; 5] = [
    "KAFKA_PORT",
    "KAFKA_COMPRESSION_TYPE",
    "KAFKA_SASL_JAAS_CONFIG",
    "KAFKA_SSL_KEY",
    "KAFKA_SSL_TRUSTSTORE",
];

/// The prefix of Bitnami's variables. Apache's and Confluent's is `KAFKA_`.
const BITNAMI: &str = "KAFKA_CFG_";

type Environment = BTreeMap<String, String>;

/// Kafka's variables apply only on request, because clients on the same machine use some of their names, too.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum KafkaVariables {
    Applied,
    Refused,
}

/// A variable of Kafka's images, and the broker key that it sets.
struct Setting<'a> {
    key: String,
    name: &'a str,
    value: &'a str,
}

/// Adds the settings in the environment to `values`. A variable that names a setting and would have no effect is an error.
/// Returns warnings about the other variables that are ignored.
pub(super) fn apply(
    environment: &Environment,
    kafka_variables: KafkaVariables,
    values: &mut Values,
    errors: &mut Vec<ConfigError>,
) -> Vec<String> {
    let mut warnings = match kafka_variables {
        KafkaVariables::Applied => apply_kafka_variables(environment, values, errors),
        KafkaVariables::Refused => {
            errors.extend(unapplied_kafka_variables(environment));
            Vec::new()
        }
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

    // An unknown name cannot be an error: other programs, and Kubernetes, may make such variables.
    for name in unknown_variables(environment) {
        match advice_for(name) {
            Some(advice) => errors.push(ConfigError::IgnoredVariable { name: name.clone(), advice }),
            None => warnings
                .push(format!("environment variable {name} matches no configuration key and is ignored")),
        }
    }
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

/// Errors for the variables that would have an effect if those of Kafka's images were applied.
fn unapplied_kafka_variables(environment: &Environment) -> impl Iterator<Item = ConfigError> {
    let names = with_kafka_prefix(environment).map(|(name, _)| name);
    let is_for_clients = |name: &str| CLIENT_VARIABLES.iter().any(|prefix| name.starts_with(prefix));
    names
        .filter(move |name| !is_for_clients(name) && kafka_key(name).is_some_and(|key| has_effect(&key)))
        .map(|name| {
            let advice = "start the broker with --kafka-environment, or remove the variable".to_string();
            ConfigError::IgnoredVariable { name: name.clone(), advice }
        })
}

/// Whether a broker applies or checks the value of this key.
fn has_effect(key: &str) -> bool {
    find(key).is_some()
        || tls::is_key(key)
        || authentication::is_key(key)
        || key == kraft::VOTERS
        || matches!(kafka::meaning(key), Some(Meaning::Sets(..) | Meaning::Unsupported { .. }))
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

/// The `CHRONIK_…` variables that set nothing.
fn unknown_variables(environment: &Environment) -> impl Iterator<Item = &String> {
    let known: BTreeSet<String> =
        KEYS.iter().map(Key::env_name).chain(tls::variables().map(|(name, _)| name)).collect();
    let ours = environment
        .iter()
        .filter(|(name, value)| name.starts_with("CHRONIK_") && !is_from_kubernetes(name, value));
    ours.map(|(name, _)| name).filter(move |name| {
        !known.contains(*name)
            && !OTHER_VARIABLES.contains(&name.as_str())
            && !name.starts_with("CHRONIK_TEST_")
    })
}

/// What to do instead, if the variable is named after a setting that has no such variable, such as `log.retention.hours`.
fn advice_for(variable: &str) -> Option<String> {
    let key = variable.strip_prefix("CHRONIK_")?.to_lowercase().replace('_', ".");
    let replacement = match kafka::meaning(&key) {
        Some(Meaning::Sets(key, _)) => Some(key),
        _ => find(&key).map(|key| key.name),
    };
    if let Some(key) = replacement {
        return Some(format!("set {key} with {}", env_name(key)));
    }
    let is_profile_field = profile_key(&format!("chronik.{key}")).is_some();
    (has_effect(&key) || is_profile_field || key.starts_with("listener.name."))
        .then(|| "put the setting into the configuration file".to_string())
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
