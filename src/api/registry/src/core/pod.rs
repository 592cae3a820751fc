//! The strategy for Pods: defaults, validation, warnings, field selectors and table cells.

mod label_keys;
mod resize;
mod status;
mod table;
mod update;

use jiff::Timestamp;
use kontiki_api::pod::CERTIFICATES_KUBELET_MINOR_MIN;
use kontiki_api::well_known::MIRROR_POD_ANNOTATION;
use kontiki_api::{Feature, KubernetesVersion};
use kontiki_json::{Value, json};
use kontiki_model::core_v1::{
    self, OSName, PodPhase, PodQOSClass, PodSpec, PodStatus, ResourceRequirements,
};
use kontiki_model::{Enum, Field, FieldMut, Quantity, Report};

use crate::pod_spec::resources::CPU_AND_MEMORY;
use crate::pod_spec::spec::validate_pod;
use crate::pod_spec::warnings::{app_armor_warnings, pod_warnings};
use crate::pod_spec::{annotations, defaults};
use crate::strategy::{Context, KindOptions, SelectableFields, Strategy, WritableMetadata};
use crate::unsupported::{Unsupported, VOLUME_NOT_MOUNTED_WARNING};
use crate::validation::Errors;
use crate::validation::network::ip_warning;

pub(crate) struct Pod;

/// Pod-level resources get their defaults after admission, and not when a request is decoded.
const FIX_DEFAULTING: Feature = Feature::named("PodLevelResourcesFixDefaulting");
/// Without it, kubelets take a pod with an empty `spec.resources` for `BestEffort`.
const FIX_QOS_CLASS: Feature = Feature::named("PodLevelResourcesFixKubeletQOSClass");

impl Strategy for Pod {
    fn options(&self) -> KindOptions {
        KindOptions {
            short_names: &["po"],
            categories: &["all"],
            has_generation: true,
            returns_deleted_object: true,
            unsupported: &[Unsupported {
                path: &["spec", "volumes", "*", "fc"],
                warning: VOLUME_NOT_MOUNTED_WARNING,
            }],
            status_metadata: WritableMetadata::Except(&["deletionTimestamp", "ownerReferences"]),
            ..KindOptions::default()
        }
    }

    fn default(&self, object: &mut Value) {
        let mut pod = core_v1::Pod::of_mut(object);
        defaults::default_pod_template(pod.cast());
        defaults::default_pod_only_fields(pod.spec().ensure());
        defaults::round_status(pod.status());
        sync_pod_ips(pod.status());
    }

    fn default_by_gates(&self, version: KubernetesVersion, object: &mut Value) {
        if !version.has(FIX_DEFAULTING) {
            defaults::default_pod_level_resources(&mut core_v1::Pod::of_mut(object).spec(), false);
        }
    }

    fn prepare_for_create(&self, cx: &Context<'_>, object: &mut Value) {
        let mut pod = core_v1::Pod::of_mut(object);
        // A static pod keeps the rules of the oldest version, and its mirror pod has to agree.
        let mirror = pod
            .read()
            .metadata()
            .annotations()
            .entry(MIRROR_POD_ANNOTATION);
        let version = if mirror.is_set() {
            KubernetesVersion::OLDEST
        } else {
            cx.version
        };
        defaults::default_pod_level_resources(&mut pod.spec(), version.has(FIX_DEFAULTING));
        let resources = pod.read().spec().resources();
        let class = if resources.is_set() && !has_amounts(resources) && !version.has(FIX_QOS_CLASS)
        {
            PodQOSClass::BestEffort
        } else {
            qos_class(pod.read().spec())
        };
        pod.status().remove();
        pod.status().phase().set(PodPhase::Pending);
        pod.status().qos_class().set(class);
        if !pod.read().spec().scheduling_gates().is_empty() {
            pod.status().conditions().push_json(json!({
                "type": "PodScheduled", "status": "False", "reason": "SchedulingGated",
                "message": "Scheduling is blocked due to non-empty scheduling gates",
                "lastProbeTime": null, "lastTransitionTime": cx.now,
            }));
        }
        prepare_spec(pod.spec());
        label_keys::add_to_selectors(&mut pod);
        if !pod.read().spec().os().name().is(OSName::Windows) {
            cx.warnings.warn(app_armor_warnings(pod.read().cast()));
            annotations::apply_app_armor_annotations(&mut pod);
        }
    }

