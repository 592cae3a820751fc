//! Updates the RBAC authorizer's in-memory index when roles and bindings change in the watch cache.

use std::sync::Arc;

use kontiki_auth::authorizer::rbac::{PolicyResource, RbacAuthorizer};
use kontiki_storage::keys;

use crate::storage::cache::{CacheFollower, Entry};

struct RbacFollower {
    rbac: Arc<RbacAuthorizer>,
    resource: PolicyResource,
}

/// Returns the callback with which the resource's watch cache updates the index, or `None` if it is
/// not an RBAC resource.
pub(crate) fn follower(
    rbac: &Arc<RbacAuthorizer>,
    group: &str,
    plural: &str,
) -> Option<Box<dyn CacheFollower>> {
    Some(Box::new(RbacFollower {
        rbac: rbac.clone(),
        resource: PolicyResource::parse(group, plural)?,
    }))
}

impl CacheFollower for RbacFollower {
    fn on_reload(&self, entries: &mut dyn Iterator<Item = &Entry>) {
        self.rbac
            .replace(self.resource, &mut entries.map(Entry::decode));
    }

    fn on_change(&self, object_key: &str, new: Option<&Entry>) {
        if let Some(entry) = new {
            self.rbac.insert(self.resource, &entry.decode());
        } else {
            let (namespace, name) = keys::split_namespaced_name(object_key);
            self.rbac.remove(self.resource, namespace, name);
        }
    }
}
