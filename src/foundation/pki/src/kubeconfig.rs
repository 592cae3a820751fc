//! Generates the text of kubeconfig files with embedded credentials. No I/O.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kontiki_json::json;

use crate::Identity;

/// A kubeconfig without a user, as in the ConfigMap `cluster-info`.
pub fn without_user(server: &str, ca_pem: &str) -> String {
    let config = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "", "cluster": {
            "server": server,
            "certificate-authority-data": STANDARD.encode(ca_pem),
        }}],
        "users": [],
        "contexts": [],
        "current-context": "",
    });
    format!("{config:#}\n")
}

/// A kubeconfig for this server and identity, as JSON, which is valid YAML.
pub fn with_identity(
    cluster: &str,
    server: &str,
    ca_pem: &str,
    user: &str,
    identity: &Identity,
) -> String {
    let context = format!("{user}@{cluster}");
    let config = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": cluster, "cluster": {
            "server": server,
            "certificate-authority-data": STANDARD.encode(ca_pem),
        }}],
        "users": [{"name": user, "user": {
            "client-certificate-data": STANDARD.encode(&identity.cert_pem),
            "client-key-data": STANDARD.encode(&identity.key_pem),
        }}],
        "contexts": [{"name": context, "context": {"cluster": cluster, "user": user}}],
        "current-context": context,
    });
    format!("{config:#}\n")
}
