//! Maps each built-in kind to its [`Strategy`].
//!
//! A new kind needs a file for its strategy, and a line here.

use std::ops::Deref;
use std::sync::Arc;

use kontiki_api::Resource;
use kontiki_json::Value;

use crate::apiextensions::customresource::CustomResource;
use crate::strategy::Strategy;
use crate::{
    admissionregistration, apiextensions, apiregistration, apps, autoscaling, batch, certificates,
    coordination, core, discovery, flowcontrol, networking, node, policy, rbac, resource,
    scheduling, storage, unsupported,
};

/// The strategy of a kind: static for built-in kinds, reference-counted for custom resources.
#[derive(Clone)]
pub enum SharedStrategy {
    /// A built-in kind.
    BuiltIn(&'static dyn Strategy),
    /// A version of a custom resource.
    Custom(Arc<CustomResource>),
}

impl Deref for SharedStrategy {
    type Target = dyn Strategy;

    fn deref(&self) -> &(dyn Strategy + 'static) {
        match self {
            SharedStrategy::BuiltIn(strategy) => *strategy,
            SharedStrategy::Custom(strategy) => &**strategy,
        }
    }
}

struct DefaultStrategy;

impl Strategy for DefaultStrategy {}

/// The strategy of a resource. Kinds that are not listed get the default strategy, which has no
/// rules of its own.
pub fn strategy(group: &str, plural: &str) -> &'static dyn Strategy {
    match (group, plural) {
        ("", "bindings") => &core::binding::Binding,
        ("", "componentstatuses") => &core::componentstatus::ComponentStatus,
        ("", "configmaps") => &core::configmap::ConfigMap,
        ("", "endpoints") => &core::endpoints::Endpoints,
        ("", "events") => &core::event::Event {
            is_events_group: false,
        },
        ("", "limitranges") => &core::limitrange::LimitRange,
        ("", "namespaces") => &core::namespace::Namespace,
        ("", "nodes") => &core::node::Node,
        ("", "persistentvolumeclaims") => &core::persistentvolumeclaim::PersistentVolumeClaim,
        ("", "persistentvolumes") => &core::persistentvolume::PersistentVolume,
        ("", "pods") => &core::pod::Pod,
        ("", "podtemplates") => &core::podtemplate::PodTemplate,
        ("", "replicationcontrollers") => &core::replicationcontroller::ReplicationController,
        ("", "resourcequotas") => &core::resourcequota::ResourceQuota,
        ("", "secrets") => &core::secret::Secret,
        ("", "services") => &core::service::Service,
        ("", "serviceaccounts") => &core::serviceaccount::ServiceAccount,
        ("admissionregistration.k8s.io", "mutatingadmissionpolicies") => {
            &admissionregistration::admissionpolicy::AdmissionPolicy { mutating: true }
        }
        ("admissionregistration.k8s.io", "mutatingadmissionpolicybindings") => {
            &admissionregistration::admissionpolicybinding::AdmissionPolicyBinding {
                mutating: true,
            }
        }
        ("admissionregistration.k8s.io", "mutatingwebhookconfigurations") => {
            &admissionregistration::webhookconfiguration::WebhookConfiguration { mutating: true }
        }
        ("admissionregistration.k8s.io", "validatingadmissionpolicies") => {
            &admissionregistration::admissionpolicy::AdmissionPolicy { mutating: false }
        }
        ("admissionregistration.k8s.io", "validatingadmissionpolicybindings") => {
            &admissionregistration::admissionpolicybinding::AdmissionPolicyBinding {
                mutating: false,
            }
        }
        ("admissionregistration.k8s.io", "validatingwebhookconfigurations") => {
            &admissionregistration::webhookconfiguration::WebhookConfiguration { mutating: false }
        }
        ("apiextensions.k8s.io", "customresourcedefinitions") => {
            &apiextensions::customresourcedefinition::CustomResourceDefinition
        }
        ("apiregistration.k8s.io", "apiservices") => &apiregistration::apiservice::ApiService,
        ("apps", "controllerrevisions") => &apps::controllerrevision::ControllerRevision,
        ("apps", "daemonsets") => &apps::daemonset::DaemonSet,
        ("apps", "deployments") => &apps::deployment::Deployment,
        ("apps", "replicasets") => &apps::replicaset::ReplicaSet,
        ("apps", "statefulsets") => &apps::statefulset::StatefulSet,
        ("autoscaling", "horizontalpodautoscalers") => {
            &autoscaling::horizontalpodautoscaler::HorizontalPodAutoscaler
        }
        ("batch", "cronjobs") => &batch::cronjob::CronJob,
        ("batch", "jobs") => &batch::job::Job,
        ("certificates.k8s.io", "certificatesigningrequests") => {
            &certificates::certificatesigningrequest::CertificateSigningRequest
        }
        ("certificates.k8s.io", "clustertrustbundles") => {
            &certificates::clustertrustbundle::ClusterTrustBundle
        }
        ("certificates.k8s.io", "podcertificaterequests") => {
            &certificates::podcertificaterequest::PodCertificateRequest
        }
        ("coordination.k8s.io", "leases") => &coordination::lease::Lease,
        ("discovery.k8s.io", "endpointslices") => &discovery::endpointslice::EndpointSlice,
        ("events.k8s.io", "events") => &core::event::Event {
            is_events_group: true,
        },
        ("flowcontrol.apiserver.k8s.io", "flowschemas") => &flowcontrol::flowschema::FlowSchema,
        ("flowcontrol.apiserver.k8s.io", "prioritylevelconfigurations") => {
            &flowcontrol::prioritylevelconfiguration::PriorityLevelConfiguration
        }
        ("networking.k8s.io", "ingressclasses") => &networking::ingressclass::IngressClass,
        ("networking.k8s.io", "ingresses") => &networking::ingress::Ingress,
        ("networking.k8s.io", "ipaddresses") => &networking::ipaddress::IpAddress,
        ("networking.k8s.io", "networkpolicies") => &networking::networkpolicy::NetworkPolicy,
        ("networking.k8s.io", "servicecidrs") => &networking::servicecidr::ServiceCidr,
        ("node.k8s.io", "runtimeclasses") => &node::runtimeclass::RuntimeClass,
        ("policy", "poddisruptionbudgets") => &policy::poddisruptionbudget::PodDisruptionBudget,
        ("rbac.authorization.k8s.io", "clusterrolebindings") => {
            &rbac::rolebinding::RoleBinding { namespaced: false }
        }
        ("rbac.authorization.k8s.io", "clusterroles") => &rbac::role::Role { namespaced: false },
        ("rbac.authorization.k8s.io", "rolebindings") => {
            &rbac::rolebinding::RoleBinding { namespaced: true }
        }
        ("rbac.authorization.k8s.io", "roles") => &rbac::role::Role { namespaced: true },
        ("resource.k8s.io", "deviceclasses") => &resource::deviceclass::DeviceClass,
        ("resource.k8s.io", "devicetaintrules") => &resource::devicetaintrule::DeviceTaintRule,
        ("resource.k8s.io", "resourceclaims") => &resource::resourceclaim::ResourceClaim,
        ("resource.k8s.io", "resourceclaimtemplates") => {
            &resource::resourceclaimtemplate::ResourceClaimTemplate
        }
        ("resource.k8s.io", "resourceslices") => &resource::resourceslice::ResourceSlice,
        ("scheduling.k8s.io", "priorityclasses") => &scheduling::priorityclass::PriorityClass,
        ("storage.k8s.io", "csidrivers") => &storage::csidriver::CsiDriver,
        ("storage.k8s.io", "csinodes") => &storage::csinode::CsiNode,
        ("storage.k8s.io", "csistoragecapacities") => {
            &storage::csistoragecapacity::CsiStorageCapacity
        }
        ("storage.k8s.io", "storageclasses") => &storage::storageclass::StorageClass,
        ("storage.k8s.io", "volumeattachments") => &storage::volumeattachment::VolumeAttachment,
        ("storage.k8s.io", "volumeattributesclasses") => {
            &storage::volumeattributesclass::VolumeAttributesClass
        }
        ("storagemigration.k8s.io", "storageversionmigrations") => {
            &storage::storageversionmigration::StorageVersionMigration
        }
        _ => &DefaultStrategy,
    }
}

