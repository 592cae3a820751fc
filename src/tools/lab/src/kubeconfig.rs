//! Renders the admin kubeconfig of a lab (a local test cluster): one context for the cluster, and
//! one for each master. No I/O.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kontiki_client::Kubeconfig;
use kontiki_json::json;

/// The context for any running master.
const CLUSTER_CONTEXT: &str = "lab";
const USER: &str = "kubernetes-admin";

/// Renders the kubeconfig. `masters` are names and forwarded ports on 127.0.0.1; `cluster_port` is
/// forwarded to any of them.
pub(crate) fn render(admin: &Kubeconfig, cluster_port: u16, masters: &[(String, u16)]) -> String {
    let identity = admin.identity.as_ref();
    let key = identity.map(|i| kontiki_pki::kubeconfig::client_key(&i.key_pem));
    let data = |pem: Option<&String>| pem.map(|p| STANDARD.encode(p));
    let names: Vec<(&str, u16)> = std::iter::once((CLUSTER_CONTEXT, cluster_port))
        .chain(masters.iter().map(|(name, port)| (name.as_str(), *port)))
        .collect();
    let clusters: Vec<_> = names
        .iter()
        .map(|(name, port)| {
            json!({"name": format!("{name}/127.0.0.1:{port}"), "cluster": {
                "server": format!("https://127.0.0.1:{port}"),
                "certificate-authority-data": STANDARD.encode(&admin.ca_pem),
            }})
        })
        .collect();
    // The entries of two labs must not hide each other in a merged kubeconfig.
    let user = format!("{USER}@{CLUSTER_CONTEXT}/127.0.0.1:{cluster_port}");
    let contexts: Vec<_> = names
        .iter()
        .map(|(name, port)| {
            let cluster = format!("{name}/127.0.0.1:{port}");
            json!({"name": name, "context": {"cluster": cluster, "user": user}})
        })
        .collect();
    let config = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": clusters,
        "users": [{"name": user, "user": {
            "client-certificate-data": data(identity.map(|i| &i.cert_pem)),
            "client-key-data": data(key.as_ref()),
        }}],
        "contexts": contexts,
        "current-context": CLUSTER_CONTEXT,
    });
    format!("{config:#}\n")
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn the_current_context_is_the_cluster() {
        let identity = kontiki_pki::Identity {
            cert_pem: "certificate".to_owned(),
            key_pem: "key".to_owned(),
        };
        let admin = Kubeconfig {
            server: "https://192.0.2.11:6443".to_owned(),
            ca_pem: "ca".to_owned(),
            identity: Some(identity),
            token: None,
        };
        let text = render(&admin, 4000, &[("master-1".to_owned(), 4001)]);
        let read = Kubeconfig::parse(&text, Path::new("x")).expect("valid");
        assert_eq!(read.server, "https://127.0.0.1:4000");
        assert_eq!(read.ca_pem, "ca");
        assert_eq!(read.identity.expect("one").key_pem, "key");
        assert!(text.contains("https://127.0.0.1:4001"));
    }
}
