//! The certificates of a master and of its own node, with kubeadm's file names. Every master has
//! the cluster's CA key and issues its certificates itself; they are renewed while the master runs.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use kontiki_api::user::{CLUSTER_ADMINS, MASTERS};
use kontiki_base::clock::JumpDetector;
use kontiki_base::{SystemClock, Tasks};
use kontiki_client::{ConnectionTimeouts, RestClient, RestClientConfig};
use kontiki_join::NodeIdentity;
use kontiki_pki::ca::{FRONT_PROXY_COMMON_NAME, SubjectAltNames};
use kontiki_pki::files::{self, ReadableBy};
use kontiki_pki::tls::ReloadableCertificate;
use kontiki_pki::{CertificateProfile, Lifetime, PeerKey, Pki, RevocationList, kubeconfig};
use kontiki_raft::PeerConfig;

use crate::certificate_metrics::KubeletCertificateMetrics;
use crate::config::KontikiConfig;

/// The kubeconfig of administrators.
pub const ADMIN_KUBECONFIG: &str = "admin.kubeconfig";
/// The kubeconfig with the address of this master. It exists only if the admin kubeconfig uses the
/// virtual IP, the address that moves between the masters.
pub const LOCAL_KUBECONFIG: &str = "local.kubeconfig";
/// The kubeconfig for emergencies, to which RBAC and flow control do not apply.
pub const SUPER_ADMIN_KUBECONFIG: &str = "super-admin.kubeconfig";
/// Certificates are valid for a year and due for renewal months before.
const RENEWAL_CHECK_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// The keys and certificates of a master.
pub struct MasterCertificates {
    /// The CAs and the service-account key.
    pub pki: Pki,
    /// The serving certificate of the API server.
    pub apiserver: ReloadableCertificate,
    /// The API server's client certificate for kubelets.
    pub kubelet_client: ReloadableCertificate,
    /// The API server's client certificate for extension servers.
    pub front_proxy: ReloadableCertificate,
    /// The serving certificate of this node's kubelet.
    pub kubelet_server: ReloadableCertificate,
    /// An API client with the identity of this node.
    pub node_client: RestClient,
    /// The same for pushed images, which also uses the other masters.
    pub all_masters_client: RestClient,
    /// The metrics of the two certificates of this node.
    pub kubelet_metrics: KubeletCertificateMetrics,
}

/// The node's name and address for its certificates.
pub fn node_identity(config: &KontikiConfig) -> NodeIdentity {
    NodeIdentity {
        name: config.node.name.clone(),
        address: config.node.ip.primary(),
    }
}

/// The connection to other masters, with a new certificate for this master's lasting key.
///
/// # Errors
/// The key cannot be read or written.
pub fn peer_config(config: &KontikiConfig, pki: &Pki) -> Result<PeerConfig> {
    let files = config.dirs().peer_key_files();
    let key = PeerKey::load_or_generate(&files, Some(pki.keys()))?;
    if let Some(e) = key.save(&files, pki.keys())? {
        let error = kontiki_base::error_chain(&e);
        tracing::warn!(
            error,
            "a copy of peer.key is outdated or not encrypted; make room on the disk and restart"
        );
    }
    let profile = CertificateProfile::peer(&config.node.name, &[config.store.peer_address]);
    let identity = key.certify(pki.peer_ca(), &profile)?;
    Ok(PeerConfig {
        listen: SocketAddr::new(config.node.bind_address, config.store.peer_port),
        ca_pem: pki.keys().peer_cas_pem(),
        cert_pem: identity.cert_pem,
        key_pem: identity.key_pem,
    })
}

/// The URL of the virtual IP, if there is one.
pub fn virtual_ip_url(config: &KontikiConfig) -> Option<String> {
    let ip = config.api.virtual_ip?;
    Some(format!("https://{}", SocketAddr::new(ip, config.api.port)))
}

/// The URL of this master for clients on the same machine.
pub fn local_url(config: &KontikiConfig) -> String {
    let ip = if config.node.bind_address.is_unspecified() {
        config.api.advertise_address
    } else {
        config.node.bind_address
    };
    format!("https://{}", SocketAddr::new(ip, config.api.port))
}

impl MasterCertificates {
    /// Loads the certificates, reissues any that is missing, expires soon or has outdated names,
    /// and writes the kubeconfigs.
    ///
    /// # Errors
    /// A file exists but is not usable; it is left unchanged.
    pub fn load_or_issue(config: &KontikiConfig, pki: Pki) -> Result<MasterCertificates> {
        let client = RestClientConfig {
            masters: vec![local_url(config)],
            ca_pem: pki.keys().trust().ca_pem,
            timeouts: ConnectionTimeouts::FAILOVER,
            ..RestClientConfig::default()
        };
        let certificates = MasterCertificates {
            pki,
            apiserver: ReloadableCertificate::default(),
            kubelet_client: ReloadableCertificate::default(),
            front_proxy: ReloadableCertificate::default(),
            kubelet_server: ReloadableCertificate::default(),
            node_client: RestClient::new(&client)?,
            all_masters_client: RestClient::new(&client)?,
            kubelet_metrics: KubeletCertificateMetrics::default(),
        };
        certificates.renew(config)?;
        Ok(certificates)
    }

