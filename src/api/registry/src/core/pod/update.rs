//! Validation of updates of a pod's spec and ephemeral containers (upstream's `ValidatePodUpdate`
//! and `ValidatePodEphemeralContainersUpdate`).

use std::collections::HashMap;

use kontiki_json::{Value, json};
use kontiki_model::core_v1::{NodeSelectorRequirement, NodeSelectorTerm, Pod, PodSpec};
use kontiki_model::{Field, List, Report};

use crate::pod_spec::annotations::validate_annotation_changes;
use crate::pod_spec::scheduling::toleration_identity;
use crate::pod_spec::spec::validate_pod;
use crate::validation::seen::Seen;
use crate::validation::{Errors, forbidden_altogether};

const MUTABLE_FIELDS_MESSAGE: &str = "pod updates may not change fields other than \
    `spec.containers[*].image`,`spec.initContainers[*].image`,`spec.activeDeadlineSeconds`,\
    `spec.tolerations` (only additions to existing tolerations),\
    `spec.terminationGracePeriodSeconds` (allow it to be set to 1 if it was previously negative)";

/// The lines of context in a diff.
const CONTEXT_LINES: usize = 3;

pub(super) fn validate(pod: Field<'_, Pod>, old_pod: Field<'_, Pod>) -> Errors {
    let mut errors = Errors::new();
    validate_annotation_changes(&mut errors, pod, old_pod);
    validate_pod(&mut errors, pod);
    if !pod.spec().equals(old_pod.spec()) {
        validate_spec_changes(&mut errors, pod.spec(), old_pod.spec());
    }
    errors
}

fn validate_spec_changes(errors: &mut Errors, new: Field<'_, PodSpec>, old: Field<'_, PodSpec>) {
    for (new, old) in [
        (new.containers(), old.containers()),
        (new.init_containers(), old.init_containers()),
    ] {
        if new.len() != old.len() {
            return errors.forbidden(new, "pod updates may not add or remove containers");
        }
    }
    let deadline = new.active_deadline_seconds();
    match (deadline.opt(), old.active_deadline_seconds().opt()) {
        (seconds, previous) if seconds == previous => {}
        // `validate_pod` has refused the number.
        (Some(seconds), _) if !(0..=i32::MAX.into()).contains(&seconds) => return,
        (Some(seconds), Some(previous)) if seconds > previous => {
            return errors.invalid(deadline, "must be less than or equal to previous value");
        }
        (None, Some(_)) => {
            let why = "must not update from a positive integer to nil value";
            errors.invalid_showing(deadline, Value::Null, why);
        }
        _ => {}
    }
    let kept = Seen::from_iter(new.tolerations().iter().map(toleration_identity));
    if !old
        .tolerations()
        .iter()
        .all(|t| kept.contains(toleration_identity(t)))
    {
        let why = "existing toleration can not be modified except its tolerationSeconds";
        errors.forbidden(new.tolerations(), why);
    }
    let gates = Seen::from_iter(old.scheduling_gates().iter().map(|gate| gate.name().get()));
    for name in new.scheduling_gates().iter().map(|gate| gate.name()) {
        if !gates.contains(name.get()) {
            let why = "only deletion is allowed, but found new scheduling gate";
            errors.forbidden(name, format!("{why} '{}'", name.get()));
        }
    }
    let is_gated = !old.scheduling_gates().is_empty();
    if is_gated {
        validate_node_constraints_only_added(errors, new, old);
    }
    let [before, after] = [old, new].map(|spec| immutable_part(spec, is_gated));
    if before != after {
        errors.forbidden(
            new,
            format!("{MUTABLE_FIELDS_MESSAGE}\n{}", diff(&before, &after)),
        );
    }
}

/// Ephemeral containers can only be added.
pub(super) fn validate_ephemeral_containers(pod: Field<'_, Pod>, old: Field<'_, Pod>) -> Errors {
    if old.metadata().is_of_mirror_pod() {
        let why = "static pods do not support ephemeral containers";
        return vec![forbidden_altogether(why)];
    }
    let mut errors = Errors::new();
    validate_pod(&mut errors, pod);
    let containers = pod.spec().ephemeral_containers();
    let by_name: HashMap<_, _> = containers.iter().map(|c| (c.name().get(), c)).collect();
    for previous in old.spec().ephemeral_containers().iter() {
        let name = previous.name().get();
        let change = match by_name.get(name) {
            Some(container) if container.equals(previous) => continue,
            Some(_) => "changed",
            None => "removed",
        };
        errors.forbidden(
            containers,
            format!("existing ephemeral containers {name:?} may not be {change}\n"),
        );
    }
    errors
}

