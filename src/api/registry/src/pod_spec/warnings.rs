//! Warnings for pods and pod templates that are valid but probably contain a mistake.

mod overlaps;
mod ports;

use kontiki_api::names::{dns1123_label_errors, label_value_errors};
use kontiki_api::well_known::{
    APP_ARMOR_ANNOTATION_PREFIX, CONTAINER_SECCOMP_ANNOTATION_PREFIX, POD_SECCOMP_ANNOTATION,
};
use kontiki_json::Value;
use kontiki_model::core_v1::{
    EnvVar, Pod, PodSELinuxChangePolicy, PodSpec, PodTemplateSpec, ResourceName, VolumeSource,
};
use kontiki_model::meta_v1::ObjectMeta;
use kontiki_model::{Enum, Field, Json, List, Map, Quantity};
use kontiki_pki::pod_certificate::PodKeyType;

use super::affinity::pod_affinities;
use super::annotations::app_armor_field;
use crate::validation::network::ip_warning;
use crate::validation::node_labels::{
    add_node_label_warning, add_node_selector_warnings, node_label_deprecation,
};
use crate::validation::pvc_spec::add_claim_warnings;
use crate::validation::seen::Seen;
use crate::validation::warnings::{Warn, add_fractional_byte_warning};

const NO_SELECTOR: &str = "a null labelSelector results in matching no pod";

/// Annotations without an effect.
const NON_FUNCTIONAL_ANNOTATIONS: [(&str, &str); 3] = [
    (
        "scheduler.alpha.kubernetes.io/critical-pod",
        "non-functional in v1.16+; use the \"priorityClassName\" field instead",
    ),
    (
        "security.alpha.kubernetes.io/sysctls",
        "non-functional in v1.11+; use the \"sysctls\" field instead",
    ),
    (
        "security.alpha.kubernetes.io/unsafe-sysctls",
        "non-functional in v1.11+; use the \"sysctls\" field instead",
    ),
];

/// The warnings for a new pod.
pub(crate) fn pod_warnings(pod: Field<'_, Pod>) -> Vec<String> {
    let mut out = name_warnings(pod.metadata(), "the Pod's hostname");
    add_warnings(&mut out, pod.cast());
    out
}

/// Whether an update leaves the spec of a workload as it is. It has no warnings then.
pub(crate) fn is_same_generation(new: &Value, old: Option<&Value>) -> bool {
    let generation = |object| PodTemplateSpec::of(object).metadata().generation().opt();
    old.is_some_and(|old| generation(old) == generation(new))
}

/// The warnings for the pod template of the workload `new`.
pub(crate) fn template_warnings(
    template: Field<'_, PodTemplateSpec>,
    new: &Value,
    old: Option<&Value>,
) -> Vec<String> {
    let mut out = Vec::new();
    if !is_same_generation(new, old) {
        add_warnings(&mut out, template);
        out.extend(app_armor_warnings(template));
    }
    out
}

/// Like [`template_warnings`], and also warns about the workload's name, which is the prefix of its
/// pods' names.
pub(crate) fn template_and_name_warnings(
    template: Field<'_, PodTemplateSpec>,
    new: &Value,
    old: Option<&Value>,
) -> Vec<String> {
    let mut out = match old {
        None => name_warnings(
            PodTemplateSpec::of(new).metadata(),
            "Pod names and hostnames",
        ),
        Some(_) => Vec::new(),
    };
    out.extend(template_warnings(template, new, old));
    out
}

fn name_warnings(metadata: Field<'_, ObjectMeta>, used_in: &str) -> Vec<String> {
    let mut out = Vec::new();
    let errors = dns1123_label_errors(metadata.name().get()).join(" ");
    if !errors.is_empty() {
        let advice = "which can result in surprising behavior; a DNS label is recommended";
        out.warn(
            metadata.name(),
            format!("this is used in {used_in}, {advice}: [{errors}]"),
        );
    }
    out
}