    fn validate(&self, cx: &Context<'_>, object: &Value) -> Errors {
        let mut errors = Errors::new();
        let pod = core_v1::Pod::of(object);
        let spec = pod.spec();
        validate_pod(&mut errors, pod);
        if !spec.ephemeral_containers().is_empty() {
            errors.forbidden(spec.ephemeral_containers(), "cannot be set on create");
        }
        if !spec.node_name().is_empty() && !spec.scheduling_gates().is_empty() {
            let why = "cannot be set until all schedulingGates have been cleared";
            errors.forbidden(spec.node_name(), why);
        }
        annotations::validate_profiles_agree(&mut errors, pod.metadata().annotations(), spec);
        validate_kubelet(&mut errors, cx, spec);
        errors
    }

    fn prepare_for_update(&self, cx: &Context<'_>, new: &mut Value, old: &Value) {
        let mut new = core_v1::Pod::of_mut(new);
        if cx.version.has(FIX_DEFAULTING) && !new.read().spec().resources().is_set() {
            let resources = core_v1::Pod::of(old).spec().resources();
            new.spec().resources().copy_from(resources);
        }
        prepare_spec(new.spec());
    }

    fn validate_update(&self, cx: &Context<'_>, new: &Value, old: &Value) -> Errors {
        let [new, old] = [new, old].map(core_v1::Pod::of);
        match cx.subresource {
            "resize" => resize::validate(new, old),
            "ephemeralcontainers" => update::validate_ephemeral_containers(new, old),
            _ => update::validate(new, old),
        }
    }

    fn prepare_for_status_update(&self, _cx: &Context<'_>, new: &mut Value, old: &Value) {
        status::prepare(
            core_v1::Pod::of_mut(new).status(),
            core_v1::Pod::of(old).status(),
        );
    }

    fn validate_status_update(&self, _cx: &Context<'_>, new: &Value, old: &Value) -> Errors {
        status::validate(core_v1::Pod::of(new), core_v1::Pod::of(old))
    }

    fn deletion_grace_seconds(&self, object: &Value, requested: Option<i64>) -> Option<i64> {
        let pod = core_v1::Pod::of(object);
        // No kubelet has to stop an unscheduled or finished pod.
        if pod.spec().node_name().is_empty() || pod.has_finished() {
            return Some(0);
        }
        let seconds = requested.or(pod.spec().termination_grace_period_seconds().opt());
        let seconds = seconds.unwrap_or(defaults::GRACE_SECONDS);
        Some(if seconds < 0 { 1 } else { seconds })
    }

    fn referenced_objects(&self, object: &Value) -> Vec<String> {
        // A mirror pod runs from a file, so its node needs nothing for it.
        if core_v1::Pod::of(object).metadata().is_of_mirror_pod() {
            return Vec::new();
        }
        kontiki_model::pod_references::referenced_objects(object)
    }

    fn selectable_fields<'a>(&self, object: &'a Value) -> SelectableFields<'a> {
        let pod = core_v1::Pod::of(object);
        let (spec, status) = (pod.spec(), pod.status());
        let host_network = spec.host_network().get().then_some("true");
        let fields = [
            ("spec.nodeName", spec.node_name().get()),
            ("spec.restartPolicy", spec.restart_policy().get()),
            ("spec.schedulerName", spec.scheduler_name().get()),
            ("spec.serviceAccountName", spec.service_account_name().get()),
            ("spec.hostNetwork", host_network.unwrap_or("false")),
            ("status.phase", status.phase().get()),
            ("status.podIP", status.pod_ip().get()),
            ("status.podIPs", ""),
            (
                "status.nominatedNodeName",
                status.nominated_node_name().get(),
            ),
        ];
        fields.map(|(name, value)| (name, value.into())).into()
    }

    fn warnings(&self, new: &Value, old: Option<&Value>) -> Vec<String> {
        match old {
            None => pod_warnings(core_v1::Pod::of(new)),
            Some(_) => Vec::new(),
        }
    }

    fn row_conditions(&self, object: &Value) -> Vec<Value> {
        let phase = core_v1::Pod::of(object).status().phase();
        let message = match phase.variant() {
            Some(PodPhase::Succeeded) => "The pod has completed successfully.",
            Some(PodPhase::Failed) => "The pod failed.",
            _ => return Vec::new(),
        };
        let reason = phase.get();
        vec![json!({"type": "Completed", "status": "True", "reason": reason, "message": message})]
    }

    fn status_warnings(&self, new: &Value) -> Vec<String> {
        let status = core_v1::Pod::of(new).status();
        let pod_ips = status.pod_ips().iter().map(|address| address.ip());
        let host_ips = status.host_ips().iter().map(|address| address.ip());
        pod_ips.chain(host_ips).filter_map(ip_warning).collect()
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        table::cells(object, now)
    }
}

