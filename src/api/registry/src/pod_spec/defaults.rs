//! Defaults of pod specs (upstream's `SetDefaults_PodSpec`, `SetDefaults_Container`,
//! `SetDefaults_Volume` and others).

use kontiki_api::names::dns1123_label_errors;
use kontiki_json::{Value, json};
use kontiki_model::core_v1::{
    AzureDataDiskCachingMode, AzureDataDiskKind, Container, ContainerStatus, DNSPolicy,
    EnvVarSource, HTTPGetAction, HostPathType, PodSpec, PodStatus, PodTemplateSpec, Probe,
    Protocol, PullPolicy, ResourceRequirements, RestartPolicy, TerminationMessagePolicy, URIScheme,
    Volume, VolumeSource,
};
use kontiki_model::resource_list::{ResourceField, containers_total};
use kontiki_model::{Field, FieldMut, Json, Map, Quantity};

use super::resources::{is_cpu_or_memory, is_huge_pages, is_pod_level_resource, round_to_millis};
use crate::validation::pvc_spec::default_claim_spec;

/// The default mode of projected files.
const FILE_MODE: i64 = 0o644;
/// The default lifetime of projected service account tokens.
const TOKEN_SECONDS: i64 = 3600;
/// The default of `terminationGracePeriodSeconds`.
pub(crate) const GRACE_SECONDS: i64 = 30;
const IMAGE_NAME_BYTES_MAX: usize = 255;
/// Upstream removes these, because old kubelets took init containers from them.
const INIT_CONTAINER_ANNOTATIONS: [&str; 4] = [
    "pod.beta.kubernetes.io/init-containers",
    "pod.alpha.kubernetes.io/init-containers",
    "pod.beta.kubernetes.io/init-container-statuses",
    "pod.alpha.kubernetes.io/init-container-statuses",
];

/// Sets the defaults that pods and pod templates get.
pub(crate) fn default_pod_template(template: FieldMut<'_, PodTemplateSpec>) {
    let mut template = template.ensure();
    let mut metadata = template.metadata().ensure();
    for key in INIT_CONTAINER_ANNOTATIONS {
        if metadata.annotations().remove_key(key).is_some()
            && metadata.read().annotations().is_empty()
        {
            metadata.annotations().remove();
        }
    }
    if !template.read().spec().is_set() {
        template.spec().containers().set_json(Value::Null);
    }
    default_pod_spec(template.spec().ensure());
}

pub(crate) fn default_pod_spec(mut spec: FieldMut<'_, PodSpec>) {
    spec.dns_policy().default_zero_to(DNSPolicy::ClusterFirst);
    spec.restart_policy().default_zero_to(RestartPolicy::Always);
    spec.scheduler_name().default_zero_to("default-scheduler");
    spec.termination_grace_period_seconds()
        .default_to(GRACE_SECONDS);
    spec.security_context().default_to_json(json!({}));
    // The deprecated `serviceAccount` equals `serviceAccountName`, which wins.
    let names = [
        spec.read().service_account_name(),
        spec.read().service_account(),
    ];
    if names[0].get() != names[1].get() {
        let name = names[usize::from(names[0].is_empty())].get().to_owned();
        spec.service_account_name().set(&name);
        spec.service_account().set(&name);
    }
    spec.change_all_containers(default_container);
    spec.volumes().items().for_each(default_volume);
    round_to_millis(spec.overhead());
    round_resources(spec.resources());
}

