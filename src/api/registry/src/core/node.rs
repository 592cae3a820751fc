//! The API server's strategy for Nodes: defaults, validation, warnings, field selectors and table
//! columns.

use std::collections::{BTreeSet, HashSet};

use jiff::Timestamp;
use kontiki_api::field::{Error, ErrorKind, Path};
use kontiki_api::names;
use kontiki_json::Value;
use kontiki_model::core_v1::{
    ConditionStatus, NodeAddressType, NodeConditionType, NodeSpec, Taint, TaintEffect,
};
use kontiki_model::meta_v1::OwnerReference;
use kontiki_model::{Enum, Field, FieldMut, List, Map, Report, core_v1};

use crate::pod_spec::resources::{round_to_millis, validate_quantity};
use crate::printers::cells::joined;
use crate::printers::text_or_none_cell;
use crate::strategy::{Context, KindOptions, SelectableFields, Strategy};
use crate::validation::Errors;
use crate::validation::checks::Checks;
use crate::validation::network::{cidr_warning, validate_cidr};
use crate::validation::warnings::Warn;

pub(crate) struct Node;

/// The prefix of labels of the form `<prefix><role>`.
const ROLE_PREFIX: &str = "node-role.kubernetes.io/";
/// The label whose value is the name of a role.
const ROLE_LABEL: &str = "kubernetes.io/role";

/// The annotation that held taints before `spec.taints`.
const TAINTS_ANNOTATION: &str = "scheduler.alpha.kubernetes.io/taints";

const AVOID_PODS_ANNOTATION: &str = "scheduler.alpha.kubernetes.io/preferAvoidPods";

impl Strategy for Node {
    fn options(&self) -> KindOptions {
        KindOptions {
            short_names: &["no"],
            ..KindOptions::default()
        }
    }

    fn default(&self, object: &mut Value) {
        let mut node = core_v1::Node::of_mut(object);
        sync_pod_cidrs(node.spec());
        let mut status = node.status();
        round_to_millis(status.capacity());
        round_to_millis(status.allocatable());
        if !status.read().allocatable().is_set()
            && let Some(capacity) = status.read().capacity().json().cloned()
        {
            status.allocatable().set_json(capacity);
        }
    }

    fn validate(&self, _cx: &Context<'_>, object: &Value) -> Errors {
        let mut errors = Errors::new();
        let node = core_v1::Node::of(object);
        validate_on_every_write(&mut errors, node);
        let path = Path::new("metadata.nodeSwapStatus");
        let swap = node
            .status()
            .node_info()
            .swap()
            .reported_at(&path)
            .capacity();
        errors.check_minimum(swap, 1, "must be greater than zero");
        let cidrs = node.spec().pod_cidrs();
        let ranges = Vec::from_iter(
            cidrs
                .iter()
                .filter_map(|cidr| validate_cidr(&mut errors, cidr)),
        );
        if cidrs.len() > 2
            || matches!(ranges[..], [a, b] if a.addr().is_ipv4() == b.addr().is_ipv4())
        {
            errors.invalid(
                cidrs,
                "may specify no more than one CIDR for each IP family",
            );
        }
        errors
    }

    fn prepare_for_create(&self, _cx: &Context<'_>, object: &mut Value) {
        // Kubelets no longer read their configuration from the API.
        let mut node = core_v1::Node::of_mut(object);
        node.spec().config_source().remove();
        node.status().config().remove();
    }

    fn prepare_for_update(&self, _cx: &Context<'_>, new: &mut Value, old: &Value) {
        let mut node = core_v1::Node::of_mut(new);
        let old = core_v1::Node::of(old);
        if !old.spec().config_source().is_set() {
            node.spec().config_source().remove();
        }
    }

    fn warnings(&self, new: &Value, _old: Option<&Value>) -> Vec<String> {
        let spec = core_v1::Node::of(new).spec();
        let mut warnings = Vec::new();
        if spec.config_source().is_set() {
            warnings.warn(spec.config_source(), "the feature is removed");
        }
        if !spec.external_id().is_empty() {
            warnings.warn(
                spec.external_id(),
                "this field is deprecated, and is unused by Kubernetes",
            );
        }
        warnings.extend(spec.pod_cidrs().iter().filter_map(cidr_warning));
        warnings
    }

