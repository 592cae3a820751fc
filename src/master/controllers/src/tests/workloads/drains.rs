//! Tests of the controllers that replace a Deployment's only pod before a drain evicts it.

use std::sync::Arc;

use kontiki_api::catalogue::{by_name, known};
use kontiki_api::object;
use kontiki_base::Tasks;
use kontiki_json::{Value, json};
use kontiki_reconcile::Client;
use kontiki_reconcile::drain::{REQUEST_ANNOTATION, STATUS_ANNOTATION};
use kontiki_reconcile::fake::FakeApi;
use tokio::time::Instant;

use super::lost_nodes::RuntimeClock;
use super::{deployment, start_controllers};
use crate::ControllersConfig;
use crate::apps::drain_surge::is_met_by_surge;

/// A Deployment with a Service, a budget and one ready pod on the node `old`.
struct Cluster {
    fake: FakeApi,
    leader: Tasks,
    start: Instant,
}

impl Cluster {
    async fn start() -> Cluster {
        let fake = FakeApi::default();
        for name in ["old", "new"] {
            let status = json!({"conditions": [{"type": "Ready", "status": "True"}]});
            let node = json!({"metadata": {"name": name}, "status": status});
            fake.put(known::nodes(), node);
        }
        let metadata = json!({"namespace": "ns", "name": "web"});
        let spec =
            json!({"selector": {"app": "x"}, "ipFamilies": ["IPv4"], "ports": [{"port": 80}]});
        fake.put(
            known::services(),
            json!({"metadata": metadata, "spec": spec}),
        );
        let spec = json!({"minAvailable": 1, "selector": {"matchLabels": {"app": "x"}}});
        fake.put(budgets(), json!({"metadata": metadata, "spec": spec}));
        fake.put(known::deployments(), deployment(1, "image"));
        let mut cluster = Cluster {
            fake,
            leader: Tasks::default(),
            start: Instant::now(),
        };
        cluster.change_leader().await;
        cluster.run_pending_pod("old", "10.0.0.1").await;
        cluster.wait_for_ready_endpoints(&["10.0.0.1"]).await;
        cluster
    }

    async fn change_leader(&mut self) {
        self.leader.stop().await;
        let config = ControllersConfig {
            clock: Arc::new(RuntimeClock(self.start)),
            ..ControllersConfig::default()
        };
        let names = [
            "deployment",
            "replicaset",
            "drain-surge",
            "disruption",
            "endpoints",
            "endpointslice",
        ];
        self.leader = start_controllers(&self.fake, &names, config);
    }

    async fn run_pending_pod(&self, node: &str, ip: &str) {
        let is_pending = |pod: &Value| pod["spec"]["nodeName"].is_null();
        let created = |pods: &[Value]| pods.iter().any(is_pending);
        self.fake
            .wait_for(known::pods(), "be created", created)
            .await;
        let pods = self.fake.objects(known::pods());
        let mut pod = pods.into_iter().find(is_pending).unwrap();
        pod["spec"]["nodeName"] = node.into();
        let conditions = json!([{"type": "Ready", "status": "True"}]);
        pod["status"] = json!({"phase": "Running", "podIP": ip, "conditions": conditions});
        self.fake.put(known::pods(), pod);
    }

    async fn wait_for_ready_endpoints(&self, expected: &[&str]) {
        let in_slices = |slices: &[Value]| {
            let endpoints = slices.iter().flat_map(|s| object::list(s, &["endpoints"]));
            let ready = endpoints.filter(|e| e["conditions"]["ready"] == true);
            Vec::from_iter(ready.filter_map(|e| e["addresses"][0].as_str())) == expected
        };
        self.fake
            .wait_for(known::endpointslices(), "have the ready pods", in_slices)
            .await;
        let in_endpoints = |all: &[Value]| {
            let addresses = all
                .iter()
                .flat_map(|e| object::list(&e["subsets"][0], &["addresses"]));
            Vec::from_iter(addresses.filter_map(|a| a["ip"].as_str())) == expected
        };
        self.fake
            .wait_for(known::endpoints(), "have the ready pods", in_endpoints)
            .await;
    }

    fn cordon(&self, is_cordoned: bool) {
        let mut node = self.fake.object(known::nodes(), "", "old").unwrap();
        node["spec"]["unschedulable"] = is_cordoned.into();
        if is_cordoned {
            let request = json!({"time": "1970-01-01T00:00:00Z", "waitSeconds": 300});
            node["metadata"]["annotations"][REQUEST_ANNOTATION] = request.to_string().into();
        }
        self.fake.put(known::nodes(), node);
    }