/// Changes the statuses of the regular containers, the init containers and the ephemeral ones.
fn change_container_statuses(
    status: &mut FieldMut<'_, PodStatus>,
    change: fn(FieldMut<'_, ContainerStatus>),
) {
    status.container_statuses().items().for_each(change);
    status.init_container_statuses().items().for_each(change);
    status
        .ephemeral_container_statuses()
        .items()
        .for_each(change);
}

pub(crate) fn round_status(mut status: FieldMut<'_, PodStatus>) {
    change_container_statuses(&mut status, |mut container| {
        round_to_millis(container.allocated_resources());
        round_resources(container.resources());
    });
    round_to_millis(status.allocated_resources());
    round_resources(status.resources());
}

fn round_resources(mut resources: FieldMut<'_, ResourceRequirements>) {
    round_to_millis(resources.limits());
    round_to_millis(resources.requests());
}

/// Sets the defaults that only pods get.
pub(crate) fn default_pod_only_fields(mut spec: FieldMut<'_, PodSpec>) {
    let is_host_network = spec.read().host_network().get();
    spec.change_lasting_containers(|mut container| {
        default_requests_to_limits(container.resources(), |_| true);
        for mut port in container.ports().items().filter(|_| is_host_network) {
            let number = port.read().container_port().get();
            if number != 0 {
                port.host_port().default_zero_to(number);
            }
        }
    });
    spec.enable_service_links().default_to(true);
}

fn default_requests_to_limits(
    mut resources: FieldMut<'_, ResourceRequirements>,
    applies: fn(&str) -> bool,
) {
    let requests = resources.read().requests();
    let limits = resources.read().limits().iter();
    let missing = limits.filter(|(name, _)| applies(name) && !requests.entry(name).is_set());
    let missing =
        Vec::from_iter(missing.map(|(name, limit)| (name.to_owned(), limit.json().cloned())));
    for (name, limit) in missing {
        resources.requests().insert(&name, limit);
    }
}

/// Pod-level requests default to the sum of the containers' requests, or else to the pod-level
/// limits. Huge pages default to the sum of the containers' limits. With `is_fixed` (the gate
/// `PodLevelResourcesFixDefaulting`) that needs no pod-level limit, and a limit that all containers
/// have defaults to their sum, or to the request if that is higher.
pub(crate) fn default_pod_level_resources(spec: &mut FieldMut<'_, PodSpec>, is_fixed: bool) {
    let add = |mut amounts: FieldMut<'_, Map<Quantity>>, name: &str, total: Quantity| {
        if !amounts.read().entry(name).is_set() {
            amounts.insert(name, total.to_string());
        }
    };
    let resources = spec.read().resources();
    if resources.limits().is_empty() && resources.requests().is_empty() {
        return;
    }
    for (name, total) in containers_total(spec.read(), ResourceField::Limits) {
        if is_huge_pages(&name) && !spec.read().resources().requests().entry(&name).is_set() {
            add(spec.resources().limits(), &name, total);
        }
    }
    if !is_fixed && spec.read().resources().limits().is_empty() {
        return;
    }
    for (name, total) in containers_total(spec.read(), ResourceField::Requests) {
        if is_cpu_or_memory(&name) {
            add(spec.resources().requests(), &name, total);
        }
    }
    default_requests_to_limits(spec.resources(), is_pod_level_resource);
    if !is_fixed {
        return;
    }
    for (name, total) in containers_total(spec.read(), ResourceField::Limits) {
        let request = spec.read().resources().requests().entry(&name).opt();
        let is_limited = |c: Field<'_, Container>| c.resources().limits().entry(&name).is_set();
        if let Some(request) = request
            && is_pod_level_resource(&name)
            && spec.read().lasting_containers().all(is_limited)
        {
            add(spec.resources().limits(), &name, total.max(request));
        }
    }
}

fn default_container(mut container: FieldMut<'_, Container>) {
    container.resources().default_to_json(json!({}));
    round_resources(container.resources());
    container
        .termination_message_path()
        .default_zero_to("/dev/termination-log");
    container
        .termination_message_policy()
        .default_zero_to(TerminationMessagePolicy::File);
    if container.read().image_pull_policy().is_empty() {
        let policy = default_pull_policy(container.read().image().get());
        container.image_pull_policy().set(policy);
    }
    for mut port in container.ports().items() {
        port.protocol().default_zero_to(Protocol::TCP);
    }
    for mut variable in container.env().items() {
        default_references(variable.value_from());
    }
    default_probe(container.liveness_probe());
    default_probe(container.readiness_probe());
    default_probe(container.startup_probe());
    default_http_get(container.lifecycle().post_start().http_get());
    default_http_get(container.lifecycle().pre_stop().http_get());
}

/// `Always` for well-formed images without a tag or with `latest`, `IfNotPresent` for all others.
fn default_pull_policy(image: &str) -> PullPolicy {
    let (tagged, digest) = image
        .split_once('@')
        .map_or((image, None), |(t, d)| (t, Some(d)));
    let (name, is_latest) = match tagged
        .rsplit_once(':')
        .filter(|(_, tag)| !tag.contains('/'))
    {
        Some((name, tag)) => (name, tag == "latest"),
        None => (tagged, digest.is_none()),
    };
    let is_image_id = image.len() == 64 && image.bytes().all(|c| c.is_ascii_hexdigit());
    match is_latest && is_image_name(name) && !is_image_id {
        true => PullPolicy::Always,
        false => PullPolicy::IfNotPresent,
    }
}

