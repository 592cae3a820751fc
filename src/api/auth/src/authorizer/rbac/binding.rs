//! Parses RoleBindings and ClusterRoleBindings into their subjects and role reference, for the RBAC
//! index. No I/O.

use kontiki_api::object::{self};
use kontiki_api::user::UserInfo;
use kontiki_json::Value;
use kontiki_model::Field;
use kontiki_model::rbac_v1::{RoleBinding, Subject};

use crate::serviceaccount;

/// A RoleBinding or, without a namespace, a ClusterRoleBinding.
#[derive(Debug, PartialEq, Eq)]
pub struct RbacBinding {
    pub(super) namespace: Box<str>,
    pub(super) name: Box<str>,
    pub(super) role: RoleRef,
    pub(super) subjects: Vec<RbacSubject>,
}

/// Identifies a Role or ClusterRole.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct RoleRef {
    /// The namespace of a Role; empty for ClusterRoles.
    namespace: Box<str>,
    name: Box<str>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct RbacSubject {
    pub(super) is_group: bool,
    /// The user or group; service accounts have their user name.
    pub(super) name: Box<str>,
    /// The subject as upstream's messages show it.
    description: Box<str>,
}

impl RoleRef {
    /// A Role, or with an empty namespace a ClusterRole.
    pub fn new(namespace: &str, name: &str) -> RoleRef {
        RoleRef {
            namespace: namespace.into(),
            name: name.into(),
        }
    }

    /// Reads the `roleRef` of a binding in this namespace.
    pub fn from_binding(binding: &Value, namespace: &str) -> RoleRef {
        let is_role = RoleBinding::of(binding).role_ref().kind().get() == "Role";
        let namespace = if is_role { namespace } else { "" };
        RoleRef::new(namespace, RoleBinding::of(binding).role_ref().name().get())
    }

    /// The name of the role.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Whether it is a Role.
    pub fn is_namespaced(&self) -> bool {
        !self.namespace.is_empty()
    }

    /// The resource of the role.
    pub fn plural(&self) -> &'static str {
        if self.is_namespaced() {
            "roles"
        } else {
            "clusterroles"
        }
    }

    fn kind(&self) -> &'static str {
        if self.is_namespaced() {
            "Role"
        } else {
            "ClusterRole"
        }
    }

    /// Upstream's message for a role that does not exist.
    pub(super) fn not_found_message(&self) -> String {
        let kind = self.kind().to_lowercase();
        format!("{kind}.rbac.authorization.k8s.io {:?} not found", self.name)
    }
}

impl RbacSubject {
    /// Reads a subject of a binding in this namespace; `None` if it can match no user.
    fn parse(value: Field<'_, Subject>, binding_namespace: &str) -> Option<RbacSubject> {
        let (kind, name) = (value.kind().get(), value.name().get());
        let subject = |is_group| RbacSubject {
            is_group,
            name: name.into(),
            description: format!("{kind} {name:?}").into(),
        };
        match kind {
            "User" => Some(subject(false)),
            "Group" => Some(subject(true)),
            "ServiceAccount" => {
                let namespace = match value.namespace().get() {
                    "" => binding_namespace,
                    explicit => explicit,
                };
                (!namespace.is_empty()).then(|| RbacSubject {
                    is_group: false,
                    name: serviceaccount::username(namespace, name).into(),
                    description: format!("{kind} {:?}", format!("{name}/{namespace}")).into(),
                })
            }
            _ => None,
        }
    }

    fn matches(&self, user: &UserInfo) -> bool {
        if self.is_group {
            user.is_in_group(&self.name)
        } else {
            user.name == *self.name
        }
    }
}

impl RbacBinding {
    pub(super) fn new(binding: &Value) -> RbacBinding {
        let namespace = object::namespace(binding);
        let subjects = RoleBinding::of(binding).subjects().iter();
        RbacBinding {
            namespace: namespace.into(),
            name: object::name(binding).into(),
            role: RoleRef::from_binding(binding, namespace),
            subjects: subjects
                .filter_map(|s| RbacSubject::parse(s, namespace))
                .collect(),
        }
    }

    /// The reason for allowing a request through this binding, in upstream's wording.
    pub fn allow_reason(&self, user: &UserInfo) -> String {
        let subject = self.subjects.iter().find(|s| s.matches(user));
        let (kind, name) = if self.namespace.is_empty() {
            ("ClusterRoleBinding", self.name.to_string())
        } else {
            ("RoleBinding", format!("{}/{}", self.name, self.namespace))
        };
        format!(
            "RBAC: allowed by {kind} {name:?} of {} {:?} to {}",
            self.role.kind(),
            self.role.name,
            subject.map_or("", |s| &s.description),
        )
    }
}
