//! The resources that the node has allocated to pods (also "admitted" or "granted"), and those that
//! the runtime has applied.
//!
//! A change of a pod's resources takes effect when the node has capacity for it
//! ([`Allocations::resize`]); until then the pod keeps its allocation. The allocated and the
//! applied resources survive a restart of the kubelet in a file next to the pod's volumes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::path::Path;
use std::sync::Arc;

use kontiki_api::Quantity;
use kontiki_api::core_v1::ResourceResizeRestartPolicy;
use kontiki_base::{files, run_cpu_bound};
use kontiki_host::cgroups::CgroupLimits;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::pod::view::resources::{Qos, RESIZABLE_RESOURCES, higher_of_each_limit, pod_limits};
use crate::pod::view::{Container, Pod, ResourceRequirements};
use crate::runtime::runtime_status::{ContainerState, PodRuntimeStatus};

/// The name of the checkpoint file in a pod's directory.
const FILE: &str = "resources.json";
/// The format version of the checkpoint file.
const VERSION: u32 = 1;

/// The resources of a pod.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PodResources {
    /// The resources of each container, by container name.
    pub containers: BTreeMap<String, ResourceRequirements>,
    /// The pod-level resources.
    pub pod: Option<ResourceRequirements>,
    /// The pod-level resources from which a container has its limits, by container name. They
    /// differ from `pod` while a resize has reached only some containers. Missing means `pod`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    inherited: BTreeMap<String, ResourceRequirements>,
}

impl PodResources {
    /// The resources in a pod's spec.
    pub fn of(pod: &Pod) -> PodResources {
        let containers = pod.all_containers();
        PodResources {
            containers: containers
                .map(|c| (c.name.clone(), c.resources.clone()))
                .collect(),
            pod: pod.spec.resources.clone(),
            inherited: BTreeMap::new(),
        }
    }

    /// The pod-level resources from which a container has its limits.
    fn inherited_by(&self, container: &Container) -> Option<&ResourceRequirements> {
        self.inherited.get(&container.name).or(self.pod.as_ref())
    }

    /// Returns the pod with these resources in its spec.
    pub(crate) fn applied_to(&self, pod: &Arc<Pod>) -> Arc<Pod> {
        if *self == PodResources::of(pod) {
            return pod.clone();
        }
        let mut pod = Pod::clone(pod);
        pod.spec.resources.clone_from(&self.pod);
        let lists = [&mut pod.spec.init_containers, &mut pod.spec.containers];
        for c in lists.into_iter().flatten() {
            if let Some(r) = self.containers.get(&c.name) {
                c.resources.clone_from(r);
            }
        }
        Arc::new(pod)
    }

    /// Compares quantities, not their notation.
    fn equals(&self, other: &PodResources) -> bool {
        let mut containers = self.containers.iter();
        is_same(self.pod.as_ref(), other.pod.as_ref())
            && containers.all(|(name, r)| is_same(Some(r), other.containers.get(name)))
    }
}

/// Whether the resizable resources are equal, whatever their notation.
fn is_same(a: Option<&ResourceRequirements>, b: Option<&ResourceRequirements>) -> bool {
    let none = ResourceRequirements::default();
    let (a, b) = (a.unwrap_or(&none), b.unwrap_or(&none));
    !RESIZABLE_RESOURCES.iter().any(|r| a.differs(b, r))
}

/// How a running container gets the resources of its spec.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ContainerResize {
    /// The container already has the resources.
    None,
    /// The runtime updates the resources in place.
    InPlace,
    /// The container is restarted, as its resize policy requires.
    Restart,
}

/// Returns how to resize a container from the resources in `applied` to the resources in its spec.
pub fn container_resize(
    pod: &Pod,
    container: &Container,
    applied: &PodResources,
) -> ContainerResize {
    let Some(old) = applied.containers.get(&container.name) else {
        return ContainerResize::None;
    };
    let limit = |container_level: &ResourceRequirements,
                 pod_level: Option<&ResourceRequirements>,
                 resource: &str|
     -> Option<Quantity> {
        container_level
            .limit(resource)
            .or_else(|| pod_level?.limit(resource))
    };
    let mut out = ContainerResize::None;
    for name in RESIZABLE_RESOURCES {
        let limits_differ = limit(&container.resources, pod.spec.resources.as_ref(), name)
            != limit(old, applied.inherited_by(container), name);
        if !limits_differ && !container.resources.differs(old, name) {
            continue;
        }
        let policy = container
            .resize_policy
            .iter()
            .find(|p| p.resource_name == name);
        if policy.is_some_and(|p| p.restart_policy == ResourceResizeRestartPolicy::RestartContainer)
        {
            return ContainerResize::Restart;
        }
        out = ContainerResize::InPlace;
    }
    out
}

