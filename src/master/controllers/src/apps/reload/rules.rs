//! Reads the annotations of stakater/Reloader, which say on which ConfigMaps and Secrets a workload
//! depends. Their precedence is that of Reloader's `pkg/matcher`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use kontiki_api::catalogue::known;
use kontiki_api::pattern::{Matcher, translate_go_regex};
use kontiki_api::{ObjectMeta, Resource, go_duration};
use kontiki_json::Value;
use kontiki_model::core_v1::PodTemplateSpec;

const DOMAIN: &str = "reloader.stakater.com/";
const AUTO: &str = "reloader.stakater.com/auto";
const SEARCH: &str = "reloader.stakater.com/search";
const MATCH: &str = "reloader.stakater.com/match";
const IGNORE: &str = "reloader.stakater.com/ignore";
const PAUSE_PERIOD: &str = "deployment.reloader.stakater.com/pause-period";

/// Stands for the names that a pattern may match.
pub(super) const ANY_NAME: &str = "*";
/// The most patterns in one list. Further or larger ones are compared as names.
const PATTERNS_MAX: usize = 32;
const PATTERN_BYTES_MAX: usize = 512;
const COMPILED_BYTES_MAX: usize = 256 * 1024;

type Annotations = BTreeMap<String, String>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SourceKind {
    ConfigMap,
    Secret,
}

/// The annotations that are specific to a kind.
struct KindAnnotations {
    auto: &'static str,
    list: &'static str,
    exclude: &'static str,
}

impl SourceKind {
    pub(super) const ALL: [SourceKind; 2] = [SourceKind::ConfigMap, SourceKind::Secret];

    pub(super) fn resource(self) -> &'static Resource {
        match self {
            SourceKind::ConfigMap => known::configmaps(),
            SourceKind::Secret => known::secrets(),
        }
    }

    fn annotations(self) -> KindAnnotations {
        match self {
            SourceKind::ConfigMap => KindAnnotations {
                auto: "configmap.reloader.stakater.com/auto",
                list: "configmap.reloader.stakater.com/reload",
                exclude: "configmaps.exclude.reloader.stakater.com/reload",
            },
            SourceKind::Secret => KindAnnotations {
                auto: "secret.reloader.stakater.com/auto",
                list: "secret.reloader.stakater.com/reload",
                exclude: "secrets.exclude.reloader.stakater.com/reload",
            },
        }
    }
}

impl fmt::Display for SourceKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.resource().kind)
    }
}

/// A ConfigMap or Secret in the namespace of a workload. Its text is `Kind/name`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Source {
    pub(super) kind: SourceKind,
    pub(super) name: String,
}

impl Source {
    pub(super) fn parse(text: &str) -> Option<Source> {
        let (kind, name) = text.split_once('/')?;
        let mut kinds = SourceKind::ALL.into_iter();
        Some(Source {
            kind: kinds.find(|k| k.resource().kind == kind)?,
            name: name.to_owned(),
        })
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.kind, self.name)
    }
}

/// The rules for one kind.
#[derive(Debug, Default)]
struct KindRules {
    /// Names and regular expressions.
    listed: BTreeSet<String>,
    /// The objects that the pods use, with `auto` or `search`.
    used: BTreeSet<String>,
    /// Whether a used object counts only with the annotation `match`.
    is_search: bool,
    excluded: BTreeSet<String>,
}

/// The rules of a workload.
#[derive(Debug)]
pub(super) struct ReloadRules {
    config_maps: KindRules,
    secrets: KindRules,
    pause_period: Option<String>,
    template_annotations: Annotations,
}

/// A cheap test that spares parsing the templates of most workloads.
pub(super) fn may_have_rules(metadata: &ObjectMeta, template: &str) -> bool {
    metadata.annotations.keys().any(|key| key.contains(DOMAIN)) || template.contains(DOMAIN)
}

/// Whether a source rolls no workload.
pub(super) fn is_ignored(source: &ObjectMeta) -> bool {
    is_true(&source.annotations, IGNORE)
}

