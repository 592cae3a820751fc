//! Conversion of events between `v1` and `events.k8s.io/v1`. Part of the API server; no I/O.

use serde_json::{Map, Value};

/// Names of the same field in `v1` and in `events.k8s.io/v1`.
const FIELDS: [(&str, &str); 7] = [
    ("involvedObject", "regarding"),
    ("message", "note"),
    ("reportingComponent", "reportingController"),
    ("source", "deprecatedSource"),
    ("firstTimestamp", "deprecatedFirstTimestamp"),
    ("lastTimestamp", "deprecatedLastTimestamp"),
    ("count", "deprecatedCount"),
];

pub(super) fn to_core(event: &mut Map<String, Value>) {
    for (core, newer) in FIELDS {
        rename(event, newer, core);
    }
}

pub(super) fn from_core(event: &mut Map<String, Value>) {
    for (core, newer) in FIELDS {
        rename(event, core, newer);
    }
}

/// Translates a field name in a selector from `events.k8s.io/v1` to `v1`.
pub(super) fn core_field(newer: &str) -> String {
    match newer {
        "reportingController" => "source".into(),
        f => match f.strip_prefix("regarding.") {
            Some(rest) => format!("involvedObject.{rest}"),
            None => f.to_owned(),
        },
    }
}

fn rename(map: &mut Map<String, Value>, from: &str, to: &str) {
    if let Some(v) = map.remove(from) {
        map.insert(to.into(), v);
    }
}
