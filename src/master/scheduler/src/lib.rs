//! The scheduler: assigns pods to nodes.
//!
//! Entry point: [`Scheduler::start`]. A pod without a node waits in the [`scheduling_queue`].
//! [`schedule_pod`](select_node::schedule_pod) runs the [`plugins`] on the nodes of the [`cache`].
//! The pod is then assumed to be on its node, and bound through the API.
//!
//! Invariants: selecting a node is a pure function of plain data. The requests of a node's pods
//! never exceed its allocatable resources, in whatever order bindings and watch events arrive. This
//! crate depends on no transport.

#![cfg_attr(not(test), deny(clippy::disallowed_macros))]

pub mod cache;
pub mod cache_update;
pub mod cluster_event;
pub mod configuration;
pub mod devices;
mod metrics;
pub mod node;
pub mod plugins;
pub mod preemption;
mod schedule_one;
pub mod scheduling_queue;
pub mod select_node;
pub mod size;
// The cache of PersistentVolumeClaims, PersistentVolumes, StorageClasses and CSI objects.
pub mod storage;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use kontiki_api::catalogue::by_name;
use kontiki_base::{CancellationToken, Clock, Metrics, SystemClock, Tasks};
use kontiki_reconcile::devices::{DeviceClass, DeviceTaintRule, ResourceClaim, ResourceSlice};
pub use kontiki_reconcile::pod::{self, constraints, extended_request, resources, volumes};
use kontiki_reconcile::volumes::{PersistentVolume, PersistentVolumeClaim, StorageClass};
use kontiki_reconcile::{
    Api, Client, EventRecorder, Informer, Selection, SharedInformerFactory, View, views,
};
pub use plugins::Profile;

/// The value of `spec.schedulerName` that the API server sets by default.
pub const SCHEDULER_NAME_DEFAULT: &str = "default-scheduler";

/// The configuration of the scheduler.
#[derive(Clone)]
pub struct SchedulerConfig {
    /// The profiles, selected by `spec.schedulerName`. Pods with another scheduler name are
    /// ignored.
    pub profiles: Vec<Profile>,
    /// The source of the current time.
    pub clock: Arc<dyn Clock>,
}

impl Default for SchedulerConfig {
    fn default() -> Self {
        SchedulerConfig {
            profiles: vec![Profile::default()],
            clock: Arc::new(SystemClock),
        }
    }
}

impl std::fmt::Debug for SchedulerConfig {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SchedulerConfig")
            .field("profiles", &self.profiles)
            .finish_non_exhaustive()
    }
}

/// The informers of the scheduler.
#[derive(Clone)]
struct SchedulerInformers {
    pods: Informer<pod::Pod>,
    nodes: Informer<views::NodeView>,
    namespaces: Informer<views::NamespaceView>,
    services: Informer<cache::Service>,
    disruption_budgets: Informer<views::PodDisruptionBudget>,
    storage: StorageInformers,
    resource_claims: Informer<ResourceClaim>,
    device_classes: Informer<DeviceClass>,
    resource_slices: Informer<ResourceSlice>,
    device_taint_rules: Informer<DeviceTaintRule>,
}

/// The informers for the storage objects that pods with claims depend on.
#[derive(Clone)]
struct StorageInformers {
    claims: Informer<PersistentVolumeClaim>,
    volumes: Informer<PersistentVolume>,
    classes: Informer<StorageClass>,
    csi_nodes: Informer<storage::CsiNode>,
    csi_drivers: Informer<storage::CsiDriver>,
    csi_capacities: Informer<storage::CsiStorageCapacity>,
    attachments: Informer<storage::VolumeAttachment>,
}

