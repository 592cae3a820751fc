//! An informer index that finds the objects which select a pod, such as its Services, without a
//! pass over all of them.

use std::collections::BTreeMap;
use std::sync::Arc;

use kontiki_api::ObjectMeta;
use kontiki_reconcile::{Informer, View};

/// Objects by their namespace and one label that their selector requires, or by the namespace alone
/// if it requires none.
const BY_SELECTOR: &str = "selector";

/// Adds the index that [`possibly_selecting`] reads. `required` returns the labels that an object's
/// selector requires, or `None` if it selects nothing.
pub(crate) fn add_selector_indexer<V: View>(
    objects: &Informer<V>,
    required: fn(&V) -> Option<&BTreeMap<String, String>>,
) {
    objects.add_indexer(BY_SELECTOR, move |object| {
        let namespace = &object.metadata().namespace;
        Vec::from_iter(required(object).map(|labels| key(namespace, labels.last_key_value())))
    });
}

/// The objects whose selector may match a pod. The caller checks the whole selector.
pub(crate) fn possibly_selecting<V: View>(objects: &Informer<V>, pod: &ObjectMeta) -> Vec<Arc<V>> {
    let labels = pod.labels.iter().map(Some).chain([None]);
    let found = labels.flat_map(|label| objects.by_index(BY_SELECTOR, &key(&pod.namespace, label)));
    found.collect()
}

fn key(namespace: &str, label: Option<(&String, &String)>) -> String {
    match label {
        Some((name, value)) => [namespace, "/", name, "=", value].concat(),
        None => namespace.to_owned(),
    }
}
