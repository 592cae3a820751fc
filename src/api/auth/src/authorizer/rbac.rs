//! Role-based access control: authorizes requests from an in-memory index of roles and bindings.
//!
//! The index is updated on each write of a role or binding before the response is sent, so a
//! permission takes effect at once. Bindings are indexed by namespace and subject, so a request
//! costs a few lookups however many bindings there are.

use std::collections::{BTreeSet, HashSet};
use std::fmt;
use std::sync::Arc;

use foldhash::HashMap;
use kontiki_api::object;
use kontiki_api::user::UserInfo;
use kontiki_cost::RwLock;
use kontiki_json::Value;

use super::Attributes;

mod binding;
pub mod bootstrap_policy;
pub mod escalation;
mod policy_rule;
// Plans the updates that add missing default rules and subjects to existing roles and bindings.
pub mod reconcile;

pub use binding::{RbacBinding, RoleRef};
pub use policy_rule::PolicyRule;

/// The API group of roles and bindings.
pub const GROUP: &str = "rbac.authorization.k8s.io";

/// The resources of [`GROUP`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PolicyResource {
    /// `roles`
    Roles,
    /// `clusterroles`
    ClusterRoles,
    /// `rolebindings`
    RoleBindings,
    /// `clusterrolebindings`
    ClusterRoleBindings,
}

impl PolicyResource {
    /// The resource of this name; `None` if it is no resource of [`GROUP`].
    pub fn parse(group: &str, plural: &str) -> Option<PolicyResource> {
        Some(match (group, plural) {
            (GROUP, "roles") => PolicyResource::Roles,
            (GROUP, "clusterroles") => PolicyResource::ClusterRoles,
            (GROUP, "rolebindings") => PolicyResource::RoleBindings,
            (GROUP, "clusterrolebindings") => PolicyResource::ClusterRoleBindings,
            _ => return None,
        })
    }

    fn is_namespaced(self) -> bool {
        matches!(self, PolicyResource::Roles | PolicyResource::RoleBindings)
    }

    fn is_binding(self) -> bool {
        matches!(
            self,
            PolicyResource::RoleBindings | PolicyResource::ClusterRoleBindings
        )
    }
}

/// Authorizes requests by the roles that the user is bound to.
#[derive(Default)]
pub struct RbacAuthorizer(RwLock<PolicyIndex>);

#[derive(Default)]
struct PolicyIndex {
    rules: HashMap<RoleRef, Box<[PolicyRule]>>,
    /// All bindings, keyed by namespace and name.
    bindings: HashMap<(Box<str>, Box<str>), Arc<RbacBinding>>,
    /// The subject index of each namespace; the empty namespace holds the ClusterRoleBindings.
    by_subject: HashMap<Box<str>, BindingsBySubject>,
}

#[derive(Default)]
struct BindingsBySubject {
    users: HashMap<Box<str>, Vec<Arc<RbacBinding>>>,
    groups: HashMap<Box<str>, Vec<Arc<RbacBinding>>>,
}

impl BindingsBySubject {
    fn subjects(&mut self, is_group: bool) -> &mut HashMap<Box<str>, Vec<Arc<RbacBinding>>> {
        if is_group {
            &mut self.groups
        } else {
            &mut self.users
        }
    }
}

impl PolicyIndex {
    /// The user's ClusterRoleBindings, and RoleBindings in this namespace. A binding that names
    /// both the user and one of its groups appears twice.
    fn bindings_of_user<'a>(
        &'a self,
        user: &'a UserInfo,
        namespace: &'a str,
    ) -> impl Iterator<Item = &'a Arc<RbacBinding>> {
        let namespace_scope = Some(namespace).filter(|n| !n.is_empty());
        let scopes = std::iter::once("").chain(namespace_scope);
        let scopes = scopes.filter_map(|s| self.by_subject.get(s));
        scopes.flat_map(|scope| {
            let groups = user.groups.iter();
            let by_group = groups.filter_map(|g| scope.groups.get(g.as_str()));
            let by_name = scope.users.get(user.name.as_str());
            by_name.into_iter().chain(by_group).flatten()
        })
    }

    fn insert_binding(&mut self, binding: RbacBinding) {
        let key = (binding.namespace.clone(), binding.name.clone());
        self.remove_binding(&key);
        let binding = Arc::new(binding);
        let scope = self
            .by_subject
            .entry(binding.namespace.clone())
            .or_default();
        for s in &binding.subjects {
            let bindings = scope.subjects(s.is_group).entry(s.name.clone());
            let bindings = bindings.or_default();
            if !bindings.iter().any(|b| Arc::ptr_eq(b, &binding)) {
                bindings.push(binding.clone());
            }
        }
        self.bindings.insert(key, binding);
    }

    fn remove_binding(&mut self, key: &(Box<str>, Box<str>)) {
        let Some(old) = self.bindings.remove(key) else {
            return;
        };
        let Some(scope) = self.by_subject.get_mut(&old.namespace) else {
            return;
        };
        for s in &old.subjects {
            let subjects = scope.subjects(s.is_group);
            if let Some(bindings) = subjects.get_mut(&s.name) {
                bindings.retain(|b| !Arc::ptr_eq(b, &old));
                if bindings.is_empty() {
                    subjects.remove(&s.name);
                }
            }
        }
        if scope.users.is_empty() && scope.groups.is_empty() {
            self.by_subject.remove(&old.namespace);
        }
    }
}

