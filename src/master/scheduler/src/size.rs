//! The size of a pod for the scheduler, which matches its affinity terms against every other pod.

use kontiki_api::object::list;
use kontiki_base::budget::Budget;
use serde_json::Value;

/// Quotas limit the pods of a namespace.
pub const BUDGET: Budget = Budget {
    object_max: 100,
    namespace_max: u64::MAX,
    unit: "terms of pod affinity and topology spread",
};

/// The size of a pod in the unit of [`BUDGET`].
pub fn size_of_object(pod: &Value) -> u64 {
    let mut terms = list(pod, &["spec", "topologySpreadConstraints"]).len();
    for kind in ["podAffinity", "podAntiAffinity"] {
        let lists = pod["spec"]["affinity"][kind]
            .as_object()
            .into_iter()
            .flatten();
        terms += lists
            .map(|(_, terms)| list(terms, &[]).len())
            .sum::<usize>();
    }
    terms as u64
}
