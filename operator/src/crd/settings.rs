//! Kafka settings in a manifest. `3` and `false` mean the same as `"3"` and `"false"`, as in a properties file.

use std::borrow::Cow;
use std::collections::BTreeMap;

use schemars::{JsonSchema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer};
use serde_json::Value;

/// The broker settings that the operator derives from other fields of a cluster.
pub const DERIVED: [&str; 20] = [
    "broker.id",
    "node.id",
    "broker.rack",
    "listeners",
    "advertised.listeners",
    "listener.security.protocol.map",
    "inter.broker.listener.name",
    "chronik.cluster.id",
    "chronik.data.dir",
    "chronik.wal.dir",
    "chronik.wal.engine",
    "chronik.wal.profile",
    "chronik.admin.listen",
    "chronik.admin.tls",
    "chronik.admin.token.file",
    "chronik.placement.dir",
    "chronik.placement.node",
    "chronik.peer.listener",
    "chronik.peer.advertised",
    "controller.quorum.bootstrap.servers",
];

/// A CEL expression for an object with the field `config`: it has none of these settings.
///
/// CEL's type checker hides a map whose values have no type. `dyn` reaches it, but only by key: the API server refuses
/// a loop over it, because it cannot estimate the cost.
pub fn lacks(names: &[&str]) -> String {
    format!("!has(dyn(self).config) || ['{}'].all(k, !dyn(self).config[?k].hasValue())", names.join("', '"))
}

/// The schema of a map of settings. Its values have no type, since Kubernetes has none for a string, number or boolean.
pub enum Schema {}

impl JsonSchema for Schema {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        "Settings".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> schemars::Schema {
        json_schema!({
            "type": "object",
            "additionalProperties": {
                "x-kubernetes-preserve-unknown-fields": true, "maxLength": 1024, "maxItems": 128, "maxProperties": 0,
            },
        })
    }
}

pub fn read<'de, D: Deserializer<'de>>(from: D) -> Result<BTreeMap<String, String>, D::Error> {
    let settings = BTreeMap::<String, Value>::deserialize(from)?;
    Ok(settings.into_iter().map(|(name, value)| (name, text(&value))).collect())
}

/// A value as a properties file would have it.
pub fn text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(text).collect::<Vec<_>>().join(","),
        other => other.to_string(),
    }
}

/// Reads a string that may be written as a number.
pub fn read_text<'de, D: Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    Ok(Option::<Value>::deserialize(from)?.as_ref().map(text))
}

pub fn read_optional<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<Option<BTreeMap<String, String>>, D::Error> {
    #[derive(Deserialize)]
    struct Settings(#[serde(deserialize_with = "read")] BTreeMap<String, String>);
    Ok(Option::<Settings>::deserialize(from)?.map(|settings| settings.0))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::crd::{ChronikClusterSpec, ChronikTopicSpec};

    #[test]
    fn yaml_as_people_type_it_is_read() {
        let typed = "
            pools: [{name: a, storage: {size: 1Gi}, resources: {requests: {cpu: 0.5, memory: 1Gi, odd: true}}}]
            listeners:
              - {name: a, port: 9092, tls: true, portTemplate: 443}
              - {name: b, port: 9093, tls: false}
              - {name: c, port: 9094, tls: {secretName: mine}}
              - {name: d, port: 9095, tls: null, portTemplate: null}
            config: {a: false, b: 0.5, c: [compact, delete]}";
        let spec: ChronikClusterSpec = serde_yaml::from_str(typed).unwrap();
        let spec = json!(spec);
        assert_eq!(spec["config"], json!({"a": "false", "b": "0.5", "c": "compact,delete"}));
        assert_eq!(spec["pools"][0]["resources"]["requests"]["cpu"], "0.5");
        assert_eq!(spec["listeners"][0]["portTemplate"], "443");
        let tls = Vec::from_iter(spec["listeners"].as_array().unwrap().iter().map(|one| &one["tls"]));
        assert_eq!(json!(tls), json!([{}, null, {"secretName": "mine"}, null]));
    }

    #[test]
    fn numbers_count_as_their_text() {
        let config = json!({"num.partitions": 3, "log.retention.ms": "1000", "log.retention.bytes": -1});
        let cluster = json!({"pools": [], "config": config});
        let cluster: ChronikClusterSpec = serde_json::from_value(cluster).unwrap();
        let read: Vec<&str> = cluster.config.values().map(String::as_str).collect();
        assert_eq!(read, ["-1", "1000", "3"]);
        let topic = json!({"clusterRef": {"name": "c"}, "config": config});
        let topic: ChronikTopicSpec = serde_json::from_value(topic).unwrap();
        assert_eq!(topic.config, Some(cluster.config));
        let unmanaged = json!({"clusterRef": {"name": "c"}, "config": null});
        assert_eq!(serde_json::from_value::<ChronikTopicSpec>(unmanaged).unwrap().config, None);
    }
}