    async fn wait_for_state(&self, state: &str) {
        let path = ["metadata", "annotations", STATUS_ANNOTATION];
        let has_state =
            |nodes: &[Value]| nodes.iter().any(|n| object::text(n, &path).contains(state));
        self.fake.wait_for(known::nodes(), state, has_state).await;
    }

    fn pods_created(&self) -> usize {
        let requests = self.fake.requests();
        let creations = requests
            .iter()
            .filter(|r| r.verb == kontiki_reconcile::Verb::Create);
        creations.filter(|r| r.resource.plural == "pods").count()
    }
}

fn budgets() -> &'static kontiki_api::Resource {
    by_name("policy", "v1", "poddisruptionbudgets").unwrap()
}

#[tokio::test(start_paused = true)]
async fn one_replacement_takes_over_although_the_leader_changes_at_each_step() {
    let mut cluster = Cluster::start().await;
    let fake = cluster.fake.clone();
    let old = fake.objects(known::pods()).remove(0);
    cluster.cordon(true);
    cluster.wait_for_state("Surging").await;
    cluster.change_leader().await;
    cluster.run_pending_pod("new", "10.0.0.2").await;
    cluster.change_leader().await;
    cluster.wait_for_state("Withdrawn").await;
    cluster.wait_for_ready_endpoints(&["10.0.0.2"]).await;
    cluster.change_leader().await;
    cluster.wait_for_state("Replaced").await;
    assert_eq!(
        fake.objects(budgets())[0]["status"]["disruptionsAllowed"],
        1
    );

    fake.remove(known::pods(), "ns", object::name(&old));
    cluster.wait_for_state(r#""pods":{}"#).await;
    assert_eq!(cluster.pods_created(), 2);
    for resource in [known::deployments(), known::replicasets()] {
        let [workload] = &fake.objects(resource)[..] else {
            panic!("there is one of the {}", resource.plural);
        };
        assert_eq!(
            workload["metadata"]["generation"], 1,
            "the spec is unchanged"
        );
    }
    cluster.leader.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_uncordon_leaves_one_pod_that_serves_and_no_annotation() {
    for is_replaced in [false, true] {
        let cluster = Cluster::start().await;
        let fake = &cluster.fake;
        cluster.cordon(true);
        fake.wait_for(known::pods(), "surge", |pods| pods.len() == 2)
            .await;
        if is_replaced {
            cluster.run_pending_pod("new", "10.0.0.2").await;
            cluster.wait_for_state("Replaced").await;
        }
        cluster.cordon(false);
        let is_active = |pod: &&Value| pod["metadata"]["deletionTimestamp"].is_null();
        let has_one = |pods: &[Value]| pods.iter().filter(is_active).count() == 1;
        fake.wait_for(known::pods(), "be one", has_one).await;
        let pods = fake.objects(known::pods());
        let ip = object::text(pods.iter().find(is_active).unwrap(), &["status", "podIP"]);
        cluster.wait_for_ready_endpoints(&[ip]).await;
        let is_clean = |nodes: &[Value]| nodes.iter().all(|n| !n.to_string().contains("drain"));
        fake.wait_for(known::nodes(), "have no annotation", is_clean)
            .await;
        cluster.leader.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_budget_for_a_single_pod_blocks_an_upgrade_only_if_no_surge_can_meet_it() {
    let cluster = Cluster::start().await;
    let fake = &cluster.fake;
    let is_counted = |all: &[Value]| all[0]["status"]["currentHealthy"] == 1;
    fake.wait_for(budgets(), "count the pod", is_counted).await;
    let client = Client::new(fake.api(), "test");
    let mut budget = kontiki_json::from_value(fake.objects(budgets()).remove(0)).unwrap();
    assert!(is_met_by_surge(&client, &budget).await.unwrap());
    budget.status["desiredHealthy"] = 2.into();
    assert!(!is_met_by_surge(&client, &budget).await.unwrap());
    budget.status["desiredHealthy"] = 1.into();
    fake.remove(known::nodes(), "", "new");
    assert!(!is_met_by_surge(&client, &budget).await.unwrap());
    cluster.leader.stop().await;
}