/// Makes `podIP` and the first of `podIPs` equal; `podIP` wins.
fn sync_pod_ips(mut status: FieldMut<'_, PodStatus>) {
    let first = status.read().pod_ips().item(0).ip().get();
    match status.read().pod_ip().get() {
        ip if ip == first => {}
        "" => {
            let first = first.to_owned();
            status.pod_ip().set(&first);
        }
        ip => {
            let ips = json!([{"ip": ip}]);
            status.pod_ips().set_json(ips);
        }
    }
}

fn prepare_spec(mut spec: FieldMut<'_, PodSpec>) {
    if spec.read().termination_grace_period_seconds().get() < 0 {
        spec.termination_grace_period_seconds().set(1);
    }
}

/// Refuses a node whose kubelet would start the pod without its certificates. The scheduler does
/// the same for pods without a `nodeName`.
fn validate_kubelet(errors: &mut Errors, cx: &Context<'_>, spec: Field<'_, PodSpec>) {
    let mut sources = (spec.volumes().iter()).flat_map(|v| v.projected().sources().iter());
    if !spec.node_name().is_empty()
        && sources.any(|s| s.cluster_trust_bundle().is_set() || s.pod_certificate().is_set())
        && let Some(node) = cx.objects.get("", "nodes", "", spec.node_name().get())
    {
        let version = core_v1::Node::of(&node)
            .status()
            .node_info()
            .kubelet_version()
            .get();
        let minor = version
            .split('.')
            .nth(1)
            .and_then(|minor| minor.parse().ok());
        if minor.is_some_and(|minor: u32| minor < CERTIFICATES_KUBELET_MINOR_MIN) {
            let why = format!(
                "the kubelet {version} ignores clusterTrustBundle and podCertificate: upgrade the node"
            );
            errors.forbidden(spec.node_name(), why);
        }
    }
}

fn has_amounts(resources: Field<'_, ResourceRequirements>) -> bool {
    !resources.requests().is_empty() || !resources.limits().is_empty()
}

