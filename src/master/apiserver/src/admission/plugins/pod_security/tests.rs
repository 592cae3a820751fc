//! Unit tests of the `PodSecurity` plugin: modes, exemptions and warnings about existing pods. No
//! I/O.

use kontiki_api::catalogue::{by_name, known};
use kontiki_api::{Resource, UserInfo};
use kontiki_json::json;
use kontiki_model::FakeObjectReader;

use super::*;
use crate::admission::testing;
use crate::engine::options::WriteOptions;

/// The outcome of a write: refusal, warnings, and audit annotations without their prefix.
type Outcome = (Option<String>, Vec<String>, Vec<String>);

const USER: &str = "mallory";

struct Cluster {
    labels: Value,
    pods: Vec<Value>,
    configuration: &'static str,
}

fn labels(modes: &[(&str, &str)]) -> Value {
    modes
        .iter()
        .map(|(mode, value)| (namespace_label_key(mode), Value::from(*value)))
        .collect()
}

fn namespace(labels: &Value) -> Value {
    json!({"metadata": {"name": "ns", "labels": labels}})
}

impl Cluster {
    fn new(modes: &[(&str, &str)]) -> Cluster {
        Cluster {
            labels: labels(modes),
            pods: Vec::new(),
            configuration: "{}",
        }
    }

    fn write(&self, resource: &'static Resource, object: Value, old: Option<&Value>) -> Outcome {
        let mut configuration: Value = serde_json::from_str(self.configuration).expect("JSON");
        configuration["apiVersion"] = "pod-security.admission.config.k8s.io/v1".into();
        configuration["kind"] = "PodSecurityConfiguration".into();
        let configuration = PodSecurityConfiguration::parse(configuration).expect("valid");
        let mut objects = vec![("", "namespaces", "", namespace(&self.labels))];
        objects.extend(self.pods.iter().map(|p| ("", "pods", "ns", p.clone())));
        let objects: FakeObjectReader = testing::fake_reader(objects);
        let (options, mut user) = (WriteOptions::default(), UserInfo::default());
        user.name = USER.into();
        let mut request = testing::create_request(resource, object, &options, &user);
        if resource.plural == "namespaces" {
            request.name = "ns";
        }
        if old.is_some() {
            request.operation = AdmissionOperation::Update;
            request.old_object = old;
        }
        let mut cx = testing::context(&objects);
        let plugin = PodSecurity {
            configuration,
            metrics: PodSecurityMetrics::new(&kontiki_base::Metrics::default()),
        };
        let refusal = testing::validate(&plugin, &request, &mut cx).err();
        let audit_annotations = cx.effects.audit_annotations.into_iter();
        let audit_annotations = audit_annotations
            .map(|(key, v)| format!("{}={v}", key.trim_start_matches(&namespace_label_key(""))));
        (refusal, cx.effects.warnings, audit_annotations.collect())
    }
}

const HOST_NETWORK: &str = "host namespaces (hostNetwork=true)";

fn pod(name: &str, on_host: bool) -> Value {
    json!({"metadata": {"name": name}, "spec": {"hostNetwork": on_host, "containers": [{"name": "c", "image": "i"}]}})
}

#[test]
fn each_mode_has_its_own_effect() {
    let bad = pod("x", true);
    let (refusal, warnings, audit_annotations) =
        Cluster::new(&[("enforce", "baseline")]).write(known::pods(), bad.clone(), None);
    let expected = format!(
        "pods \"x\" is forbidden: violates PodSecurity \"baseline:latest\": {HOST_NETWORK}"
    );
    assert_eq!(refusal, Some(expected));
    assert_eq!(
        (warnings.len(), audit_annotations),
        (0, vec!["enforce-policy=baseline:latest".to_owned()])
    );
    let violation = format!("would violate PodSecurity \"baseline:latest\": {HOST_NETWORK}");
    let warn_and_audit = Cluster::new(&[("warn", "baseline"), ("audit", "baseline")]);
    let (refusal, warnings, audit_annotations) =
        warn_and_audit.write(known::pods(), bad.clone(), None);
    assert_eq!((refusal, warnings), (None, vec![violation.clone()]));
    assert_eq!(
        audit_annotations,
        [
            "enforce-policy=privileged:latest".into(),
            format!("audit-violations={violation}")
        ]
    );
    let workload = json!({"spec": {"jobTemplate": {"spec": {"template": bad}}}});
    let jobs = by_name("batch", "v1", "cronjobs").expect("served");
    let (refusal, warnings, _) =
        Cluster::new(&[("enforce", "baseline")]).write(jobs, workload, None);
    assert_eq!(
        (refusal, warnings),
        (None, vec![violation]),
        "workloads are not refused"
    );
}

#[test]
fn updates_are_checked_only_if_they_change_images_or_containers() {
    let cluster = Cluster::new(&[("enforce", "baseline")]);
    let old = pod("x", true);
    let refusal = |new: Value| cluster.write(known::pods(), new, Some(&old)).0;
    let mut new = old.clone();
    new["metadata"]["labels"] = json!({"a": "b"});
    assert_eq!(refusal(new.clone()), None);
    new["spec"]["containers"][0]["image"] = "j".into();
    assert!(refusal(new).is_some());
    let mut new = old.clone();
    new["spec"]["ephemeralContainers"] = json!([{"name": "e", "image": "i"}]);
    assert!(refusal(new).is_some());
}

