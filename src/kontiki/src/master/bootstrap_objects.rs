//! Builds the objects that a cluster has from its first start, in addition to the Kubernetes
//! defaults: the cluster DNS Service, bootstrap tokens, and the objects that workers need to join
//! ([`kontiki_join`]). No I/O.

use jiff::Timestamp;
use kontiki_api::catalogue::known;
use kontiki_api::local_volumes;
use kontiki_cli::{JoinRole, TokenSpec, token_secret};
use kontiki_config::{DnsServer, NetworkMode};
use kontiki_installation::version::VERSION;
use kontiki_installation::{KontikiConfig, certificates};
use kontiki_join::bootstrap_object::{ApplyMode, BootstrapObject};
use kontiki_join::kubeadm::{self, ClusterConfiguration};
use kontiki_join::node_agent_rbac;
use kontiki_json::{Value, json};
use kontiki_pki::bootstrap::{CLUSTER_INFO_KUBECONFIG, CLUSTER_INFO_NAME, CLUSTER_INFO_NAMESPACE};
use kontiki_pki::{BootstrapToken, Ca, ClusterKeys, kubeconfig};
use kontiki_proxy::views::{PROXY_NAME, PROXY_NAME_LABEL};

const NAMESPACE: &str = "kube-system";

/// The objects of a cluster with this configuration.
///
/// # Errors
/// The CA of kubelets cannot be derived.
pub(crate) fn objects(
    config: &KontikiConfig,
    keys: &ClusterKeys,
) -> Result<Vec<BootstrapObject>, kontiki_pki::Error> {
    let mut configuration = ClusterConfiguration::from(&config.cluster_settings());
    let mode = config.network.built_in_mode();
    if mode.is_some_and(|mode| mode != NetworkMode::WireGuard) && !config.network.unencrypted_sites
    {
        configuration.pod_network.only_site = Some(config.node.site.clone().unwrap_or_default());
    }
    let mut objects = kubeadm::objects(&configuration, *VERSION);
    objects.extend(node_agent_rbac::objects());
    objects.push(cluster_viewer_role());
    let init = &config.cluster.init;
    let tokens = [
        (JoinRole::Server, &init.master_token),
        (JoinRole::Worker, &init.worker_token),
    ];
    let tokens = tokens.into_iter();
    let tokens =
        tokens.filter_map(|(role, t)| Some((role, BootstrapToken::parse(t.as_ref()?.expose())?)));
    objects.extend(tokens.map(|(role, token)| {
        let spec = TokenSpec::for_machine_configs(role, "from the cluster's beginning");
        BootstrapObject {
            resource: known::secrets(),
            namespace: NAMESPACE,
            object: token_secret(&token, &spec, Timestamp::now()),
            // A deleted token must not become valid again.
            mode: ApplyMode::CreateOnce,
        }
    }));
    // During a takeover, the existing Service leads the former kubelets' pods to CoreDNS.
    let has_dns = config.network.dns == DnsServer::Kontiki;
    objects.extend(has_dns.then(|| BootstrapObject {
        resource: known::services(),
        namespace: NAMESPACE,
        object: dns_service(config),
        mode: ApplyMode::EnsureExists,
    }));
    objects.push(BootstrapObject {
        resource: known::storageclasses(),
        namespace: "",
        object: local_volumes::built_in_class(),
        mode: ApplyMode::EnsureExists,
    });
    // `cluster-info` names the virtual IP that moves between the masters, if there is one. After
    // the options remove it, no master serves that address, so this master's own address replaces
    // it.
    let own_url = || {
        let is_removed = config.removes_api_virtual_ip;
        is_removed.then(|| certificates::local_url(config))
    };
    let url = certificates::virtual_ip_url(config).or_else(own_url);
    objects.extend(url.map(|url| cluster_info(&url, &keys.trust().ca_pem)));
    objects.push(BootstrapObject {
        resource: known::configmaps(),
        namespace: NAMESPACE,
        object: json!({
            "apiVersion": "v1", "kind": "ConfigMap",
            "metadata": {"name": node_agent_rbac::KUBELET_CA_CONFIG_MAP},
            "data": {"ca.crt": keys.derived_cas_pem(Ca::kubelet_serving_ca)?},
        }),
        mode: ApplyMode::ReconcileField("data"),
    });
    Ok(objects)
}

/// The ConfigMap that machines read before they join, with the virtual IP, or the address of this
/// master after the virtual IP was removed.
fn cluster_info(server: &str, ca_pem: &str) -> BootstrapObject {
    BootstrapObject {
        resource: known::configmaps(),
        namespace: CLUSTER_INFO_NAMESPACE,
        object: json!({
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": {"name": CLUSTER_INFO_NAME, "namespace": CLUSTER_INFO_NAMESPACE},
            "data": {CLUSTER_INFO_KUBECONFIG: kubeconfig::without_user(server, ca_pem)},
        }),
        mode: ApplyMode::ReconcileField("data"),
    }
}

/// The role for dashboards and colleagues that read the state of the cluster itself. It leaves out
/// Addons, which may contain Secrets.
fn cluster_viewer_role() -> BootstrapObject {
    let resource =
        kontiki_api::catalogue::by_name("rbac.authorization.k8s.io", "v1", "clusterroles");
    BootstrapObject {
        resource: resource.expect("it is in the catalogue"),
        namespace: "",
        object: json!({
            "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole",
            "metadata": {"name": "kontiki:cluster-viewer"},
            "rules": [{
                "apiGroups": [kontiki_api::own_kinds::GROUP],
                "resources": ["clusterconfigs", "machines", "revocations"],
                "verbs": ["get", "list", "watch"],
            }],
        }),
        mode: ApplyMode::ReconcileField("rules"),
    }
}

/// Name, labels and ports match CoreDNS, because tools depend on them. The Service has no selector:
/// the agent of each node serves the address itself, and a label keeps other proxies from it.
fn dns_service(config: &KontikiConfig) -> Value {
    let port = |name: &str, protocol: &str| json!({"name": name, "port": 53, "targetPort": 53, "protocol": protocol});
    json!({
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {
            "name": "kube-dns",
            "namespace": NAMESPACE,
            "labels": {
                "k8s-app": "kube-dns",
                "kubernetes.io/cluster-service": "true",
                "kubernetes.io/name": "CoreDNS",
                PROXY_NAME_LABEL: PROXY_NAME,
            },
        },
        "spec": {
            "clusterIP": config.network.dns_address.to_string(),
            "ports": [port("dns", "UDP"), port("dns-tcp", "TCP")],
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_info_does_not_keep_a_removed_virtual_ip() {
        let server = |yaml: &str, is_removed| {
            let mut config = KontikiConfig::fake(yaml);
            config.removes_api_virtual_ip = is_removed;
            let own = certificates::local_url(&config);
            let objects = objects(&config, &ClusterKeys::create().expect("keys"));
            let objects = objects.expect("built");
            let is_info = |o: &&BootstrapObject| o.object["metadata"]["name"] == CLUSTER_INFO_NAME;
            let info = objects.iter().find(is_info)?;
            let text = info.object["data"][CLUSTER_INFO_KUBECONFIG].to_string();
            Some((
                text.contains("https://192.0.2.100:6443"),
                text.contains(&own),
            ))
        };
        assert_eq!(
            server("api: {virtualIP: 192.0.2.100}", false),
            Some((true, false))
        );
        assert_eq!(server("", true), Some((false, true)));
        // The API server has created the ConfigMap, and an administrator may have changed it.
        assert_eq!(server("", false), None);
    }
}
