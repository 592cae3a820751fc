//! Tests of several masters in one process with a shared store: failover of clients and of the
//! leader.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use bytes::Bytes;
use kontiki_api::ObjectMeta;
use kontiki_api::catalogue::known;
use kontiki_apiserver::{
    AdmissionConfiguration, ApiServer, ApiServerConfig, Leader, RunningApiServer, TokenIssuer,
};
use kontiki_base::testing::Wait;
use kontiki_base::{Metrics, Tasks};
use kontiki_client::RestClient;
use kontiki_controllers::Controllers;
use kontiki_json::{Value, json};
use kontiki_pki::tls::ReloadableCertificate;
use kontiki_pki::{Ca, CertificateProfile, Pki};
use kontiki_raft::MemoryStore;
use kontiki_reconcile::{
    Api, CallError, Client, Informer, ListPage, ListParams, Request, Selection,
    SharedInformerFactory, WatchParams, WatchStream,
};
use kontiki_scheduler::Scheduler;
use serde::Deserialize;

const DEADLINE: Duration = Duration::from_secs(20);

struct Master {
    running: RunningApiServer,
    tasks: Tasks,
    url: String,
}

async fn start_master(store: &Arc<MemoryStore>, pki: &Pki) -> Master {
    let localhost = "127.0.0.1".parse().expect("an address");
    let profile = CertificateProfile::server("kube-apiserver", &[], &[localhost]);
    let identity = pki.ca().issue(&profile).expect("a certificate");
    let config = ApiServerConfig {
        served_version: kontiki_api::ServedVersion::default(),
        dashboard: None,
        explain: None,
        history_retention: tokio::sync::watch::channel(Duration::from_hours(1)).1,
        listen: vec!["127.0.0.1:0".parse().expect("an address")],
        advertise_address: localhost,
        serving_certificate: ReloadableCertificate::new(&identity).expect("it is usable"),
        client_ca_pem: pki.ca().cert_pem().to_owned(),
        service_account_key_pem: pki.service_account_key_pem().to_owned(),
        rotated_service_account_keys: None,
        service_account_issuer: TokenIssuer::new("https://kubernetes.default.svc.cluster.local"),
        anonymous_access: kontiki_apiserver::AnonymousAccess::Allowed,
        instance_authenticator: None,
        has_node_authorizer: true,
        authentication_config: None,
        retired_cas_pem: Vec::new(),
        revocations: kontiki_pki::RevocationList::default(),
        recent_clients: Arc::default(),
        kubelet_credentials: None,
        front_proxy_ca_pem: String::new(),
        front_proxy_certificate: ReloadableCertificate::default(),
        never_dials_tunnelled_nodes: false,
        service_cidr: "10.96.0.0/16".parse().expect("a range"),
        node_ports: (30000, 32767),
        admission: AdmissionConfiguration::default(),
        custom_endpoints: None,
        audit: None,
        memory: Arc::default(),
        build: kontiki_base::BuildInfo::default(),
    };
    let tasks = Tasks::default();
    let running = ApiServer::start(config, store.clone(), &Metrics::default(), &tasks)
        .await
        .expect("it starts");
    running.wait_ready().await;
    let url = format!("https://{}", running.local_addresses[0]);
    Master {
        running,
        tasks,
        url,
    }
}

fn admin_client(ca: &Ca, masters: Vec<String>) -> RestClient {
    let admin = CertificateProfile::client("kubernetes-admin", "system:masters");
    RestClient::new(&kontiki_client::RestClientConfig {
        masters,
        ca_pem: ca.cert_pem().to_owned(),
        identity: Some(ca.issue(&admin).expect("a certificate")),
        ..kontiki_client::RestClientConfig::default()
    })
    .expect("a client")
}

/// An API that counts lists and watches.
struct CountingApi {
    api: RestClient,
    lists: AtomicUsize,
    watches: AtomicUsize,
}

#[async_trait]
impl Api for CountingApi {
    async fn call(&self, request: Request) -> Result<Bytes, CallError> {
        self.api.call(request).await
    }

    async fn list(
        &self,
        resource: &'static kontiki_api::Resource,
        params: ListParams,
    ) -> Result<ListPage, CallError> {
        self.lists.fetch_add(1, Ordering::SeqCst);
        self.api.list(resource, params).await
    }

    async fn watch(
        &self,
        resource: &'static kontiki_api::Resource,
        params: WatchParams,
    ) -> Result<WatchStream, CallError> {
        self.watches.fetch_add(1, Ordering::SeqCst);
        self.api.watch(resource, params).await
    }
}

#[derive(Debug, Deserialize)]
struct ConfigMapMetadata {
    metadata: ObjectMeta,
}

kontiki_reconcile::impl_view!(ConfigMapMetadata);

fn configmap(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}})
}