/// Whether a source rolls the workloads that search.
pub(super) fn is_match(source: &ObjectMeta) -> bool {
    is_true(&source.annotations, MATCH)
}

fn is_true(annotations: &Annotations, key: &str) -> bool {
    let value = annotations.get(key);
    value.is_some_and(|value| value.eq_ignore_ascii_case("true"))
}

fn list(annotations: &Annotations, key: &str) -> impl Iterator<Item = String> {
    let entries = annotations.get(key).into_iter().flat_map(|v| v.split(','));
    let entries = entries.map(str::trim).filter(|entry| !entry.is_empty());
    entries.map(str::to_owned)
}

fn is_pattern(entry: &str) -> bool {
    !entry.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
}

/// The objects in the pods' environment and volumes. Pull secrets do not reach a running pod.
fn used_by(template: &Value, kind: SourceKind) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    let mut add = |config_map: &str, secret: &str| {
        let name = match kind {
            SourceKind::ConfigMap => config_map,
            SourceKind::Secret => secret,
        };
        names.extend((!name.is_empty()).then(|| name.to_owned()));
    };
    let spec = PodTemplateSpec::of(template).spec();
    for container in spec.all_containers() {
        for from in container.env_from().iter() {
            let (config_map, secret) = (from.config_map_ref(), from.secret_ref());
            add(config_map.name().get(), secret.name().get());
        }
        for from in container.env().iter().map(|variable| variable.value_from()) {
            let (config_map, secret) = (from.config_map_key_ref(), from.secret_key_ref());
            add(config_map.name().get(), secret.name().get());
        }
    }
    for volume in spec.volumes().iter() {
        let (config_map, secret) = (volume.config_map(), volume.secret());
        add(config_map.name().get(), secret.secret_name().get());
        for source in volume.projected().sources().iter() {
            let (config_map, secret) = (source.config_map(), source.secret());
            add(config_map.name().get(), secret.name().get());
        }
    }
    names
}

impl KindRules {
    fn new(kind: SourceKind, own: &Annotations, of_pods: &Annotations, template: &Value) -> Self {
        let keys = kind.annotations();
        let deciding = [AUTO, SEARCH, keys.auto, keys.list];
        let has_own = deciding.iter().any(|key| own.contains_key(*key));
        let annotations = if has_own { own } else { of_pods };
        let is_auto = is_true(annotations, AUTO) || is_true(annotations, keys.auto);
        let is_search = !is_auto && is_true(annotations, SEARCH);
        let mut rules = KindRules {
            listed: list(annotations, keys.list).collect(),
            is_search,
            excluded: (list(own, keys.exclude).chain(list(of_pods, keys.exclude))).collect(),
            ..KindRules::default()
        };
        if is_auto || is_search {
            rules.used = used_by(template, kind);
        }
        rules
    }
}

impl ReloadRules {
    /// `None` if no ConfigMap or Secret can roll the workload. `template` is JSON.
    pub(super) fn of(metadata: &ObjectMeta, template: &str) -> Option<ReloadRules> {
        if !may_have_rules(metadata, template) {
            return None;
        }
        let template: Value = serde_json::from_str(template).ok()?;
        let annotations = PodTemplateSpec::of(&template).metadata().annotations();
        let annotations = annotations.iter();
        let of_pods = annotations.map(|(key, value)| (key.to_owned(), value.get().to_owned()));
        let of_pods = Annotations::from_iter(of_pods);
        let own = &metadata.annotations;
        let pause_period = own.get(PAUSE_PERIOD).or(of_pods.get(PAUSE_PERIOD));
        let rules = ReloadRules {
            config_maps: KindRules::new(SourceKind::ConfigMap, own, &of_pods, &template),
            secrets: KindRules::new(SourceKind::Secret, own, &of_pods, &template),
            pause_period: pause_period.filter(|text| !text.is_empty()).cloned(),
            template_annotations: of_pods,
        };
        let mut kinds = SourceKind::ALL.into_iter();
        let has_sources = kinds.any(|kind| rules.names(kind).next().is_some());
        has_sources.then_some(rules)
    }

