//! Estimates the nftables elements of a NetworkPolicy without planning it. No I/O.

use kontiki_api::ObjectReader;
use kontiki_api::labels::LabelSelector;
use kontiki_api::networking_v1::PolicyType;
use kontiki_base::budget::Budget;
use kontiki_json::Value;
use serde::Deserialize;

use crate::views::{PeerView, PolicySpec, PolicyView, PortOrName, PortView};

/// The limits for NetworkPolicies. An entry is a port, an address range or a term of a selector.
pub const BUDGET: Budget = Budget {
    object_max: 10_000,
    namespace_max: 100_000,
    unit: "policy entries",
};
/// What a rule, a selector of pods or a named port counts as. Each can have a set with all pods.
const SET_ENTRIES: usize = 20;

fn terms(selector: &LabelSelector) -> usize {
    let expressions = selector.match_expressions.iter();
    selector.match_labels.len() + expressions.map(|e| 1 + e.values.len()).sum::<usize>()
}

/// The size in the unit of [`BUDGET`].
pub(crate) fn size(spec: &PolicySpec) -> u64 {
    let peer = |peer: &PeerView| match &peer.ip_block {
        Some(block) => 1 + block.except.len(),
        None => {
            let selectors = peer.pod_selector.iter().chain(&peer.namespace_selector);
            SET_ENTRIES + selectors.map(terms).sum::<usize>()
        }
    };
    let port = |port: &PortView| match port.port {
        Some(PortOrName::Name(_)) => SET_ENTRIES,
        _ => 1,
    };
    let rules = spec.ingress.iter().chain(&spec.egress);
    let rules = rules.map(|r| {
        let entries = r.peers.iter().map(peer).chain(r.ports.iter().map(port));
        SET_ENTRIES + entries.sum::<usize>()
    });
    (terms(&spec.pod_selector) + rules.sum::<usize>()) as u64
}

/// The size of a NetworkPolicy, for admission.
pub fn size_of_object(policy: &Value, _: &dyn ObjectReader) -> u64 {
    PolicyView::deserialize(policy).map_or(0, |policy| size(&policy.spec))
}

/// What is enforced of a policy that is over its budget: it isolates its pods, and allows nothing.
pub(crate) fn without_rules(policy: &PolicyView) -> PolicyView {
    let mut spec = PolicySpec {
        pod_selector: policy.spec.pod_selector.clone(),
        policy_types: policy.spec.policy_types.clone(),
        ..PolicySpec::default()
    };
    if spec.policy_types.is_empty() && !policy.spec.egress.is_empty() {
        spec.policy_types = vec![PolicyType::Ingress.into(), PolicyType::Egress.into()];
    }
    PolicyView {
        metadata: policy.metadata.clone(),
        spec,
    }
}