/// The level of the namespace may change on another master at the same time. Admission runs again
/// if one of its `object_dependencies` has changed.
#[test]
fn updates_that_are_checked_depend_on_the_revision_of_the_namespace() {
    let objects = testing::fake_reader(vec![("", "namespaces", "", namespace(&json!({})))]);
    let (options, user) = (WriteOptions::default(), UserInfo::default());
    let configuration = PodSecurityConfiguration::default();
    let plugin = PodSecurity {
        configuration,
        metrics: PodSecurityMetrics::new(&kontiki_base::Metrics::default()),
    };
    let old = pod("x", true);
    let preconditions = |new: Value| {
        let mut request = testing::create_request(known::pods(), new, &options, &user);
        (request.operation, request.old_object) = (AdmissionOperation::Update, Some(&old));
        let mut cx = testing::context(&objects);
        testing::validate(&plugin, &request, &mut cx).expect("allowed");
        let dependencies = cx.effects.object_dependencies.into_iter();
        dependencies.map(|o| o.name).collect::<Vec<_>>()
    };
    let mut new = old.clone();
    new["metadata"]["labels"] = json!({"a": "b"});
    assert!(preconditions(new.clone()).is_empty());
    new["spec"]["containers"][0]["image"] = "j".into();
    assert_eq!(preconditions(new), ["ns"]);
}

#[test]
fn exempt_pods_are_not_checked() {
    for (configuration, note) in [
        (
            r#"{"exemptions": {"usernames": ["mallory"]}}"#,
            "exempt=user",
        ),
        (
            r#"{"exemptions": {"namespaces": ["ns"]}}"#,
            "exempt=namespace",
        ),
        (
            r#"{"exemptions": {"runtimeClasses": ["vm"]}}"#,
            "exempt=runtimeClass",
        ),
    ] {
        let mut cluster = Cluster::new(&[("enforce", "restricted")]);
        let mut bad = pod("x", true);
        bad["spec"]["runtimeClassName"] = "vm".into();
        assert!(cluster.write(known::pods(), bad.clone(), None).0.is_some());
        cluster.configuration = configuration;
        assert_eq!(
            cluster.write(known::pods(), bad, None),
            (None, vec![], vec![note.to_owned()])
        );
    }
    let mut cluster = Cluster::new(&[]);
    cluster.configuration =
        r#"{"defaults": {"enforce": "baseline"}, "exemptions": {"namespaces": ["ns"]}}"#;
    let strict = namespace(&labels(&[("enforce", "restricted")]));
    let (_, warnings, _) = cluster.write(known::namespaces(), strict, None);
    assert_eq!(
        warnings,
        [
            "namespace \"ns\" is exempt from Pod Security, and the policy (enforce=restricted:latest) will be ignored"
        ]
    );
}

#[test]
fn a_stricter_level_warns_of_the_pods_that_violate_it() {
    let mut cluster = Cluster::new(&[]);
    let owned = |name: &str| {
        let mut pod = pod(name, true);
        pod["metadata"]["ownerReferences"] = json!([{"uid": "1", "controller": true}]);
        pod
    };
    cluster.pods = vec![owned("b"), owned("a"), pod("fine", false), owned("c")];
    let old = namespace(&json!({}));
    let relabel = |modes: &[(&str, &str)]| {
        cluster.write(known::namespaces(), namespace(&labels(modes)), Some(&old))
    };
    let (refusal, warnings, _) = relabel(&[("enforce", "baseline"), ("enforce-version", "v1.30")]);
    assert_eq!(refusal, None);
    assert_eq!(
        warnings,
        [
            "existing pods in namespace \"ns\" violate the new PodSecurity enforce level \"baseline:v1.30\"",
            "a (and 2 other pods): host namespaces",
        ]
    );
    assert_eq!(relabel(&[("warn", "restricted")]), (None, vec![], vec![]));
    let refusal = relabel(&[("enforce", "strict")]).0.expect("refused");
    assert!(
        refusal.starts_with("Namespace \"ns\" is invalid: metadata.labels["),
        "{refusal}"
    );
}

#[test]
fn the_number_of_checked_pods_is_limited() {
    let pods = (0..3002).map(|i| ("", "pods", "ns", pod(&format!("p{i}"), false)));
    let objects = testing::fake_reader(pods.collect());
    let enforce = LevelVersion {
        level: PodSecurityLevel::Baseline,
        version: PodSecurityVersion::Latest,
    };
    // On a busy machine the plugin's own deadline would end the check first.
    let deadline = Instant::now() + Duration::from_secs(300);
    assert_eq!(
        existing_pods::warnings(
            &objects,
            kontiki_api::KubernetesVersion::newest(),
            "ns",
            enforce,
            &|_| false,
            deadline
        ),
        ["new PodSecurity enforce level only checked against the first 3000 of 3002 existing pods"]
    );
}
