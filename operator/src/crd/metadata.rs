//! Labels and annotations that users ask for on the objects that the operator creates.

use std::collections::BTreeMap;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

/// Labels and annotations.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ExtraMetadata {
    /// Extra labels. Changes also reach existing objects, without a restart.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "labels")]
    pub labels: BTreeMap<String, String>,
    /// Extra annotations. Changes also reach existing objects, without a restart.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "annotations")]
    pub annotations: BTreeMap<String, String>,
}

impl ExtraMetadata {
    pub fn is_empty(&self) -> bool {
        self.labels.is_empty() && self.annotations.is_empty()
    }
}

fn labels(_: &mut SchemaGenerator) -> Schema {
    map_of(&json_schema!({
        "type": "string",
        "maxLength": 63,
        "x-kubernetes-validations": [{
            "rule": r"self.matches(r'^([A-Za-z0-9]([-\w.]*[A-Za-z0-9])?)?$')",
            "message": "a label's value consists of letters, digits and - _ . and has a letter or digit at both ends"
        }]
    }))
}

fn annotations(_: &mut SchemaGenerator) -> Schema {
    map_of(&json_schema!({"type": "string", "maxLength": 4096}))
}

/// What Kubernetes would refuse on a Secret has to be refused here: a Secret that cannot be written would stop the renewal
/// of certificates.
fn map_of(values: &Schema) -> Schema {
    const DNS_LABEL: &str = "[a-z0-9]([-a-z0-9]*[a-z0-9])?";
    let key = format!(r"^({DNS_LABEL}(\.{DNS_LABEL})*/)?[A-Za-z0-9]([-\w.]{{0,61}}[A-Za-z0-9])?$");
    json_schema!({
        "type": "object",
        "maxProperties": 32,
        "additionalProperties": values,
        "x-kubernetes-validations": [{
            "rule": format!("self.all(k, k.size() <= 253 && k.matches(r'{key}'))"),
            "message": "a key must look like team or example.com/team, with at most 63 characters after the slash"
        }, {
            "rule": "self.all(k, !k.startsWith('chronik.io/'))",
            "message": "keys that begin with chronik.io/ are reserved for the operator"
        }]
    })
}
