//! Decides which of kube-proxy, CoreDNS and metrics-server a built-in replaces.

use kontiki_api::model;
use kontiki_schema::yaml;

use super::Plan;
use super::edits::Edits;
use super::inventory::{Inventory, in_system};
use crate::finding::Outcome;
use crate::marks::SYSTEM_NAMESPACE;
use crate::old::Distribution;
use crate::options::{K3S, KUBE_PROXY, Options};

/// The lines of the Corefiles that kubeadm and k3s install. `*` stands for further words.
const STOCK_COREFILE: [&str; 20] = [
    "}",
    "errors",
    "health *",
    "lameduck *",
    "ready",
    "kubernetes *",
    "pods insecure",
    "fallthrough *",
    "ttl *",
    "hosts /etc/coredns/NodeHosts {",
    "reload *",
    "prometheus *",
    "forward . /etc/resolv.conf",
    "forward . /etc/resolv.conf {",
    "max_concurrent *",
    "cache *",
    "disable *",
    "loop",
    "loadbalance",
    "import /etc/coredns/custom/*",
];
const STOCK_SERVER_BLOCK: &str = ".:53 {";

/// The first line that the built-in DNS has no equivalent for.
fn custom_line(corefile: &str) -> Option<String> {
    let lines = corefile
        .lines()
        .map(|line| line.split('#').next().unwrap_or_default());
    let mut lines = lines.map(|line| Vec::from_iter(line.split_whitespace()).join(" "));
    let is_stock = |line: &str| {
        STOCK_COREFILE
            .iter()
            .any(|stock| match stock.strip_suffix('*') {
                Some(start) => line.starts_with(start) || line == start.trim_end(),
                None => line == *stock,
            })
    };
    lines.find(|line| !line.is_empty() && line != STOCK_SERVER_BLOCK && !is_stock(line))
}

impl Plan {
    /// Returns whether the built-in proxy serves the Services.
    pub(super) fn decide_proxy(&mut self, cluster: &Inventory, edits: &mut Edits) -> bool {
        edits.remaining.has_kube_proxy = in_system(&cluster.daemon_sets, KUBE_PROXY).is_some();
        let is_embedded = self.machine.distribution == Distribution::K3s
            && !self.options.is_set(K3S, "disable-kube-proxy");
        if !edits.remaining.has_kube_proxy && !is_embedded {
            self.add_defaults("proxy: {mode: none}");
            let text = "there is no kube-proxy, so the built-in one is off";
            self.findings
                .add(Outcome::KeepsRunning, "the service proxy", text);
            return false;
        }
        let text = "by the built-in proxy, on each node when it is converted";
        self.findings.add(Outcome::Replaced, KUBE_PROXY, text);
        let text = cluster.system_text(KUBE_PROXY, "config.conf");
        if let Some(configuration) = text.and_then(|text| yaml::parse(text.as_bytes()).ok()) {
            let mut options = Options::new("/");
            options.push_configuration(KUBE_PROXY, "", &configuration);
            let settings = options.translate(&mut self.findings);
            self.settings = std::mem::take(&mut self.settings).or(&settings);
        }
        true
    }

    pub(super) fn decide_dns(&mut self, cluster: &Inventory, has_proxy: bool, edits: &mut Edits) {
        let corefile = cluster.system_text("coredns", "Corefile");
        let corefile = corefile.filter(|_| in_system(&cluster.deployments, "coredns").is_some());
        let custom = cluster.config_maps.get("coredns-custom");
        let why_kept = match corefile.map(custom_line) {
            None => Some("it is not the CoreDNS that came with the cluster".to_owned()),
            Some(Some(line)) => Some(format!("its Corefile has `{line}`")),
            _ if custom.is_some_and(|map| !map.data.is_empty()) => {
                Some("it has the ConfigMap coredns-custom".to_owned())
            }
            _ if in_system(&cluster.daemon_sets, "node-local-dns").is_some() => {
                Some("node-local-dns uses it".to_owned())
            }
            _ => (!has_proxy).then(|| "another proxy serves its Service".to_owned()),
        };
        if let Some(why) = why_kept {
            self.add_defaults("network: {dns: none}");
            let text = format!("{why}; the built-in one is off");
            return self
                .findings
                .add(Outcome::KeepsRunning, "the DNS server", text);
        }
        edits.remaining.has_stock_dns = true;
        let text = "by the built-in DNS, on each node when it is converted";
        self.findings.add(Outcome::Replaced, "CoreDNS", text);
        let hosts = cluster.system_text("coredns", "NodeHosts");
        let hosts = hosts.filter(|_| !cluster.config_maps.contains_key("kube-dns"));
        edits.additions.extend(hosts.map(|hosts| {
            model!(core_v1::ConfigMap, {
                "apiVersion": "v1", "kind": "ConfigMap",
                "metadata": {"name": "kube-dns", "namespace": SYSTEM_NAMESPACE},
                "data": {"hosts": hosts},
            })
        }));
    }

    pub(super) fn decide_metrics(&mut self, cluster: &Inventory, edits: &mut Edits) {
        const NAME: &str = "metrics-server";
        let Some(server) = cluster.deployments.iter().find(|d| d.metadata.name == NAME) else {
            return;
        };
        let owner = server
            .metadata
            .annotations
            .get("objectset.rio.cattle.io/owner-name");
        edits.removes_metrics_server = owner.is_some_and(|name| name.starts_with(NAME));
        if edits.removes_metrics_server {
            self.findings
                .add(Outcome::Replaced, NAME, "by the built-in metrics API");
        } else {
            let text = "it needs --kubelet-insecure-tls for converted nodes; uninstall it to use \
                        the built-in metrics API";
            self.findings.add(Outcome::KeepsRunning, NAME, text);
        }
    }
}
