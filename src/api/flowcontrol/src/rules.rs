//! Parses the rules of a FlowSchema, and matches them against the user, verb and target of a
//! request. No I/O.

use kontiki_api::UserInfo;
use kontiki_model::flowcontrol_v1::{PolicyRulesWithSubjects, Subject, SubjectKind};
use kontiki_model::{Field, List};

/// The attributes of a request that FlowSchemas match on.
#[derive(Clone, Copy, Debug)]
pub struct RequestAttributes<'a> {
    /// The user.
    pub user: &'a UserInfo,
    /// The verb that authorization uses, such as `list`.
    pub verb: &'a str,
    /// The requested resource or path.
    pub target: RequestTarget<'a>,
}

/// The resource or non-resource path of a request.
#[derive(Clone, Copy, Debug)]
pub enum RequestTarget<'a> {
    /// A resource.
    Resource {
        /// The API group; empty for the core group.
        group: &'a str,
        /// The plural name.
        resource: &'a str,
        /// The subresource, or empty.
        subresource: &'a str,
        /// The namespace; empty for cluster-scoped requests.
        namespace: &'a str,
    },
    /// Another path, such as `/version`.
    Path(&'a str),
}

impl<'a> RequestAttributes<'a> {
    pub(crate) fn namespace(&self) -> &'a str {
        match self.target {
            RequestTarget::Resource { namespace, .. } => namespace,
            RequestTarget::Path(_) => "",
        }
    }
}

/// A list of names of a rule.
#[derive(Clone, Debug)]
enum RuleNames {
    All,
    Listed(Vec<String>),
}

impl RuleNames {
    fn new(names: Field<'_, List<str>>) -> RuleNames {
        let names = names.to_strings();
        if names == ["*"] {
            RuleNames::All
        } else {
            RuleNames::Listed(names)
        }
    }

    fn matches(&self, name: &str) -> bool {
        match self {
            RuleNames::All => true,
            RuleNames::Listed(names) => names.iter().any(|n| n == name),
        }
    }
}

#[derive(Clone, Debug)]
enum FlowSubject {
    Any,
    User(String),
    /// The service accounts of a namespace.
    UserPrefix(String),
    Group(String),
}

impl FlowSubject {
    /// Parses a subject; `None` if it is incomplete and so matches no user.
    fn new(value: Field<'_, Subject>) -> Option<FlowSubject> {
        Some(match value.kind().variant()? {
            SubjectKind::User => match value.user().name().opt()? {
                "*" => FlowSubject::Any,
                name => FlowSubject::User(name.to_owned()),
            },
            SubjectKind::Group => match value.group().name().opt()? {
                "*" => FlowSubject::Any,
                name => FlowSubject::Group(name.to_owned()),
            },
            SubjectKind::ServiceAccount => {
                let account = value.service_account().present()?;
                let prefix = format!("system:serviceaccount:{}:", account.namespace().get());
                match account.name().get() {
                    "*" => FlowSubject::UserPrefix(prefix),
                    name => FlowSubject::User(prefix + name),
                }
            }
        })
    }

    fn matches(&self, user: &UserInfo) -> bool {
        match self {
            FlowSubject::Any => true,
            FlowSubject::User(name) => user.name == *name,
            FlowSubject::UserPrefix(prefix) => user.name.starts_with(prefix),
            FlowSubject::Group(group) => user.is_in_group(group),
        }
    }
}

#[derive(Clone, Debug)]
struct ResourceRule {
    verbs: RuleNames,
    groups: RuleNames,
    resources: RuleNames,
    namespaces: RuleNames,
    cluster_scope: bool,
}

#[derive(Clone, Debug)]
struct PathRule {
    verbs: RuleNames,
    paths: RuleNames,
    /// The prefixes of the paths under the listed paths.
    prefixes: Vec<String>,
}

/// A rule of a FlowSchema: its subjects, and the requests that it matches for them.
#[derive(Clone, Debug)]
pub(crate) struct FlowSchemaRule {
    subjects: Vec<FlowSubject>,
    resources: Vec<ResourceRule>,
    paths: Vec<PathRule>,
}

impl FlowSchemaRule {
    pub(crate) fn new(rule: Field<'_, PolicyRulesWithSubjects>) -> FlowSchemaRule {
        let subjects = rule.subjects().iter();
        let resources = rule.resource_rules().iter();
        let paths = rule.non_resource_rules().iter();
        FlowSchemaRule {
            subjects: subjects.filter_map(FlowSubject::new).collect(),
            resources: resources
                .map(|r| ResourceRule {
                    verbs: RuleNames::new(r.verbs()),
                    groups: RuleNames::new(r.api_groups()),
                    resources: RuleNames::new(r.resources()),
                    namespaces: RuleNames::new(r.namespaces()),
                    cluster_scope: r.cluster_scope().get(),
                })
                .collect(),
            paths: paths
                .map(|r| PathRule {
                    verbs: RuleNames::new(r.verbs()),
                    paths: RuleNames::new(r.non_resource_urls()),
                    prefixes: r
                        .non_resource_urls()
                        .texts()
                        .map(|p| format!("{}/", p.trim_end_matches('*').trim_end_matches('/')))
                        .collect(),
                })
                .collect(),
        }
    }

    pub(crate) fn matches(&self, request: &RequestAttributes<'_>) -> bool {
        self.subjects.iter().any(|s| s.matches(request.user))
            && match request.target {
                RequestTarget::Resource { .. } => self.resources.iter().any(|r| r.matches(request)),
                RequestTarget::Path(path) => self.paths.iter().any(|r| {
                    r.verbs.matches(request.verb)
                        && (r.paths.matches(path) || r.prefixes.iter().any(|p| path.starts_with(p)))
                }),
            }
    }
}

impl ResourceRule {
    fn matches(&self, request: &RequestAttributes<'_>) -> bool {
        let RequestTarget::Resource {
            group,
            resource,
            subresource,
            namespace,
        } = request.target
        else {
            return false;
        };
        let has_resource = match &self.resources {
            RuleNames::Listed(names) if !subresource.is_empty() => names
                .iter()
                .filter_map(|n| n.split_once('/'))
                .any(|n| n == (resource, subresource)),
            names => names.matches(resource),
        };
        let in_scope = if namespace.is_empty() {
            self.cluster_scope
        } else {
            self.namespaces.matches(namespace)
        };
        has_resource && in_scope && self.verbs.matches(request.verb) && self.groups.matches(group)
    }
}
