//! A pod whose data waits for the network.

use super::{Judgement, Measured};
use crate::inquiry::Finding;

const SENDING_PERCENT_MIN: u64 = 70;

/// A pod that streams, or has many distant clients, looks the same.
pub(super) fn backlog(measured: &Measured<'_>) -> Option<Judgement> {
    let (pod, share) = (measured.pod, measured.pod_load.sending_percent);
    (share >= SENDING_PERCENT_MIN).then(|| {
        let finding = Finding::unknown(format!(
            "the pod {} waits for the network to carry its data {share} % of the time, as with a slow or full link of its node {}, lost packets, or distant clients",
            pod.metadata.name,
            pod.node_name()
        ));
        let remedy = "On the node, check the link with `ip -s link`, `tc -s qdisc` and `ethtool`.";
        Judgement::Guess(finding.slow().with_remedy(remedy))
    })
}
