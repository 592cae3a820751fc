//! [`ManagedEndpointSlices`]: reads and writes the EndpointSlices of one controller.

use std::sync::Arc;

use kontiki_api::catalogue::known;
use kontiki_api::well_known::SERVICE_NAME_LABEL;
use kontiki_json::Value;
use kontiki_reconcile::{CallError, InformerEvent, NO_SUBRESOURCE, Selection};

use crate::cached_client::CachedClient;
use crate::context::{ControllerContext, ControllerKey};
use crate::views::EndpointSlice;

/// The label that names the controller of a slice.
pub(crate) const MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
/// The index of slices by Service.
const BY_SERVICE: &str = "service";

/// The EndpointSlices with one value of the `managed-by` label.
pub(crate) type ManagedEndpointSlices = CachedClient<EndpointSlice>;

impl ManagedEndpointSlices {
    /// The slices of the controller with this `managed-by` label.
    pub(crate) fn managed_by(
        context: &ControllerContext,
        managed_by: &str,
        field_manager: &'static str,
    ) -> ManagedEndpointSlices {
        Self::selected(context, format!("{MANAGED_BY}={managed_by}"), field_manager)
    }

    /// The slices of all other controllers, and those of users.
    pub(crate) fn not_managed_by(
        context: &ControllerContext,
        managed_by: &str,
        field_manager: &'static str,
    ) -> ManagedEndpointSlices {
        Self::selected(
            context,
            format!("{MANAGED_BY}!={managed_by}"),
            field_manager,
        )
    }

    fn selected(
        context: &ControllerContext,
        label_selector: String,
        field_manager: &'static str,
    ) -> ManagedEndpointSlices {
        let selection = Selection {
            label_selector,
            ..Selection::default()
        };
        let slices: ManagedEndpointSlices =
            context.filtered_cached_client(known::endpointslices(), selection, field_manager);
        slices.add_indexer(BY_SERVICE, |s| {
            let key = service_of(s).map(|key| index_value(&key));
            key.into_iter().collect()
        });
        slices
    }

    /// Calls `handler` with the Service of each slice that changes.
    pub(crate) fn add_slice_change_handler(
        &self,
        handler: impl Fn(ControllerKey) + Send + Sync + 'static,
    ) {
        self.add_event_handler(move |e| services_of(e).for_each(&handler));
    }

    /// The slices of a Service.
    pub(crate) fn for_service(&self, key: &ControllerKey) -> Vec<Arc<EndpointSlice>> {
        self.by_index(BY_SERVICE, &index_value(key))
    }

    /// Replaces a slice. A resourceVersion in `new` is a precondition.
    pub(crate) async fn update(&self, old: &EndpointSlice, new: &Value) -> Result<(), CallError> {
        let (r, m) = (known::endpointslices(), &old.metadata);
        let slice_key = (m.namespace.as_str(), m.name.as_str());
        let updated = self
            .client
            .update(r, slice_key, NO_SUBRESOURCE, new)
            .await?;
        self.cache_write_response(&updated);
        Ok(())
    }
}

/// The Service of a changed slice, and the one that the change has taken it from.
pub(super) fn services_of(
    event: &InformerEvent<EndpointSlice>,
) -> impl Iterator<Item = ControllerKey> + use<> {
    let now = service_of(event.object());
    let before = match event {
        InformerEvent::Updated { old, .. } => service_of(old),
        _ => None,
    };
    let before = before.filter(|before| Some(before) != now.as_ref());
    now.into_iter().chain(before)
}

fn service_of(slice: &EndpointSlice) -> Option<ControllerKey> {
    let name = slice.metadata.labels.get(SERVICE_NAME_LABEL)?;
    Some((slice.metadata.namespace.clone(), name.clone()))
}

fn index_value((namespace, name): &ControllerKey) -> String {
    format!("{namespace}/{name}")
}
