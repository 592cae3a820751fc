//! [`KindVersions`]: the trait with which admission converts objects between API versions. Webhooks
//! and policies receive objects in the version that their rules name.

use std::borrow::Cow;

use async_trait::async_trait;
use kontiki_api::{ApiError, Resource};
use kontiki_json::Value;
use kontiki_schema::Strictness;

/// Converts objects between their storage version and the versions in which they are served.
#[async_trait]
pub(crate) trait KindVersions: Send + Sync {
    /// Returns the other resources (versions or groups) under which the same objects are served.
    fn equivalent_resources(&self, resource: &Resource) -> Vec<&'static Resource>;

    /// The served resource of a kind.
    fn resource_for_kind(&self, api_version: &str, kind: &str) -> Option<&'static Resource>;

    /// Converts a stored object to the version of this resource. Custom resources that need a
    /// conversion webhook are returned unchanged.
    fn to_served<'a>(&self, stored: &'a Value, resource: &Resource) -> Cow<'a, Value>;

    /// Converts a custom resource to the version of this resource by webhook; `None` if it already
    /// has that version.
    ///
    /// # Errors
    /// The webhook has failed.
    async fn convert_by_webhook(
        &self,
        _object: &Value,
        _resource: &Resource,
    ) -> Result<Option<Value>, ApiError> {
        Ok(None)
    }

    /// Converts an object of this resource to its stored form: checked against the schema, pruned
    /// and defaulted. `strictness` says how unknown fields are reported (`fieldValidation`).
    ///
    /// # Errors
    /// The object does not match the schema of the kind.
    fn to_stored(
        &self,
        served: Value,
        resource: &Resource,
        strictness: Strictness,
    ) -> Result<Value, String>;

    /// Merges an apply configuration into an object of this kind, which belongs to this resource or
    /// to one of its subresources.
    ///
    /// # Errors
    /// The configuration cannot be merged.
    fn merge_configuration(
        &self,
        object: &Value,
        configuration: &Value,
        resource: &Resource,
        kind: (&str, &str, &str),
    ) -> Result<Value, String>;

    /// Checks and defaults the body of a subresource that has its own kind, given as group, version
    /// and kind.
    ///
    /// # Errors
    /// The body does not match the schema of this kind.
    fn check_subresource_body(
        &self,
        body: Value,
        kind: (&str, &str, &str),
    ) -> Result<Value, String>;
}

impl dyn KindVersions + '_ {
    /// Converts an object that a webhook or a policy has mutated to its stored form.
    ///
    /// # Errors
    /// The object does not match the schema of the kind.
    pub(in crate::admission) fn mutated_to_stored(
        &self,
        original: &Value,
        mut changed: Value,
        resource: &Resource,
        subresource: &str,
        strictness: Strictness,
    ) -> Result<Value, String> {
        kontiki_schema::managed::restore_if_malformed(original, &mut changed);
        if subresource_has_own_kind(resource, subresource) {
            self.check_subresource_body(changed, request_gvk(resource, subresource))
        } else {
            self.to_stored(changed, resource, strictness)
        }
    }
}

/// Group, version and kind of the object in a request; subresources can have a kind of their own.
pub(in crate::admission) fn request_gvk<'a>(
    resource: &'a Resource,
    subresource: &str,
) -> (&'a str, &'a str, &'a str) {
    match resource.subresource(subresource) {
        Some(s) if s.kind != resource.kind => match s.version {
            "" => (resource.group, resource.version, s.kind),
            version => (s.group, version, s.kind),
        },
        _ => (resource.group, resource.version, resource.kind),
    }
}

/// Whether the objects in a request are not those of the resource, such as the `Eviction` of a pod.
pub(super) fn subresource_has_own_kind(resource: &Resource, subresource: &str) -> bool {
    request_gvk(resource, subresource).2 != resource.kind
}
