//! Tests of the reload controller. The clock is paused, so waiting for a time costs nothing.

use std::sync::Arc;
use std::time::Duration;

use kontiki_api::catalogue::{by_name, known};
use kontiki_api::{Resource, object};
use kontiki_base::Tasks;
use kontiki_json::{Value, json};
use kontiki_reconcile::Verb;
use kontiki_reconcile::fake::FakeApi;
use tokio::time::Instant;

use super::lost_nodes::RuntimeClock;
use super::{deployment, start_controllers};
use crate::ControllersConfig;
use crate::apps::reload::RECORD_ANNOTATION;

/// A workload that uses the ConfigMap and the Secret `app`, and has got its record.
struct Cluster {
    fake: FakeApi,
    resource: &'static Resource,
    leader: Tasks,
    start: Instant,
}

impl Cluster {
    async fn start(plural: &str, annotations: Value) -> Cluster {
        let mut cluster = Cluster {
            fake: FakeApi::default(),
            resource: by_name("apps", "v1", plural).unwrap(),
            leader: Tasks::default(),
            start: Instant::now(),
        };
        let mut workload = deployment(1, "image");
        workload["metadata"]["annotations"] = annotations;
        workload["spec"]["template"]["spec"]["volumes"] =
            json!([{"configMap": {"name": "app"}}, {"secret": {"secretName": "app"}}]);
        cluster.fake.put(cluster.resource, workload);
        cluster.write(known::configmaps(), "app", "1", &json!({}));
        cluster.write(known::secrets(), "app", "1", &json!({}));
        cluster.start_leader();
        assert_eq!(cluster.rollouts().await, 0);
        assert!(cluster.workload()["metadata"]["annotations"][RECORD_ANNOTATION].is_string());
        cluster
    }

    fn start_leader(&mut self) {
        let config = ControllersConfig {
            clock: Arc::new(RuntimeClock(self.start)),
            ..ControllersConfig::default()
        };
        self.leader = start_controllers(&self.fake, &["reload"], config);
    }

    fn workload(&self) -> Value {
        self.fake.object(self.resource, "ns", "web").unwrap()
    }

    fn write(&self, resource: &'static Resource, name: &str, value: &str, annotations: &Value) {
        let metadata = json!({"namespace": "ns", "name": name, "annotations": annotations});
        self.fake.put(
            resource,
            json!({"metadata": metadata, "data": {"key": value}}),
        );
    }

    /// The number of changes of the template so far, once the controller is idle.
    async fn rollouts(&self) -> usize {
        tokio::time::sleep(Duration::from_mins(1)).await;
        let requests = self.fake.requests();
        let patches = requests
            .iter()
            .filter(|r| matches!(r.verb, Verb::Patch(_)) && r.subresource.is_empty());
        patches
            .filter(|r| r.resource.plural == self.resource.plural)
            .count()
    }

    fn writes(&self) -> usize {
        let requests = self.fake.requests();
        requests.iter().filter(|r| r.verb != Verb::Get).count()
    }

    fn events(&self) -> Vec<String> {
        let events = self.fake.objects(known::events());
        Vec::from_iter(
            events
                .iter()
                .map(|e| object::text(e, &["message"]).to_owned()),
        )
    }
}

#[tokio::test(start_paused = true)]
async fn each_kind_rolls_once_for_changes_without_a_leader_and_never_for_a_new_leader() {
    for plural in ["deployments", "statefulsets", "daemonsets"] {
        let auto = json!({"reloader.stakater.com/auto": "true"});
        let mut cluster = Cluster::start(plural, auto).await;
        cluster.leader.stop().await;
        cluster.write(known::configmaps(), "app", "2", &json!({}));
        cluster.write(known::secrets(), "app", "2", &json!({}));
        cluster.start_leader();
        assert_eq!(cluster.rollouts().await, 1, "{plural}");
        let why = "Rolling the pods because ConfigMap/app, Secret/app changed";
        assert_eq!(cluster.events(), [why]);

        let writes = cluster.writes();
        cluster.leader.stop().await;
        cluster.start_leader();
        cluster.rollouts().await;
        cluster.write(known::secrets(), "app", "2", &json!({"note": "new"}));
        cluster.write(known::secrets(), "unused", "1", &json!({}));
        cluster.rollouts().await;
        assert_eq!(cluster.writes(), writes, "{plural}");
        let requests = cluster.fake.requests();
        assert!(
            requests.iter().all(|r| r.name != "unused"),
            "it is not read"
        );
        cluster.leader.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_annotations_of_a_source_and_a_pattern_decide_whether_it_counts() {
    let annotations = json!({
        "reloader.stakater.com/search": "true",
        "secret.reloader.stakater.com/reload": "tls-.*,(",
    });
    let cluster = Cluster::start("deployments", annotations).await;
    let is_match = json!({"reloader.stakater.com/match": "true"});
    let is_ignored = json!({"reloader.stakater.com/ignore": "true"});
    for (resource, name, value, annotations, expected) in [
        (known::configmaps(), "app", "2", &json!({}), 0),
        (known::configmaps(), "app", "2", &is_match, 0),
        (known::configmaps(), "app", "3", &is_match, 1),
        (known::secrets(), "tls-a", "1", &json!({}), 1),
        (known::secrets(), "tls-a", "2", &json!({}), 2),
        (known::secrets(), "tls-a", "3", &is_ignored, 2),
        (known::secrets(), "tls-a", "3", &json!({}), 2),
    ] {
        cluster.write(resource, name, value, annotations);
        assert_eq!(
            cluster.rollouts().await,
            expected,
            "{name} {value} {annotations}"
        );
    }
    let events = cluster.events();
    let warnings = events
        .iter()
        .filter(|e| e.contains("is not a regular expression"));
    assert_eq!(warnings.count(), 1, "{events:?}");
    cluster.leader.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_release_that_changes_the_data_and_the_template_needs_no_second_rollout() {
    let auto = json!({"reloader.stakater.com/auto": "true"});
    let cluster = Cluster::start("deployments", auto).await;
    cluster.write(known::configmaps(), "app", "2", &json!({}));
    let mut workload = cluster.workload();
    workload["spec"]["template"]["spec"]["containers"][0]["image"] = "new".into();
    workload["metadata"]["generation"] = 2.into();
    cluster.fake.put(known::deployments(), workload);
    assert_eq!(cluster.rollouts().await, 0);

    let mut workload = cluster.workload();
    workload["metadata"]["annotations"]["reloader.stakater.com/auto"] = "false".into();
    cluster.fake.put(known::deployments(), workload);
    assert_eq!(cluster.rollouts().await, 0);
    assert!(cluster.workload()["metadata"]["annotations"][RECORD_ANNOTATION].is_null());
    cluster.leader.stop().await;
}