    fn validate_update(&self, cx: &Context<'_>, new: &Value, old: &Value) -> Errors {
        let mut errors = self.validate(cx, new);
        let spec = core_v1::Node::of(new).spec();
        let old = core_v1::Node::of(old).spec();
        // Unlike upstream, a range can be appended, so that a cluster can become dual-stack without
        // recreating its Nodes.
        if !spec
            .pod_cidrs()
            .texts()
            .take(old.pod_cidrs().len())
            .eq(old.pod_cidrs().texts())
        {
            let why = "node updates may not change podCIDR except from \"\" to valid";
            errors.forbidden(spec.pod_cidrs(), why);
        }
        if !old.provider_id().is_empty() && !spec.provider_id().equals(old.provider_id()) {
            let why = "node updates may not change providerID except from \"\" to valid";
            errors.forbidden(spec.provider_id(), why);
        }
        errors.check_unchanged(spec.external_id(), old.external_id(), "may not be updated");
        errors
    }

    fn validate_status_update(&self, _cx: &Context<'_>, new: &Value, _old: &Value) -> Errors {
        let mut errors = Errors::new();
        let node = core_v1::Node::of(new);
        validate_on_every_write(&mut errors, node);
        let mut seen = HashSet::new();
        for address in node.status().addresses().iter() {
            if !seen.insert((address.type_().get(), address.address().get())) {
                errors.duplicate(address);
            }
        }
        errors
    }

    fn selectable_fields<'a>(&self, object: &'a Value) -> SelectableFields<'a> {
        let value = core_v1::Node::of(object).spec().unschedulable();
        vec![("spec.unschedulable", value.get().to_string().into())]
    }

    fn prepare_for_status_update(&self, _cx: &Context<'_>, new: &mut Value, old: &Value) {
        if !core_v1::Node::of(old).status().config().is_set() {
            core_v1::Node::of_mut(new).status().config().remove();
        }
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        let node = core_v1::Node::of(object);
        let info = node.status().node_info();
        let or_unknown = |s: &str| Value::from(if s.is_empty() { "<unknown>" } else { s });
        let kernel = match (info.kernel_version().get(), info.architecture().get()) {
            (k, "") => k.to_owned(),
            ("", a) => format!("<unknown> ({a})"),
            (k, a) => format!("{k} ({a})"),
        };
        vec![
            status_cell(node).into(),
            roles_cell(node),
            info.kubelet_version().get().into(),
            address_cell(node, NodeAddressType::InternalIP),
            address_cell(node, NodeAddressType::ExternalIP),
            or_unknown(info.os_image().get()),
            or_unknown(&kernel),
            or_unknown(info.container_runtime_version().get()),
        ]
    }
}

/// Makes `podCIDR` and the first of `podCIDRs` equal; `podCIDR` wins.
fn sync_pod_cidrs(mut spec: FieldMut<'_, NodeSpec>) {
    let cidr = spec.read().pod_cidr().get().to_owned();
    let first = spec.read().pod_cidrs().item(0).get().to_owned();
    if cidr != first && cidr.is_empty() {
        spec.pod_cidr().set(&first);
    } else if cidr != first {
        spec.pod_cidrs().set_json([cidr]);
    }
}

fn validate_taints(errors: &mut Errors, taints: Field<'_, List<Taint>>) {
    let mut seen = HashSet::new();
    for taint in taints.iter() {
        errors.check_text(taint.key(), names::qualified_name_errors);
        let messages = names::label_value_errors(taint.value().get());
        if !messages.is_empty() {
            errors.invalid(taint.value(), messages.join(";"));
        }
        errors.check_required_enum(taint.effect(), TaintEffect::ALL);
        if !seen.insert((taint.key().get(), taint.effect().get())) {
            let go_json = format!(
                "{{\"Key\":{:?},\"Value\":{:?},\"Effect\":{:?},\"TimeAdded\":{}}}",
                taint.key().get(),
                taint.value().get(),
                taint.effect().get(),
                taint.time_added().json().unwrap_or(&Value::Null)
            );
            let why = "taints must be unique by key and effect pair";
            errors.add_with_go_value(ErrorKind::Duplicate, taint, go_json, why);
        }
    }
}

fn status_cell(node: Field<'_, core_v1::Node>) -> String {
    let mut conditions = node.status().conditions().iter();
    let ready = conditions.rfind(|c| c.type_().is(NodeConditionType::Ready));
    let status = match ready {
        Some(c) if c.status().is(ConditionStatus::True) => "Ready",
        Some(_) => "NotReady",
        None => "Unknown",
    };
    if node.spec().unschedulable().get() {
        format!("{status},SchedulingDisabled")
    } else {
        status.into()
    }
}

