//! [`Plan`]: what becomes of a machine. [`ClusterPlan`]: what becomes of the cluster's objects.

mod addons;
mod charts;
mod edits;
mod ingress;
mod inventory;
mod store;
mod volumes;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use kontiki_api::core_v1::NodeAddressType;
use kontiki_base::DualStack;
use kontiki_config::{HostFacts, NetworkSettings, NodeSettings, Scope, Settings};
use kontiki_installation::KontikiConfig;
use kontiki_machine::launch::FileSpec;
use kontiki_reconcile::views::NodeView;

use crate::finding::{Findings, Outcome};
use crate::host::files::{free_bytes, is_same_mount};
use crate::old::{Distribution, OldInstallation, OldMachine};
use crate::options::{K3S, Options};
pub use store::ClusterPlan;

/// What keeps the behaviour of the old cluster where Kontiki has another default. With a larger
/// reservation, the node could refuse pods that it has run so far.
const COMMON: &str = "
network: {metadataAccess: allow}
kubelet: {kubeReserved: {cpu: '0', memory: '0'}}";
const K3S_DEFAULTS: &str = "
network: {podCIDR: 10.42.0.0/16, serviceCIDR: 10.43.0.0/16}
kubelet:
  evictionHard: {imagefs.available: 5%, nodefs.available: 5%}
  evictionMinimumReclaim: {imagefs.available: 10%, nodefs.available: 10%}";
/// The CNI plugin stays, and with it the way in which policies are enforced or not.
const OTHER_CNI: &str = "network: {cni: none, policies: 'off'}";
/// A LoadBalancer Service must not get the nodes' addresses where it had none.
const OTHER_LOAD_BALANCER: &str = "controllers: ['*', -service-lb-controller]";

/// What becomes of a machine.
#[derive(Debug)]
pub struct Plan {
    /// What runs now.
    pub machine: OldMachine,
    /// The lines for the administrator.
    pub findings: Findings,
    /// The settings of the node.
    pub settings: Settings,
    /// The files that the conversion writes, beside the one with the settings.
    pub(crate) files: Vec<FileSpec>,
    options: Options,
    config_dir: PathBuf,
}

impl Plan {
    /// Translates the options of an installation.
    pub fn new(old: OldInstallation, config_dir: &Path) -> Plan {
        let mut plan = Plan {
            machine: old.machine,
            findings: old.findings,
            settings: Settings::default(),
            files: old.files,
            options: old.options,
            config_dir: config_dir.to_owned(),
        };
        plan.options.normalize();
        plan.settings = plan.options.translate(&mut plan.findings);
        plan.add_defaults(COMMON);
        if plan.machine.distribution == Distribution::K3s {
            plan.add_defaults(K3S_DEFAULTS);
        }
        if let Some(name) = &plan.machine.node_name {
            plan.settings.set(NodeSettings::name, name);
        }
        let text = "pods still reach a cloud's metadata service, and no more CPU and memory are \
                    reserved than before; a new cluster has stricter defaults";
        plan.findings
            .add(Outcome::CarriedOver, "node defaults", text);
        match plan.machine.control_plane {
            Some(_) => plan.decide_network(),
            None => plan.settings = plan.settings.filter(|s| s.scope != Scope::Cluster),
        }
        plan
    }

    fn add_defaults(&mut self, yaml: &str) {
        let defaults = Settings::parse(yaml).expect("tests parse these constants");
        self.settings = std::mem::take(&mut self.settings).or(&defaults);
    }

    fn has_k3s_load_balancer(&self) -> bool {
        self.machine.distribution == Distribution::K3s
            && !self
                .options
                .list(K3S, "disable")
                .contains(&"servicelb".into())
    }

