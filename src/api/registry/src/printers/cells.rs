//! Cells of table rows, from typed fields.

use jiff::Timestamp;
use kontiki_api::labels;
use kontiki_json::Value;
use kontiki_model::core_v1::PodTemplateSpec;
use kontiki_model::meta_v1::LabelSelector;
use kontiki_model::{Field, IntOrString, Map, Time};
use serde::Deserialize;

use super::{format_time_since, text_or_none_cell};

/// The texts with commas between them.
pub(crate) fn joined<'a>(texts: impl Iterator<Item = &'a str>) -> String {
    Vec::from_iter(texts).join(",")
}

/// The duration from a time to `now`; `<unknown>` if the time is not set.
pub(crate) fn since_cell(time: Field<'_, Time>, now: Timestamp) -> Value {
    format_time_since(time.get(), now).into()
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