impl SchedulerInformers {
    fn new(
        informers: &SharedInformerFactory,
        handlers_until: &CancellationToken,
    ) -> SchedulerInformers {
        fn get<V: View>(
            (informers, handlers_until): (&SharedInformerFactory, &CancellationToken),
            (group, plural): (&str, &str),
        ) -> Informer<V> {
            let resource = by_name(group, "v1", plural).expect("the resource is in the catalogue");
            informers.get(resource, Selection::default(), handlers_until)
        }
        let source = (informers, handlers_until);
        SchedulerInformers {
            pods: get(source, ("", "pods")),
            nodes: get(source, ("", "nodes")),
            namespaces: get(source, ("", "namespaces")),
            services: get(source, ("", "services")),
            disruption_budgets: get(source, ("policy", "poddisruptionbudgets")),
            resource_claims: get(source, ("resource.k8s.io", "resourceclaims")),
            device_classes: get(source, ("resource.k8s.io", "deviceclasses")),
            resource_slices: get(source, ("resource.k8s.io", "resourceslices")),
            device_taint_rules: get(source, ("resource.k8s.io", "devicetaintrules")),
            storage: StorageInformers {
                claims: get(source, ("", "persistentvolumeclaims")),
                volumes: get(source, ("", "persistentvolumes")),
                classes: get(source, ("storage.k8s.io", "storageclasses")),
                csi_nodes: get(source, ("storage.k8s.io", "csinodes")),
                csi_drivers: get(source, ("storage.k8s.io", "csidrivers")),
                csi_capacities: get(source, ("storage.k8s.io", "csistoragecapacities")),
                attachments: get(source, ("storage.k8s.io", "volumeattachments")),
            },
        }
    }

    async fn wait_for_sync(&self) {
        let storage = &self.storage;
        tokio::join!(
            self.pods.wait_for_sync(),
            self.nodes.wait_for_sync(),
            self.namespaces.wait_for_sync(),
            self.services.wait_for_sync(),
            self.disruption_budgets.wait_for_sync(),
            self.resource_claims.wait_for_sync(),
            self.device_classes.wait_for_sync(),
            self.resource_slices.wait_for_sync(),
            self.device_taint_rules.wait_for_sync(),
            storage.claims.wait_for_sync(),
            storage.volumes.wait_for_sync(),
            storage.classes.wait_for_sync(),
            storage.csi_nodes.wait_for_sync(),
            storage.csi_drivers.wait_for_sync(),
            storage.csi_capacities.wait_for_sync(),
            storage.attachments.wait_for_sync(),
        );
    }
}

/// The entry point of the scheduler, which stops with its task group.
#[derive(Debug)]
pub struct Scheduler;

impl Scheduler {
    /// Starts the informers, so that they have all objects when the scheduler starts.
    pub fn start_informers(informers: &SharedInformerFactory) {
        SchedulerInformers::new(informers, &CancellationToken::new());
    }

    /// Starts scheduling as soon as the informers have synced. When the group has ended, the
    /// scheduler can be started again with the same informers.
    pub fn start(
        config: SchedulerConfig,
        informers: &SharedInformerFactory,
        api: &Arc<dyn Api>,
        metrics: &Metrics,
        tasks: &Tasks,
    ) -> Scheduler {
        let client = Client::new(api.clone(), "kube-scheduler");
        let clock = config.clock.clone();
        // The empty string is `source.host` of the Events, which the scheduler does not set.
        let recorder = EventRecorder::start(
            tasks,
            client.clone(),
            SCHEDULER_NAME_DEFAULT,
            "",
            clock.clone(),
        );
        let metrics = metrics::SchedulerMetrics::register(metrics);
        let informers = SchedulerInformers::new(informers, tasks.token());
        let scheduling_loop = schedule_one::SchedulingLoop::new(
            config.profiles,
            &informers,
            client,
            recorder,
            metrics,
            clock,
        );
        scheduling_loop.add_event_handlers(&informers);
        let (group, token) = (tasks.clone(), tasks.token().clone());
        tasks.spawn_restarting("scheduler", move || {
            let (scheduling_loop, informers) = (scheduling_loop.clone(), informers.clone());
            let (group, token) = (group.clone(), token.clone());
            async move {
                tokio::select! {
                    () = token.cancelled() => return,
                    () = informers.wait_for_sync() => {}
                }
                scheduling_loop.run(group, token).await;
            }
        });
        Scheduler
    }
}
