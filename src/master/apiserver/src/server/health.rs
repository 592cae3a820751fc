//! The health endpoints `/healthz`, `/livez` and `/readyz`: runs their checks against the store and
//! the server's state, and formats the results.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use http::{Response, StatusCode};
use kontiki_base::Metrics;
use kontiki_cost::Mutex;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;

use crate::engine::Engine;
use crate::engine::request::RequestQuery;
use crate::server::body::Body;
use crate::server::respond;

/// The checks of `/healthz` and `/livez`, with upstream's names. `etcd` checks this master's own
/// store. The last one always passes: components of this process call the API directly, without a
/// loopback connection.
const LIVENESS_CHECKS: [&str; 4] = ["ping", "log", "etcd", "loopback-serving-certificate"];
/// The checks of `/readyz`.
const READINESS_CHECKS: [&str; 6] = [
    "ping",
    "log",
    "etcd-readiness",
    "informer-sync",
    CONTROLLERS_CHECK,
    "shutdown",
];
/// The names of upstream's post-start hooks, which all endpoints list as checks because scripts
/// exclude some of them by name.
const POST_START_HOOKS: [&str; 32] = [
    "autoregister-completion",
    "poststarthook/aggregator-reload-proxy-client-cert",
    "poststarthook/apiservice-discovery-controller",
    "poststarthook/apiservice-openapi-controller",
    "poststarthook/apiservice-openapiv3-controller",
    "poststarthook/apiservice-registration-controller",
    "poststarthook/apiservice-status-local-available-controller",
    "poststarthook/apiservice-status-remote-available-controller",
    "poststarthook/apiservice-wait-for-first-sync",
    "poststarthook/bootstrap-controller",
    "poststarthook/crd-informer-synced",
    "poststarthook/generic-apiserver-start-informers",
    "poststarthook/kube-apiserver-autoregistration",
    "poststarthook/peer-endpoint-reconciler-controller",
    "poststarthook/priority-and-fairness-config-consumer",
    "poststarthook/priority-and-fairness-config-producer",
    "poststarthook/priority-and-fairness-filter",
    "poststarthook/rbac/bootstrap-roles",
    "poststarthook/scheduling/bootstrap-system-priority-classes",
    "poststarthook/start-apiextensions-controllers",
    "poststarthook/start-apiextensions-informers",
    "poststarthook/start-apiserver-admission-initializer",
    "poststarthook/start-cluster-authentication-info-controller",
    "poststarthook/start-kube-aggregator-informers",
    "poststarthook/start-kube-apiserver-identity-lease-controller",
    "poststarthook/start-kube-apiserver-identity-lease-garbage-collector",
    "poststarthook/start-kubernetes-service-cidr-controller",
    "poststarthook/start-legacy-token-tracking-controller",
    "poststarthook/start-service-ip-repair-controllers",
    "poststarthook/start-system-namespaces-controller",
    "poststarthook/storage-object-count-tracker-hook",
    "poststarthook/storage-readiness",
];
/// Fails on a leader whose scheduler and controllers do not run.
const CONTROLLERS_CHECK: &str = "scheduler-and-controllers";

/// How long the store may take to confirm its quorum. A server that waits longer is not ready.
const READ_INDEX_TIME_MAX: Duration = Duration::from_secs(2);

/// The state of this server, as the checks report it.
#[derive(Default)]
pub(crate) struct Health {
    is_ready: AtomicBool,
    is_shutting_down: AtomicBool,
    controllers_failure: Mutex<Option<String>>,
    results: CheckMetrics,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct CheckLabels {
    name: &'static str,
    r#type: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct HealthResultLabels {
    #[prometheus(flatten)]
    check: CheckLabels,
    status: &'static str,
}

/// The results of the checks, for `/metrics/slis`.
struct CheckMetrics {
    registry: Metrics,
    states: Family<CheckLabels, Gauge>,
    counts: Family<HealthResultLabels, Counter>,
}

impl Default for CheckMetrics {
    fn default() -> CheckMetrics {
        let registry = Metrics::default();
        CheckMetrics {
            states: registry.register(
                "kubernetes_healthcheck",
                "Whether a health check passes",
                Family::default(),
            ),
            counts: registry.register(
                "kubernetes_healthchecks",
                "Health checks by result",
                Family::default(),
            ),
            registry,
        }
    }
}

impl CheckMetrics {
    fn record(&self, endpoint: &'static str, name: &'static str, passes: bool) {
        let check = CheckLabels {
            name,
            r#type: endpoint,
        };
        self.states.get_or_create(&check).set(passes.into());
        let status = if passes { "success" } else { "error" };
        let result = HealthResultLabels { check, status };
        self.counts.get_or_create(&result).inc();
    }
}

impl Health {
    /// Whether the caches are filled and the bootstrap objects exist.
    pub(crate) fn is_ready(&self) -> bool {
        self.is_ready.load(Ordering::Acquire)
    }

    pub(crate) fn set_ready(&self) {
        self.is_ready.store(true, Ordering::Release);
    }

    /// Makes `/readyz` fail, so that load balancers and agents stop sending requests to this
    /// server.
    pub(crate) fn set_shutting_down(&self) {
        self.is_shutting_down.store(true, Ordering::Release);
    }

