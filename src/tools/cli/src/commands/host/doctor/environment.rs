//! What a bug report says about the cluster. It has no addresses and no ids of accounts.

use anyhow::{Context, Result};
use kontiki_api::catalogue::known;
use kontiki_api::{ObjectMeta, view};
use kontiki_client::RestClient;
use kontiki_cluster::{ClusterConfig, Machine, cluster_configs, machines};
use kontiki_config::{NetworkSettings, Settings};
use kontiki_installation::version;
use kontiki_proxy::PROXY_MODE_ANNOTATION;
use serde::{Deserialize, Serialize};

use crate::raw;
use crate::report::{printable, render_table};

#[view(of = core_v1::Node)]
struct Node {
    metadata: ObjectMeta,
    spec: NodeSpec,
    status: NodeStatus,
}

#[view(of = core_v1::NodeSpec)]
struct NodeSpec {
    #[serde(rename = "providerID")]
    provider_id: String,
}

#[view(of = core_v1::NodeStatus)]
struct NodeStatus {
    node_info: NodeInfo,
}

#[view(of = core_v1::NodeSystemInfo)]
struct NodeInfo {
    os_image: String,
    kernel_version: String,
    container_runtime_version: String,
    architecture: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ServerVersion {
    git_version: String,
}

/// A Node, or a master that runs no pods. What is not known is empty.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct MachineFacts {
    pub(super) name: String,
    pub(super) runs_pods: bool,
    is_master: bool,
    version: String,
    os: String,
    kernel: String,
    runtime: String,
    architecture: String,
    provider: String,
    proxy: String,
}

impl MachineFacts {
    fn of_node(mut node: Node) -> MachineFacts {
        let info = node.status.node_info;
        let provider = node.spec.provider_id.split_once("://").unwrap_or_default();
        let proxy = node.metadata.annotations.remove(PROXY_MODE_ANNOTATION);
        MachineFacts {
            name: node.metadata.name,
            runs_pods: true,
            os: info.os_image,
            kernel: info.kernel_version,
            runtime: info.container_runtime_version,
            architecture: info.architecture,
            provider: provider.0.to_owned(),
            proxy: proxy.unwrap_or_default(),
            ..MachineFacts::default()
        }
    }

    fn cells(&self) -> [String; 9] {
        let role = match (self.is_master, self.runs_pods) {
            (true, true) => "master,worker",
            (true, false) => "master",
            (false, _) => "worker",
        };
        [
            &*self.name,
            role,
            &self.version,
            &self.os,
            &self.kernel,
            &self.runtime,
            &self.architecture,
            &self.provider,
            &self.proxy,
        ]
        .map(|cell| if cell.is_empty() { "-" } else { cell }.to_owned())
    }
}

/// The versions, the network and the machines of a cluster.
#[derive(Debug, Serialize)]
pub(super) struct Environment {
    client: String,
    cluster: String,
    kubernetes: String,
    network: String,
    pub(super) machines: Vec<MachineFacts>,
    #[serde(skip)]
    pub(super) settings: Settings,
}

impl Environment {
    /// Reads what one master knows, which needs no quorum.
    pub(super) async fn read(client: &RestClient) -> Result<Environment> {
        let (server, configs, nodes, machines) = tokio::try_join!(
            raw::get(client, "/version"),
            raw::list_cached::<ClusterConfig>(client, cluster_configs()),
            raw::list_cached::<Node>(client, known::nodes()),
            raw::list_cached::<Machine>(client, machines()),
        )
        .context("cannot read the cluster's nodes and settings")?;
        let server: ServerVersion = serde_json::from_slice(&server.body)?;
        let config = configs.into_iter().next().unwrap_or_default();
        let settings = config.spec.settings.or(&config.status.fixed);
        let mut all = Vec::from_iter(nodes.into_iter().map(MachineFacts::of_node));
        for machine in machines {
            let name = machine.metadata.name;
            let index = all.iter().position(|m| m.name == name).unwrap_or_else(|| {
                all.push(MachineFacts::default());
                all.len() - 1
            });
            let observed = machine.status.observed.unwrap_or_default();
            let facts = &mut all[index];
            facts.name = name;
            facts.is_master = machine.status.raft.is_some();
            facts.version = observed.version;
            if !facts.runs_pods {
                facts.os = observed.system;
                facts.architecture = observed.architecture;
            }
        }
        all.sort_by(|a, b| a.name.cmp(&b.name));
        let cni = settings.get_or_default(NetworkSettings::cni);
        let mode = settings.get_or_default(NetworkSettings::mode);
        Ok(Environment {
            client: format!("{} {}", version::program(), version::build().commit),
            cluster: config.status.version,
            kubernetes: server.git_version,
            network: format!("CNI {cni}, mode {mode}"),
            machines: all,
            settings,
        })
    }

    pub(super) fn text(&self) -> String {
        let lines = [
            ("client", &self.client),
            ("cluster", &self.cluster),
            ("Kubernetes", &self.kubernetes),
            ("network", &self.network),
        ];
        let lines = lines.map(|(label, value)| format!("{label:<12}{}\n", printable(value)));
        let titles = [
            "MACHINE", "ROLE", "VERSION", "OS", "KERNEL", "RUNTIME", "ARCH", "PROVIDER", "PROXY",
        ];
        let table = render_table(titles, self.machines.iter().map(MachineFacts::cells));
        format!("{}\n{table}", lines.concat())
    }
}
