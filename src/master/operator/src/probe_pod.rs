//! The check `PodStart`: finds the pods that are late to start, and runs a probe pod.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use kontiki_api::catalogue::known;
use kontiki_api::core_v1::{PodConditionType, PodPhase};
use kontiki_api::{conditions, model};
use kontiki_cluster::health::ProbeResult;
use kontiki_json::Value;
use kontiki_reconcile::pod::Pod;
use kontiki_reconcile::views::NodeView;
use kontiki_reconcile::{
    CallError, Client, DeleteOptions, Informer, NO_SUBRESOURCE, OwnershipView, Request, Verb,
    if_exists,
};
use tokio::time::{Instant, sleep};

const NAMESPACE: &str = "kube-system";
/// Webhooks usually exempt `kube-system`, so this one stands for the namespaces of users.
const USER_NAMESPACE: &str = "default";
const NAME: &str = "kontiki-probe";
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A pod that is pending for this long is late.
const LATE_TIME: Duration = Duration::from_secs(60);
/// From this code on, a refusal is a fault, and not the decision of a policy.
const SERVER_ERROR: u16 = 500;
/// Stands for the node of a pod that has none.
pub(crate) const UNSCHEDULED: &str = "";

/// By node, since when the youngest of its late pods has waited. A pod for which the scheduler has
/// found no node is not late.
pub(crate) fn late_pods(pods: &[Arc<Pod>], now: Timestamp) -> BTreeMap<String, Timestamp> {
    let waits_since = |pod: &Pod| -> Option<Timestamp> {
        let is_expected = pod.node_name != UNSCHEDULED
            || pod.spec.scheduler_name == "default-scheduler"
                && pod.conditions.is_empty()
                && !pod.is_gated();
        let created = pod.metadata.creation_timestamp.as_ref()?.parse().ok();
        pod.scheduled_since.or(created).filter(|_| is_expected)
    };
    let mut late = BTreeMap::new();
    for pod in pods
        .iter()
        .filter(|p| p.phase == PodPhase::Pending && p.is_active())
    {
        if let Some(since) = waits_since(pod).filter(|since| age(*since, now) >= LATE_TIME) {
            let youngest = late.entry(pod.node_name.clone()).or_insert(since);
            *youngest = since.max(*youngest);
        }
    }
    late
}

/// Zero for a time in the future.
pub(crate) fn age(since: Timestamp, now: Timestamp) -> Duration {
    Duration::from_secs(u64::try_from(now.duration_since(since).as_secs()).unwrap_or(0))
}

/// It goes through the scheduler, preempts nothing, and meets the strictest pod security level.
fn manifest(node: &str, image: &str) -> Value {
    let field = model!(core_v1::NodeSelectorRequirement, {
        "key": "metadata.name", "operator": "In", "values": [node],
    });
    let required = model!(core_v1::NodeSelector, {"nodeSelectorTerms": [{"matchFields": [field]}]});
    let security = model!(core_v1::SecurityContext, {
        "runAsNonRoot": true, "runAsUser": 65535, "allowPrivilegeEscalation": false,
        "capabilities": {"drop": ["ALL"]}, "seccompProfile": {"type": "RuntimeDefault"},
    });
    let spec = model!(core_v1::PodSpec, {
        "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": required}},
        "tolerations": [{"operator": "Exists"}],
        "automountServiceAccountToken": false, "enableServiceLinks": false,
        "restartPolicy": "Never", "terminationGracePeriodSeconds": 0,
        "containers": [{
            "name": "pause", "image": image, "imagePullPolicy": "Never",
            "securityContext": security,
        }],
    });
    model!(core_v1::Pod, {
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": NAME}, "spec": spec,
    })
}

/// Runs the cluster's only probe pod.
#[derive(Clone)]
pub(crate) struct PodProber {
    pub(crate) client: Client,
    pub(crate) pods: Informer<Pod>,
    pub(crate) nodes: Informer<NodeView>,
    /// The mutating and the validating configurations.
    pub(crate) webhooks: [Informer<OwnershipView>; 2],
}

impl PodProber {
    pub(crate) fn has_pod(&self) -> bool {
        self.pods.get(NAMESPACE, NAME).is_some()
    }

    pub(crate) async fn delete_pod(&self) {
        let options = DeleteOptions {
            grace_period_seconds: Some(0),
            ..DeleteOptions::default()
        };
        let deleted = self.client.delete(known::pods(), NAMESPACE, NAME, &options);
        if let Err(error) = if_exists(deleted.await) {
            tracing::warn!(%error, "the probe pod is not deleted yet");
        }
    }

    pub(crate) fn has_webhooks(&self) -> bool {
        self.webhooks.iter().any(|all| !all.is_empty())
    }

