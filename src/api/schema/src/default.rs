//! Sets the defaults that a schema declares. Defaults that depend on other fields are set by each
//! kind's strategy in the API server. No I/O.

use kontiki_json::{Map, Value};

use crate::schema::{Omit, Schema, is_zero};

/// Sets the missing fields of `value` that have a default, recursively.
pub fn default(schema: &Schema, value: &mut Value) {
    match value {
        Value::Object(map) => default_fields(schema, map),
        Value::Array(items) => {
            if let Some(item) = schema.items.as_deref() {
                items.iter_mut().for_each(|v| default(item, v));
            }
        }
        _ => {}
    }
}

fn default_fields(schema: &Schema, map: &mut Map) {
    kontiki_cost::step();
    for index in &schema.defaulted_indices {
        let p = &schema.properties[usize::from(*index)];
        let absent = map.get(p.name.as_ref()).is_none_or(|v| {
            // Missing and empty are the same for fields with `omitempty`. Null counts as missing
            // unless it is allowed.
            (v.is_null() && !p.schema.nullable) || (p.omit == Omit::IfZero && is_zero(v))
        });
        if absent && let Some(d) = &p.default {
            map.insert(p.name.clone().into_owned(), d.clone());
        }
    }
    // Fields and properties are sorted.
    let mut properties = schema.properties.iter().peekable();
    for (key, v) in map.iter_mut() {
        if !v.is_object() && !v.is_array() {
            continue;
        }
        while properties
            .next_if(|p| p.name.as_ref() < key.as_str())
            .is_some()
        {}
        match (
            properties.next_if(|p| p.name.as_ref() == key.as_str()),
            schema.additional_properties.as_deref(),
        ) {
            (Some(p), _) => default(&p.schema, v),
            (None, Some(field_schema)) => default(field_schema, v),
            (None, None) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use crate::builtin::Schemas;

    #[test]
    fn defaults_are_set_in_list_items() {
        let schema = Schemas::builtin().get("", "v1", "Pod").unwrap();
        let mut pod = json!({"spec": {"containers": [
            {"name": "a", "ports": [{"containerPort": 80}, {"containerPort": 53, "protocol": "UDP"}]},
            {"name": "b", "livenessProbe": {"grpc": {"port": 1}}},
        ]}});
        default(schema, &mut pod);
        assert_eq!(
            pod["spec"]["containers"],
            json!([
                {"name": "a", "ports": [{"containerPort": 80, "protocol": "TCP"}, {"containerPort": 53, "protocol": "UDP"}]},
                {"name": "b", "livenessProbe": {"grpc": {"port": 1, "service": ""}}},
            ])
        );
        let once = pod.clone();
        default(schema, &mut pod);
        assert_eq!(pod, once);
    }
}
