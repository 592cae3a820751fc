//! Parses and evaluates the audit policy (`audit.k8s.io/v1`, kind `Policy`), which selects the
//! requests to log and their level. No I/O.

use kontiki_api::field::{Error, Path};
use kontiki_api::{UserInfo, names};
use kontiki_auth::authorizer::Attributes;
use kontiki_json::Value;
use serde::{Deserialize, Serialize};

const API_VERSION: &str = "audit.k8s.io/v1";
const KIND: &str = "Policy";

/// How much of a request is logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum AuditLevel {
    None,
    /// The user, the action and the result, without bodies.
    Metadata,
    /// Also the object in the request.
    Request,
    /// Also the object in the response.
    RequestResponse,
}

/// The point at which an event is logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum AuditStage {
    RequestReceived,
    /// The response headers of a long-running request (a watch, or a connection to a pod or node)
    /// have been sent.
    ResponseStarted,
    ResponseComplete,
    Panic,
}

/// A policy. The first rule that matches a request decides; requests that no rule matches are not
/// logged.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct AuditPolicy {
    api_version: String,
    kind: String,
    #[serde(default, rename = "metadata")]
    _metadata: Value,
    rules: Vec<AuditRule>,
    #[serde(default)]
    omit_stages: Vec<AuditStage>,
    #[serde(default)]
    omit_managed_fields: bool,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct AuditRule {
    level: AuditLevel,
    #[serde(default)]
    users: Vec<String>,
    #[serde(default)]
    user_groups: Vec<String>,
    #[serde(default)]
    verbs: Vec<String>,
    #[serde(default)]
    resources: Vec<GroupResources>,
    #[serde(default)]
    namespaces: Vec<String>,
    #[serde(default, rename = "nonResourceURLs")]
    non_resource_urls: Vec<String>,
    #[serde(default)]
    omit_stages: Vec<AuditStage>,
    omit_managed_fields: Option<bool>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct GroupResources {
    #[serde(default)]
    group: String,
    #[serde(default)]
    resources: Vec<String>,
    #[serde(default)]
    resource_names: Vec<String>,
}

/// An invalid policy: one error per line, each with the path of its field.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct AuditPolicyError(String);

/// The level and stages that the policy selects for a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Decision {
    pub(super) level: AuditLevel,
    pub(super) omits_managed_fields: bool,
    /// A bit for each [`AuditStage`].
    omitted_stages: u8,
}

impl Decision {
    pub(super) fn omits(self, stage: AuditStage) -> bool {
        self.omitted_stages & stage_bit(stage) != 0
    }
}

fn stage_bit(stage: AuditStage) -> u8 {
    1 << stage as u8
}

impl AuditPolicy {
    /// Parses a policy file (YAML or JSON).
    ///
    /// # Errors
    /// [`AuditPolicyError`], also for unknown fields: without its misspelt condition, a rule would
    /// match every request.
    pub fn parse(text: &str) -> Result<AuditPolicy, AuditPolicyError> {
        let value = kontiki_schema::yaml::parse(text.as_bytes());
        let value = value.map_err(|e| AuditPolicyError(format!("the policy is not YAML: {e}")))?;
        let policy: AuditPolicy = serde_path_to_error::deserialize(&value)
            .map_err(|e| AuditPolicyError(format!("{}: {}", e.path(), e.inner())))?;
        let errors: Vec<String> = policy
            .validation_errors()
            .iter()
            .map(ToString::to_string)
            .collect();
        if errors.is_empty() {
            Ok(policy)
        } else {
            Err(AuditPolicyError(errors.join("\n")))
        }
    }

    fn validation_errors(&self) -> Vec<Error> {
        let mut errors = Vec::new();
        for (field, value, expected) in [
            ("apiVersion", &self.api_version, API_VERSION),
            ("kind", &self.kind, KIND),
        ] {
            if value != expected {
                let path = Path::new(field);
                errors.push(Error::not_supported(&path, value.as_str(), &[expected]));
            }
        }
        let rules = Path::new("rules");
        if self.rules.is_empty() {
            errors.push(Error::required(
                &rules,
                "a policy without rules logs nothing",
            ));
        }
        for (i, rule) in self.rules.iter().enumerate() {
            rule.validate(&rules.index(i), &mut errors);
        }
        errors
    }

    /// Evaluates the policy for a request. `user` is `None` if the request has an invalid
    /// credential.
    pub(super) fn evaluate(
        &self,
        user: Option<&UserInfo>,
        attributes: &Attributes<'_>,
    ) -> Decision {
        let rule = self.rules.iter().find(|r| r.matches(user, attributes));
        let omitted = rule.map_or(&[][..], |r| r.omit_stages.as_slice()).iter();
        let omitted = omitted.chain(&self.omit_stages);
        Decision {
            level: rule.map_or(AuditLevel::None, |r| r.level),
            omits_managed_fields: rule
                .and_then(|r| r.omit_managed_fields)
                .unwrap_or(self.omit_managed_fields),
            omitted_stages: omitted.fold(0, |bits, stage| bits | stage_bit(*stage)),
        }
    }
}

