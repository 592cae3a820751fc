//! The views, labels and annotations that the service proxy reads.

pub use kontiki_reconcile::views::*;

use crate::service_name::ServiceName;

/// Only the proxy that this label names serves the Service.
pub const PROXY_NAME_LABEL: &str = "service.kubernetes.io/service-proxy-name";
/// The name of this proxy in [`PROXY_NAME_LABEL`].
pub const PROXY_NAME: &str = "kontiki";
/// The annotation of a slice with the time of the pod change that caused its last update.
pub const TRIGGER_TIME_ANNOTATION: &str = "endpoints.kubernetes.io/last-change-trigger-time";

/// The Service of a slice, if it has one.
pub(crate) fn service_of(slice: &EndpointSliceView) -> Option<ServiceName> {
    Some(ServiceName {
        namespace: slice.metadata.namespace.clone(),
        name: slice.service()?.to_owned(),
    })
}
