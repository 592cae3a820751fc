//! The device taint eviction controller: deletes pods whose devices have a `NoExecute` taint that
//! their ResourceClaims do not tolerate. The taints are those of ResourceSlices and
//! DeviceTaintRules. A second queue writes the progress into the status of the rules.

mod rule_status;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use jiff::Timestamp;
use kontiki_api::catalogue::known;
use kontiki_api::core_v1::TaintEffect;
use kontiki_api::object::time_text;
use kontiki_api::taints::Taint;
use kontiki_api::{conditions, model};
use kontiki_reconcile::devices::{AllocatedDevice, DeviceTaintRule, ResourceClaim, ResourceSlice};
use kontiki_reconcile::{
    Action, CallError, EventRecorder, Informer, InformerEvent, ObjectRef, PatchKind, Reconciler,
    WorkQueue, if_exists,
};
use parking_lot::Mutex;

use self::rule_status::RuleImpact;
use crate::cached_client::CachedClient;
use crate::context::{ControllerContext, ControllerKey, key_of};
use crate::core::taint_eviction::{self, Eviction};
use crate::views::Pod;

const WORKERS: usize = 4;
const NAME: &str = "device-taint-eviction-controller";
/// The index of ResourceSlices and ResourceClaims by driver and pool.
const BY_POOL: &str = "pool";
/// The delay during which changes of pods are batched into one status of a rule.
const RULE_STATUS_DELAY: Duration = Duration::from_secs(2);

#[derive(Clone)]
struct DeviceTaintEvictionController {
    pod_queue: WorkQueue<ControllerKey>,
    rule_queue: WorkQueue<String>,
    rules: CachedClient<DeviceTaintRule>,
    /// The evictions since the start, by the uid of their rule. An entry goes with its rule.
    evictions: Arc<Mutex<HashMap<String, RuleEvictions>>>,
    pods: CachedClient<Pod>,
    claims: Informer<ResourceClaim>,
    slices: Informer<ResourceSlice>,
    recorder: EventRecorder,
    context: ControllerContext,
}

#[derive(Default)]
struct RuleEvictions {
    count: usize,
    /// The uids of evicted pods that the informer still shows as active. They count once.
    unobserved: HashSet<String>,
}

/// Reconciles the names of DeviceTaintRules.
struct RuleReconciler(DeviceTaintEvictionController);

fn pool_key(driver: &str, pool: &str) -> String {
    format!("{driver}/{pool}")
}

fn enqueue_consumers(queue: &WorkQueue<ControllerKey>, claim: &ResourceClaim) {
    for consumer in claim.status.reserved_for.iter().filter(|c| c.is_pod()) {
        queue.add((claim.metadata.namespace.clone(), consumer.name.clone()));
    }
}