impl AuditRule {
    fn validate(&self, path: &Path, errors: &mut Vec<Error>) {
        let urls = path.child("nonResourceURLs");
        for (i, url) in self.non_resource_urls.iter().enumerate() {
            if url == "*" {
                continue;
            }
            let mut refuse = |why: &str| {
                errors.push(Error::invalid(&urls.index(i), url.as_str(), why));
            };
            if !url.starts_with('/') {
                refuse("non-resource URL rules must begin with a '/' character");
            }
            if url.find('*').is_some_and(|at| at + 1 < url.len()) {
                refuse("non-resource URL wildcards '*' must be the final character of the rule");
            }
        }
        let resources = path.child("resources");
        for (i, entry) in self.resources.iter().enumerate() {
            let path = resources.index(i);
            if !matches!(&*entry.group, "" | "*") {
                let why = names::dns1123_subdomain_errors(&entry.group).join(",");
                if !why.is_empty() {
                    errors.push(Error::invalid(&path.child("group"), &*entry.group, why));
                }
            }
            if !entry.resource_names.is_empty() && entry.resources.is_empty() {
                let (path, names) = (path.child("resourceNames"), entry.resource_names.clone());
                let why = "using resourceNames requires at least one resource";
                errors.push(Error::invalid(&path, names, why));
            }
        }
        let has_resources = !self.resources.is_empty() || !self.namespaces.is_empty();
        if !self.non_resource_urls.is_empty() && has_resources {
            let why = "rules cannot apply to both regular resources and non-resource URLs";
            errors.push(Error::invalid(&urls, self.non_resource_urls.clone(), why));
        }
    }

    fn matches(&self, user: Option<&UserInfo>, attributes: &Attributes<'_>) -> bool {
        let has_user = |u: &UserInfo| self.users.contains(&u.name);
        let has_group = |u: &UserInfo| u.groups.iter().any(|g| self.user_groups.contains(g));
        let is_resource = !attributes.resource.is_empty();
        (self.users.is_empty() || user.is_some_and(has_user))
            && (self.user_groups.is_empty() || user.is_some_and(has_group))
            && (self.verbs.is_empty() || contains(&self.verbs, attributes.verb))
            && if !self.namespaces.is_empty() || !self.resources.is_empty() {
                // Cluster-scoped objects are in the namespace "".
                is_resource
                    && (self.namespaces.is_empty()
                        || contains(&self.namespaces, attributes.namespace))
                    && (self.resources.is_empty()
                        || self.resources.iter().any(|r| r.matches(attributes)))
            } else {
                self.non_resource_urls.is_empty()
                    || !is_resource
                        && self
                            .non_resource_urls
                            .iter()
                            .any(|u| matches_path_pattern(u, attributes.path))
            }
    }
}

impl GroupResources {
    fn matches(&self, attributes: &Attributes<'_>) -> bool {
        if self.group != "*" && self.group != attributes.group {
            return false;
        }
        if self.resources.is_empty() {
            return true;
        }
        let has_name =
            self.resource_names.is_empty() || contains(&self.resource_names, attributes.name);
        has_name
            && self
                .resources
                .iter()
                .any(|r| matches_resource_pattern(r, attributes))
    }
}

/// Whether `pods`, `pods/log`, `pods/*`, `*/log` or `*` names the resource of a request.
fn matches_resource_pattern(pattern: &str, attributes: &Attributes<'_>) -> bool {
    match pattern.split_once('/') {
        _ if pattern == "*" => true,
        // `pods/*` matches the pods themselves, too, as upstream does it.
        Some((resource, "*")) => resource == attributes.resource,
        Some(("*", subresource)) => subresource == attributes.subresource,
        Some((resource, subresource)) => {
            (resource, subresource) == (attributes.resource, attributes.subresource)
        }
        None => pattern == attributes.resource && attributes.subresource.is_empty(),
    }
}

fn matches_path_pattern(pattern: &str, path: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(start) => path.starts_with(start),
        None => path == pattern,
    }
}

