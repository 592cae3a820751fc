//! [`WorkerContext`]: the state and the clients that admission, execution and status reporting
//! share.

use std::sync::{Arc, OnceLock};
use std::time::Instant;

use crate::config::threshold::Threshold;
use kontiki_base::{Clock, Metrics, SystemClock, Tasks, error_chain};
use kontiki_host::cgroups::{CgroupError, CgroupLimits, Cgroups};
use kontiki_host::mounts::Mounts;
use kontiki_reconcile::SharedInformerFactory;
use kontiki_reconcile::events::EventRecorder;
use kontiki_reconcile::{Client, ObjectRef, WorkQueue};

use crate::config::KubeletConfig;
use crate::metrics::{KubeletMetrics, SignalLabel};
use crate::node::health::SharedNodeHealth;
use crate::node::machine_info::MachineInfo;
use crate::pod::events;
use crate::pod::state::{ForcedTermination, PodStates, ShutdownStop, StatusReason};
use crate::pod::static_pods::{PodKey, StaticPods};
use crate::pod::view::resources::kubepods_cgroup;
use crate::pod::view::{NodePods, Pod};
use crate::resources::allocation::Allocations;
use crate::resources::dra::DraManager;
use crate::resources::resource_manager::ResourceManager;
use crate::resources::swap::SwapPolicy;
use crate::runtime::cri::Runtime;
use crate::volumes::Volumes;

pub(crate) struct WorkerContext {
    pub(crate) informers: SharedInformerFactory,
    pub(crate) config: KubeletConfig,
    pub(crate) machine: MachineInfo,
    pub(crate) client: Client,
    pub(crate) runtime: Runtime,
    pub(crate) cgroups: Arc<dyn Cgroups>,
    pub(crate) recorder: EventRecorder,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) metrics: KubeletMetrics,
    pub(crate) tasks: Tasks,
    /// Whether the node accepts pods.
    pub(crate) node_health: SharedNodeHealth,
    /// Set once the machine shuts down, so that new pods wait for the next boot.
    pub(crate) stop_of_new_pods: OnceLock<ShutdownStop>,

    pub(crate) pods: NodePods,
    pub(super) pod_states: PodStates,
    /// The UIDs of the pods to sync.
    pub(super) queue: WorkQueue<String>,
    pub(super) static_pods: StaticPods,
    /// The mirror pods to reconcile.
    pub(super) mirror_pod_queue: WorkQueue<PodKey>,

    pub(crate) volumes: Volumes,
    pub(crate) dra: Arc<DraManager>,
    /// Exclusive CPUs, bound memory and the devices of plugins.
    pub(crate) resource_manager: Arc<ResourceManager>,
    /// The resources that the node has granted to each pod, and those that the runtime has applied.
    /// They differ during a resize.
    pub(super) allocations: Allocations,
}

impl WorkerContext {
    pub(crate) fn new(
        config: KubeletConfig,
        informers: &SharedInformerFactory,
        mounts: Arc<dyn Mounts>,
        cgroups: Arc<dyn Cgroups>,
        metrics: &Metrics,
        tasks: &Tasks,
    ) -> WorkerContext {
        let api = informers.api();
        let client = Client::new(api.clone(), "kubelet");
        let clock: Arc<dyn Clock> = Arc::new(SystemClock);
        crate::metrics::register_node_name(metrics, &config.node_name);
        let runtime = Runtime::new(&config.cri_socket).with_metrics(metrics);
        let own_metrics = KubeletMetrics::new(metrics);
        for threshold in &Threshold::all(&config.settings) {
            // The series starts at 0, because `rate` does not see the first value of a series.
            let eviction_signal = threshold.signal.name();
            drop(
                own_metrics
                    .evictions
                    .get_or_create(&SignalLabel { eviction_signal }),
            );
        }
        let (component, node) = ("kubelet", config.node_name.clone());
        let recorder = EventRecorder::start(tasks, client.clone(), component, node, clock.clone());
        let machine = MachineInfo::detect(&config.root_dir);
        WorkerContext {
            informers: informers.clone(),
            volumes: Volumes::new(
                &config,
                mounts,
                runtime.clone(),
                client.clone(),
                recorder.clone(),
                metrics,
            ),
            dra: Arc::new(DraManager::open(&config, client.clone())),
            resource_manager: Arc::new(ResourceManager::open(&config, &machine, tasks)),
            allocations: Allocations::default(),
            pods: NodePods::default(),
            pod_states: PodStates::default(),
            queue: WorkQueue::default(),
            static_pods: StaticPods::default(),
            mirror_pod_queue: WorkQueue::default(),
            node_health: SharedNodeHealth::default(),
            stop_of_new_pods: OnceLock::new(),
            metrics: own_metrics,
            tasks: tasks.clone(),
            config,
            machine,
            client,
            runtime,
            cgroups,
            recorder,
            clock,
        }
    }

