//! Authorization with upstream's modes `Node,RBAC`: permissions add up, and what no authorizer
//! allows is denied.
//!
//! Entry point: [`Authorizer::authorize`]. Members of `system:masters` may do everything.

use std::sync::Arc;
use std::time::Duration;

use http::Method;
use kontiki_api::user::{MASTERS, UNAUTHENTICATED, UserInfo};
use kontiki_api::{ApiError, ObjectReader, Reason, own_kinds};
use kontiki_pki::bootstrap::{BOOTSTRAPPERS_GROUP as BOOTSTRAPPERS, MASTER_JOIN_GROUP};

use crate::ConsistentReader;

// The Secrets and ConfigMaps that every node may read, because its built-in gateway needs them.
mod gateway_references;
pub mod node;
pub mod rbac;

use rbac::{RbacAuthorizer, RbacBinding};

/// The prefix of Kontiki's own endpoints.
pub const ENDPOINTS_PATH: &str = "/kontiki/v1/";
/// The endpoint that adds a master. In this path and in `--role server`, "server" means master.
pub const JOIN_MASTER_PATH: &str = "/kontiki/v1/servers";
/// The endpoint that explains the state of an object, from what its user may read.
pub const WHY_PATH: &str = "/kontiki/v1/why";
/// The endpoint with the changes of the objects that its user may read.
pub const HISTORY_PATH: &str = "/kontiki/v1/history";
/// The prefixes of the endpoints from which nodes get pushed images, and their settings.
const NODE_PATHS: [&str; 2] = ["/kontiki/v1/images/", "/kontiki/v1/worker-profiles/"];

/// How long a request that would be denied waits for this master's cache to catch up: another
/// master may have just granted the permission.
const READ_INDEX_TIME_MAX: Duration = Duration::from_secs(1);

/// The attributes of a request that authorization depends on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Attributes<'a> {
    /// The verb, as in `get` or `deletecollection`; for other paths the HTTP method in lower case.
    pub verb: &'a str,
    /// The API group.
    pub group: &'a str,
    /// The namespace; empty for all namespaces and for cluster-scoped objects.
    pub namespace: &'a str,
    /// The resource (plural); empty for non-resource paths.
    pub resource: &'a str,
    /// The subresource.
    pub subresource: &'a str,
    /// The name of the object.
    pub name: &'a str,
    /// The field selector of a request for a collection.
    pub field_selector: &'a str,
    /// The path of a non-resource request.
    pub path: &'a str,
}

impl Attributes<'_> {
    /// The permission of administrators, which gives access to the cluster's keys.
    pub fn administer() -> Self {
        Attributes {
            verb: "administer",
            group: own_kinds::GROUP,
            resource: "clusterconfigs",
            ..Attributes::default()
        }
    }
}

/// The decision about a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Allowed, with the RBAC binding that allows it, if any.
    Allowed(Option<Arc<RbacBinding>>),
    /// Denied, with a reason that may be empty.
    Denied(String),
}

impl Decision {
    /// Whether the request is allowed.
    pub fn is_allowed(&self) -> bool {
        matches!(self, Decision::Allowed(_))
    }
}

/// Decides whether users may do what they request.
#[derive(Default)]
pub struct Authorizer {
    rbac: Arc<RbacAuthorizer>,
    is_rbac_only: bool,
}

impl Authorizer {
    /// An authorizer with these roles.
    pub fn new(rbac: Arc<RbacAuthorizer>) -> Authorizer {
        Authorizer {
            rbac,
            is_rbac_only: false,
        }
    }

    /// An authorizer with upstream's mode `RBAC` alone, in which nodes are ordinary users.
    pub fn without_node_authorizer(rbac: Arc<RbacAuthorizer>) -> Authorizer {
        Authorizer {
            rbac,
            is_rbac_only: true,
        }
    }

    /// The roles and bindings.
    pub fn rbac(&self) -> &RbacAuthorizer {
        &self.rbac
    }

    /// Authorizes a request against the newest state: before a denial it waits until the cache has
    /// caught up, and decides again.
    pub async fn authorize(
        &self,
        user: &UserInfo,
        attributes: &Attributes<'_>,
        objects: &dyn ConsistentReader,
    ) -> Decision {
        let applied_before = objects.applied_revision();
        let decision = self.authorize_from_cache(user, attributes, objects);
        // Anonymous requests must not trigger Raft quorum reads.
        if decision.is_allowed() || user.is_in_group(UNAUTHENTICATED) {
            return decision;
        }
        let newest = tokio::time::timeout(READ_INDEX_TIME_MAX, objects.read_index()).await;
        if matches!(newest, Ok(Ok(revision)) if revision > applied_before) {
            return self.authorize_from_cache(user, attributes, objects);
        }
        decision
    }