fn roles_cell(node: Field<'_, core_v1::Node>) -> Value {
    let roles = node.metadata().labels().iter().filter_map(|(key, value)| {
        key.strip_prefix(ROLE_PREFIX)
            .or((key == ROLE_LABEL).then(|| value.get()))
    });
    text_or_none_cell(&joined(
        BTreeSet::from_iter(roles.filter(|role| !role.is_empty())).into_iter(),
    ))
}

fn address_cell(node: Field<'_, core_v1::Node>, kind: NodeAddressType) -> Value {
    let found = node.status().addresses().find(|a| a.type_().is(kind));
    found
        .present()
        .map_or("<none>", |a| a.address().get())
        .into()
}

fn validate_on_every_write(errors: &mut Errors, node: Field<'_, core_v1::Node>) {
    let annotations = node.metadata().annotations();
    match annotations
        .entry(TAINTS_ANNOTATION)
        .opt()
        .filter(|text| !text.is_empty())
        .map(serde_json::from_str::<Option<Vec<Value>>>)
    {
        Some(Ok(taints)) => {
            let path = annotations.error_path().child(TAINTS_ANNOTATION);
            validate_taints(errors, Field::root(&taints.into()).reported_at(&path));
        }
        Some(Err(error)) => {
            errors.invalid_showing(annotations, TAINTS_ANNOTATION, error.to_string());
        }
        None => {}
    }
    validate_avoided_pods(errors, annotations);
    // Upstream reports the errors of taints under `metadata`, and resources as fields.
    validate_taints(errors, node.spec().reported_as(node.metadata()).taints());
    for amounts in [node.status().capacity(), node.status().allocatable()] {
        for (name, amount) in amounts.iter() {
            validate_quantity(
                errors,
                amount.reported_at(&amounts.error_path().child(name)),
                name,
            );
        }
    }
    let features = node.status().declared_features();
    for (i, feature) in features.iter().enumerate() {
        errors.check_text(feature, feature_name_errors);
        match i.checked_sub(1).map(|i| features.item(i).get()) {
            Some(previous) if previous == feature.get() => errors.duplicate(feature),
            Some(previous) if previous > feature.get() => {
                errors.invalid(feature, "list must be sorted alphabetically");
            }
            _ => {}
        }
    }
}

fn feature_name_errors(name: &str) -> Vec<String> {
    let is_word = |word: &str| {
        word.starts_with(|c: char| c.is_ascii_alphabetic())
            && word.bytes().all(|c| c.is_ascii_alphanumeric())
    };
    let why = if name.len() > names::DNS_SUBDOMAIN_BYTES_MAX {
        "must be no more than 253 characters"
    } else if name.starts_with(char::is_uppercase) && name.split('/').all(is_word) {
        return Vec::new();
    } else {
        "must start with an UpperCamelCase segment, with subsequent segments separated by '/' \
         (e.g., MyFeature or MyFeature/mySubFeature), and contain only alphanumeric characters \
         and slashes"
    };
    vec![format!("invalid feature name {name:?}: {why}")]
}

