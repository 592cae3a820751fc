//! The API server's strategy for CSIDrivers: defaults, validation, warnings and table cells.

use jiff::Timestamp;
use kontiki_api::field::Path;
use kontiki_api::{Feature, KubernetesVersion};
use kontiki_json::Value;
use kontiki_model::storage_v1::{CSIDriver, CSIDriverSpec, FSGroupPolicy, VolumeLifecycleMode};
use kontiki_model::{Enum, Field, Report};

use crate::pod_spec::volumes::files::validate_token_lifetime;
use crate::printers::cells::joined;
use crate::printers::text_or_none_cell;
use crate::strategy::{Context, KindOptions, Strategy};
use crate::validation::Errors;
use crate::validation::checks::Checks;
use crate::validation::seen::Seen;

pub(crate) struct CsiDriver;

const VOLUME_LIMIT_SCALING: Feature = Feature::named("VolumeLimitScaling");
/// The minimum of `nodeAllocatableUpdatePeriodSeconds`.
const UPDATE_PERIOD_SECONDS_MIN: i64 = 10;

impl Strategy for CsiDriver {
    fn options(&self) -> KindOptions {
        KindOptions {
            allow_unconditional_update: false,
            returns_deleted_object: true,
            ..KindOptions::default()
        }
    }

    fn default(&self, object: &mut Value) {
        let mut driver = CSIDriver::of_mut(object);
        let mut spec = driver.spec();
        spec.attach_required().default_to(true);
        spec.fs_group_policy()
            .default_to(FSGroupPolicy::ReadWriteOnceWithFSType);
        spec.pod_info_on_mount().default_to(false);
        spec.requires_republish().default_to(false);
        spec.se_linux_mount().default_to(false);
        spec.storage_capacity().default_to(false);
        if spec.read().volume_lifecycle_modes().is_empty() {
            spec.volume_lifecycle_modes()
                .push_json(VolumeLifecycleMode::Persistent.as_str());
        }
    }

    fn default_by_gates(&self, version: KubernetesVersion, object: &mut Value) {
        if version.has(VOLUME_LIMIT_SCALING) {
            let mut driver = CSIDriver::of_mut(object);
            (driver.spec().prevent_pod_scheduling_if_missing()).default_to(false);
        }
    }

    fn validate(&self, _cx: &Context<'_>, object: &Value) -> Errors {
        let mut errors = Errors::new();
        let spec = CSIDriver::of(object).spec();
        let modes = spec.volume_lifecycle_modes();
        for mode in modes.iter() {
            errors.check_one_of(mode.reported_as(modes), VolumeLifecycleMode::ALL);
        }
        errors.check_known(spec.fs_group_policy());
        validate_token_requests(&mut errors, spec);
        let period = spec.node_allocatable_update_period_seconds();
        let why = "must be greater than or equal to 10 seconds";
        errors.check_minimum(period, UPDATE_PERIOD_SECONDS_MIN, why);
        errors
    }

    fn validate_update(&self, cx: &Context<'_>, new: &Value, old: &Value) -> Errors {
        let mut errors = self.validate(cx, new);
        let [new, old] = [new, old].map(|driver| CSIDriver::of(driver).spec());
        // Upstream misspells the field.
        errors.check_immutable(
            new.attach_required()
                .reported_at(&Path::new("spec.attachedRequired")),
            old.attach_required(),
        );
        errors.check_immutable(new.volume_lifecycle_modes(), old.volume_lifecycle_modes());
        errors
    }

    fn warnings(&self, new: &Value, old: Option<&Value>) -> Vec<String> {
        let spec = CSIDriver::of(new).spec();
        let tokens = spec.token_requests();
        if tokens.is_empty()
            || spec.service_account_token_in_secrets().is_set()
            || old.is_some_and(|old| tokens.equals(CSIDriver::of(old).spec().token_requests()))
        {
            return Vec::new();
        }
        let why = "spec.serviceAccountTokenInSecrets is unset; if supported by this CSI driver, \
            set to true to prevent possible logging of tokens in volume attributes";
        vec![why.into()]
    }

