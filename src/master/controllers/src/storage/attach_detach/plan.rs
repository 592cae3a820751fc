//! Decides which volumes to attach to a node and which to detach from it. No I/O.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};

use crate::views::{AttachedVolume, NodeView, PersistentVolume, Pod, VolumeAttachment};

/// How long a node that is not ready may keep a volume that no pod needs on it (upstream's
/// `ReconcilerMaxWaitForUnmountDuration`).
pub const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(360);

/// A volume that pods of the node use.
#[derive(Clone, Debug)]
pub struct DesiredVolume {
    /// The volume. Its CSI driver requires attachment.
    pub volume: Arc<PersistentVolume>,
    /// The pods of the node that use the volume.
    pub pods: Vec<Arc<Pod>>,
    /// Whether the volume is attached to another node.
    pub is_attached_elsewhere: bool,
}

/// A VolumeAttachment of the node.
#[derive(Clone, Debug)]
pub struct NodeAttachment {
    /// The object.
    pub object: Arc<VolumeAttachment>,
    /// The name of the volume in the status of the node; empty if the volume does not exist.
    pub unique_name: String,
    /// Whether the volume's driver requires attachment. Otherwise mounts do not depend on it.
    pub is_required: bool,
}

/// The input of [`plan`].
#[derive(Debug)]
pub struct PlanInput<'a> {
    /// The node, unless it was deleted.
    pub node: Option<&'a NodeView>,
    /// The volumes that the node's pods use.
    pub desired: &'a [DesiredVolume],
    /// The VolumeAttachments of the node.
    pub attachments: &'a [NodeAttachment],
    /// The time since which each attachment has been unneeded, by attachment name.
    pub unneeded_since: &'a BTreeMap<String, Timestamp>,
    /// The current time.
    pub now: Timestamp,
}

/// The attachments and detachments for one node.
#[derive(Debug, Default)]
pub struct AttachmentPlan<'a> {
    /// The volumes to attach.
    pub attach: Vec<&'a DesiredVolume>,
    /// Volumes that cannot be attached, because they are attached to another node.
    pub multi_attach_conflicts: Vec<&'a DesiredVolume>,
    /// The attachments to delete, after the status of the node does not list them any more.
    pub detach: Vec<&'a NodeAttachment>,
    /// `status.volumesAttached` of the node.
    pub volumes_attached: Vec<AttachedVolume>,
    /// The time since which each attachment has been unneeded, by attachment name.
    pub unneeded_since: BTreeMap<String, Timestamp>,
    /// The time of the next forced detachment of a volume that the node may still use.
    pub requeue_at: Option<Timestamp>,
}

/// The name of a volume in the status of nodes; empty if it is not a CSI volume.
pub fn unique_volume_name(volume: &PersistentVolume) -> String {
    let csi = volume.spec.csi.as_ref();
    csi.map_or_else(String::new, |c| {
        format!("kubernetes.io/csi/{}^{}", c.driver, c.volume_handle)
    })
}

/// Plans the next steps for a node.
pub fn plan<'a>(input: &PlanInput<'a>) -> AttachmentPlan<'a> {
    let mut result = AttachmentPlan::default();
    let name_of = |a: &NodeAttachment| a.object.spec.source.persistent_volume_name.clone();
    let is_wanted = |a: &NodeAttachment| {
        let name = name_of(a);
        let mut wanted = input.desired.iter();
        wanted.any(|w| name.as_ref() == Some(&w.volume.metadata.name))
    };
    for a in input.attachments {
        let m = &a.object.metadata;
        if m.is_deleting() {
            continue;
        }
        if !is_wanted(a) {
            let since = input
                .unneeded_since
                .get(&m.name)
                .copied()
                .unwrap_or(input.now);
            if may_detach(input, &mut result, a, since) {
                result.detach.push(a);
                continue;
            }
            result.unneeded_since.insert(m.name.clone(), since);
        }
        if a.object.status.attached && !a.unique_name.is_empty() {
            result.volumes_attached.push(AttachedVolume {
                name: a.unique_name.clone(),
                device_path: String::new(),
            });
        }
    }
    result.volumes_attached.sort_by(|a, b| a.name.cmp(&b.name));
    for w in input.desired {
        let name = Some(&w.volume.metadata.name);
        if input
            .attachments
            .iter()
            .any(|a| name_of(a).as_ref() == name)
        {
            continue;
        }
        if w.is_attached_elsewhere && !w.volume.is_multi_attach_allowed() {
            result.multi_attach_conflicts.push(w);
        } else if input.node.is_some() {
            result.attach.push(w);
        }
    }
    result
}

