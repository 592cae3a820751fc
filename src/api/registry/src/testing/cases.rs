//! Tables of test cases: changes of a valid object, each with the errors that it causes.

use std::collections::BTreeSet;

use kontiki_api::field::Path;
use kontiki_json::Value;
use kontiki_model::Field;

use super::{defaulted, empty_cluster_context};
use crate::strategy::Strategy;
use crate::validation::Errors;

/// The errors that a function finds in a value with this path.
pub(crate) fn errors_at<T>(
    path: &str,
    value: &Value,
    validate: impl FnOnce(&mut Errors, Field<'_, T>),
) -> Errors {
    let mut errors = Errors::new();
    validate(
        &mut errors,
        Field::root(value).reported_at(&Path::new(path)),
    );
    errors
}

/// Applies a JSON merge patch.
pub(crate) fn merge(target: &mut Value, patch: &Value) {
    match (target.as_object_mut(), patch.as_object()) {
        (Some(fields), Some(changes)) => {
            for (key, change) in changes {
                merge(fields.entry(key).or_insert(Value::Null), change);
            }
            fields.retain(|_, value| !value.is_null());
        }
        _ => *target = patch.clone(),
    }
}

/// Checks cases of the form `PATCH => PATH TYPE, PATH TYPE;`. Each patch is merged into `base` at
/// the JSON pointer. `~` in a path stands for the path of the pointer. The order of errors and
/// their repetitions do not count.
pub(crate) fn assert_errors(
    base: &Value,
    pointer: &str,
    cases: &str,
    errors_of: impl Fn(Value) -> Errors,
) {
    let prefix = (pointer.split('/').skip(1)).fold(Path::root(), |path, step| match step.parse() {
        Ok(index) => path.index(index),
        Err(_) => path.child(step),
    });
    let mut failures = Vec::new();
    for case in cases.split(";\n").filter(|case| !case.trim().is_empty()) {
        let (patch, expected) = case.split_once("=>").expect("a case has an arrow");
        let patch = serde_json::from_str(patch).unwrap_or_else(|e| panic!("{case}: {e}"));
        let mut object = base.clone();
        merge(object.pointer_mut(pointer).expect("a pointer"), &patch);
        let expected = expected.split(',').map(str::trim).filter(|e| !e.is_empty());
        let expected = BTreeSet::from_iter(expected.map(|e| e.replace('~', prefix.as_str())));
        let errors = errors_of(object);
        let found = BTreeSet::from_iter(errors.iter().map(|e| format!("{} {:?}", e.field, e.kind)));
        if found != expected {
            failures.push(format!("{case}\n  but found {found:?}"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// Like [`assert_errors`], for the creation of the object.
pub(crate) fn assert_create_errors(kind: &dyn Strategy, base: &Value, pointer: &str, cases: &str) {
    assert_errors(base, pointer, cases, |object| {
        let mut object = defaulted(kind, object);
        kind.prepare_for_create(&empty_cluster_context(), &mut object);
        kind.validate(&empty_cluster_context(), &object)
    });
}

/// Like [`assert_errors`], for an update of `old`.
pub(crate) fn assert_update_errors(kind: &dyn Strategy, old: &Value, pointer: &str, cases: &str) {
    assert_errors(old, pointer, cases, |new| {
        kind.validate_update(&empty_cluster_context(), &defaulted(kind, new), old)
    });
}

/// Like [`assert_errors`], for an update of the status of `old`.
pub(crate) fn assert_status_errors(kind: &dyn Strategy, old: &Value, cases: &str) {
    assert_errors(old, "/status", cases, |new| {
        kind.validate_status_update(&empty_cluster_context(), &new, old)
    });
}

/// Checks cases of the form `PATCH => TEXT;`: creating the object causes one warning, which
/// contains the text.
pub(crate) fn assert_warnings(kind: &dyn Strategy, base: &Value, pointer: &str, cases: &str) {
    for case in cases.split(";\n").filter(|case| !case.trim().is_empty()) {
        let (patch, text) = case.split_once("=>").expect("a case has an arrow");
        let patch = serde_json::from_str(patch).unwrap_or_else(|e| panic!("{case}: {e}"));
        let mut object = base.clone();
        merge(object.pointer_mut(pointer).expect("a pointer"), &patch);
        let warnings = kind.warnings(&object, None);
        let is_expected = matches!(&warnings[..], [one] if one.contains(text.trim()));
        assert!(is_expected, "{case}: {warnings:?}");
    }
}
