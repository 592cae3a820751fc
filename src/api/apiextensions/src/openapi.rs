//! Converts a CRD's schemas to OpenAPI definitions, which `kubectl explain` and `kubectl apply`
//! read. No I/O.

use kontiki_api::object::{get, list, map_mut, text};
use kontiki_json::{Value, json};
use kontiki_schema::{Schemas, definition_name};

/// The definitions of the kind and of its list, for each served version of a
/// CustomResourceDefinition, by name.
pub fn definitions(definition: &Value) -> Vec<(String, Value)> {
    let group = text(definition, &["spec", "group"]);
    let versions = list(definition, &["spec", "versions"]).iter();
    let served = versions.filter(|v| v.get("served") == Some(&Value::Bool(true)));
    let kind_and_list = |version| {
        let names = get(definition, &["spec", "names"]).unwrap_or(&Value::Null);
        version_definitions(group, names, version)
    };
    served.flat_map(kind_and_list).collect()
}

fn version_definitions(group: &str, names: &Value, version: &Value) -> [(String, Value); 2] {
    let (kind, list_kind) = (text(names, &["kind"]), text(names, &["listKind"]));
    let version_name = text(version, &["name"]);
    let gvk = |kind: &str| json!([{"group": group, "version": version_name, "kind": kind}]);
    let name = definition_name(group, version_name, kind);

    let mut object = get(version, &["schema", "openAPIV3Schema"])
        .filter(|s| s.is_object())
        .cloned()
        .unwrap_or_else(|| json!({}));
    object["type"] = "object".into();
    add_resource_fields(&mut object);
    add_embedded_metadata(&mut object["properties"]);
    object["x-kubernetes-group-version-kind"] = gvk(kind);
    let selectable = list(version, &["selectableFields"]).iter();
    let selectable: Vec<Value> = selectable
        .map(|f| json!({"fieldPath": text(f, &["jsonPath"]).trim_start_matches('.')}))
        .collect();
    if !selectable.is_empty() {
        object["x-kubernetes-selectable-fields"] = selectable.into();
    }

    let plural = text(names, &["plural"]);
    let items = json!({
        "type": "array", "items": {"$ref": format!("#/components/schemas/{name}")},
        "description": format!("List of {plural}. More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md"),
    });
    let list = json!({
        "type": "object", "required": ["items"], "description": format!("{list_kind} is a list of {kind}"),
        "properties": {
            "apiVersion": builtin_field_schema("PodList", "apiVersion"), "kind": builtin_field_schema("PodList", "kind"),
            "metadata": builtin_field_schema("PodList", "metadata"), "items": items,
        },
        "x-kubernetes-group-version-kind": gvk(list_kind),
    });
    // Operations refer to the list by this name, whatever its kind.
    [(name.clone(), object), (format!("{name}List"), list)]
}

/// Adds the properties that every resource has.
fn add_resource_fields(schema: &mut Value) {
    let properties = map_mut(schema, &["properties"]);
    for field in ["apiVersion", "kind", "metadata"] {
        properties.insert(field.to_owned(), builtin_field_schema("Pod", field));
    }
}

/// Adds `apiVersion`, `kind` and `metadata` to the schemas of embedded resources, recursively.
fn add_embedded_metadata(schema: &mut Value) {
    match schema {
        Value::Object(fields) => fields.values_mut().for_each(add_embedded_metadata),
        Value::Array(items) => items.iter_mut().for_each(add_embedded_metadata),
        _ => {}
    }
    if schema.get("x-kubernetes-embedded-resource") != Some(&Value::Bool(true)) {
        return;
    }
    add_resource_fields(schema);
    let mut required = list(schema, &["required"]).to_vec();
    let missing = ["kind", "apiVersion"].map(Value::from);
    let missing = missing.into_iter().filter(|f| !required.contains(f));
    let missing: Vec<Value> = missing.collect();
    required.extend(missing);
    schema["required"] = required.into();
}

/// The schema of a field that all kinds have, copied from a built-in kind.
fn builtin_field_schema(kind: &str, field: &str) -> Value {
    let schema = Schemas::builtin().get("", "v1", kind);
    let property = schema.and_then(|s| s.property(field));
    let description = property.map_or("", |p| &*p.description);
    if field == "metadata" {
        let meta = if kind.ends_with("List") {
            "ListMeta"
        } else {
            "ObjectMeta"
        };
        let name = definition_name("meta.k8s.io", "v1", meta);
        let reference = json!([{"$ref": format!("#/components/schemas/{name}")}]);
        return json!({"allOf": reference, "description": description});
    }
    json!({"type": "string", "description": description})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_and_lists_are_defined_for_each_served_version() {
        let schema = json!({"type": "object", "properties": {"spec": {"type": "string", "description": "d"}}});
        let version = |name: &str, served: bool| json!({"name": name, "served": served, "schema": {"openAPIV3Schema": schema}});
        let names = json!({"plural": "widgets", "kind": "Widget", "listKind": "WidgetList"});
        let definition = json!({"spec": {
            "group": "shop.example.com", "names": names, "versions": [version("v1", true), version("v2", false)],
        }});
        let all = definitions(&definition);
        let found: Vec<&str> = all.iter().map(|(name, _)| name.as_str()).collect();
        let wanted = [
            "com.example.shop.v1.Widget",
            "com.example.shop.v1.WidgetList",
        ];
        assert_eq!(found, wanted);
        assert_eq!(all[0].1["properties"]["spec"]["description"], "d");
        assert!(all[0].1["properties"]["metadata"]["allOf"][0]["$ref"].is_string());
    }
}
