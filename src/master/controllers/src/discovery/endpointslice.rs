//! The EndpointSlice controller: writes EndpointSlices with the addresses of the pods of each
//! Service that has a selector.

pub mod plan;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use async_trait::async_trait;
use kontiki_api::catalogue::known;
use kontiki_api::model;
use kontiki_json::Value;
use kontiki_reconcile::{
    Action, CallError, EventRecorder, Informer, InformerEvent, NO_SUBRESOURCE, ObjectRef,
    Reconciler, WorkQueue,
};
use parking_lot::Mutex;

use crate::context::{ControllerContext, ControllerKey, key_of, queue_of_keys};
use crate::controller_utils::{
    DrainingPods, OwnWrites, Owner, ReconcileThrottle, add_node_indexer, pods_on_node,
};
use crate::discovery::endpoint_utils::{
    enqueue_services_of_pods, enqueue_services_selecting, has_managed_endpoints, selects,
    should_pod_be_in_endpoints, watch_draining_pods,
};
use crate::discovery::last_results::LastResults;
use crate::discovery::managed_endpointslices::{ManagedEndpointSlices, services_of};
use crate::discovery::silent_nodes::{FindSilentNodes, SilentNodes};
use crate::views::{NodeView, Pod, Service};
use crate::writes::{is_namespace_terminating, replace_map_patch};

use plan::topology::HintResults;
use plan::{EndpointSliceCommand, MANAGED_BY_VALUE, node_zone, slice_labels};

const WORKERS: usize = 5;
const FIELD_MANAGER: &str = "endpointslice-controller";
/// The index of the Services with topology aware routing. Its only value is the empty string.
const TOPOLOGY_AWARE: &str = "topology-aware";

struct EndpointSliceController {
    services: Informer<Service>,
    pods: Informer<Pod>,
    nodes: Informer<NodeView>,
    slices: ManagedEndpointSlices,
    own_writes: OwnWrites,
    recorder: EventRecorder,
    throttle: ReconcileThrottle<ControllerKey>,
    silent_nodes: SilentNodes,
    draining_pods: DrainingPods,
    computed: LastResults<Computed>,
    /// Counts the changes of nodes' zones.
    zones_version: Arc<AtomicU64>,
    /// For each Service with topology aware routing, whether its address families got zone hints,
    /// as last reported in events.
    hint_results: Mutex<HashMap<ControllerKey, HintResults>>,
}

/// The endpoints of a Service, and what they were computed from.
struct Computed {
    desired: plan::DesiredEndpoints,
    pods: Vec<Arc<Pod>>,
    zones_version: u64,
}

/// Starts the controller.
pub fn start(context: &ControllerContext, find_silent_nodes: Option<FindSilentNodes>) {
    let services = context.informer::<Service>(known::services());
    let pods = context.informer::<Pod>(known::pods());
    let nodes = context.informer::<NodeView>(known::nodes());
    let slices = ManagedEndpointSlices::managed_by(context, MANAGED_BY_VALUE, FIELD_MANAGER);
    let queue = queue_of_keys(&services);
    let own_writes = OwnWrites::new(&queue);
    let writes = own_writes.clone();
    slices.add_event_handler(move |e| services_of(e).for_each(|key| writes.observe(key, e)));
    enqueue_services_of_pods(&queue, &services, &pods);
    // The zone of an endpoint is the zone of its node.
    add_node_indexer(&pods);
    let (q, p, s) = (queue.clone(), pods.clone(), services.clone());
    let zones_version = Arc::new(AtomicU64::new(0));
    let zones = zones_version.clone();
    nodes.add_event_handler(move |e| {
        if e.changes(node_zone) {
            zones.fetch_add(1, Ordering::SeqCst);
            for pod in &pods_on_node(&p, &e.object().metadata.name) {
                enqueue_services_selecting(&q, &s, pod);
            }
        }
    });
    enqueue_topology_aware_services(&queue, &services, &nodes);
    let controller = EndpointSliceController {
        services,
        pods,
        nodes,
        slices,
        own_writes,
        recorder: context.recorder("endpoint-slice-controller"),
        throttle: ReconcileThrottle::default(),
        silent_nodes: SilentNodes::start(context, find_silent_nodes, &queue),
        draining_pods: watch_draining_pods(context, &queue),
        computed: LastResults::default(),
        zones_version,
        hint_results: Mutex::default(),
    };
    context.run(&queue, WORKERS, controller);
}

/// Queues the Services with topology aware routing when the zones' shares of the allocatable CPU
/// may have changed.
fn enqueue_topology_aware_services(
    queue: &WorkQueue<ControllerKey>,
    services: &Informer<Service>,
    nodes: &Informer<NodeView>,
) {
    services.add_indexer(TOPOLOGY_AWARE, |service| {
        Vec::from_iter(plan::topology::is_enabled(service).then(String::new))
    });
    let (queue, services) = (queue.clone(), services.clone());
    nodes.add_event_handler(move |event| {
        if let InformerEvent::Updated { old, new } = event
            && plan::topology::counts_for_zone_share(old)
                == plan::topology::counts_for_zone_share(new)
            && old.status.allocatable.get("cpu") == new.status.allocatable.get("cpu")
            && node_zone(old) == node_zone(new)
        {
            return;
        }
        for service in services.by_index(TOPOLOGY_AWARE, "") {
            queue.add(key_of(&service.metadata));
        }
    });
}