fn add_warnings(out: &mut Vec<String>, template: Field<'_, PodTemplateSpec>) {
    let spec = template.spec();
    add_scheduling_warnings(out, spec);
    add_annotation_warnings(out, template);
    let policy = spec.security_context().se_linux_change_policy();
    if policy.is(PodSELinuxChangePolicy::MountOption) {
        out.warn(
            policy,
            "has no effect: volumes are not mounted with an SELinux context",
        );
    }
    for volume in spec.volumes().iter() {
        if volume.git_repo().is_set() {
            out.warn(volume.git_repo(), "deprecated in v1.11");
        }
        for source in [volume.flocker().cast::<Json>(), volume.quobyte().cast()] {
            if source.is_set() {
                out.warn(source, "deprecated in v1.22, non-functional in v1.25+");
            }
        }
        add_removed_source_warnings(out, volume.volume_source());
        add_claim_warnings(out, volume.ephemeral().volume_claim_template().spec());
        overlaps::add_warnings(out, volume);
        for source in volume.projected().sources().iter() {
            let key_type = source.pod_certificate().key_type();
            if key_type.is_set() && PodKeyType::named(key_type.get()).is_none() {
                let why = "such keys cannot be generated yet, and the pod does not start";
                out.warn(key_type, format!("{why}; {}", PodKeyType::ADVICE));
            }
        }
    }
    add_duplicate_warnings(
        out,
        "ip",
        spec.host_aliases().iter().map(|alias| alias.ip()),
    );
    let secrets = spec.image_pull_secrets().iter().map(|secret| secret.name());
    add_duplicate_warnings(out, "name", secrets.clone());
    for name in secrets.filter(Field::<str>::is_empty) {
        out.warn(name, "invalid empty name \"\"");
    }
    add_byte_warnings(out, spec.overhead());
    for container in spec.all_containers() {
        add_byte_warnings(out, container.resources().limits());
        add_byte_warnings(out, container.resources().requests());
        add_env_warnings(out, container.env());
    }
    ports::add_warnings(out, spec);
    if spec.termination_grace_period_seconds().get() < 0 {
        let why = "must be >= 0; negative values are invalid and will be treated as 1";
        out.warn(spec.termination_grace_period_seconds(), why);
    }
    let aliases = spec.host_aliases().iter().map(|alias| alias.ip());
    out.extend(
        spec.dns_config()
            .nameservers()
            .iter()
            .chain(aliases)
            .filter_map(ip_warning),
    );
}

/// Adds warnings for the sources of pods and PersistentVolumes that no kubelet mounts any more.
pub(crate) fn add_removed_source_warnings(out: &mut Vec<String>, volume: Field<'_, VolumeSource>) {
    for (is_set, name, deprecated, removed) in [
        (volume.cephfs().is_set(), "cephfs", 28, 31),
        (
            volume.photon_persistent_disk().is_set(),
            "photonPersistentDisk",
            11,
            16,
        ),
        (volume.scale_io().is_set(), "scaleIO", 16, 22),
        (volume.storageos().is_set(), "storageOS", 22, 25),
        (volume.glusterfs().is_set(), "glusterfs", 25, 26),
        (volume.rbd().is_set(), "rbd", 28, 31),
    ] {
        if is_set {
            let why = format!("deprecated in v1.{deprecated}, non-functional in v1.{removed}+");
            out.warn(volume.reported_at(&volume.error_path().child(name)), why);
        }
    }
}

fn add_scheduling_warnings(out: &mut Vec<String>, spec: Field<'_, PodSpec>) {
    for (key, label) in spec.node_selector().iter() {
        if let Some(why) = node_label_deprecation(key) {
            out.warn(label, why);
        }
    }
    let node = spec.affinity().node_affinity();
    let required = node.required_during_scheduling_ignored_during_execution();
    add_node_selector_warnings(out, required);
    let preferred = node
        .preferred_during_scheduling_ignored_during_execution()
        .iter();
    for expression in preferred.flat_map(|term| term.preference().match_expressions().iter()) {
        add_node_label_warning(out, expression.key());
        for value in expression.values().iter() {
            for why in label_value_errors(value.get()) {
                out.warn(value, format!("{} is invalid, {why}", value.get()));
            }
        }
    }
    for pod in pod_affinities(spec.affinity()) {
        let required = pod
            .required_during_scheduling_ignored_during_execution()
            .iter();
        let preferred = pod
            .preferred_during_scheduling_ignored_during_execution()
            .iter();
        for term in required.chain(preferred.map(|term| term.pod_affinity_term())) {
            if !term.label_selector().is_set() {
                out.warn(term.label_selector(), NO_SELECTOR);
            }
        }
    }
    for constraint in spec.topology_spread_constraints().iter() {
        add_node_label_warning(out, constraint.topology_key());
        if !constraint.label_selector().is_set() {
            out.warn(constraint.label_selector(), NO_SELECTOR);
        }
    }
}

fn add_annotation_warnings(out: &mut Vec<String>, template: Field<'_, PodTemplateSpec>) {
    const SECCOMP: &str = "non-functional in v1.27+; use the \"seccompProfile\" field instead";
    let annotations = template.metadata().annotations();
    if annotations.is_empty() {
        return;
    }
    let mut warn_if_set = |key: &str, why: &str| {
        if let Some(annotation) = annotations.entry(key).present() {
            out.warn(annotation, why);
        }
    };
    for (key, why) in NON_FUNCTIONAL_ANNOTATIONS {
        warn_if_set(key, why);
    }
    let spec = template.spec();
    if !spec.security_context().seccomp_profile().is_set() {
        warn_if_set(POD_SECCOMP_ANNOTATION, SECCOMP);
    }
    for container in spec.all_containers() {
        let name = container.name().get();
        let context = container.security_context();
        if !context.seccomp_profile().is_set() {
            warn_if_set(
                &format!("{CONTAINER_SECCOMP_ANNOTATION_PREFIX}{name}"),
                SECCOMP,
            );
        }
    }
}