    fn of_kind(&self, kind: SourceKind) -> &KindRules {
        match kind {
            SourceKind::ConfigMap => &self.config_maps,
            SourceKind::Secret => &self.secrets,
        }
    }

    pub(super) fn template_annotation(&self, key: &str) -> Option<&str> {
        self.template_annotations.get(key).map(String::as_str)
    }

    /// The objects that are used or listed, and not excluded. A pattern appears as it is written.
    pub(super) fn names(&self, kind: SourceKind) -> impl Iterator<Item = &str> {
        let rules = self.of_kind(kind);
        let names = rules.listed.union(&rules.used);
        let names = names.filter(|name| !rules.excluded.contains(*name));
        names.map(String::as_str)
    }

    /// [`ReloadRules::names`], and [`ANY_NAME`] if there is a pattern.
    pub(super) fn index_names(&self, kind: SourceKind) -> impl Iterator<Item = &str> {
        let has_patterns = self.of_kind(kind).listed.iter().any(|e| is_pattern(e));
        self.names(kind).chain(has_patterns.then_some(ANY_NAME))
    }

    /// Compiles the patterns, and adds a problem for each that is not valid.
    pub(super) fn matcher(&self, kind: SourceKind, problems: &mut Vec<String>) -> NameMatcher<'_> {
        let rules = self.of_kind(kind);
        let key = kind.annotations().list;
        let mut patterns = Vec::new();
        let mut entries = rules.listed.iter().filter(|entry| is_pattern(entry));
        for entry in entries.by_ref().take(PATTERNS_MAX) {
            let translated = (entry.len() <= PATTERN_BYTES_MAX)
                .then(|| translate_go_regex(&format!("^{entry}$")).ok());
            let compiled = translated.flatten();
            match compiled.and_then(|pattern| Matcher::new(&pattern, COMPILED_BYTES_MAX)) {
                Some(pattern) => patterns.push(pattern),
                None => problems.push(format!(
                    "{key}: \"{entry:.80}\" is not a regular expression, or is too large"
                )),
            }
        }
        if entries.next().is_some() {
            problems.push(format!(
                "{key}: only {PATTERNS_MAX} entries count as regular expressions, and the others as names"
            ));
        }
        NameMatcher { rules, patterns }
    }

    /// How long changes are collected before a rollout. An invalid period is a problem.
    pub(super) fn pause(&self, problems: &mut Vec<String>) -> Option<Duration> {
        let text = self.pause_period.as_ref()?;
        let period = go_duration::parse(text, go_duration::GO_UNITS).filter(|p| !p.is_zero());
        if period.is_none() {
            problems.push(format!(
                "{PAUSE_PERIOD}: \"{text:.80}\" is not a positive duration such as 5m, and is ignored"
            ));
        }
        period
    }
}

/// The rules for one kind, with compiled patterns.
pub(super) struct NameMatcher<'a> {
    rules: &'a KindRules,
    patterns: Vec<Matcher>,
}

