//! Turns the `matchLabelKeys` and `mismatchLabelKeys` of a new pod into requirements of its label
//! selectors.

use kontiki_api::field::abbreviate;
use kontiki_api::labels::REQUIREMENTS_MAX;
use kontiki_api::names::DNS_LABEL_BYTES_MAX;
use kontiki_json::json;
use kontiki_model::core_v1::{Pod, PodAffinity, PodAffinityTerm};
use kontiki_model::meta_v1::LabelSelectorOperator as Operator;
use kontiki_model::{Enum, Field, FieldMut, Map};

pub(super) fn add_to_selectors(pod: &mut FieldMut<'_, Pod>) {
    let spec = pod.read().spec();
    let affinity = spec.affinity();
    if !affinity.pod_affinity().is_set()
        && !affinity.pod_anti_affinity().is_set()
        && spec.topology_spread_constraints().is_empty()
    {
        return;
    }
    let labels = json!(pod.read().metadata().labels().json());
    let labels = Field::root(&labels);
    let mut spec = pod.spec();
    add_to_terms(spec.affinity().pod_affinity(), labels);
    add_to_terms(spec.affinity().pod_anti_affinity().cast(), labels);
    for mut constraint in spec.topology_spread_constraints().items() {
        add_requirements(constraint.cast(), labels);
    }
}

fn add_to_terms(mut affinity: FieldMut<'_, PodAffinity>, labels: Field<'_, Map<str>>) {
    for term in affinity
        .required_during_scheduling_ignored_during_execution()
        .items()
    {
        add_requirements(term, labels);
    }
    for mut term in affinity
        .preferred_during_scheduling_ignored_during_execution()
        .items()
    {
        add_requirements(term.pod_affinity_term(), labels);
    }
}

fn add_requirements(mut term: FieldMut<'_, PodAffinityTerm>, labels: Field<'_, Map<str>>) {
    if !term.read().label_selector().is_set() {
        return;
    }
    let matched = term
        .read()
        .match_label_keys()
        .texts()
        .map(|key| (key, Operator::In));
    let mismatched = term
        .read()
        .mismatch_label_keys()
        .texts()
        .map(|key| (key, Operator::NotIn));
    let requirements = matched.chain(mismatched).filter_map(|(key, operator)| {
        // A longer value is invalid, and stays so.
        let value = abbreviate(labels.entry(key).opt()?, DNS_LABEL_BYTES_MAX);
        Some(json!({"key": key, "operator": operator.as_str(), "values": [value]}))
    });
    // One more than the limit is enough for validation to refuse the selector.
    for requirement in Vec::from_iter(requirements.take(REQUIREMENTS_MAX + 1)) {
        term.label_selector()
            .match_expressions()
            .push_json(requirement);
    }
}
