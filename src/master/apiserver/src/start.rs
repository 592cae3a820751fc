//! [`ApiServer::start`]: loads the watch caches from the store, opens the listeners, and creates
//! the bootstrap objects.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kontiki_api::KubernetesVersion;
use kontiki_auth::authenticator::jwt::{AuthenticationConfiguration, JwtAuthenticator};
use kontiki_auth::authenticator::{
    AnonymousAccess, BootstrapTokenAuthenticator, ClientCertificateVerifier, RequestAuthenticator,
    TokenAuthenticator,
};
use kontiki_auth::serviceaccount::{ServiceAccountAuthenticator, ServiceAccountTokens};
use kontiki_base::{Backoff, Clock, Metrics, SystemClock, Tasks};
use kontiki_cost::Mutex;
use kontiki_raft::{ObserverRegistration, Range, Store, StoreError};
use kontiki_reconcile::{Api, CallError};
use kontiki_storage::keys;
use tokio::net::TcpListener;

use crate::audit::Auditor;
use crate::bootstrap;
use crate::config::ApiServerConfig;
use crate::dispatch::Dispatcher;
use crate::egress::aggregator::Aggregator;
use crate::egress::issuer_documents::IssuerDocumentClient;
use crate::egress::kubelet_connection::KubeletConnection;
use crate::egress::resource_metrics::ResourceMetrics;
use crate::egress::streams::{PodDialer, StreamProxy, StreamTls};
use crate::egress::tunnels::Tunnels;
use crate::egress::webhook_client::WebhookClient;
use crate::engine::Engine;
use crate::engine::fence::Leader;
use crate::in_process::{InProcessApi, call_error};
use crate::kinds::crd_controllers;
use crate::metrics::ServerMetrics;
use crate::server::cluster_id::ClusterId;
use crate::server::discovery::DiscoveryCache;
use crate::server::flowcontrol::{self, FlowControl};
use crate::server::health::Health;
use crate::server::listener;
use crate::server::openapi::OpenApi;
use crate::server::router::Router;
use crate::server::sessions::Sessions;
use crate::storage::deleted_nodes::DeletedNodes;
use crate::tls;

