//! Kubernetes does not enforce the format `int32`, and would accept numbers that the operator cannot decode.

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{
    JSONSchemaProps, JSONSchemaPropsOrArray, JSONSchemaPropsOrBool,
};

/// Gives each integer of 32 bits in the field `name` the bounds of its type, unless it has its own.
pub fn add(name: &str, schema: &mut JSONSchemaProps) {
    // Other fields that take a number or a string are quantities, which may be larger.
    let is_port = name == "port" && schema.x_kubernetes_int_or_string == Some(true);
    if is_port || schema.format.as_deref() == Some("int32") {
        schema.minimum.get_or_insert(f64::from(i32::MIN));
        schema.maximum.get_or_insert(f64::from(i32::MAX));
    }

    for (name, property) in schema.properties.iter_mut().flatten() {
        add(name, property);
    }
    if let Some(JSONSchemaPropsOrArray::Schema(items)) = &mut schema.items {
        add(name, items);
    }
    if let Some(JSONSchemaPropsOrBool::Schema(values)) = &mut schema.additional_properties {
        add(name, values);
    }
}
