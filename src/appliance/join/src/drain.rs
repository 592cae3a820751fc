//! Drains a node, and has its Node object deleted. Unlike `kubectl drain`, it lets the leader
//! replace the last available pods of Deployments first (see [`kontiki_reconcile::drain`]).

use std::collections::BTreeSet;
use std::time::Duration;

use jiff::Timestamp;
use kontiki_api::catalogue::known;
use kontiki_api::well_known::NODE_LEFT_ANNOTATION;
use kontiki_api::{ApiError, Reason, model};
use kontiki_json::Value;
use kontiki_reconcile::drain::{DrainRequest, DrainStatus, REQUEST_ANNOTATION, STATUS_ANNOTATION};
use kontiki_reconcile::pod::Pod;
use kontiki_reconcile::views::NodeView;
use kontiki_reconcile::{CallError, Client, ListParams, PatchKind, if_exists};

/// How often remaining pods are listed, and evictions retried that a disruption budget did not
/// allow.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long the leader may take to answer a request, or to release a pod after the request's wait.
/// Then the pods are evicted anyway, because its controller may be disabled.
const ANSWER_SECONDS_MAX: i64 = 30;

/// Why a node is not drained.
#[derive(Debug, thiserror::Error)]
pub enum DrainError {
    /// The API server does not respond, or refuses the call.
    #[error("the node cannot be drained")]
    Call(#[from] CallError),
    /// These pods have no controller that replaces them.
    #[error(
        "{pods} would be lost: no controller starts them elsewhere; delete them, or give --force. The node stays cordoned until \
         `kubectl uncordon`, or until it leaves the cluster"
    )]
    Unmanaged {
        /// The pods, as `namespace/name`.
        pods: String,
    },
    /// The Node was uncordoned during the drain.
    #[error("the drain was cancelled: the node is no longer cordoned")]
    Cancelled,
    /// Some pods are still running.
    #[error(
        "{pods} did not end within {seconds} s (a PodDisruptionBudget may block their eviction); the node stays cordoned: run `kontiki leave` again with a longer \
         --timeout, or give --force"
    )]
    Timeout {
        /// The pods, as `namespace/name`.
        pods: String,
        /// How long the drain took.
        seconds: u64,
    },
}

/// The options of `kubectl drain` that are supported.
#[derive(Clone, Copy, Debug)]
pub struct DrainOptions {
    /// How long the drain may take.
    pub timeout: Duration,
    /// Whether the drain succeeds even if pods are still running at the timeout, or have no
    /// controller.
    pub force: bool,
}

/// What a drain does with a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DrainFilter {
    /// Mirror pods and DaemonSet pods are not evicted.
    Skip,
    /// The pod is evicted; its controller replaces it, or it has finished.
    Evict,
    /// The pod has no controller, and is only evicted with `force`.
    Unmanaged,
}

fn filter(pod: &Pod) -> DrainFilter {
    let metadata = &pod.metadata;
    match metadata.controller() {
        _ if pod.is_mirror => DrainFilter::Skip,
        Some(o) if o.kind == "DaemonSet" => DrainFilter::Skip,
        Some(_) => DrainFilter::Evict,
        None if pod.is_terminated() => DrainFilter::Evict,
        None => DrainFilter::Unmanaged,
    }
}

/// Whether a pod waits for the leader's answer, or for its replacement.
fn is_held(pod: &Pod, request: DrainRequest, status: Option<&DrainStatus>, now: Timestamp) -> bool {
    let elapsed_seconds = now.duration_since(request.time).as_secs();
    let wait_seconds = i64::from(request.wait_seconds);
    let Some(status) = status else {
        let owner = pod.metadata.controller();
        return owner.is_some_and(|o| o.kind == "ReplicaSet")
            && elapsed_seconds < wait_seconds.min(ANSWER_SECONDS_MAX);
    };
    let state = status.pods.get(&pod.metadata.key());
    state.is_some_and(|s| s.is_held()) && elapsed_seconds < wait_seconds + ANSWER_SECONDS_MAX
}