const CACHE_COMPACTION_INTERVAL: Duration = Duration::from_secs(60);
const BOOTSTRAP_DELAY_INITIAL: Duration = Duration::from_millis(20);
const BOOTSTRAP_DELAY_MAX: Duration = Duration::from_secs(2);
/// How often deleted bootstrap objects are recreated.
const RESTORE_INTERVAL: Duration = Duration::from_secs(10);
/// How often a master whose upgrade is not finalized looks for a new version to bootstrap.
const VERSION_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Why the server cannot be started.
#[derive(Debug, thiserror::Error)]
pub enum ApiServerStartError {
    /// The server cannot listen on an address.
    #[error("cannot listen on {address}")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The error of the operating system.
        source: std::io::Error,
    },
    /// A certificate or key is not usable.
    #[error("the server's certificates cannot be used")]
    Pki(#[from] kontiki_pki::Error),
    /// The audit log cannot be written.
    #[error("the audit log {} cannot be written", path.display())]
    AuditLog {
        /// The file.
        path: PathBuf,
        /// The error of the operating system.
        source: std::io::Error,
    },
    /// The authentication configuration has errors.
    #[error("the authentication configuration cannot be used: {0}")]
    AuthenticationConfig(String),
    /// The store cannot be read.
    #[error("the store cannot be read")]
    Store(#[from] StoreError),
}

/// The API server.
#[derive(Debug)]
pub struct ApiServer;

/// A running server. It stops with the tasks that it was started with.
pub struct RunningApiServer {
    /// The addresses that it listens on.
    pub local_addresses: Vec<SocketAddr>,
    /// The API for the components of the same process, without HTTP.
    pub in_process: Arc<dyn Api>,
    dispatcher: Arc<Dispatcher>,
    health: Arc<Health>,
    tasks: Tasks,
    unfenced_api: InProcessApi,
}

impl RunningApiServer {
    /// Whether the caches are filled and the bootstrap objects exist.
    pub fn is_ready(&self) -> bool {
        self.health.is_ready()
    }

    /// Writes the store key that names the leader (the fencing key), so that only this master's
    /// scheduler and controllers may write, and returns the API for them. Writes by the controllers
    /// of earlier leaders are rejected from then on.
    ///
    /// # Errors
    /// Another master has a later term, or the store is unavailable.
    pub async fn acquire_fence(&self, leader: &Leader) -> Result<Arc<dyn Api>, CallError> {
        let fence = self.dispatcher.engine.acquire_fence(leader).await;
        let fence = fence.map_err(call_error)?;
        Ok(Arc::new(self.unfenced_api.with_fence(fence)))
    }

    /// Signs a token for a service account. It is valid for as long as the Secret contains it.
    ///
    /// # Errors
    /// The token cannot be signed.
    pub fn token_for_secret(
        &self,
        (namespace, secret): (&str, &str),
        account: &str,
        account_uid: &str,
    ) -> Result<String, kontiki_api::ApiError> {
        let tokens = &self.dispatcher.tokens;
        tokens.sign_for_secret((namespace, secret), account, account_uid)
    }

    /// The nodes that have stopped answering this master for a few seconds, as after a power cut.
    /// There are none while many fall silent together.
    pub fn silent_nodes(&self) -> BTreeSet<String> {
        let kinds = self.dispatcher.engine.kinds();
        let leases = kinds.built_in_kind("coordination.k8s.io", "leases");
        let lease_revision = |node: &str| Some(leases.cache.get("kube-node-lease", node)?.revision);
        self.dispatcher.streams.tunnels.silent_nodes(lease_revision)
    }

    /// Connects to the kubelet of a node.
    ///
    /// # Errors
    /// The node does not exist, or is not reached.
    pub async fn connect_to_kubelet(&self, node: &str) -> std::io::Result<KubeletConnection> {
        let node = kontiki_api::ObjectReader::get(&*self.dispatcher.engine, "", "nodes", "", node);
        let node = node.ok_or_else(|| std::io::Error::other("it is not in the cluster"))?;
        KubeletConnection::open(&self.dispatcher.streams, &node).await
    }

    /// Reports at `/readyz` why scheduler and controllers do not run on this leader. `None` if they
    /// run, or if another master leads.
    pub fn set_controllers_failure(&self, failure: Option<String>) {
        self.health.set_controllers_failure(failure);
    }

    /// Reports at `/readyz` that this server is shutting down, so that clients move to others. It
    /// keeps serving.
    pub fn set_shutting_down(&self) {
        self.health.set_shutting_down();
    }

    /// Waits until the server is [ready](Self::is_ready) or has stopped.
    pub async fn wait_ready(&self) {
        const POLL: Duration = Duration::from_millis(2);
        while !self.is_ready() && !self.tasks.token().is_cancelled() {
            tokio::time::sleep(POLL).await;
        }
    }
}

impl std::fmt::Debug for RunningApiServer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RunningApiServer")
            .field("local_addresses", &self.local_addresses)
            .finish_non_exhaustive()
    }
}

