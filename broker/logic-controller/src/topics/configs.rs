//! Changes of dynamic settings: AlterConfigs and IncrementalAlterConfigs.

use std::collections::{BTreeMap, BTreeSet};

use chronik_base_protocol::config_op::{AlterOp, ConfigOp};
use chronik_base_protocol::ids::BrokerId;
use chronik_logic_data::balance::{self};
use chronik_logic_data::feature_level::COMPARISON_LEVEL;
use chronik_logic_data::metadata::config::client_metrics::{self, SubscriptionError};
use chronik_logic_data::metadata::config::tls::TlsKey;
use chronik_logic_data::metadata::config::wal_profiles::{self, ProfileEdits};
use chronik_logic_data::metadata::config::{
    CORDONED, ConfigError, ConfigKind, DELETION_PROTECTION, LEVEL_WAIT, MIN_IN_SYNC, TopicValues, Update,
    broker_value, broker_value_of, check_cordoned, groups, table, topic_fallbacks,
};
use chronik_logic_data::metadata::link::LinkedTopic;
use chronik_logic_data::metadata::{ConfigResource, MetadataImage, MetadataRecord};
use kafka_protocol::error::ResponseError;

use super::{dead_letter_topic, internal};
use crate::partitions::tier;
use crate::{ControllerError, Intent, after, require_level};

/// One result per resource, in the order of the request.
pub type ResourceResults = Vec<(ConfigResource, Result<(), ControllerError>)>;

/// The types of resources that have settings, with Kafka's numbers (`ConfigResource.Type`).
pub mod resource_type {
    pub const TOPIC: i8 = 2;
    pub const BROKER: i8 = 4;
    /// The log levels of one broker (KIP-412), which are not stored.
    pub const BROKER_LOGGER: i8 = 8;
    pub const CLIENT_METRICS: i8 = 16;
    pub const GROUP: i8 = 32;
}

/// Parses a resource's type and name from a request.
pub fn config_resource(resource_type: i8, name: &str) -> Result<ConfigResource, ControllerError> {
    match resource_type {
        resource_type::TOPIC => Ok(ConfigResource::Topic(name.to_string())),
        resource_type::GROUP if name.is_empty() => Err(ControllerError::new(
            ResponseError::InvalidRequest,
            "Default group resources are not allowed.",
        )),
        resource_type::GROUP => Ok(ConfigResource::Group(name.to_string())),
        resource_type::BROKER if name.is_empty() => Ok(ConfigResource::BrokerDefault),
        resource_type::BROKER => name.parse().map(|id| ConfigResource::Broker(BrokerId(id))).map_err(|_| {
            ControllerError::new(
                ResponseError::InvalidRequest,
                format!("Node id must be an integer, but it is: {name}"),
            )
        }),
        resource_type::CLIENT_METRICS if name.is_empty() => {
            Err(ControllerError::new(ResponseError::InvalidRequest, "Subscription name can't be empty"))
        }
        resource_type::CLIENT_METRICS => Ok(ConfigResource::ClientMetrics(name.to_string())),
        other => {
            Err(ControllerError::new(ResponseError::InvalidRequest, format!("Unknown resource type {other}")))
        }
    }
}

/// Why a resource is rejected, before the error code is chosen, which depends on the type of the resource.
enum Refusal {
    Config(ConfigError),
    Other(ControllerError),
}

impl From<ConfigError> for Refusal {
    fn from(e: ConfigError) -> Refusal {
        Refusal::Config(e)
    }
}

impl From<ControllerError> for Refusal {
    fn from(e: ControllerError) -> Refusal {
        Refusal::Other(e)
    }
}

impl From<SubscriptionError> for Refusal {
    fn from(e: SubscriptionError) -> Refusal {
        let code = match e {
            SubscriptionError::Unknown(_) | SubscriptionError::Interval(_) => ResponseError::InvalidRequest,
            _ => ResponseError::InvalidConfig,
        };
        Refusal::Other(ControllerError::new(code, e.to_string()))
    }
}

impl Refusal {
    /// Kafka returns INVALID_REQUEST for a bad or read-only broker setting, but INVALID_CONFIG for those of topics
    /// and groups.
    fn on(self, resource: &ConfigResource) -> ControllerError {
        let brokers = is_broker_level(resource);
        match self {
            Refusal::Other(e) => e,
            Refusal::Config(e) => {
                let code = match e {
                    ConfigError::BadValue { .. }
                    | ConfigError::ReadOnly { .. }
                    | ConfigError::OutOfBounds { .. }
                        if brokers =>
                    {
                        ResponseError::InvalidRequest
                    }
                    _ => ResponseError::InvalidConfig,
                };
                ControllerError::new(code, e.to_string())
            }
        }
    }
}

