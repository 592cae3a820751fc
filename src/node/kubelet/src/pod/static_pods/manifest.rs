//! Decodes the manifest of a static pod: the kubelet sets its defaults and validates it, as the API
//! server does with other pods.

use std::path::Path;
use std::sync::Arc;

use jiff::Timestamp;
use kontiki_api::object::{self, text};
use kontiki_api::{KubernetesVersion, ObjectReader, PodReferences, UserInfo, model, names};
use kontiki_json::Value;
use kontiki_model::core_v1;
use kontiki_model::meta_v1;
use kontiki_model::metadata;
use kontiki_model::pod_references::needed_resource;
use kontiki_registry::Context;
use kontiki_schema::{ExpectedKind, Schemas, Strictness, yaml};
use sha2::{Digest, Sha256};

use crate::pod::view::Pod;

/// The source of a pod: `file`, or `api` for pods from the API server.
const SOURCE_ANNOTATION: &str = "kubernetes.io/config.source";
/// When the kubelet first read the manifest.
const SEEN_ANNOTATION: &str = "kubernetes.io/config.seen";
/// The uid of the static pod, which changes with its manifest.
const HASH_ANNOTATION: &str = "kubernetes.io/config.hash";
const KIND: ExpectedKind<'_> = ExpectedKind {
    group: "",
    version: "v1",
    kind: "Pod",
};
/// The number of bytes of the manifest's hash that form the pod's UID.
const UID_BYTES: usize = 16;

/// A pod from a manifest.
#[derive(Debug)]
pub(crate) struct StaticPod {
    /// The pod as the API server would store it.
    pub(crate) object: Value,
    /// The pod in the typed form that the pod workers read.
    pub(crate) pod: Arc<Pod>,
    /// Warnings about manifest fields that the kubelet ignores.
    pub(super) warnings: Vec<String>,
}

impl StaticPod {
    pub(crate) fn uid(&self) -> &str {
        &self.pod.metadata.uid
    }
}

/// Where a manifest comes from.
#[derive(Clone, Copy, Debug)]
pub(super) struct ManifestSource<'a> {
    pub(super) node_name: &'a str,
    pub(super) path: &'a Path,
    pub(super) now: Timestamp,
}

/// The reason why a manifest does not define a runnable pod, with upstream's messages.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ManifestError {
    /// The manifest cannot be parsed as a pod.
    #[error("couldn't parse as pod({0}), please check config file")]
    Parse(String),
    /// A field is missing or wrong.
    #[error("invalid pod: {0}")]
    Invalid(String),
    /// The pod refers to an API object, although static pods have to run without an API server.
    #[error("static pods may not reference {0}")]
    Reference(String),
}

/// A cluster without objects, for validation: static pods refer to none.
struct NoObjects;

impl ObjectReader for NoObjects {
    fn get(&self, _: &str, _: &str, _: &str, _: &str) -> Option<Value> {
        None
    }

    fn for_each(&self, _: &str, _: &str, _: &mut dyn FnMut(&Value)) {}

