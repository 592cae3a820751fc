//! [`PolicyRule`]: matches an RBAC rule against a request, and checks whether rules cover other
//! rules. No I/O.
//!
//! Follows upstream's "Using RBAC Authorization": `*` matches everything, `*/scale` this
//! subresource of every resource, and a URL that ends in `*` all URLs with this prefix.

use std::collections::BTreeSet;
use std::fmt;

use kontiki_json::{Map, Value};
use kontiki_model::rbac_v1;

use crate::authorizer::Attributes;

/// The work of comparing a string of a rule.
const STRING_WORK: usize = 4;

/// Matches everything.
const ALL: &str = "*";

/// A rule of a role: verbs on resources, or on non-resource URLs.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct PolicyRule {
    verbs: Vec<String>,
    api_groups: Vec<String>,
    resources: Vec<String>,
    resource_names: Vec<String>,
    non_resource_urls: Vec<String>,
}

impl PolicyRule {
    /// Reads a rule of a role.
    pub fn parse(value: &Value) -> PolicyRule {
        let rule = rbac_v1::PolicyRule::of(value);
        PolicyRule {
            verbs: rule.verbs().to_strings(),
            api_groups: rule.api_groups().to_strings(),
            resources: rule.resources().to_strings(),
            resource_names: rule.resource_names().to_strings(),
            non_resource_urls: rule.non_resource_urls().to_strings(),
        }
    }

    /// Reads the rules of a role.
    pub fn parse_all(role: &Value) -> Vec<PolicyRule> {
        rbac_v1::Role::of(role)
            .rules()
            .items()
            .iter()
            .map(PolicyRule::parse)
            .collect()
    }

    /// Whether it is a rule for non-resource URLs.
    pub fn is_non_resource(&self) -> bool {
        !self.non_resource_urls.is_empty()
    }

    /// The non-empty fields, with their names in the API.
    fn fields(&self) -> impl Iterator<Item = (&'static str, &Vec<String>)> {
        [
            ("apiGroups", &self.api_groups),
            ("resources", &self.resources),
            ("nonResourceURLs", &self.non_resource_urls),
            ("resourceNames", &self.resource_names),
            ("verbs", &self.verbs),
        ]
        .into_iter()
        .filter(|(_, list)| !list.is_empty())
    }

    /// The rule as the API shows it.
    pub fn to_value(&self) -> Value {
        self.charge();
        let fields = self.fields();
        let fields = fields.map(|(key, list)| (key.to_owned(), Value::from(list.clone())));
        Value::Object(fields.collect::<Map>())
    }

    /// Whether the rule allows the request.
    pub fn allows(&self, attributes: &Attributes<'_>) -> bool {
        if !contains_or_wildcard(&self.verbs, attributes.verb) {
            return false;
        }
        // A review may name neither a resource nor a path; only `*` matches its resource.
        if attributes.resource.is_empty() && !attributes.path.is_empty() {
            return self
                .non_resource_urls
                .iter()
                .any(|u| url_matches(u, attributes.path));
        }
        contains_or_wildcard(&self.api_groups, attributes.group)
            && self
                .resources
                .iter()
                .any(|r| resource_matches(r, attributes))
            && (self.resource_names.is_empty()
                || self.resource_names.iter().any(|n| n == attributes.name))
    }

    /// Whether this rule allows everything that `other` allows. `other` must be a result of
    /// [`PolicyRule::split`].
    fn covers(&self, other: &PolicyRule) -> bool {
        self.charge();
        let has_all = |owned: &[String], other: &[String]| {
            other.iter().all(|x| contains_or_wildcard(owned, x))
        };
        let has_url = |url: &String| self.non_resource_urls.iter().any(|u| url_matches(u, url));
        has_all(&self.verbs, &other.verbs)
            && has_all(&self.api_groups, &other.api_groups)
            && other
                .resources
                .iter()
                .all(|r| covers_resource(&self.resources, r))
            && other.non_resource_urls.iter().all(has_url)
            && (self.resource_names.is_empty()
                || (!other.resource_names.is_empty()
                    && other
                        .resource_names
                        .iter()
                        .all(|n| self.resource_names.contains(n))))
    }

    /// Charges for comparing or copying its strings.
    pub(super) fn charge(&self) {
        let strings: usize = self.fields().map(|(_, list)| list.len()).sum();
        kontiki_cost::charge(strings * STRING_WORK);
    }

    /// The number of rules that [`PolicyRule::split`] returns.
    fn split_rule_count(&self) -> usize {
        let targets = self.api_groups.len().saturating_mul(self.resources.len());
        let targets = targets.saturating_mul(self.resource_names.len().max(1));
        let targets = targets.saturating_add(self.non_resource_urls.len());
        targets.saturating_mul(self.verbs.len())
    }

    /// An upper bound for the memory of the rules that [`PolicyRule::split`] returns, in bytes.
    fn split_bytes(&self) -> usize {
        let longest = |list: &Vec<String>| list.iter().map(String::len).max().unwrap_or(0);
        let texts: usize = self.fields().map(|(_, list)| longest(list)).sum();
        let part = 4 * size_of::<PolicyRule>() + texts;
        self.split_rule_count().saturating_mul(part)
    }