impl ApiServer {
    /// Fills the caches, listens, and creates the bootstrap objects in the background. The server
    /// is ready when they exist.
    ///
    /// # Errors
    /// [`ApiServerStartError`]; the server does not run then.
    pub async fn start(
        config: ApiServerConfig,
        store: Arc<dyn Store>,
        metrics: &Metrics,
        tasks: &Tasks,
    ) -> Result<RunningApiServer, ApiServerStartError> {
        let clock: Arc<dyn Clock> = Arc::new(SystemClock);
        // The connections that nodes have opened to this master.
        let tunnels = Tunnels::default();
        let dialer = Arc::new(PodDialer {
            tunnels: tunnels.clone(),
            tunnels_only: config.never_dials_tunnelled_nodes,
        });
        let server_metrics = ServerMetrics::new(metrics, config.build);
        let webhook_client = WebhookClient {
            dialer: dialer.clone(),
            tasks: tasks.clone(),
            metrics: server_metrics.webhooks.clone(),
        };
        let engine = Engine::new(
            store.clone(),
            clock.clone(),
            server_metrics.clone(),
            &config,
            webhook_client,
        );
        let engine = Arc::new(engine);
        let api_services = engine.kinds().api_services();
        api_services.availability_metrics.register(metrics);
        let client_certificates = ClientCertificateVerifier::new(&config.client_ca_pem)?;
        let tls_config = tls::server(&config.serving_certificate, &client_certificates)?;
        let tokens = Arc::new(ServiceAccountTokens::new(
            &config.service_account_key_pem,
            config.service_account_issuer.clone(),
            engine.clone(),
            engine.clone(),
            clock.clone(),
        )?);
        if let Some(keys) = &config.rotated_service_account_keys {
            keys.start_applying_key_rotations(&tokens)?;
        }
        let documents = Arc::new(IssuerDocumentClient);
        let jwt = Arc::new(JwtAuthenticator::new(documents, clock.clone(), tasks));
        let mut token_authenticators: Vec<Box<dyn TokenAuthenticator>> = vec![
            Box::new(BootstrapTokenAuthenticator::new(
                engine.clone(),
                clock.clone(),
            )),
            Box::new(ServiceAccountAuthenticator(tokens.clone())),
            Box::new(jwt.clone()),
        ];
        if let Some(instances) = &config.instance_authenticator {
            token_authenticators.insert(0, Box::new(instances.clone()));
        }
        let authenticator = Arc::new(RequestAuthenticator::new(token_authenticators));
        authenticator.set_anonymous_access(config.anonymous_access.clone());
        let mut oidc_clients = Vec::new();
        if let Some(text) = &config.authentication_config {
            let issuers: Vec<String> = config
                .service_account_issuer
                .urls()
                .map(String::from)
                .collect();
            let authentication = AuthenticationConfiguration::parse(text, &issuers);
            let authentication = authentication
                .map_err(|e| ApiServerStartError::AuthenticationConfig(e.to_string()))?;
            if !matches!(authentication.anonymous, AnonymousAccess::Allowed) {
                authenticator.set_anonymous_access(authentication.anonymous.clone());
            }
            oidc_clients = authentication.oidc_clients();
            jwt.configure(authentication);
        }
        let stream_tls = StreamTls::new(config.kubelet_credentials.as_ref())?;
        let mut listeners = Vec::new();
        for address in &config.listen {
            let refuse = |source| ApiServerStartError::Listen {
                address: *address,
                source,
            };
            let listener = TcpListener::bind(address).await.map_err(refuse)?;
            // After a restart all nodes connect at once. The kernel lowers this to `somaxconn`.
            rustix::net::listen(&listener, i32::MAX).map_err(|e| refuse(e.into()))?;
            listeners.push(listener);
        }
        let local_addresses: Vec<SocketAddr> = listeners
            .iter()
            .filter_map(|l| l.local_addr().ok())
            .collect();
        let port = local_addresses.first().map_or(0, SocketAddr::port);
        let observation = Arc::new(feed_caches(&store, &engine, tasks)?);
        engine.history.start(tasks);
        let openapi = Arc::new(OpenApi::new(engine.kinds(), clock.now()));
        let aggregator = Arc::new(Aggregator {
            engine: engine.clone(),
            dialer,
            front_proxy_certificate: config.front_proxy_certificate.clone(),
            tasks: tasks.clone(),
            clients: Mutex::default(),
        });
        aggregator.start();
        let auditor = match &config.audit {
            None => None,
            Some(audit) => {
                let auditor = Auditor::start(audit, &clock, metrics, tasks);
                Some(auditor.map_err(|source| ApiServerStartError::AuditLog {
                    path: audit.log.path.clone(),
                    source,
                })?)
            }
        };
        let streams = Arc::new(StreamProxy {
            tls: stream_tls,
            tunnels,
            tunnels_only: config.never_dials_tunnelled_nodes,
            tasks: tasks.clone(),
        });
        let resource_metrics = ResourceMetrics::new(engine.clone(), streams.clone(), tasks);
        let flow_control = FlowControl::new(metrics, config.memory.clone());
        let dispatcher = Arc::new(Dispatcher {
            flow_control: flow_control.clone(),
            resource_metrics,
            streams,
            engine,
            tokens,
            auditor,
            aggregator,
            authenticator: authenticator.clone(),
        });
        let health = Arc::new(Health::default());

        let unfenced_api = InProcessApi::new(dispatcher.clone(), observation);
        let router = Arc::new(Router {
            authenticator,
            revocations: config.revocations.clone(),
            deleted_nodes: Arc::new(DeletedNodes::follow(store.clone())?),
            recent_clients: config.recent_clients.clone(),
            dispatcher: dispatcher.clone(),
            build: config.build,
            cluster_id: ClusterId::default(),
            discovery: DiscoveryCache::default(),
            openapi,
            health: health.clone(),
            metrics: server_metrics.clone(),
            endpoints: config.custom_endpoints.clone(),
            dashboard: config.dashboard,
            sessions: Sessions::new(store.clone()),
            client_certificates,
            oidc_clients,
            explain: config.explain,
            in_process: unfenced_api.clone(),
            flow_control: flow_control.clone(),
            tasks: tasks.clone(),
            started_at: clock.now(),
            clock,
            address: SocketAddr::new(config.advertise_address, port).to_string(),
        });
        let server = listener::new(tls_config, metrics);
        for socket in listeners {
            let router = router.clone();
            let handler = move |peer| listener::handler(router.clone(), peer);
            tasks.spawn(
                "apiserver",
                server.clone().serve(socket, tasks.token().clone(), handler),
            );
        }

        let in_process: Arc<dyn Api> = Arc::new(unfenced_api.clone());
        flowcontrol::start(
            &flow_control,
            &in_process,
            store.leadership(),
            &health,
            tasks,
        );
        let (task_health, token) = (health.clone(), tasks.token().clone());
        tasks.spawn_transient("apiserver bootstrap", async move {
            let maintained = maintain_bootstrap_objects(&router, &config, port, &task_health);
            token.run_until_cancelled(maintained).await;
        });
        crd_controllers::start(&in_process, &dispatcher, tasks);
        Ok(RunningApiServer {
            local_addresses,
            in_process,
            dispatcher,
            health,
            tasks: tasks.clone(),
            unfenced_api,
        })
    }
}