/// Whether the resource is one broker or the default of all brokers.
fn is_broker_level(resource: &ConfigResource) -> bool {
    matches!(resource, ConfigResource::Broker(_) | ConfigResource::BrokerDefault)
}

fn invalid_request(message: impl Into<String>) -> Refusal {
    Refusal::Other(ControllerError::new(ResponseError::InvalidRequest, message))
}

/// New values by setting name; `None` removes a setting.
type Edits<'a> = BTreeMap<&'a str, Option<String>>;

/// Checks the settings of a topic that is being created.
pub(crate) fn new_topic_settings(
    image: &MetadataImage,
    given: &[(String, Option<String>)],
) -> Result<BTreeMap<String, String>, ControllerError> {
    let reject = |message: String| ControllerError::new(ResponseError::InvalidConfig, message);
    // If a setting is given more than once, the last value counts, as in Kafka.
    let mut settings = BTreeMap::new();
    for (name, value) in given {
        let null = || reject(format!("Null value not supported for topic configs: {name}"));
        settings.insert(name, value.as_ref().ok_or_else(null)?);
    }

    let checked = |(name, value): (&String, &String)| {
        let value = check_topic(image, name, value).map_err(|e| reject(e.to_string()))?;
        Ok((name.clone(), value))
    };
    let settings = settings.into_iter().map(checked).collect::<Result<BTreeMap<_, _>, ControllerError>>()?;

    if TOPIC_LAGS.iter().any(|name| settings.contains_key(*name)) {
        let values = TopicValues { image, own: Some(&settings) };
        check_lags(TOPIC_LAGS, |name| values.get(name)).map_err(|e| reject(e.to_string()))?;
    }
    tier::check_new_topic(image, &settings)?;
    Ok(settings)
}

/// The shortest and the longest time before compaction: of topics, and of brokers as their defaults.
const TOPIC_LAGS: [&str; 2] = ["min.compaction.lag.ms", "max.compaction.lag.ms"];
const BROKER_LAGS: [&str; 2] = ["log.cleaner.min.compaction.lag.ms", "log.cleaner.max.compaction.lag.ms"];

