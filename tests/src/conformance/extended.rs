//! Defines the extended set of specs, and explains its known failures. No I/O.

use std::sync::LazyLock;

use kontiki_schema::yaml;
use regex::Regex;
use serde::{Deserialize, Deserializer, de};

use super::suite::Spec;

static RULES: LazyLock<Rules> =
    LazyLock::new(|| yaml::decode(include_str!("extended.yaml")).expect("the rules are valid"));

#[derive(Deserialize)]
struct Rules {
    excluded: Vec<Rule>,
    failures: Vec<Rule>,
}

#[derive(Deserialize)]
struct Rule {
    #[serde(deserialize_with = "regex")]
    specs: Regex,
    reason: String,
}

fn regex<'de, D: Deserializer<'de>>(text: D) -> Result<Regex, D::Error> {
    Regex::new(&String::deserialize(text)?).map_err(de::Error::custom)
}

fn reason(rules: &'static [Rule], spec: &Spec) -> Option<&'static str> {
    let rule = rules.iter().find(|rule| rule.specs.is_match(&spec.name))?;
    Some(&rule.reason)
}

/// Whether the extended set has this spec.
pub(super) fn contains(spec: &Spec) -> bool {
    !spec.is_conformance() && reason(&RULES.excluded, spec).is_none()
}

/// What the specs do that the set leaves out, as in `need Windows`.
pub(super) fn exclusion_reasons() -> impl Iterator<Item = &'static str> {
    RULES.excluded.iter().map(|rule| rule.reason.as_str())
}

/// Why a spec is known to fail. No conformance spec may fail.
pub(super) fn failure_reason(spec: &Spec) -> Option<&'static str> {
    reason(&RULES.failures, spec).filter(|_| !spec.is_conformance())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_set_has_csi_and_neither_clouds_nor_conformance() {
        let has = |name: &str| contains(&Spec { name: name.into() });
        assert!(has("[sig-node] Pods should run [NodeConformance]"));
        assert!(has(
            "[sig-storage] CSI Volumes [Driver: csi-hostpath] [Testpattern: Dynamic PV (default fs)] a"
        ));
        assert!(!has("[sig-node] Pods should run [Conformance]"));
        assert!(!has("[sig-storage] In-tree Volumes [Driver: azure-disk] a"));
        assert!(!has("[sig-node] A [Beta] [Feature:OffByDefault] b"));
    }
}