/// Whether this is a repository, with or without a registry.
fn is_image_name(name: &str) -> bool {
    let is_alphanumeric = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let is_separator = |s: &str| matches!(s, "." | "_" | "__") || s.bytes().all(|c| c == b'-');
    let is_component = |part: &str| {
        part.starts_with(is_alphanumeric)
            && part.ends_with(is_alphanumeric)
            && part.split(is_alphanumeric).all(is_separator)
    };
    let is_registry = |host: &str| {
        let (host, port) = host.rsplit_once(':').unwrap_or((host, "0"));
        let is_label = |label: &str| dns1123_label_errors(&label.to_ascii_lowercase()).is_empty();
        port.parse::<u64>().is_ok() && (host.starts_with('[') || host.split('.').all(is_label))
    };
    let path = name
        .split_once('/')
        .filter(|(host, _)| is_registry(host))
        .map_or(name, |(_, path)| path);
    // A name of one component is short for one in `library/`.
    let implied = if name.contains('/') { "" } else { "library/" };
    implied.len() + path.len() <= IMAGE_NAME_BYTES_MAX && path.split('/').all(is_component)
}

/// Sets the defaults of the source of a variable, or of a file of the downward API.
fn default_references(mut source: FieldMut<'_, EnvVarSource>) {
    if let Some(mut reference) = source.field_ref().present() {
        reference.api_version().default_zero_to("v1");
    }
    if let Some(mut reference) = source.resource_field_ref().present() {
        reference.divisor().default_to_json("0");
    }
    if let Some(mut reference) = source.file_key_ref().present() {
        reference.optional().default_to(false);
    }
}

fn default_probe(probe: FieldMut<'_, Probe>) {
    let Some(mut probe) = probe.present() else {
        return;
    };
    probe.timeout_seconds().default_zero_to(1);
    probe.period_seconds().default_zero_to(10);
    probe.success_threshold().default_zero_to(1);
    probe.failure_threshold().default_zero_to(3);
    default_http_get(probe.http_get());
}

fn default_http_get(get: FieldMut<'_, HTTPGetAction>) {
    if let Some(mut get) = get.present() {
        get.path().default_zero_to("/");
        get.scheme().default_zero_to(URIScheme::HTTP);
    }
}

fn default_volume(mut volume: FieldMut<'_, Volume>) {
    let fields = volume.read().cast::<Map<Json>>();
    if fields.iter().filter(|(_, field)| field.is_set()).count()
        == usize::from(volume.read().name().is_set())
    {
        volume.empty_dir().set_json(json!({}));
    }
    if volume.read().empty_dir().medium().opt() == Some("") {
        volume.empty_dir().medium().remove();
    }
    if let Some(mut source) = volume.secret().present() {
        source.default_mode().default_to(FILE_MODE);
    }
    if let Some(mut source) = volume.config_map().present() {
        source.default_mode().default_to(FILE_MODE);
    }
    if let Some(mut source) = volume.downward_api().present() {
        source.default_mode().default_to(FILE_MODE);
        source
            .items()
            .items()
            .for_each(|mut file| default_references(file.cast()));
    }
    if let Some(mut projected) = volume.projected().present() {
        projected.default_mode().default_to(FILE_MODE);
        for mut source in projected.sources().items() {
            if let Some(mut token) = source.service_account_token().present() {
                token.expiration_seconds().default_to(TOKEN_SECONDS);
            }
            for mut file in source.downward_api().items().items() {
                default_references(file.cast());
            }
        }
    }
    if let Some(mut image) = volume.image().present() {
        let policy = default_pull_policy(image.read().reference().get());
        image.pull_policy().default_zero_to(policy);
    }
    if let Some(mut claim) = volume.ephemeral().volume_claim_template().present() {
        claim.metadata().ensure();
        default_claim_spec(claim.spec());
    }
    default_volume_source(volume.volume_source());
}