fn validate_avoided_pods(errors: &mut Errors, annotations: Field<'_, Map<str>>) {
    let text = annotations.entry(AVOID_PODS_ANNOTATION).get();
    let avoided = match serde_json::from_str::<Option<kontiki_json::Map>>(text) {
        _ if text.is_empty() => return,
        Ok(avoided) => Value::from(avoided),
        Err(error) => {
            let at = Path::new("metadata.annotations.AvoidPods");
            return errors.push(Error::invalid(
                &at,
                AVOID_PODS_ANNOTATION,
                error.to_string(),
            ));
        }
    };
    for (i, entry) in kontiki_api::object::list(&avoided, &["preferAvoidPods"])
        .iter()
        .enumerate()
    {
        let at = annotations
            .error_path()
            .child(AVOID_PODS_ANNOTATION)
            .index(i)
            .child("PodSignature");
        let owner = OwnerReference::of(&entry["podSignature"]["podController"]);
        if !owner.is_set() {
            errors.push(Error::required(&at, ""));
        } else if !owner.controller().get() {
            let at = at.child("PodController").child("Controller");
            errors.push(Error::invalid(&at, false, "must point to a controller"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::cases::{assert_create_errors, assert_status_errors, assert_update_errors};
    use crate::testing::{defaulted, empty_cluster_context, error_paths};
    use kontiki_json::json;

    #[test]
    fn allocatable_defaults_to_the_capacity() {
        let o = defaulted(
            &Node,
            json!({"spec": {"podCIDR": "10.0.0.0/24"}, "status": {"capacity": {"cpu": "4"}}}),
        );
        assert_eq!(o["spec"]["podCIDRs"], json!(["10.0.0.0/24"]));
        assert_eq!(o["status"]["allocatable"], json!({"cpu": "4"}));
        assert!(Node.validate(&empty_cluster_context(), &o).is_empty());
    }

    #[test]
    fn taints_and_pod_cidrs_are_validated() {
        let t = json!({"key": "k", "effect": "NoSchedule"});
        let o = json!({"spec": {"taints": [t, t, {"key": "k", "effect": "x"}], "podCIDRs": ["x"]}});
        assert_eq!(
            error_paths(&Node.validate(&empty_cluster_context(), &o)),
            [
                "metadata.taints[1]",
                "metadata.taints[2].effect",
                "spec.podCIDRs[0]"
            ]
        );
    }

    #[test]
    fn pod_cidr_and_provider_id_are_set_once() {
        let old = json!({"spec": {"podCIDRs": ["10.0.0.0/24"], "providerID": "a"}});
        let new = json!({"spec": {"podCIDRs": ["10.0.1.0/24"], "providerID": "b"}});
        assert_eq!(
            error_paths(&Node.validate_update(&empty_cluster_context(), &new, &old)),
            ["spec.podCIDRs", "spec.providerID"]
        );
        assert!(
            Node.validate_update(&empty_cluster_context(), &old, &json!({}))
                .is_empty()
        );
    }

    #[test]
    fn the_row_shows_readiness_roles_and_versions() {
        let o = json!({"metadata": {"name": "n", "labels": {"node-role.kubernetes.io/worker": "", "kubernetes.io/role": "x"}},
            "spec": {"unschedulable": true}, "status": {"conditions": [{"type": "Ready", "status": "True"}],
            "nodeInfo": {"kernelVersion": "k", "architecture": "a"}, "addresses": [{"type": "InternalIP", "address": "10.0.0.1"}]}});
        let row = Node.row("Node", &o, Timestamp::UNIX_EPOCH);
        assert_eq!(
            (&row[1], &row[2]),
            (&json!("Ready,SchedulingDisabled"), &json!("worker,x"))
        );
        assert_eq!(
            row[5..9],
            ["10.0.0.1", "<none>", "<unknown>", "k (a)"].map(Value::from)
        );
    }

    #[test]
    fn a_node_can_report_resources_of_any_name() {
        let node = json!({"status": {"capacity": {"attachable-volumes-aws-ebs": "39"}}});
        assert_eq!(Node.validate(&empty_cluster_context(), &node), []);
    }

    #[test]
    fn rules_follow_upstream() {
        let kind = &Node;
        let base = defaulted(kind, json!({"metadata": {}, "spec": {}, "status": {}}));
        let cases = r#"
            {"metadata": {"annotations": {"scheduler.alpha.kubernetes.io/preferAvoidPods": "x"}}}
                => metadata.annotations.AvoidPods Invalid;
            {"spec": {"podCIDRs": ["10.0.0.1/24"]}} => spec.podCIDRs[0] Invalid;
            {"status": {"nodeInfo": {"swap": {"capacity": 0}}}} =>
                metadata.nodeSwapStatus.capacity Invalid;
            {"metadata": {"annotations": {"scheduler.alpha.kubernetes.io/taints": "x"}}} =>
                metadata.annotations Invalid;
        "#;
        assert_create_errors(kind, &base, "", cases);
        let cases = r#"
            {"externalID": "a"} => ~.externalID Forbidden;
        "#;
        assert_update_errors(kind, &base, "/spec", cases);
        let cases = r#"
            {"capacity": {"pods": "1500m"}} => ~.capacity.pods Invalid;
            {"declaredFeatures": ["A/b", "B"]} =>;
            {"declaredFeatures": ["a"]} => ~.declaredFeatures[0] Invalid;
            {"declaredFeatures": ["B", "A"]} => ~.declaredFeatures[1] Invalid;
            {"declaredFeatures": ["A", "A"]} => ~.declaredFeatures[1] Duplicate;
        "#;
        assert_status_errors(kind, &base, cases);
    }
}
