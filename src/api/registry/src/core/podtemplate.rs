//! The strategy for PodTemplates: defaults, validation, warnings and table cells.

use jiff::Timestamp;
use kontiki_json::Value;
use kontiki_model::core_v1;

use crate::pod_spec::defaults::default_pod_template;
use crate::pod_spec::spec::validate_pod_template;
use crate::pod_spec::warnings::template_warnings;
use crate::printers::cells::{labels_cell, workload_cells};
use crate::strategy::{Context, KindOptions, Strategy};
use crate::validation::Errors;

pub(crate) struct PodTemplate;

impl Strategy for PodTemplate {
    fn carries_data(&self) -> bool {
        true
    }

    fn options(&self) -> KindOptions {
        KindOptions {
            has_generation: true,
            returns_deleted_object: true,
            ..KindOptions::default()
        }
    }

    fn default(&self, object: &mut Value) {
        default_pod_template(core_v1::PodTemplate::of_mut(object).template());
    }

    fn validate(&self, _cx: &Context<'_>, object: &Value) -> Errors {
        let mut errors = Errors::new();
        validate_pod_template(&mut errors, core_v1::PodTemplate::of(object).template());
        errors
    }

    fn warnings(&self, new: &Value, old: Option<&Value>) -> Vec<String> {
        template_warnings(core_v1::PodTemplate::of(new).template(), new, old)
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        let template = core_v1::PodTemplate::of(object).template();
        let labels = labels_cell(template.metadata().labels());
        workload_cells([], template, Some(labels))
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use crate::testing::{defaulted, empty_cluster_context, error_paths};

    #[test]
    fn templates_need_containers() {
        let o = defaulted(&PodTemplate, json!({}));
        assert_eq!(
            error_paths(&PodTemplate.validate(&empty_cluster_context(), &o)),
            ["template.spec.containers"]
        );
    }
}
