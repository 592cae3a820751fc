//! The names of resources and objects.

use std::fmt;

use kontiki_storage::keys;

/// A resource in any version. `Display` gives `pods` or `deployments.apps`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ResourceName {
    /// Empty for the core group.
    pub group: String,
    /// The name in paths.
    pub plural: String,
}

impl ResourceName {
    /// The resource of this group and plural name.
    pub fn new(group: &str, plural: &str) -> ResourceName {
        ResourceName {
            group: group.to_owned(),
            plural: plural.to_owned(),
        }
    }

    /// Whether it has this group and plural name.
    pub fn is(&self, group: &str, plural: &str) -> bool {
        self.group == group && self.plural == plural
    }

    pub(crate) fn definitions() -> ResourceName {
        ResourceName::new("apiextensions.k8s.io", "customresourcedefinitions")
    }
}

impl fmt::Display for ResourceName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.group.as_str() {
            "" => f.write_str(&self.plural),
            group => write!(f, "{}.{group}", self.plural),
        }
    }
}

/// An object. `Display` gives `pods default/web-0`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectName {
    /// Its resource.
    pub resource: ResourceName,
    /// Empty for a cluster-scoped object.
    pub namespace: String,
    /// Its name.
    pub name: String,
}

impl fmt::Display for ObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = keys::namespaced_name(&self.namespace, &self.name);
        write!(f, "{} {name}", self.resource)
    }
}
