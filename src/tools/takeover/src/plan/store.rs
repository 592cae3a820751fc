//! [`ClusterPlan`]: reads the old store, adds its objects to the plan, and imports them.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use anyhow::{Context, Result, ensure};
use kontiki_api::KubernetesVersion;
use kontiki_api::core_v1::NodeAddressType;
use kontiki_apiserver::FormerKubeletCa;
use kontiki_import::{
    Blocker, Destination, EtcdServer, Imported, LeftOutReason, OldEncryption, OldStore,
    ResourceName, Source, Survey,
};
use kontiki_installation::KontikiConfig;
use kontiki_pki::ClusterKeys;
use kontiki_reconcile::views::NodeView;

use super::Plan;
use super::edits::Edits;
use super::inventory::Inventory;
use crate::finding::{Findings, Outcome, names};
use crate::host::files::free_bytes;
use crate::marks::Remaining;
use crate::old::{ControlPlane, Distribution};
use crate::options::API_SERVER;

const CONTROL_PLANE_LABEL: &str = "node-role.kubernetes.io/control-plane";
/// The resources that the plan names with their numbers.
const LARGEST_RESOURCES: usize = 4;

/// The old cluster's objects and keys, and what the import changes in them.
#[derive(Debug)]
pub struct ClusterPlan {
    /// The Nodes.
    pub nodes: Vec<NodeView>,
    /// The names and API addresses of the other machines of the control plane.
    pub other_masters: Vec<(String, SocketAddr)>,
    store: OldStore,
    keys: ClusterKeys,
    edits: Edits,
    unserved: Vec<ResourceName>,
}

fn source_of(plane: &ControlPlane, store: Option<&Path>) -> Result<Source> {
    let on_disk = store
        .or(plane.store.as_deref())
        .map(Source::detect)
        .transpose()?;
    let is_served = match &on_disk {
        Some(source @ Source::EtcdDataDir(_)) => store.is_none() && source.is_in_use()?,
        Some(_) => false,
        None => true,
    };
    let server = plane.etcd.clone().filter(|_| is_served).map(|etcd| {
        Source::EtcdServer(EtcdServer {
            url: etcd.url,
            ca_file: etcd.ca_file,
            cert_file: etcd.cert_file,
            key_file: etcd.key_file,
        })
    });
    let remedy = "the store is not on this machine; name a snapshot of etcd with --store";
    server.or(on_disk).context(remedy)
}

fn internal_address(node: &NodeView) -> Option<IpAddr> {
    let mut all = node.status.addresses.iter();
    all.find(|a| a.kind == NodeAddressType::InternalIP)?
        .address
        .parse()
        .ok()
}

impl ClusterPlan {
    /// Reads the store, or the copy of it at `store`, and completes the plan with its objects.
    /// `None` on a worker. It blocks.
    ///
    /// # Errors
    /// The store or the keys cannot be read, or do not belong together.
    pub fn read(
        plan: &mut Plan,
        store: Option<&Path>,
        data_dir: &Path,
    ) -> Result<Option<ClusterPlan>> {
        let Some(plane) = plan.machine.control_plane.clone() else {
            return Ok(None);
        };
        let keys = plane.keys()?;
        let encryption = plane
            .encryption
            .as_deref()
            .map(OldEncryption::read)
            .transpose()?;
        let encryption = encryption.unwrap_or_default();
        let in_clear = names(encryption.resources_not_encrypted_by_kontiki());
        if !in_clear.is_empty() {
            let text = format!("Kontiki encrypts Secrets at rest, but not {in_clear}");
            plan.findings.add_loss("encryption", text);
        }
        let scratch_dir = data_dir
            .ancestors()
            .find(|dir| dir.is_dir())
            .unwrap_or(data_dir);
        let is_external = store.is_none() && plane.store.is_none();
        let mut store = OldStore::open(&source_of(&plane, store)?, encryption, scratch_dir)?;
        if is_external {
            let text = "it keeps running, and an API server that is no Node could go on writing to it; stop these";
            plan.findings.add_loss("external-etcd", text);
            store.assume_idle();
        }
        let cluster = Inventory::read(&|group, plural, visit| {
            Ok(store.for_each(group, plural, |object| visit(object.value))?)
        })?;
        let root_ca = cluster.system_text("kube-root-ca.crt", "ca.crt");
        ensure!(
            root_ca.is_none_or(|pem| keys.trust().knows_any_of(pem)),
            "the store is of another cluster than {}; name the store and the files of the same one",
            plane.server_ca[0].display()
        );
        let survey = store.survey()?;
        add_survey(&survey, free_bytes(data_dir)?, &mut plan.findings);
        let text = "kubeconfigs and the tokens of service accounts go on working";
        plan.findings
            .add(Outcome::CarriedOver, "CAs and keys", text);
        let edits = plan.decide(&cluster)?;
        let own = plan.machine.node_name.as_ref();
        let others = cluster.nodes.iter().filter(|node| {
            node.metadata.labels.contains_key(CONTROL_PLANE_LABEL)
                && own != Some(&node.metadata.name)
        });
        let with_address = |node: &NodeView| {
            let address = SocketAddr::new(internal_address(node)?, plane.port);
            Some((node.metadata.name.clone(), address))
        };
        Ok(Some(ClusterPlan {
            other_masters: others.filter_map(with_address).collect(),
            nodes: cluster.nodes,
            store,
            keys,
            edits,
            unserved: survey.unserved.into_keys().collect(),
        }))
    }