    /// Splits the rule into rules with one verb and one resource and name, or one URL.
    fn split(&self) -> Vec<PolicyRule> {
        // A rule of a few kilobytes can have billions of parts.
        kontiki_cost::reserve(self.split_bytes());
        let list_of = |s: &String| vec![s.clone()];
        let mut out = Vec::new();
        for verb in &self.verbs {
            for url in &self.non_resource_urls {
                out.push(PolicyRule {
                    verbs: list_of(verb),
                    non_resource_urls: list_of(url),
                    ..PolicyRule::default()
                });
            }
            for (group, resource) in self
                .api_groups
                .iter()
                .flat_map(|g| self.resources.iter().map(move |r| (g, r)))
            {
                let rule = |resource_names| PolicyRule {
                    verbs: list_of(verb),
                    api_groups: list_of(group),
                    resources: list_of(resource),
                    resource_names,
                    non_resource_urls: Vec::new(),
                };
                match &self.resource_names[..] {
                    [] => out.push(rule(Vec::new())),
                    names => out.extend(names.iter().map(|n| rule(list_of(n)))),
                }
            }
        }
        out
    }
}

impl fmt::Display for PolicyRule {
    /// As upstream's messages show it:
    /// `{APIGroups:[""], Resources:["pods"], Verbs:["get" "list"]}`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let fields = self.fields().map(|(key, list)| {
            let key = match key {
                "apiGroups" => "APIGroups".to_owned(),
                "nonResourceURLs" => "NonResourceURLs".to_owned(),
                key => key[..1].to_uppercase() + &key[1..],
            };
            format!("{key}:{}", go_quoted_list(list))
        });
        write!(f, "{{{}}}", fields.collect::<Vec<_>>().join(", "))
    }
}

/// Formats a list as Go's `%q`.
pub(super) fn go_quoted_list(list: &[String]) -> String {
    let all: Vec<String> = list.iter().map(|x| format!("{x:?}")).collect();
    format!("[{}]", all.join(" "))
}

/// The parts of the requested rules that the owned rules do not cover.
pub(super) fn uncovered_rules(owned: &[PolicyRule], requested: &[PolicyRule]) -> Vec<PolicyRule> {
    let parts = requested.iter().flat_map(PolicyRule::split);
    parts
        .filter(|part| !owned.iter().any(|r| r.covers(part)))
        .collect()
}

/// Merges rules that differ only in their verbs.
pub(super) fn merge_verbs(rules: Vec<PolicyRule>) -> Vec<PolicyRule> {
    let mut out: Vec<PolicyRule> = Vec::new();
    for mut rule in rules {
        let verbs = std::mem::take(&mut rule.verbs);
        let has_same_targets = |r: &&mut PolicyRule| {
            !r.is_non_resource()
                && (&r.api_groups, &r.resources, &r.resource_names)
                    == (&rule.api_groups, &rule.resources, &rule.resource_names)
        };
        match out.iter_mut().find(has_same_targets) {
            Some(r) => r.verbs.extend(verbs),
            None => out.push(PolicyRule { verbs, ..rule }),
        }
    }
    out
}

/// The compacted rules, one a line, as upstream's messages show them.
pub(super) fn describe_rules(rules: Vec<PolicyRule>) -> String {
    let lines: BTreeSet<String> = merge_verbs(rules)
        .iter()
        .map(PolicyRule::to_string)
        .collect();
    lines.into_iter().collect::<Vec<_>>().join("\n")
}

fn contains_or_wildcard(list: &[String], wanted: &str) -> bool {
    if wanted.is_empty() {
        // An empty string, such as the name of the core group, is compared without `memcmp`: with
        // AVX-512 that takes 25 times as long for empty strings, whose pointers are not mapped.
        return list.iter().any(|x| x.is_empty() || x == ALL);
    }
    list.iter().any(|x| x == ALL || x == wanted)
}

fn resource_matches(rule_resource: &str, attributes: &Attributes<'_>) -> bool {
    if rule_resource == ALL {
        return true;
    }
    // As upstream, the rule is compared with `RESOURCE/SUBRESOURCE`. Access reviews may have all of
    // that in their resource.
    if attributes.subresource.is_empty() {
        return rule_resource == attributes.resource;
    }
    let resource = rule_resource
        .strip_suffix(attributes.subresource)
        .and_then(|rest| rest.strip_suffix('/'));
    resource.is_some_and(|resource| resource == ALL || resource == attributes.resource)
}

fn covers_resource(owned: &[String], resource: &str) -> bool {
    let wildcard = resource.split_once('/').map(|(_, sub)| format!("*/{sub}"));
    contains_or_wildcard(owned, resource) || wildcard.is_some_and(|r| owned.contains(&r))
}

fn url_matches(rule_url: &str, path: &str) -> bool {
    rule_url == path
        || rule_url
            .strip_suffix('*')
            .is_some_and(|prefix| path.starts_with(prefix.trim_end_matches('*')))
}

#[cfg(test)]
mod tests;
