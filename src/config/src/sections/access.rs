//! The API server: how clients reach it, who they are, and what they may create.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use crate::forms;
use crate::value::choice;
use crate::value::documents::{Document, PodSecurity};

choice! {
    /// How masters connect to kubelets.
    pub enum NodeAccess as "WAY" {
        /// Directly, or else through the tunnel that the node opens.
        Auto = "auto",
        Tunnel = "tunnel",
    }
}

choice! {
    /// Whether the dashboard is served.
    pub enum DashboardMode as "MODE" {
        On = "on",
        Off = "off",
    }
}

crate::settings! {
    /// How clients reach the API.
    #[section("api", Masters)]
    pub struct ApiSettings {
        /// Port of the API server
        #[setting(Local, Restart)]
        pub port: u16 = "6443",
        /// Address that the API server advertises
        #[setting(OneMachine, Restart, computed("the node's address"))]
        pub advertise_address: IpAddr,
        /// Further names and addresses in the API server's certificate. A master's own are added to
        /// those of the cluster
        #[setting(Cluster, Restart, form(forms::certificate_name))]
        pub names: Vec<String>,
        /// Address of the API server that moves to a healthy master, on the masters' link; 0.0.0.0
        /// for none
        #[setting(Cluster, Restart)]
        pub virtual_ip: Option<IpAddr>,
        /// How masters connect to kubelets: auto (directly, with the tunnel that the node opens as
        /// fallback) or tunnel
        #[setting(Cluster, Restart)]
        pub node_access: NodeAccess = "auto",
        /// The dashboard at /dashboard/ of the API server
        #[setting(Cluster, Restart)]
        pub dashboard: DashboardMode = "on",
    }
}

crate::settings! {
    /// Who can log in, and the tokens and certificates that the cluster issues.
    #[section("authentication", Masters)]
    pub struct AuthenticationSettings {
        /// AuthenticationConfiguration with the OpenID Connect issuers whose users can log in, and
        /// the rules for anonymous requests
        #[setting(Cluster, Restart)]
        pub configuration: Option<Document>,
        /// Issuer URL in tokens of service accounts; further URLs are accepted too
        #[setting(Cluster, Restart, form(forms::issuer_url),
            computed("https://kubernetes.default.svc.DOMAIN, which is always accepted"))]
        pub service_account_issuers: Vec<String>,
        /// URL at which services outside of the cluster get the public keys of these tokens
        #[setting(Cluster, Restart, form(forms::issuer_url), shown_as("URL"),
            computed("/openid/v1/jwks of the master"))]
        pub service_account_jwks_uri: Option<String>,
        /// Validity of certificates that the cluster signs for nodes and users
        #[setting(Cluster, Restart)]
        pub signing_duration: Duration = "8760h",
    }
}

crate::settings! {
    /// The audit log, which each master writes to its own disk.
    #[section("audit", Masters)]
    pub struct AuditSettings {
        /// Policy of audit.k8s.io/v1: which requests to the API are logged
        #[setting(Cluster, Restart)]
        pub policy: Option<Document>,
        /// File of the audit log
        #[setting(Local, Restart, shown_as("FILE"))]
        pub path: PathBuf = "/var/log/kontiki/audit.log",
        /// Size in megabytes at which a new audit log begins
        #[setting(Cluster, Restart, range(1, 4_294_967_295))]
        pub max_size_mb: u32 = "100",
        /// Age in days at which old audit logs are removed; 0 to keep them
        #[setting(Cluster, Restart)]
        pub max_age_days: u32 = "30",
        /// Number of old audit logs to keep; 0 for all
        #[setting(Cluster, Restart)]
        pub max_backups: u32 = "10",
    }
}

crate::settings! {
    /// The defaults of admission.
    #[section("admission", Masters)]
    pub struct AdmissionSettings {
        /// Defaults and exemptions of a PodSecurityConfiguration, as in {defaults: {enforce:
        /// baseline}}. The flag also takes an AdmissionConfiguration
        #[setting(Cluster, Restart)]
        pub pod_security: Option<PodSecurity>,
    }
}

crate::settings! {
    /// The scheduler.
    #[section("scheduler", Masters)]
    pub struct SchedulerSettings {
        /// KubeSchedulerConfiguration with the profiles of the scheduler
        #[setting(Cluster, Restart)]
        pub configuration: Option<Document>,
    }
}
