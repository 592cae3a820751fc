//! The Pod Security Standards checks for volume types: `baseline` forbids `hostPath`, and `restricted` allows only a few types. No I/O.

use kontiki_api::object::{list, text};
use serde_json::Value;

use super::Violation;
use super::host::uses;
use crate::pod_security_standards::pod::{PodParts, Values, named, plural, quoted};

/// The types that `restricted` allows.
const ALLOWED: [&str; 9] = [
    "configMap",
    "csi",
    "downwardAPI",
    "emptyDir",
    "ephemeral",
    "image",
    "persistentVolumeClaim",
    "projected",
    "secret",
];

/// The type of a volume: its only field other than `name`.
fn type_of(volume: &Value) -> &str {
    let fields = volume.as_object().into_iter().flatten();
    let mut types = fields.filter(|(key, v)| *key != "name" && !v.is_null());
    types.next().map_or("unknown", |(key, _)| key)
}

fn violating<'a>(pod: PodParts<'a>, is_bad: impl Fn(&str) -> bool) -> (Vec<&'a str>, Values<'a>) {
    let all = list(pod.spec, &["volumes"]).iter();
    let bad = all.filter(|v| is_bad(type_of(v)));
    bad.map(|v| (text(v, &["name"]), type_of(v))).unzip()
}

pub(super) fn host_path(pod: PodParts<'_>) -> Option<Violation> {
    let (names, _) = violating(pod, |kind| kind == "hostPath");
    (!names.is_empty()).then(|| Violation {
        reason: "hostPath volumes",
        detail: named("volume", &names),
    })
}

pub(super) fn restricted(pod: PodParts<'_>) -> Option<Violation> {
    let (names, types) = violating(pod, |kind| !ALLOWED.contains(&kind));
    (!names.is_empty()).then(|| Violation {
        reason: "restricted volume types",
        detail: format!(
            "{} {} {} {}",
            named("volume", &names),
            uses(names.len()),
            plural("restricted volume type", types.len()),
            quoted(types)
        ),
    })
}
