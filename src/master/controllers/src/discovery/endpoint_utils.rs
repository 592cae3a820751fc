//! Shared code of the Endpoints and EndpointSlice controllers (upstream's
//! `pkg/controller/util/endpoint`).

use kontiki_api::core_v1::ServiceType;
use kontiki_reconcile::{Informer, InformerEvent, WorkQueue};

use crate::context::{ControllerKey, key_of};
use crate::views::{Pod, Service};

/// Enqueues the Services that select a pod when a change of the pod affects its endpoint.
pub(crate) fn enqueue_services_of_pods(
    queue: &WorkQueue<ControllerKey>,
    services: &Informer<Service>,
    pods: &Informer<Pod>,
) {
    let (q, s) = (queue.clone(), services.clone());
    pods.add_change_handler(move |e| {
        if let InformerEvent::Updated { old, new } = e {
            if !endpoint_differs(old, new) {
                return;
            }
            enqueue_services_selecting(&q, &s, old);
        }
        enqueue_services_selecting(&q, &s, e.object());
    });
}

/// Adds the Services that select a pod to the queue.
pub(crate) fn enqueue_services_selecting(
    queue: &WorkQueue<ControllerKey>,
    services: &Informer<Service>,
    pod: &Pod,
) {
    for service in services.in_namespace(&pod.metadata.namespace) {
        if selects(&service, pod) {
            queue.add(key_of(&service.metadata));
        }
    }
}

fn endpoint_differs(old: &Pod, new: &Pod) -> bool {
    should_pod_be_in_endpoints(old) != should_pod_be_in_endpoints(new)
        || old.ready != new.ready
        || old.ips != new.ips
        || old.node_name != new.node_name
        || old.metadata.is_deleting() != new.metadata.is_deleting()
        || old.metadata.labels != new.metadata.labels
}

/// Whether a Service has a selector, and it matches the pod.
pub(crate) fn selects(service: &Service, pod: &Pod) -> bool {
    let (selector, labels) = (&service.spec.selector, &pod.metadata.labels);
    !selector.is_empty() && selector.iter().all(|(k, v)| labels.get(k) == Some(v))
}

/// Whether the controllers write endpoints for a Service: it has a selector, is not an
/// `ExternalName` and is not being deleted.
pub(crate) fn has_managed_endpoints(service: &Service) -> bool {
    !service.spec.selector.is_empty()
        && service.spec.kind != ServiceType::ExternalName
        && !service.metadata.is_deleting()
}

/// Whether a pod is an endpoint of the Services that select it (upstream's
/// `ShouldPodBeInEndpoints`).
pub(crate) fn should_pod_be_in_endpoints(pod: &Pod) -> bool {
    !pod.is_terminated() && !pod.ips.is_empty()
}