    fn prepare_for_update(&self, cx: &Context<'_>, new: &mut Value, old: &Value) {
        // A default that is newer than the stored object is no change.
        let mut old = old.clone();
        self.default_by_gates(cx.version, &mut old);
        self.default_by_gates(cx.version, new);
        // Unlike other kinds, a CSIDriver has no generation until its spec changes.
        let old = CSIDriver::of(&old);
        if !CSIDriver::of(new).spec().equals(old.spec()) {
            let next = old.metadata().generation().get().saturating_add(1);
            CSIDriver::of_mut(new).metadata().generation().set(next);
        }
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        let spec = CSIDriver::of(object).spec();
        let audiences = if spec.token_requests().is_empty() {
            "<unset>".into()
        } else {
            joined(spec.token_requests().iter().map(|t| t.audience().get()))
        };
        vec![
            spec.attach_required().get().into(),
            spec.pod_info_on_mount().get().into(),
            spec.storage_capacity().get().into(),
            audiences.into(),
            spec.requires_republish().get().into(),
            text_or_none_cell(&joined(spec.volume_lifecycle_modes().texts())),
        ]
    }
}

fn validate_token_requests(errors: &mut Errors, spec: Field<'_, CSIDriverSpec>) {
    let mut audiences = Seen::new();
    for request in spec.token_requests().iter() {
        if errors.check_unique(request.audience(), &mut audiences) {
            validate_token_lifetime(errors, request.expiration_seconds());
        }
    }
    let in_secrets = spec.service_account_token_in_secrets();
    if in_secrets.is_set() && spec.token_requests().is_empty() {
        let why = "serviceAccountTokenInSecrets is set but no tokenRequests are specified";
        errors.invalid(in_secrets, why);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{defaulted, empty_cluster_context, error_paths};
    use kontiki_json::json;

    #[test]
    fn defaults_are_valid_and_mistakes_are_reported() {
        let mut o = defaulted(
            &CsiDriver,
            json!({"spec": {"tokenRequests": [{"audience": "a"}]}}),
        );
        assert!(CsiDriver.validate(&empty_cluster_context(), &o).is_empty());
        assert_eq!(o["spec"]["volumeLifecycleModes"], json!(["Persistent"]));
        assert_eq!(
            (
                CsiDriver.warnings(&o, None).len(),
                CsiDriver.warnings(&o, Some(&o)).len()
            ),
            (1, 0)
        );
        o["spec"]["fsGroupPolicy"] = "x".into();
        o["spec"]["volumeLifecycleModes"] = json!(["x"]);
        assert_eq!(
            error_paths(&CsiDriver.validate(&empty_cluster_context(), &o)),
            ["spec.volumeLifecycleModes", "spec.fsGroupPolicy"]
        );
    }

    #[test]
    fn changes_of_the_spec_are_generations() {
        let old = json!({"metadata": {}, "spec": {"seLinuxMount": false}});
        for (mounts, generation) in [(false, json!(null)), (true, json!(1))] {
            let mut new = json!({"metadata": {}, "spec": {"seLinuxMount": mounts}});
            CsiDriver.prepare_for_update(&empty_cluster_context(), &mut new, &old);
            assert_eq!(new["metadata"]["generation"], generation);
        }
    }

    #[test]
    fn token_requests_are_validated_and_not_defaulted() {
        let requests = json!([{"audience": "a"}, {"audience": "a"}, {"audience": "b", "expirationSeconds": 599}]);
        let driver = defaulted(&CsiDriver, json!({"spec": {"tokenRequests": requests}}));
        assert_eq!(driver["spec"]["tokenRequests"], requests);
        assert_eq!(
            error_paths(&CsiDriver.validate(&empty_cluster_context(), &driver)),
            [
                "spec.tokenRequests[1].audience",
                "spec.tokenRequests[2].expirationSeconds"
            ]
        );
        let spec =
            json!({"serviceAccountTokenInSecrets": true, "nodeAllocatableUpdatePeriodSeconds": 9});
        let driver = defaulted(&CsiDriver, json!({"spec": spec}));
        assert_eq!(
            error_paths(&CsiDriver.validate(&empty_cluster_context(), &driver)),
            [
                "spec.serviceAccountTokenInSecrets",
                "spec.nodeAllocatableUpdatePeriodSeconds"
            ]
        );
    }
}