fn check_lags([min, max]: [&'static str; 2], value: impl Fn(&str) -> i64) -> Result<(), ConfigError> {
    if value(min) > value(max) {
        return Err(ConfigError::OutOfBounds { name: min, relation: "less than or equal to", other: max });
    }
    Ok(())
}

fn check_topic(image: &MetadataImage, name: &str, value: &str) -> Result<String, ConfigError> {
    let value = table::known_topic_setting(name)?.check.check(name, value)?;
    wal_profiles::check_exists(image, name, &value)?;
    Ok(value)
}

/// IncrementalAlterConfigs. For each resource, either all changes are applied or none.
pub fn incremental_alter_configs(
    image: &MetadataImage,
    requests: &[(ConfigResource, Vec<ConfigOp>)],
    intent: Intent,
) -> (Vec<MetadataRecord>, ResourceResults) {
    each_resource(image, requests, intent, |image, resource, ops| {
        let mut edits = Edits::new();
        for op in ops {
            let edit = evaluate(image, resource, op)?;
            if edits.insert(&op.name, edit).is_some() {
                return Err(invalid_request("Error due to duplicate config keys"));
            }
        }
        Ok(edits)
    })
}

/// The complete new settings of a resource, by name.
pub type Replacement = Vec<(String, Option<String>)>;

/// AlterConfigs: settings that are missing in the request are removed. WAL profiles are definitions, not values, and
/// stay. So does the protection against deletion, which a tool that does not know of it must not end.
pub fn alter_configs(
    image: &MetadataImage,
    requests: &[(ConfigResource, Replacement)],
    intent: Intent,
) -> (Vec<MetadataRecord>, ResourceResults) {
    each_resource(image, requests, intent, |image, resource, given| {
        let mut edits = Edits::new();
        for (name, value) in given {
            if value.is_none() {
                return Err(invalid_request(format!("Null value not supported for : {name}")));
            }
            if edits.insert(name, value.clone()).is_some() {
                return Err(invalid_request("Error due to duplicate config keys"));
            }
        }
        let set = image.config(resource).into_iter().flatten().map(|(name, _)| name.as_str());
        for name in set.filter(|name| *name != DELETION_PROTECTION) {
            edits.entry(name).or_insert(None);
        }
        Ok(edits)
    })
}

/// The value of a setting after one operation; `None` if the resource no longer has a value of its own.
fn evaluate(
    image: &MetadataImage,
    resource: &ConfigResource,
    op: &ConfigOp,
) -> Result<Option<String>, Refusal> {
    if op.op == AlterOp::Delete {
        return Ok(None);
    }
    let Some(value) = &op.value else {
        return Err(invalid_request(format!("Null value not supported for : {}", op.name)));
    };
    if op.op == AlterOp::Set {
        return Ok(Some(value.clone()));
    }

    // What is left are APPEND and SUBTRACT, which edit a list. Without a value of its own, the resource starts from the default.
    let known = match resource {
        ConfigResource::Topic(_) => table::topic_setting(&op.name)
            .map(|s| (s.kind, topic_fallbacks(image, s).next().map_or("", |(_, value, _)| value))),
        // No group setting is a list, and Kafka does not let the lists of subscriptions be changed by item.
        ConfigResource::Group(_) | ConfigResource::ClientMetrics(_) => None,
        ConfigResource::Broker(_) | ConfigResource::BrokerDefault => {
            table::broker_setting(&op.name).map(|s| (s.kind, broker_value(image, s).0))
        }
    };
    // An unknown setting is refused like any other that is not a list.
    let (kind, default) = known.unwrap_or((ConfigKind::String, ""));
    if kind != ConfigKind::List {
        let verb = if op.op == AlterOp::Append { "APPEND" } else { "SUBTRACT" };
        let message = format!("Can't {verb} to key {} because its type is not LIST.", op.name);
        return Err(Refusal::Other(ControllerError::new(ResponseError::InvalidConfig, message)));
    }

    let own = image.config(resource).and_then(|c| c.get(&op.name)).map(String::as_str);
    let now = own.unwrap_or(default);
    let mut parts: Vec<&str> = now.split(',').map(str::trim).filter(|p| !p.is_empty()).collect();
    for part in value.split(',').map(str::trim) {
        match op.op {
            AlterOp::Append if !parts.contains(&part) => parts.push(part),
            AlterOp::Subtract => parts.retain(|p| *p != part),
            _ => {}
        }
    }
    Ok(Some(parts.join(",")))
}

/// Applies the changes of a request, resource by resource. Each resource is checked against the image that the
/// earlier ones lead to.
fn each_resource<T>(
    image: &MetadataImage,
    requests: &[(ConfigResource, T)],
    intent: Intent,
    edits: impl for<'a> Fn(&'a MetadataImage, &ConfigResource, &'a T) -> Result<Edits<'a>, Refusal>,
) -> (Vec<MetadataRecord>, ResourceResults) {
    let mut image = image.clone();
    let mut seen = BTreeSet::new();
    let mut records = Vec::new();
    let mut answers = Vec::new();
    for (resource, request) in requests {
        let decided = if seen.insert(resource) {
            edits(&image, resource, request)
                .and_then(|edits| alter(&image, resource, &edits))
                .and_then(|altered| check_not_followed(&image, &altered.0).map(|()| altered))
        } else {
            Err(invalid_request("Each resource must appear at most once."))
        };

        let result = match decided {
            Ok((new, next)) => {
                image = next;
                records.extend(new);
                Ok(())
            }
            Err(refusal) => Err(refusal.on(resource)),
        };
        answers.push((resource.clone(), result));
    }
    (if intent == Intent::ValidateOnly { Vec::new() } else { records }, answers)
}

/// Refuses changes that a link would undo.
fn check_not_followed(image: &MetadataImage, records: &[MetadataRecord]) -> Result<(), Refusal> {
    for record in records {
        if let MetadataRecord::Config { resource: ConfigResource::Topic(topic), name, .. } = record
            && let Some(LinkedTopic { link, .. }) = image.topic(topic).and_then(|topic| topic.active_link())
            && let Some(filters) = image.link(link).and_then(|link| link.spec.check().ok())
            && filters.follows_setting(name)
        {
            let why = format!(
                "The link {link} copies {name} from its source. Change it there, or exclude it from the link's settings."
            );
            return Err(ControllerError::new(ResponseError::PolicyViolation, why).into());
        }
    }
    Ok(())
}

/// The records by which a link gives a topic or a group the settings of its source.
pub(crate) fn copy_settings(
    image: &MetadataImage,
    resource: &ConfigResource,
    edits: &Edits<'_>,
) -> Result<Vec<MetadataRecord>, ControllerError> {
    alter(image, resource, edits).map(|(records, _)| records).map_err(|refusal| refusal.on(resource))
}

/// The records for the changes of one resource, and the image they lead to.
fn alter(
    image: &MetadataImage,
    resource: &ConfigResource,
    edits: &Edits<'_>,
) -> Result<(Vec<MetadataRecord>, MetadataImage), Refusal> {
    // Profiles first, since one request may define a profile and use it.
    let mut records = profile_records(image, resource, edits)?;
    let with_profiles = after(image, &records)?;

    check_min_in_sync(image, resource, edits)?;
    let current = image.config(resource);
    for (name, value) in edits.iter().filter(|(name, _)| !is_profile_field(resource, name)) {
        let value = match value {
            Some(value) => Some(check(&with_profiles, resource, name, value)?),
            // Removing an invalid setting is harmless, and can fix a mistake of an older version.
            None => None,
        };
        if current.and_then(|settings| settings.get(*name)) != value.as_ref() {
            records.push(MetadataRecord::Config {
                resource: resource.clone(),
                name: name.to_string(),
                value,
            });
        }
    }
    exists(image, resource)?;

    // Rules that involve several settings can be checked only on the result.
    let next = after(image, &records)?;
    check_group_bounds(&next, resource, &records)?;
    tier::check_altered(image, &next, resource, &records)?;
    if let ConfigResource::Topic(name) = resource {
        internal::check_cleanup(image, &next, name)?;
    }
    check_changed_lags(&next, resource, &records)?;
    check_removed_profiles(&next, &records)?;
    Ok((records, next))
}

fn is_profile_field(resource: &ConfigResource, name: &str) -> bool {
    is_broker_level(resource) && wal_profiles::parse(name).is_some()
}

/// The records for those `edits` that define, change or remove WAL profiles.
fn profile_records(
    image: &MetadataImage,
    resource: &ConfigResource,
    edits: &Edits<'_>,
) -> Result<Vec<MetadataRecord>, Refusal> {
    let mut profiles = ProfileEdits::default();
    for (name, value) in edits.iter().filter(|(name, _)| is_profile_field(resource, name)) {
        if *resource != ConfigResource::BrokerDefault {
            let on = "all brokers at once (the broker resource with the empty name)";
            return Err(ConfigError::WrongResource { name: name.to_string(), on }.into());
        }
        profiles.add(name, value.as_deref())?;
    }

    Ok(profiles.records(image)?)
}

/// The names of the settings that these records change.
fn changed_settings(records: &[MetadataRecord]) -> impl Iterator<Item = &str> {
    records.iter().filter_map(|record| match record {
        MetadataRecord::Config { name, .. } => Some(name.as_str()),
        _ => None,
    })
}

/// Checks the compaction lags against each other, if one of them was changed.
fn check_changed_lags(
    next: &MetadataImage,
    resource: &ConfigResource,
    records: &[MetadataRecord],
) -> Result<(), ConfigError> {
    if changed_settings(records).any(|name| TOPIC_LAGS.contains(&name)) {
        let values = TopicValues { image: next, own: next.config(resource) };
        check_lags(TOPIC_LAGS, |name| values.get(name))
    } else if changed_settings(records).any(|name| BROKER_LAGS.contains(&name)) {
        check_lags(BROKER_LAGS, |name| broker_value_of(next, name))
    } else {
        Ok(())
    }
}

/// Checks that nothing uses the WAL profiles which these records remove.
fn check_removed_profiles(next: &MetadataImage, records: &[MetadataRecord]) -> Result<(), Refusal> {
    let mut removed = BTreeSet::new();
    for record in records {
        if let MetadataRecord::WalProfile { name, definition: None } = record {
            removed.insert(name.as_str());
        }
    }
    if !removed.is_empty() {
        wal_profiles::check_in_use(next, &removed)?;
    }
    Ok(())
}

/// In a cluster of several brokers, all of them must have the same `min.insync.replicas`, whatever their configuration files
/// say. Kafka refuses the same changes.
fn check_min_in_sync(
    image: &MetadataImage,
    resource: &ConfigResource,
    edits: &Edits<'_>,
) -> Result<(), Refusal> {
    let why = match (resource, edits.get(MIN_IN_SYNC)) {
        _ if image.disk_generations().is_empty() => return Ok(()),
        (ConfigResource::Broker(_), Some(_)) => "cannot be set for single brokers",
        (ConfigResource::BrokerDefault, Some(None)) if !image.has_safe_defaults() => {
            "can be changed for all brokers, but not be removed"
        }
        _ => return Ok(()),
    };
    Err(ControllerError::new(ResponseError::InvalidConfig, format!("{MIN_IN_SYNC} {why}")).into())
}

/// Checks the new value of one setting, and returns it as it is to be stored.
fn check(
    image: &MetadataImage,
    resource: &ConfigResource,
    name: &str,
    value: &str,
) -> Result<String, Refusal> {
    match resource {
        ConfigResource::Topic(_) => Ok(check_topic(image, name, value)?),
        ConfigResource::Group(_) => check_group(image, name, value),
        ConfigResource::ClientMetrics(_) => Ok(client_metrics::check(name, value)?),
        ConfigResource::Broker(_) | ConfigResource::BrokerDefault => {
            check_broker(image, resource, name, value)
        }
    }
}

fn check_group(image: &MetadataImage, name: &str, value: &str) -> Result<String, Refusal> {
    let value = groups::check(name, value)?;
    if name == "errors.deadletterqueue.topic.name"
        && !value.is_empty()
        && let Err(why) = dead_letter_topic::check_name(image, &value)
    {
        return Err(ConfigError::BadValue { name: name.to_owned(), value, why }.into());
    }
    Ok(value)
}

/// Checks the new value of a setting of one broker, or of the default of all brokers, and returns it as it is to be stored.
fn check_broker(
    image: &MetadataImage,
    resource: &ConfigResource,
    name: &str,
    value: &str,
) -> Result<String, Refusal> {
    let read_only = || ConfigError::ReadOnly { name: name.to_string() };
    // A fixed setting is one that cannot change while the broker runs.
    if image.local().fixed(name).is_some() {
        return Err(read_only().into());
    }

    if let Some(key) = TlsKey::parse(name) {
        // A TLS key without a `kind` cannot be altered. The value is not checked here: only the broker itself can read its
        // files, and it has checked the value.
        key.kind.ok_or_else(read_only)?;
        if key.listener.is_none() || *resource == ConfigResource::BrokerDefault {
            return Err(invalid_request(format!(
                "{name} can only be altered for one listener of one broker, with the prefix listener.name.NAME. and a broker id"
            )));
        }
        return Ok(value.to_string());
    }

    let setting = table::known_broker_setting(name)?;
    if setting.update == Update::ReadOnly {
        return Err(read_only().into());
    }
    let value = setting.check.check(name, value)?;
    wal_profiles::check_exists(image, name, &value)?;
    if name == "chronik.election.wait.ms" {
        require_level(image, COMPARISON_LEVEL, "The wait for crashed replicas")?;
    }

    // Some settings are only for the whole cluster, and one only for single brokers.
    if [balance::MODE, LEVEL_WAIT].contains(&name) && *resource != ConfigResource::BrokerDefault {
        return Err(invalid_request(format!("{name} cannot be set for single brokers")));
    }
    if name == CORDONED {
        let ConfigResource::Broker(id) = resource else {
            return Err(invalid_request(format!(
                "Cannot update these configs at default cluster level, broker id must be specified: [{name}]"
            )));
        };
        if let Some(dir) = image.broker(*id).and_then(|broker| broker.log_dir.as_ref()) {
            check_cordoned(&value, dir.path.as_ref())?;
        }
    }
    Ok(value)
}

/// Checks the settings of a group together with the brokers' defaults, if either was changed.
fn check_group_bounds(
    next: &MetadataImage,
    resource: &ConfigResource,
    records: &[MetadataRecord],
) -> Result<(), ConfigError> {
    if let ConfigResource::Group(_) = resource {
        return match next.config(resource) {
            Some(own) if !records.is_empty() => groups::check_together(next, own),
            _ => Ok(()),
        };
    }
    if changed_settings(records).any(groups::is_broker_level) {
        return groups::check_brokers(|name| broker_value_of(next, name));
    }
    Ok(())
}

fn exists(image: &MetadataImage, resource: &ConfigResource) -> Result<(), ControllerError> {
    match resource {
        ConfigResource::Topic(name) if image.topic(name).is_none() => Err(ControllerError::new(
            ResponseError::UnknownTopicOrPartition,
            format!("The topic '{name}' does not exist."),
        )),
        ConfigResource::Broker(id) if image.broker(*id).is_none() => Err(ControllerError::new(
            ResponseError::BrokerIdNotRegistered,
            format!("No broker with id {id} found."),
        )),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use chronik_logic_data::metadata::config::{TimestampType, describe_broker_default};
    use chronik_logic_data::metadata::image::ConfigMap;

    use super::*;
    use crate::testing::{apply, cluster, topic, with_topics};

    fn op(name: &str, op: AlterOp, value: Option<&str>) -> ConfigOp {
        ConfigOp { name: name.to_string(), op, value: value.map(str::to_string) }
    }

    fn set(name: &str, value: &str) -> ConfigOp {
        op(name, AlterOp::Set, Some(value))
    }

    fn delete(name: &str) -> ConfigOp {
        op(name, AlterOp::Delete, None)
    }

    fn t() -> ConfigResource {
        ConfigResource::Topic("t".to_string())
    }

    fn image() -> MetadataImage {
        with_topics(&cluster(&[(1, None)]), &[topic("t", 1)])
    }

    fn alter(
        image: &MetadataImage,
        resource: ConfigResource,
        ops: &[ConfigOp],
    ) -> Result<MetadataImage, (ResponseError, String)> {
        let (records, mut answers) =
            incremental_alter_configs(image, &[(resource, ops.to_vec())], Intent::Apply);
        let answer = answers.remove(0).1;
        answer.map(|()| apply(image, &records)).map_err(|e| (e.code, e.message))
    }

    /// Whether a topic is created or altered, or the default of all topics.
    #[test]
    fn the_shortest_time_before_compaction_is_not_the_longest() {
        let [min, max] = TOPIC_LAGS;
        let late = (ResponseError::InvalidConfig, format!("{min} must be less than or equal to {max}"));
        let with_max = alter(&image(), t(), &[set(max, "5")]).unwrap();
        assert_eq!(alter(&with_max, t(), &[set(min, "6")]), Err(late.clone()));
        assert!(alter(&with_max, t(), &[set(min, "5")]).is_ok());
        assert!(alter(&with_max, t(), &[set(min, "6"), set(max, "7")]).is_ok());
        let by_default = alter(&image(), ConfigResource::BrokerDefault, &[set(BROKER_LAGS[1], "5")]).unwrap();
        assert_eq!(alter(&by_default, t(), &[set(min, "6")]), Err(late.clone()));
        let created = new_topic_settings(&by_default, &[(min.to_string(), Some("6".to_string()))]);
        assert_eq!(created.map_err(|e| (e.code, e.message)), Err(late));
        let (code, _) =
            alter(&by_default, ConfigResource::BrokerDefault, &[set(BROKER_LAGS[0], "6")]).unwrap_err();
        assert_eq!(code, ResponseError::InvalidRequest);
    }

    #[test]
    fn errors_are_those_of_kafka() {
        let image = image();
        let default = || ConfigResource::BrokerDefault;
        use AlterOp::*;
        use ResponseError::*;
        let cases = [
            (t(), set("foo", "1"), InvalidConfig, "Unknown topic config name: foo"),
            (t(), set("remote.storage.enable", "true"), InvalidConfig, "needs chronik.tier.url"),
            (t(), set("segment.bytes", "2"), InvalidConfig, "Value must be at least 1048576"),
            (
                t(),
                op("segment.bytes", Set, None),
                InvalidRequest,
                "Null value not supported for : segment.bytes",
            ),
            (t(), op("segment.bytes", Append, Some("2")), InvalidConfig, "Can't APPEND to key segment.bytes"),
            (t(), op("cleanup.policy", Append, Some("squeeze")), InvalidConfig, "squeeze"),
            (
                ConfigResource::Topic("u".into()),
                set("segment.bytes", "2000000"),
                UnknownTopicOrPartition,
                "'u'",
            ),
            (
                ConfigResource::Broker(BrokerId(9)),
                set("message.max.bytes", "9"),
                BrokerIdNotRegistered,
                "id 9",
            ),
            (default(), set("num.partitions", "2"), InvalidRequest, "[num.partitions]"),
            (default(), set("message.max.bytes", "x"), InvalidRequest, "Not a number"),
            (default(), set("foo.bar", "x"), InvalidConfig, "Unknown broker config name: foo.bar"),
            (default(), set("num.io.threads", "1"), InvalidConfig, "no effect here yet"),
            (default(), set("chronik.wal.profile", "none"), InvalidRequest, "no such WAL profile"),
            (default(), set("chronik.wal.profile.x.size", "1"), InvalidRequest, "unknown WAL profile field"),
            (default(), set("chronik.wal.profile.x", "1"), InvalidRequest, "set its fields"),
            (
                ConfigResource::Broker(BrokerId(1)),
                set("chronik.wal.profile.x.ack", "durable"),
                InvalidConfig,
                "all brokers",
            ),
        ];
        for (resource, op, code, words) in cases {
            let (found, why) = alter(&image, resource, &[op]).unwrap_err();
            assert!(found == code && why.contains(words), "{found:?} {why}, expected {code:?} {words}");
        }
        let group = || ConfigResource::Group("g".into());
        let cases = [
            (group(), set("foo", "1"), InvalidConfig, "Unknown group config name: foo"),
            (group(), set("streams.num.warmup.replicas", "1"), InvalidConfig, "no effect here yet"),
            (group(), set("consumer.session.timeout.ms", "x"), InvalidConfig, "Not a number"),
            (group(), set("consumer.session.timeout.ms", "44999"), InvalidConfig, "greater than or equal to"),
            (group(), op("consumer.session.timeout.ms", Set, None), InvalidRequest, "Null value"),
            (group(), op("consumer.session.timeout.ms", Append, Some("1")), InvalidConfig, "Can't APPEND"),
            (default(), set("group.consumer.assignment.interval.ms", "15001"), InvalidRequest, "less than"),
            (default(), set("group.consumer.session.timeout.ms", "46000"), InvalidRequest, "Cannot update"),
        ];
        for (resource, op, code, words) in cases {
            let (found, why) = alter(&image, resource, &[op]).unwrap_err();
            assert!(found == code && why.contains(words), "{found:?} {why}, expected {code:?} {words}");
        }
        let twice = [set("segment.bytes", "2000000"), delete("segment.bytes")];
        assert_eq!(alter(&image, t(), &twice).unwrap_err().0, InvalidRequest);
        let (_, answers) = incremental_alter_configs(&image, &[(t(), vec![]), (t(), vec![])], Intent::Apply);
        assert_eq!(answers[1].1.as_ref().unwrap_err().code, InvalidRequest);
        assert!(config_resource(4, "x").is_err() && config_resource(8, "1").is_err());
        assert!(config_resource(16, "").is_err());
        assert!(config_resource(32, "").is_err());
    }

    #[test]
    fn keys_for_tls_are_altered_for_one_listener_of_one_broker() {
        let (broker, password) = (ConfigResource::Broker(BrokerId(1)), "listener.name.out.ssl.key.password");
        for (image, resource, name, words) in [
            (&image(), &broker, "ssl.key.password", "one listener of one broker"),
            (&image(), &ConfigResource::BrokerDefault, password, "one listener of one broker"),
            (&image(), &broker, "listener.name.out.ssl.client.auth", "Cannot update these configs"),
        ] {
            let request = [(resource.clone(), vec![set(name, "hush")])];
            let (records, mut results) = incremental_alter_configs(image, &request, Intent::Apply);
            let why = results.remove(0).1.unwrap_err().message;
            assert!(records.is_empty() && why.contains(words) && !why.contains("hush"), "{why}");
        }
        let (records, _) =
            incremental_alter_configs(&image(), &[(broker, vec![set(password, "hush")])], Intent::Apply);
        let described =
            chronik_logic_data::metadata::config::describe_broker(&apply(&image(), &records), BrokerId(1));
        let entry = described.iter().find(|entry| entry.name == password).unwrap();
        assert!(entry.sensitive && !format!("{described:?}").contains("hush"));
    }

    #[test]
    fn a_topics_value_wins_over_the_brokers() {
        let image = image();
        let of = |image: &MetadataImage| image.topic("t").unwrap().config.clone();
        assert_eq!(of(&image).max_message_bytes, 1_048_588);
        let image =
            alter(&image, ConfigResource::BrokerDefault, &[set("message.max.bytes", "3000")]).unwrap();
        assert_eq!(of(&image).max_message_bytes, 3000);
        let own = ConfigResource::Broker(BrokerId(1));
        let image = alter(&image, own, &[set("message.max.bytes", "2000")]).unwrap();
        assert_eq!(of(&image).max_message_bytes, 2000);
        let both = [set("max.message.bytes", "1000"), set("message.timestamp.type", "LogAppendTime")];
        let image = alter(&image, t(), &both).unwrap();
        assert_eq!(
            (of(&image).max_message_bytes, of(&image).timestamp_type),
            (1000, TimestampType::LogAppendTime)
        );
        let image = alter(&image, t(), &[delete("max.message.bytes"), delete("foo")]).unwrap();
        assert_eq!(of(&image).max_message_bytes, 2000);

        let given = vec![("segment.bytes".to_string(), Some("2000000".to_string()))];
        let (records, answers) = alter_configs(&image, &[(t(), given)], Intent::Apply);
        assert!(answers[0].1.is_ok());
        let image = apply(&image, &records);
        let set: Vec<&String> = image.config(&t()).unwrap().keys().collect();
        assert_eq!(set, ["segment.bytes"], "what was not given is gone");
    }

    #[test]
    fn settings_do_not_need_an_existing_group() {
        let group = || config_resource(32, "g").unwrap();
        let both =
            [set("consumer.session.timeout.ms", "50000"), set("consumer.heartbeat.interval.ms", "6000")];
        let image = alter(&image(), group(), &both).unwrap();
        assert_eq!(image.config(&group()).map(|own| own.len()), Some(2));
        let again = MetadataImage::from_records(image.local().clone(), image.offset(), &image.to_records());
        assert_eq!(again.unwrap().config(&group()), image.config(&group()));

        let given = vec![("consumer.heartbeat.interval.ms".to_string(), Some("7000".to_string()))];
        let (records, answers) = alter_configs(&image, &[(group(), given)], Intent::Apply);
        assert!(answers[0].1.is_ok());
        let image = apply(&image, &records);
        assert_eq!(
            image.config(&group()).unwrap().keys().collect::<Vec<_>>(),
            ["consumer.heartbeat.interval.ms"]
        );
        let image = alter(&image, group(), &[delete("consumer.heartbeat.interval.ms")]).unwrap();
        assert_eq!(image.config(&group()), None);
    }

    #[test]
    fn a_subscription_exists_while_it_has_settings() {
        use ResponseError::*;
        let m = || config_resource(16, "m").unwrap();
        let both = [set("interval.ms", "1000"), set("metrics", "a, b")];
        let subscribed = alter(&image(), m(), &both).unwrap();
        let settings =
            ConfigMap::from([("interval.ms", "1000"), ("metrics", "a,b")].map(|(n, v)| (n.into(), v.into())));
        assert_eq!(subscribed.subscriptions().collect::<Vec<_>>(), [("m", &settings)]);
        let records = subscribed.to_records();
        let again = MetadataImage::from_records(image().local().clone(), subscribed.offset(), &records);
        assert_eq!(again.unwrap().subscriptions().count(), 1);
        let none = alter(&subscribed, m(), &[delete("interval.ms"), delete("metrics")]).unwrap();
        assert_eq!(none.subscriptions().count(), 0);
        for (op, code) in [
            (set("foo", "1"), InvalidRequest),
            (set("interval.ms", "99"), InvalidRequest),
            (set("interval.ms", "x"), InvalidConfig),
            (set("match", "x=1"), InvalidConfig),
            (op("metrics", AlterOp::Append, Some("c")), InvalidConfig),
        ] {
            assert_eq!(alter(&subscribed, m(), std::slice::from_ref(&op)).unwrap_err().0, code, "{op:?}");
        }
    }

    #[test]
    fn profiles_are_defined_used_and_removed() {
        let image = image();
        let default = ConfigResource::BrokerDefault;
        // Defined, made the default and used by a topic in one request.
        let define = [
            set("chronik.wal.profile", "bulk"),
            set("chronik.wal.profile.bulk.policy", "hybrid"),
            set("chronik.wal.profile.bulk.max.delay.us", "7000"),
        ];
        let requests = [(default.clone(), define.to_vec()), (t(), vec![set("chronik.wal.profile", "bulk")])];
        let (records, answers) = incremental_alter_configs(&image, &requests, Intent::Apply);
        assert!(answers.iter().all(|(_, r)| r.is_ok()), "{answers:?}");
        let image = apply(&image, &records);
        let config = image.topic("t").unwrap().config.clone();
        assert_eq!((&*config.wal_profile_name, config.wal_profile.max_delay_us), ("bulk", 7000));
        assert_eq!(config.wal_profile.max_queue_records, 50_000, "the rest is as in high");

        // Altered live.
        let image =
            alter(&image, default.clone(), &[set("chronik.wal.profile.bulk.max.delay.us", "8000")]).unwrap();
        assert_eq!(image.topic("t").unwrap().config.wal_profile.max_delay_us, 8000);
        let described: Vec<String> = describe_broker_default(&image).into_iter().map(|e| e.name).collect();
        assert!(described.contains(&"chronik.wal.profile.bulk.max.delay.us".to_string()), "{described:?}");

        // Not removed while in use.
        let remove = [delete("chronik.wal.profile.bulk")];
        let (code, why) = alter(&image, default.clone(), &remove).unwrap_err();
        assert!(
            code == ResponseError::InvalidConfig && why.contains("in use by the cluster-wide broker default"),
            "{why}"
        );
        let with_default = [delete("chronik.wal.profile.bulk"), delete("chronik.wal.profile")];
        let (_, why) = alter(&image, default.clone(), &with_default).unwrap_err();
        assert!(why.contains("in use by topic t"), "{why}");
        let image = alter(&image, t(), &[delete("chronik.wal.profile")]).unwrap();
        let image = alter(&image, default.clone(), &with_default).unwrap();
        assert!(image.wal_profile("bulk").is_none());
        assert_eq!(&*image.topic("t").unwrap().config.wal_profile_name, "high");

        // A built-in one is altered, and comes back.
        let image =
            alter(&image, default.clone(), &[set("chronik.wal.profile.high.max.delay.us", "5")]).unwrap();
        assert_eq!(image.topic("t").unwrap().config.wal_profile.max_delay_us, 5);
        let image = alter(&image, default, &[delete("chronik.wal.profile.high")]).unwrap();
        assert_eq!(image.topic("t").unwrap().config.wal_profile.max_delay_us, 100_000);
    }

    #[test]
    fn a_weight_goes_with_the_other_fields() {
        const WEIGHT: &str = "chronik.wal.profile.x.weight";
        let default = || ConfigResource::BrokerDefault;
        let changed =
            alter(&image(), default(), &[set("chronik.wal.profile.low.max.delay.us", "5"), delete(WEIGHT)])
                .unwrap();
        assert_eq!(changed.wal_profile("low").unwrap().weight_as("low"), 40);

        let image = alter(&image(), default(), &[set(WEIGHT, "100")]).unwrap();
        let weight = |image: &MetadataImage| image.wal_profile("x").map(|profile| profile.weight_as("x"));
        assert_eq!(weight(&image), Some(100));
        assert_eq!(weight(&alter(&image, default(), &[delete(WEIGHT)]).unwrap()), Some(10));

        let released = chronik_logic_data::flow::profile::WalProfile::FIELDS[..7].iter();
        let names: Vec<String> = released.map(|field| format!("chronik.wal.profile.x.{field}")).collect();
        let resets: Vec<_> = names.iter().map(|name| delete(name)).collect();
        assert_eq!(weight(&alter(&image, default(), &resets).unwrap()), None);
    }
}
