//! The API server's strategy for DeviceTaintRules (taints that administrators add to devices): the
//! time of the taint, validation and table cells.

use jiff::Timestamp;
use kontiki_api::names;
use kontiki_json::{Value, json};
use kontiki_model::Report;
use kontiki_model::resource_v1::DeviceTaintRule as Rule;

use crate::pod_spec::volumes::storage::validate_csi_driver_name;
use crate::printers::format_time_since;
use crate::resource::validation::{validate_device_taint, validate_pool_name};
use crate::strategy::{Context, KindOptions, Strategy, WritableMetadata};
use crate::validation::Errors;
use crate::validation::checks::Checks;
use crate::validation::conditions::validate_conditions;

const CONDITIONS_MAX: usize = 8;

pub(crate) struct DeviceTaintRule;

impl Strategy for DeviceTaintRule {
    fn options(&self) -> KindOptions {
        KindOptions {
            has_generation: true,
            returns_deleted_object: true,
            status_metadata: WritableMetadata::UNRESET,
            ..KindOptions::default()
        }
    }

    fn prepare_for_create(&self, cx: &Context<'_>, object: &mut Value) {
        let mut rule = Rule::of_mut(object);
        rule.status().set_json(json!({}));
        rule.spec().taint().time_added().default_to(cx.now);
    }

    /// `tolerationSeconds` count from `timeAdded`, so a new effect gets a new time, unless the
    /// client gives one. An update without a time keeps that of an unchanged taint.
    fn prepare_for_update(&self, cx: &Context<'_>, new: &mut Value, old: &Value) {
        let (taint, old) = (Rule::of(new).spec().taint(), Rule::of(old).spec().taint());
        let has_same_effect = taint.effect().equals(old.effect());
        let time = match taint.time_added().opt() {
            Some(_) if has_same_effect || !taint.time_added().equals(old.time_added()) => return,
            None if has_same_effect
                && taint.key().equals(old.key())
                && taint.value().equals(old.value()) =>
            {
                old.time_added().opt().unwrap_or(cx.now)
            }
            _ => cx.now,
        };
        Rule::of_mut(new).spec().taint().time_added().set(time);
    }

    fn validate(&self, _cx: &Context<'_>, object: &Value) -> Errors {
        let mut errors = Errors::new();
        let spec = Rule::of(object).spec();
        let selector = spec.device_selector();
        if let Some(driver) = selector.driver().present() {
            validate_csi_driver_name(&mut errors, driver);
        }
        if let Some(pool) = selector.pool().present() {
            validate_pool_name(&mut errors, pool);
        }
        if let Some(device) = selector.device().present() {
            errors.check_text(device, names::dns1123_label_errors);
        }
        validate_device_taint(&mut errors, spec.taint());
        errors
    }

    fn validate_status_update(&self, _cx: &Context<'_>, new: &Value, _old: &Value) -> Errors {
        let mut errors = Errors::new();
        let conditions = Rule::of(new).status().conditions();
        validate_conditions(&mut errors, conditions);
        if conditions.len() > CONDITIONS_MAX {
            errors.too_many(conditions, conditions.len(), CONDITIONS_MAX);
        }
        errors
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let taint = Rule::of(object).spec().taint();
        let added = taint.time_added().opt().map(|t| format_time_since(t, now));
        vec![
            taint.key().get().into(),
            taint.value().get().into(),
            taint.effect().get().into(),
            added.unwrap_or_default().into(),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{NOW, empty_cluster_context};

    #[test]
    fn a_new_effect_restarts_the_time_of_the_taint() {
        let rule = |effect: &str, time: Option<&str>| json!({"spec": {"taint": {"key": "k", "effect": effect, "timeAdded": time}}});
        for (effect, sent, stored) in [
            ("None", Some("then"), "then"),
            ("None", None, "then"),
            ("NoExecute", Some("then"), NOW),
            ("NoExecute", None, NOW),
            ("NoExecute", Some("later"), "later"),
        ] {
            let (mut new, old) = (rule(effect, sent), rule("None", Some("then")));
            DeviceTaintRule.prepare_for_update(&empty_cluster_context(), &mut new, &old);
            assert_eq!(new, rule(effect, Some(stored)), "{sent:?}");
        }
    }
}