/// The warnings for fields that have no effect yet, for a write of this object through this
/// subresource.
pub fn unsupported_feature_warnings(
    r: &Resource,
    subresource: &str,
    object: &Value,
) -> Vec<String> {
    if !subresource.is_empty() {
        return Vec::new();
    }
    let unsupported_of = |group, plural| strategy(group, plural).options().unsupported;
    unsupported::warnings(
        unsupported_of(r.group, r.plural),
        // The unsupported features of pods also apply to the object's pod template.
        unsupported_of("", "pods"),
        object,
    )
}

#[cfg(test)]
mod tests {
    use kontiki_api::catalogue;
    use kontiki_json::{Map, Value, json};
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::strategy;

    /// The number of random objects for each kind.
    const ROUNDS: usize = 60;
    /// Field names that strategies read.
    const KEYS: [&str; 40] = [
        "metadata",
        "labels",
        "annotations",
        "name",
        "namespace",
        "spec",
        "status",
        "template",
        "selector",
        "matchLabels",
        "containers",
        "initContainers",
        "env",
        "valueFrom",
        "fieldRef",
        "ports",
        "port",
        "volumes",
        "projected",
        "sources",
        "resources",
        "limits",
        "requests",
        "cpu",
        "strategy",
        "rollingUpdate",
        "type",
        "data",
        "stringData",
        "subsets",
        "addresses",
        "endpoints",
        "clusterIP",
        "clusterIPs",
        "taints",
        "jobTemplate",
        "rules",
        "subjects",
        "roleRef",
        "loadBalancer",
    ];