    /// Records an Event of type `Warning` about a pod.
    pub(crate) fn record_warning(&self, pod: &Pod, reason: &str, message: impl Into<String>) {
        self.recorder.warning(events::pod_ref(pod), reason, message);
    }

    /// Evicts a pod for a signal.
    pub(crate) fn evict(
        &self,
        pod: &Pod,
        eviction_signal: &'static str,
        message: String,
        termination: ForcedTermination,
    ) {
        tracing::warn!(pod = pod.key(), eviction_signal, "evicting a pod");
        let reason = "Evicted";
        self.record_warning(pod, reason, message.clone());
        let label = SignalLabel { eviction_signal };
        self.metrics.evictions.get_or_create(&label).inc();
        let status_reason = StatusReason::new(reason, message);
        self.terminate(&pod.metadata.uid, status_reason, termination);
    }

    /// Fails a pod and stops its containers.
    pub(crate) fn terminate(
        &self,
        uid: &str,
        reason: StatusReason,
        termination: ForcedTermination,
    ) {
        let Some(state) = self.pod_states.get(uid) else {
            return;
        };
        let mut locked_state = state.lock();
        locked_state.failure.get_or_insert(reason);
        locked_state.forced_termination = Some(termination);
        locked_state.terminating.cancel();
        drop(locked_state);
        self.queue.add(uid.to_owned());
    }

    /// Limits the parent cgroup of all pods to the resources that are not reserved for the system.
    pub(crate) fn enforce_node_allocatable(&self) {
        let limits = self.machine.pods_cgroup_limits(&self.config);
        let group = kubepods_cgroup(self.config.settings.cgroup_prefix());
        if let Err(e) = self.apply_cgroup("create", &group, &limits) {
            let error = error_chain(&e);
            tracing::warn!(
                error,
                "cannot set the limits of the parent cgroup of all pods"
            );
            let node = ObjectRef::node(&self.config.node_name);
            self.recorder
                .warning(node, "FailedNodeAllocatableEnforcement", error);
        }
    }

    /// Sets the limits of a cgroup, and creates it if necessary. `operation` is `create` or
    /// `update` in the metrics.
    pub(super) fn apply_cgroup(
        &self,
        operation: &'static str,
        path: &str,
        limits: &CgroupLimits,
    ) -> Result<(), CgroupError> {
        let started = Instant::now();
        let result = self.cgroups.apply(path, limits);
        self.metrics
            .cgroup_operations
            .observe(operation, started.elapsed());
        result
    }

    pub(crate) fn swap_policy(&self) -> SwapPolicy<'_> {
        SwapPolicy {
            swap_behavior: self.config.settings.swap_behavior,
            single_process_oom_kill: self.config.settings.single_process_oom_kill,
            machine: &self.machine,
            memory_controller: self
                .cgroups
                .memory_controller(&kubepods_cgroup(self.config.settings.cgroup_prefix())),
        }
    }
}