    /// Sends the pod through admission, and writes nothing. `None` unless admission is broken.
    pub(crate) async fn dry_run(&self, node: &str, image: &str) -> Option<ProbeResult> {
        for namespace in [USER_NAMESPACE, NAMESPACE] {
            let request = Request {
                verb: Verb::Create,
                resource: known::pods(),
                namespace: namespace.to_owned(),
                name: String::new(),
                subresource: NO_SUBRESOURCE,
                query: vec![("dryRun", "All".to_owned())],
                body: manifest(node, image).to_string().into(),
            };
            if let Err(error) = self.client.api().call(request).await
                && error.api_error().is_some_and(|e| e.code() >= SERVER_ERROR)
            {
                return Some(not_created(&error));
            }
        }
        None
    }

    /// Starts the pod on a node, waits for it, and deletes it.
    pub(crate) async fn probe(&self, node: &str, image: &str, limit: Duration) -> ProbeResult {
        if !self.is_ready(node) {
            return ProbeResult::Skipped;
        }
        if let Some(failure) = self.dry_run(node, image).await {
            return failure;
        }
        if self.is_full(node) {
            return ProbeResult::Skipped;
        }
        if self.has_pod() {
            self.delete_pod().await;
        }
        let mut pod = manifest(node, image);
        // A drain refuses to evict a pod without a controller.
        let uid = &self.nodes.get("", node).unwrap_or_default().metadata.uid;
        let owner = model!(meta_v1::OwnerReference, {
            "apiVersion": "v1", "kind": "Node", "name": node, "uid": uid, "controller": true,
        });
        kontiki_model::metadata_mut(&mut pod)
            .owner_references()
            .push_json(owner);
        match self.client.create(known::pods(), NAMESPACE, &pod).await {
            Ok(created) => self.pods.cache_write_response(&created),
            Err(CallError::Refused(error)) if error.code() < SERVER_ERROR => {
                tracing::warn!(%error, "the start of pods is not checked: the probe pod is refused");
                return ProbeResult::Skipped;
            }
            Err(error) => return not_created(&error),
        }
        let result = self.wait_for_start(node, Instant::now() + limit).await;
        self.delete_pod().await;
        result
    }

    fn is_ready(&self, node: &str) -> bool {
        self.nodes.get("", node).is_some_and(|node| node.is_ready())
    }

    fn is_full(&self, name: &str) -> bool {
        let node = self.nodes.get("", name);
        let room = node.and_then(|n| n.status.allocatable.get("pods")?.parse::<usize>().ok());
        let pods = self.pods.list();
        let others = pods
            .iter()
            .filter(|p| p.node_name == name && !p.is_terminated() && p.metadata.name != NAME);
        let count = others.count();
        room.is_some_and(|room| count >= room)
    }

    async fn wait_for_start(&self, node: &str, deadline: Instant) -> ProbeResult {
        loop {
            sleep(POLL_INTERVAL).await;
            let pod = self.pods.get(NAMESPACE, NAME);
            let Some(pod) = pod.filter(|pod| !pod.metadata.is_deleting()) else {
                // It was evicted.
                return ProbeResult::Skipped;
            };
            if pod.phase == PodPhase::Running {
                return ProbeResult::Started;
            }
            if !self.is_ready(node) {
                return ProbeResult::Skipped;
            }
            if pod.is_terminated() || Instant::now() >= deadline {
                return ProbeResult::Failed(why_not_started(&pod));
            }
        }
    }
}

fn not_created(error: &CallError) -> ProbeResult {
    ProbeResult::Failed(format!("no pod can be created: {error}"))
}

fn why_not_started(pod: &Pod) -> String {
    match conditions::find(&pod.conditions, PodConditionType::PodScheduled) {
        Some(condition) => format!("a new pod is not scheduled: {}", condition.message),
        None if pod.phase == PodPhase::Pending && pod.node_name == UNSCHEDULED => {
            "no scheduler takes a new pod; spec.scheduler needs a profile default-scheduler".into()
        }
        None => format!(
            "a new pod does not start; `kubectl events -n {NAMESPACE} --for pod/{NAME}` says why"
        ),
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn only_pods_that_wait_for_kontiki_are_late() {
        let late = |spec: &Value, status: &Value, now: &str| {
            let metadata = json!({"creationTimestamp": "2030-01-01T00:00:00Z"});
            let pod = json!({"metadata": metadata, "spec": spec, "status": status});
            let pod: Pod = kontiki_json::from_value(pod).expect("a pod");
            let now = format!("2030-01-01T00:{now}Z").parse().expect("a time");
            Vec::from_iter(late_pods(&[Arc::new(pod)], now).into_keys())
        };
        let bound = json!({"nodeName": "n1"});
        let unbound = json!({"schedulerName": "default-scheduler"});
        let pending = json!({"phase": "Pending"});
        let unschedulable = json!({"phase": "Pending", "conditions": [{"type": "PodScheduled", "status": "False"}]});
        assert_eq!(late(&bound, &pending, "01:00"), ["n1"]);
        assert_eq!(late(&unbound, &pending, "01:00"), [UNSCHEDULED]);
        assert!(late(&bound, &pending, "00:59").is_empty());
        assert!(late(&bound, &json!({"phase": "Running"}), "01:00").is_empty());
        assert!(late(&unbound, &unschedulable, "01:00").is_empty());
        assert!(late(&json!({"schedulerName": "other"}), &pending, "01:00").is_empty());
    }
}
