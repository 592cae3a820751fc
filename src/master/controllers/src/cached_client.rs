//! [`CachedClient`]: reads the objects of one resource from an informer, and writes them with
//! preconditions, so that a write only applies to the object that a controller has observed.

use std::ops::Deref;

use kontiki_api::{Resource, model};
use kontiki_json::Value;
use kontiki_model::metadata_mut;
use kontiki_reconcile::{
    CallError, Client, DeleteOptions, Informer, NO_SUBRESOURCE, ObjectRef, PatchKind, View,
    if_exists,
};

/// An informer, to which it dereferences, with a client for the same resource. The informer shows
/// creations and patches at once.
#[derive(Clone)]
pub(crate) struct CachedClient<V> {
    pub(crate) informer: Informer<V>,
    pub(crate) resource: &'static Resource,
    pub(crate) client: Client,
}

impl<V> Deref for CachedClient<V> {
    type Target = Informer<V>;

    fn deref(&self) -> &Informer<V> {
        &self.informer
    }
}

impl<V: View> CachedClient<V> {
    /// The reference to an object in events.
    pub(crate) fn object_ref(&self, object: &V) -> ObjectRef {
        ObjectRef::new(self.resource, object.metadata())
    }

    /// Reads an object from the API, which the informer may lag behind.
    pub(crate) async fn fetch(&self, namespace: &str, name: &str) -> Result<Option<V>, CallError> {
        self.client.get_opt(self.resource, namespace, name).await
    }

    /// Creates an object, and returns the stored object.
    pub(crate) async fn create(&self, namespace: &str, object: &Value) -> Result<Value, CallError> {
        let created = self.client.create(self.resource, namespace, object).await?;
        self.cache_write_response(&created);
        Ok(created)
    }

    /// Creates an object, unless it exists and the informer does not show it yet.
    pub(crate) async fn ensure(&self, namespace: &str, object: &Value) -> Result<(), CallError> {
        match self.create(namespace, object).await {
            Err(e) if !e.is_already_exists() => Err(e),
            _ => Ok(()),
        }
    }

    /// [`CachedClient::patch_subresource`] for the object itself.
    pub(crate) async fn patch(&self, observed: &V, patch: Value) -> Result<(), CallError> {
        let written = self.patch_subresource(observed, NO_SUBRESOURCE, patch);
        written.await.map(drop)
    }

    /// [`CachedClient::patch_subresource`] with a merge patch of the field `status`.
    pub(crate) async fn patch_status(&self, observed: &V, status: &Value) -> Result<(), CallError> {
        let patch = model!(Map<Json>, {"status": status});
        let written = self.patch_subresource(observed, "status", patch);
        written.await.map(drop)
    }

    /// Applies a merge patch to an object if it has not changed since it was observed. Returns the
    /// written object, or `None` if it does not exist any more.
    ///
    /// # Errors
    /// The API refuses the write: in most cases with a conflict, because the object has changed.
    pub(crate) async fn patch_subresource(
        &self,
        observed: &V,
        subresource: &'static str,
        mut patch: Value,
    ) -> Result<Option<Value>, CallError> {
        let m = observed.metadata();
        metadata_mut(&mut patch).uid().set(&m.uid);
        metadata_mut(&mut patch)
            .resource_version()
            .set(&m.resource_version);
        let key = (m.namespace.as_str(), m.name.as_str());
        if_exists(self.patch_by_name(key, subresource, &patch).await)
    }

    /// Applies a merge patch that brings its own preconditions, and returns the written object.
    pub(crate) async fn patch_by_name(
        &self,
        key: (&str, &str),
        subresource: &'static str,
        patch: &Value,
    ) -> Result<Value, CallError> {
        let written = self
            .client
            .patch(self.resource, key, subresource, PatchKind::Merge, patch)
            .await?;
        self.cache_write_response(&written);
        Ok(written)
    }

    /// Deletes an object if it still exists with its uid. The resourceVersion is not a
    /// precondition.
    pub(crate) async fn delete_if_same_uid(&self, observed: &V) -> Result<(), CallError> {
        let options = DeleteOptions::for_uid(&observed.metadata().uid);
        self.delete(observed, &options).await.map(drop)
    }

    /// Deletes an object if it still exists, and has not changed since it was observed.
    pub(crate) async fn delete_if_unchanged(&self, observed: &V) -> Result<(), CallError> {
        let m = observed.metadata();
        let options = DeleteOptions::for_uid(&m.uid).with_resource_version(&m.resource_version);
        self.delete(observed, &options).await.map(drop)
    }

    /// Deletes an object. Returns false if it did not exist any more.
    pub(crate) async fn delete(
        &self,
        observed: &V,
        options: &DeleteOptions,
    ) -> Result<bool, CallError> {
        let m = observed.metadata();
        let deleted = self
            .client
            .delete(self.resource, &m.namespace, &m.name, options);
        Ok(if_exists(deleted.await)?.is_some())
    }
}
