//! Updates of objects that an earlier version has stored with other defaults or another encoding.
//!
//! An update is compared with the object as this version would store it, so that a new default is
//! no change of an immutable field. The parts of the spec that it leaves alone keep their stored
//! form: another pod template would restart the pods of a workload that was only scaled.

use kontiki_json::Value;
use kontiki_schema::Strictness;

use crate::kinds::kind::Kind;

/// The stored object in today's form, if the update has another spec.
pub(super) fn current(kind: &Kind, stored: &Value, new: &Value) -> Option<Value> {
    let is_built_in = kind.custom_resource().is_none();
    if !is_built_in || !kind.options.has_generation || new.get("spec") == stored.get("spec") {
        return None;
    }
    let mut current = stored.clone();
    let schema = kind.storage_schema();
    kontiki_schema::check(schema, &mut current, Strictness::Ignore).ok()?;
    kind.set_defaults(&mut current);
    let spec = current.get_mut("spec")?.take();
    (spec != stored["spec"]).then(|| {
        let mut current = stored.clone();
        current["spec"] = spec;
        current
    })
}

/// Gives the fields of the spec that equal those of `current` their stored form.
pub(super) fn restore(new: &mut Value, current: &Value, stored: &Value) {
    let Some(spec) = new.get_mut("spec").and_then(Value::as_object_mut) else {
        return;
    };
    for (field, value) in spec {
        if let Some(earlier) = stored["spec"].get(field)
            && *value == current["spec"][field]
        {
            value.clone_from(earlier);
        }
    }
}
