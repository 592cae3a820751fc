//! The API server's strategy for ResourceClaims (requests for devices): defaults, validation and
//! table cells.

mod spec;
mod status;

use jiff::Timestamp;
use kontiki_json::{Value, json};
use kontiki_model::resource_v1::{
    DeviceAllocationMode, DeviceToleration, DeviceTolerationOperator, ExactDeviceRequest,
    ResourceClaimSpec,
};
use kontiki_model::{FieldMut, List, Report, resource_v1};

use crate::printers::cells::joined;
use crate::strategy::{Context, KindOptions, Strategy, WritableMetadata};
use crate::validation::Errors;

pub(super) use self::spec::validate_spec;

pub(crate) struct ResourceClaim;

impl Strategy for ResourceClaim {
    fn options(&self) -> KindOptions {
        KindOptions {
            returns_deleted_object: true,
            // Validation compiles CEL selectors, so it runs as CPU-bound work.
            has_costly_validation: true,
            status_metadata: WritableMetadata::UNRESET,
            ..KindOptions::default()
        }
    }

    fn default(&self, object: &mut Value) {
        let mut claim = resource_v1::ResourceClaim::of_mut(object);
        default_spec(claim.spec());
        for mut result in claim.status().allocation().devices().results().items() {
            default_tolerations(result.tolerations());
        }
    }

    fn prepare_for_create(&self, _cx: &Context<'_>, object: &mut Value) {
        resource_v1::ResourceClaim::of_mut(object)
            .status()
            .set_json(json!({}));
    }

    fn validate(&self, cx: &Context<'_>, object: &Value) -> Errors {
        let mut errors = Errors::new();
        validate_spec(
            &mut errors,
            cx,
            resource_v1::ResourceClaim::of(object).spec(),
        );
        errors
    }

    fn validate_update(&self, _cx: &Context<'_>, new: &Value, old: &Value) -> Errors {
        let mut errors = Errors::new();
        let [new, old] = [new, old].map(resource_v1::ResourceClaim::of);
        errors.check_immutable(new.spec(), old.spec());
        errors
    }

    fn prepare_for_status_update(&self, _cx: &Context<'_>, new: &mut Value, old: &Value) {
        status::drop_status_of_deallocated_devices(new, old);
    }

    fn validate_status_update(&self, cx: &Context<'_>, new: &Value, old: &Value) -> Errors {
        status::validate_status(cx, new, old)
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        vec![state(object).into()]
    }
}

/// The state of a claim, as in `allocated,reserved`.
fn state(object: &Value) -> String {
    let claim = resource_v1::ResourceClaim::of(object);
    let is_deleted = claim.metadata().deletion_timestamp().is_set();
    let is_allocated = claim.status().allocation().is_set();
    let states = [
        (is_deleted, "deleted"),
        (is_allocated, "allocated"),
        (!is_allocated && !is_deleted, "pending"),
        (!claim.status().reserved_for().is_empty(), "reserved"),
    ];
    joined(
        states
            .into_iter()
            .filter_map(|(applies, state)| applies.then_some(state)),
    )
}

/// Fills in the defaults of a claim's spec.
pub(super) fn default_spec(mut spec: FieldMut<'_, ResourceClaimSpec>) {
    for mut request in spec.devices().requests().items() {
        if let Some(exactly) = request.exactly().present() {
            default_request(exactly);
        }
        for mut subrequest in request.first_available().items() {
            default_request(subrequest.cast());
        }
    }
}

fn default_tolerations(tolerations: FieldMut<'_, List<DeviceToleration>>) {
    for mut toleration in tolerations.items() {
        toleration
            .operator()
            .default_zero_to(DeviceTolerationOperator::Equal);
    }
}

