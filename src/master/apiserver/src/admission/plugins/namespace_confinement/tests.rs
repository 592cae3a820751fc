use futures::FutureExt;
use kontiki_api::UserInfo;
use kontiki_api::catalogue::by_name;
use kontiki_auth::authorizer::rbac::{self, PolicyResource, RbacAuthorizer};
use kontiki_json::json;

use super::*;
use crate::admission::testing;
use crate::engine::options::WriteOptions;

/// A cluster with the namespace `ns`, and a user whose permissions are limited to it.
#[derive(Default)]
struct Cluster {
    label: Option<&'static str>,
    user: UserInfo,
    is_cluster_wide: bool,
    pod: Option<Value>,
    /// The kind of the subject and the rule of each RoleBinding.
    bindings: Vec<(&'static str, Value)>,
}

impl Cluster {
    /// `target` is `GROUP/PLURAL/SUBRESOURCE`.
    fn allows(&self, target: &str, new: Value, old: Option<&Value>) -> bool {
        let [group, plural, subresource] =
            [0, 1, 2].map(|i| target.split('/').nth(i).unwrap_or(""));
        let labels = json!({ENFORCE_LABEL: self.label});
        let namespace = json!({"metadata": {"name": "ns", "labels": labels}});
        let mut objects = vec![("", "namespaces", "", namespace)];
        objects.extend(self.pod.clone().map(|pod| ("", "pods", "ns", pod)));
        let rbac = RbacAuthorizer::default();
        for (index, (kind, rule)) in self.bindings.iter().enumerate() {
            let metadata = json!({"name": index.to_string(), "namespace": "ns"});
            let roles = PolicyResource::parse(rbac::GROUP, "roles").expect("a resource");
            rbac.insert(roles, &json!({"metadata": metadata, "rules": [rule]}));
            let binding = json!({"metadata": metadata, "subjects": [{"kind": kind, "name": "s"}],
                "roleRef": {"kind": "Role", "name": index.to_string()}});
            objects.push((rbac::GROUP, "rolebindings", "ns", binding));
        }
        let (objects, options) = (testing::fake_reader(objects), WriteOptions::default());
        let resource = by_name(group, "v1", plural).expect("served");
        let mut request = testing::create_request(resource, new, &options, &self.user);
        (request.subresource, request.old_object) = (subresource, old);
        request.operation = match (subresource, old) {
            (_, Some(_)) => AdmissionOperation::Update,
            ("", None) => AdmissionOperation::Create,
            _ => AdmissionOperation::Connect,
        };
        let is_cluster_wide = self.is_cluster_wide;
        let is_authorized = move |a: &Attributes<'_>| is_cluster_wide || a.namespace == "ns";
        let mut cx = AdmissionContext {
            rbac: &rbac,
            is_authorized: &is_authorized,
            ..testing::context(&objects)
        };
        let plugin = NamespaceConfinement(PodSecurityConfiguration::default());
        !plugin.handles(&request)
            || (plugin.admit(&mut request, &mut cx).now_or_never())
                .expect("the plugin does not wait")
                .is_ok()
    }
}

/// Its container `c` mounts the host, and `plain` does not.
fn host_pod() -> Value {
    testing::pod(json!({
        "volumes": [{"name": "host", "hostPath": {"path": "/"}}],
        "containers": [
            {"name": "c", "image": "a", "volumeMounts": [{"name": "host", "mountPath": "/host"}]},
            {"name": "plain", "image": "a"},
        ],
    }))
}

fn workload(template: &Value) -> Value {
    json!({"spec": {"template": template}})
}

#[test]
fn no_kind_of_workload_leads_to_the_node_unless_an_administrator_allows_it() {
    let creations = |pod: Value| {
        let mut all = vec![
            ("/pods", pod.clone()),
            (
                "batch/cronjobs",
                json!({"spec": {"jobTemplate": workload(&pod)}}),
            ),
            ("apps/controllerrevisions", json!({"data": workload(&pod)})),
        ];
        let kinds = "/replicationcontrollers apps/deployments apps/replicasets apps/statefulsets apps/daemonsets batch/jobs";
        all.extend(kinds.split(' ').map(|kind| (kind, workload(&pod))));
        all
    };
    let administrator = Cluster {
        is_cluster_wide: true,
        ..Cluster::default()
    };
    let labelled = Cluster {
        label: Some("privileged"),
        ..Cluster::default()
    };
    let critical = testing::pod(json!({"priorityClassName": "system-node-critical"}));
    for (target, object) in creations(critical.clone()) {
        let baseline = Cluster {
            label: Some("baseline"),
            ..Cluster::default()
        };
        assert!(!baseline.allows(target, object.clone(), None), "{target}");
        assert!(baseline.allows(target, object.clone(), Some(&object)));
    }
    for (target, object) in [host_pod(), critical].into_iter().flat_map(creations) {
        assert!(
            !Cluster::default().allows(target, object.clone(), None),
            "{target}"
        );
        assert!(
            administrator.allows(target, object.clone(), None),
            "{target}"
        );
        assert!(labelled.allows(target, object, None), "{target}");
    }
    for (target, object) in creations(testing::pod(json!({}))) {
        assert!(Cluster::default().allows(target, object, None), "{target}");
    }
    let label = json!({"metadata": {"labels": {ENFORCE_LABEL: "privileged"}}});
    for target in ["/namespaces", "/namespaces/status"] {
        assert!(!Cluster::default().allows(target, label.clone(), Some(&json!({}))));
        assert!(administrator.allows(target, label.clone(), Some(&json!({}))));
        assert!(labelled.allows(target, label.clone(), Some(&label)));
    }
}

#[test]
fn an_existing_workload_with_access_to_the_node_can_be_scaled_and_restarted_but_not_changed() {
    let old = workload(&host_pod());
    let allows = |change: fn(&mut Value)| {
        let mut new = old.clone();
        change(&mut new["spec"]);
        Cluster::default().allows("apps/deployments", new, Some(&old))
    };
    assert!(allows(|spec| spec["replicas"] = 3.into()));
    assert!(allows(
        |spec| spec["template"]["metadata"]["annotations"] = json!({"restartedAt": "now"})
    ));
    assert!(allows(|spec| spec["template"] = testing::pod(json!({}))));
    assert!(!allows(
        |spec| spec["template"]["spec"]["containers"][0]["image"] = "b".into()
    ));
    assert!(!allows(|spec| {
        let key = "container.apparmor.security.beta.kubernetes.io/c";
        spec["template"]["metadata"]["annotations"] = json!({key: "unconfined"});
    }));
}

#[test]
fn only_containers_without_access_to_the_node_can_be_entered_or_replaced() {
    let mut cluster = Cluster {
        pod: Some(host_pod()),
        ..Cluster::default()
    };
    let exec = |cluster: &Cluster, name: Option<&str>| {
        cluster.allows("/pods/exec", json!({"container": name}), None)
    };
    assert!(exec(&cluster, Some("plain")));
    assert!(!exec(&cluster, Some("c")) && !exec(&cluster, None));
    assert!(cluster.allows("/pods/portforward", json!({}), None));
    let old = host_pod();
    for (index, is_allowed) in [(0, false), (1, true)] {
        let mut new = old.clone();
        new["spec"]["containers"][index]["image"] = "b".into();
        assert_eq!(cluster.allows("/pods", new, Some(&old)), is_allowed);
    }
    for (container, is_allowed) in [
        (json!({"name": "d", "targetContainerName": "plain"}), true),
        (json!({"name": "d", "targetContainerName": "c"}), false),
        (
            json!({"name": "d", "volumeMounts": [{"name": "host"}]}),
            false,
        ),
        (
            json!({"name": "d", "securityContext": {"privileged": true}}),
            false,
        ),
    ] {
        // The subresource ignores the rest of the pod that a client sends.
        let new = json!({"spec": {"ephemeralContainers": [container]}});
        assert_eq!(
            cluster.allows("/pods/ephemeralcontainers", new, Some(&old)),
            is_allowed,
            "{container}"
        );
    }
    for field in ["shareProcessNamespace", "hostNetwork"] {
        let mut pod = host_pod();
        pod["spec"][field] = true.into();
        cluster.pod = Some(pod);
        assert!(!exec(&cluster, Some("plain")), "{field}");
    }
    assert!(!cluster.allows("/pods/portforward", json!({}), None));
}

#[test]
fn an_operator_acts_for_the_administrator_while_no_team_has_its_namespace() {
    let rule = |resource: &str, verb: &str| json!({"apiGroups": [""], "resources": [resource], "verbs": [verb]});
    let own = ("ServiceAccount", rule("pods", "create"));
    for (is_in_pod, other, is_allowed) in [
        (true, None, true),
        (true, Some(("Group", rule("pods", "list"))), true),
        (false, None, false),
        (true, Some(("User", rule("pods/exec", "create"))), false),
        (true, Some(("ServiceAccount", rule("*", "*"))), false),
    ] {
        let pod_name = (
            "authentication.kubernetes.io/pod-name".to_owned(),
            vec!["p".to_owned()],
        );
        let cluster = Cluster {
            user: UserInfo {
                name: "system:serviceaccount:ns:operator".into(),
                extra: Vec::from_iter(is_in_pod.then_some(pod_name)),
                ..UserInfo::default()
            },
            bindings: [own.clone()].into_iter().chain(other.clone()).collect(),
            ..Cluster::default()
        };
        assert_eq!(
            cluster.allows("/pods", host_pod(), None),
            is_allowed,
            "{other:?}"
        );
    }
}
