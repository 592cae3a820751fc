//! Plans the writes to FlowSchemas and PriorityLevelConfigurations that the leader (the master that
//! runs the controllers) makes: the default objects, and the condition `Dangling`. No I/O.
//!
//! If a default object has the annotation `apf.kubernetes.io/autoupdate-spec: "true"`, its spec is
//! reset to the server's default; with `false` the operator's changes are kept. The specs of the
//! mandatory objects are always reset.

use kontiki_api::object::name;
use kontiki_json::{Value, json};
use kontiki_model::flowcontrol_v1::{FlowSchema, PriorityLevelConfiguration};
use kontiki_model::{metadata, metadata_mut};

use crate::defaults::{
    self, AUTOUPDATE_ANNOTATION, DefaultObject, EXEMPT, FLOW_SCHEMAS, GROUP, PRIORITY_LEVELS,
};

/// A write of the leader.
#[derive(Clone, Debug, PartialEq)]
pub enum FlowControlWrite {
    /// Creates a missing default object. Here and below, the first field is the plural name of the
    /// object's kind.
    Create(&'static str, Value),
    /// Updates a default object, with the resourceVersion that was read as precondition.
    Update(&'static str, Value),
    /// Deletes an object that is no longer one of the defaults.
    Delete(&'static str, Value),
    /// Applies the condition of a FlowSchema to its status.
    ApplyStatus(Value),
}

/// The writes that the stored objects need. `now` is the time of new conditions.
pub fn plan(schemas: &[&Value], levels: &[&Value], now: &str) -> Vec<FlowControlWrite> {
    let stored = |plural| {
        if plural == FLOW_SCHEMAS {
            schemas
        } else {
            levels
        }
    };
    let mut changes = Vec::new();
    let defaults: Vec<DefaultObject> = defaults::objects().collect();
    for default in &defaults {
        let (plural, object) = (default.plural, &default.object);
        let current = stored(plural).iter().find(|o| name(o) == name(object));
        let Some(current) = current else {
            changes.push(FlowControlWrite::Create(plural, object.clone()));
            continue;
        };
        if let Some(revised) = desired_update(plural, current, object) {
            changes.push(FlowControlWrite::Update(plural, revised));
        }
    }
    for plural in [FLOW_SCHEMAS, PRIORITY_LEVELS] {
        let former = stored(plural).iter().filter(|o| {
            let mut all = defaults.iter();
            let is_default = all.any(|d| d.plural == plural && name(&d.object) == name(o));
            !is_default && autoupdate_annotation(o) == Some(true)
        });
        changes.extend(former.map(|o| FlowControlWrite::Delete(plural, (*o).clone())));
    }
    changes.extend(
        schemas
            .iter()
            .filter_map(|s| dangling_condition_change(s, levels, now)),
    );
    changes
}

/// The value of the annotation `autoupdate-spec`, if it is a boolean.
fn autoupdate_annotation(object: &Value) -> Option<bool> {
    match metadata(object)
        .annotations()
        .entry(AUTOUPDATE_ANNOTATION)
        .get()
    {
        "1" | "t" | "T" | "TRUE" | "true" | "True" => Some(true),
        "0" | "f" | "F" | "FALSE" | "false" | "False" => Some(false),
        _ => None,
    }
}

/// Returns the desired object, or `None` if it needs no change.
fn desired_update(plural: &str, current: &Value, default: &Value) -> Option<Value> {
    let is_mandatory = defaults::is_mandatory(name(default));
    // Without a valid annotation, an object that was never changed is updated automatically.
    let is_unchanged = || metadata(current).generation().opt() == Some(1);
    let is_auto_updated =
        is_mandatory || autoupdate_annotation(current).unwrap_or_else(is_unchanged);
    let mut revised = current.clone();
    if is_auto_updated {
        revised["spec"] = default["spec"].clone();
        if plural == PRIORITY_LEVELS && name(default) == EXEMPT {
            // The operator may configure the seats of the exempt level.
            if let Some(exempt) = PriorityLevelConfiguration::of(current)
                .spec()
                .exempt()
                .present()
            {
                PriorityLevelConfiguration::of_mut(&mut revised)
                    .spec()
                    .exempt()
                    .copy_from(exempt);
            }
        }
    }
    if autoupdate_annotation(current) != Some(is_auto_updated) {
        metadata_mut(&mut revised)
            .annotations()
            .insert(AUTOUPDATE_ANNOTATION, is_auto_updated.to_string());
    }
    (revised != *current).then_some(revised)
}

/// The write that sets the `Dangling` condition of a FlowSchema, unless it is up to date.
fn dangling_condition_change(
    schema: &Value,
    levels: &[&Value],
    now: &str,
) -> Option<FlowControlWrite> {
    let level = FlowSchema::of(schema)
        .spec()
        .priority_level_configuration()
        .name()
        .get();
    let prefix =
        format!("This FlowSchema references the PriorityLevelConfiguration object named {level:?}");
    // A default level that is missing is created by the same plan.
    let exists = levels.iter().any(|l| name(l) == level) || defaults::has_level(level);
    let (status, reason, message) = if exists {
        ("False", "Found", format!("{prefix} and it exists"))
    } else {
        (
            "True",
            "NotFound",
            format!("{prefix} but there is no such object"),
        )
    };
    let mut conditions = FlowSchema::of(schema).status().conditions().iter();
    if conditions.any(|c| {
        [
            c.type_().get(),
            c.status().get(),
            c.reason().get(),
            c.message().get(),
        ] == ["Dangling", status, reason, &message]
    }) {
        return None;
    }
    Some(FlowControlWrite::ApplyStatus(json!({
        "apiVersion": format!("{GROUP}/v1"), "kind": "FlowSchema", "metadata": {"name": name(schema)},
        "status": {"conditions": [{
            "type": "Dangling", "status": status, "reason": reason, "message": message, "lastTransitionTime": now,
        }]},
    })))
}

#[cfg(test)]
mod tests {
    use super::*;
    use kontiki_api::object::text;

    const NOW: &str = "2026-01-01T00:00:00Z";

    /// The default objects as they are stored, with their conditions.
    fn stored_defaults() -> Vec<DefaultObject> {
        let mut all: Vec<DefaultObject> = defaults::objects().collect();
        for o in &mut all {
            o.object["metadata"]["generation"] = 1.into();
            if o.plural == FLOW_SCHEMAS {
                let levels = json!({"metadata": {"name": text(&o.object, &["spec", "priorityLevelConfiguration", "name"])}});
                let Some(FlowControlWrite::ApplyStatus(applied)) =
                    dangling_condition_change(&o.object, &[&levels], NOW)
                else {
                    panic!("it has no condition yet")
                };
                o.object["status"] = applied["status"].clone();
            }
        }
        all
    }

    fn plan_for(all: &[DefaultObject]) -> Vec<FlowControlWrite> {
        let objects_of = |plural| {
            all.iter()
                .filter(move |o| o.plural == plural)
                .map(|o| &o.object)
        };
        let (schemas, levels): (Vec<_>, Vec<_>) = (
            objects_of(FLOW_SCHEMAS).collect(),
            objects_of(PRIORITY_LEVELS).collect(),
        );
        plan(&schemas, &levels, NOW)
    }

    fn plan_after_change(
        plural: &str,
        object_name: &str,
        change: impl Fn(&mut Value),
    ) -> Vec<FlowControlWrite> {
        let mut all = stored_defaults();
        let found = all
            .iter_mut()
            .find(|o| o.plural == plural && name(&o.object) == object_name);
        change(&mut found.expect("a default object").object);
        plan_for(&all)
    }

    #[test]
    fn default_objects_are_created_and_then_left_alone() {
        assert_eq!(plan_for(&[]).len(), 19);
        assert_eq!(plan_for(&stored_defaults()), []);
    }

    #[test]
    fn the_annotation_decides_whether_a_changed_spec_is_reset() {
        let set_shares =
            |o: &mut Value| o["spec"]["limited"]["nominalConcurrencyShares"] = 7.into();
        let reset = plan_after_change(PRIORITY_LEVELS, "system", set_shares);
        assert!(
            matches!(&reset[..], [FlowControlWrite::Update(_, o)] if o["spec"]["limited"]["nominalConcurrencyShares"] == 30),
            "{reset:?}"
        );
        let kept = plan_after_change(PRIORITY_LEVELS, "system", |o| {
            set_shares(o);
            o["metadata"]["annotations"][AUTOUPDATE_ANNOTATION] = "false".into();
        });
        assert_eq!(kept, []);
        let annotated = plan_after_change(PRIORITY_LEVELS, "system", |o| {
            set_shares(o);
            o["metadata"] = json!({"name": "system", "generation": 2});
        });
        assert!(
            matches!(&annotated[..], [FlowControlWrite::Update(_, o)]
                if o["metadata"]["annotations"][AUTOUPDATE_ANNOTATION] == "false" && o["spec"]["limited"]["nominalConcurrencyShares"] == 7),
            "{annotated:?}"
        );
    }

    #[test]
    fn mandatory_objects_are_always_reset_to_the_defaults() {
        let disable_autoupdate =
            |o: &mut Value| o["metadata"]["annotations"][AUTOUPDATE_ANNOTATION] = "false".into();
        assert_eq!(
            plan_after_change(FLOW_SCHEMAS, "catch-all", disable_autoupdate).len(),
            1
        );
        let seats = |o: &mut Value| o["spec"]["exempt"]["nominalConcurrencyShares"] = 5.into();
        assert_eq!(plan_after_change(PRIORITY_LEVELS, EXEMPT, seats), []);
    }

    #[test]
    fn former_defaults_are_deleted_and_dangling_schemas_marked() {
        let mut all = stored_defaults();
        let former =
            json!({"metadata": {"name": "former", "annotations": {AUTOUPDATE_ANNOTATION: "true"}}});
        let user_schema = json!({"metadata": {"name": "own"}, "spec": {"priorityLevelConfiguration": {"name": "none"}}});
        for (plural, object) in [(PRIORITY_LEVELS, former), (FLOW_SCHEMAS, user_schema)] {
            all.push(DefaultObject { plural, object });
        }
        let changes = plan_for(&all);
        assert!(
            matches!(&changes[..], [FlowControlWrite::Delete(_, gone), FlowControlWrite::ApplyStatus(s)]
                if name(gone) == "former" && s["status"]["conditions"][0]["status"] == "True"),
            "{changes:?}"
        );
    }
}
