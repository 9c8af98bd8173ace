//! The YAML of the manual and of the examples is as strict as its readers: kubectl, eksctl and Helm refuse repeated keys and
//! unknown fields, and Go's strict parser also keys that override merged ones.

use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use chronik_operator::crd;
use k8s_openapi::api::{
    apps::v1::Deployment, core::v1 as core, networking::v1::NetworkPolicy, storage::v1::StorageClass,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Fragments with these fields belong to Flux and to Argo CD, whose schemas are not here.
const FOREIGN_FIELDS: [&str; 3] = ["/spec/dependsOn", "/data", "/metadata/annotations"];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn files(dir: &str, extension: &str) -> Vec<PathBuf> {
    let paths = root().join(dir).read_dir().unwrap().map(|entry| entry.unwrap().path());
    paths.filter(|path| path.extension().is_some_and(|found| found == extension)).collect()
}

/// Each YAML document, with the file that it is in.
fn documents() -> Vec<(PathBuf, Value)> {
    let read = |file: &PathBuf| std::fs::read_to_string(file).unwrap();
    let mut texts: Vec<_> = files("examples", "yaml").into_iter().map(|file| (read(&file), file)).collect();
    for page in [
        ".",
        "docs/start",
        "docs/concepts",
        "docs/operate",
        "docs/kubernetes",
        "docs/reference",
        "charts/chronik-cluster",
    ]
    .into_iter()
    .flat_map(|dir| files(dir, "md"))
    {
        let text = read(&page);
        let blocks = text.split("```").skip(1).step_by(2).filter_map(|block| block.strip_prefix("yaml"));
        texts.extend(blocks.map(|block| (block.to_owned(), page.clone())));
    }

    let mut documents = Vec::new();
    for (text, file) in texts {
        for document in serde_yaml::Deserializer::from_str(&text) {
            let value = parse(document).unwrap_or_else(|why| panic!("{}: {why}\n{text}", file.display()));
            documents.push((file.clone(), value));
        }
    }
    documents
}

fn parse(document: serde_yaml::Deserializer<'_>) -> Result<Value, String> {
    let value = serde_yaml::Value::deserialize(document).map_err(|error| error.to_string())?;
    let value = serde_json::to_value(value).map_err(|error| error.to_string())?;
    if value.to_string().contains(r#""<<":"#) { Err("it has a merge key".to_owned()) } else { Ok(value) }
}

/// The path of the first value that the schema does not have, or has with another type.
fn mismatch(value: &Value, schema: &Value, whole: &Value) -> Option<String> {
    if let Some(pointer) = schema["$ref"].as_str() {
        return mismatch(value, whole.pointer(&pointer[1..])?, whole);
    }
    let fits = match schema["type"].as_str() {
        Some("object") => value.is_object(),
        Some("array") => value.is_array(),
        Some("string") => value.is_string(),
        Some("integer") => value.is_i64(),
        Some("boolean") => value.is_boolean(),
        _ => true,
    };
    if !fits || schema["enum"].as_array().is_some_and(|allowed| !allowed.contains(value)) {
        return Some(format!(" = {value}"));
    }

    let is_closed = schema["properties"].is_object()
        && schema["x-kubernetes-preserve-unknown-fields"] != true
        && matches!(schema["additionalProperties"], Value::Null | Value::Bool(false));
    let in_field = |(name, field): (&String, &Value)| {
        let below = match schema["properties"].get(name) {
            None if is_closed => Some(String::new()),
            known => mismatch(field, known.unwrap_or(&schema["additionalProperties"]), whole),
        };
        below.map(|below| format!(".{name}{below}"))
    };
    let in_items = || value.as_array()?.iter().find_map(|item| mismatch(item, &schema["items"], whole));
    value.as_object().and_then(|fields| fields.iter().find_map(in_field)).or_else(in_items)
}

/// Kubernetes's types drop what they do not know.
fn lost_in<T: Serialize + DeserializeOwned>(value: &Value) -> Option<String> {
    match serde_json::from_value::<T>(value.clone()) {
        Ok(typed) => missing(value, &serde_json::to_value(typed).unwrap()),
        Err(error) => Some(error.to_string()),
    }
}

fn missing(value: &Value, kept: &Value) -> Option<String> {
    match value {
        Value::Object(fields) => fields.iter().find_map(|(name, field)| {
            kept.get(name)
                .map_or(Some(String::new()), |kept| missing(field, kept))
                .map(|below| format!(".{name}{below}"))
        }),
        Value::Array(items) => items.iter().enumerate().find_map(|(index, item)| missing(item, &kept[index])),
        _ => None,
    }
}

/// Generating them takes a second without optimisation.
static DEFINITIONS: LazyLock<Vec<Value>> = LazyLock::new(|| {
    crd::definitions().unwrap().iter().map(|(_, text)| serde_yaml::from_str(text).unwrap()).collect()
});

fn problem(value: &Value) -> Option<String> {
    let definitions = DEFINITIONS.iter();
    let in_spec = |definition: &Value| {
        let schema = &definition["spec"]["versions"][0]["schema"]["openAPIV3Schema"];
        mismatch(&value["spec"], &schema["properties"]["spec"], schema)
    };

    match value["kind"].as_str() {
        Some("Pod") => lost_in::<core::Pod>(value),
        Some("Secret") => lost_in::<core::Secret>(value),
        Some("Service") => lost_in::<core::Service>(value),
        Some("ConfigMap") => lost_in::<core::ConfigMap>(value),
        Some("PersistentVolume") => lost_in::<core::PersistentVolume>(value),
        Some("Deployment") => lost_in::<Deployment>(value),
        Some("NetworkPolicy") => lost_in::<NetworkPolicy>(value),
        Some("StorageClass") => lost_in::<StorageClass>(value),
        Some(kind) => {
            definitions.filter(|definition| definition["spec"]["names"]["kind"] == kind).find_map(in_spec)
        }
        None if FOREIGN_FIELDS.iter().any(|field| value.pointer(field).is_some()) => None,
        // A fragment has to fit one of the resources.
        None if value.get("spec").is_some() => {
            definitions.map(in_spec).collect::<Option<Vec<_>>>().map(|all| all.join(", "))
        }
        None if value.get("pool").or(value.get("extraPools")).is_some() => {
            let schema = std::fs::read(root().join("charts/chronik-cluster/values.schema.json")).unwrap();
            let schema: Value = serde_json::from_slice(&schema).unwrap();
            mismatch(value, &schema, &schema)
        }
        None => None,
    }
}

#[test]
fn all_yaml_is_accepted_by_strict_readers() {
    let documents = documents();
    assert!(documents.len() > 70, "only {} documents were found", documents.len());
    let problems =
        documents.iter().filter_map(|(file, value)| Some(format!("{}: {}", file.display(), problem(value)?)));
    assert_eq!(problems.collect::<Vec<_>>(), Vec::<String>::new());
}

#[test]
fn the_mistakes_that_strict_readers_refuse_are_found() {
    let check = |text: &str| {
        parse(serde_yaml::Deserializer::from_str(text)).map_or_else(Some, |value| problem(&value))
    };
    for (text, cause) in [
        ("[&a {name: a}, {<<: *a, name: b}]", "merge key"),
        ("{name: a, name: b}", "duplicate entry"),
        ("spec: {pools: [{name: a, replica: 3}]}", ".pools.replica"),
        ("{kind: ChronikTopic, spec: {partitions: '3'}}", ".partitions = \"3\""),
        (
            "{apiVersion: v1, kind: Pod, metadata: {}, spec: {containers: [{name: a, imag: b}]}}",
            ".spec.containers.imag",
        ),
        ("pool: {replica: 3}", ".pool.replica"),
    ] {
        assert!(check(text).is_some_and(|found| found.contains(cause)), "{text}: {:?}", check(text));
    }
}
