//! Parses a `KubeSchedulerConfiguration` into the profiles of the scheduler, with their plugins and
//! arguments. No I/O.
//!
//! The format is upstream's `kubescheduler.config.k8s.io/v1`. Settings of the kube-scheduler
//! process (connections, leader election, profiling) are ignored. Unsupported settings that would
//! affect where pods run are refused.

use std::collections::BTreeSet;

use kontiki_json::Value;
use kontiki_schema::yaml;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};

use crate::SCHEDULER_NAME_DEFAULT;
use crate::constraints::{NodeAffinity, TopologySpreadConstraint};
use crate::plugins::{Plugin, Profile, ScoringStrategy, ShapePoint, StrategyKind};

const API_VERSION: &str = "kubescheduler.config.k8s.io/v1";
const KIND: &str = "KubeSchedulerConfiguration";
/// The maximum number of profiles in a file. Upstream has no limit; here each pod is compared with
/// all profiles.
const PROFILES_MAX: usize = 100;
const PERCENT_MAX: usize = 100;
const WEIGHT_MAX: i64 = 100;
const DEFAULT_PREEMPTION: &str = "DefaultPreemption";
/// Upstream plugins that are built into the scheduling loop here. They cannot be disabled.
const ALWAYS_ENABLED_PLUGINS: [&str; 3] = ["SchedulingGates", "PrioritySort", "DefaultBinder"];