/// Replacements get half of the time of a drain. The rest is for the pods to terminate.
fn new_request(timeout: Duration) -> DrainRequest {
    DrainRequest {
        time: Timestamp::now(),
        wait_seconds: u32::try_from(timeout.as_secs() / 2).unwrap_or(u32::MAX),
    }
}

/// The patch of a Node that begins a new request. Without one, it cancels the drain's replacements.
pub fn request_patch(request: Option<DrainRequest>) -> Value {
    let text = request.map(|request| Value::serialized(&request).to_string());
    model!(core_v1::Node, {
        "metadata": {"annotations": {REQUEST_ANNOTATION: text, STATUS_ANNOTATION: null}},
    })
}

/// Returns whether the Node exists.
async fn patch_node(client: &Client, node: &str, patch: &Value) -> Result<bool, CallError> {
    // The empty strings are the namespace and the subresource.
    let patched = client.patch(known::nodes(), ("", node), "", PatchKind::Merge, patch);
    Ok(if_exists(patched.await)?.is_some())
}

fn names<'a>(pods: impl Iterator<Item = &'a Pod>) -> String {
    let name = |p: &Pod| format!("{}/{}", p.metadata.namespace, p.metadata.name);
    let all: Vec<String> = pods.map(name).collect();
    all.join(", ")
}

/// Cordons the node, evicts its pods and waits until they have terminated. A Node that does not
/// exist counts as drained.
///
/// # Errors
/// [`DrainError`]; the node stays cordoned.
pub async fn drain(client: &Client, node: &str, options: DrainOptions) -> Result<(), DrainError> {
    let cordon = model!(core_v1::Node, {"spec": {"unschedulable": true}});
    if !patch_node(client, node, &cordon).await? {
        return Ok(());
    }
    let pods = pods_of(client, node).await?;
    let unmanaged = names(pods.iter().filter(|p| filter(p) == DrainFilter::Unmanaged));
    if !options.force && !unmanaged.is_empty() {
        return Err(DrainError::Unmanaged { pods: unmanaged });
    }
    let request = new_request(options.timeout);
    patch_node(client, node, &request_patch(Some(request))).await?;
    let drained = evict_until_empty(client, node, options).await;
    let ended = patch_node(client, node, &request_patch(None)).await;
    drained.and(ended.map(drop).map_err(DrainError::from))
}

