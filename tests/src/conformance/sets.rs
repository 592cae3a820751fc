//! Defines which specs a set has, and explains its known failures. No I/O.

use std::sync::LazyLock;

use kontiki_schema::yaml;
use regex::Regex;
use serde::{Deserialize, Deserializer, de};

use super::SpecSet;
use super::suite::Spec;

static CONFORMANCE: LazyLock<Rules> = LazyLock::new(Rules::default);
static EXTENDED: LazyLock<Rules> = LazyLock::new(|| parse(include_str!("extended.yaml")));
static IMAGE: LazyLock<Rules> = LazyLock::new(|| parse(include_str!("image.yaml")));

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Rules {
    included: Vec<Rule>,
    excluded: Vec<Rule>,
    throttled: Option<Pattern>,
    failures: Vec<Rule>,
}

#[derive(Deserialize)]
struct Pattern(#[serde(deserialize_with = "regex")] Regex);

#[derive(Deserialize)]
struct Rule {
    specs: Pattern,
    reason: String,
}

fn parse(text: &str) -> Rules {
    yaml::decode(text).expect("the rules are valid")
}

fn regex<'de, D: Deserializer<'de>>(text: D) -> Result<Regex, D::Error> {
    Regex::new(&String::deserialize(text)?).map_err(de::Error::custom)
}

fn reason(rules: &'static [Rule], spec: &Spec) -> Option<&'static str> {
    let rule = rules
        .iter()
        .find(|rule| rule.specs.0.is_match(&spec.name))?;
    Some(&rule.reason)
}

impl SpecSet {
    fn rules(self) -> &'static Rules {
        match self {
            SpecSet::Conformance => &CONFORMANCE,
            SpecSet::Extended => &EXTENDED,
            SpecSet::Image => &IMAGE,
        }
    }

    /// Whether the set has this spec.
    pub(super) fn contains(self, spec: &Spec) -> bool {
        let is_included = match self {
            SpecSet::Conformance => spec.is_conformance(),
            SpecSet::Extended => !spec.is_conformance(),
            SpecSet::Image => reason(&IMAGE.included, spec).is_some(),
        };
        is_included && reason(&self.rules().excluded, spec).is_none()
    }

    /// Whether a spec mostly waits for the CPU limits of its pods.
    pub(super) fn is_throttled(self, spec: &Spec) -> bool {
        let mut pattern = self.rules().throttled.iter();
        pattern.any(|pattern| pattern.0.is_match(&spec.name))
    }

    /// The row of the results in which a spec is counted: its topic, or else its special interest
    /// group.
    pub(super) fn group(self, spec: &Spec) -> &str {
        reason(&self.rules().included, spec).unwrap_or_else(|| spec.sig())
    }

    /// What the specs do that the set leaves out, as in `need Windows`.
    pub(super) fn exclusion_reasons(self) -> impl Iterator<Item = &'static str> {
        self.rules().excluded.iter().map(|r| r.reason.as_str())
    }

    /// Why a spec is known to fail. No conformance spec may fail.
    pub(super) fn failure_reason(self, spec: &Spec) -> Option<&'static str> {
        reason(&self.rules().failures, spec).filter(|_| !spec.is_conformance())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_set_has_csi_and_neither_clouds_nor_conformance() {
        let has = |name: &str| SpecSet::Extended.contains(&Spec { name: name.into() });
        assert!(has("[sig-node] Pods should run [NodeConformance]"));
        assert!(has(
            "[sig-storage] CSI Volumes [Driver: csi-hostpath] [Testpattern: Dynamic PV (default fs)] a"
        ));
        assert!(!has("[sig-node] Pods should run [Conformance]"));
        assert!(!has("[sig-storage] In-tree Volumes [Driver: azure-disk] a"));
        assert!(!has("[sig-node] A [Beta] [Feature:OffByDefault] b"));
    }

    #[test]
    fn the_limits_of_a_lab_excuse_no_failure_on_the_node_image() {
        let name = "[sig-node] Pod InPlace Resize Container guaranteed qos, cpu restart".into();
        let spec = Spec { name };
        assert!(SpecSet::Extended.failure_reason(&spec).is_some());
        assert_eq!(SpecSet::Image.failure_reason(&spec), None);
    }
}