#[async_trait]
impl Reconciler<ControllerKey> for EndpointSliceController {
    fn name(&self) -> &'static str {
        "endpointslice"
    }

    async fn reconcile(&self, key: &ControllerKey) -> Result<Action, CallError> {
        tokio::join!(
            self.services.wait_for_sync(),
            self.pods.wait_for_sync(),
            self.nodes.wait_for_sync(),
            self.slices.wait_for_sync()
        );
        if let Some(delay) = self.throttle.remaining_delay(key) {
            return Ok(Action::RequeueAfter(delay));
        }
        let service = self.services.get(&key.0, &key.1);
        let computed = self.computed.take(key, service.as_ref());
        let Some(service) = service.filter(|s| has_managed_endpoints(s)) else {
            self.hint_results.lock().remove(key);
            // The garbage collector deletes the slices of a deleted Service. If only the selector
            // was removed, the slices stay, and the user maintains them from then on.
            return Ok(Action::AwaitChange);
        };
        let mut pods = self.pods.in_namespace(&key.0);
        self.throttle
            .select(key, &mut pods, |p| selects(&service, p));
        pods.retain(|p| should_pod_be_in_endpoints(p));
        self.draining_pods.mark_withdrawn(&mut pods);
        self.silent_nodes.mark_not_ready(&mut pods);
        let zone_of = |node: &str| self.nodes.get("", node).as_deref().and_then(node_zone);
        let slices = self.slices.for_service(key);
        let zones_version = self.zones_version.load(Ordering::SeqCst);
        let computed = computed.filter(|computed| computed.zones_version == zones_version);
        let (mut desired, before) = computed.map_or_default(|c| (c.desired, c.pods));
        plan::update_endpoints(&mut desired, &service, &before, &pods, &zone_of);
        let hint_results = plan::topology::is_enabled(&service)
            .then(|| plan::topology::add_hints(&mut desired, &self.nodes.list(), &slices));
        let writes = self.own_writes.begin(key);
        for command in plan::plan(&service, &desired, &slices) {
            match self.execute(&service, command).await {
                Ok(written) => writes.record(written.as_ref()),
                Err(e) if is_namespace_terminating(&e) => return Ok(Action::AwaitChange),
                Err(e) => {
                    if !e.is_conflict() {
                        let service_ref = ObjectRef::new(known::services(), &service.metadata);
                        let text = format!(
                            "Error updating Endpoint Slices for Service {}: {e}",
                            service.metadata.key()
                        );
                        self.recorder
                            .warning(service_ref, "FailedToUpdateEndpointSlices", text);
                    }
                    return Err(e);
                }
            }
        }
        // Zone hints depend on all endpoints.
        if hint_results.is_none() {
            let count = pods.len();
            let computed = Computed {
                desired,
                pods,
                zones_version,
            };
            self.computed.keep(key, service.clone(), count, computed);
        }
        self.report_hints(key, &service, hint_results);
        Ok(Action::AwaitChange)
    }
}

impl EndpointSliceController {
    /// Records an event for each address family whose result has changed. `results` is `None`
    /// without topology aware routing.
    fn report_hints(&self, key: &ControllerKey, service: &Service, results: Option<HintResults>) {
        let service_ref = || ObjectRef::new(known::services(), &service.metadata);
        let report_disabled = |why: &str, family: &str| {
            let text = format!("{why}, addressType: {family}");
            self.recorder
                .warning(service_ref(), "TopologyAwareHintsDisabled", text);
        };
        let previous = self.hint_results.lock().remove(key).unwrap_or_default();
        let Some(results) = results else {
            for (family, _) in previous.iter().filter(|(_, result)| result.is_ok()) {
                report_disabled("Topology Aware Hints has been disabled", family);
            }
            return;
        };
        for (family, result) in &results {
            match result {
                _ if previous.get(family) == Some(result) => {}
                Ok(()) => {
                    let text =
                        format!("Topology Aware Hints has been enabled, addressType: {family}");
                    self.recorder
                        .normal(service_ref(), "TopologyAwareHintsEnabled", text);
                }
                Err(why) => report_disabled(why, family),
            }
        }
        self.hint_results.lock().insert(key.clone(), results);
    }

    /// Returns the slice that it has written.
    async fn execute(
        &self,
        service: &Service,
        command: EndpointSliceCommand,
    ) -> Result<Option<Value>, CallError> {
        match command {
            EndpointSliceCommand::Create {
                address_type,
                ports,
                endpoints,
            } => {
                let (r, m) = (known::endpointslices(), &service.metadata);
                let owner = Owner::new(known::services(), m);
                let slice = model!(discovery_v1::EndpointSlice, {
                    "apiVersion": r.api_version(), "kind": r.kind,
                    "metadata": {
                        "generateName": format!("{}-", m.name), "namespace": m.namespace,
                        "labels": slice_labels(service),
                        "ownerReferences": [owner.controller_ref()],
                    },
                    "addressType": address_type, "ports": ports, "endpoints": endpoints,
                });
                self.slices.create(&m.namespace, &slice).await.map(Some)
            }
            EndpointSliceCommand::Update { slice, endpoints } => {
                let old_labels = slice.metadata.labels.keys();
                let labels = replace_map_patch(old_labels, model!(Map<str>, slice_labels(service)));
                let patch = model!(discovery_v1::EndpointSlice, {
                    "metadata": {"labels": labels},
                    "endpoints": endpoints,
                });
                self.slices
                    .patch_subresource(&slice, NO_SUBRESOURCE, patch)
                    .await
            }
            EndpointSliceCommand::Delete(slice) => {
                self.slices.delete_if_same_uid(&slice).await.map(|()| None)
            }
        }
    }
}
