//! The API server's strategy for Leases: validation and table cells.

use jiff::Timestamp;
use kontiki_json::Value;
use kontiki_model::coordination_v1;

use crate::strategy::{Context, KindOptions, Strategy};
use crate::validation::Errors;
use crate::validation::checks::Checks;
use crate::validation::values::validate_non_negative;

pub(crate) struct Lease;

impl Strategy for Lease {
    fn options(&self) -> KindOptions {
        KindOptions {
            allow_unqualified_finalizers: true,
            allow_create_on_update: true,
            allow_unconditional_update: false,
            ..KindOptions::default()
        }
    }

    fn validate(&self, _cx: &Context<'_>, object: &Value) -> Errors {
        let mut errors = Errors::new();
        let spec = coordination_v1::Lease::of(object).spec();
        errors.check_minimum(spec.lease_duration_seconds(), 1, "must be greater than 0");
        validate_non_negative(&mut errors, spec.lease_transitions());
        errors
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        vec![
            coordination_v1::Lease::of(object)
                .spec()
                .holder_identity()
                .get()
                .into(),
        ]
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use crate::testing::{empty_cluster_context, error_paths};

    #[test]
    fn durations_are_positive_and_counts_not_negative() {
        let o = json!({"spec": {"leaseDurationSeconds": 0, "leaseTransitions": -1}});
        assert_eq!(
            error_paths(&Lease.validate(&empty_cluster_context(), &o)),
            ["spec.leaseDurationSeconds", "spec.leaseTransitions"]
        );
        assert!(
            Lease
                .validate(
                    &empty_cluster_context(),
                    &json!({"spec": {"leaseDurationSeconds": 1}})
                )
                .is_empty()
        );
    }
}