/// The spec without the fields that may change.
fn immutable_part(spec: Field<'_, PodSpec>, is_gated: bool) -> Value {
    let mut copy = json!(spec.json());
    let mut spec = PodSpec::of_mut(&mut copy);
    spec.active_deadline_seconds().remove();
    spec.tolerations().remove();
    spec.scheduling_gates().remove();
    spec.change_lasting_containers(|mut container| drop(container.image().remove()));
    if is_gated {
        // `validate_node_constraints_only_added` checks these.
        spec.node_selector().remove();
        spec.affinity().ensure().node_affinity().remove();
    }
    copy
}

/// While a pod has scheduling gates, its node selector and required node affinity can change, but
/// only so that fewer nodes match.
fn validate_node_constraints_only_added(
    errors: &mut Errors,
    new: Field<'_, PodSpec>,
    old: Field<'_, PodSpec>,
) {
    let selector = new.node_selector();
    if old
        .node_selector()
        .iter()
        .any(|(key, value)| selector.entry(key).opt() != value.opt())
    {
        let why = "only additions to spec.nodeSelector are allowed (no mutations or deletions)";
        errors.invalid(selector, why);
    }
    let [terms, old_terms] = [new, old].map(|spec| {
        let affinity = spec.affinity().node_affinity();
        affinity
            .required_during_scheduling_ignored_during_execution()
            .node_selector_terms()
    });
    if !old_terms.is_empty() && terms.len() != old_terms.len() {
        let why = "no additions/deletions to non-empty NodeSelectorTerms list are allowed";
        return errors.invalid(terms, why);
    }
    // An empty term matches no node, so a first requirement would widen it.
    let is_empty = |term: Field<'_, NodeSelectorTerm>| {
        term.match_expressions().is_empty() && term.match_fields().is_empty()
    };
    for (term, previous) in terms.iter().zip(old_terms.iter()) {
        if !starts_with(term.match_expressions(), previous.match_expressions())
            || !starts_with(term.match_fields(), previous.match_fields())
            || is_empty(term) != is_empty(previous)
        {
            errors.invalid(
                term,
                "only additions are allowed (no mutations or deletions)",
            );
        }
    }
}

fn starts_with(
    list: Field<'_, List<NodeSelectorRequirement>>,
    start: Field<'_, List<NodeSelectorRequirement>>,
) -> bool {
    list.len() >= start.len() && list.iter().zip(start.iter()).all(|(a, b)| a.equals(b))
}