    /// Creates the keys and the store of the first master. The caller has checked the findings. It
    /// blocks.
    ///
    /// # Errors
    /// The old server still runs, the directories have another cluster, or the disk is full.
    pub fn import(&self, config: &KontikiConfig) -> Result<Imported> {
        let dirs = config.dirs();
        match ClusterKeys::load(&dirs.pki())? {
            Some(keys) => ensure!(
                keys.is_same_cluster(&self.keys),
                "{} has the keys of another cluster; remove them with `kontiki reset`",
                dirs.pki().display()
            ),
            None => self.keys.install(&dirs.pki())?,
        }
        let destination = Destination {
            dirs,
            member_name: config.node.name.clone(),
            peer_address: config.peer_socket_address().to_string(),
            settings: config.cluster_settings(),
            leaves_out: self.unserved.clone(),
        };
        let edit = |object: &kontiki_import::OldObject| {
            let resource = &object.name.resource;
            self.edits
                .apply((&resource.group, &resource.plural), &object.value)
        };
        let additions = self.edits.all_additions();
        Ok(kontiki_import::import(
            &self.store,
            &destination,
            edit,
            additions,
        )?)
    }
}

impl Plan {
    pub(super) fn decide(&mut self, cluster: &Inventory) -> Result<Edits> {
        let is_k3s = self.machine.distribution == Distribution::K3s;
        let is_verified = is_k3s
            || self
                .options
                .is_set(API_SERVER, "kubelet-certificate-authority");
        let mut edits = Edits {
            kubelet_ca: match is_verified {
                true => FormerKubeletCa::Cluster,
                false => FormerKubeletCa::None,
            },
            own_node: self.machine.node_name.clone(),
            replaces_load_balancer: self.has_k3s_load_balancer(),
            removes_metrics_server: false,
            volumes_by_node: std::collections::BTreeMap::new(),
            remaining: Remaining::default(),
            additions: Vec::new(),
        };
        self.check_pod_range();
        let has_proxy = self.decide_proxy(cluster, &mut edits);
        self.decide_dns(cluster, has_proxy, &mut edits);
        self.decide_metrics(cluster, &mut edits);
        self.decide_ingress(cluster);
        self.decide_volumes(cluster, &mut edits);
        self.translate_charts(cluster)?;
        crate::pods::name_ending(&cluster.pods, &mut self.findings);
        let text = "the store, the API server, the scheduler and the controllers, by the master";
        self.findings.add(Outcome::Replaced, "control plane", text);
        let text = format!("the API serves {}", KubernetesVersion::newest().as_str());
        self.findings.add(Outcome::Changes, "Kubernetes", text);
        if is_k3s {
            let text = "they can read the version, the health and cluster-info, as with kubeadm";
            self.findings
                .add(Outcome::Changes, "anonymous clients", text);
        } else {
            let text = "Kontiki writes its own settings into these ConfigMaps";
            let subject = "kubeadm-config, kubelet-config";
            self.findings.add(Outcome::Changes, subject, text);
        }
        if is_k3s && cluster.nodes.len() > 1 {
            let text = "they keep running, but cannot start again until they are converted";
            self.findings.add(Outcome::Changes, "agents of k3s", text);
        }
        Ok(edits)
    }
}

fn add_survey(survey: &Survey, free_bytes: u64, findings: &mut Findings) {
    let mut resources = Vec::from_iter(survey.resources.iter().map(|(name, n)| (n.objects, name)));
    resources.sort_by(|a, b| b.cmp(a));
    let total: u64 = resources.iter().map(|(objects, _)| objects).sum();
    let largest = resources.iter().take(LARGEST_RESOURCES);
    let text = format!(
        "{total} of {} resources, with their UIDs and addresses; the most are {}",
        resources.len(),
        names(largest.map(|(objects, name)| format!("{objects} {}", name.plural)))
    );
    findings.add(Outcome::CarriedOver, "objects", text);
    for (reason, keys) in &survey.left_out {
        let text = format!("{reason} ({}): {}", keys.total, names(&keys.first));
        match reason {
            // Calico and others can keep their state in the cluster's etcd.
            LeftOutReason::Foreign => findings.add_loss("foreign-keys", text),
            LeftOutReason::NoDefinition => {
                findings.add(Outcome::Changes, "keys that are left out", text);
            }
            _ => findings.add_unneeded("kinds of keys in the store", text),
        }
    }
    for remark in &survey.remarks.first {
        findings.add(Outcome::Changes, &remark.object, &remark.detail);
    }
    for blocker in &survey.blockers.first {
        match blocker {
            Blocker::Unserved { resource, .. } => findings.add_loss(resource, blocker),
            _ => findings.add(Outcome::Blocks, "store", blocker),
        }
    }
    for (outcome, total, shown) in [
        (
            Outcome::Changes,
            survey.remarks.total,
            survey.remarks.first.len(),
        ),
        (
            Outcome::Blocks,
            survey.blockers.total,
            survey.blockers.first.len(),
        ),
    ] {
        if let others @ 1.. = total - shown as u64 {
            findings.add(
                outcome,
                "store",
                format!("{others} further objects are like these"),
            );
        }
    }
    if survey.disk_bytes_needed > free_bytes {
        let [needed, free] = [survey.disk_bytes_needed, free_bytes].map(|bytes| bytes >> 20);
        let text = format!(
            "the import needs {needed} MiB, and the data directory has {free}; free space there"
        );
        findings.add(Outcome::Blocks, "disk", text);
    }
}