/// Starts the controller.
pub fn start(context: &ControllerContext) {
    let queue: WorkQueue<ControllerKey> = WorkQueue::default();
    let pods = context.cached_client::<Pod>(known::pods(), NAME);
    let claims = context.informer::<ResourceClaim>(known::resourceclaims());
    let slices = context.informer::<ResourceSlice>(known::resourceslices());
    slices.add_indexer(BY_POOL, |s| {
        vec![pool_key(&s.spec.driver, &s.spec.pool.name)]
    });
    claims.add_indexer(BY_POOL, |claim| {
        let mut pools: Vec<String> = claim
            .allocated_devices()
            .iter()
            .map(|d| pool_key(&d.driver, &d.pool))
            .collect();
        pools.sort();
        pools.dedup();
        pools
    });
    let (q, c) = (queue.clone(), claims.clone());
    slices.add_event_handler(move |e| {
        let spec = &e.object().spec;
        let mut taints = spec.devices.iter().flat_map(|d| &d.taints);
        if taints.any(|t| t.effect == TaintEffect::NoExecute) {
            for claim in c.by_index(BY_POOL, &pool_key(&spec.driver, &spec.pool.name)) {
                enqueue_consumers(&q, &claim);
            }
        }
    });
    let q = queue.clone();
    claims.add_event_handler(move |e| enqueue_consumers(&q, e.object()));
    let q = queue.clone();
    pods.add_event_handler(move |e| {
        let pod = e.object();
        let was_scheduled =
            matches!(e, InformerEvent::Updated { old, .. } if !old.node_name.is_empty());
        if pod.resource_claims().next().is_some() && !was_scheduled {
            q.add(key_of(&pod.metadata));
        }
    });
    let rule_queue: WorkQueue<String> = WorkQueue::default();
    let rules = context.cached_client::<DeviceTaintRule>(known::devicetaintrules(), NAME);
    let evictions: Arc<Mutex<HashMap<String, RuleEvictions>>> = Arc::default();
    let (q, counts) = (rule_queue.clone(), evictions.clone());
    rules.add_event_handler(move |e| match e {
        InformerEvent::Deleted(rule) => drop(counts.lock().remove(&rule.metadata.uid)),
        InformerEvent::Updated { old, new }
            if old.spec == new.spec && rule_status::is_observed(new) => {}
        _ => q.add(e.object().metadata.name.clone()),
    });
    let (q, r) = (rule_queue.clone(), rules.clone());
    claims.add_event_handler(move |e| {
        let mut devices = Vec::from_iter(e.object().allocated_devices());
        if let InformerEvent::Updated { old, .. } = e {
            devices.extend(old.allocated_devices());
        }
        for rule in r.list() {
            let evicts = rule.spec.taint.effect == TaintEffect::NoExecute;
            if evicts && devices.iter().any(|d| selects(&rule, d)) {
                q.add_after(rule.metadata.name.clone(), RULE_STATUS_DELAY);
            }
        }
    });
    let controller = DeviceTaintEvictionController {
        pod_queue: queue.clone(),
        rule_queue: rule_queue.clone(),
        rules,
        evictions,
        pods,
        claims,
        slices,
        recorder: context.recorder(NAME),
        context: context.clone(),
    };
    context.run(&rule_queue, 1, RuleReconciler(controller.clone()));
    context.run(&queue, WORKERS, controller);
}

/// The slices of the newest generation, among those of one pool.
fn newest_slices(slices: &[Arc<ResourceSlice>]) -> impl Iterator<Item = &Arc<ResourceSlice>> {
    let newest = slices.iter().map(|s| s.spec.pool.generation).max();
    slices
        .iter()
        .filter(move |s| Some(s.spec.pool.generation) == newest)
}

fn selects(rule: &DeviceTaintRule, device: &AllocatedDevice) -> bool {
    rule.selects(&device.driver, &device.pool, &device.device)
}

/// Decides when the taints in the ResourceSlices of its pool evict the pods of an allocated device.
pub fn plan(device: &AllocatedDevice, slices: &[Arc<ResourceSlice>], now: Timestamp) -> Eviction {
    let mut devices = newest_slices(slices).flat_map(|s| &s.spec.devices);
    let published = devices.find(|d| d.name == device.device);
    published.map_or(Eviction::Never, |d| plan_for_taints(device, &d.taints, now))
}

fn plan_for_taints(device: &AllocatedDevice, taints: &[Taint], now: Timestamp) -> Eviction {
    // For devices, a toleration without a limit decides, or else the shortest toleration.
    let mut pod = Pod::default();
    let tolerations = &mut Arc::make_mut(&mut pod.spec).tolerations;
    tolerations.clone_from(&device.tolerations);
    tolerations.sort_by_key(|t| t.toleration_seconds);

    // The rules for node taints apply. The API server sets `timeAdded`, so the closure is not used.
    taint_eviction::plan(&pod, taints, |_| now, now)
}