async fn evict_until_empty(
    client: &Client,
    node: &str,
    options: DrainOptions,
) -> Result<(), DrainError> {
    let start = tokio::time::Instant::now();
    let mut logged_count = 0;
    loop {
        let mut pods = pods_of(client, node).await?;
        pods.retain(|p| filter(p) != DrainFilter::Skip);
        if pods.is_empty() {
            return Ok(());
        }
        if logged_count != pods.len() {
            logged_count = pods.len();
            tracing::info!(pods = logged_count, "waiting for pods to be evicted");
        }
        let seconds = options.timeout.as_secs();
        if start.elapsed() >= options.timeout {
            let pods = names(pods.iter());
            if options.force {
                tracing::warn!(
                    pods,
                    "these pods are still running, and are stopped with the node"
                );
                return Ok(());
            }
            return Err(DrainError::Timeout { pods, seconds });
        }
        let Some(current) = client.get_opt::<NodeView>(known::nodes(), "", node).await? else {
            return Ok(());
        };
        if !current.spec.unschedulable {
            return Err(DrainError::Cancelled);
        }
        evict_all(client, &released(&current, &pods)).await?;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The pods that the Node's annotations do not hold back.
fn released(node: &NodeView, pods: &[Pod]) -> Vec<Pod> {
    let request = DrainRequest::of(node);
    let status = DrainStatus::of(node);
    let now = Timestamp::now();
    let is_released = |pod: &&Pod| !request.is_some_and(|r| is_held(pod, r, status.as_ref(), now));
    pods.iter().filter(is_released).cloned().collect()
}

/// Takes one step of the drain of a cordoned node, and returns the pods that are still there. Pods
/// without a controller are left alone, unless the node leaves for good. The Node keeps the state
/// between the steps, so the caller may change; [`request_patch`] ends the drain.
///
/// # Errors
/// The API server does not respond, or refuses a call.
pub async fn evict_pods(
    client: &Client,
    node: &str,
    is_leaving: bool,
    timeout: Duration,
) -> Result<String, CallError> {
    let mut pods = pods_of(client, node).await?;
    pods.retain(|p| {
        filter(p) == DrainFilter::Evict || is_leaving && filter(p) == DrainFilter::Unmanaged
    });
    if pods.is_empty() {
        return Ok(String::new());
    }
    let current: NodeView = client.get(known::nodes(), "", node).await?;
    let request = new_request(timeout);
    // A request with another wait is left from an interrupted drain of another client.
    if DrainRequest::of(&current).is_some_and(|r| r.wait_seconds == request.wait_seconds) {
        evict_all(client, &released(&current, &pods)).await?;
    } else if current.spec.unschedulable {
        patch_node(client, node, &request_patch(Some(request))).await?;
    }
    Ok(names(pods.iter()))
}

/// As [`evict_pods`], for the pods without a controller that use one of `claims`, each given as
/// `NAMESPACE/NAME`.
///
/// # Errors
/// The API server does not respond, or refuses a call.
pub async fn evict_unmanaged_users(
    client: &Client,
    node: &str,
    claims: &BTreeSet<String>,
) -> Result<String, CallError> {
    let mut pods = pods_of(client, node).await?;
    pods.retain(|pod| {
        let is_named = |name| claims.contains(&format!("{}/{name}", pod.metadata.namespace));
        filter(pod) == DrainFilter::Unmanaged && pod.pvc_names().any(is_named)
    });
    evict_all(client, &pods).await?;
    Ok(names(pods.iter()))
}

/// The pods on a node.
///
/// # Errors
/// The API server does not respond, or refuses the call.
pub async fn pods_of(client: &Client, node: &str) -> Result<Vec<Pod>, CallError> {
    let params = ListParams {
        field_selector: format!("spec.nodeName={node}"),
        ..ListParams::default()
    };
    client.list(known::pods(), params).await
}

/// A pod whose eviction is refused, as one with two disruption budgets, does not keep the others.
async fn evict_all(client: &Client, pods: &[Pod]) -> Result<(), CallError> {
    let mut result = Ok(());
    for pod in pods.iter().filter(|p| !p.metadata.is_deleting()) {
        match evict(client, pod).await {
            Err(e @ CallError::Unavailable { .. }) => return Err(e),
            evicted => result = result.and(evicted),
        }
    }
    result
}

async fn evict(client: &Client, pod: &Pod) -> Result<(), CallError> {
    match client.evict(&pod.metadata, false).await {
        Err(e) if e.is_not_found() || e.is_conflict() => Ok(()),
        Err(CallError::Refused(e)) if is_postponed(&e) => Ok(()),
        other => other,
    }
}

/// Whether a PodDisruptionBudget blocks the eviction for now, or the pod goes with its namespace.
fn is_postponed(error: &ApiError) -> bool {
    let mut causes = error.0.causes.iter();
    error.reason() == Reason::TooManyRequests || causes.any(|c| c.reason == "NamespaceTerminating")
}

/// Asks the masters to delete the Node, and returns whether they have within `timeout`. They keep a
/// Node that an administrator has restricted.
///
/// # Errors
/// The API server does not respond, or refuses the call.
pub async fn request_deletion(
    client: &Client,
    node: &str,
    timeout: Duration,
) -> Result<bool, DrainError> {
    let patch =
        model!(core_v1::Node, {"metadata": {"annotations": {NODE_LEFT_ANNOTATION: "true"}}});
    let start = tokio::time::Instant::now();
    loop {
        let marked = client.patch(known::nodes(), ("", node), "", PatchKind::Merge, &patch);
        match marked.await {
            Err(e) if e.is_not_found() || e.is_node_deleted() => return Ok(true),
            // The deletion closes the connections of the node.
            Err(CallError::Unavailable { .. }) if start.elapsed() < timeout => {}
            marked => drop(marked?),
        }
        if start.elapsed() >= timeout {
            return Ok(false);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use kontiki_api::well_known::MIRROR_POD_ANNOTATION;
    use kontiki_reconcile::drain::PodDrainState;
    use kontiki_reconcile::fake::FakeApi;

    use super::*;

    fn pod(name: &str, owner: Option<&str>) -> Value {
        let owners: Vec<Value> = owner
            .map(|kind| json!({"apiVersion": "apps/v1", "kind": kind, "name": "o", "uid": "o", "controller": true}))
            .into_iter()
            .collect();
        json!({
            "metadata": {"name": name, "namespace": "ns", "ownerReferences": owners},
            "spec": {"nodeName": "w1"}, "status": {"phase": "Running"},
        })
    }

    fn options(seconds: u64, force: bool) -> DrainOptions {
        let timeout = Duration::from_secs(seconds);
        DrainOptions { timeout, force }
    }

    fn cluster(pods: &[Value]) -> (FakeApi, Client) {
        let api = FakeApi::default();
        api.put(
            known::nodes(),
            json!({"metadata": {"name": "w1"}, "spec": {}}),
        );
        for p in pods {
            api.put(known::pods(), p.clone());
        }
        let client = Client::new(api.api(), "test");
        (api, client)
    }

    /// Cordons the node, and takes the step that writes the request and the one after it.
    async fn evict_once(client: &Client) -> Result<String, CallError> {
        patch_node(client, "w1", &json!({"spec": {"unschedulable": true}})).await?;
        let timeout = Duration::from_secs(600);
        evict_pods(client, "w1", false, timeout).await?;
        evict_pods(client, "w1", false, timeout).await
    }

    fn status(state: PodDrainState) -> DrainStatus {
        DrainStatus {
            since: Timestamp::UNIX_EPOCH,
            pods: [("ns/a".to_owned(), state)].into(),
        }
    }

    fn evictions(api: &FakeApi) -> usize {
        let requests = api.requests();
        requests
            .iter()
            .filter(|r| r.subresource == "eviction")
            .count()
    }

    #[test]
    fn a_pod_is_held_for_a_bounded_time_whatever_the_leader_does() {
        let request = DrainRequest {
            time: Timestamp::UNIX_EPOCH,
            wait_seconds: 300,
        };
        for (owner, state, second, expected) in [
            ("ReplicaSet", None, 29, true),
            ("ReplicaSet", None, 30, false),
            ("StatefulSet", None, 0, false),
            ("ReplicaSet", Some(PodDrainState::Surging), 329, true),
            ("ReplicaSet", Some(PodDrainState::Surging), 330, false),
            ("ReplicaSet", Some(PodDrainState::Replaced), 0, false),
        ] {
            let pod = kontiki_json::from_value(pod("a", Some(owner))).unwrap();
            let now = Timestamp::from_second(second).unwrap();
            let held = is_held(&pod, request, state.map(status).as_ref(), now);
            assert_eq!(held, expected, "{owner} {state:?} {second}");
        }
    }

    #[tokio::test]
    async fn a_pod_is_evicted_once_the_leader_releases_it() {
        let (api, client) = cluster(&[pod("a", Some("ReplicaSet"))]);
        api.fail_when(|r| {
            let busy = || ApiError::new(Reason::TooManyRequests, "a budget");
            (r.subresource == "eviction").then(|| CallError::Refused(busy()))
        });
        assert_eq!(evict_once(&client).await.unwrap(), "ns/a");
        for (state, expected) in [(PodDrainState::Surging, 0), (PodDrainState::Replaced, 2)] {
            let text = Value::serialized(&status(state)).to_string();
            let answer = json!({"metadata": {"annotations": {STATUS_ANNOTATION: text}}});
            patch_node(&client, "w1", &answer).await.unwrap();
            evict_once(&client).await.unwrap();
            assert_eq!(evictions(&api), expected, "{state:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_uncordon_cancels_the_drain_and_its_request() {
        let (api, client) = cluster(&[pod("a", Some("ReplicaSet"))]);
        let has_request =
            |node: &Value| node["metadata"]["annotations"][REQUEST_ANNOTATION].is_string();
        let uncordon = async {
            api.wait_for(known::nodes(), "have the request", |n| has_request(&n[0]))
                .await;
            patch_node(&client, "w1", &json!({"spec": {"unschedulable": false}})).await
        };
        let (drained, _) = tokio::join!(drain(&client, "w1", options(120, false)), uncordon);
        assert!(matches!(drained, Err(DrainError::Cancelled)), "{drained:?}");
        assert!(!has_request(&api.objects(known::nodes())[0]));
        assert_eq!(evictions(&api), 0);
    }

    #[test]
    fn pods_are_filtered_as_kubectl_drain_does() {
        let filter_pod = |v: Value| filter(&kontiki_json::from_value(v).expect("a pod"));
        assert_eq!(filter_pod(pod("a", Some("ReplicaSet"))), DrainFilter::Evict);
        assert_eq!(filter_pod(pod("a", Some("DaemonSet"))), DrainFilter::Skip);
        assert_eq!(filter_pod(pod("a", None)), DrainFilter::Unmanaged);
        let mut mirror = pod("a", Some("Node"));
        mirror["metadata"]["annotations"][MIRROR_POD_ANNOTATION] = "x".into();
        assert_eq!(filter_pod(mirror), DrainFilter::Skip);
        let mut done = pod("a", None);
        done["status"]["phase"] = "Succeeded".into();
        assert_eq!(filter_pod(done), DrainFilter::Evict);
    }

    #[tokio::test]
    async fn a_node_with_daemonset_pods_only_is_drained_at_once() {
        let (api, client) = cluster(&[pod("own", Some("DaemonSet"))]);
        drain(&client, "w1", options(0, false))
            .await
            .expect("drained");
        let node = api.object(known::nodes(), "", "w1").expect("it is there");
        assert_eq!(node["spec"]["unschedulable"], true);
        let request = || request_deletion(&client, "w1", Duration::ZERO);
        assert!(!request().await.expect("requested"));
        api.remove(known::nodes(), "", "w1");
        assert!(request().await.expect("it is gone"));
        drain(&client, "w1", options(0, false))
            .await
            .expect("nothing to drain");
    }

    #[tokio::test]
    async fn unmanaged_pods_are_refused_by_name() {
        let (_api, client) = cluster(&[pod("a", None), pod("b", Some("ReplicaSet"))]);
        let e = drain(&client, "w1", options(60, false))
            .await
            .expect_err("a has no controller");
        assert!(e.to_string().starts_with("ns/a would be lost"), "{e}");
    }

    #[tokio::test(start_paused = true)]
    async fn evictions_blocked_by_a_budget_are_retried_until_the_timeout() {
        let (api, client) = cluster(&[pod("a", Some("StatefulSet"))]);
        api.fail_when(|r| {
            let busy = || ApiError::new(Reason::TooManyRequests, "a budget");
            (r.subresource == "eviction").then(|| CallError::Refused(busy()))
        });
        let e = drain(&client, "w1", options(5, false))
            .await
            .expect_err("it stays");
        assert!(
            e.to_string().starts_with("ns/a did not end within 5 s"),
            "{e}"
        );
        let tries = evictions(&api);
        assert!(tries > 5, "{tries}");
        drain(&client, "w1", options(5, true))
            .await
            .expect("forced");
    }

    #[tokio::test]
    async fn a_pod_of_a_terminating_namespace_is_waited_for() {
        let (api, client) = cluster(&[pod("a", Some("StatefulSet"))]);
        api.fail_when(|r| {
            let mut error = ApiError::new(Reason::Forbidden, "the namespace is being terminated");
            error.0.causes.push(kontiki_api::Cause {
                reason: "NamespaceTerminating".into(),
                message: String::new(),
                field: "metadata.namespace".into(),
            });
            (r.subresource == "eviction").then_some(CallError::Refused(error))
        });
        let left = evict_once(&client).await;
        assert_eq!(left.expect("it is no error"), "ns/a");
    }

    #[tokio::test]
    async fn a_refused_eviction_does_not_keep_the_other_pods() {
        let (api, client) = cluster(&["a", "b"].map(|name| pod(name, Some("StatefulSet"))));
        api.fail_when(|r| {
            let error = || CallError::Refused(ApiError::internal("it has two budgets"));
            (r.subresource == "eviction").then(error)
        });
        let error = evict_once(&client).await.expect_err("refused");
        assert!(error.to_string().contains("two budgets"), "{error}");
        assert_eq!(evictions(&api), 2);
    }
}
