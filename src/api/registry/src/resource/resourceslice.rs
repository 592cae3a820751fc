//! The API server's strategy for ResourceSlices (the devices of a driver): validation, field
//! selectors and table cells.

mod spec;

use std::collections::HashMap;

use jiff::Timestamp;
use kontiki_json::Value;
use kontiki_model::resource_v1::{Device, ResourceSlice as Slice};
use kontiki_model::{Field, FieldMut, Report};

use crate::strategy::{Context, KindOptions, SelectableFields, Strategy};
use crate::validation::Errors;
use crate::validation::warnings::warning;

pub(crate) struct ResourceSlice;

impl Strategy for ResourceSlice {
    fn options(&self) -> KindOptions {
        KindOptions {
            has_generation: true,
            returns_deleted_object: true,
            ..KindOptions::default()
        }
    }

    fn prepare_for_create(&self, cx: &Context<'_>, object: &mut Value) {
        self.prepare_for_update(cx, object, &Value::Null);
    }

    fn prepare_for_update(&self, cx: &Context<'_>, new: &mut Value, old: &Value) {
        let old = HashMap::<_, _>::from_iter(
            Slice::of(old)
                .spec()
                .devices()
                .iter()
                .map(|device| (device.name().get(), device)),
        );
        for mut device in Slice::of_mut(new).spec().devices().items() {
            let old = old
                .get(device.read().name().get())
                .copied()
                .unwrap_or(Field::unset());
            prepare_device(&mut device, old, cx.now);
        }
    }

    fn validate(&self, _cx: &Context<'_>, object: &Value) -> Errors {
        let mut errors = Errors::new();
        spec::validate_spec(&mut errors, Slice::of(object).spec());
        errors
    }

    fn validate_update(&self, cx: &Context<'_>, new: &Value, old: &Value) -> Errors {
        let mut errors = self.validate(cx, new);
        let [new, old] = [new, old].map(|slice| Slice::of(slice).spec());
        errors.check_immutable(new.driver(), old.driver());
        errors.check_immutable(new.pool().name(), old.pool().name());
        errors.check_immutable(new.node_name(), old.node_name());
        errors
    }

    fn selectable_fields<'a>(&self, object: &'a Value) -> SelectableFields<'a> {
        let spec = Slice::of(object).spec();
        vec![
            ("spec.driver", spec.driver().get().into()),
            ("spec.nodeName", spec.node_name().get().into()),
            ("spec.pool.name", spec.pool().name().get().into()),
        ]
    }

    fn warnings(&self, new: &Value, _old: Option<&Value>) -> Vec<String> {
        let driver = Slice::of(new).spec().driver();
        let name = driver.get();
        let why = || {
            warning(
                driver,
                format!("driver names should be lowercase; {name:?} contains uppercase characters"),
            )
        };
        Vec::from_iter(name.contains(char::is_uppercase).then(why))
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        let spec = Slice::of(object).spec();
        Vec::from([spec.node_name(), spec.driver(), spec.pool().name()].map(|f| f.get().into()))
    }
}

