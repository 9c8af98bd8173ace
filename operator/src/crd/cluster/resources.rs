//! Requests and limits of a container. `cpu: 0.5` is accepted as in a pod, and `memory: 2GB` is refused.

use k8s_openapi::api::core::v1::{Container, ResourceRequirements};
use schemars::{Schema, SchemaGenerator};
use serde::de::Error;
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};

use super::without_descriptions;
use crate::crd::settings;

const AMOUNTS: [&str; 2] = ["limits", "requests"];

pub fn schema(generator: &mut SchemaGenerator) -> Schema {
    // Before Kubernetes 1.34, a CEL rule for an int-or-string in a list of containers exceeds the API server's cost budget.
    let bytes = json!({
        "x-kubernetes-int-or-string": true,
        "maxLength": 64,
        "pattern": r"^[-+]?([0-9]+(\.[0-9]*)?|\.[0-9]+)([KMGTPE]i|[numkMGTPE]|[eE][-+]?[0-9]+)?$",
        "description": "A size such as 512Mi or 2Gi: the unit has no B.",
    });
    // Only a field without a type can be a string or a fraction. `cluster::validate` reports the invalid values that this admits.
    let amounts = json!({
        "type": "object",
        "x-kubernetes-preserve-unknown-fields": true,
        "properties": {
            "cpu": {"x-kubernetes-preserve-unknown-fields": true, "description": "Such as 2, 0.5 or 500m."},
            "memory": bytes,
            "ephemeral-storage": bytes,
        }
    });
    let mut schema = without_descriptions::<ResourceRequirements>(generator);
    schema.insert("nullable".to_string(), true.into());
    if let Some(Value::Object(properties)) = schema.get_mut("properties") {
        properties.extend(AMOUNTS.map(|name| (name.to_string(), amounts.clone())));
    }
    schema
}

/// Accepts any value for an amount: one object that cannot be read would keep the operator from listing the others.
pub fn read<'de, D: Deserializer<'de>>(from: D) -> Result<Option<ResourceRequirements>, D::Error> {
    let mut resources = Value::deserialize(from)?;
    amounts_to_text(&mut resources);
    serde_json::from_value(resources).map_err(D::Error::custom)
}

/// Like [`read`], for the resources of containers.
pub fn read_containers<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Container>, D::Error> {
    let mut containers = Vec::<Value>::deserialize(from)?;
    for resources in containers.iter_mut().filter_map(|container| container.get_mut("resources")) {
        amounts_to_text(resources);
    }
    serde_json::from_value(containers.into()).map_err(D::Error::custom)
}

fn amounts_to_text(resources: &mut Value) {
    for name in AMOUNTS {
        if let Some(Value::Object(amounts)) = resources.get_mut(name) {
            amounts.retain(|_, amount| !amount.is_null());
            for amount in amounts.values_mut() {
                *amount = settings::text(amount).into();
            }
        }
    }
}