/// How the applied resources of a running pod differ from its spec.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ResizeDiff {
    /// The runtime can change running containers in place.
    pub in_place: bool,
    /// Running containers have to be restarted.
    pub needs_container_restart: bool,
    /// The limits of the pod's cgroup have to be raised before its containers can be resized.
    pub raise_limits: bool,
    /// The limits of the pod's cgroup, or the pod-level resources, differ from the desired ones.
    pub limits_differ: bool,
}

impl ResizeDiff {
    /// Compares the spec with the applied resources. `limits` are the current limits of the pod's
    /// cgroup, if known.
    pub fn new(
        pod: &Pod,
        observed: &PodRuntimeStatus,
        applied: &PodResources,
        limits: Option<&CgroupLimits>,
    ) -> ResizeDiff {
        let mut out = ResizeDiff::default();
        for c in pod.all_containers() {
            let latest = observed.latest_container(&c.name);
            if latest.is_some_and(|s| s.state == ContainerState::Running) {
                let resize = container_resize(pod, c, applied);
                out.in_place |= resize == ContainerResize::InPlace;
                out.needs_container_restart |= resize == ContainerResize::Restart;
            }
        }
        if let Some(current) = limits {
            let final_limits = pod_limits(pod);
            out.limits_differ = *current != final_limits
                || !is_same(applied.pod.as_ref(), pod.spec.resources.as_ref());
            out.raise_limits = higher_of_each_limit(current, &final_limits) != *current;
        }
        out
    }

    /// Whether there is something to apply before containers are restarted.
    pub fn needs_in_place_update(self) -> bool {
        self.in_place || self.raise_limits || (self.limits_differ && !self.needs_container_restart)
    }

    /// Whether all resources are applied.
    pub fn is_empty(self) -> bool {
        !(self.in_place || self.needs_container_restart || self.limits_differ)
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Allocation {
    version: u32,
    /// The resources that the node has granted.
    admitted: PodResources,
    /// The resources that the runtime has applied.
    applied: PodResources,
}

impl Allocation {
    fn of(pod: &Pod) -> Allocation {
        let all = PodResources::of(pod);
        Allocation {
            version: VERSION,
            admitted: all.clone(),
            applied: all,
        }
    }
}

/// The outcome of [`Allocations::resize`].
#[derive(Debug)]
pub(crate) enum ResizeOutcome<E> {
    /// The spec has the allocated resources.
    Unchanged,
    /// The node grants the new resources.
    Granted,
    /// The node does not grant them now.
    Rejected(E),
}

#[derive(Default)]
struct AllocationTable {
    by_uid: HashMap<String, Allocation>,
    /// The uids of pods whose resize was rejected, oldest first.
    pending_resizes: Vec<String>,
}

/// The allocations of all pods of the node. They are granted one at a time, so that two pods do not
/// get the same capacity.
#[derive(Default)]
pub(crate) struct Allocations(Mutex<AllocationTable>);

impl AllocationTable {
    /// The pods that use capacity of the node, with their allocated resources.
    fn allocated_pods(&self, pods: &[Arc<Pod>]) -> Vec<Arc<Pod>> {
        let allocated = |p: &Arc<Pod>| match self.by_uid.get(&p.metadata.uid) {
            Some(a) => Some(a.admitted.applied_to(p)),
            // The pod was started before the kubelet restarted, and has not been synced since.
            None => p.status.start_time.is_some().then(|| p.clone()),
        };
        pods.iter().filter_map(allocated).collect()
    }

    /// The pods whose pending resize has precedence over that of `pod`, in upstream's order: by
    /// priority, then Guaranteed pods, then the oldest request.
    fn resizes_before<'a>(&self, pod: &Pod, pods: &'a [Arc<Pod>]) -> Vec<&'a Arc<Pod>> {
        let age = |p: &Pod| {
            self.pending_resizes
                .iter()
                .position(|uid| *uid == p.metadata.uid)
        };
        let rank = |p: &Pod| {
            let priority = Reverse(p.spec.priority.unwrap_or_default());
            (
                priority,
                Qos::of(p) != Qos::Guaranteed,
                age(p).unwrap_or(usize::MAX),
            )
        };
        let waits = |p: &Pod| age(p).is_some() && !p.metadata.is_deleting() && !p.is_terminal();
        let mut before: Vec<_> = pods
            .iter()
            .filter(|p| waits(p) && rank(p) < rank(pod))
            .collect();
        before.sort_by_key(|p| rank(p));
        before
    }

