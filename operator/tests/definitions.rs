//! The generated CRDs: the committed copies are up to date, and the schemas have the expected defaults and limits.

use std::path::Path;

use chronik_operator::crd;
use chronik_operator::decode::decode;
use proptest::prelude::*;
use serde_json::{Value, json};

fn schema(of: usize) -> Value {
    let (_, text) = &crd::definitions().unwrap()[of];
    let definition: Value = serde_yaml::from_str(text).unwrap();
    definition["spec"]["versions"][0]["schema"]["openAPIV3Schema"].clone()
}

#[test]
fn the_committed_copies_are_up_to_date() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    for copy in crd::COPIES {
        for (name, text) in crd::definitions().unwrap() {
            let path = root.join(copy).join(name);
            let committed =
                std::fs::read_to_string(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
            assert!(
                committed == text,
                "{} is stale: run `cargo run -p chronik-operator --bin crdgen`",
                path.display()
            );
        }
    }
}

/// Kubernetes applies defaults from the outside in: a nested default only applies if the parent object exists.
#[test]
fn nested_objects_have_complete_defaults() {
    let spec = &schema(0)["properties"]["spec"]["properties"];
    assert_eq!(spec["io"]["default"]["seccompProfile"]["type"], "RuntimeDefault");
    assert_eq!(spec["io"]["properties"]["seccompProfile"]["properties"]["type"]["default"], "RuntimeDefault");
    assert_eq!(spec["io"]["properties"]["engine"]["default"], "Auto");
    assert_eq!(spec["rollout"]["default"]["unavoidable"], "Proceed");
    assert_eq!(spec["networkPolicy"]["default"]["enabled"], true);
    assert_eq!(spec["listeners"]["default"][0]["port"], 9092);
    assert_eq!(spec["deletionPolicy"]["default"], "Retain");
}

/// CEL rules that compare with the old object need lists with map keys, and rules that iterate need size limits.
#[test]
fn lists_have_size_limits_and_map_keys() {
    let spec = &schema(0)["properties"]["spec"]["properties"];
    for list in ["pools", "listeners"] {
        assert_eq!(spec[list]["x-kubernetes-list-type"], "map");
        assert_eq!(spec[list]["x-kubernetes-list-map-keys"][0], "name");
        assert!(spec[list]["maxItems"].is_number());
    }
    assert!(spec["config"]["maxProperties"].is_number() && spec["walProfiles"]["maxProperties"].is_number());
    let storage = &spec["pools"]["items"]["properties"]["storage"];
    assert_eq!(storage["type"], "object");
    let whole = schema(0)["x-kubernetes-validations"].to_string();
    assert!(whole.contains("storageClassName cannot change") && whole.contains("cannot shrink"), "{whole}");
    assert!(storage["properties"]["size"]["x-kubernetes-validations"][0]["rule"].is_string());
}

/// `kubectl apply` copies an object into one of its annotations, which may have 256 KiB together.
#[test]
fn the_definitions_are_small_enough_for_kubectl_apply() {
    for (name, text) in crd::definitions().unwrap() {
        let bytes = serde_yaml::from_str::<Value>(&text).unwrap().to_string().len();
        assert!(bytes < 240 * 1024, "{name} has {bytes} bytes as JSON");
    }
}

#[test]
fn the_ports_of_a_sidecars_probes_fit_their_type() {
    let pool = &schema(0)["properties"]["spec"]["properties"]["pools"]["items"]["properties"];
    let sidecar = &pool["podTemplate"]["properties"]["sidecars"]["items"]["properties"];
    let port = &sidecar["readinessProbe"]["properties"]["httpGet"]["properties"]["port"];
    assert_eq!(port["maximum"].as_f64(), Some(65535.0));
}

#[test]
fn an_object_that_no_operator_has_seen_is_not_current() {
    for kind in 0..3 {
        assert_eq!(schema(kind)["properties"]["status"]["default"]["observedGeneration"], -1);
    }
}