/// Sets the defaults of the sources that pods and PersistentVolumes have in common.
pub(crate) fn default_volume_source(mut volume: FieldMut<'_, VolumeSource>) {
    if let Some(mut source) = volume.host_path().present() {
        source.type_().default_to(HostPathType::Empty);
    }
    if let Some(mut source) = volume.iscsi().present() {
        source.iscsi_interface().default_zero_to("default");
    }
    if let Some(mut source) = volume.rbd().present() {
        source.pool().default_zero_to("rbd");
        source.user().default_zero_to("admin");
        source.keyring().default_zero_to("/etc/ceph/keyring");
    }
    if let Some(mut source) = volume.azure_disk().present() {
        source
            .caching_mode()
            .default_to(AzureDataDiskCachingMode::ReadWrite);
        source.kind().default_to(AzureDataDiskKind::Shared);
        source.fs_type().default_to("ext4");
        source.read_only().default_to(false);
    }
    if let Some(mut source) = volume.scale_io().present() {
        source.storage_mode().default_zero_to("ThinProvisioned");
        source.fs_type().default_zero_to("xfs");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kontiki_model::Enum;
    use kontiki_model::core_v1::PodTemplate;

    #[test]
    fn images_without_a_fixed_tag_are_always_pulled() {
        for (image, policy) in [
            ("nginx", "Always"),
            (&"a".repeat(247), "Always"),
            (&"a".repeat(248), "IfNotPresent"),
            (&"a".repeat(64), "IfNotPresent"),
            (&"g".repeat(64), "Always"),
            ("", "IfNotPresent"),
            ("Nginx", "IfNotPresent"),
            ("a..b/c", "IfNotPresent"),
            ("nginx:latest", "Always"),
            ("nginx:1", "IfNotPresent"),
            ("host:5000/nginx", "Always"),
            ("host:5000/nginx:1.2", "IfNotPresent"),
            ("nginx@sha256:0123", "IfNotPresent"),
            ("nginx:latest@sha256:0123", "Always"),
        ] {
            assert_eq!(default_pull_policy(image).as_str(), policy, "{image}");
        }
    }

    #[test]
    fn defaults_are_idempotent() {
        let mut spec = json!({
            "containers": [{"name": "c", "image": "i:1", "ports": [{"containerPort": 80}],
                "env": [{"name": "A", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}},
                    {"name": "B", "valueFrom": {"resourceFieldRef": {"resource": "limits.cpu"}}}],
                "livenessProbe": {"httpGet": {"port": 1}}, "resources": {"limits": {"cpu": "1"}, "requests": {}}}],
            "volumes": [{"name": "a"}, {"name": "b", "hostPath": {"path": "/"}}, {"name": "c", "projected":
                {"sources": [{"serviceAccountToken": {"path": "t"}}]}}],
            "hostNetwork": true, "serviceAccount": "sa",
        });
        default_pod_spec(PodSpec::of_mut(&mut spec));
        default_pod_only_fields(PodSpec::of_mut(&mut spec));
        let once = spec.clone();
        default_pod_spec(PodSpec::of_mut(&mut spec));
        default_pod_only_fields(PodSpec::of_mut(&mut spec));
        assert_eq!(spec, once);
        let c = &spec["containers"][0];
        assert_eq!(
            c["ports"][0],
            json!({"containerPort": 80, "hostPort": 80, "protocol": "TCP"})
        );
        assert_eq!(c["resources"]["requests"]["cpu"], "1");
        assert_eq!(c["env"][0]["valueFrom"]["fieldRef"]["apiVersion"], "v1");
        assert_eq!(c["env"][1]["valueFrom"]["resourceFieldRef"]["divisor"], "0");
        assert_eq!(
            c["livenessProbe"]["httpGet"],
            json!({"port": 1, "path": "/", "scheme": "HTTP"})
        );
        assert_eq!(spec["volumes"][0], json!({"name": "a", "emptyDir": {}}));
        assert_eq!(spec["volumes"][1]["hostPath"]["type"], "");
        assert_eq!(
            spec["volumes"][2]["projected"]["sources"][0]["serviceAccountToken"]["expirationSeconds"],
            3600
        );
        assert_eq!(spec["serviceAccountName"], "sa");
    }

    #[test]
    fn pod_level_requests_default_to_containers_or_limits() {
        let c = json!({"name": "c", "resources": {"requests": {"cpu": "250m"}}});
        let limits = json!({"cpu": "1", "memory": "1Gi"});
        let mut spec = json!({"resources": {"limits": limits}, "containers": [c, c]});
        default_pod_level_resources(&mut PodSpec::of_mut(&mut spec), false);
        let requests = json!({"cpu": "500m", "memory": "1Gi"});
        assert_eq!(spec["resources"]["requests"], requests);
    }

    #[test]
    fn missing_templates_get_defaults() {
        let mut spec = json!({});
        default_pod_template(PodTemplate::of_mut(&mut spec).template());
        assert_eq!(spec["template"]["spec"]["restartPolicy"], "Always");
    }
}