impl NameMatcher<'_> {
    pub(super) fn has_patterns(&self) -> bool {
        !self.patterns.is_empty()
    }

    /// `None` if the object of this name does not roll the workload. Otherwise, whether it does so
    /// only with the annotation `match`.
    pub(super) fn needs_match_annotation(&self, name: &str) -> Option<bool> {
        let rules = self.rules;
        if rules.excluded.contains(name) {
            None
        } else if rules.listed.contains(name) || self.patterns.iter().any(|p| p.is_match(name)) {
            Some(false)
        } else {
            rules.used.contains(name).then_some(rules.is_search)
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    const LIST: &str = "configmap.reloader.stakater.com/reload";

    fn rules(own: &Value, of_pods: &Value) -> Option<ReloadRules> {
        let template = json!({"metadata": {"annotations": of_pods}, "spec": {
            "imagePullSecrets": [{"name": "pull"}],
            "initContainers": [{"envFrom": [{"configMapRef": {"name": "env"}}]}],
            "containers": [{"env": [{"valueFrom": {"secretKeyRef": {"name": "env"}}}]}],
            "volumes": [
                {"configMap": {"name": "file"}},
                {"projected": {"sources": [{"secret": {"name": "file"}}]}},
            ],
        }});
        let metadata = kontiki_json::from_value(json!({"annotations": own})).unwrap();
        ReloadRules::of(&metadata, &template.to_string())
    }

    /// The sources that count, with `?` after those that need the annotation `match`.
    fn selected(own: &Value, of_pods: &Value) -> String {
        let Some(rules) = rules(own, of_pods) else {
            return String::new();
        };
        let mut selected = Vec::new();
        for kind in SourceKind::ALL {
            let matcher = rules.matcher(kind, &mut Vec::new());
            for name in ["env", "file", "pull", "app-1", "my-app-1"] {
                let mark = matcher.needs_match_annotation(name);
                selected.extend(mark.map(|m| format!("{kind}/{name}{}", if m { "?" } else { "" })));
            }
        }
        selected.join(" ")
    }

    #[test]
    fn each_annotation_selects_the_same_on_a_workload_and_on_its_template() {
        let all = "ConfigMap/env ConfigMap/file Secret/env Secret/file";
        for (annotations, expected) in [
            (json!({}), ""),
            (json!({AUTO: "true"}), all),
            (json!({AUTO: "false"}), ""),
            (json!({AUTO: "true", SEARCH: "true"}), all),
            (
                json!({AUTO: "false", "secret.reloader.stakater.com/auto": "true"}),
                "Secret/env Secret/file",
            ),
            (
                json!({"configmap.reloader.stakater.com/auto": "true"}),
                "ConfigMap/env ConfigMap/file",
            ),
            (
                json!({SEARCH: "true", LIST: "env"}),
                "ConfigMap/env ConfigMap/file? Secret/env? Secret/file?",
            ),
            (
                json!({LIST: r" file ,, app-\d+"}),
                "ConfigMap/file ConfigMap/app-1",
            ),
            (
                json!({"secret.reloader.stakater.com/reload": "pull"}),
                "Secret/pull",
            ),
            (
                json!({
                    AUTO: "true", LIST: ".*app.*",
                    "configmaps.exclude.reloader.stakater.com/reload": "env, app-1",
                    "secrets.exclude.reloader.stakater.com/reload": "file",
                }),
                "ConfigMap/file ConfigMap/my-app-1 Secret/env",
            ),
        ] {
            assert_eq!(selected(&annotations, &json!({})), expected);
            assert_eq!(selected(&json!({}), &annotations), expected);
        }
    }

    #[test]
    fn the_template_counts_for_the_kinds_that_the_workload_says_nothing_about() {
        let auto = json!({AUTO: "true"});
        assert_eq!(selected(&json!({AUTO: "false"}), &auto), "");
        assert_eq!(
            selected(&json!({LIST: "app-1"}), &auto),
            "ConfigMap/app-1 Secret/env Secret/file"
        );
    }

    #[test]
    fn an_invalid_value_is_a_problem_and_the_rest_still_counts() {
        let huge = "a".repeat(PATTERN_BYTES_MAX) + ".";
        let own = json!({LIST: format!("(,app-.*,{huge}"), PAUSE_PERIOD: "-5m"});
        assert_eq!(selected(&own, &json!({})), "ConfigMap/app-1");
        let invalid = rules(&own, &json!({})).unwrap();
        let mut problems = Vec::new();
        invalid.matcher(SourceKind::ConfigMap, &mut problems);
        assert_eq!(invalid.pause(&mut problems), None);
        assert_eq!(problems.len(), 3, "{problems:?}");

        let valid = rules(&json!({AUTO: "true", PAUSE_PERIOD: "1m30s"}), &json!({}));
        let pause = valid.unwrap().pause(&mut problems);
        assert_eq!(pause, Some(Duration::from_secs(90)));
    }
}
