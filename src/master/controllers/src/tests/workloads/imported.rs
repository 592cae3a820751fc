//! Workloads whose revisions and pods upstream's controllers have made do not roll.

use kontiki_api::Resource;

use super::*;

fn apps(plural: &str) -> &'static Resource {
    by_name("apps", "v1", plural).expect("the resource is in the catalogue")
}

/// A template as the API server stores it.
fn template() -> Value {
    let container = json!({
        "name": "c", "image": "c:1", "imagePullPolicy": "IfNotPresent", "resources": {},
        "terminationMessagePath": "/dev/termination-log", "terminationMessagePolicy": "File",
    });
    json!({"metadata": {"labels": {"app": "x"}}, "spec": {
        "containers": [container], "dnsPolicy": "ClusterFirst", "restartPolicy": "Always",
        "schedulerName": "default-scheduler", "securityContext": {}, "terminationGracePeriodSeconds": 30,
    }})
}

/// The same in the revisions of Kubernetes before 1.34, and of one that lacked a default.
fn earlier_template() -> Value {
    let mut earlier = template();
    earlier["metadata"]["creationTimestamp"] = Value::Null;
    let spec = earlier["spec"].as_object_mut().expect("an object");
    spec.remove("schedulerName");
    earlier
}

/// Runs the controllers on a workload with these revisions, which have the hashes `h1`, `h2` and so
/// on, and with one ready pod. Checks that its first status counts the pod as updated.
async fn assert_no_roll(plural: &str, revisions: &[Value], pod_labels: Value, updated: &str) {
    let (fake, resource) = (FakeApi::default(), apps(plural));
    fake.put(known::nodes(), json!({"metadata": {"name": "n"}}));
    let annotations = json!({"deprecated.daemonset.template.generation": "4"});
    let set = json!({
        "metadata": {"namespace": "ns", "name": "w", "generation": 7, "annotations": annotations},
        "spec": {
            "replicas": 1, "selector": {"matchLabels": {"app": "x"}}, "template": template(),
            "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": 1}},
        },
    });
    let uid = object::uid(&fake.put(resource, set)).to_owned();
    let owners = json!([{
        "apiVersion": "apps/v1", "kind": resource.kind, "name": "w", "uid": uid, "controller": true,
    }]);
    let metadata = |name: &str, mut labels: Value| {
        labels["app"] = "x".into();
        json!({"namespace": "ns", "name": name, "labels": labels, "ownerReferences": owners})
    };
    for (number, template) in (1..).zip(revisions) {
        let mut template = template.clone();
        template["$patch"] = "replace".into();
        let labels = json!({"controller-revision-hash": format!("h{number}")});
        let revision = json!({
            "metadata": metadata(&format!("w-h{number}"), labels),
            "revision": number, "data": {"spec": {"template": template}},
        });
        fake.put(apps("controllerrevisions"), revision);
    }
    let status = json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]});
    let pod = json!({"metadata": metadata("w-0", pod_labels), "spec": {"nodeName": "n"}, "status": status});
    fake.put(known::pods(), pod);

    let tasks = start_workload_controllers(&fake);
    let is_observed = |sets: &[Value]| sets[0]["status"]["observedGeneration"] == 7;
    fake.wait_for(resource, "a status", is_observed).await;
    tasks.stop().await;
    assert_eq!(fake.objects(resource)[0]["status"][updated], 1);
    assert_eq!(
        fake.objects(apps("controllerrevisions")).len(),
        revisions.len()
    );
    assert!(fake.requests().iter().all(|r| r.verb != Verb::Delete));
}

#[tokio::test]
async fn a_revision_in_an_earlier_encoding_is_the_current_one() {
    let revisions = [earlier_template()];
    let labels = json!({"controller-revision-hash": "w-h1"});
    assert_no_roll("statefulsets", &revisions, labels, "updatedReplicas").await;
    let labels = json!({"controller-revision-hash": "h1"});
    assert_no_roll("daemonsets", &revisions, labels, "updatedNumberScheduled").await;
}

/// An upgrade of upstream that changes the encoding adds a revision, and keeps the pods.
#[tokio::test]
async fn a_daemon_pod_of_the_current_template_generation_is_updated() {
    let revisions = [earlier_template(), template()];
    let labels = json!({"controller-revision-hash": "h1", "pod-template-generation": "4"});
    assert_no_roll("daemonsets", &revisions, labels, "updatedNumberScheduled").await;
}
