//! The API server's strategy for DeviceClasses (selectors for devices): validation and table
//! columns.

use kontiki_json::Value;
use kontiki_model::{Report, resource_v1};

use super::validation::{
    ITEMS_MAX, items_within_limit, validate_opaque_config, validate_selectors,
};
use crate::pod_spec::resources::is_extended_resource;
use crate::strategy::{Context, KindOptions, Strategy};
use crate::validation::Errors;

pub(crate) struct DeviceClass;

impl Strategy for DeviceClass {
    fn options(&self) -> KindOptions {
        KindOptions {
            has_generation: true,
            returns_deleted_object: true,
            // Validation compiles the CEL selectors, so the server keeps it from blocking other
            // requests.
            has_costly_validation: true,
            ..KindOptions::default()
        }
    }

    fn validate(&self, _cx: &Context<'_>, object: &Value) -> Errors {
        let mut errors = Errors::new();
        let spec = resource_v1::DeviceClass::of(object).spec();
        validate_selectors(&mut errors, spec.selectors());
        for configuration in items_within_limit(&mut errors, spec.config(), ITEMS_MAX) {
            validate_opaque_config(&mut errors, configuration.opaque());
        }
        if let Some(name) = spec.extended_resource_name().opt()
            && !is_extended_resource(name)
        {
            errors.invalid(
                spec.extended_resource_name(),
                "must be a valid extended resource name",
            );
        }
        errors
    }
}