fn contains(items: &[String], wanted: &str) -> bool {
    items.iter().any(|a| a == wanted)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy(rules: &str) -> Result<AuditPolicy, AuditPolicyError> {
        AuditPolicy::parse(&format!(
            "apiVersion: audit.k8s.io/v1\nkind: Policy\nomitStages: [RequestReceived]\nrules:\n{rules}"
        ))
    }

    #[test]
    fn the_first_matching_rule_decides() {
        let policy = policy(
            r#"
- {level: None, users: ["system:kube-proxy"], verbs: [watch]}
- {level: None, nonResourceURLs: ["/healthz*", /version]}
- {level: Metadata, resources: [{resources: [secrets, "pods/*", "*/token"]}], omitStages: [Panic]}
- {level: None, resources: [{resources: [configmaps], resourceNames: [lease]}], namespaces: [a]}
- {level: Request, resources: [{group: apps}, {group: "*", resources: [leases]}], omitManagedFields: true}
- {level: RequestResponse, userGroups: [admins]}
"#,
        );
        let policy = policy.expect("valid");
        let proxy = UserInfo {
            name: "system:kube-proxy".into(),
            ..UserInfo::default()
        };
        let admin = UserInfo {
            groups: vec!["admins".into()],
            ..UserInfo::default()
        };
        let resource = |group, resource, subresource| Attributes {
            verb: "get",
            group,
            resource,
            subresource,
            namespace: "a",
            name: "lease",
            ..Attributes::default()
        };
        let path = |path| Attributes {
            verb: "get",
            path,
            ..Attributes::default()
        };
        let level = |user, a: &Attributes<'_>| policy.evaluate(user, a).level;
        let mut watch = resource("", "services", "");
        assert_eq!(level(Some(&admin), &watch), AuditLevel::RequestResponse);
        assert_eq!(level(None, &watch), AuditLevel::None);
        for (a, expected) in [
            (path("/healthz/ping"), AuditLevel::None),
            (path("/version/x"), AuditLevel::RequestResponse),
            (resource("", "secrets", ""), AuditLevel::Metadata),
            (
                resource("", "secrets", "status"),
                AuditLevel::RequestResponse,
            ),
            (resource("", "pods", "log"), AuditLevel::Metadata),
            (
                resource("", "serviceaccounts", "token"),
                AuditLevel::Metadata,
            ),
            (resource("", "configmaps", ""), AuditLevel::None),
            (
                resource("apps", "deployments", "scale"),
                AuditLevel::Request,
            ),
            (
                resource("coordination.k8s.io", "leases", ""),
                AuditLevel::Request,
            ),
        ] {
            assert_eq!(level(Some(&admin), &a), expected, "{a:?}");
        }
        watch.verb = "watch";
        assert_eq!(level(Some(&proxy), &watch), AuditLevel::None);
        let secret = policy.evaluate(None, &resource("", "secrets", ""));
        let omits = [
            AuditStage::RequestReceived,
            AuditStage::Panic,
            AuditStage::ResponseComplete,
        ];
        assert_eq!(omits.map(|s| secret.omits(s)), [true, true, false]);
        assert!(!secret.omits_managed_fields);
        let deployment = policy.evaluate(None, &resource("apps", "deployments", ""));
        assert!(deployment.omits_managed_fields && !deployment.omits(AuditStage::Panic));
    }

    #[test]
    fn the_example_policy_in_the_documentation_is_valid() {
        let page = include_str!("../../../../../docs/security/audit.md");
        let (_, example) = page.split_once("```yaml\n").expect("an example");
        let (example, _) = example.split_once("```").expect("its end");
        AuditPolicy::parse(example).expect("valid");
    }

    #[test]
    fn invalid_policies_are_refused_with_the_path_of_the_field() {
        for (rules, expected) in [
            (
                "- {level: Metadata}\n- {level: All}",
                "rules[1].level: unknown variant `All`",
            ),
            ("- {users: [a]}", "rules[0]: missing field `level`"),
            (
                "- {level: None, userGroup: [a]}",
                "rules[0].userGroup: unknown field",
            ),
            (
                "- {level: None, omitStages: [Start]}",
                "rules[0].omitStages[0]: unknown variant",
            ),
            (
                "- {level: None, nonResourceURLs: [/a, b]}",
                "rules[0].nonResourceURLs[1]: Invalid",
            ),
            (
                "- {level: None, nonResourceURLs: ['/*/b']}",
                "final character",
            ),
            (
                "- {level: None, nonResourceURLs: [/a], namespaces: [b]}",
                "both regular",
            ),
            (
                "- {level: None, resources: [{group: apps/v1}]}",
                "rules[0].resources[0].group: ",
            ),
            (
                "- {level: None, resources: [{resourceNames: [a]}]}",
                "resourceNames: Invalid",
            ),
            ("  []", "rules: Required value"),
        ] {
            let e = policy(rules).expect_err(rules).to_string();
            assert!(e.contains(expected), "{rules}: {e}");
        }
        let other = AuditPolicy::parse("{apiVersion: v1, kind: Pod, rules: [{level: None}]}");
        let e = other.expect_err("another kind").to_string();
        assert!(
            e.contains("apiVersion: Unsupported value") && e.contains("kind: "),
            "{e}"
        );
    }
}