/// Loads the caches, and lets them follow the store's changes and compactions.
fn feed_caches(
    store: &Arc<dyn Store>,
    engine: &Engine,
    tasks: &Tasks,
) -> Result<ObserverRegistration, StoreError> {
    let (feed, store) = (engine.cache_feed(), store.clone());
    let registration = store.observe(Range::prefix(keys::OBJECTS_PREFIX), feed.clone())?;
    tasks.spawn_until_cancelled("cache compaction", async move {
        loop {
            tokio::time::sleep(CACHE_COMPACTION_INTERVAL).await;
            feed.compact(store.compacted_revision());
        }
    });
    Ok(registration)
}

/// Creates the bootstrap objects, and again for each version of Kubernetes that is served.
async fn maintain_bootstrap_objects(
    router: &Router,
    config: &ApiServerConfig,
    port: u16,
    health: &Health,
) {
    let engine = &router.dispatcher.engine;
    loop {
        let version = engine.kinds().version();
        let mut backoff = Backoff::new(BOOTSTRAP_DELAY_INITIAL, BOOTSTRAP_DELAY_MAX);
        while let Err(e) = bootstrap::run(engine, &router.discovery(), config, port).await {
            tracing::warn!(error = %e, "the bootstrap objects cannot be created yet");
            tokio::time::sleep(backoff.next_delay()).await;
        }
        health.set_ready();
        tracing::info!(kubernetes = %version, "the API is ready");
        let is_superseded = async {
            if version == KubernetesVersion::newest() {
                return std::future::pending().await;
            }
            while engine.kinds().version() == version {
                tokio::time::sleep(VERSION_POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            () = is_superseded => {}
            () = recreate_bootstrap_objects_periodically(engine, config, port) => {}
        }
    }
}

/// Periodically recreates deleted bootstrap objects. A failure to create the Service `kubernetes`
/// is logged once.
async fn recreate_bootstrap_objects_periodically(
    engine: &Engine,
    config: &ApiServerConfig,
    port: u16,
) {
    let mut is_reported = false;
    loop {
        tokio::time::sleep(RESTORE_INTERVAL).await;
        match bootstrap::ensure_essential_objects(engine, config, port).await {
            Ok(service_error) => {
                let was_reported = std::mem::replace(&mut is_reported, service_error.is_some());
                match (service_error, was_reported) {
                    (Some(e), false) => {
                        tracing::warn!(error = %e, "pods cannot reach the API by the Service kubernetes");
                    }
                    (None, true) => tracing::info!("the Service kubernetes exists again"),
                    _ => {}
                }
            }
            Err(e) => tracing::warn!(error = %e, "deleted bootstrap objects cannot be created yet"),
        }
    }
}