#[async_trait]
impl Reconciler<ControllerKey> for DeviceTaintEvictionController {
    fn name(&self) -> &'static str {
        "device-taint-eviction"
    }

    async fn reconcile(&self, key: &ControllerKey) -> Result<Action, CallError> {
        self.wait_for_sync().await;
        let pod = self.pods.get(&key.0, &key.1);
        let Some(pod) = pod.filter(|p| p.is_active() && !p.node_name.is_empty()) else {
            return Ok(Action::AwaitChange);
        };
        let now = self.context.clock.now();
        let names = pod
            .resource_claims()
            .filter_map(|e| e.resource_claim_name.as_ref());
        let claims: Vec<_> = names
            .filter_map(|name| self.claims.get(&key.0, name))
            .collect();
        let rules = self.rules.list();
        let (mut evictions, mut evicting_rules) = (Vec::new(), HashMap::new());
        for device in claims.iter().flat_map(|c| c.allocated_devices()) {
            let slices = self
                .slices
                .by_index(BY_POOL, &pool_key(&device.driver, &device.pool));
            evictions.push(plan(device, &slices, now));
            for rule in rules.iter().filter(|r| selects(r, device)) {
                let eviction = plan_for_taints(device, std::slice::from_ref(&rule.spec.taint), now);
                if eviction != Eviction::Never {
                    evicting_rules.insert(&rule.metadata.uid, &rule.metadata.name);
                }
                evictions.push(eviction);
            }
        }
        if !evictions.contains(&Eviction::Now) {
            let delays = evictions.into_iter().filter_map(|e| match e {
                Eviction::After(delay) => Some(delay),
                Eviction::Never | Eviction::Now => None,
            });
            return Ok(Action::from(delays.min()));
        }
        self.evict(&pod, now).await?;
        for (uid, name) in evicting_rules {
            let mut counts = self.evictions.lock();
            if self
                .rules
                .get("", name)
                .is_some_and(|r| r.metadata.uid == *uid)
            {
                let counted = counts.entry(uid.clone()).or_default();
                counted.count += usize::from(counted.unobserved.insert(pod.metadata.uid.clone()));
                self.rule_queue.add_after(name.clone(), RULE_STATUS_DELAY);
            }
        }
        Ok(Action::AwaitChange)
    }
}

#[async_trait]
impl Reconciler<String> for RuleReconciler {
    fn name(&self) -> &'static str {
        "device-taint-rule"
    }

    async fn reconcile(&self, name: &String) -> Result<Action, CallError> {
        let controller = &self.0;
        controller.wait_for_sync().await;
        let Some(rule) = controller.rules.get("", name) else {
            return Ok(Action::AwaitChange);
        };
        if rule_status::is_preview(&rule) && rule_status::is_observed(&rule) {
            return Ok(Action::AwaitChange);
        }
        let now = controller.context.clock.now();
        let impact = controller.impact(&rule, now);
        if rule.spec.taint.effect == TaintEffect::NoExecute {
            for pod in &impact.pending_pods {
                controller.pod_queue.add(pod.clone());
            }
        }
        let mut all = rule.status.conditions.clone();
        if conditions::set(&mut all, rule_status::condition(&rule, &impact, now)) {
            let status = model!(resource_v1::DeviceTaintRuleStatus, {"conditions": all});
            controller.rules.patch_status(&rule, &status).await?;
        }
        Ok(Action::AwaitChange)
    }
}

impl DeviceTaintEvictionController {
    async fn wait_for_sync(&self) {
        tokio::join!(
            self.pods.wait_for_sync(),
            self.claims.wait_for_sync(),
            self.slices.wait_for_sync(),
            self.rules.wait_for_sync()
        );
    }