/// Whether a volume that no pod needs can be detached: the node has unmounted it, or will never do
/// it.
fn may_detach(
    input: &PlanInput<'_>,
    plan: &mut AttachmentPlan<'_>,
    attachment: &NodeAttachment,
    unneeded_since: Timestamp,
) -> bool {
    // A deleted node no longer reports which volumes it uses.
    let is_in_use = input
        .node
        .is_none_or(|n| n.status.volumes_in_use.contains(&attachment.unique_name));
    if !attachment.is_required || !is_in_use || input.node.is_some_and(NodeView::is_out_of_service)
    {
        return true;
    }
    if input.node.is_some_and(NodeView::is_ready) {
        return false;
    }
    let timeout = SignedDuration::try_from(UNMOUNT_TIMEOUT).unwrap_or_default();
    let force_detach_at = unneeded_since.saturating_add(timeout).unwrap_or(input.now);
    if force_detach_at > input.now {
        plan.requeue_at = Some(
            plan.requeue_at
                .map_or(force_detach_at, |at| at.min(force_detach_at)),
        );
    }
    force_detach_at <= input.now
}

#[cfg(test)]
mod tests {
    use kontiki_json::{Value, json};

    use super::*;

    fn view<T: serde::de::DeserializeOwned>(object: Value) -> T {
        kontiki_json::from_value(object).expect("an object")
    }

    fn node(ready: &str, in_use: &[&str]) -> NodeView {
        view(json!({"metadata": {"name": "n"}, "status": {
            "conditions": [{"type": "Ready", "status": ready}], "volumesInUse": in_use}}))
    }

    fn attachment(volume: &str) -> NodeAttachment {
        let object = json!({"metadata": {"name": format!("csi-{volume}")}, "status": {"attached": true},
            "spec": {"nodeName": "n", "source": {"persistentVolumeName": volume}}});
        NodeAttachment {
            object: Arc::new(view(object)),
            unique_name: format!("kubernetes.io/csi/d^{volume}"),
            is_required: true,
        }
    }

    fn desired_volume(volume: &str, mode: &str, is_attached_elsewhere: bool) -> DesiredVolume {
        let object = json!({"metadata": {"name": volume}, "spec": {
            "accessModes": [mode], "csi": {"driver": "d", "volumeHandle": volume}}});
        DesiredVolume {
            volume: Arc::new(view(object)),
            pods: Vec::new(),
            is_attached_elsewhere,
        }
    }

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).expect("in range")
    }

    #[test]
    fn only_volumes_that_nodes_can_share_are_attached_twice() {
        let node = node("True", &[]);
        let wanted = [
            desired_volume("there", "ReadWriteOnce", false),
            desired_volume("new", "ReadWriteOnce", false),
            desired_volume("taken", "ReadWriteOnce", true),
            desired_volume("shared", "ReadWriteMany", true),
        ];
        let (attachments, unneeded_since) = ([attachment("there")], BTreeMap::new());
        let p = plan(&PlanInput {
            node: Some(&node),
            desired: &wanted,
            attachments: &attachments,
            unneeded_since: &unneeded_since,
            now: at(0),
        });
        let names = |list: &[&DesiredVolume]| -> Vec<String> {
            let names = list.iter().map(|w| w.volume.metadata.name.clone());
            names.collect()
        };
        assert_eq!(names(&p.attach), ["new", "shared"]);
        assert_eq!(names(&p.multi_attach_conflicts), ["taken"]);
        assert_eq!(p.volumes_attached[0].name, "kubernetes.io/csi/d^there");
        assert!(p.detach.is_empty());
    }

    #[test]
    fn a_mounted_volume_is_detached_only_from_a_node_that_is_lost() {
        let in_use = ["kubernetes.io/csi/d^v"];
        let attachments = [attachment("v")];
        let detaches = |node: Option<&NodeView>, seconds: i64| {
            let since = BTreeMap::from([("csi-v".to_owned(), at(0))]);
            let p = plan(&PlanInput {
                node,
                desired: &[],
                attachments: &attachments,
                unneeded_since: &since,
                now: at(seconds),
            });
            // A volume that is about to be detached is not reported as attached.
            assert_ne!(p.detach.is_empty(), p.volumes_attached.is_empty());
            (!p.detach.is_empty(), p.requeue_at)
        };
        assert_eq!(detaches(Some(&node("True", &[])), 0), (true, None));
        assert_eq!(detaches(Some(&node("True", &in_use)), 9999), (false, None));
        let lost = node("Unknown", &in_use);
        assert_eq!(detaches(Some(&lost), 359), (false, Some(at(360))));
        assert_eq!(detaches(Some(&lost), 360), (true, None));
        assert_eq!(detaches(None, 359), (false, Some(at(360))));
        let mut down = lost;
        down.spec.taints =
            view(json!([{"key": "node.kubernetes.io/out-of-service", "effect": "NoExecute"}]));
        assert_eq!(detaches(Some(&down), 0), (true, None));
    }
}
