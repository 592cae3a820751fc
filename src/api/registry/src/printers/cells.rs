//! Cells of table rows, from typed fields.

use std::borrow::Borrow;
use std::collections::BTreeSet;

use kontiki_api::labels;
use kontiki_json::Value;
use kontiki_model::core_v1::{LoadBalancerStatus, PodTemplateSpec};
use kontiki_model::meta_v1::LabelSelector;
use kontiki_model::{Field, IntOrString, Map};
use serde::Deserialize;

use super::text_or_none_cell;

/// The number of items that a truncated list shows.
const SHOWN_MAX: usize = 3;

/// The texts with commas between them.
pub(crate) fn joined<'a>(texts: impl Iterator<Item = &'a str>) -> String {
    Vec::from_iter(texts).join(",")
}

/// The first items and the number of the others; `empty` if there is nothing to show.
pub(crate) fn truncated_list_cell<T: Borrow<str>>(
    mut items: impl Iterator<Item = T>,
    empty: &str,
) -> Value {
    let first: Vec<T> = items.by_ref().take(SHOWN_MAX).collect();
    match items.count() {
        0 if first.len() < 2 && first.iter().all(|item| item.borrow().is_empty()) => empty.into(),
        0 => first.join(",").into(),
        more => format!("{} + {more} more...", first.join(",")).into(),
    }
}

/// The address, or else the host name, of each ingress point of a Service or an Ingress, sorted.
pub(crate) fn load_balancer_addresses(
    status: Field<'_, LoadBalancerStatus>,
) -> impl Iterator<Item = &str> {
    let addresses = status.ingress().iter().map(|point| match point.ip().get() {
        "" => point.hostname().get(),
        ip => ip,
    });
    BTreeSet::from_iter(addresses.filter(|address| !address.is_empty())).into_iter()
}

/// A number or a percentage as text; `unset` if there is none.
pub(crate) fn int_or_string_cell(amount: Field<'_, IntOrString>, unset: &str) -> Value {
    match amount.as_text() {
        Some(text) => text.get().into(),
        None if amount.is_set() => amount.cast::<i64>().get().to_string().into(),
        None => unset.into(),
    }
}

/// A workload's own cells, then the names and the images of its containers, then its selector.
pub(crate) fn workload_cells<const N: usize>(
    own: [Value; N],
    template: Field<'_, PodTemplateSpec>,
    selector: Option<Value>,
) -> Vec<Value> {
    let containers = template.spec().containers();
    let names = joined(containers.iter().map(|c| c.name().get()));
    let images = joined(containers.iter().map(|c| c.image().get()));
    Vec::from_iter(
        own.into_iter()
            .chain([names.into(), images.into()])
            .chain(selector),
    )
}

/// A label selector as text; `<none>` if it is empty.
pub(crate) fn selector_cell(selector: Field<'_, LabelSelector>) -> Value {
    let parsed = (selector.json()).and_then(|s| labels::LabelSelector::deserialize(s).ok());
    match parsed.map(|s| s.to_selector()) {
        None => "<none>".into(),
        Some(Ok(s)) => text_or_none_cell(&s.to_string()),
        Some(Err(_)) => "<error>".into(),
    }
}

/// Labels as `a=b,c=d`; `<none>` if there are none.
pub(crate) fn labels_cell(labels: Field<'_, Map<str>>) -> Value {
    let pairs = labels.iter().map(|(k, v)| format!("{k}={}", v.get()));
    text_or_none_cell(&Vec::from_iter(pairs).join(","))
}
