//! [`PodGate`]: keeps a node from learning of pods that the leader may be giving to another.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use kontiki_api::Resource;
use kontiki_api::catalogue::known;
use kontiki_base::CancellationToken;
use kontiki_reconcile::{Api, CallError, ListPage, ListParams, Request, WatchParams, WatchStream};

/// An API whose lists of pods wait until `opened` is cancelled. Informers list before they watch.
pub(crate) struct PodGate {
    pub(crate) api: Arc<dyn Api>,
    pub(crate) opened: CancellationToken,
}

#[async_trait]
impl Api for PodGate {
    async fn call(&self, request: Request) -> Result<Bytes, CallError> {
        self.api.call(request).await
    }

    async fn list(
        &self,
        resource: &'static Resource,
        params: ListParams,
    ) -> Result<ListPage, CallError> {
        if resource == known::pods() {
            self.opened.cancelled().await;
        }
        self.api.list(resource, params).await
    }

    async fn watch(
        &self,
        resource: &'static Resource,
        params: WatchParams,
    ) -> Result<WatchStream, CallError> {
        self.api.watch(resource, params).await
    }

    async fn request_watch_progress(&self) -> Result<u64, CallError> {
        self.api.request_watch_progress().await
    }
}
