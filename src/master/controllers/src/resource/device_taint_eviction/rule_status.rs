//! The condition `EvictionInProgress` of a DeviceTaintRule, with upstream's reasons and messages.
//! No I/O.

use std::collections::BTreeSet;

use jiff::Timestamp;
use kontiki_api::conditions::{self, Condition};
use kontiki_api::core_v1::{ConditionStatus, TaintEffect};
use kontiki_api::resource_v1::DeviceTaintEffect;
use kontiki_reconcile::devices::DeviceTaintRule;

use crate::context::ControllerKey;

const EVICTION_IN_PROGRESS: &str = "EvictionInProgress";
const OBSERVED_GENERATION: &str = "observedGeneration";

/// What a rule selects.
#[derive(Debug, Default)]
pub(super) struct RuleImpact {
    pub(super) published_devices: usize,
    pub(super) allocated_devices: usize,
    /// The pods that the rule evicts sooner or later, if its effect is `NoExecute`.
    pub(super) pending_pods: BTreeSet<ControllerKey>,
    /// The number of pods that were evicted since the controller has started.
    pub(super) evicted_pods: usize,
}

/// Whether the rule only previews an eviction.
pub(super) fn is_preview(rule: &DeviceTaintRule) -> bool {
    rule.spec.taint.effect.as_str() == DeviceTaintEffect::None.as_ref()
}

fn counted(count: usize, one: &str, many: &str) -> String {
    format!("{count} {}", if count == 1 { one } else { many })
}

pub(super) fn condition(rule: &DeviceTaintRule, impact: &RuleImpact, now: Timestamp) -> Condition {
    let pods = impact.pending_pods.len();
    let namespaces =
        BTreeSet::from_iter(impact.pending_pods.iter().map(|(namespace, _)| namespace));
    let namespaces = counted(namespaces.len(), "namespace", "different namespaces");
    let evicts = rule.spec.taint.effect == TaintEffect::NoExecute;
    let (reason, message) = if is_preview(rule) {
        let message = format!(
            "{} selected. {} selected. {} would be evicted in {namespaces} if the effect was \
            NoExecute. This information will not be updated again. Recreate the DeviceTaintRule \
            to trigger an update.",
            counted(
                impact.published_devices,
                "published device",
                "published devices"
            ),
            counted(
                impact.allocated_devices,
                "allocated device",
                "allocated devices"
            ),
            counted(pods, "pod", "pods"),
        );
        ("NoEffect", Some(message))
    } else if !evicts {
        let message = "Eviction only happens for the NoExecute effect.";
        ("OtherEffect", Some(message.to_owned()))
    } else if pods > 0 {
        let pods = counted(pods, "pod needs", "pods need");
        let message = format!("{pods} to be evicted in {namespaces}.");
        ("PodsPendingEviction", Some(message))
    } else if impact.evicted_pods > 0 {
        ("Completed", None)
    } else {
        ("NotStarted", None)
    };
    let evicted = (impact.evicted_pods > 0).then(|| {
        let pods = counted(impact.evicted_pods, "pod", "pods");
        format!("{pods} evicted since starting the controller.")
    });
    let message = Vec::from_iter(message.into_iter().chain(evicted)).join(" ");
    let status = ConditionStatus::from(evicts && pods > 0);
    let mut condition = Condition::new(EVICTION_IN_PROGRESS, status, reason, message, now);
    let generation = rule.metadata.generation.into();
    condition
        .other
        .insert(OBSERVED_GENERATION.into(), generation);
    condition
}

/// Whether the rule has the condition for its present spec.
pub(super) fn is_observed(rule: &DeviceTaintRule) -> bool {
    let condition = conditions::find(&rule.status.conditions, EVICTION_IN_PROGRESS);
    let generation = condition.and_then(|c| c.other.get(OBSERVED_GENERATION)?.as_i64());
    generation == Some(rule.metadata.generation)
}
