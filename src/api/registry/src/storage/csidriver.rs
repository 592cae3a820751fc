//! The API server's strategy for CSIDrivers: defaults, validation, warnings and table columns.

use jiff::Timestamp;
use kontiki_api::field::Path;
use kontiki_model::storage_v1::{CSIDriver, CSIDriverSpec, FSGroupPolicy, VolumeLifecycleMode};
use kontiki_model::{Enum, Field, Report};
use serde_json::Value;

use crate::pod_spec::volumes::files::validate_token_lifetime;
use crate::printers::cells::joined;
use crate::printers::{
    AGE, Column, NAME, boolean_column, row_with_name_and_age, string_column, text_or_none_cell,
};
use crate::strategy::{Context, KindOptions, Strategy};
use crate::validation::Errors;
use crate::validation::checks::Checks;
use crate::validation::seen::Seen;

pub(crate) struct CsiDriver;

static COLUMNS: [Column; 8] = [
    NAME,
    boolean_column(
        "AttachRequired",
        "attachRequired indicates this CSI volume driver requires an attach operation (because it implements the CSI ControllerPublishVolume() method), and that the Kubernetes attach detach controller should call the attach volume interface which checks the volumeattachment status and waits until the volume is attached before proceeding to mounting. The CSI external-attacher coordinates with CSI volume driver and updates the volumeattachment status when the attach operation is complete. If the value is specified to false, the attach operation will be skipped. Otherwise the attach operation will be called.\n\nThis field is immutable.",
    ),
    boolean_column(
        "PodInfoOnMount",
        "podInfoOnMount indicates this CSI volume driver requires additional pod information (like podName, podUID, etc.) during mount operations, if set to true. If set to false, pod information will not be passed on mount. Default is false.\n\nThe CSI driver specifies podInfoOnMount as part of driver deployment. If true, Kubelet will pass pod information as VolumeContext in the CSI NodePublishVolume() calls. The CSI driver is responsible for parsing and validating the information passed in as VolumeContext.\n\nThe following VolumeContext will be passed if podInfoOnMount is set to true. This list might grow, but the prefix will be used. \"csi.storage.k8s.io/pod.name\": pod.Name \"csi.storage.k8s.io/pod.namespace\": pod.Namespace \"csi.storage.k8s.io/pod.uid\": string(pod.UID) \"csi.storage.k8s.io/ephemeral\": \"true\" if the volume is an ephemeral inline volume\n                                defined by a CSIVolumeSource, otherwise \"false\"\n\n\"csi.storage.k8s.io/ephemeral\" is a new feature in Kubernetes 1.16. It is only required for drivers which support both the \"Persistent\" and \"Ephemeral\" VolumeLifecycleMode. Other drivers can leave pod info disabled and/or ignore this field. As Kubernetes 1.15 doesn't support this field, drivers can only support one mode when deployed on such a cluster and the deployment determines which mode that is, for example via a command line parameter of the driver.\n\nThis field was immutable in Kubernetes < 1.29 and now is mutable.",
    ),
    boolean_column(
        "StorageCapacity",
        "storageCapacity indicates that the CSI volume driver wants pod scheduling to consider the storage capacity that the driver deployment will report by creating CSIStorageCapacity objects with capacity information, if set to true.\n\nThe check can be enabled immediately when deploying a driver. In that case, provisioning new volumes with late binding will pause until the driver deployment has published some suitable CSIStorageCapacity object.\n\nAlternatively, the driver can be deployed with the field unset or false and it can be flipped later when storage capacity information has been published.\n\nThis field was immutable in Kubernetes <= 1.22 and now is mutable.",
    ),
    string_column(
        "TokenRequests",
        "tokenRequests indicates the CSI driver needs pods' service account tokens it is mounting volume for to do necessary authentication. Kubelet will pass the tokens in VolumeContext in the CSI NodePublishVolume calls. The CSI driver should parse and validate the following VolumeContext: \"csi.storage.k8s.io/serviceAccount.tokens\": {\n  \"<audience>\": {\n    \"token\": <token>,\n    \"expirationTimestamp\": <expiration timestamp in RFC3339>,\n  },\n  ...\n}\n\nNote: Audience in each TokenRequest should be different and at most one token is empty string. To receive a new token after expiry, RequiresRepublish can be used to trigger NodePublishVolume periodically.",
    ),
    boolean_column(
        "RequiresRepublish",
        "requiresRepublish indicates the CSI driver wants `NodePublishVolume` being periodically called to reflect any possible change in the mounted volume. This field defaults to false.\n\nNote: After a successful initial NodePublishVolume call, subsequent calls to NodePublishVolume should only update the contents of the volume. New mount points will not be seen by a running container.",
    ),
    string_column(
        "Modes",
        "volumeLifecycleModes defines what kind of volumes this CSI volume driver supports. The default if the list is empty is \"Persistent\", which is the usage defined by the CSI specification and implemented in Kubernetes via the usual PV/PVC mechanism.\n\nThe other mode is \"Ephemeral\". In this mode, volumes are defined inline inside the pod spec with CSIVolumeSource and their lifecycle is tied to the lifecycle of that pod. A driver has to be aware of this because it is only going to get a NodePublishVolume call for such a volume.\n\nFor more information about implementing this mode, see https://kubernetes-csi.github.io/docs/ephemeral-local-volumes.html A driver can support one or more of these modes and more modes may be added in the future.\n\nThis field is beta. This field is immutable.",
    ),
    AGE,
];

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
        if period
            .opt()
            .is_some_and(|seconds| seconds < UPDATE_PERIOD_SECONDS_MIN)
        {
            errors.invalid(period, "must be greater than or equal to 10 seconds");
        }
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

    fn prepare_for_create(&self, _cx: &Context<'_>, object: &mut Value) {
        // The feature gate `VolumeLimitScaling` is off.
        CSIDriver::of_mut(object)
            .spec()
            .prevent_pod_scheduling_if_missing()
            .remove();
    }

    fn prepare_for_update(&self, cx: &Context<'_>, new: &mut Value, old: &Value) {
        self.prepare_for_create(cx, new);
        // Unlike other kinds, a CSIDriver has no generation until its spec changes.
        let old = CSIDriver::of(old);
        if !CSIDriver::of(new).spec().equals(old.spec()) {
            let next = old.metadata().generation().get().saturating_add(1);
            CSIDriver::of_mut(new).metadata().generation().set(next);
        }
    }

    fn columns(&self) -> &'static [Column] {
        &COLUMNS
    }

    fn row(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let spec = CSIDriver::of(object).spec();
        let audiences = if spec.token_requests().is_empty() {
            "<unset>".into()
        } else {
            joined(spec.token_requests().iter().map(|t| t.audience().get()))
        };
        row_with_name_and_age(
            object,
            now,
            [
                spec.attach_required().get().into(),
                spec.pod_info_on_mount().get().into(),
                spec.storage_capacity().get().into(),
                audiences.into(),
                spec.requires_republish().get().into(),
                text_or_none_cell(&joined(spec.volume_lifecycle_modes().texts())),
            ],
        )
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
    use serde_json::json;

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
