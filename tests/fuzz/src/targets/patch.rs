//! An object, and a patch that is tried as each of the four types. Results can be stored. JSON
//! patch agrees with the crate json-patch where both succeed; merge patch and apply are idempotent.

use kontiki_api::object::text;
use kontiki_json::Value;
use kontiki_schema::managed::{self, ApplyError, WriteContext};
use kontiki_schema::patch::{json, merge, strategic};
use kontiki_schema::{Schema, Strictness, check};

use super::object::{BuiltinKind, NOW};
use crate::input::{document, split};
use crate::oracles::{assert_same, assert_storable};

pub(crate) fn run(input: &[u8]) {
    let (first, patch) = split(input);
    let Some(mut object) = document(first).filter(Value::is_object) else {
        return;
    };
    json_patch(&object, patch);
    merge_patch(&object, patch);
    let Some(BuiltinKind { schema, .. }) = BuiltinKind::of(&object) else {
        return;
    };
    if check(schema, &mut object, Strictness::Ignore).is_err() {
        return;
    }
    let api_version = text(&object, &["apiVersion"]).to_owned();
    managed::update_managed_fields(
        schema,
        None,
        &mut object,
        &context("creator", &api_version),
        &[],
    );
    assert_storable(&object);
    strategic_patch(schema, &object, patch);
    if let Some(mut config) = document(patch).filter(Value::is_object) {
        config["apiVersion"] = object["apiVersion"].clone();
        config["kind"] = object["kind"].clone();
        apply(schema, &object, &config, |applied| {
            check(schema, applied, Strictness::Ignore).is_ok()
        });
    }
}

fn context<'a>(manager: &'a str, api_version: &'a str) -> WriteContext<'a> {
    WriteContext {
        manager,
        api_version,
        subresource: "",
        now: NOW,
        ignored_fields: None,
    }
}

fn json_patch(object: &Value, body: &[u8]) {
    let mut patched = object.clone();
    let applied = json::parse_patch(body).and_then(|patch| json::apply(&mut patched, patch));
    if applied.is_err() {
        return;
    }
    assert_storable(&patched);
    let patch = document(body).and_then(|p| kontiki_json::from_value::<json_patch::Patch>(p).ok());
    let mut expected = serde_json::json!(object);
    if patch.is_some_and(|patch| json_patch::patch(&mut expected, &patch).is_ok()) {
        assert_same(
            &kontiki_json::json!(expected),
            &patched,
            "json-patch has another result",
        );
    }
}

fn merge_patch(object: &Value, body: &[u8]) {
    let Ok(patch) = merge::parse_patch(body) else {
        return;
    };
    let mut patched = object.clone();
    super::object::assert_idempotent(&mut patched, "merging into", |object| {
        merge::apply(object, patch.clone());
    });
    assert_storable(&patched);
    let mut by_diff = object.clone();
    merge::apply(&mut by_diff, merge::diff(object, &patched));
    assert_same(&patched, &by_diff, "the computed patch has another result");
}

fn strategic_patch(schema: &Schema, object: &Value, body: &[u8]) {
    let mut patched = object.clone();
    let patch = strategic::parse_patch(body);
    let applied = patch.and_then(|patch| strategic::apply(schema, &mut patched, patch));
    if applied.is_ok() && check(schema, &mut patched, Strictness::Ignore).is_ok() {
        let context = context("patcher", text(object, &["apiVersion"]));
        managed::update_managed_fields(schema, Some(object), &mut patched, &context, &[]);
        assert_storable(&patched);
    }
}

/// Applies a configuration with force, and then again without. As in the API server, each result
/// goes through `canonicalize`, which returns whether it has the types of the schema.
pub(super) fn apply(
    schema: &Schema,
    live: &Value,
    config: &Value,
    canonicalize: impl Fn(&mut Value) -> bool,
) {
    let context = context("kubectl", text(live, &["apiVersion"]));
    let apply = |live, force| managed::apply(schema, Some(live), config, &context, force);
    let mut applied = match apply(live, true) {
        Ok(applied) => applied,
        Err(error @ ApplyError::Conflicts(_)) => panic!("a forced apply conflicts: {error}"),
        Err(_) => return,
    };
    if !canonicalize(&mut applied) {
        return;
    }
    assert_storable(&applied);
    // As in upstream, the next apply gives an object without managers its first one.
    if managed::manager_api_versions(&applied).is_empty() {
        return;
    }
    let mut again = apply(&applied, false).expect("the same apply succeeds again");
    assert!(canonicalize(&mut again), "the same apply has other types");
    managed::keep_times_if_unchanged(&applied, &mut again);
    assert_same(&applied, &again, "the same apply changes the object again");
}