    fn arbitrary(rng: &mut StdRng, depth: usize) -> Value {
        match rng.random_range(0..if depth == 0 { 6 } else { 12 }) {
            0 => Value::Null,
            1 => rng.random_range(-1..3).into(),
            2 => rng.random_bool(0.5).into(),
            3 => "".into(),
            4 => "1".into(),
            5 => "LoadBalancer".into(),
            6 | 7 => (0..rng.random_range(0..3))
                .map(|_| arbitrary(rng, depth - 1))
                .collect(),
            _ => Value::Object(arbitrary_fields(rng, depth - 1)),
        }
    }

    fn arbitrary_fields(rng: &mut StdRng, depth: usize) -> Map {
        let count = rng.random_range(0..8);
        (0..count)
            .map(|_| {
                (
                    KEYS[rng.random_range(0..KEYS.len())].to_owned(),
                    arbitrary(rng, depth),
                )
            })
            .collect()
    }

    #[test]
    fn strategies_do_not_panic_on_any_object_and_defaults_are_idempotent() {
        let seed = rand::random();
        eprintln!("seed {seed}");
        let mut rng = StdRng::seed_from_u64(seed);
        let cx = crate::testing::empty_cluster_context();
        for r in catalogue::all() {
            let s = strategy(r.group, r.plural);
            for _ in 0..ROUNDS {
                let mut o = Value::Object(arbitrary_fields(&mut rng, 6));
                let raw = o.clone();
                s.default(&mut o);
                let once = o.clone();
                s.default(&mut o);
                assert_eq!(o, once, "{} of {raw}", r.plural);
                s.prepare_for_create(&cx, &mut o);
                // Upstream's `BeginCreate`: allocates values such as addresses.
                s.begin_create(&cx, &mut o);
                s.validate(&cx, &o);
                s.prepare_for_update(&cx, &mut o, &once);
                s.validate_update(&cx, &o, &once);
                s.prepare_for_status_update(&cx, &mut o, &once);
                s.validate_status_update(&cx, &o, &once);
                s.warnings(&o, None);
                assert_eq!(
                    s.selectable_fields(&o).len(),
                    s.selectable_fields(&Value::Null).len()
                );
                let cells = s.row(r.kind, &o, jiff::Timestamp::UNIX_EPOCH).len();
                let columns = s.columns(r.kind).len() + usize::from(r.kind == "IPAddress");
                let is_served = !r.version.contains("alpha") && !r.version.contains("beta");
                assert!(cells == columns || !is_served, "{}", r.plural);
            }
        }
    }

    #[test]
    fn pods_have_a_short_name() {
        assert_eq!(strategy("", "pods").options().short_names, ["po"]);
    }

    #[test]
    fn unknown_kinds_have_the_default_strategy() {
        let mut o = json!({"a": 1});
        strategy("none.example.com", "things").default(&mut o);
        assert_eq!(o, json!({"a": 1}));
    }
}