/// Roles that bindings refer to and that do not exist, as upstream reports them.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct MissingRoles(BTreeSet<String>);

impl MissingRoles {
    /// Whether all roles exist.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl fmt::Display for MissingRoles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let errors: Vec<&str> = self.0.iter().map(String::as_str).collect();
        match errors[..] {
            [one] => f.write_str(one),
            _ => write!(f, "[{}]", errors.join(", ")),
        }
    }
}

impl RbacAuthorizer {
    /// Returns the binding that allows the request.
    ///
    /// # Errors
    /// No binding allows it. The error lists the missing roles, which might have allowed it.
    pub fn authorize(
        &self,
        user: &UserInfo,
        attributes: &Attributes<'_>,
    ) -> Result<Arc<RbacBinding>, MissingRoles> {
        let index = self.0.read();
        let mut missing = MissingRoles::default();
        for binding in index.bindings_of_user(user, attributes.namespace) {
            match index.rules.get(&binding.role) {
                Some(rules) if rules.iter().any(|r| r.allows(attributes)) => {
                    return Ok(binding.clone());
                }
                Some(_) => {}
                None => drop(missing.0.insert(binding.role.not_found_message())),
            }
        }
        Err(missing)
    }

    /// All rules that apply to the user in a namespace. A role with several bindings counts once.
    pub fn rules_for(&self, user: &UserInfo, namespace: &str) -> (Vec<PolicyRule>, MissingRoles) {
        let index = self.0.read();
        let mut seen = HashSet::new();
        let (mut rules, mut missing) = (Vec::new(), MissingRoles::default());
        for binding in index.bindings_of_user(user, namespace) {
            if !seen.insert(&binding.role) {
                continue;
            }
            match index.rules.get(&binding.role) {
                Some(r) => rules.extend(r.iter().inspect(|rule| rule.charge()).cloned()),
                None => drop(missing.0.insert(binding.role.not_found_message())),
            }
        }
        (rules, missing)
    }

    /// The rules of a role, if it exists.
    pub fn role_rules(&self, role: &RoleRef) -> Option<Vec<PolicyRule>> {
        self.0.read().rules.get(role).map(|r| r.to_vec())
    }

    /// Replaces all objects of a resource.
    pub fn replace(&self, resource: PolicyResource, objects: &mut dyn Iterator<Item = Value>) {
        if resource.is_binding() {
            let bindings: Vec<RbacBinding> = objects.map(|o| RbacBinding::new(&o)).collect();
            let mut index = self.0.write();
            let old: Vec<_> = index.bindings.keys().cloned().collect();
            let is_replaced = |namespace: &str| namespace.is_empty() != resource.is_namespaced();
            for key in old.iter().filter(|(namespace, _)| is_replaced(namespace)) {
                index.remove_binding(key);
            }
            bindings.into_iter().for_each(|b| index.insert_binding(b));
        } else {
            let rules: Vec<_> = objects.map(|o| role_entry(&o)).collect();
            let mut index = self.0.write();
            let is_kept = |r: &RoleRef| r.is_namespaced() != resource.is_namespaced();
            index.rules.retain(|role, _| is_kept(role));
            index.rules.extend(rules);
        }
    }

    /// Adds or updates an object.
    pub fn insert(&self, resource: PolicyResource, object: &Value) {
        if resource.is_binding() {
            let binding = RbacBinding::new(object);
            self.0.write().insert_binding(binding);
        } else {
            let (role, rules) = role_entry(object);
            self.0.write().rules.insert(role, rules);
        }
    }

    /// Removes an object; its namespace is empty for cluster-scoped resources.
    pub fn remove(&self, resource: PolicyResource, namespace: &str, name: &str) {
        if resource.is_binding() {
            let key = (namespace.into(), name.into());
            self.0.write().remove_binding(&key);
        } else {
            self.0.write().rules.remove(&RoleRef::new(namespace, name));
        }
    }
}

fn role_entry(role: &Value) -> (RoleRef, Box<[PolicyRule]>) {
    let key = RoleRef::new(object::namespace(role), object::name(role));
    (key, PolicyRule::parse_all(role).into())
}

#[cfg(test)]
pub(crate) mod testing {
    use super::*;

    /// An authorizer with these objects, as (plural, object).
    pub(crate) fn rbac_with(objects: &[(&str, Value)]) -> Arc<RbacAuthorizer> {
        let rbac = Arc::new(RbacAuthorizer::default());
        objects
            .iter()
            .for_each(|(plural, o)| insert_object(&rbac, plural, o));
        rbac
    }

    pub(crate) fn insert_object(rbac: &RbacAuthorizer, plural: &str, object: &Value) {
        let resource = PolicyResource::parse(GROUP, plural).expect("a resource of RBAC");
        rbac.insert(resource, object);
    }
}

#[cfg(test)]
mod tests;