    fn end_pending_resize(&mut self, uid: &str) {
        self.pending_resizes.retain(|pending| pending != uid);
    }
}

impl Allocations {
    /// Allocates the resources of a new pod, unless `reject` returns a reason against it, given the
    /// other pods.
    pub(crate) fn admit<E>(
        &self,
        pod: &Pod,
        pods: &[Arc<Pod>],
        reject: impl FnOnce(&[Arc<Pod>]) -> Option<E>,
    ) -> Option<E> {
        let mut table = self.0.lock();
        let rejection = reject(&table.allocated_pods(pods));
        if rejection.is_none() {
            let uid = pod.metadata.uid.clone();
            table.by_uid.insert(uid, Allocation::of(pod));
        }
        rejection
    }

    /// Restores the allocation of a pod after a restart of the kubelet.
    pub(crate) fn restore(&self, pod: &Pod, pod_dir: &Path) {
        let read = || -> Option<Allocation> {
            let text = std::fs::read(pod_dir.join(FILE)).ok()?;
            let read: Allocation = serde_json::from_slice(&text).ok()?;
            (read.version == VERSION).then_some(read)
        };
        let allocation = read().unwrap_or_else(|| Allocation::of(pod));
        let uid = pod.metadata.uid.clone();
        self.0.lock().by_uid.entry(uid).or_insert(allocation);
    }

    /// Writes the allocation of a pod to disk for the next start of the kubelet.
    pub(crate) fn save(&self, uid: &str, pod_dir: &Path) {
        let encode = || serde_json::to_vec(self.0.lock().by_uid.get(uid)?).ok();
        // The table is not locked while the disk syncs. If the allocation changes meanwhile, this
        // write may have overtaken a newer one, and is repeated.
        let mut written = None;
        while let Some(text) = encode().filter(|text| written.as_ref() != Some(text)) {
            if let Err(error) = run_cpu_bound(|| files::replace(&pod_dir.join(FILE), &text, 0o600))
            {
                return tracing::warn!(uid, %error, "cannot save the allocated resources of a pod");
            }
            written = Some(text);
        }
    }

    /// Returns the pod with the resources in its spec replaced by the allocated resources.
    pub(crate) fn with_allocated_resources(&self, pod: &Arc<Pod>) -> Arc<Pod> {
        match self.0.lock().by_uid.get(&pod.metadata.uid) {
            Some(a) => a.admitted.applied_to(pod),
            None => pod.clone(),
        }
    }

    /// Allocates changed resources of a pod, unless `reject` returns a reason against it, given the
    /// pod as it is allocated, as it is desired, and the other pods. Capacity is reserved for the
    /// pending resizes that have precedence and fit.
    pub(crate) fn resize<E>(
        &self,
        pod: &Arc<Pod>,
        pods: impl FnOnce() -> Vec<Arc<Pod>>,
        reject: impl Fn(&Pod, &Pod, &[Arc<Pod>]) -> Option<E>,
    ) -> ResizeOutcome<E> {
        let mut table = self.0.lock();
        let uid = &pod.metadata.uid;
        let Some(a) = table.by_uid.get_mut(uid) else {
            return ResizeOutcome::Unchanged;
        };
        let requested = PodResources::of(pod);
        if a.admitted.equals(&requested) {
            a.admitted = requested;
            table.end_pending_resize(uid);
            return ResizeOutcome::Unchanged;
        }
        let allocated = a.admitted.applied_to(pod);
        let pods = pods();
        let mut others = table.allocated_pods(&pods);
        for desired in table.resizes_before(pod, &pods) {
            let index = others
                .iter()
                .position(|p| p.metadata.uid == desired.metadata.uid);
            if let Some(i) = index.filter(|i| reject(&others[*i], desired, &others).is_none()) {
                others[i] = desired.clone();
            }
        }
        if let Some(rejection) = reject(&allocated, pod, &others) {
            if !table.pending_resizes.contains(uid) {
                table.pending_resizes.push(uid.clone());
            }
            return ResizeOutcome::Rejected(rejection);
        }
        table.end_pending_resize(uid);
        if let Some(a) = table.by_uid.get_mut(uid) {
            a.admitted = requested;
        }
        ResizeOutcome::Granted
    }

