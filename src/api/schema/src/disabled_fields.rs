//! Drops the fields whose feature gates are off, as upstream's `DropDisabled…Fields` do.

use std::collections::BTreeSet;

use kontiki_json::Value;

use crate::schema::{Gating, Schema, is_zero};

/// The one struct that upstream drops with its last field. Ephemeral containers may not have it.
const LIFECYCLE: &str = "io.k8s.api.core.v1.Lifecycle";

/// Removes the disabled fields from `new`, but for those that `old` has in the same place: most
/// specs are immutable. `old` is null for a new object. Returns the names of the removed fields
/// that the newest version of Kubernetes would have kept.
pub fn drop_disabled_fields<'a>(
    schema: &'a Schema,
    new: &mut Value,
    old: &Value,
) -> BTreeSet<&'a str> {
    let mut too_new = BTreeSet::new();
    // A change of a shared value copies it, and few objects have such fields.
    if has_disabled_field(schema, new, old) {
        drop_from(schema, new, old, &mut too_new);
    }
    too_new
}

fn has_disabled_field(schema: &Schema, new: &Value, old: &Value) -> bool {
    match (
        new,
        schema.items.as_deref(),
        schema.additional_properties.as_deref(),
    ) {
        (Value::Array(items), Some(item), _) => {
            (items.iter().enumerate()).any(|(i, new)| has_disabled_field(item, new, &old[i]))
        }
        (Value::Object(map), _, Some(value)) => {
            (map.iter()).any(|(key, new)| has_disabled_field(value, new, &old[key]))
        }
        (Value::Object(map), _, None) => {
            let is_unchanged = old.as_object().is_some_and(|old| old.is_same_as(map));
            !is_unchanged
                && schema.gated_properties().any(|property| {
                    let name = property.name.as_ref();
                    map.get(name).is_some_and(|new| match property.gating {
                        Gating::Disabled { .. } => old[name].is_null(),
                        _ => has_disabled_field(&property.schema, new, &old[name]),
                    })
                })
        }
        _ => false,
    }
}

fn drop_from<'a>(
    schema: &'a Schema,
    new: &mut Value,
    old: &Value,
    too_new: &mut BTreeSet<&'a str>,
) {
    match (
        new,
        schema.items.as_deref(),
        schema.additional_properties.as_deref(),
    ) {
        (Value::Array(items), Some(item), _) => {
            for (i, new) in items.iter_mut().enumerate() {
                drop_from(item, new, &old[i], too_new);
            }
        }
        (Value::Object(map), _, Some(value)) => {
            for (key, new) in map {
                drop_from(value, new, &old[key], too_new);
            }
        }
        (Value::Object(map), _, None) => {
            for property in schema.gated_properties() {
                let name = property.name.as_ref();
                if let Gating::Disabled { is_on_later } = property.gating
                    && old[name].is_null()
                {
                    if map.remove(name).is_some() && is_on_later {
                        too_new.insert(name);
                    }
                } else if let Some(new) = map.get_mut(name) {
                    let was_empty = is_zero(new);
                    drop_from(&property.schema, new, &old[name], too_new);
                    if property.schema.name == LIFECYCLE && !was_empty && is_zero(new) {
                        map.remove(name);
                    }
                }
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use kontiki_api::KubernetesVersion;
    use kontiki_json::json;

    use super::*;
    use crate::Schemas;

    fn dropped(version: KubernetesVersion, kind: [&str; 2], new: &Value, old: &Value) -> Value {
        let schema = Schemas::of(version).get(kind[0], "v1", kind[1]).unwrap();
        let mut new = new.clone();
        drop_disabled_fields(schema, &mut new, old);
        new
    }

    #[test]
    fn a_field_is_dropped_in_the_versions_that_have_its_gate_off() {
        let of = |source| json!({"spec": {"template": {"spec": {"volumes": [{"projected": {"sources": [source]}}]}}}});
        let new = of(json!({"clusterTrustBundle": {"path": "a", "user": 1}}));
        let found = |version| dropped(version, ["apps", "Deployment"], &new, &Value::Null);
        assert_eq!(found(KubernetesVersion::OLDEST), of(json!({})));
        let kept = of(json!({"clusterTrustBundle": {"path": "a"}}));
        assert_eq!(found(KubernetesVersion::newest()), kept);
    }

    #[test]
    fn the_values_of_maps_lose_such_fields_too() {
        let of = |a| json!({"spec": {"devices": [{"attributes": {"a": a}}]}});
        let (new, kind) = (
            of(json!({"ints": [1]})),
            ["resource.k8s.io", "ResourceSlice"],
        );
        let found = dropped(KubernetesVersion::newest(), kind, &new, &Value::Null);
        assert_eq!(found, of(json!({})));
    }

    #[test]
    fn fields_without_a_marker_are_dropped_too() {
        let containers = json!([{"lifecycle": {"stopSignal": "SIGINT"}}]);
        let new = json!({"spec": {"schedulingGroup": {}, "containers": containers}});
        let found = dropped(KubernetesVersion::newest(), ["", "Pod"], &new, &Value::Null);
        assert_eq!(found, json!({"spec": {"containers": [{}]}}));
    }

    #[test]
    fn a_stored_object_keeps_what_it_has() {
        let pod = json!({"spec": {"containers": [{"lifecycle": {"stopSignal": "SIGHUP"}}]}});
        let old = Value::from_encoded(pod.to_string().into()).unwrap();
        assert_eq!(
            dropped(KubernetesVersion::newest(), ["", "Pod"], &pod, &old),
            pod
        );
    }
}