/// The warnings for AppArmor annotations without a field. Those of a pod are needed before its
/// creation copies the annotations to the fields.
pub(crate) fn app_armor_warnings(template: Field<'_, PodTemplateSpec>) -> Vec<String> {
    let (mut out, spec) = (Vec::new(), template.spec());
    let annotations = template.metadata().annotations();
    if annotations.is_empty() {
        return out;
    }
    let of_pod = spec.security_context().app_armor_profile().json();
    for container in spec.all_containers() {
        let key = format!("{APP_ARMOR_ANNOTATION_PREFIX}{}", container.name().get());
        let annotation = annotations.entry(&key);
        if annotation.is_set()
            && !container.security_context().app_armor_profile().is_set()
            && (of_pod.is_none() || of_pod != app_armor_field(annotation.get()).as_ref())
        {
            let why = "deprecated since v1.30; use the \"appArmorProfile\" field instead";
            out.warn(annotation, why);
        }
    }
    out
}

fn add_duplicate_warnings<'a>(
    out: &mut Vec<String>,
    noun: &str,
    fields: impl Iterator<Item = Field<'a, str>>,
) {
    let mut seen = Seen::new();
    for field in fields.filter(|field| !seen.insert(field.get())) {
        out.warn(field, format!("duplicate {noun} {:?}", field.get()));
    }
}

fn add_byte_warnings(out: &mut Vec<String>, amounts: Field<'_, Map<Quantity>>) {
    for resource in [ResourceName::Memory, ResourceName::EphemeralStorage] {
        add_fractional_byte_warning(out, amounts.entry(resource.as_str()));
    }
}

/// Adds a warning for each environment variable that overrides an earlier definition without
/// referring to it.
fn add_env_warnings(out: &mut Vec<String>, env: Field<'_, List<EnvVar>>) {
    let mut seen = Seen::new();
    for variable in env
        .iter()
        .filter(|variable| !seen.insert(variable.name().get()))
    {
        let name = variable.name().get();
        let value = variable.value().get();
        let earlier = format!("$({name})");
        if variable.value_from().is_set() || value == earlier || !value.contains(&earlier) {
            let why = "which may be dropped when using apply";
            out.warn(
                variable,
                format!("hides previous definition of {name:?}, {why}"),
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use kontiki_model::apps_v1::Deployment;

    const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";

    #[test]
    fn probable_mistakes_are_named_with_their_field() {
        let env = json!([{"name": "A", "value": "1"}, {"name": "A", "value": "$(A)2"}, {"name": "A", "value": "3"}]);
        let container =
            json!({"name": "c", "env": env, "resources": {"limits": {"memory": "500m"}}});
        let rule = json!([{"topologyKey": "x"}]);
        let pod = json!({"metadata": {"name": "a.b", "annotations": {"security.alpha.kubernetes.io/sysctls": "x"}}, "spec": {
            "nodeSelector": {"beta.kubernetes.io/os": "linux", "kubernetes.io/os": "linux"},
            "containers": [container], "imagePullSecrets": [{"name": "s"}, {"name": "s"}],
            "affinity": {"podAntiAffinity": {REQUIRED: rule}}, "volumes": [{"name": "v", "rbd": {}}],
        }});
        let found = pod_warnings(Pod::of(&pod));
        let fields: Vec<&str> = found.iter().filter_map(|w| w.split(": ").next()).collect();
        assert_eq!(
            fields,
            [
                "metadata.name",
                "spec.nodeSelector[beta.kubernetes.io/os]",
                "spec.affinity.podAntiAffinity.requiredDuringSchedulingIgnoredDuringExecution[0].labelSelector",
                "metadata.annotations[security.alpha.kubernetes.io/sysctls]",
                "spec.volumes[0].rbd",
                "spec.imagePullSecrets[1].name",
                "spec.containers[0].resources.limits[memory]",
                "spec.containers[0].env[2]",
            ]
        );
    }

    #[test]
    fn templates_have_warnings_only_on_creation_and_spec_changes() {
        let deployment = |generation: i64| {
            let template = json!({"spec": {"nodeSelector": {"beta.kubernetes.io/os": "linux"}}});
            json!({"metadata": {"name": "d", "generation": generation}, "spec": {"template": template}})
        };
        let warnings_of = |old: Option<&Value>| {
            let new = deployment(2);
            template_and_name_warnings(Deployment::of(&new).spec().template(), &new, old)
        };
        let warning = "spec.template.spec.nodeSelector[beta.kubernetes.io/os]: deprecated since v1.14; use \"kubernetes.io/os\" instead";
        assert_eq!(warnings_of(None), [warning]);
        assert_eq!(warnings_of(Some(&deployment(1))), [warning]);
        assert!(warnings_of(Some(&deployment(2))).is_empty());
    }
}
