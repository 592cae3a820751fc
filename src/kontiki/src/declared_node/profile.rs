//! `--profile cis`: the defaults that the CIS Kubernetes Benchmark asks for. A document that the
//! administrator sets replaces the corresponding default.

use kontiki_apiserver::AnonymousAccess;

/// Logs the metadata of requests. It leaves out the steady reads and heartbeats of the cluster's
/// own components, and all bodies, which can hold secrets.
pub(super) const CIS_AUDIT_POLICY: &str = r#"
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules:
- {level: None, nonResourceURLs: ["/livez*", "/readyz*", "/healthz*"]}
- {level: None, users: ["system:apiserver"], verbs: [get, list, watch]}
- {level: None, resources: [{group: coordination.k8s.io, resources: [leases]}], verbs: [get, update]}
- {level: Metadata}
"#;

/// Enforces the level `baseline` outside of `kube-system`, unless a namespace has another label.
pub(crate) const CIS_ADMISSION: &str = "
apiVersion: apiserver.config.k8s.io/v1
kind: AdmissionConfiguration
plugins:
- name: PodSecurity
  configuration:
    apiVersion: pod-security.admission.config.k8s.io/v1
    kind: PodSecurityConfiguration
    defaults: {enforce: baseline, warn: restricted, audit: restricted}
    exemptions: {namespaces: [kube-system]}
";

/// Load balancers check the health without credentials, and a machine that joins has none yet.
pub(crate) fn cis_anonymous_access() -> AnonymousAccess {
    let cluster_info = "/api/v1/namespaces/kube-public/configmaps/cluster-info";
    let paths = ["/livez", "/readyz", "/healthz", "/version", cluster_info];
    AnonymousAccess::Paths(paths.map(String::from).into())
}
