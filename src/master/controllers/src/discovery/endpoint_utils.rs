//! Shared code of the Endpoints and EndpointSlice controllers (upstream's
//! `pkg/controller/util/endpoint`).

use kontiki_api::catalogue::known;
use kontiki_api::core_v1::ServiceType;
use kontiki_reconcile::{Informer, InformerEvent, WorkQueue};

use crate::context::{ControllerContext, ControllerKey, key_of};
use crate::controller_utils::{DrainingPods, add_selector_indexer, possibly_selecting};
use crate::views::{Pod, Service};

/// Enqueues the Services that select a pod when a change of the pod affects its endpoint.
pub(crate) fn enqueue_services_of_pods(
    queue: &WorkQueue<ControllerKey>,
    services: &Informer<Service>,
    pods: &Informer<Pod>,
) {
    add_selector_indexer(services, |s| {
        Some(&s.spec.selector).filter(|l| !l.is_empty())
    });
    let (q, s) = (queue.clone(), services.clone());
    pods.add_change_handler(move |e| {
        let InformerEvent::Updated { old, new } = e else {
            return enqueue_services_selecting(&q, &s, e.object());
        };
        let differs = endpoint_differs(old, new);
        if !differs && old.metadata.labels == new.metadata.labels {
            return;
        }
        for service in [old, new]
            .into_iter()
            .flat_map(|p| possibly_selecting(&s, &p.metadata))
        {
            let (before, now) = (selects(&service, old), selects(&service, new));
            if before != now || (now && differs) {
                q.add(key_of(&service.metadata));
            }
        }
    });
}

/// Adds the Services that select a pod to the queue. [`enqueue_services_of_pods`] has added the
/// index for this.
pub(crate) fn enqueue_services_selecting(
    queue: &WorkQueue<ControllerKey>,
    services: &Informer<Service>,
    pod: &Pod,
) {
    for service in possibly_selecting(services, &pod.metadata) {
        if selects(&service, pod) {
            queue.add(key_of(&service.metadata));
        }
    }
}

/// Enqueues the Services of a pod when a drain withdraws it, or is cancelled.
pub(crate) fn watch_draining_pods(
    context: &ControllerContext,
    queue: &WorkQueue<ControllerKey>,
) -> DrainingPods {
    let services = context.informer::<Service>(known::services());
    let queue = queue.clone();
    DrainingPods::watch(context, move |pod| {
        enqueue_services_selecting(&queue, &services, pod);
    })
}

fn endpoint_differs(old: &Pod, new: &Pod) -> bool {
    should_pod_be_in_endpoints(old) != should_pod_be_in_endpoints(new)
        || old.ready != new.ready
        || old.ips != new.ips
        || old.node_name != new.node_name
        || old.metadata.is_deleting() != new.metadata.is_deleting()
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