fn default_request(mut request: FieldMut<'_, ExactDeviceRequest>) {
    default_tolerations(request.tolerations());
    request
        .allocation_mode()
        .default_zero_to(DeviceAllocationMode::ExactCount);
    if request
        .read()
        .allocation_mode()
        .is(DeviceAllocationMode::ExactCount)
    {
        request.count().default_zero_to(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::cases::assert_status_errors;
    use crate::testing::{cx_with_objects, defaulted, empty_cluster_context, error_paths};

    #[test]
    fn requests_need_a_device_class() {
        let o = defaulted(
            &ResourceClaim,
            json!({"spec": {"devices": {"requests": [{"name": "r", "exactly": {}}, {"name": "r", "exactly": {"deviceClassName": "c"}}]}}}),
        );
        let first = &o["spec"]["devices"]["requests"][0]["exactly"];
        assert_eq!(*first, json!({"allocationMode": "ExactCount", "count": 1}));
        assert_eq!(
            error_paths(&ResourceClaim.validate(&empty_cluster_context(), &o)),
            [
                "spec.devices.requests[1]",
                "spec.devices.requests[0].exactly.deviceClassName"
            ]
        );
        assert_eq!(state(&o), "pending");
        assert_eq!(
            error_paths(&ResourceClaim.validate_update(
                &empty_cluster_context(),
                &o,
                &json!({"spec": {}})
            )),
            ["spec"]
        );
    }

    fn claim(devices: &Value) -> Value {
        defaulted(&ResourceClaim, json!({"spec": {"devices": devices}}))
    }

    #[test]
    fn selectors_are_compiled_and_constraints_name_requests() {
        let selectors = ["device.driver == 'a'", "device.drive == 'a'"]
            .map(|e| json!({"cel": {"expression": e}}));
        let o = claim(&json!({
            "requests": [{"name": "r", "firstAvailable": [
                {"name": "a", "deviceClassName": "c", "selectors": selectors, "tolerations": [{"key": "k"}]},
                {"name": "b", "deviceClassName": "c", "allocationMode": "All", "count": 2},
            ]}],
            "constraints": [{"requests": ["r/a", "r/c"], "matchAttribute": "numa"}],
            "config": [{"opaque": {"driver": "d.io", "parameters": 1}}],
        }));
        assert_eq!(
            error_paths(&ResourceClaim.validate(&empty_cluster_context(), &o)),
            [
                "spec.devices.requests[0].firstAvailable[0].selectors[1].cel.expression",
                "spec.devices.requests[0].firstAvailable[1].count",
                "spec.devices.constraints[0].requests[1]",
                "spec.devices.constraints[0].matchAttribute",
                "spec.devices.config[0].opaque.parameters",
            ]
        );
    }

    #[test]
    fn admin_access_needs_a_label_of_the_namespace() {
        let o = claim(
            &json!({"requests": [{"name": "r", "exactly": {"deviceClassName": "c", "adminAccess": true}}]}),
        );
        let refused = error_paths(&ResourceClaim.validate(&empty_cluster_context(), &o));
        assert_eq!(refused, ["spec.devices.requests[0].adminAccess"]);
        let namespace = json!({"metadata": {"name": "ns", "labels": {"resource.kubernetes.io/admin-access": "true"}}});
        let objects = kontiki_model::FakeObjectReader(vec![("", "namespaces", namespace)]);
        assert_eq!(ResourceClaim.validate(&cx_with_objects(&objects), &o), []);
    }

    #[test]
    fn an_allocation_is_immutable_and_deallocation_drops_the_device_status() {
        let pending =
            claim(&json!({"requests": [{"name": "r", "exactly": {"deviceClassName": "c"}}]}));
        let with_status = |status: Value| {
            let mut claim = pending.clone();
            claim["status"] = status;
            claim
        };
        let allocated = |device: &str| {
            let id = json!({"driver": "d.io", "pool": "p", "device": device});
            let mut result = id.clone();
            result["request"] = "r".into();
            with_status(json!({"allocation": {"devices": {"results": [result]}}, "devices": [id]}))
        };
        let errors = |new: &Value, old: &Value| {
            error_paths(&ResourceClaim.validate_status_update(&empty_cluster_context(), new, old))
        };
        assert_eq!(errors(&allocated("a"), &pending), [""; 0]);
        assert_eq!(
            errors(&allocated("b"), &allocated("a")),
            ["status.allocation"]
        );
        let reserved =
            with_status(json!({"reservedFor": [{"resource": "pods", "name": "p", "uid": "u"}]}));
        assert_eq!(errors(&reserved, &pending), ["status.reservedFor"]);
        let mut freed = with_status(json!({"devices": allocated("a")["status"]["devices"]}));
        assert_eq!(errors(&freed, &pending), ["status.devices[0]"]);
        ResourceClaim.prepare_for_status_update(
            &empty_cluster_context(),
            &mut freed,
            &allocated("a"),
        );
        assert_eq!(freed["status"], json!({}));
    }

    #[test]
    fn the_status_of_devices_has_valid_names_and_addresses() {
        let kind = &ResourceClaim;
        let base = defaulted(kind, json!({"status": {}}));
        let cases = r#"
            {"devices": [{"driver": "d", "pool": "p", "device": "A", "networkData": {"ips":
                ["2001:DB8::1/64"]}}]} => ~.devices[0] Invalid, ~.devices[0].device Invalid,
                ~.devices[0].networkData.ips[0] Invalid;
        "#;
        assert_status_errors(kind, &base, cases);
    }
}
