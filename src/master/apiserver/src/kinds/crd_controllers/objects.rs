//! [`CustomObjectDeleter`]: deletes all custom resources of a CustomResourceDefinition that is
//! being deleted.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use http::Method;
use kontiki_api::{ApiError, UserInfo};
use kontiki_json::Value;
use kontiki_model::metadata;

use crate::dispatch::{ApiRequestBody, Dispatcher, Reply, ResourceRequest};
use crate::engine::request::{RequestQuery, ResourcePath};
use crate::storage::cache::Entry;

/// Deletes the objects of a CustomResourceDefinition through this server's dispatcher.
pub(super) struct CustomObjectDeleter {
    pub(super) dispatcher: Arc<Dispatcher>,
}

impl CustomObjectDeleter {
    /// Deletes all objects of a resource, whose path has no namespace. Returns how many remain, for
    /// example because of finalizers.
    pub(super) async fn delete_all(&self, resource: &ResourcePath) -> Result<usize, ApiError> {
        let all = self.list(resource).await?;
        let is_deleted = |object: &Value| metadata(object).deletion_timestamp().is_set();
        let to_delete = all
            .iter()
            .filter(|entry| !is_deleted(&entry.decode_resident()));
        // Cluster-scoped objects have an empty namespace.
        let namespaces: BTreeSet<&str> = to_delete.map(|entry| &*entry.namespace).collect();
        if namespaces.is_empty() {
            return Ok(all.len());
        }
        for namespace in namespaces {
            let path = ResourcePath {
                has_namespace_segment: !namespace.is_empty(),
                namespace: namespace.to_owned(),
                ..resource.clone()
            };
            self.request(&Method::DELETE, &path).await?;
        }
        Ok(self.list(resource).await?.len())
    }

    async fn list(&self, resource: &ResourcePath) -> Result<Vec<Arc<Entry>>, ApiError> {
        match self.request(&Method::GET, resource).await? {
            Reply::List(_, list) => Ok(list.entries),
            _ => Ok(Vec::new()),
        }
    }

    async fn request(&self, method: &Method, path: &ResourcePath) -> Result<Reply, ApiError> {
        let (user, query) = (UserInfo::api_server(), RequestQuery::default());
        let response = self.dispatcher.dispatch(ResourceRequest {
            user: &user,
            method,
            path,
            query: &query,
            accept: "",
            content_type: "",
            user_agent: crate::engine::SERVER_FIELD_MANAGER,
            body: ApiRequestBody::Full(Bytes::new()),
            // No fencing token: the request does not depend on this master being the leader.
            fence: None,
            audit: None,
        });
        Ok(response.await.result?)
    }
}
