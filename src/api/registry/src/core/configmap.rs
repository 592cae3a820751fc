//! The API server's strategy for ConfigMaps: validation and table cells.

use jiff::Timestamp;
use kontiki_api::field::{Error, Path};
use kontiki_json::Value;
use kontiki_model::{Bytes, Field, Map, Report, core_v1};

use crate::strategy::{Context, KindOptions, Strategy};
use crate::validation::checks::Checks;
use crate::validation::{Errors, config_key_errors};

/// The limit for all values of a ConfigMap or Secret together.
pub(crate) const DATA_BYTES_MAX: usize = 1024 * 1024;

pub(crate) struct ConfigMap;

impl Strategy for ConfigMap {
    fn carries_data(&self) -> bool {
        true
    }

    fn options(&self) -> KindOptions {
        KindOptions {
            short_names: &["cm"],
            ..KindOptions::default()
        }
    }

    fn validate(&self, _cx: &Context<'_>, object: &Value) -> Errors {
        let mut errors = Errors::new();
        let map = core_v1::ConfigMap::of(object);
        let mut bytes = validate_binary_data(&mut errors, map.binary_data());
        for (key, value) in map.data().iter() {
            errors.invalid_each_showing(value, key, config_key_errors(key));
            if map.binary_data().entry(key).is_set() {
                errors.invalid_showing(value, key, "duplicate of key present in binaryData");
            }
            bytes += value.get().len();
        }
        if bytes > DATA_BYTES_MAX {
            errors.push(Error::too_long(&Path::new("[]"), DATA_BYTES_MAX));
        }
        errors
    }

    fn validate_update(&self, cx: &Context<'_>, new: &Value, old: &Value) -> Errors {
        let mut errors = Errors::new();
        let map = core_v1::ConfigMap::of(new);
        let old = core_v1::ConfigMap::of(old);
        if old.immutable().get() {
            forbid_change(&mut errors, map.immutable(), old.immutable());
            forbid_change(&mut errors, map.data(), old.data());
            forbid_change(&mut errors, map.binary_data(), old.binary_data());
        }
        errors.extend(self.validate(cx, new));
        errors
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        let map = core_v1::ConfigMap::of(object);
        vec![(map.data().len() + map.binary_data().len()).into()]
    }
}

/// Validates the keys, and returns the size of the decoded values in bytes.
pub(super) fn validate_binary_data(errors: &mut Errors, data: Field<'_, Map<Bytes>>) -> usize {
    let mut bytes = 0;
    for (key, value) in data.iter() {
        errors.invalid_each_showing(value, key, config_key_errors(key));
        bytes += value.get().trim_end_matches('=').len() * 3 / 4;
    }
    bytes
}

pub(super) fn forbid_change<T: ?Sized>(errors: &mut Errors, new: Field<'_, T>, old: Field<'_, T>) {
    errors.check_unchanged(new, old, "field is immutable when `immutable` is set");
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use crate::testing::{empty_cluster_context, error_paths};

    #[test]
    fn keys_are_valid_and_unique() {
        let o = json!({"data": {"a b": "1", "c": "1"}, "binaryData": {"c": "AAE="}});
        assert_eq!(
            error_paths(&ConfigMap.validate(&empty_cluster_context(), &o)),
            ["data[a b]", "data[c]"]
        );
    }

    #[test]
    fn too_much_data_is_refused() {
        let o = json!({"data": {"a": "x".repeat(DATA_BYTES_MAX)}, "binaryData": {"b": "AAE="}});
        assert_eq!(ConfigMap.validate(&empty_cluster_context(), &o).len(), 1);
    }

    #[test]
    fn immutable_configmaps_cannot_change() {
        let old = json!({"immutable": true, "data": {"a": "1"}});
        let new = json!({"data": {"a": "2"}});
        assert_eq!(
            error_paths(&ConfigMap.validate_update(&empty_cluster_context(), &new, &old)),
            ["immutable", "data"]
        );
        assert!(
            ConfigMap
                .validate_update(&empty_cluster_context(), &old, &old)
                .is_empty()
        );
    }
}
