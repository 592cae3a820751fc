//! Checks the existing pods of a namespace whose `enforce` level becomes stricter, and returns
//! warnings. Reads pods from the watch cache.

use std::collections::{BTreeMap, HashSet};
use std::time::Instant;

use kontiki_api::ObjectReader;
use kontiki_api::object::name;
use kontiki_json::Value;
use kontiki_model::metadata;

use crate::admission::pod_security_standards::{LevelVersion, evaluate};

/// The maximum number of pods that are checked.
const PODS_MAX: usize = 3000;

/// The violation and the name of a checked pod, or `None` if the pod is allowed.
type CheckedPod = Option<(String, String)>;

/// Returns warnings for the pods that violate the new level. Pods without a controller and one pod
/// of each controller come first, as the pods of one controller are alike.
pub(super) fn warnings(
    objects: &dyn ObjectReader,
    served: kontiki_api::KubernetesVersion,
    namespace: &str,
    enforce: LevelVersion,
    is_exempt: &dyn Fn(&Value) -> bool,
    deadline: Instant,
) -> Vec<String> {
    let (mut prioritized, mut others): (Vec<CheckedPod>, Vec<CheckedPod>) = Default::default();
    let (mut controllers, mut exempt_count) = (HashSet::new(), 0);
    // The count includes the pods that are not visited after the closure has returned false.
    let pod_count = objects.for_each_in_namespace_while("", "pods", namespace, &mut |pod| {
        if is_exempt(pod) {
            exempt_count += 1;
            return true;
        }
        let controller = metadata(pod).controller().uid().opt();
        let is_first = controller.is_none_or(|uid| controllers.insert(uid.to_owned()));
        let group = if is_first {
            &mut prioritized
        } else {
            &mut others
        };
        if group.len() < PODS_MAX {
            let violations = evaluate(enforce.at_most(served), pod);
            group.push(
                (!violations.is_empty()).then(|| (violations.reasons(), name(pod).to_owned())),
            );
        }
        prioritized.len() < PODS_MAX && Instant::now() < deadline
    });
    let checked: Vec<CheckedPod> = prioritized
        .into_iter()
        .chain(others)
        .take(PODS_MAX)
        .collect();
    let mut out = Vec::new();
    if checked.len() < pod_count - exempt_count {
        out.push(format!(
            "new PodSecurity enforce level only checked against the first {} of {} existing pods",
            checked.len(),
            pod_count - exempt_count
        ));
    }
    let mut by_reason: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (reason, name) in checked.into_iter().flatten() {
        by_reason.entry(reason).or_default().push(name);
    }
    if !by_reason.is_empty() {
        out.push(format!(
            "existing pods in namespace {namespace:?} violate the new PodSecurity enforce level \"{enforce}\""
        ));
    }
    let mut violations: Vec<String> = by_reason
        .iter()
        .map(|(reason, names)| summary(reason, names))
        .collect();
    violations.sort_unstable();
    out.extend(violations);
    out
}

/// Formats a warning with the first pod by name and the number of other pods with the same
/// violation.
fn summary(reason: &str, names: &[String]) -> String {
    let first = names.iter().min().map_or("", String::as_str);
    match names.len() {
        0 | 1 => format!("{first}: {reason}"),
        2 => format!("{first} (and 1 other pod): {reason}"),
        n => format!("{first} (and {} other pods): {reason}", n - 1),
    }
}
