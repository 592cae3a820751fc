//! Tests that the endpoints of the Service `kubernetes` and the ConfigMap `cluster-info` follow the
//! reachable masters. The API server runs on the loopback interface with an in-memory store, and
//! the Raft members are a fake.

use crate::storage::masters::{
    self, MASTER_UNREACHABLE_AFTER, Master, MasterRegistration, Members,
};
use async_trait::async_trait;
use kontiki_api::catalogue::known;
use kontiki_api::object;
use kontiki_base::{SystemClock, Tasks};
use kontiki_cost::Mutex;
use kontiki_json::{Value, json};
use kontiki_reconcile::{Client, PatchKind, SharedInformerFactory};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::TestApiServer;
use super::WAIT;
use super::leader::leader_of_cluster_in_term;
use super::masters::{in_process_client, start_two_masters};

struct FakeMembers(Mutex<BTreeMap<u64, Option<Duration>>>);

#[async_trait]
impl Members for FakeMembers {
    async fn last_contacts(&self) -> Option<BTreeMap<u64, Option<Duration>>> {
        Some(self.0.lock().clone())
    }
}

/// The addresses in the EndpointSlice and the Endpoints of the Service `kubernetes`.
async fn published_addresses(c: &Client) -> (Vec<String>, Vec<String>) {
    let slice: Value = c
        .get(known::endpointslices(), "default", "kubernetes")
        .await
        .unwrap_or_default();
    let endpoints: Value = c
        .get(known::endpoints(), "default", "kubernetes")
        .await
        .unwrap_or_default();
    let text = |v: &Value| v.as_str().unwrap_or_default().to_owned();
    let slice = object::list(&slice, &["endpoints"]).iter();
    let subset = object::list(&endpoints["subsets"][0], &["addresses"]).iter();
    (
        slice.map(|e| text(&e["addresses"][0])).collect(),
        subset.map(|a| text(&a["ip"])).collect(),
    )
}

async fn wait_for_published(c: &Client, want: &[&str]) {
    let same = |l: &(Vec<String>, Vec<String>)| l.0 == want && l.1 == want;
    let waited = WAIT.try_until("published", async || same(&published_addresses(c).await));
    if waited.await.is_err() {
        panic!(
            "wanted {want:?}, listed are {:?}",
            published_addresses(c).await
        );
    }
}

/// Writes the server into the ConfigMap `cluster-info`.
async fn set_cluster_info(c: &Client, server: &str) {
    let text = kontiki_pki::kubeconfig::without_user(server, "a CA");
    let patch = json!({"data": {"kubeconfig": text}});
    let at = ("kube-public", "cluster-info");
    c.patch(known::configmaps(), at, "", PatchKind::Merge, &patch)
        .await
        .expect("patched");
}

/// Whether the ConfigMap `cluster-info` names the server.
async fn cluster_info_has(c: &Client, server: &str) -> bool {
    let info: Value = c
        .get(known::configmaps(), "kube-public", "cluster-info")
        .await
        .expect("it is there");
    let text = info["data"]["kubeconfig"].as_str().unwrap_or_default();
    text.contains(&format!("\"server\": \"{server}\""))
}

#[tokio::test]
async fn the_service_kubernetes_has_the_reachable_masters() {
    let (a, b, _) = start_two_masters().await;
    let master = |n: u64| Master {
        name: format!("master-{n}"),
        member_id: Some(n),
        address: format!("10.0.0.{n}:6443").parse().expect("an address"),
        external_address: None,
        site: None,
    };
    let c = in_process_client(&a);
    let contacts = Arc::new(FakeMembers(Mutex::new(
        [
            (1, Some(Duration::ZERO)),
            (2, Some(Duration::ZERO)),
            (3, Some(Duration::ZERO)),
        ]
        .into(),
    )));
    let informers = SharedInformerFactory::new(a.server.in_process.clone(), a.tasks.clone());
    let leader_tasks: Tasks = a.tasks.child();
    let api = a
        .server
        .acquire_fence(&leader_of_cluster_in_term("c", 1))
        .await
        .expect("it leads");
    masters::start_endpoint_reconciler(&informers, &api, contacts.clone(), &leader_tasks);
    let register = |on: &TestApiServer, n| {
        MasterRegistration::start(
            &master(n),
            &on.server.in_process,
            Arc::new(SystemClock),
            &on.tasks,
        )
    };
    let _one = register(&a, 1);
    wait_for_published(&c, &["10.0.0.1"]).await;
    let two = register(&b, 2);
    let _three = register(&b, 3);
    wait_for_published(&c, &["10.0.0.1", "10.0.0.2", "10.0.0.3"]).await;
    let leases: Vec<Value> = c
        .list(
            known::leases(),
            kontiki_reconcile::ListParams {
                label_selector: "apiserver.kubernetes.io/identity=kube-apiserver".into(),
                ..Default::default()
            },
        )
        .await
        .expect("listed");
    assert_eq!(leases.len(), 3);
    // A master that stops is removed at once, one that pauses stays, and one that fails is removed.
    contacts
        .0
        .lock()
        .insert(3, Some(MASTER_UNREACHABLE_AFTER / 2));
    two.deregister().await;
    wait_for_published(&c, &["10.0.0.1", "10.0.0.3"]).await;
    set_cluster_info(&c, "https://10.0.0.3:6443").await;
    contacts.0.lock().insert(3, Some(MASTER_UNREACHABLE_AFTER));
    wait_for_published(&c, &["10.0.0.1"]).await;
    assert!(cluster_info_has(&c, "https://10.0.0.1:6443").await);
    // An address that an administrator has set is kept.
    let balancer = "https://api.example.test:6443";
    set_cluster_info(&c, balancer).await;
    contacts.0.lock().insert(3, Some(Duration::ZERO));
    wait_for_published(&c, &["10.0.0.1", "10.0.0.3"]).await;
    // A new leader without contacts keeps the endpoints and writes nothing.
    leader_tasks.stop().await;
    let before: Value = c
        .get(known::endpointslices(), "default", "kubernetes")
        .await
        .expect("there");
    contacts.0.lock().insert(3, None);
    let leader_tasks = b.tasks.child();
    let api = b
        .server
        .acquire_fence(&leader_of_cluster_in_term("c", 2))
        .await
        .expect("it leads");
    let informers = SharedInformerFactory::new(b.server.in_process.clone(), b.tasks.clone());
    masters::start_endpoint_reconciler(&informers, &api, contacts.clone(), &leader_tasks);
    // The Lease of a removed member is deleted.
    contacts.0.lock().insert(3, Some(Duration::ZERO));
    let after: Value = c
        .get(known::endpointslices(), "default", "kubernetes")
        .await
        .expect("there");
    assert_eq!(after, before);
    contacts.0.lock().remove(&3);
    wait_for_published(&c, &["10.0.0.1"]).await;
    let waited = WAIT.try_until("one Lease remains", async || {
        let leases: Vec<Value> = c
            .list(known::leases(), Default::default())
            .await
            .expect("listed");
        leases
            .iter()
            .filter(|l| object::name(l).starts_with("apiserver-"))
            .count()
            == 1
    });
    waited
        .await
        .expect("the Lease of the removed member is deleted");
    assert!(cluster_info_has(&c, balancer).await);
    a.tasks.stop().await;
    b.tasks.stop().await;
}
