//! The size of a pod for the scheduler, which matches its affinity terms against every other pod.

use kontiki_base::budget::Budget;
use kontiki_json::Value;
use kontiki_model::core_v1;

/// Quotas limit the pods of a namespace.
pub const BUDGET: Budget = Budget {
    object_max: 100,
    namespace_max: u64::MAX,
    unit: "terms of pod affinity and topology spread",
};

/// The size of a pod in the unit of [`BUDGET`].
pub fn size_of_object(pod: &Value) -> u64 {
    let spec = core_v1::Pod::of(pod).spec();
    let mut terms = spec.topology_spread_constraints().len();
    for kind in [
        spec.affinity().pod_affinity(),
        spec.affinity().pod_anti_affinity().cast(),
    ] {
        terms += kind
            .required_during_scheduling_ignored_during_execution()
            .len();
        terms += kind
            .preferred_during_scheduling_ignored_during_execution()
            .len();
    }
    terms as u64
}
