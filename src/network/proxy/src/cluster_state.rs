//! Watches Services, EndpointSlices and the local Node, and tracks which Services have to be
//! programmed again.

use std::sync::Arc;

use jiff::Timestamp;
use kontiki_api::catalogue::known;
use kontiki_api::well_known::ZONE_LABEL;
use kontiki_base::Tasks;
use kontiki_reconcile::SharedInformerFactory;
use kontiki_reconcile::{Informer, InformerEvent, Selection};

use crate::change_tracker::ServiceChangeTracker;
use crate::config::ProxyConfig;
use crate::metrics::ProxyMetrics;
use crate::proxy_health::{ProxyHealth, TO_BE_DELETED_TAINT};
use crate::service_name::ServiceName;
use crate::views::{
    EndpointSliceView, NodeView, PROXY_NAME, PROXY_NAME_LABEL, ServiceView,
    TRIGGER_TIME_ANNOTATION, service_of,
};
use kontiki_config::ProxyMode;

/// The objects that the proxy depends on.
#[derive(Clone)]
pub(crate) struct ClusterState {
    pub(crate) services: Informer<ServiceView>,
    pub(crate) slices: Informer<EndpointSliceView>,
    /// Watches only the local Node.
    pub(crate) nodes: Informer<NodeView>,
    pub(crate) changes: Arc<ServiceChangeTracker>,
}

/// Records a changed Service.
#[derive(Clone)]
struct ChangeRecorder {
    changes: Arc<ServiceChangeTracker>,
    health: ProxyHealth,
    metrics: ProxyMetrics,
}

impl ChangeRecorder {
    /// `triggered_at` is the time of the pod change that caused the Service's change, if it is
    /// known.
    fn record(&self, service: ServiceName, triggered_at: Option<Timestamp>) {
        self.health.record_pending_change();
        self.metrics.set_last_queued_time(Timestamp::now());
        self.changes.add(service, triggered_at);
    }
}

impl ClusterState {
    /// Starts the watches.
    pub(crate) fn watch(
        config: &ProxyConfig,
        informers: &SharedInformerFactory,
        tasks: &Tasks,
        health: &ProxyHealth,
        metrics: &ProxyMetrics,
    ) -> ClusterState {
        let mut served = Selection::default();
        if config.mode == ProxyMode::None {
            // Other proxies leave these Services alone. That of the cluster's DNS is one.
            served.label_selector = format!("{PROXY_NAME_LABEL}={PROXY_NAME}");
        }
        let state = ClusterState {
            services: informers.get(known::services(), served.clone(), tasks.token()),
            slices: informers.endpoint_slices(served, tasks),
            nodes: informers.own_node(&config.node_name, tasks),
            changes: Arc::default(),
        };
        let recorder = ChangeRecorder {
            changes: state.changes.clone(),
            health: health.clone(),
            metrics: metrics.clone(),
        };
        let event_recorder = recorder.clone();
        state.services.add_event_handler(move |e| {
            event_recorder.metrics.service_changes.inc();
            event_recorder.record(ServiceName::of(&e.object().metadata), None);
        });
        let event_recorder = recorder.clone();
        state.slices.add_event_handler(move |e| {
            event_recorder.metrics.endpoint_changes.inc();
            on_slice_event(&event_recorder, e);
        });
        let services = state.services.clone();
        state
            .nodes
            .add_event_handler(move |e| on_node_event(&recorder, &services, e));
        state
    }
}

fn trigger_time(slice: &EndpointSliceView) -> Option<Timestamp> {
    let annotations = &slice.metadata.annotations;
    annotations.get(TRIGGER_TIME_ANNOTATION)?.parse().ok()
}

fn on_slice_event(recorder: &ChangeRecorder, event: &InformerEvent<EndpointSliceView>) {
    let (old, new) = match event {
        InformerEvent::Added(new) => (None, Some(new)),
        InformerEvent::Updated { old, new } => (Some(old), Some(new)),
        InformerEvent::Deleted(old) => (Some(old), None),
    };
    // An unchanged trigger time was already counted in the latency metric.
    let before = old.and_then(|s| trigger_time(s));
    let triggered_at = new.and_then(|s| trigger_time(s));
    let triggered_at = triggered_at.filter(|t| before != Some(*t));
    for slice in old.into_iter().chain(new) {
        if let Some(service) = service_of(slice) {
            recorder.record(service, triggered_at);
        }
    }
}

/// The choice of endpoints depends on the node's zone, and whether the node announces the addresses
/// of LoadBalancer Services to the network depends on its exclusion from load balancers. A change
/// of either, or of the node's addresses, affects all Services.
fn on_node_event(
    recorder: &ChangeRecorder,
    services: &Informer<ServiceView>,
    event: &InformerEvent<NodeView>,
) {
    let node = event.object();
    let is_being_removed = matches!(event, InformerEvent::Deleted(_))
        || node.metadata.is_deleting()
        || node
            .spec
            .taints
            .iter()
            .any(|t| t.key == TO_BE_DELETED_TAINT);
    recorder
        .health
        .set_eligible_for_load_balancers(!is_being_removed);
    let topology = |n: &NodeView| {
        (
            n.metadata.labels.get(ZONE_LABEL).cloned(),
            n.is_excluded_from_load_balancers(),
            n.status.addresses.clone(),
        )
    };
    if event.changes(topology) {
        for service in services.list() {
            recorder.record(ServiceName::of(&service.metadata), None);
        }
    }
}