    /// The uids of pods whose resize was rejected.
    pub(crate) fn pending_resizes(&self) -> Vec<String> {
        self.0.lock().pending_resizes.clone()
    }

    /// The applied resources of a pod.
    pub(crate) fn applied_resources(&self, uid: &str) -> PodResources {
        let table = self.0.lock();
        table.by_uid.get(uid).map_or_default(|a| a.applied.clone())
    }

    /// Records that the runtime has applied the resources of a container.
    pub(crate) fn record_applied_resources(&self, pod: &Pod, container: &Container) {
        if let Some(a) = self.0.lock().by_uid.get_mut(&pod.metadata.uid) {
            let (name, inherited) = (container.name.clone(), &mut a.applied.inherited);
            if pod.spec.resources.is_some() || a.applied.pod.is_some() {
                inherited.insert(name, pod.spec.resources.clone().unwrap_or_default());
            } else {
                inherited.remove(&name);
            }
            let containers = &mut a.applied.containers;
            containers.insert(container.name.clone(), container.resources.clone());
        }
    }

    /// Records that the pod-level resources are applied to the pod's cgroup.
    pub(crate) fn set_pod_applied(&self, pod: &Pod) {
        if let Some(a) = self.0.lock().by_uid.get_mut(&pod.metadata.uid) {
            a.applied.pod.clone_from(&pod.spec.resources);
        }
    }

