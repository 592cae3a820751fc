//! Builds and parses kubeadm's objects for joining workers: the ConfigMaps `kubeadm-config` and
//! `kubelet-config`, and the roles of bootstrap tokens. No I/O.
//!
//! `kubeadm join` and other tools read the cluster's ranges from them, and Kontiki workers use them
//! to join a kubeadm cluster.

use std::net::IpAddr;

use ipnet::IpNet;
use kontiki_api::catalogue::known;
use kontiki_api::well_known::NODES_GROUP;
use kontiki_api::{model, view};
use kontiki_base::DualStack;
use kontiki_config::{Cni, NetworkMode, PortRange, ProxyMode};
use kontiki_json::{Value, json};
use kontiki_model::core_v1::ConfigMap;
use kontiki_model::rbac_v1::PolicyRule;
use kontiki_schema::yaml;
use serde::{Deserialize, Serialize};

use crate::bootstrap_object::{ApplyMode, BootstrapObject};
use crate::rbac::{binding, role, rule, subject};

/// The namespace of the ConfigMaps.
pub const NAMESPACE: &str = "kube-system";
/// The ConfigMap with the ranges of Services and pods.
pub const KUBEADM_CONFIG: &str = "kubeadm-config";
const CLUSTER_KEY: &str = "ClusterConfiguration";
/// An additional key, because `ClusterConfiguration` has no field for the pod network.
const POD_NETWORK_KEY: &str = "PodNetwork";
/// The ConfigMap with the address of the cluster's DNS.
pub const KUBELET_CONFIG: &str = "kubelet-config";
const KUBELET_KEY: &str = "kubelet";
/// The flag of the API server with the range of node ports.
const NODE_PORTS_FLAG: &str = "service-node-port-range";

/// The configuration that all nodes of a cluster share.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterConfiguration {
    /// The ranges of Services.
    pub service_subnet: DualStack<IpNet>,
    /// The ranges of pods.
    pub pod_subnet: DualStack<IpNet>,
    /// The range of node ports, as in `30000-32767`, if the cluster publishes it.
    pub node_ports: Option<PortRange>,
    /// The address of the cluster's DNS.
    pub cluster_dns: IpAddr,
    /// The cluster's domain.
    pub domain: String,
    /// The pod network.
    pub pod_network: PodNetworkOptions,
}

/// The values of `network.cni`, `network.mode` and `proxy.mode`; clusters of kubeadm do not
/// publish them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the options are documented")]
pub struct PodNetworkOptions {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cni: Option<Cni>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mode: Option<NetworkMode>,
    /// `none` if another proxy serves the Services. Each node chooses among the other modes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proxy: Option<ProxyMode>,
    /// The masters' site, if the pod network connects no other. It is empty if it has no name.
    #[serde(default, rename = "onlySite", skip_serializing_if = "Option::is_none")]
    pub only_site: Option<String>,
}

/// The pod network does not connect a site to that of the masters.
#[derive(Debug, thiserror::Error)]
#[error(
    "the pod network would reach the site {0:?} unencrypted; set network.mode to wireguard in the ClusterConfig, and wait until all machines have it"
)]
pub struct UnencryptedSite(String);

impl PodNetworkOptions {
    /// Checks that the pod network reaches the nodes of a site.
    ///
    /// # Errors
    /// It would have to cross the internet unencrypted.
    pub fn check_site(&self, site: &str) -> Result<(), UnencryptedSite> {
        match &self.only_site {
            Some(only) if only != site => Err(UnencryptedSite(site.to_owned())),
            _ => Ok(()),
        }
    }
}

/// All objects for a cluster of this version, as in `v1.36.2+kontiki0.1.0`.
pub fn objects(config: &ClusterConfiguration, version: &str) -> Vec<BootstrapObject> {
    let cluster = cluster_configuration(config, version);
    let mut cluster = config_map(KUBEADM_CONFIG, CLUSTER_KEY, &cluster);
    ConfigMap::of_mut(&mut cluster.object).data().insert(
        POD_NETWORK_KEY,
        format!("{:#}\n", Value::serialized(&config.pod_network)),
    );
    let kubelet = kubelet_configuration(config);
    let mut all = vec![cluster, config_map(KUBELET_CONFIG, KUBELET_KEY, &kubelet)];
    all.extend(roles());
    all
}