/// The QoS class, which follows from requests and limits.
fn qos_class(spec: Field<'_, PodSpec>) -> PodQOSClass {
    let mut has_resources = false;
    let mut requests_equal_limits = true;
    let mut count = |resources: Field<'_, ResourceRequirements>| {
        for name in CPU_AND_MEMORY {
            let [request, limit] = [resources.requests(), resources.limits()].map(|amounts| {
                amounts
                    .entry(name.as_str())
                    .opt()
                    .filter(|q| *q > Quantity::ZERO)
            });
            has_resources |= request.is_some() || limit.is_some();
            requests_equal_limits &= limit.is_some() && request == limit;
        }
    };
    // Pod-level resources take precedence over container resources.
    match spec.resources().present().filter(|r| has_amounts(*r)) {
        Some(resources) => count(resources),
        None => spec
            .lasting_containers()
            .for_each(|container| count(container.resources())),
    }
    match (has_resources, requests_equal_limits) {
        (false, _) => PodQOSClass::BestEffort,
        (true, true) => PodQOSClass::Guaranteed,
        (true, false) => PodQOSClass::Burstable,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{defaulted, empty_cluster_context};

    #[test]
    fn the_qos_class_follows_from_requests_and_limits() {
        let qos_class = |pod: &Value| qos_class(core_v1::Pod::of(pod).spec()).as_str();
        let class_of = |r: Value| qos_class(&json!({"spec": {"containers": [{"resources": r}]}}));
        assert_eq!(class_of(json!({})), "BestEffort");
        assert_eq!(class_of(json!({"requests": {"cpu": "1"}})), "Burstable");
        let all = json!({"cpu": "1", "memory": "1Gi"});
        assert_eq!(
            class_of(json!({"requests": all, "limits": all})),
            "Guaranteed"
        );
        assert_eq!(class_of(json!({"requests": {"cpu": "0"}})), "BestEffort");
        let whole =
            json!({"spec": {"resources": {"limits": all, "requests": all}, "containers": [{}]}});
        assert_eq!(qos_class(&whole), "Guaranteed");
    }

    #[test]
    fn new_pods_are_pending_and_pod_ips_agree() {
        let mut o = defaulted(
            &Pod,
            json!({"spec": {"containers": [{"name": "c", "image": "i"}]},
            "status": {"podIP": "10.0.0.1", "podIPs": [{"ip": "10.0.0.2"}]}}),
        );
        assert_eq!(o["status"]["podIPs"], json!([{"ip": "10.0.0.1"}]));
        o["spec"]["terminationGracePeriodSeconds"] = (-1).into();
        Pod.prepare_for_create(&empty_cluster_context(), &mut o);
        assert_eq!(
            o["status"],
            json!({"phase": "Pending", "qosClass": "BestEffort"})
        );
        assert_eq!(o["spec"]["terminationGracePeriodSeconds"], 1);
    }

    #[test]
    fn only_scheduled_and_running_pods_are_deleted_gracefully() {
        let grace_of = |v: Value, requested| Pod.deletion_grace_seconds(&v, requested);
        let spec = json!({"nodeName": "n", "terminationGracePeriodSeconds": 5});
        assert_eq!(grace_of(json!({"spec": spec}), None), Some(5));
        assert_eq!(grace_of(json!({"spec": spec}), Some(2)), Some(2));
        assert_eq!(
            grace_of(json!({"spec": {"terminationGracePeriodSeconds": 5}}), None),
            Some(0)
        );
        assert_eq!(
            grace_of(json!({"spec": spec, "status": {"phase": "Failed"}}), None),
            Some(0)
        );
    }

    #[test]
    fn a_mirror_pod_has_the_class_of_its_static_pod() {
        let container = json!({"resources": {"limits": {"cpu": "1", "memory": "1Gi"}}});
        let spec = json!({"resources": {}, "containers": [container]});
        let metadata = json!({"annotations": {MIRROR_POD_ANNOTATION: "a"}});
        let mut pod = defaulted(&Pod, json!({"metadata": metadata, "spec": spec}));
        Pod.prepare_for_create(&empty_cluster_context(), &mut pod);
        assert_eq!(pod["status"]["qosClass"], "BestEffort");
    }

    #[test]
    fn pod_level_resources_follow_the_gates() {
        let created = |version, resources: Value| {
            let amounts = json!({"cpu": "1", "memory": "1Gi"});
            let container = json!({"name": "c", "resources": {"limits": amounts}});
            let spec = json!({"resources": resources, "containers": [container]});
            let mut pod = defaulted(&Pod, json!({ "spec": spec }));
            Pod.default_by_gates(version, &mut pod);
            let cx = Context {
                version,
                ..empty_cluster_context()
            };
            Pod.prepare_for_create(&cx, &mut pod);
            (
                pod["spec"]["resources"].take(),
                pod["status"]["qosClass"].take(),
            )
        };
        let (old, new) = (KubernetesVersion::OLDEST, KubernetesVersion::newest());
        assert_eq!(created(old, json!({})).1, "BestEffort");
        assert_eq!(created(new, json!({})).1, "Guaranteed");
        let requests = json!({"requests": {"cpu": "2"}});
        assert_eq!(created(old, requests.clone()).0, requests);
        let all = json!({"cpu": "2", "memory": "1Gi"});
        assert_eq!(
            created(new, requests).0,
            json!({"requests": all, "limits": all})
        );
    }
}