    /// Decides from this master's cache.
    pub fn authorize_from_cache(
        &self,
        user: &UserInfo,
        attributes: &Attributes<'_>,
        objects: &dyn ObjectReader,
    ) -> Decision {
        if attributes.path.starts_with(ENDPOINTS_PATH) {
            return if self.is_endpoint_allowed(user, attributes) {
                Decision::Allowed(None)
            } else {
                Decision::Denied(String::new())
            };
        }
        if user.is_in_group(MASTERS) {
            return Decision::Allowed(None);
        }
        let mut reasons = Vec::new();
        if let Some(node) = node::node_identity(user).filter(|_| !self.is_rbac_only) {
            match node::authorize(node, attributes, objects) {
                Ok(()) => return Decision::Allowed(None),
                Err(reason) => reasons.push(reason),
            }
        }
        match self.rbac.authorize(user, attributes) {
            Ok(binding) => return Decision::Allowed(Some(binding)),
            Err(missing_roles) if missing_roles.is_empty() => {}
            Err(missing_roles) => reasons.push(format!("RBAC: {missing_roles}")),
        }
        reasons.retain(|r| !r.is_empty());
        Decision::Denied(reasons.join("\n"))
    }

    /// Authorizes Kontiki's own endpoints: bootstrap tokens for masters may add a master, nodes
    /// download, and all users get explanations and the history. Everything else requires the verb
    /// `administer` on the ClusterConfig. Rules for paths do not apply, because a role that allows
    /// reading all of them would expose the cluster's keys.
    fn is_endpoint_allowed(&self, user: &UserInfo, attributes: &Attributes<'_>) -> bool {
        if attributes.path == JOIN_MASTER_PATH && attributes.verb == "post" {
            return user.is_in_group(MASTER_JOIN_GROUP);
        }
        if [WHY_PATH, HISTORY_PATH].contains(&attributes.path) && attributes.verb == "get" {
            return !user.is_in_group(UNAUTHENTICATED);
        }
        let is_download =
            attributes.verb == "get" && NODE_PATHS.iter().any(|p| attributes.path.starts_with(p));
        user.is_in_group(MASTERS)
            || is_download && node::node_identity(user).is_some()
            || self.rbac.authorize(user, &Attributes::administer()).is_ok()
    }
}

/// The verb of a non-resource request.
pub fn non_resource_verb(method: &Method) -> String {
    method.as_str().to_ascii_lowercase()
}

/// The `Forbidden` error of a denied request, with upstream's text.
pub fn forbidden(user: &UserInfo, attributes: &Attributes<'_>, reason: &str) -> ApiError {
    let username = &user.name;
    let reason = match reason {
        "" => String::new(),
        reason => format!(": {reason}"),
    };
    if attributes.resource.is_empty() {
        let mut message = format!(
            "forbidden: User {username:?} cannot {} path {:?}{reason}",
            attributes.verb, attributes.path
        );
        if attributes.path == JOIN_MASTER_PATH && user.is_in_group(BOOTSTRAPPERS) {
            message += ": this token adds workers; make one for masters with `kontiki token create --role server`";
        }
        let mut e = ApiError::new(Reason::Forbidden, message);
        e.0.writes_empty_details = true;
        return e;
    }
    let resource = if attributes.subresource.is_empty() {
        attributes.resource.to_owned()
    } else {
        format!("{}/{}", attributes.resource, attributes.subresource)
    };
    let scope = if attributes.namespace.is_empty() {
        "at the cluster scope".to_owned()
    } else {
        format!("in the namespace {:?}", attributes.namespace)
    };
    let group_resource = if attributes.group.is_empty() {
        attributes.resource.to_owned()
    } else {
        format!("{}.{}", attributes.resource, attributes.group)
    };
    let object = if attributes.name.is_empty() {
        group_resource
    } else {
        format!("{group_resource} {:?}", attributes.name)
    };
    let mut e = ApiError::new(
        Reason::Forbidden,
        format!(
            "{object} is forbidden: User {username:?} cannot {} resource {resource:?} in API group {:?} {scope}{reason}",
            attributes.verb, attributes.group
        ),
    );
    e.0.name = attributes.name.into();
    e.0.group = attributes.group.into();
    e.0.kind = attributes.resource.into();
    e
}

#[cfg(test)]
mod tests;