fn config_map(name: &str, key: &str, content: &Value) -> BootstrapObject {
    BootstrapObject {
        resource: known::configmaps(),
        namespace: NAMESPACE,
        // JSON is valid YAML.
        object: model!(core_v1::ConfigMap, {
            "apiVersion": "v1", "kind": "ConfigMap",
            "metadata": {"name": name, "namespace": NAMESPACE},
            "data": {key: format!("{content:#}\n")},
        }),
        mode: ApplyMode::ReconcileField("data"),
    }
}

#[allow(clippy::disallowed_macros, reason = "a file of kubeadm")]
fn cluster_configuration(configuration: &ClusterConfiguration, version: &str) -> Value {
    let mut config = json!({
        "apiVersion": "kubeadm.k8s.io/v1beta4", "kind": "ClusterConfiguration",
        "clusterName": "kubernetes",
        "kubernetesVersion": version.split('+').next(),
        "networking": {
            "dnsDomain": configuration.domain,
            "podSubnet": configuration.pod_subnet,
            "serviceSubnet": configuration.service_subnet,
        },
    });
    if let Some(range) = &configuration.node_ports {
        config["apiServer"] = json!({"extraArgs": [{"name": NODE_PORTS_FLAG, "value": range}]});
    }
    config
}

#[allow(clippy::disallowed_macros, reason = "a file of the kubelet")]
fn kubelet_configuration(config: &ClusterConfiguration) -> Value {
    json!({
        "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration",
        "authentication": {
            "anonymous": {"enabled": false},
            "webhook": {"enabled": true},
            "x509": {"clientCAFile": "/etc/kubernetes/pki/ca.crt"},
        },
        "authorization": {"mode": "Webhook"},
        "clusterDNS": [config.cluster_dns],
        "clusterDomain": config.domain,
        "rotateCertificates": true,
        "serverTLSBootstrap": true,
    })
}