    /// Reissues the certificates that are due for renewal, and loads all certificates into the
    /// running servers and clients.
    fn renew(&self, config: &KontikiConfig) -> Result<()> {
        let (pki, ca_pem) = (&self.pki, &self.pki.keys().trust().ca_pem);
        let names = apiserver_names(config);
        let profile =
            CertificateProfile::server("kube-apiserver", &names.dns_names, &names.addresses);
        self.apiserver
            .replace(&pki.load_or_issue_identity("apiserver", &profile)?)?;
        // The user has no group: RBAC grants it access to nodes only, and kubelets recognize it by
        // name.
        let profile = CertificateProfile {
            common_name: "kube-apiserver-kubelet-client".into(),
            client: true,
            ..CertificateProfile::default()
        };
        let ca = pki.keys().kubelet_client_ca()?;
        let client = pki.load_or_issue(&ca, "apiserver-kubelet-client", &profile)?;
        self.kubelet_client.replace(&client)?;
        // This user has no permissions of its own: extension servers accept the users that it names
        // in request headers.
        let profile = CertificateProfile {
            common_name: FRONT_PROXY_COMMON_NAME.into(),
            client: true,
            ..CertificateProfile::default()
        };
        let front_proxy =
            pki.load_or_issue(&pki.ca().front_proxy_ca()?, "front-proxy-client", &profile)?;
        self.front_proxy.replace(&front_proxy)?;
        let own_node = node_identity(config);
        let kubelet = pki.load_or_issue(
            &pki.ca().kubelet_serving_ca()?,
            "kubelet",
            &own_node.serving_profile(),
        )?;
        self.kubelet_server.replace(&kubelet)?;
        self.kubelet_metrics.server.set_current(&kubelet);
        // `kontiki init` reads these files.
        let profile = CertificateProfile::machine_api(Lifetime::Year).for_master();
        pki.load_or_issue_identity("machine-api", &profile)?;
        let node = pki.load_or_issue_identity("node", &own_node.client_profile())?;
        self.node_client.replace_identity(ca_pem, &node)?;
        self.all_masters_client.replace_identity(ca_pem, &node)?;
        self.kubelet_metrics.client.set_current(&node);

        let cluster = config.cluster.name.clone();
        let cluster = cluster.unwrap_or_else(|| kubeconfig::default_cluster_name(ca_pem));
        let write_for = |(name, user, group), file: &str, url: &str| {
            let identity =
                pki.load_or_issue_identity(name, &CertificateProfile::client(user, group))?;
            let text = kubeconfig::with_identity(&cluster, url, ca_pem, user, &identity);
            let path = config.config_dir.join(file);
            files::write(&path, &text, ReadableBy::Owner)
                .with_context(|| format!("cannot write {file}"))
        };
        let write = |file, url| write_for(("admin", "kubernetes-admin", CLUSTER_ADMINS), file, url);
        let (local, virtual_url) = (local_url(config), virtual_ip_url(config));
        write_for(
            ("super-admin", "kubernetes-super-admin", MASTERS),
            SUPER_ADMIN_KUBECONFIG,
            &local,
        )?;
        if virtual_url.is_some() {
            write(LOCAL_KUBECONFIG, &local)?;
        } else {
            let _not_there = std::fs::remove_file(config.config_dir.join(LOCAL_KUBECONFIG));
        }
        write(ADMIN_KUBECONFIG, virtual_url.as_ref().unwrap_or(&local))
    }

    /// Renews the certificates periodically, when the clock is set, and when one is revoked, until
    /// the task group stops.
    pub fn start_renewal(
        self: &Arc<Self>,
        config: &KontikiConfig,
        revocations: &RevocationList,
        tasks: &Tasks,
    ) {
        let mut revoked = revocations.changes();
        let (certificates, config) = (self.clone(), config.clone());
        let mut jumps = JumpDetector::default();
        tasks.spawn_until_cancelled("certificates", async move {
            loop {
                tokio::select! {
                    () = jumps.sleep(&SystemClock, RENEWAL_CHECK_INTERVAL) => {}
                    // A revocation covers the whole second of its creation.
                    Ok(()) = revoked.changed() => tokio::time::sleep(Duration::from_secs(1)).await,
                }
                if let Err(e) = certificates.renew(&config) {
                    certificates.kubelet_metrics.client.count_failed_renewal();
                    certificates.kubelet_metrics.server.count_failed_renewal();
                    let error = format!("{e:#}");
                    tracing::warn!(error, "the certificates of this master cannot be renewed");
                }
            }
        });
    }
}

/// The DNS names and addresses of the API server's certificate.
pub fn apiserver_names(config: &KontikiConfig) -> SubjectAltNames {
    let domain = &config.network.domain;
    let mut dns_names = vec![
        "kubernetes".to_owned(),
        "kubernetes.default".to_owned(),
        "kubernetes.default.svc".to_owned(),
        format!("kubernetes.default.svc.{domain}"),
        "localhost".to_owned(),
        config.node.name.clone(),
    ];
    let mut addresses = vec![
        IpAddr::V4(Ipv4Addr::LOCALHOST),
        config.api_service_ip(),
        config.api.advertise_address,
        config.node.ip.primary(),
    ];
    addresses.extend(config.node.ip.secondary());
    addresses.extend(config.node.external_ip.into_iter().flatten());
    if !config.node.bind_address.is_unspecified() {
        addresses.push(config.node.bind_address);
    }
    addresses.extend(config.api.virtual_ip);
    for san in &config.api.names {
        match san.parse() {
            Ok(ip) => addresses.push(ip),
            Err(_) => dns_names.push(san.clone()),
        }
    }
    addresses.sort();
    addresses.dedup();
    SubjectAltNames {
        dns_names,
        addresses,
    }
}