    fn decide_network(&mut self) {
        let backend = match self.machine.distribution {
            Distribution::K3s => self.options.last(K3S, "flannel-backend").unwrap_or("vxlan"),
            Distribution::Kubeadm => "none",
        };
        let mode = match backend {
            "none" => None,
            "host-gw" => Some("host-gw"),
            "wireguard-native" => Some("wireguard"),
            _ => Some("vxlan"),
        };
        if let Some(mode) = mode {
            self.add_defaults(&format!("network: {{mode: {mode}}}"));
            let text = match mode {
                "wireguard" => "pods of old and converted nodes do not reach each other meanwhile",
                _ => {
                    "it reaches the old nodes' flannel meanwhile. Open UDP port 8473 between nodes"
                }
            };
            let text = format!("by the built-in pod network in the mode {mode}; {text}");
            self.findings.add(Outcome::Replaced, "flannel", text);
            if self.options.is_set(K3S, "disable-network-policy") {
                self.add_defaults("network: {policies: 'off'}");
            }
        } else {
            self.add_defaults(OTHER_CNI);
            let text = "it connects the pods of old and converted nodes, and enforces \
                        NetworkPolicies or not, as before";
            self.findings
                .add(Outcome::KeepsRunning, "the CNI plugin", text);
        }
        if self.has_k3s_load_balancer() {
            let text = "by the built-in load balancer, at the addresses of the nodes";
            self.findings.add(Outcome::Replaced, "ServiceLB", text);
        } else {
            self.add_defaults(OTHER_LOAD_BALANCER);
        }
    }

    /// Lets the administrator's settings override those of the old installation.
    pub fn override_with(&mut self, own: &Settings) {
        self.settings = own.clone().or(&self.settings);
        self.findings.remove_overridden(own);
    }

    /// Checks what a new cluster needs, and the old one has not named.
    pub(crate) fn check_pod_range(&mut self) {
        if self.settings.get(NetworkSettings::pod_cidr).is_none() {
            let text = "the cluster does not name the range of its pods; give that of its CNI \
                        plugin with --network-pod-cidr";
            self.findings.add(Outcome::Blocks, "pod range", text);
        }
    }

    /// Keeps the addresses of the Node, where the host would choose others.
    pub fn keep_addresses(&mut self, node: &NodeView, host: &HostFacts) {
        let all = node.status.addresses.iter();
        let internal = all.filter(|address| address.kind == NodeAddressType::InternalIP);
        let old = DualStack::first_of_each_family(internal.filter_map(|a| a.address.parse().ok()));
        let layers =
            kontiki_config::Layers::of(kontiki_config::Origin::Flag, self.settings.clone());
        let chosen = KontikiConfig::resolve(&layers, host).map(|config| config.node.ip);
        if let Some(old) = old.filter(|old| chosen.ok() != Some(*old)) {
            self.settings.set(NodeSettings::ip, &old);
        }
    }

    /// Adds what happens to the pods and the images of this machine.
    ///
    /// # Errors
    /// The directories cannot be read.
    pub fn check_node(&mut self, data_dir: &Path) -> Result<()> {
        if self.machine.node_name.is_none() {
            return Ok(());
        }
        let text = "their containers stop and start again, as at a reboot; the Pods stay, and so do \
                    their emptyDirs, except those of static pods. The logs of earlier containers are \
                    only in /var/log/pods";
        self.findings
            .add(Outcome::Changes, "this machine's pods", text);
        let Some(images) = self
            .machine
            .runtime
            .root_dir
            .as_ref()
            .filter(|d| d.exists())
        else {
            return Ok(());
        };
        if is_same_mount(images, data_dir)? {
            let text = format!("as hard links to {}, without a pull", images.display());
            self.findings.add(Outcome::CarriedOver, "images", text);
            return Ok(());
        }
        let usage = kontiki_host::disk_usage(images);
        let needed_mib = usage.with_context(|| images.display().to_string())?.bytes >> 20;
        let free_mib = free_bytes(data_dir)? >> 20;
        let (from, to) = (images.display(), data_dir.display());
        if needed_mib < free_mib {
            let text = format!("{needed_mib} MiB are copied from {from}, without a pull");
            self.findings.add(Outcome::CarriedOver, "images", text);
        } else {
            let text = format!(
                "the copy of {from} needs {needed_mib} MiB, and {to} has {free_mib}; free space there"
            );
            self.findings.add(Outcome::Blocks, "images", text);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
