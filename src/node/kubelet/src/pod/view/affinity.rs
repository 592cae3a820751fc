//! The kubelet's typed view of a pod's affinity: only the required node affinity. No I/O.

use kontiki_api::node_selector::NodeSelector;
use kontiki_api::{ObjectMeta, view};

/// `core/v1` Affinity.
#[view(of = core_v1::Affinity)]
pub struct Affinity {
    node_affinity: NodeAffinity,
}

#[view(of = core_v1::NodeAffinity)]
struct NodeAffinity {
    #[serde(rename = "requiredDuringSchedulingIgnoredDuringExecution")]
    required: Option<NodeSelector>,
}

impl Affinity {
    /// Whether the pod may run on a node.
    pub fn allows(&self, node: &ObjectMeta) -> bool {
        let required = self.node_affinity.required.as_ref();
        required.is_none_or(|selector| selector.matches(node))
    }
}
