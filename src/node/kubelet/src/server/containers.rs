//! Finds the pod or container of a request in the runtime, by labels.

use std::collections::HashMap;

use kontiki_api::{ApiError, Reason};

use super::response::runtime_error;
use crate::runtime::cri::{Runtime, v1 as cri};
use crate::runtime::labels::{
    CONTAINER_NAME_LABEL, POD_NAME_LABEL, POD_NAMESPACE_LABEL, POD_UID_LABEL,
};

/// The pod or container in a request's path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ContainerRef<'a> {
    pub(super) namespace: &'a str,
    pub(super) pod: &'a str,
    /// The pod UID, which is optional in paths.
    pub(super) uid: Option<&'a str>,
    /// The container name; empty if the request is for a pod.
    pub(super) container_name: &'a str,
}

impl ContainerRef<'_> {
    fn labels(&self) -> HashMap<String, String> {
        let mut labels = vec![
            (POD_NAMESPACE_LABEL, self.namespace),
            (POD_NAME_LABEL, self.pod),
        ];
        labels.extend(self.uid.map(|u| (POD_UID_LABEL, u)));
        if !self.container_name.is_empty() {
            labels.push((CONTAINER_NAME_LABEL, self.container_name));
        }
        labels
            .into_iter()
            .map(|(k, v)| (k.to_owned(), v.to_owned()))
            .collect()
    }

    /// Lists the containers of this name, newest first, including containers of an earlier pod with
    /// the same name.
    pub(super) async fn list_containers(
        &self,
        runtime: &Runtime,
    ) -> Result<Vec<cri::Container>, ApiError> {
        let found = runtime.containers_with_labels(self.labels()).await;
        let mut found = found.map_err(|e| runtime_error(&e))?;
        found.sort_by_key(|c| std::cmp::Reverse(c.created_at));
        Ok(found)
    }

    /// The id of the newest container.
    pub(super) async fn newest_container_id(&self, runtime: &Runtime) -> Result<String, ApiError> {
        let newest = self.list_containers(runtime).await?.into_iter().next();
        let missing = || {
            ApiError::new(
                Reason::NotFound,
                format!("container not found ({:?})", self.container_name),
            )
        };
        newest.map(|c| c.id).ok_or_else(missing)
    }

    /// The id of the pod's newest ready sandbox.
    pub(super) async fn ready_sandbox_id(&self, runtime: &Runtime) -> Result<String, ApiError> {
        let items = runtime.sandboxes_with_labels(self.labels()).await;
        let items = items.map_err(|e| runtime_error(&e))?;
        let ready = items
            .into_iter()
            .filter(|s| s.state() == cri::PodSandboxState::SandboxReady);
        let missing = || ApiError::new(Reason::NotFound, format!("pod not found ({:?})", self.pod));
        ready
            .max_by_key(|s| s.created_at)
            .map(|s| s.id)
            .ok_or_else(missing)
    }
}
