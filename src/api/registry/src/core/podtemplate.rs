//! The strategy for PodTemplates: defaults, validation, warnings and table columns.

use jiff::Timestamp;
use kontiki_model::{Field, core_v1};
use serde_json::Value;

use crate::pod_spec::defaults::default_pod_template;
use crate::pod_spec::disabled_fields::drop_disabled_fields;
use crate::pod_spec::spec::validate_pod_template;
use crate::pod_spec::warnings::template_warnings;
use crate::printers::cells::{container_and_image_cells, labels_cell};
use crate::printers::{Column, NAME, string_column};
use crate::strategy::{Context, KindOptions, Strategy};
use crate::validation::Errors;

pub(crate) struct PodTemplate;

static COLUMNS: [Column; 4] = [
    NAME,
    string_column("Containers", "Names of each container in the template."),
    string_column(
        "Images",
        "Images referenced by each container in the template.",
    ),
    string_column("Pod Labels", "The labels for the pod template."),
];

impl Strategy for PodTemplate {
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

    fn prepare_for_create(&self, _cx: &Context<'_>, object: &mut Value) {
        drop_disabled_fields(
            core_v1::PodTemplate::of_mut(object).template().spec(),
            Field::unset(),
        );
    }

    fn validate(&self, _cx: &Context<'_>, object: &Value) -> Errors {
        let mut errors = Errors::new();
        validate_pod_template(&mut errors, core_v1::PodTemplate::of(object).template());
        errors
    }

    fn prepare_for_update(&self, _cx: &Context<'_>, new: &mut Value, old: &Value) {
        let old = core_v1::PodTemplate::of(old).template().spec();
        drop_disabled_fields(core_v1::PodTemplate::of_mut(new).template().spec(), old);
    }

    fn warnings(&self, new: &Value, old: Option<&Value>) -> Vec<String> {
        template_warnings(core_v1::PodTemplate::of(new).template(), new, old)
    }

    fn columns(&self) -> &'static [Column] {
        &COLUMNS
    }

    fn row(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        let object = core_v1::PodTemplate::of(object);
        let [names, images] = container_and_image_cells(object.template());
        let labels = labels_cell(object.template().metadata().labels());
        vec![object.metadata().name().get().into(), names, images, labels]
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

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