const WAIT: Wait = Wait::at_most(DEADLINE).every(Duration::from_millis(2));

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_fails_over_to_another_master_without_a_new_list() {
    let dir = tempfile::tempdir().expect("a directory");
    let pki = Pki::load_or_create(dir.path()).expect("keys");
    let store = Arc::new(kontiki_raft::memory());
    let (a, b) = (
        start_master(&store, &pki).await,
        start_master(&store, &pki).await,
    );
    let client_of_b = Client::new(b.running.in_process.clone(), "test");
    let api = Arc::new(CountingApi {
        api: admin_client(pki.ca(), vec![a.url.clone(), b.url.clone()]),
        lists: AtomicUsize::new(0),
        watches: AtomicUsize::new(0),
    });
    let (failover_api, tasks): (Arc<dyn Api>, _) = (api.clone(), Tasks::default());
    let selection = Selection {
        namespace: "default".into(),
        ..Selection::default()
    };
    let cache =
        Informer::<ConfigMapMetadata>::start(&tasks, &failover_api, known::configmaps(), selection);
    cache.wait_for_sync().await;
    client_of_b
        .create(known::configmaps(), "default", &configmap("one"))
        .await
        .expect("created");
    WAIT.until("the watch of the first master has the object", async || {
        cache.get("default", "one").is_some()
    })
    .await;
    assert_eq!(api.api.current_master(), format!("{}/", a.url));

    // The first master stops as after SIGTERM. Requests in the meantime go to the other one.
    let stopped = Instant::now();
    a.tasks.stop().await;
    let took = stopped.elapsed();
    // The server waits this long for open requests.
    assert!(
        took < Duration::from_secs(3),
        "watches do not delay the shutdown: {took:?}"
    );
    client_of_b
        .create(known::configmaps(), "default", &configmap("two"))
        .await
        .expect("created");
    Client::new(failover_api.clone(), "test")
        .create(known::configmaps(), "default", &configmap("three"))
        .await
        .expect("created at the other master");
    WAIT.until("the watch resumes at the other master", async || {
        cache.get("default", "two").is_some() && cache.get("default", "three").is_some()
    })
    .await;
    assert_eq!(api.api.current_master(), format!("{}/", b.url));
    assert_eq!(api.lists.load(Ordering::SeqCst), 1, "it was listed once");
    assert!(api.watches.load(Ordering::SeqCst) >= 2);
    tasks.stop().await;
    b.tasks.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_master_that_accepts_without_a_response_is_abandoned() {
    let dir = tempfile::tempdir().expect("a directory");
    let pki = Pki::load_or_create(dir.path()).expect("keys");
    let store = Arc::new(kontiki_raft::memory());
    let b = start_master(&store, &pki).await;
    // The kernel accepts connections even for a stopped process.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("https://{}", silent.local_addr().expect("an address"));
    let remote = admin_client(pki.ca(), vec![url, b.url.clone()]);
    let requested_at = Instant::now();
    Client::new(Arc::new(remote.clone()), "test")
        .create(known::configmaps(), "default", &configmap("one"))
        .await
        .expect("created at the other master, because the first one received no request");
    assert!(
        requested_at.elapsed() < DEADLINE,
        "a request may take a minute"
    );
    assert_eq!(remote.masters()[0], format!("{}/", b.url));
    b.tasks.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_master_of_another_cluster_with_the_same_keys_is_not_used() {
    let dir = tempfile::tempdir().expect("a directory");
    let pki = Pki::load_or_create(dir.path()).expect("keys");
    let own = start_master(&Arc::new(kontiki_raft::memory()), &pki).await;
    let other = start_master(&Arc::new(kontiki_raft::memory()), &pki).await;
    let both = vec![own.url.clone(), other.url.clone()];
    let node = admin_client(pki.ca(), both);
    let create = async |remote: &RestClient, name: &str| {
        let client = Client::new(Arc::new(remote.clone()), "test");
        let object = configmap(name);
        let created = client.create(known::configmaps(), "default", &object);
        created.await.map(drop)
    };
    create(&node, "one")
        .await
        .expect("created at its own master");
    let id = node.cluster_id().expect("the cluster ID is known");
    own.tasks.stop().await;
    let e = create(&node, "two").await.expect_err("no master is left");
    assert!(
        matches!(
            e,
            CallError::Unavailable {
                maybe_executed: false,
                ..
            }
        ),
        "{e:?}"
    );
    // The result is the same after a restart, with the saved cluster ID.
    let restarted_client = RestClient::new(&kontiki_client::RestClientConfig {
        masters: vec![other.url.clone()],
        ca_pem: pki.ca().cert_pem().to_owned(),
        cluster_id: Some(id),
        ..kontiki_client::RestClientConfig::default()
    })
    .expect("a client");
    let e = create(&restarted_client, "two")
        .await
        .expect_err("the cluster ID differs");
    assert!(e.to_string().contains("master of another cluster"), "{e}");
    let client_of_other = Client::new(other.running.in_process.clone(), "test");
    let lookup = client_of_other.get::<Value>(known::configmaps(), "default", "two");
    assert!(
        lookup.await.is_err_and(|e| e.is_not_found()),
        "the other cluster received no write"
    );
    other.tasks.stop().await;
}

/// The number of running pods in the cluster whose leader fails.
const PODS: usize = 5000;

fn pod(name: &str, node: Option<&str>) -> Value {
    let mut v = json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": name, "labels": {"app": "web", "tier": "front"}, "annotations": {"note": "x".repeat(300)}},
        "spec": {
            "serviceAccountName": "default",
            "containers": [{
                "name": "c", "image": "registry.example/app:1", "command": ["/bin/app", "--serve"],
                "env": [{"name": "A", "value": "b"}, {"name": "C", "value": "d"}],
                "resources": {"requests": {"cpu": "1m", "memory": "1Mi"}},
                "ports": [{"containerPort": 8080}],
            }],
        },
    });
    if let Some(node) = node {
        v["spec"]["nodeName"] = node.into();
    }
    v
}