    /// Records why the scheduler and controllers are not running although this master is the
    /// leader; `None` clears the failure.
    pub(crate) fn set_controllers_failure(&self, failure: Option<String>) {
        *self.controllers_failure.lock() = failure;
    }
}

/// The checks of an endpoint.
fn checks(endpoint: &str) -> Vec<&'static str> {
    let specific: &[&str] = match endpoint {
        "readyz" => &READINESS_CHECKS,
        _ => &LIVENESS_CHECKS,
    };
    specific.iter().chain(&POST_START_HOOKS).copied().collect()
}

/// Runs a check of an endpoint, and records its result.
async fn run_and_record_check(
    endpoint: &'static str,
    check: &'static str,
    engine: &Engine,
    health: &Health,
) -> Result<(), String> {
    let result = evaluate_check(check, engine, health).await;
    health.results.record(endpoint, check, result.is_ok());
    result
}

/// The response to `/metrics/slis`, as OpenMetrics text.
pub(crate) async fn sli_metrics(engine: &Engine, health: &Health) -> String {
    for endpoint in ["livez", "readyz"] {
        for check in checks(endpoint) {
            // The result is recorded in the metrics.
            drop(run_and_record_check(endpoint, check, engine, health).await);
        }
    }
    health.results.registry.encode()
}

async fn evaluate_check(check: &str, engine: &Engine, health: &Health) -> Result<(), String> {
    let (store, ready) = (engine.store(), health.is_ready());
    match check {
        // Checks only the local store: restarting this master would not restore a lost quorum.
        "etcd" => store.get(b"/", None).map(drop).map_err(|e| e.to_string()),
        "etcd-readiness" => {
            match tokio::time::timeout(READ_INDEX_TIME_MAX, store.read_index()).await {
                Ok(confirmed) => confirmed.map(drop).map_err(|e| e.to_string()),
                Err(_) => Err(format!(
                    "no quorum confirmed a read within {READ_INDEX_TIME_MAX:?}"
                )),
            }
        }
        CONTROLLERS_CHECK => health
            .controllers_failure
            .lock()
            .clone()
            .map_or(Ok(()), Err),
        "shutdown" if health.is_shutting_down.load(Ordering::Acquire) => {
            Err("process is shutting down".into())
        }
        "informer-sync" if !ready => Err("the caches are not filled yet".into()),
        // The bootstrap objects are created together.
        hook if !ready && POST_START_HOOKS.contains(&hook) => Err("not finished".into()),
        _ => Ok(()),
    }
}

/// The paths of the single checks, which the index of all paths lists.
pub(crate) fn paths() -> impl Iterator<Item = String> {
    ["healthz", "livez", "readyz"].into_iter().flat_map(|e| {
        let checks = checks(e).into_iter();
        checks.map(move |c| format!("/{e}/{c}"))
    })
}

/// Serves a health endpoint; `None` if the check does not exist.
pub(crate) async fn serve(
    path: &str,
    query: &RequestQuery,
    engine: &Engine,
    health: &Health,
) -> Option<Response<Body>> {
    let mut parts = path.trim_matches('/').splitn(2, '/');
    let endpoint = match parts.next() {
        Some("livez") => "livez",
        Some("readyz") => "readyz",
        _ => "healthz",
    };
    let all_checks = checks(endpoint);
    if let Some(requested) = parts.next() {
        let check = all_checks.into_iter().find(|c| *c == requested)?;
        return Some(
            match run_and_record_check(endpoint, check, engine, health).await {
                Ok(()) => {
                    let mut r = respond::text(StatusCode::OK, "ok");
                    r.headers_mut().remove("x-content-type-options");
                    r
                }
                Err(e) => respond::text(
                    StatusCode::INTERNAL_SERVER_ERROR,
                    format!("internal server error: {e}\n"),
                ),
            },
        );
    }
    let excluded: Vec<&str> = query.all("exclude").collect();
    let (mut lines, mut has_failed) = (String::new(), false);
    for &check in &all_checks {
        if excluded.contains(&check) {
            lines.push_str(&format!("[+]{check} excluded: ok\n"));
            continue;
        }
        match run_and_record_check(endpoint, check, engine, health).await {
            Ok(()) => lines.push_str(&format!("[+]{check} ok\n")),
            Err(e) => {
                tracing::debug!(endpoint, check, error = e, "health check failed");
                lines.push_str(&format!("[-]{check} failed: reason withheld\n"));
                has_failed = true;
            }
        }
    }
    let unknown = excluded.iter().filter(|e| !all_checks.contains(e));
    let names: Vec<String> = unknown.map(|u| format!("{u:?}")).collect();
    if !names.is_empty() {
        lines.push_str(&format!(
            "warn: some health checks cannot be excluded: no matches for {}\n",
            names.join(",")
        ));
    }
    Some(if has_failed {
        let text = format!("{lines}{endpoint} check failed\n");
        respond::text(StatusCode::INTERNAL_SERVER_ERROR, text)
    } else if query.has("verbose") {
        respond::text(StatusCode::OK, format!("{lines}{endpoint} check passed\n"))
    } else {
        respond::text(StatusCode::OK, "ok")
    })
}