    fn impact(&self, rule: &DeviceTaintRule, now: Timestamp) -> RuleImpact {
        let mut impact = RuleImpact::default();
        let mut pools: HashMap<String, Vec<Arc<ResourceSlice>>> = HashMap::new();
        for slice in self.slices.list() {
            let key = pool_key(&slice.spec.driver, &slice.spec.pool.name);
            pools.entry(key).or_default().push(slice);
        }
        for slice in pools.values().flat_map(|slices| newest_slices(slices)) {
            let (spec, devices) = (&slice.spec, slice.spec.devices.iter());
            let devices = devices.filter(|d| rule.selects(&spec.driver, &spec.pool.name, &d.name));
            impact.published_devices += devices.count();
        }
        let taints = [Taint {
            effect: TaintEffect::NoExecute.into(),
            ..rule.spec.taint.clone()
        }];
        let mut pending = HashMap::new();
        for claim in self.claims.list() {
            let mut is_evicted = false;
            for device in claim
                .allocated_devices()
                .iter()
                .filter(|d| selects(rule, d))
            {
                impact.allocated_devices += 1;
                is_evicted |= plan_for_taints(device, &taints, now) != Eviction::Never;
            }
            let consumers = claim.status.reserved_for.iter();
            let consumers = consumers.filter(|c| is_evicted && c.is_pod());
            let pods = consumers.filter_map(|c| self.pods.get(&claim.metadata.namespace, &c.name));
            let pods = pods.filter(|p| p.is_active());
            pending.extend(pods.map(|p| (p.metadata.uid.clone(), key_of(&p.metadata))));
        }
        if let Some(counted) = self.evictions.lock().get_mut(&rule.metadata.uid) {
            counted
                .unobserved
                .retain(|uid| pending.remove(uid).is_some());
            impact.evicted_pods = counted.count;
        }
        impact.pending_pods = pending.into_values().collect();
        impact
    }

    async fn evict(&self, pod: &Pod, now: Timestamp) -> Result<(), CallError> {
        let m = &pod.metadata;
        let pod_ref = ObjectRef::new(known::pods(), m);
        self.recorder.normal(
            pod_ref,
            "DeviceTaintManagerEviction",
            "Marking for deletion",
        );
        let patch = model!(core_v1::Pod, {
            "metadata": {"uid": m.uid},
            "status": {
                "conditions": [{
                    "type": "DisruptionTarget", "status": "True",
                    "reason": "DeletionByDeviceTaintManager",
                    "message": "Device Taint manager: deleting due to NoExecute taint",
                    "lastTransitionTime": time_text(now),
                }],
            },
        });
        let (client, key) = (&self.pods.client, (m.namespace.as_str(), m.name.as_str()));
        let written = client.patch(known::pods(), key, "status", PatchKind::Strategic, &patch);
        if_exists(written.await)?;
        self.pods.delete_if_same_uid(pod).await
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::{Value, from_value, json};

    use super::*;

    #[test]
    fn only_taints_of_the_newest_generation_evict_after_their_toleration() {
        let slice = |generation: i64, effect: &str| {
            let taint =
                json!({"key": "hot", "effect": effect, "timeAdded": "1970-01-01T00:01:00Z"});
            let spec = json!({"pool": {"generation": generation}, "devices": [{"name": "d", "taints": [taint]}]});
            Arc::new(from_value::<ResourceSlice>(json!({"spec": spec})).expect("a slice"))
        };
        let decide = |tolerations: Value, slices: &[Arc<ResourceSlice>]| {
            let mut device = json!({"device": "d"});
            device["tolerations"] = tolerations;
            let now = Timestamp::from_second(70).expect("in range");
            plan(&from_value(device).expect("a device"), slices, now)
        };
        let tainted = [slice(1, "NoExecute")];
        assert_eq!(decide(json!([]), &tainted), Eviction::Now);
        let briefly = json!([{"key": "hot", "operator": "Exists", "tolerationSeconds": 30}]);
        assert_eq!(
            decide(briefly, &tainted),
            Eviction::After(Duration::from_secs(20))
        );
        let also_unlimited =
            json!([{"operator": "Exists", "tolerationSeconds": 1}, {"operator": "Exists"}]);
        assert_eq!(decide(also_unlimited, &tainted), Eviction::Never);
        let replaced = [slice(1, "NoExecute"), slice(2, "NoSchedule")];
        assert_eq!(decide(json!([]), &replaced), Eviction::Never);
    }
}
