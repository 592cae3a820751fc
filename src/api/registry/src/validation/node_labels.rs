//! Warnings for the use of deprecated node labels.

use kontiki_model::Field;
use kontiki_model::core_v1::NodeSelector;

use super::warnings::Warn;

/// The warning text for a label; `None` if the label is not deprecated.
pub(crate) fn node_label_deprecation(label: &str) -> Option<&'static str> {
    Some(match label {
        "beta.kubernetes.io/arch" => "deprecated since v1.14; use \"kubernetes.io/arch\" instead",
        "beta.kubernetes.io/os" => "deprecated since v1.14; use \"kubernetes.io/os\" instead",
        "failure-domain.beta.kubernetes.io/region" => {
            "deprecated since v1.17; use \"topology.kubernetes.io/region\" instead"
        }
        "failure-domain.beta.kubernetes.io/zone" => {
            "deprecated since v1.17; use \"topology.kubernetes.io/zone\" instead"
        }
        "beta.kubernetes.io/instance-type" => {
            "deprecated since v1.17; use \"node.kubernetes.io/instance-type\" instead"
        }
        "app.kubernetes.io/created-by" => "deprecated since v1.9",
        "scheduler.alpha.kubernetes.io/preferAvoidPods" => {
            "deprecated since v1.22; use Taints and Tolerations instead"
        }
        "node-role.kubernetes.io/master" => "use \"node-role.kubernetes.io/control-plane\" instead",
        _ => return None,
    })
}

/// Adds a warning if a field holds the key of a deprecated label.
pub(crate) fn add_node_label_warning(out: &mut Vec<String>, key: Field<'_, str>) {
    if let Some(why) = node_label_deprecation(key.get()) {
        out.warn(key, format!("{} is {why}", key.get()));
    }
}

/// Adds a warning for each deprecated label that the selector requires.
pub(crate) fn add_node_selector_warnings(out: &mut Vec<String>, selector: Field<'_, NodeSelector>) {
    let terms = selector.node_selector_terms().iter();
    for expression in terms.flat_map(|term| term.match_expressions().iter()) {
        add_node_label_warning(out, expression.key());
    }
}