/// Sets `timeAdded` of new taints.
fn prepare_device(device: &mut FieldMut<'_, Device>, old: Field<'_, Device>, now: &str) {
    for mut taint in device.taints().items() {
        let new = taint.read();
        let same = old.taints().iter().find(|t| {
            t.key().equals(new.key())
                && t.value().equals(new.value())
                && t.effect().equals(new.effect())
        });
        taint
            .time_added()
            .default_to(same.and_then(|t| t.time_added().opt()).unwrap_or(now));
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use crate::testing::cases::{assert_create_errors, assert_warnings};
    use crate::testing::defaulted;
    use crate::testing::{NOW, empty_cluster_context, error_paths};

    #[test]
    fn slices_have_one_node_selection_and_an_immutable_driver() {
        let with_spec = |spec: Value| json!({"spec": spec});
        let good = with_spec(
            json!({"driver": "d.example.com", "nodeName": "n", "pool": {"name": "p", "resourceSliceCount": 1}}),
        );
        assert!(
            ResourceSlice
                .validate(&empty_cluster_context(), &good)
                .is_empty()
        );
        let bad =
            with_spec(json!({"driver": "A b", "pool": {"name": "p", "resourceSliceCount": 1}}));
        assert_eq!(
            error_paths(&ResourceSlice.validate(&empty_cluster_context(), &bad)),
            ["spec.driver", "spec"]
        );
        let other = with_spec(
            json!({"driver": "e.example.com", "nodeName": "n", "pool": {"name": "p", "resourceSliceCount": 1}}),
        );
        assert_eq!(
            error_paths(&ResourceSlice.validate_update(&empty_cluster_context(), &other, &good)),
            ["spec.driver"]
        );
    }

    fn slice(device: &Value) -> Value {
        let pool = json!({"name": "p", "resourceSliceCount": 1});
        json!({"spec": {"driver": "d.io", "allNodes": true, "pool": pool, "devices": [device]}})
    }

    #[test]
    fn attributes_and_request_policies_are_checked() {
        let range = json!({"default": "3", "validRange": {"min": "2", "step": "2"}});
        let o = slice(&json!({
            "name": "a", "allowMultipleAllocations": true, "nodeName": "n",
            "attributes": {"a-b": {"int": 1}, "both": {"int": 1, "bool": true}, "d.io/v": {"version": "1.0"}},
            "capacity": {"memory": {"value": "8", "requestPolicy": range}},
        }));
        assert_eq!(
            error_paths(&ResourceSlice.validate(&empty_cluster_context(), &o)),
            [
                "spec.devices[0].attributes",
                "spec.devices[0].attributes[both]",
                "spec.devices[0].attributes[d.io/v].version",
                "spec.devices[0].capacity[memory].requestPolicy.validRange.step",
                "spec.devices[0]",
            ]
        );
    }

    #[test]
    fn a_range_has_a_positive_step_and_no_negative_min() {
        for (min, step, field) in [("0", "0", "step"), ("-2", "2", "min")] {
            let policy = json!({"default": "0", "validRange": {"min": min, "step": step}});
            let capacity = json!({"c": {"value": "8", "requestPolicy": policy}});
            let o = slice(
                &json!({"name": "a", "allowMultipleAllocations": true, "capacity": capacity}),
            );
            assert_eq!(
                error_paths(&ResourceSlice.validate(&empty_cluster_context(), &o)),
                [format!(
                    "spec.devices[0].capacity[c].requestPolicy.validRange.{field}"
                )]
            );
        }
    }

    #[test]
    fn a_taint_keeps_the_time_at_which_it_was_added() {
        let taint = |key: &str| json!({"key": key, "effect": "NoExecute"});
        let mut old = slice(&json!({"name": "a", "taints": [taint("x")]}));
        old["spec"]["devices"][0]["taints"][0]["timeAdded"] = "then".into();
        let mut new = slice(&json!({"name": "a", "taints": [taint("x"), taint("y")]}));
        ResourceSlice.prepare_for_update(&empty_cluster_context(), &mut new, &old);
        let taints = &new["spec"]["devices"][0]["taints"];
        assert_eq!(
            [&taints[0]["timeAdded"], &taints[1]["timeAdded"]],
            ["then", NOW]
        );
    }

    #[test]
    fn rules_follow_upstream() {
        let kind = &ResourceSlice;
        let base = defaulted(
            kind,
            json!({"spec": {"driver": "d", "allNodes": true, "pool":
            {"name": "p", "resourceSliceCount": 1}, "devices": [{"name": "a"}]}}),
        );
        let cases = r#"
            {"driver": "LONG"} => ~.driver TooLong, ~.driver Invalid;
            {"pool": {"name": "LONG"}} => ~.pool.name TooLong, ~.pool.name Invalid;
            {"allNodes": false} => ~ Required, ~.allNodes Invalid;
            {"devices": [{"name": "a", "taints": [{"key": "k"}]}]} =>
                ~.devices[0].taints[0].effect Required;
        "#
        .replace("LONG", &"a".repeat(254));
        assert_create_errors(kind, &base, "/spec", &cases);
        let cases = r#"
            {"driver": "D"} => should be lowercase;
        "#;
        assert_warnings(kind, &base, "/spec", cases);
    }
}