/// A configuration is not valid.
#[derive(Debug, thiserror::Error)]
pub enum SchedulerConfigurationError {
    /// The text is not YAML, or has unknown fields.
    #[error("{0}")]
    Format(#[from] yaml::YamlError),
    /// The arguments of a plugin are malformed.
    #[error("profiles[{profile}].pluginConfig: {plugin}")]
    Arguments {
        /// The index of the profile.
        profile: usize,
        /// The name of the plugin.
        plugin: String,
        /// The parse error.
        source: serde_json::Error,
    },
    /// A value is not allowed.
    #[error("{path}: {message}")]
    Value {
        /// The field path of the value.
        path: String,
        /// The reason.
        message: String,
    },
}

fn invalid(path: impl Into<String>, message: impl Into<String>) -> SchedulerConfigurationError {
    SchedulerConfigurationError::Value {
        path: path.into(),
        message: message.into(),
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct RawConfiguration {
    api_version: String,
    kind: String,
    percentage_of_nodes_to_score: Option<usize>,
    #[serde(default)]
    profiles: Vec<RawProfile>,
    #[serde(default)]
    extenders: Vec<IgnoredAny>,
    #[serde(rename = "parallelism")]
    _parallelism: Option<IgnoredAny>,
    #[serde(rename = "leaderElection")]
    _leader_election: Option<IgnoredAny>,
    #[serde(rename = "clientConnection")]
    _client_connection: Option<IgnoredAny>,
    #[serde(rename = "enableProfiling")]
    _enable_profiling: Option<IgnoredAny>,
    #[serde(rename = "enableContentionProfiling")]
    _enable_contention_profiling: Option<IgnoredAny>,
    #[serde(rename = "delayCacheUntilActive")]
    _delay_cache_until_active: Option<IgnoredAny>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
struct RawProfile {
    scheduler_name: Option<String>,
    percentage_of_nodes_to_score: Option<usize>,
    plugins: RawPlugins,
    plugin_config: Vec<RawPluginConfig>,
}

/// The extension points at which plugins can be changed.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
struct RawPlugins {
    multi_point: RawPluginSet,
    filter: RawPluginSet,
    score: RawPluginSet,
    post_filter: RawPluginSet,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct RawPluginSet {
    enabled: Vec<RawPlugin>,
    disabled: Vec<RawPlugin>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawPlugin {
    name: String,
    weight: Option<i64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawPluginConfig {
    name: String,
    #[serde(default)]
    args: Value,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
struct NodeAffinityArgs {
    added_affinity: NodeAffinity,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
struct InterPodAffinityArgs {
    hard_pod_affinity_weight: Option<i64>,
    ignore_preferred_terms_of_existing_pods: bool,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
struct PodTopologySpreadArgs {
    default_constraints: Vec<TopologySpreadConstraint>,
    defaulting_type: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
struct NodeResourcesFitArgs {
    scoring_strategy: Option<RawStrategy>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
struct RawStrategy {
    #[serde(rename = "type")]
    kind: Option<String>,
    resources: Vec<RawResource>,
    requested_to_capacity_ratio: Option<RawRatio>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawResource {
    name: String,
    #[serde(default)]
    weight: i64,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawRatio {
    shape: Vec<RawPoint>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawPoint {
    utilization: i64,
    score: i64,
}

/// Reads the profiles of a configuration in YAML or JSON. Returns the default profile if the
/// configuration has none.
///
/// # Errors
/// The configuration is not valid, or uses an unsupported setting.
pub fn parse(text: &str) -> Result<Vec<Profile>, SchedulerConfigurationError> {
    let raw: RawConfiguration = yaml::decode(text)?;
    if raw.api_version != API_VERSION || raw.kind != KIND {
        return Err(invalid(
            "apiVersion",
            format!("must be {API_VERSION}, with the kind {KIND}"),
        ));
    }
    if !raw.extenders.is_empty() {
        return Err(invalid("extenders", "are not supported"));
    }
    if raw.profiles.len() > PROFILES_MAX {
        return Err(invalid(
            "profiles",
            format!("must have at most {PROFILES_MAX} items"),
        ));
    }
    let percentage = raw.percentage_of_nodes_to_score.unwrap_or(0);
    let mut raw_profiles = raw.profiles;
    if raw_profiles.is_empty() {
        raw_profiles.push(RawProfile::default());
    }
    let (mut names, mut profiles) = (BTreeSet::new(), Vec::new());
    for (i, raw) in raw_profiles.into_iter().enumerate() {
        let profile = parse_profile(i, raw, percentage)?;
        if !names.insert(profile.scheduler_name.clone()) {
            let path = format!("profiles[{i}].schedulerName");
            return Err(invalid(
                path,
                format!("Duplicate value: {:?}", profile.scheduler_name),
            ));
        }
        profiles.push(profile);
    }
    Ok(profiles)
}

fn parse_profile(
    profile_index: usize,
    raw: RawProfile,
    percentage: usize,
) -> Result<Profile, SchedulerConfigurationError> {
    let name = raw
        .scheduler_name
        .unwrap_or_else(|| SCHEDULER_NAME_DEFAULT.to_owned());
    let mut out = Profile {
        scheduler_name: name,
        percentage_of_nodes_to_score: raw.percentage_of_nodes_to_score.unwrap_or(percentage),
        ..Profile::default()
    };
    if out.scheduler_name.is_empty() {
        return Err(invalid(
            format!("profiles[{profile_index}].schedulerName"),
            "Required value",
        ));
    }
    if out.percentage_of_nodes_to_score > PERCENT_MAX {
        let path = format!("profiles[{profile_index}].percentageOfNodesToScore");
        return Err(invalid(path, "not in valid range [0-100]"));
    }
    let plugins = raw.plugins;
    for (name, point, set) in [
        (
            "multiPoint",
            ExtensionPoint::MultiPoint,
            &plugins.multi_point,
        ),
        ("filter", ExtensionPoint::Filter, &plugins.filter),
        ("score", ExtensionPoint::Score, &plugins.score),
        (
            "postFilter",
            ExtensionPoint::PostFilter,
            &plugins.post_filter,
        ),
    ] {
        let path = format!("profiles[{profile_index}].plugins.{name}");
        change_plugins(&mut out, &path, set, point)?;
    }
    for config in raw.plugin_config {
        apply_plugin_args(&mut out, profile_index, &config.name, config.args)?;
    }
    Ok(out)
}

/// An extension point whose plugins a profile can change.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ExtensionPoint {
    MultiPoint,
    Filter,
    Score,
    PostFilter,
}

impl ExtensionPoint {
    /// Whether the plugins that are configured at this point apply to `other`.
    fn covers(self, other: ExtensionPoint) -> bool {
        self == ExtensionPoint::MultiPoint || self == other
    }
}

/// Disables and enables filter plugins, score plugins and the preemption plugin.
fn change_plugins(
    profile: &mut Profile,
    path: &str,
    set: &RawPluginSet,
    point: ExtensionPoint,
) -> Result<(), SchedulerConfigurationError> {
    let is_filter = point.covers(ExtensionPoint::Filter);
    let is_score = point.covers(ExtensionPoint::Score);
    let changes_preemption = point.covers(ExtensionPoint::PostFilter);
    for plugin in &set.disabled {
        let (is_wildcard, name) = (plugin.name == "*", plugin.name.as_str());
        if !is_wildcard && name != DEFAULT_PREEMPTION && find_plugin(name).is_none() {
            return Err(invalid(format!("{path}.disabled"), not_supported(name)));
        }
        if is_filter {
            profile.filters.retain(|p| !is_wildcard && p.name() != name);
        }
        if is_score {
            profile
                .weighted_score_plugins
                .retain(|(p, _)| !is_wildcard && p.name() != name);
        }
        if changes_preemption && (is_wildcard || name == DEFAULT_PREEMPTION) {
            profile.has_preemption = false;
        }
    }
    let defaults = Profile::default();
    for raw in &set.enabled {
        if raw.name == DEFAULT_PREEMPTION && changes_preemption {
            profile.has_preemption = true;
            continue;
        }
        if ALWAYS_ENABLED_PLUGINS.contains(&raw.name.as_str()) {
            continue;
        }
        let Some(plugin) = find_plugin(&raw.name) else {
            return Err(invalid(format!("{path}.enabled"), not_supported(&raw.name)));
        };
        if is_filter && defaults.filters.contains(&plugin) && !profile.filters.contains(&plugin) {
            profile.filters.push(plugin);
        }
        let default_weight = defaults
            .weighted_score_plugins
            .iter()
            .find(|(p, _)| *p == plugin);
        if let Some((_, default_weight)) = default_weight.filter(|_| is_score) {
            let weight = raw.weight.filter(|w| *w != 0).unwrap_or(*default_weight);
            if !(1..=WEIGHT_MAX).contains(&weight) {
                let path = format!("{path}.enabled");
                return Err(invalid(
                    path,
                    format!("the weight of {} must be from 1 to 100", raw.name),
                ));
            }
            profile.weighted_score_plugins.retain(|(p, _)| *p != plugin);
            profile.weighted_score_plugins.push((plugin, weight));
        }
    }
    Ok(())
}

fn find_plugin(name: &str) -> Option<Plugin> {
    Plugin::ALL.iter().copied().find(|p| p.name() == name)
}

fn not_supported(plugin: &str) -> String {
    format!("the plugin {plugin} does not exist, or cannot be changed")
}

fn apply_plugin_args(
    profile: &mut Profile,
    profile_index: usize,
    plugin: &str,
    mut args: Value,
) -> Result<(), SchedulerConfigurationError> {
    if let Some(args) = args.as_object_mut() {
        args.remove("apiVersion");
        args.remove("kind");
    }
    let path =
        |field: &str| format!("profiles[{profile_index}].pluginConfig[{plugin}].args.{field}");
    match plugin {
        "NodeAffinity" => {
            let args: NodeAffinityArgs = parse_args(profile_index, plugin, args)?;
            profile.added_affinity = args.added_affinity;
        }
        "InterPodAffinity" => {
            let args: InterPodAffinityArgs = parse_args(profile_index, plugin, args)?;
            let weight = args.hard_pod_affinity_weight.unwrap_or(1);
            if !(0..=WEIGHT_MAX).contains(&weight) {
                return Err(invalid(
                    path("hardPodAffinityWeight"),
                    "not in valid range [0-100]",
                ));
            }
            profile.hard_pod_affinity_weight = weight;
            profile.ignores_preferred_terms_of_existing_pods =
                args.ignore_preferred_terms_of_existing_pods;
        }
        "PodTopologySpread" => {
            let args: PodTopologySpreadArgs = parse_args(profile_index, plugin, args)?;
            let constraints = args.default_constraints;
            profile.default_constraints = match args.defaulting_type.as_deref() {
                Some("List") => Some(constraints),
                None | Some("System") if constraints.is_empty() => None,
                None | Some("System") => {
                    let text = "when .defaultConstraints are specified, must be \"List\"";
                    return Err(invalid(path("defaultingType"), text));
                }
                Some(_) => {
                    let text = "Unsupported value: supported values: \"System\", \"List\"";
                    return Err(invalid(path("defaultingType"), text));
                }
            };
        }
        "NodeResourcesFit" => {
            let args: NodeResourcesFitArgs = parse_args(profile_index, plugin, args)?;
            if let Some(raw) = args.scoring_strategy {
                profile.scoring_strategy = parse_scoring_strategy(raw, &path("scoringStrategy"))?;
            }
        }
        _ => {
            return Err(invalid(
                path(""),
                "the plugin has no arguments that can be set",
            ));
        }
    }
    Ok(())
}

fn parse_args<T: DeserializeOwned + Default>(
    profile: usize,
    plugin: &str,
    args: Value,
) -> Result<T, SchedulerConfigurationError> {
    if args.is_null() {
        return Ok(T::default());
    }
    kontiki_json::from_value(args).map_err(|source| SchedulerConfigurationError::Arguments {
        profile,
        plugin: plugin.to_owned(),
        source,
    })
}

fn parse_scoring_strategy(
    raw: RawStrategy,
    path: &str,
) -> Result<ScoringStrategy, SchedulerConfigurationError> {
    let kind = match raw.kind.as_deref().unwrap_or("LeastAllocated") {
        "LeastAllocated" => StrategyKind::LeastAllocated,
        "MostAllocated" => StrategyKind::MostAllocated,
        "RequestedToCapacityRatio" => {
            let shape = raw
                .requested_to_capacity_ratio
                .map_or(Vec::new(), |r| r.shape);
            let is_rising = shape
                .windows(2)
                .all(|p| p[0].utilization < p[1].utilization);
            let is_valid =
                |p: &RawPoint| (0..=100).contains(&p.utilization) && (0..=10).contains(&p.score);
            if shape.is_empty() || !is_rising || !shape.iter().all(is_valid) {
                let text = "needs points with increasing utilization from 0 to 100 and a score from 0 to 10";
                return Err(invalid(
                    format!("{path}.requestedToCapacityRatio.shape"),
                    text,
                ));
            }
            let points = shape.iter().map(|p| ShapePoint {
                percent_used: p.utilization,
                score: p.score,
            });
            StrategyKind::RequestedToCapacityRatio(points.collect())
        }
        other => {
            return Err(invalid(
                format!("{path}.type"),
                format!("Unsupported value: {other:?}"),
            ));
        }
    };
    if raw.resources.is_empty() {
        return Ok(ScoringStrategy {
            kind,
            ..ScoringStrategy::default()
        });
    }
    let mut resources = Vec::new();
    for r in raw.resources {
        let weight = if r.weight == 0 { 1 } else { r.weight };
        if !(1..=WEIGHT_MAX).contains(&weight) {
            let text = format!("the weight of {} must be from 1 to 100", r.name);
            return Err(invalid(format!("{path}.resources"), text));
        }
        resources.push((r.name, weight));
    }
    Ok(ScoringStrategy { kind, resources })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_with_header(profiles: &str) -> Result<Vec<Profile>, SchedulerConfigurationError> {
        parse(&format!(
            "apiVersion: {API_VERSION}\nkind: {KIND}\n{profiles}"
        ))
    }

    #[test]
    fn profiles_differ_in_plugins_weights_and_arguments() {
        let profiles = parse_with_header(
            "
leaderElection: {leaderElect: true}
percentageOfNodesToScore: 40
profiles:
- pluginConfig:
  - name: NodeAffinity
    args:
      apiVersion: kubescheduler.config.k8s.io/v1
      kind: NodeAffinityArgs
      addedAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [{matchExpressions: [{key: pool, operator: Exists}]}]}}
- schedulerName: packed
  percentageOfNodesToScore: 100
  plugins:
    multiPoint: {disabled: [{name: ImageLocality}, {name: DefaultPreemption}]}
    filter: {disabled: [{name: '*'}], enabled: [{name: NodeResourcesFit}]}
    score: {enabled: [{name: NodeResourcesFit, weight: 5}]}
  pluginConfig:
  - {name: NodeResourcesFit, args: {scoringStrategy: {type: MostAllocated, resources: [{name: cpu, weight: 3}]}}}
  - {name: PodTopologySpread, args: {defaultingType: List}}
",
        );
        let profiles = profiles.expect("it is valid");
        let [first, packed] = &profiles[..] else {
            panic!("there are two profiles: {profiles:?}");
        };
        assert_eq!(first.scheduler_name, SCHEDULER_NAME_DEFAULT);
        assert!(first.added_affinity.required.is_some() && first.has_preemption);
        assert_eq!(first.percentage_of_nodes_to_score, 40);
        assert_eq!(packed.filters, [Plugin::NodeResourcesFit]);
        assert!(
            packed
                .weighted_score_plugins
                .contains(&(Plugin::NodeResourcesFit, 5))
        );
        assert!(
            !packed
                .weighted_score_plugins
                .iter()
                .any(|(p, _)| *p == Plugin::ImageLocality)
        );
        assert_eq!(
            (packed.percentage_of_nodes_to_score, packed.has_preemption),
            (100, false)
        );
        assert_eq!(packed.scoring_strategy.kind, StrategyKind::MostAllocated);
        assert_eq!(packed.scoring_strategy.resources, [("cpu".to_owned(), 3)]);
        assert_eq!(packed.default_constraints, Some(vec![]));
        assert_eq!(
            parse_with_header("").expect("it is valid"),
            [Profile::default()]
        );
    }

    #[test]
    fn errors_name_the_value() {
        for (text, want) in [
            ("profile: []", "unknown field `profile`"),
            (
                "extenders: [{urlPrefix: x}]",
                "extenders: are not supported",
            ),
            (
                "profiles: [{}, {}]",
                "profiles[1].schedulerName: Duplicate value: \"default-scheduler\"",
            ),
            (
                "percentageOfNodesToScore: 101",
                "not in valid range [0-100]",
            ),
            (
                "profiles: [{plugins: {filter: {enabled: [{name: Mine}]}}}]",
                "the plugin Mine does not exist",
            ),
            (
                "profiles: [{plugins: {score: {enabled: [{name: NodeAffinity, weight: 101}]}}}]",
                "from 1 to 100",
            ),
            (
                "profiles: [{pluginConfig: [{name: NodeAffinity, args: {added: 1}}]}]",
                "pluginConfig: NodeAffinity",
            ),
            (
                "profiles: [{pluginConfig: [{name: NodeResourcesFit, args: {scoringStrategy: {type: Most}}}]}]",
                "Unsupported value: \"Most\"",
            ),
            (
                "profiles: [{pluginConfig: [{name: NodeResourcesFit, args: {scoringStrategy: {type: RequestedToCapacityRatio}}}]}]",
                "needs points",
            ),
        ] {
            let error = parse_with_header(text).expect_err(text).to_string();
            assert!(error.contains(want), "{text}: {error}");
        }
        assert!(parse("apiVersion: v1\nkind: List").is_err());
    }
}
