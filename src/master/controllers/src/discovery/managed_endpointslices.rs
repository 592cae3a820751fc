//! [`ManagedEndpointSlices`]: reads and writes the EndpointSlices of one controller.

use std::sync::Arc;

use kontiki_api::catalogue::known;
use kontiki_api::well_known::SERVICE_NAME_LABEL;
use kontiki_json::Value;
use kontiki_reconcile::{CallError, Client, Informer, NO_SUBRESOURCE, Selection};

use crate::context::{ControllerContext, ControllerKey};
use crate::views::EndpointSlice;
use crate::writes::{delete_if_same_uid, patch_if_unchanged};

/// The label that names the controller of a slice.
pub(crate) const MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
/// The index of slices by Service.
const BY_SERVICE: &str = "service";

/// The EndpointSlices with one value of the `managed-by` label.
pub(crate) struct ManagedEndpointSlices {
    informer: Informer<EndpointSlice>,
    client: Client,
}

impl ManagedEndpointSlices {
    /// The slices of the controller with this `managed-by` label.
    pub(crate) fn new(
        context: &ControllerContext,
        managed_by: &str,
        client: &Client,
    ) -> ManagedEndpointSlices {
        let selection = Selection {
            label_selector: format!("{MANAGED_BY}={managed_by}"),
            ..Selection::default()
        };
        let informer: Informer<EndpointSlice> =
            context.filtered_informer(known::endpointslices(), selection);
        informer.add_indexer(BY_SERVICE, |s| {
            let key = service_of(s).map(|key| index_value(&key));
            key.into_iter().collect()
        });
        ManagedEndpointSlices {
            informer,
            client: client.clone(),
        }
    }

    /// Calls `handler` with the Service of each slice that changes.
    pub(crate) fn add_slice_change_handler(
        &self,
        handler: impl Fn(ControllerKey) + Send + Sync + 'static,
    ) {
        self.informer.add_event_handler(move |e| {
            if let Some(key) = service_of(e.object()) {
                handler(key);
            }
        });
    }

    /// Waits for the first list of slices.
    pub(crate) async fn wait_for_sync(&self) {
        self.informer.wait_for_sync().await;
    }

    /// The slices of a Service.
    pub(crate) fn for_service(&self, key: &ControllerKey) -> Vec<Arc<EndpointSlice>> {
        self.informer.by_index(BY_SERVICE, &index_value(key))
    }

    pub(crate) async fn create(&self, namespace: &str, slice: &Value) -> Result<(), CallError> {
        let r = known::endpointslices();
        let created = self.client.create(r, namespace, slice).await?;
        self.informer.cache_write_response(&created);
        Ok(())
    }

    /// Replaces a slice. A resourceVersion in `new` is a precondition.
    pub(crate) async fn update(&self, old: &EndpointSlice, new: &Value) -> Result<(), CallError> {
        let (r, m) = (known::endpointslices(), &old.metadata);
        let slice_key = (m.namespace.as_str(), m.name.as_str());
        let updated = self
            .client
            .update(r, slice_key, NO_SUBRESOURCE, new)
            .await?;
        self.informer.cache_write_response(&updated);
        Ok(())
    }

    /// Applies a merge patch to a slice, if the slice has not changed since it was observed.
    pub(crate) async fn patch(&self, slice: &EndpointSlice, patch: Value) -> Result<(), CallError> {
        let r = known::endpointslices();
        patch_if_unchanged(
            &self.client,
            &self.informer,
            r,
            slice,
            NO_SUBRESOURCE,
            patch,
        )
        .await
        .map(drop)
    }

    pub(crate) async fn delete(&self, slice: &EndpointSlice) -> Result<(), CallError> {
        delete_if_same_uid(&self.client, known::endpointslices(), &slice.metadata).await
    }
}

fn service_of(slice: &EndpointSlice) -> Option<ControllerKey> {
    let name = slice.metadata.labels.get(SERVICE_NAME_LABEL)?;
    Some((slice.metadata.namespace.clone(), name.clone()))
}

fn index_value((namespace, name): &ControllerKey) -> String {
    format!("{namespace}/{name}")
}