/// Starts the leader's scheduler and controllers, and returns the time until a pending pod is
/// bound.
async fn time_to_first_binding(
    master: &Master,
    term: u64,
    informers: Option<&SharedInformerFactory>,
) -> Duration {
    let client = Client::new(master.running.in_process.clone(), "test");
    let name = format!("waits-{term}");
    client
        .create(known::pods(), "default", &pod(&name, None))
        .await
        .expect("created");
    let (leader_tasks, metrics) = (master.tasks.child(), Metrics::default());
    let config = kontiki_controllers::ControllersConfig::default();
    let began = Instant::now();
    let leader = Leader {
        term,
        ..Leader::default()
    };
    let api = master
        .running
        .acquire_fence(&leader)
        .await
        .expect("it leads");
    let cold = SharedInformerFactory::new(master.running.in_process.clone(), leader_tasks.clone());
    let informers = informers.unwrap_or(&cold);
    informers
        .wait_for_latest_revision()
        .await
        .expect("the informers catch up");
    Scheduler::start(
        kontiki_scheduler::SchedulerConfig::default(),
        informers,
        &api,
        &metrics,
        &leader_tasks,
    );
    Controllers::start(&config, informers, &api, &metrics, &leader_tasks).expect("they start");
    let bound = async {
        loop {
            let p: Value = client
                .get(known::pods(), "default", &name)
                .await
                .expect("there");
            if p["spec"]["nodeName"].is_string() {
                return began.elapsed();
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    let took = tokio::time::timeout(DEADLINE, bound)
        .await
        .expect("it is bound");
    leader_tasks.stop().await;
    informers.remove_cancelled_event_handlers();
    took
}

#[allow(clippy::print_stdout, reason = "a figure of the test's own")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_with_warm_caches_binds_pods_at_once() {
    let dir = tempfile::tempdir().expect("a directory");
    let pki = Pki::load_or_create(dir.path()).expect("keys");
    let store = Arc::new(kontiki_raft::memory());
    let master = start_master(&store, &pki).await;
    let client = Client::new(master.running.in_process.clone(), "test");
    let account =
        json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"}});
    client
        .create(known::serviceaccounts(), "default", &account)
        .await
        .expect("created");
    let node = json!({
        "apiVersion": "v1", "kind": "Node", "metadata": {"name": "n"},
        "status": {"allocatable": {"cpu": "100", "memory": "100Gi", "pods": "10000"},
                   "conditions": [{"type": "Ready", "status": "True"}]},
    });
    client
        .create(known::nodes(), "", &node)
        .await
        .expect("created");
    for n in 0..PODS {
        client
            .create(known::pods(), "default", &pod(&format!("p-{n}"), Some("n")))
            .await
            .expect("created");
    }
    let config = kontiki_controllers::ControllersConfig::default();
    let informers =
        SharedInformerFactory::new(master.running.in_process.clone(), master.tasks.clone());
    Scheduler::start_informers(&informers);
    Controllers::start_informers(&config, &informers, &master.running.in_process)
        .expect("a configuration");
    informers
        .wait_for_latest_revision()
        .await
        .expect("the informers catch up");
    let cold = time_to_first_binding(&master, 1, None).await;
    let warm = time_to_first_binding(&master, 2, Some(&informers)).await;
    let again = time_to_first_binding(&master, 3, Some(&informers)).await;
    println!(
        "{PODS} pods: the first pod is bound {cold:?} after the election with cold informers, {warm:?} and {again:?} with warm ones"
    );
    assert!(warm.min(again) < cold, "{warm:?}, {again:?}, cold {cold:?}");
    master.tasks.stop().await;
}
