//! The device taint eviction controller: deletes pods whose devices have a `NoExecute` taint that
//! their ResourceClaims do not tolerate.

use std::sync::Arc;

use async_trait::async_trait;
use jiff::Timestamp;
use kontiki_api::catalogue::known;
use kontiki_api::core_v1::TaintEffect;
use kontiki_api::object::time_text;
use kontiki_json::json;
use kontiki_reconcile::devices::{AllocatedDevice, ResourceClaim, ResourceSlice};
use kontiki_reconcile::{
    Action, CallError, EventRecorder, Informer, InformerEvent, ObjectRef, PatchKind, Reconciler,
    WorkQueue, if_exists,
};

use crate::cached_client::CachedClient;
use crate::context::{ControllerContext, ControllerKey, key_of};
use crate::core::taint_eviction::{self, Eviction};
use crate::views::Pod;

const WORKERS: usize = 4;
const NAME: &str = "device-taint-eviction-controller";
/// The index of ResourceSlices and ResourceClaims by driver and pool.
const BY_POOL: &str = "pool";

struct DeviceTaintEvictionController {
    pods: CachedClient<Pod>,
    claims: Informer<ResourceClaim>,
    slices: Informer<ResourceSlice>,
    recorder: EventRecorder,
    context: ControllerContext,
}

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
    let controller = DeviceTaintEvictionController {
        pods,
        claims,
        slices,
        recorder: context.recorder(NAME),
        context: context.clone(),
    };
    context.run(&queue, WORKERS, controller);
}

/// Decides when the pods of an allocated device are evicted. `slices` are the ResourceSlices of the
/// device's pool.
pub fn plan(device: &AllocatedDevice, slices: &[Arc<ResourceSlice>], now: Timestamp) -> Eviction {
    let newest = slices.iter().map(|s| s.spec.pool.generation).max();
    let slices = slices
        .iter()
        .filter(|s| Some(s.spec.pool.generation) == newest);
    let mut devices = slices.flat_map(|s| &s.spec.devices);
    let Some(published) = devices.find(|d| d.name == device.device) else {
        return Eviction::Never;
    };
    // For devices, a toleration without a limit decides, or else the shortest toleration.
    let mut pod = Pod::default();
    let tolerations = &mut Arc::make_mut(&mut pod.spec).tolerations;
    tolerations.clone_from(&device.tolerations);
    tolerations.sort_by_key(|t| t.toleration_seconds);

    // The rules for node taints apply. The API server sets `timeAdded`, so the closure is not used.
    taint_eviction::plan(&pod, &published.taints, |_| now, now)
}

#[async_trait]
impl Reconciler<ControllerKey> for DeviceTaintEvictionController {
    fn name(&self) -> &'static str {
        "device-taint-eviction"
    }

    async fn reconcile(&self, key: &ControllerKey) -> Result<Action, CallError> {
        tokio::join!(
            self.pods.wait_for_sync(),
            self.claims.wait_for_sync(),
            self.slices.wait_for_sync()
        );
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
        let mut delays = Vec::new();
        for device in claims.iter().flat_map(|c| c.allocated_devices()) {
            let slices = self
                .slices
                .by_index(BY_POOL, &pool_key(&device.driver, &device.pool));
            match plan(device, &slices, now) {
                Eviction::Never => {}
                Eviction::After(delay) => delays.push(delay),
                Eviction::Now => return self.evict(&pod, now).await.map(|()| Action::AwaitChange),
            }
        }
        Ok(Action::from(delays.into_iter().min()))
    }
}

impl DeviceTaintEvictionController {
    async fn evict(&self, pod: &Pod, now: Timestamp) -> Result<(), CallError> {
        let m = &pod.metadata;
        let pod_ref = ObjectRef::new(known::pods(), m);
        self.recorder.normal(
            pod_ref,
            "DeviceTaintManagerEviction",
            "Marking for deletion",
        );
        let patch = json!({"metadata": {"uid": m.uid}, "status": {"conditions": [{
            "type": "DisruptionTarget", "status": "True", "reason": "DeletionByDeviceTaintManager",
            "message": "Device Taint manager: deleting due to NoExecute taint", "lastTransitionTime": time_text(now),
        }]}});
        let (client, key) = (&self.pods.client, (m.namespace.as_str(), m.name.as_str()));
        let written = client.patch(known::pods(), key, "status", PatchKind::Strategic, &patch);
        if_exists(written.await)?;
        self.pods.delete_if_same_uid(pod).await
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use kontiki_json::{Value, from_value};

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
