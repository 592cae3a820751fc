//! The Pod Security Standards checks for volume types: `baseline` forbids `hostPath`, and
//! `restricted` allows only a few types. No I/O.

use kontiki_json::Value;
use kontiki_model::Field;
use kontiki_model::core_v1::Volume;

use super::{PodSecurityViolation, violation};
use crate::admission::pod_security_standards::pod::{
    PodMetadataAndSpec, SortedValues, noun_with_names, subject_with_use,
};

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
fn type_of(volume: Field<'_, Volume>) -> &str {
    let fields = volume
        .json()
        .and_then(Value::as_object)
        .into_iter()
        .flatten();
    let mut types = fields.filter(|(key, v)| *key != "name" && !v.is_null());
    types.next().map_or("unknown", |(key, _)| key)
}

fn violating_names_and_types<'a>(
    pod: PodMetadataAndSpec<'a>,
    is_bad: impl Fn(&str) -> bool,
) -> (Vec<&'a str>, SortedValues<'a>) {
    let all = pod.spec.volumes().iter();
    let bad = all.filter(|v| is_bad(type_of(*v)));
    bad.map(|v| (v.name().get(), type_of(v))).unzip()
}

pub(super) fn host_path(pod: PodMetadataAndSpec<'_>) -> Option<PodSecurityViolation> {
    let (names, _) = violating_names_and_types(pod, |kind| kind == "hostPath");
    violation("hostPath volumes", noun_with_names("volume", names)?)
}

pub(super) fn restricted(pod: PodMetadataAndSpec<'_>) -> Option<PodSecurityViolation> {
    let (names, types) = violating_names_and_types(pod, |kind| !ALLOWED.contains(&kind));
    let subject = subject_with_use("volume", names)?;
    let types = noun_with_names("restricted volume type", Vec::from_iter(types))?;
    violation("restricted volume types", format!("{subject} {types}"))
}
