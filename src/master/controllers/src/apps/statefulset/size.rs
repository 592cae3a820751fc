//! The expanded size of a StatefulSet: each claim of a pod gets all labels of the selector.

use kontiki_base::budget::Budget;
use kontiki_json::Value;
use kontiki_model::apps_v1;

use crate::views::StatefulSet;

/// Quotas limit the claims of a namespace.
pub const BUDGET: Budget = Budget {
    object_max: 10_000,
    namespace_max: u64::MAX,
    unit: "labels on the claims of one pod",
};

pub(super) fn size(set: &StatefulSet) -> u64 {
    let labels = set
        .spec
        .selector
        .as_ref()
        .map_or(0, |s| s.match_labels.len());
    (labels * set.spec.volume_claim_templates.len()) as u64
}

/// The size of a StatefulSet in the unit of [`BUDGET`].
pub fn size_of_object(set: &Value) -> u64 {
    let spec = apps_v1::StatefulSet::of(set).spec();
    (spec.selector().match_labels().len() * spec.volume_claim_templates().len()) as u64
}
