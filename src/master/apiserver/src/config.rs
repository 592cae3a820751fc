//! [`ApiServerConfig`]: the addresses, credentials and options with which the API server is
//! started. No I/O.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use futures::future::BoxFuture;
use ipnet::IpNet;
use kontiki_api::{ApiError, ServedVersion};
use kontiki_auth::authenticator::{AnonymousAccess, RecentClients};
use kontiki_auth::serviceaccount::TokenIssuer;
use kontiki_base::BuildInfo;
use kontiki_base::DualStack;
use kontiki_customendpoints::CustomEndpoints;
use kontiki_json::Value;
use kontiki_pki::RevocationList;
use kontiki_pki::tls::ReloadableCertificate;
use kontiki_reconcile::Api;
use kontiki_storage::service_account_keys::ServiceAccountKeys;

use crate::admission::AdmissionConfiguration;
use crate::audit::AuditConfig;

/// Returns a file of the dashboard by its name, compressed with gzip.
pub type DashboardFiles = fn(&str) -> Option<&'static [u8]>;

/// Answers a request for `/kontiki/v1/why` with this query. The API has the rights of its user.
pub type Explain =
    fn(Arc<dyn Api>, Vec<(String, String)>) -> BoxFuture<'static, Result<Value, ApiError>>;

/// The configuration of an API server.
#[derive(Clone)]
pub struct ApiServerConfig {
    /// The addresses to listen on. Port 0 selects a free port.
    pub listen: Vec<SocketAddr>,
    /// The address under which clients in the cluster reach it: the endpoint of the Service
    /// `default/kubernetes`.
    pub advertise_address: IpAddr,
    /// The serving certificate. It can be replaced while the server runs.
    pub serving_certificate: ReloadableCertificate,
    /// The CAs whose client certificates are accepted.
    pub client_ca_pem: String,
    /// The former client CAs and front proxy CAs, which extension servers must no longer trust.
    pub retired_cas_pem: Vec<String>,
    /// The client certificates that are refused.
    pub revocations: RevocationList,
    /// Receives the clients that connect.
    pub recent_clients: Arc<RecentClients>,
    /// The key that signs the tokens of service accounts (PKCS #8; ECDSA P-256 or RSA).
    pub service_account_key_pem: String,
    /// The rotated signing keys that supersede that key; `None` if rotation is not available.
    pub rotated_service_account_keys: Option<Arc<ServiceAccountKeys>>,
    /// The issuer of service account tokens.
    pub service_account_issuer: TokenIssuer,
    /// The requests that need no credential, unless the following configuration restricts them
    /// itself.
    pub anonymous_access: AnonymousAccess,
    /// The text of an `AuthenticationConfiguration`: token issuers, and rules for anonymous
    /// requests.
    pub authentication_config: Option<String>,
    /// Authenticates the cloud instances that join as workers.
    pub instance_authenticator: Option<Arc<dyn kontiki_auth::authenticator::TokenAuthenticator>>,
    /// Whether nodes have the permissions of upstream's mode `Node`, beside those of RBAC.
    pub has_node_authorizer: bool,
    /// The credentials for kubelets. Without them logs and exec are refused.
    pub kubelet_credentials: Option<KubeletAccess>,
    /// The client certificate for extension servers, with the name
    /// [`kontiki_pki::ca::FRONT_PROXY_COMMON_NAME`].
    pub front_proxy_certificate: ReloadableCertificate,
    /// The CA of that certificate, which is published to extension servers.
    pub front_proxy_ca_pem: String,
    /// Whether a node that has opened a tunnel (a reverse connection) to this server is reached
    /// only through it, and not dialled directly.
    pub never_dials_tunnelled_nodes: bool,
    /// The ranges of the cluster IPs.
    pub service_cidr: DualStack<IpNet>,
    /// The first and last node port.
    pub node_ports: (u16, u16),
    /// The configuration of the admission plugins.
    pub admission: AdmissionConfiguration,
    /// The handler for Kontiki's own endpoints under `/kontiki/v1/`; without it they return 404.
    pub custom_endpoints: Option<Arc<dyn CustomEndpoints>>,
    /// `None` turns the dashboard off, and ends its sessions.
    pub dashboard: Option<DashboardFiles>,
    /// `None` gives no explanations.
    pub explain: Option<Explain>,
    /// How long the history keeps changes; zero keeps none.
    pub history_retention: tokio::sync::watch::Receiver<std::time::Duration>,
    /// The audit log; `None` logs no requests.
    pub audit: Option<AuditConfig>,
    /// The version of Kubernetes to serve. It can change while the server runs.
    pub served_version: ServedVersion,
    /// The memory of the process, of which caches and requests get shares.
    pub memory: Arc<kontiki_cost::ProcessMemory>,
    /// What `/version` reports about the program.
    pub build: BuildInfo,
}

impl std::fmt::Debug for ApiServerConfig {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ApiServerConfig")
            .field("listen", &self.listen)
            .field("advertise", &self.advertise_address)
            .finish_non_exhaustive()
    }
}

/// The credentials for kubelets.
#[derive(Clone, Debug)]
pub struct KubeletAccess {
    /// The client certificate.
    pub certificate: ReloadableCertificate,
    /// The CA that signed the kubelets' serving certificates.
    pub ca_pem: String,
    /// The CA that [`FormerKubeletCa::Cluster`] stands for.
    pub cluster_ca_pem: String,
}

/// How the former API server has verified the kubelet of a Node that is being taken over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FormerKubeletCa {
    /// With the cluster's CA, as in k3s.
    Cluster,
    /// Not at all, as with kubeadm, whose kubelets sign their own certificates.
    None,
}

impl FormerKubeletCa {
    /// The label of the Node. A kubelet cannot set one with this prefix.
    pub const LABEL: &str = "node-restriction.kubernetes.io/kontiki-former-kubelet-ca";

    /// The value of the label.
    pub fn as_str(self) -> &'static str {
        match self {
            FormerKubeletCa::Cluster => "cluster",
            FormerKubeletCa::None => "none",
        }
    }

    pub(crate) fn parse(label: &str) -> Option<FormerKubeletCa> {
        let all = [FormerKubeletCa::Cluster, FormerKubeletCa::None];
        all.into_iter().find(|ca| ca.as_str() == label)
    }
}

impl ApiServerConfig {
    /// The address of the Service `default/kubernetes`: the first of the primary service range.
    pub fn kubernetes_service_ip(&self) -> IpAddr {
        kontiki_base::ip::nth_address(self.service_cidr.primary(), 1)
    }
}
