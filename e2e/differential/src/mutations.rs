//! Makes invalid or unusual requests from a valid one, by changing one field at a time.

use serde_json::{Map, Value, json};

use crate::schema::{Field, Message, Type};

/// Fields, or single changes of a field, that are skipped: the request would only wait, or its response would depend
/// on timing.
const SKIPPED: [(&str, &str); 13] = [
    ("FetchRequest", "MaxWaitMs"),
    ("FetchRequest", "MinBytes"),
    ("CreateTopicsRequest", "timeoutMs"),
    ("DeleteTopicsRequest", "TimeoutMs"),
    ("CreatePartitionsRequest", "TimeoutMs"),
    ("DeleteRecordsRequest", "TimeoutMs"),
    ("ListOffsetsRequest", "TimeoutMs"),
    ("ElectLeadersRequest", "TimeoutMs"),
    ("AlterPartitionReassignmentsRequest", "TimeoutMs"),
    // Nothing keeps Kafka from trying to create two billion partitions.
    ("CreatePartitionsRequest", "Count"),
    // A second member of the same group would wait for the first.
    ("JoinGroupRequest", "GroupId"),
    // Kafka throws an exception halfway, does not respond, and keeps a group that never becomes ready again.
    ("JoinGroupRequest", "Protocols twice"),
    // There is no response with acks=0.
    ("ProduceRequest", "Acks"),
];

/// All variants of the body that differ in one field, each with a name: other values, null (allowed or not), empty,
/// duplicate, too long, unknown, negative, minimum and maximum values.
pub fn mutations(message: &Message, version: i16, body: &Value) -> Vec<(String, Value)> {
    let mut found = Vec::new();
    let mutator = Mutator { message, version };
    if let Some(body) = body.as_object() {
        mutator.fields(&message.fields, body, "", &|changed: Value| changed, &mut found);
    }
    found
}

struct Mutator<'a> {
    message: &'a Message,
    version: i16,
}

impl Mutator<'_> {
    fn fields(
        &self,
        fields: &[Field],
        body: &Map<String, Value>,
        path: &str,
        rebuild: &dyn Fn(Value) -> Value,
        found: &mut Vec<(String, Value)>,
    ) {
        for field in fields.iter().filter(|f| f.versions.contains(self.version)) {
            if SKIPPED.contains(&(self.message.name.as_str(), field.name.as_str())) {
                continue;
            }
            let path = format!("{path}{}", field.name);
            let with = |value: Value| {
                let mut changed = body.clone();
                changed.insert(field.name.clone(), value);
                rebuild(Value::Object(changed))
            };
            let current = body.get(&field.name).cloned().unwrap_or_else(|| field.default());
            for (name, value) in other_values(&field.kind, &current) {
                let change = format!("{} {name}", field.name);
                if value != current && !SKIPPED.contains(&(self.message.name.as_str(), change.as_str())) {
                    found.push((format!("{path} {name}"), with(value)));
                }
            }
            match (&field.kind, &current) {
                (Type::Struct(_), Value::Object(inner)) => {
                    self.fields(&field.fields, inner, &format!("{path}."), &with, found);
                }
                (Type::Array(_), Value::Array(elements)) => {
                    if let Some(Value::Object(first)) = elements.first() {
                        let rest = &elements[1..];
                        let with_first = |value: Value| with(Value::Array([&[value][..], rest].concat()));
                        self.fields(&field.fields, first, &format!("{path}."), &with_first, found);
                    }
                }
                _ => {}
            }
        }
    }
}

fn other_values(kind: &Type, current: &Value) -> Vec<(&'static str, Value)> {
    match kind {
        Type::Bool => vec![("flipped", json!(!current.as_bool().unwrap_or_default()))],
        Type::Int(bytes) => {
            let most = i64::MAX >> (64 - 8 * bytes);
            let values = [("0", 0), ("1", 1), ("-1", -1), ("-2", -2), ("least", -most - 1), ("most", most)];
            values.map(|(name, value)| (name, json!(value))).to_vec()
        }
        Type::Uuid => vec![("zero", json!("0".repeat(32))), ("unknown", json!("7".repeat(32)))],
        Type::String => vec![
            ("empty", json!("")),
            ("unknown", json!("nobody-knows")),
            ("odd", json!("what? \u{e9}")),
            ("long", json!("x".repeat(300))),
            ("null", Value::Null),
        ],
        Type::Bytes => vec![("empty", json!("")), ("short", json!("00ff")), ("null", Value::Null)],
        Type::Records => vec![("empty", json!("")), ("short", json!("00")), ("null", Value::Null)],
        Type::Array(_) => {
            let mut values = vec![("empty", json!([])), ("null", Value::Null)];
            if let Some(first) = current.as_array().and_then(|elements| elements.first()) {
                values.push(("twice", json!([first, first])));
            }
            values
        }
        Type::Struct(_) => vec![("null", Value::Null)],
        Type::Uint16 | Type::Float64 => Vec::new(),
    }
}