    /// Removes the allocation of a finished pod.
    pub(crate) fn remove(&self, uid: &str) {
        let mut table = self.0.lock();
        table.by_uid.remove(uid);
        table.end_pending_resize(uid);
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::{Value, json};

    use super::*;

    fn pod(uid: &str, container: &Value) -> Arc<Pod> {
        let mut c = json!({"name": "c"});
        let fields = container.as_object().expect("an object").clone();
        c.as_object_mut().expect("an object").extend(fields);
        let object = json!({"metadata": {"uid": uid}, "spec": {"containers": [c]}});
        Arc::new(kontiki_json::from_value(object).expect("a pod"))
    }

    fn requests(cpu: &str) -> Value {
        json!({"resources": {"requests": {"cpu": cpu}}})
    }

    #[test]
    fn a_rejected_resize_leaves_the_allocation_as_it_is() {
        let all = Allocations::default();
        let (old, new) = (pod("u", &requests("1")), pod("u", &requests("2")));
        assert_eq!(all.admit(&old, &[], |_| None::<()>), None);
        let rejected = all.resize(&new, Vec::new, |_, _, _| Some("full"));
        assert!(matches!(rejected, ResizeOutcome::Rejected("full")));
        assert_eq!(all.pending_resizes(), ["u"]);
        let allocated = all.with_allocated_resources(&new);
        assert_eq!(
            allocated.spec.containers[0].resources,
            old.spec.containers[0].resources
        );
        let admitted = all.resize(&new, Vec::new, |_, _, _| None::<()>);
        assert!(matches!(admitted, ResizeOutcome::Granted));
        assert!(all.pending_resizes().is_empty());
        assert!(Arc::ptr_eq(&all.with_allocated_resources(&new), &new));
    }

    #[test]
    fn a_container_that_has_the_new_limits_of_its_pod_is_not_resized_again() {
        let limited = |cpu: &str| {
            let mut pod = Pod::clone(&pod("u", &json!({})));
            let limits = kontiki_json::from_value(json!({"limits": {"cpu": cpu}}));
            pod.spec.resources = Some(limits.expect("resources"));
            Arc::new(pod)
        };
        let (all, new) = (Allocations::default(), limited("2"));
        all.admit(&limited("1"), &[], |_| None::<()>);
        let container = &new.spec.containers[0];
        let resize = || container_resize(&new, container, &all.applied_resources("u"));
        assert_eq!(resize(), ContainerResize::InPlace);
        all.record_applied_resources(&new, container);
        assert_eq!(resize(), ContainerResize::None);
    }

    #[test]
    fn free_capacity_goes_to_the_pending_resize_with_precedence() {
        let sized = |uid: &str, cpu: &str| {
            let mut pod = Pod::clone(&pod(uid, &requests(cpu)));
            pod.spec.priority = uid.starts_with("high").then_some(1);
            pod.status.qos_class = if uid == "guaranteed" {
                "Guaranteed"
            } else {
                ""
            }
            .into();
            Arc::new(pod)
        };
        let cpus = |p: &Pod| {
            let request = p.spec.containers[0].resources.request("cpu");
            request.expect("a request").to_int_rounded_up()
        };
        let uids = ["old", "new", "guaranteed", "high", "high-but-huge"];
        let desired = uids.map(|uid| sized(uid, if uid.ends_with("huge") { "99" } else { "2" }));
        let all = Allocations::default();
        for uid in uids {
            all.admit(&sized(uid, "1"), &[], |_| None::<()>);
        }
        let is_granted = |pod: &Arc<Pod>, capacity: i64| {
            let reject = |old: &Pod, new: &Pod, others: &[Arc<Pod>]| {
                let used: i64 = others.iter().map(|p| cpus(p)).sum();
                (used - cpus(old) + cpus(new) > capacity).then_some(())
            };
            matches!(
                all.resize(pod, || desired.to_vec(), reject),
                ResizeOutcome::Granted
            )
        };
        assert!(!desired.iter().any(|pod| is_granted(pod, 5)));
        for (capacity, expected) in (6..).zip(["high", "guaranteed", "old", "new"]) {
            let granted = [1, 0, 2, 3, 4]
                .into_iter()
                .find(|i| is_granted(&desired[*i], capacity));
            assert_eq!(granted.map(|i| uids[i]), Some(expected));
        }
    }

    #[test]
    fn capacity_counts_allocations_of_admitted_pods_only() {
        let all = Allocations::default();
        let (a, b) = (pod("a", &requests("1")), pod("b", &requests("1")));
        assert_eq!(all.admit(&a, &[], |_| None::<()>), None);
        let grown = pod("a", &requests("9"));
        all.admit(&b, &[grown, b.clone()], |others| {
            assert_eq!(others.len(), 1);
            assert_eq!(
                others[0].spec.containers[0].resources,
                a.spec.containers[0].resources
            );
            None::<()>
        });
    }

    #[test]
    fn allocations_survive_a_restart_of_the_kubelet() {
        let dir = tempfile::tempdir().expect("a directory");
        let (old, new) = (pod("u", &requests("1")), pod("u", &requests("2")));
        let before = Allocations::default();
        before.admit(&old, &[], |_| None::<()>);
        before.save("u", dir.path());
        let after = Allocations::default();
        after.restore(&new, dir.path());
        let allocated = after.with_allocated_resources(&new);
        assert_eq!(
            allocated.spec.containers[0].resources,
            old.spec.containers[0].resources
        );
    }

    #[test]
    fn the_resize_policy_decides_whether_a_container_is_restarted() {
        let pod_with_limits = |cpu: &str, memory: &str| {
            let limits = json!({"cpu": cpu, "memory": memory});
            let policy = json!([{"resourceName": "memory", "restartPolicy": "RestartContainer"}]);
            pod(
                "u",
                &json!({"resources": {"limits": limits}, "resizePolicy": policy}),
            )
        };
        let applied = PodResources::of(&pod_with_limits("1", "1Gi"));
        let resize = |cpu, memory| {
            let p = pod_with_limits(cpu, memory);
            container_resize(&p, &p.spec.containers[0], &applied)
        };
        assert_eq!(resize("1000m", "1024Mi"), ContainerResize::None);
        assert_eq!(resize("2", "1Gi"), ContainerResize::InPlace);
        assert_eq!(resize("2", "2Gi"), ContainerResize::Restart);
    }
}