/// A unified diff of two values.
fn diff(old: &Value, new: &Value) -> String {
    let lines = |v: &Value| -> Vec<String> {
        serde_json::to_string_pretty(v)
            .unwrap_or_default()
            .lines()
            .map(str::to_owned)
            .collect()
    };
    let (old_lines, new_lines) = (lines(old), lines(new));
    let head = old_lines
        .iter()
        .zip(&new_lines)
        .take_while(|(x, y)| x == y)
        .count();
    let rest = old_lines.len().min(new_lines.len()) - head;
    let tail = old_lines
        .iter()
        .rev()
        .zip(new_lines.iter().rev())
        .take(rest)
        .take_while(|(x, y)| x == y)
        .count();
    let from = head.saturating_sub(CONTEXT_LINES);
    let (old_end, new_end) = (
        (old_lines.len() - tail + CONTEXT_LINES).min(old_lines.len()),
        (new_lines.len() - tail + CONTEXT_LINES).min(new_lines.len()),
    );
    let mut out = format!(
        "@@ -{},{} +{},{} @@\n",
        from + 1,
        old_end - from,
        from + 1,
        new_end - from
    );
    let mut add = |sign: char, lines: &[String]| {
        for line in lines {
            out.push(sign);
            out.push_str(line);
            out.push('\n');
        }
    };
    add(' ', &old_lines[from..head]);
    add('-', &old_lines[head..old_lines.len() - tail]);
    add('+', &new_lines[head..new_lines.len() - tail]);
    add(' ', &old_lines[old_lines.len() - tail..old_end]);
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pod_spec::defaults::default_pod_spec;
    use crate::testing::error_paths;

    fn validate(new: &Value, old: &Value) -> Errors {
        super::validate(Pod::of(new), Pod::of(old))
    }

    fn pod() -> Value {
        let mut p = json!({"spec": {"containers": [{"name": "c", "image": "i"}],
            "tolerations": [{"key": "a", "operator": "Exists"}], "activeDeadlineSeconds": 10}});
        default_pod_spec(Pod::of_mut(&mut p).spec());
        p
    }

    fn errors_after_change(path: &str, value: Value) -> Vec<String> {
        let (old, mut new) = (pod(), pod());
        let (parent, key) = path.rsplit_once('/').expect("a path");
        new.pointer_mut(parent).expect("a parent")[key] = value;
        error_paths(&validate(&new, &old))
    }

    #[test]
    fn gated_pods_can_only_narrow_their_nodes() {
        let gated = |selector: Value, keys: &[&str]| {
            let expressions: Vec<Value> = keys
                .iter()
                .map(|key| json!({"key": key, "operator": "Exists"}))
                .collect();
            let required = json!({"nodeSelectorTerms": [{"matchExpressions": expressions}]});
            let mut pod = pod();
            pod["spec"]["schedulingGates"] = json!([{"name": "gate"}]);
            pod["spec"]["nodeSelector"] = selector;
            pod["spec"]["affinity"] = json!({"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": required}});
            pod
        };
        let old = gated(json!({"a": "1"}), &["x"]);
        let errors = |new: Value| validate(&new, &old).len();
        assert_eq!(errors(gated(json!({"a": "1", "b": "2"}), &["x", "y"])), 0);
        assert_eq!(errors(gated(json!({"a": "2"}), &["x"])), 1);
        assert_eq!(errors(gated(json!({"a": "1"}), &["y"])), 1);
    }

    #[test]
    fn seccomp_profiles_stay_in_their_directory_and_volumes_have_one_source() {
        let errors = |key: &str, value: Value| {
            let mut pod = pod();
            pod["spec"][key] = value;
            validate(&pod, &pod).len()
        };
        for (file, expected) in [
            ("audit/web.json", 0),
            ("/var/lib/web.json", 1),
            ("../pods/web.json", 1),
        ] {
            let context =
                json!({"seccompProfile": {"type": "Localhost", "localhostProfile": file}});
            assert_eq!(errors("securityContext", context), expected, "{file}");
        }
        let image = json!({"reference": "data", "pullPolicy": "Always"});
        assert_eq!(errors("volumes", json!([{"name": "v", "image": image}])), 0);
        assert_eq!(
            errors(
                "volumes",
                json!([{"name": "v", "image": image, "emptyDir": {}}])
            ),
            1
        );
    }

    #[test]
    fn most_fields_are_immutable() {
        assert!(validate(&pod(), &pod()).is_empty());
        assert!(
            validate(
                &{
                    let mut p = pod();
                    p["spec"]["containers"][0]["image"] = "j".into();
                    p
                },
                &pod()
            )
            .is_empty()
        );
        assert!(errors_after_change("/spec/activeDeadlineSeconds", 5.into()).is_empty());
        assert_eq!(
            errors_after_change("/spec/activeDeadlineSeconds", 50.into()),
            ["spec.activeDeadlineSeconds"]
        );
        assert_eq!(
            errors_after_change("/spec/tolerations", json!([])),
            ["spec.tolerations"]
        );
        assert_eq!(errors_after_change("/spec/nodeName", "n".into()), ["spec"]);
        assert_eq!(
            errors_after_change("/spec/schedulingGates", json!([{"name": "g"}])),
            ["spec.schedulingGates[0].name"]
        );
        assert_eq!(
            errors_after_change("/spec/containers", json!([])),
            ["spec.containers", "spec.containers"]
        );
    }

    #[test]
    fn diffs_have_context_lines() {
        let d = diff(
            &json!({"a": 1, "b": 2, "c": 3}),
            &json!({"a": 1, "b": 9, "c": 3}),
        );
        assert_eq!(
            d,
            "@@ -1,5 +1,5 @@\n {\n   \"a\": 1,\n-  \"b\": 2,\n+  \"b\": 9,\n   \"c\": 3\n }\n"
        );
        assert!(diff(&json!([]), &json!({})).contains("+{}"));
    }
}