/// Every part of the schema has a type, and none preserves unknown fields. The exceptions are read whatever their value is, or
/// list their shapes.
#[test]
fn every_schema_has_a_type() {
    const UNTYPED: [&str; 8] = [
        "spec.config.additionalProperties",
        "spec.listeners.items.tls",
        "spec.pools.items.podTemplate.initContainers.items.resources.limits",
        "spec.pools.items.podTemplate.initContainers.items.resources.requests",
        "spec.pools.items.podTemplate.sidecars.items.resources.limits",
        "spec.pools.items.podTemplate.sidecars.items.resources.requests",
        "spec.pools.items.resources.limits",
        "spec.pools.items.resources.requests",
    ];
    fn walk(path: &str, schema: &Value) {
        if UNTYPED.contains(&path) {
            return assert_eq!(schema["x-kubernetes-preserve-unknown-fields"], true, "{path}");
        }
        let typed = schema["type"].is_string() || schema["x-kubernetes-int-or-string"] == true;
        assert!(typed, "{path} has no type: {schema}");
        assert!(schema.get("x-kubernetes-preserve-unknown-fields").is_none(), "{path} keeps unknown fields");
        for (name, property) in schema["properties"].as_object().into_iter().flatten() {
            walk(&format!("{path}.{name}"), property);
        }
        for inner in ["items", "additionalProperties"] {
            if schema[inner].is_object() {
                walk(&format!("{path}.{inner}"), &schema[inner]);
            }
        }
    }
    for kind in 0..3 {
        walk("spec", &schema(kind)["properties"]["spec"]);
        walk("status", &schema(kind)["properties"]["status"]);
    }
}

/// Values that fit a schema, with its numbers at their bounds. Patterns and CEL rules, which allow fewer, are ignored.
fn values_of(schema: &Value) -> BoxedStrategy<Value> {
    let one_of = |values: Vec<Value>| prop::sample::select(values).boxed();
    let bound =
        |name: &str, otherwise: i64| json!(schema[name].as_f64().map_or(otherwise, |bound| bound as i64));
    let bounds = vec![bound("minimum", i64::MIN), bound("maximum", i64::MAX)];
    if let Some(values) = schema["enum"].as_array() {
        return one_of(values.clone());
    }

    match schema["type"].as_str() {
        Some("integer" | "number") => one_of(bounds),
        Some("boolean") => one_of(vec![json!(true), json!(false)]),
        Some("string") if schema["format"] == "date-time" => one_of(vec![json!("2026-01-01T00:00:00Z")]),
        Some("string") => one_of(vec![json!("1"), json!("text")]),
        Some("array") => {
            prop::collection::vec(values_of(&schema["items"]), 0..3).prop_map(Value::Array).boxed()
        }
        None if schema["x-kubernetes-int-or-string"] == true => one_of([bounds, vec![json!("1")]].concat()),
        None if schema["properties"].is_null() => {
            one_of([bounds, vec![json!(0.5), json!(true), json!("1")]].concat())
        }
        _ => objects_of(schema),
    }
}

fn objects_of(schema: &Value) -> BoxedStrategy<Value> {
    let named =
        schema["properties"].as_object().into_iter().flatten().map(|(name, field)| (name.as_str(), field));
    let others = schema.get("additionalProperties").map(|field| ("any", field));
    let fields = named.chain(others).map(|(name, field)| {
        // The API server fills in defaults.
        let is_required = schema["required"].as_array().is_some_and(|names| names.contains(&json!(name)));
        let value = if is_required || field.get("default").is_some() {
            values_of(field).prop_map(Some).boxed()
        } else {
            prop::option::of(values_of(field)).boxed()
        };
        (Just(name.to_owned()), value)
    });
    let present = |fields: Vec<(String, Option<Value>)>| {
        fields.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
    };
    fields.collect::<Vec<_>>().prop_map(present).boxed()
}

fn objects_of_kind(kind: usize) -> impl Strategy<Value = kube::api::DynamicObject> {
    let object = |spec| serde_json::from_value(json!({"metadata": {"name": "a"}, "spec": spec})).unwrap();
    values_of(&schema(kind)["properties"]["spec"]).prop_map(object)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, max_shrink_iters: 0, ..ProptestConfig::default() })]

    #[test]
    fn what_a_schema_accepts_can_be_decoded(
        cluster in objects_of_kind(0),
        link in objects_of_kind(1),
        topic in objects_of_kind(2),
        user in objects_of_kind(3),
    ) {
        prop_assert_eq!(decode::<crd::ChronikCluster>(&cluster).err(), None);
        prop_assert_eq!(decode::<crd::ChronikLink>(&link).err(), None);
        prop_assert_eq!(decode::<crd::ChronikTopic>(&topic).err(), None);
        prop_assert_eq!(decode::<crd::ChronikUser>(&user).err(), None);
    }
}
