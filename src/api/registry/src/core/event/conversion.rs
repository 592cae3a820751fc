//! Conversion of events between `v1` and `events.k8s.io/v1`. Part of the API server; no I/O.

use kontiki_json::Map;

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

pub(super) fn to_core(event: &mut Map) {
    for (core, events_group_name) in FIELDS {
        rename(event, events_group_name, core);
    }
}

pub(super) fn from_core(event: &mut Map) {
    for (core, events_group_name) in FIELDS {
        rename(event, core, events_group_name);
    }
}

/// Translates a field name in a selector from `events.k8s.io/v1` to `v1`.
pub(super) fn to_core_selector_field(events_group_name: &str) -> String {
    match events_group_name {
        "reportingController" => "source".into(),
        f => match f.strip_prefix("regarding.") {
            Some(rest) => format!("involvedObject.{rest}"),
            None => f.to_owned(),
        },
    }
}

fn rename(map: &mut Map, from: &str, to: &str) {
    if let Some(v) = map.remove(from) {
        map.insert(to.into(), v);
    }
}
