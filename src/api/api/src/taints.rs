//! Taints of nodes, tolerations of pods, and the check whether a toleration matches a taint. No
//! I/O.

use crate::enums::core_v1::{TaintEffect, TolerationOperator};
use crate::{OpenEnum, view};
use serde::Serialize;

/// The taint of cordoned nodes.
pub const UNSCHEDULABLE: &str = "node.kubernetes.io/unschedulable";
/// The taint of nodes that report that they are not ready.
pub const NOT_READY: &str = "node.kubernetes.io/not-ready";
/// The taint of nodes whose kubelet has stopped reporting.
pub const UNREACHABLE: &str = "node.kubernetes.io/unreachable";

/// A taint of a node.
#[view(of = [core_v1::Taint, resource_v1::DeviceTaint], PartialEq, Eq, Serialize, omit_empty)]
pub struct Taint {
    /// Its key.
    pub key: String,
    /// Its value, or empty.
    pub value: String,
    /// `NoSchedule`, `PreferNoSchedule` or `NoExecute`.
    pub effect: OpenEnum<TaintEffect>,
    /// When it was added (RFC 3339); set for `NoExecute`.
    pub time_added: Option<String>,
}

/// A toleration of a pod.
#[view(
    of = [core_v1::Toleration, resource_v1::DeviceToleration],
    PartialEq, Eq, Serialize, omit_empty
)]
pub struct Toleration {
    /// The key that it tolerates; empty (with `Exists`) for all.
    pub key: String,
    /// `Equal` (or empty), or `Exists`.
    pub operator: OpenEnum<TolerationOperator>,
    /// The value, for `Equal`.
    pub value: String,
    /// The effect that it tolerates; empty for all.
    pub effect: OpenEnum<TaintEffect>,
    /// For how long a `NoExecute` taint is tolerated; without a limit if `None`.
    pub toleration_seconds: Option<i64>,
}

impl Toleration {
    /// Whether it tolerates this taint.
    pub fn tolerates(&self, taint: &Taint) -> bool {
        let exists = self.operator == TolerationOperator::Exists;
        let is_equal = self.operator.is_empty() || self.operator == TolerationOperator::Equal;
        (self.effect.is_empty() || self.effect == taint.effect)
            && if self.key.is_empty() {
                exists
            } else {
                self.key == taint.key
            }
            && (exists || (is_equal && self.value == taint.value))
    }
}

/// Whether one of the tolerations tolerates this taint.
pub fn is_tolerated(tolerations: &[Toleration], taint: &Taint) -> bool {
    tolerations.iter().any(|t| t.tolerates(taint))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn taints_are_tolerated_by_key_value_and_effect() {
        let taint = Taint {
            key: "k".into(),
            value: "v".into(),
            effect: "NoExecute".into(),
            time_added: None,
        };
        let t = |key: &str, operator: &str, value: &str, effect: &str| Toleration {
            key: key.into(),
            operator: operator.into(),
            value: value.into(),
            effect: effect.into(),
            toleration_seconds: None,
        };
        for (toleration, want) in [
            (t("k", "", "v", ""), true),
            (t("k", "Equal", "v", "NoExecute"), true),
            (t("k", "Equal", "w", ""), false),
            (t("k", "Exists", "", ""), true),
            (t("", "Exists", "", ""), true),
            (t("", "Exists", "", "NoSchedule"), false),
            (t("", "", "", ""), false),
            (t("x", "Exists", "", ""), false),
        ] {
            assert_eq!(toleration.tolerates(&taint), want, "{toleration:?}");
        }
    }
}