    fn any_pod_on_node(&self, _: &str, _: &mut dyn FnMut(&PodReferences<'_>) -> bool) -> bool {
        false
    }
}

/// Decodes a manifest in JSON or YAML.
pub(super) fn decode(
    manifest: &[u8],
    source: ManifestSource<'_>,
) -> Result<StaticPod, ManifestError> {
    let parse = |e: &dyn std::fmt::Display| ManifestError::Parse(e.to_string());
    let (value, duplicate_key_messages) = yaml::parse_strict(manifest).map_err(|e| parse(&e))?;
    if text(&value, &["kind"]).is_empty() {
        return Err(parse(&"Object 'Kind' is missing"));
    }
    let uid = uid(&value, source);
    let schema = Schemas::builtin().get(KIND.group, KIND.version, KIND.kind);
    let schema = schema.expect("pods have a schema");
    let decoded = kontiki_schema::decode_value(
        value,
        &duplicate_key_messages,
        manifest,
        schema,
        KIND,
        Strictness::Warn,
    )
    .map_err(|e| parse(&e))?;
    let mut pod = decoded.value;
    kontiki_schema::drop_disabled_fields(schema, &mut pod, &Value::Null);
    if object::name(&pod).is_empty() {
        return Err(ManifestError::Invalid("name is needed for the pod".into()));
    }
    set_static_pod_fields(&mut pod, &uid, source);
    kontiki_schema::default(schema, &mut pod);
    complete_and_validate(&mut pod, source)?;
    let view = Pod {
        is_static: true,
        ..kontiki_json::from_value(pod.clone()).map_err(|e| parse(&e))?
    };
    Ok(StaticPod {
        object: pod,
        pod: Arc::new(view),
        warnings: decoded.warnings,
    })
}

/// Derives the pod's UID. It ignores whitespace and comments in the manifest, and differs between
/// nodes and files.
fn uid(manifest: &Value, source: ManifestSource<'_>) -> String {
    let mut hash = Sha256::new();
    hash.update(manifest.to_string());
    hash.update(format!("host:{}", source.node_name));
    hash.update(format!("file:{}", source.path.display()));
    hex::encode(hash.finalize())[..2 * UID_BYTES].to_owned()
}

/// Sets name, uid, annotations and node, and tolerates the taints that would evict the pod.
fn set_static_pod_fields(pod: &mut Value, uid: &str, source: ManifestSource<'_>) {
    let node = source.node_name;
    let namespace = match object::namespace(pod) {
        "" => "default",
        namespace => namespace,
    };
    let name = format!("{}-{}", object::name(pod), node.to_lowercase());
    let mut fixed = model!(meta_v1::ObjectMeta, {"name": name, "namespace": namespace, "uid": uid});
    let mut new = meta_v1::ObjectMeta::of_mut(&mut fixed);
    new.labels().copy_from(metadata(pod).labels());
    new.annotations().copy_from(metadata(pod).annotations());
    new.annotations().insert(SOURCE_ANNOTATION, "file");
    new.annotations()
        .insert(SEEN_ANNOTATION, source.now.to_string());
    new.annotations().insert(HASH_ANNOTATION, uid);
    let mut pod = core_v1::Pod::of_mut(pod);
    pod.metadata().set_json(fixed);
    pod.spec().node_name().set(node);
    let no_execute = model!(core_v1::Toleration, {"operator": "Exists", "effect": "NoExecute"});
    if !pod
        .read()
        .spec()
        .tolerations()
        .items()
        .contains(&no_execute)
    {
        pod.spec().tolerations().push_json(no_execute);
    }
}

fn complete_and_validate(pod: &mut Value, source: ManifestSource<'_>) -> Result<(), ManifestError> {
    let strategy = kontiki_registry::strategy("", "pods");
    strategy.default(pod);
    let namespace = object::namespace(pod).to_owned();
    let (user, now) = (UserInfo::default(), object::time_text(source.now));
    let cx = Context {
        version: KubernetesVersion::newest(),
        namespace: &namespace,
        user: &user,
        subresource: "",
        now: &now,
        dry_run: false,
        objects: &NoObjects,
        warnings: &(),
    };
    // The defaults of pod-level resources and the QoS class must not change with an upgrade of the
    // kubelet: the pod keeps running in the cgroup of its class.
    let version = KubernetesVersion::OLDEST;
    strategy.prepare_for_create(&Context { version, ..cx }, pod);
    let field_errors = |field: &str, errors: Vec<String>| {
        let field = field.to_owned();
        errors.into_iter().map(move |e| format!("{field}: {e}"))
    };
    // The name and the namespace become parts of paths on this node.
    let name = strategy.validate_name(object::name(pod), false);
    let mut errors: Vec<String> = field_errors("metadata.name", name).collect();
    errors.extend(field_errors(
        "metadata.namespace",
        names::dns1123_label_errors(&namespace),
    ));
    errors.extend(strategy.validate(&cx, pod).iter().map(ToString::to_string));
    if !errors.is_empty() {
        return Err(ManifestError::Invalid(errors.join(", ")));
    }
    match needed_resource(pod) {
        Some(resource) => Err(ManifestError::Reference(resource)),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WEB: &str = "
apiVersion: v1
kind: Pod
metadata: {name: web, uid: ../../etc, labels: {app: web}}
spec:
  containers: [{name: c, image: example/i}]
";

    fn read(manifest: &str) -> Result<StaticPod, ManifestError> {
        let source = ManifestSource {
            node_name: "node1",
            path: Path::new("/m/web.yaml"),
            now: Timestamp::UNIX_EPOCH,
        };
        decode(manifest.as_bytes(), source)
    }

    #[test]
    fn a_manifest_becomes_a_pod_of_this_node() {
        let web = read(WEB).expect("valid");
        let metadata = &web.pod.metadata;
        assert_eq!(metadata.key(), "default/web-node1");
        assert_eq!(metadata.uid.len(), 2 * UID_BYTES);
        assert_eq!(metadata.annotations[SOURCE_ANNOTATION], "file");
        assert_eq!(metadata.annotations[HASH_ANNOTATION], metadata.uid);
        assert!(web.pod.is_critical());
        assert_eq!(web.object["spec"]["nodeName"], "node1");
        assert_eq!(web.object["spec"]["restartPolicy"], "Always");
        let tolerated = &web.object["spec"]["tolerations"][0];
        assert_eq!(tolerated["effect"], "NoExecute");
    }

    #[test]
    fn the_uid_depends_on_the_pod_but_not_on_comments() {
        let uid = |manifest: &str| read(manifest).expect("valid").uid().to_owned();
        let commented = format!("# the web server\n{WEB}");
        assert_eq!(uid(WEB), uid(&commented));
        assert_ne!(uid(WEB), uid(&WEB.replace("example/i", "example/j")));
    }

    #[test]
    fn manifests_that_cannot_run_without_an_api_server_are_refused() {
        let error = |manifest: &str| read(manifest).expect_err("refused").to_string();
        let with = |field: &str| format!("{WEB}  {field}\n");
        for (manifest, expected) in [
            ("a: [".into(), "couldn't parse as pod("),
            ("a: b".into(), "Object 'Kind' is missing"),
            ("{apiVersion: v1, kind: Service}".into(), "Service"),
            ("{apiVersion: v1, kind: Pod}".into(), "name is needed"),
            (WEB.replace("web,", "../web,"), "metadata.name"),
            (
                WEB.replace("web,", "web, namespace: ../x,"),
                "metadata.namespace",
            ),
            (WEB.replace("name: c,", ""), "spec.containers[0].name"),
            (
                with("serviceAccountName: robot"),
                "may not reference serviceaccounts",
            ),
            (
                with("volumes: [{name: v, secret: {secretName: s}}]"),
                "may not reference secrets",
            ),
        ] {
            let e = error(&manifest);
            assert!(e.contains(expected), "{expected}: {e}");
        }
    }

    #[test]
    fn the_qos_class_is_the_one_that_the_previous_release_gave() {
        let container = "{name: c, image: i, resources: {limits: {cpu: 1, memory: 1Gi}}}";
        for (resources, class) in [("{}", "BestEffort"), ("{requests: {cpu: 1}}", "Burstable")] {
            let spec = format!("{{resources: {resources}, containers: [{container}]}}");
            let manifest =
                format!("{{apiVersion: v1, kind: Pod, metadata: {{name: a}}, spec: {spec}}}");
            let pod = read(&manifest).expect("a valid manifest").pod;
            assert_eq!(pod.status.qos_class.as_str(), class);
        }
    }
}
