//! Tests of the publisher of trust bundles and the cleaner of PodCertificateRequests.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use kontiki_api::catalogue::known;
use kontiki_api::{KubernetesVersion, Resource, ServedVersion, object};
use kontiki_base::{Clock, FakeClock, Metrics, SystemClock, Tasks};
use kontiki_json::{Value, json};
use kontiki_pki::Ca;
use kontiki_reconcile::fake::FakeApi;
use kontiki_reconcile::{
    Api, CallError, ListPage, ListParams, Request, SharedInformerFactory, WatchParams, WatchStream,
};

use super::fixture::start_controllers;
use crate::{Controllers, ControllersConfig};

const PUBLISHER: &str = "kube-apiserver-serving-clustertrustbundle-publisher";

fn config_with_new_ca() -> ControllersConfig {
    ControllersConfig {
        controllers: vec![format!("{PUBLISHER}-controller")],
        root_ca_pem: Ca::create("kubernetes").expect("a CA").cert_pem().into(),
        ..ControllersConfig::default()
    }
}

#[tokio::test]
async fn the_bundle_follows_the_ca_and_is_repaired() {
    let (fake, bundles) = (FakeApi::default(), known::clustertrustbundles());
    let spec = json!({"signerName": "a.b/c", "trustBundle": "other"});
    fake.put(
        bundles,
        json!({"metadata": {"name": "a.b:c:d"}, "spec": spec}),
    );
    for _ in 0..2 {
        let config = config_with_new_ca();
        let pem = config.root_ca_pem.clone();
        let is_published = |all: &[Value]| {
            let texts = all.iter().map(|b| b["spec"]["trustBundle"].as_str());
            texts.eq([Some("other"), Some(&*pem)])
        };
        let tasks = start_controllers(&fake, &[PUBLISHER], config);
        fake.wait_for(bundles, "one bundle has the CA", is_published)
            .await;
        let mut changed = fake.objects(bundles).remove(1);
        assert!(object::name(&changed).starts_with("kubernetes.io:kube-apiserver-serving:"));
        changed["spec"]["trustBundle"] = "forged".into();
        fake.put(bundles, changed);
        fake.wait_for(bundles, "the bundle is repaired", is_published)
            .await;
        tasks.stop().await;
    }
}

struct VersionedApi(Arc<dyn Api>, ServedVersion);

#[async_trait]
impl Api for VersionedApi {
    async fn call(&self, request: Request) -> Result<Bytes, CallError> {
        self.0.call(request).await
    }

    async fn list(&self, r: &'static Resource, params: ListParams) -> Result<ListPage, CallError> {
        self.0.list(r, params).await
    }

    async fn watch(
        &self,
        r: &'static Resource,
        params: WatchParams,
    ) -> Result<WatchStream, CallError> {
        self.0.watch(r, params).await
    }

    fn kubernetes_version(&self) -> KubernetesVersion {
        self.1.get()
    }
}

#[tokio::test(start_paused = true)]
async fn the_bundle_is_published_once_its_kind_is_served() {
    let (fake, tasks) = (FakeApi::default(), Tasks::default());
    let version = ServedVersion::new(KubernetesVersion::OLDEST);
    let api: Arc<dyn Api> = Arc::new(VersionedApi(fake.api(), version.clone()));
    let informers = SharedInformerFactory::new(api.clone(), tasks.clone());
    Controllers::start(
        &config_with_new_ca(),
        &informers,
        &api,
        &Metrics::default(),
        &tasks,
    )
    .expect("a known controller");
    // The time is simulated.
    tokio::time::sleep(Duration::from_secs(25)).await;
    assert!(fake.requests().is_empty());
    version.set(KubernetesVersion::newest());
    let bundles = known::clustertrustbundles();
    fake.wait_for(bundles, "a bundle exists", |all| all.len() == 1)
        .await;
}

#[tokio::test]
async fn only_old_pod_certificate_requests_are_deleted() {
    let start = SystemClock.now() - Duration::from_secs(16 * 60);
    let clock = FakeClock::at(start);
    let fake = FakeApi::new(Arc::new(clock.clone()));
    let requests = known::podcertificaterequests();
    // The controller reaches the new one first.
    for name in ["old", "new"] {
        let created = object::time_text(clock.now());
        let metadata = json!({"namespace": "n", "name": name, "creationTimestamp": created});
        fake.put(requests, json!({"metadata": metadata}));
        clock.advance(Duration::from_secs(5 * 60));
    }
    let names = ["podcertificaterequest-cleaner"];
    let _tasks = start_controllers(&fake, &names, ControllersConfig::default());
    let is_cleaned = |all: &[Value]| all.iter().map(object::name).eq(["new"]);
    fake.wait_for(requests, "the old one is gone", is_cleaned)
        .await;
}