/// The permissions for joining, under kubeadm's names.
fn roles() -> Vec<BootstrapObject> {
    let (tokens, nodes) = (
        subject("Group", kontiki_pki::bootstrap::WORKER_JOIN_GROUP),
        subject("Group", NODES_GROUP),
    );
    let anonymous = subject("User", "system:anonymous");
    let csr_role = |subresource: &str| {
        format!("system:certificates.k8s.io:certificatesigningrequests:{subresource}")
    };
    let get_config_map = |name: &str| {
        let mut rule = rule("", "configmaps", &["get"]);
        PolicyRule::of_mut(&mut rule)
            .resource_names()
            .push_json(name);
        model!(List<rbac_v1::PolicyRule>, [rule])
    };
    let get_nodes = model!(List<rbac_v1::PolicyRule>, [rule("", "nodes", &["get"])]);
    // With an empty namespace, `role` and `binding` build a ClusterRole and a ClusterRoleBinding.
    let mut objects = vec![role("", "kubeadm:get-nodes", &get_nodes)];
    for (name, role, subject) in [
        (
            "kubeadm:kubelet-bootstrap",
            "system:node-bootstrapper".to_owned(),
            &tokens,
        ),
        (
            "kubeadm:node-autoapprove-bootstrap",
            csr_role("nodeclient"),
            &tokens,
        ),
        (
            "kubeadm:node-autoapprove-certificate-rotation",
            csr_role("selfnodeclient"),
            &nodes,
        ),
        ("kubeadm:get-nodes", "kubeadm:get-nodes".to_owned(), &tokens),
    ] {
        objects.push(binding(
            "",
            name,
            &role,
            &model!(List<rbac_v1::Subject>, [subject]),
        ));
    }
    for (namespace, name, map, subjects) in [
        (
            NAMESPACE,
            "kubeadm:nodes-kubeadm-config",
            KUBEADM_CONFIG,
            model!(List<rbac_v1::Subject>, [tokens, nodes]),
        ),
        (
            NAMESPACE,
            "kubeadm:kubelet-config",
            KUBELET_CONFIG,
            model!(List<rbac_v1::Subject>, [nodes, tokens]),
        ),
        (
            kontiki_pki::bootstrap::CLUSTER_INFO_NAMESPACE,
            "kubeadm:bootstrap-signer-clusterinfo",
            kontiki_pki::bootstrap::CLUSTER_INFO_NAME,
            model!(List<rbac_v1::Subject>, [anonymous]),
        ),
    ] {
        objects.push(role(namespace, name, &get_config_map(map)));
        let mut role_binding = binding(namespace, name, name, &subjects);
        // Joins wait for `cluster-info`, and then rely on the tokens and the other permissions.
        if map == kontiki_pki::bootstrap::CLUSTER_INFO_NAME {
            role_binding.mode = ApplyMode::CreateOnceLast;
        }
        objects.push(role_binding);
    }
    objects
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ClusterConfigurationText {
    networking: Networking,
    #[serde(default)]
    api_server: ApiServer,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Networking {
    #[serde(default)]
    dns_domain: String,
    #[serde(default)]
    pod_subnet: String,
    #[serde(default)]
    service_subnet: String,
}

#[view(unchecked)]
struct ApiServer {
    /// A list of names and values; before v1beta4, a map.
    extra_args: Value,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct KubeletConfigurationText {
    #[serde(default, rename = "clusterDNS")]
    cluster_dns: Vec<IpAddr>,
    #[serde(default)]
    cluster_domain: String,
}

/// What is missing or invalid in the ConfigMaps.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages explain them")]
pub enum ConfigMapError {
    #[error("{key} of {name} cannot be read: {error}")]
    Decode {
        name: &'static str,
        key: &'static str,
        error: yaml::YamlError,
    },
    #[error("{field} of {KUBEADM_CONFIG} is {list:?}: {reason}")]
    Range {
        field: &'static str,
        list: String,
        reason: String,
    },
    #[error("{KUBELET_CONFIG} names no {0}")]
    Missing(&'static str),
}

/// Reads the options of the pod network from the ConfigMap [`KUBEADM_CONFIG`].
///
/// # Errors
/// [`ConfigMapError`]
pub fn pod_network(cluster: &Value) -> Result<PodNetworkOptions, ConfigMapError> {
    if !ConfigMap::of(cluster)
        .data()
        .entry(POD_NETWORK_KEY)
        .is_set()
    {
        return Ok(PodNetworkOptions::default());
    }
    parse(cluster, KUBEADM_CONFIG, POD_NETWORK_KEY)
}

/// Reads the two ConfigMaps.
///
/// # Errors
/// [`ConfigMapError`]
pub fn parse_config_maps(
    cluster: &Value,
    kubelet: &Value,
) -> Result<ClusterConfiguration, ConfigMapError> {
    let pod_network = pod_network(cluster)?;
    let cluster: ClusterConfigurationText = parse(cluster, KUBEADM_CONFIG, CLUSTER_KEY)?;
    let kubelet: KubeletConfigurationText = parse(kubelet, KUBELET_CONFIG, KUBELET_KEY)?;
    let range = |field: &'static str, list: &str| {
        list.parse::<DualStack<IpNet>>()
            .map_err(|e| ConfigMapError::Range {
                field,
                list: list.to_owned(),
                reason: e.to_string(),
            })
    };
    let args = &cluster.api_server.extra_args;
    let from_list = args.as_array().and_then(|all| {
        let found = all.iter().find(|a| a["name"] == NODE_PORTS_FLAG);
        found.map(|a| &a["value"])
    });
    let node_ports = from_list.or_else(|| args.get(NODE_PORTS_FLAG));
    Ok(ClusterConfiguration {
        service_subnet: range("serviceSubnet", &cluster.networking.service_subnet)?,
        pod_subnet: range("podSubnet", &cluster.networking.pod_subnet)?,
        node_ports: node_ports
            .and_then(Value::as_str)
            .and_then(PortRange::parse),
        cluster_dns: *kubelet
            .cluster_dns
            .first()
            .ok_or(ConfigMapError::Missing("clusterDNS"))?,
        domain: [kubelet.cluster_domain, cluster.networking.dns_domain]
            .into_iter()
            .find(|d| !d.is_empty())
            .ok_or(ConfigMapError::Missing("clusterDomain"))?,
        pod_network,
    })
}

fn parse<T: for<'de> Deserialize<'de>>(
    map: &Value,
    name: &'static str,
    key: &'static str,
) -> Result<T, ConfigMapError> {
    let text = ConfigMap::of(map).data().entry(key).get();
    yaml::decode_leniently(text).map_err(|error| ConfigMapError::Decode { name, key, error })
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn configuration() -> ClusterConfiguration {
        ClusterConfiguration {
            service_subnet: "10.96.0.0/12".parse().expect("a range"),
            pod_subnet: "10.244.0.0/16".parse().expect("a range"),
            node_ports: Some(PortRange(30000, 32767)),
            cluster_dns: "10.96.0.10".parse().expect("an address"),
            domain: "cluster.local".into(),
            pod_network: PodNetworkOptions {
                cni: None,
                mode: Some(NetworkMode::HostGw),
                proxy: None,
                only_site: None,
            },
        }
    }

    fn map(key: &str, text: &str) -> Value {
        json!({"data": {key: text}})
    }

    #[test]
    fn the_published_configuration_round_trips() {
        let all = objects(&configuration(), "v1.36.2+kontiki0.1.0");
        let object = |name: &str| {
            let found = all.iter().find(|p| p.object["metadata"]["name"] == name);
            &found.expect("it is published").object
        };
        assert_eq!(
            parse_config_maps(object(KUBEADM_CONFIG), object(KUBELET_CONFIG)).expect("valid"),
            configuration()
        );
        let text = object(KUBEADM_CONFIG)["data"][CLUSTER_KEY]
            .as_str()
            .expect("text");
        assert!(text.contains(r#""kubernetesVersion": "v1.36.2""#), "{text}");
    }

    #[test]
    fn configurations_of_kubeadm_are_read() {
        let cluster = "apiServer:\n  extraArgs:\n    service-node-port-range: 31000-32000\napiVersion: kubeadm.k8s.io/v1beta3\n\
                       networking:\n  dnsDomain: example.test\n  podSubnet: fd00::/48,10.1.0.0/16\n  serviceSubnet: 10.2.0.0/16\n";
        let kubelet =
            "clusterDNS:\n- 10.2.0.10\nclusterDomain: example.test\nkind: KubeletConfiguration\n";
        let read = |cluster, kubelet| {
            parse_config_maps(&map(CLUSTER_KEY, cluster), &map(KUBELET_KEY, kubelet))
        };
        let s = read(cluster, kubelet).expect("valid");
        assert_eq!(s.pod_subnet.to_string(), "fd00::/48,10.1.0.0/16");
        assert_eq!(s.node_ports, Some(PortRange(31000, 32000)));
        assert_eq!(s.domain, "example.test");
        assert_eq!(s.pod_network, PodNetworkOptions::default());
        let e = read("networking: {serviceSubnet: 10.2.0.0/16}", kubelet).expect_err("no pods");
        assert!(e.to_string().contains("podSubnet"), "{e}");
        let e = read(cluster, "{}").expect_err("no DNS");
        assert!(e.to_string().contains("clusterDNS"), "{e}");
        assert!(read("", kubelet).is_err());
    }

    #[test]
    fn every_binding_refers_to_a_role_that_exists() {
        let all = objects(&configuration(), "v1.36.2");
        let name = |p: &BootstrapObject| p.object["metadata"]["name"].clone();
        for b in all
            .iter()
            .filter(|p| p.resource.plural.ends_with("bindings"))
        {
            let role = &b.object["roleRef"]["name"];
            let is_role_in_namespace =
                |p: &&BootstrapObject| p.namespace == b.namespace && p.object["rules"].is_array();
            let is_system = role.as_str().is_some_and(|r| r.starts_with("system:"));
            assert!(
                is_system
                    || all
                        .iter()
                        .filter(is_role_in_namespace)
                        .any(|p| name(p) == *role),
                "{role}"
            );
        }
    }
}
