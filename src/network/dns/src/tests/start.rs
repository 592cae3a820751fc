//! Tests the startup of the DNS server while the API is slow or unreachable, including the use of
//! the saved state: its watch caches in a file.

use async_trait::async_trait;
use kontiki_api::Resource;
use kontiki_reconcile::{Api, CallError, ListPage, ListParams, Request, WatchParams, WatchStream};
use tokio::sync::watch;

use super::*;
use crate::DnsError;

/// An API that does not answer until the gate is open.
struct GatedApi {
    api: FakeApi,
    gate: watch::Receiver<bool>,
}

impl GatedApi {
    async fn wait_until_open(&self) {
        let opened = self.gate.clone().wait_for(|open| *open).await.is_ok();
        if !opened {
            // The gate was dropped and will never open.
            std::future::pending::<()>().await;
        }
    }
}

#[async_trait]
impl Api for GatedApi {
    async fn call(&self, request: Request) -> Result<bytes::Bytes, CallError> {
        self.wait_until_open().await;
        self.api.call(request).await
    }

    async fn list(
        &self,
        resource: &'static Resource,
        params: ListParams,
    ) -> Result<ListPage, CallError> {
        self.wait_until_open().await;
        self.api.list(resource, params).await
    }

    async fn watch(
        &self,
        resource: &'static Resource,
        params: WatchParams,
    ) -> Result<WatchStream, CallError> {
        self.wait_until_open().await;
        self.api.watch(resource, params).await
    }
}

async fn start_with_gated_api(config: DnsConfig) -> (watch::Sender<bool>, Dns, Tasks) {
    let (opener, gate) = watch::channel(false);
    let api = sample_objects().to_fake_api();
    let api: Arc<dyn Api> = Arc::new(GatedApi { api, gate });
    let tasks = Tasks::default();
    let dns = Dns::start(
        config,
        &kontiki_reconcile::SharedInformerFactory::new(api.clone(), tasks.clone()),
        &tasks,
        &Metrics::default(),
    )
    .await
    .expect("it starts");
    (opener, dns, tasks)
}

const NGINX: &str = "nginx.default.svc.cluster.local.";

#[tokio::test]
async fn a_request_waits_until_the_caches_are_synced() {
    let (opener, dns, tasks) = start_with_gated_api(config()).await;
    let server = dns.addresses()[0];
    let pending =
        tokio::spawn(async move { query_over_udp(server, &request(NGINX, RecordType::A)).await });
    let other = query_over_udp(server, &request("a.test.", RecordType::A)).await;
    assert_eq!(
        response_code(&other),
        ResponseCode::ServFail,
        "other names do not wait for the caches"
    );
    assert!(!pending.is_finished(), "the request is still waiting");
    opener.send_replace(true);
    assert_eq!(pending.await.expect("an answer").answers.len(), 1);
    tasks.stop().await;
}

#[tokio::test]
async fn without_masters_the_saved_state_is_used() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut config = config();
    config.state_file = Some(dir.path().join("dns/cluster.json"));

    let (_never, dns, tasks) = start_with_gated_api(config.clone()).await;
    let message = query_over_udp(dns.addresses()[0], &request(NGINX, RecordType::A)).await;
    assert_eq!(
        response_code(&message),
        ResponseCode::ServFail,
        "SERVFAIL, not NXDOMAIN, without a saved state"
    );
    tasks.stop().await;

    let server = TestServer::start_with(config.clone(), sample_objects().to_fake_api()).await;
    assert_eq!(server.lookup_a_records(NGINX).await.len(), 1);
    server.stop().await;

    let (opener, dns, tasks) = start_with_gated_api(config).await;
    let message = query_over_udp(dns.addresses()[0], &request(NGINX, RecordType::A)).await;
    assert_eq!(
        record_texts(&message.answers),
        [format!("{NGINX} 10.96.5.5")]
    );
    let message = query_over_udp(
        dns.addresses()[0],
        &request("none.cluster.local.", RecordType::A),
    )
    .await;
    assert_eq!(response_code(&message), ResponseCode::NXDomain);
    opener.send_replace(true);
    dns.wait_for_sync().await;
    tasks.stop().await;
}

#[tokio::test]
async fn an_unreadable_saved_state_is_ignored() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("cluster.json");
    for text in ["{", r#"{"version": 99}"#] {
        std::fs::write(&path, text).expect("writable");
        let mut config = config();
        config.state_file = Some(path.clone());
        let server = TestServer::start_with(config, sample_objects().to_fake_api()).await;
        assert_eq!(server.lookup_a_records(NGINX).await.len(), 1);
        server.stop().await;
    }
}

#[tokio::test]
async fn an_invalid_domain_is_refused() {
    let mut config = config();
    for domain in ["not a domain..", "", "."] {
        config.domain = domain.into();
        let (api, tasks) = (sample_objects().to_fake_api().api(), Tasks::default());
        let error = Dns::start(
            config.clone(),
            &kontiki_reconcile::SharedInformerFactory::new(api.clone(), tasks.clone()),
            &tasks,
            &Metrics::default(),
        )
        .await;
        assert!(
            matches!(error, Err(DnsError::Domain(_))),
            "{domain:?}: {error:?}"
        );
    }
}
