//! Decides which volumes of local-path become local volumes of Kontiki.

use std::path::PathBuf;

use kontiki_api::local_volumes::{self, BUILT_IN_CLASS_NAME, is_volume_or_snapshot_name};
use kontiki_json::Value;
use kontiki_model::{core_v1, metadata_mut};
use kontiki_reconcile::volumes::{PROVISIONED_BY, PersistentVolume};

use super::Plan;
use super::edits::Edits;
use super::inventory::Inventory;
use crate::finding::{Outcome, names};
use crate::marks::LOCAL_PATH_PROVISIONER;

/// The node and the directory of a volume that can be adopted.
fn adoptable<'a>(
    cluster: &'a Inventory,
    (volume, tree): &(PersistentVolume, Value),
) -> Option<(&'a str, PathBuf)> {
    let spec = core_v1::PersistentVolume::of(tree).spec();
    let claim = volume.spec.claim_ref.as_ref()?;
    // A kubelet applies `fsGroup` to a local volume, and not to a host path. PostgreSQL refuses the
    // modes that this gives.
    let has_fs_group = cluster.pods.iter().any(|pod| {
        pod.metadata.namespace == claim.namespace
            && pod.spec.security_context.fs_group.is_some()
            && (pod.spec.volumes.iter()).any(|v| v.persistent_volume_claim.claim_name == claim.name)
    });
    let host_path = spec.host_path().path().opt().filter(|_| !has_fs_group);
    let path = spec.local().path().opt().or(host_path)?;
    let nodes = cluster.nodes.iter().map(|node| &node.metadata);
    let nodes = Vec::from_iter(nodes.filter(|node| volume.is_usable_on(node)));
    let is_own = volume.spec.node_affinity.required.is_some()
        && is_volume_or_snapshot_name(&volume.metadata.name)
        && !volume.metadata.is_deleting();
    match nodes[..] {
        [node] if is_own => Some((&node.name, path.into())),
        _ => None,
    }
}

impl Plan {
    pub(super) fn decide_volumes(&mut self, cluster: &Inventory, edits: &mut Edits) {
        let mut classes = cluster.storage_classes.iter().map(|class| &class.metadata);
        // The default class stays the one that it was, or none.
        if !classes.any(|class| class.name == BUILT_IN_CLASS_NAME) {
            let mut class = local_volumes::built_in_class();
            metadata_mut(&mut class).annotations().remove();
            edits.additions.push(class);
        }
        let (mut adopted, mut others) = (Vec::new(), Vec::new());
        for volume in &cluster.volumes {
            let metadata = &volume.0.metadata;
            if metadata
                .annotations
                .get(PROVISIONED_BY)
                .is_none_or(|by| by != LOCAL_PATH_PROVISIONER)
            {
                continue;
            }
            let claim = volume.0.spec.claim_ref.as_ref();
            let shown = claim.map_or(metadata.name.clone(), |c| {
                format!("{}/{}", c.namespace, c.name)
            });
            match adoptable(cluster, volume) {
                Some((node, path)) => {
                    let of_node = edits.volumes_by_node.entry(node.to_owned()).or_default();
                    of_node.insert(metadata.name.clone(), path);
                    adopted.push(shown);
                }
                None => others.push(shown),
            }
        }
        if !adopted.is_empty() {
            let text = format!(
                "{} become local volumes, without a copy: a link takes the place of each directory. Those on another disk stay with local-path",
                names(adopted)
            );
            self.findings
                .add(Outcome::CarriedOver, "volumes of local-path", text);
            let text = match cluster.nodes.len() {
                1 => "on one machine there are none until backups.destination names a bucket",
                _ => "after the last step, other nodes store backups of the adopted volumes",
            };
            self.findings.add(Outcome::Changes, "backups", text);
        }
        let mut deployments = cluster.deployments.iter().map(|d| &d.metadata);
        let provisioner = deployments.find(|d| d.name.contains("local-path-provisioner"));
        if !others.is_empty() {
            let text = format!(
                "for {}, which are shared, or host paths of pods with an fsGroup",
                names(others)
            );
            self.findings.add(Outcome::KeepsRunning, "local-path", text);
        } else if let Some(provisioner) = provisioner {
            edits.remaining.provisioner =
                Some((provisioner.namespace.clone(), provisioner.name.clone()));
            let text = "by the built-in provisioner, under the same class names, at the end";
            self.findings.add(Outcome::Replaced, "local-path", text);
        }
    }
}
