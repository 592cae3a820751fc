//! Routes the requests to the kubelet's server to their handlers, after checking access.

use std::sync::Arc;

use http::{Method, Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use kontiki_api::{ApiError, Reason};
use kontiki_base::{Metrics, metrics};
use kontiki_json::Value;
use kontiki_listener::{HttpPeer, HttpRequest};
use kontiki_volumejobs::protocol;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;

use super::ServerState;
use super::containers::ContainerRef;
use super::peer::Peer;
use super::query::KubeletQuery;
use super::response::{self, KubeletResponseBody};
use super::streams::StreamKind;
use super::system_usage::SystemUsage;
use super::{cadvisor, container_logs, node_logs, resource_metrics, stats, streams, summary};

const PROMETHEUS_CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The labels of the request counter.
#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub(super) struct KubeletRequestLabels {
    path: &'static str,
    code: u16,
}

pub(super) fn requests_metric(metrics: &Metrics) -> Family<KubeletRequestLabels, Counter> {
    metrics.register(
        "kubelet_http_requests",
        "HTTP requests to the kubelet.",
        Family::default(),
    )
}

/// The handler of a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum KubeletRoute<'a> {
    Health,
    Pods,
    RunningPods,
    Metrics,
    ResourceMetrics,
    CadvisorMetrics,
    ProbeMetrics,
    Configuration,
    /// `/logs`, with the remaining path.
    NodeLogs(&'a str),
    Summary,
    UsageHistory,
    NodeLoad,
    /// With the pod's namespace and name.
    PodLoad(&'a str, &'a str),
    Diagnostics(&'a str),
    VolumeJobs,
    ContainerLogs(ContainerRef<'a>),
    Stream(StreamKind, ContainerRef<'a>),
}

impl<'a> KubeletRoute<'a> {
    fn parse(path: &'a str) -> Option<KubeletRoute<'a>> {
        let parts: Vec<&str> = path.trim_matches('/').split('/').collect();
        let container_ref = |has_container: bool| -> Option<ContainerRef<'a>> {
            let (namespace, pod, uid, container) = match (parts.get(1..)?, has_container) {
                ([n, p, u, c], true) => (n, p, Some(*u), *c),
                ([n, p, c], true) => (n, p, None, *c),
                ([n, p, u], false) => (n, p, Some(*u), ""),
                ([n, p], false) => (n, p, None, ""),
                _ => return None,
            };
            Some(ContainerRef {
                namespace,
                pod,
                uid,
                container_name: container,
            })
        };
        Some(match (parts[0], &parts[1..]) {
            ("healthz", []) => KubeletRoute::Health,
            ("pods", []) => KubeletRoute::Pods,
            ("runningpods", []) => KubeletRoute::RunningPods,
            ("metrics", []) => KubeletRoute::Metrics,
            ("metrics", ["resource"]) => KubeletRoute::ResourceMetrics,
            ("metrics", ["cadvisor"]) => KubeletRoute::CadvisorMetrics,
            ("metrics", ["probes"]) => KubeletRoute::ProbeMetrics,
            ("configz", []) => KubeletRoute::Configuration,
            ("logs", _) => {
                KubeletRoute::NodeLogs(path.trim_start_matches('/').strip_prefix("logs")?)
            }
            ("stats", ["summary"]) => KubeletRoute::Summary,
            ("stats", ["history"]) => KubeletRoute::UsageHistory,
            ("stats", ["load"]) => KubeletRoute::NodeLoad,
            ("stats", ["load", namespace, pod]) => KubeletRoute::PodLoad(namespace, pod),
            ("diagnostics", [part]) => KubeletRoute::Diagnostics(part),
            _ if path == protocol::PATH => KubeletRoute::VolumeJobs,
            ("containerLogs", [_, _, _]) => KubeletRoute::ContainerLogs(container_ref(true)?),
            ("exec", _) => KubeletRoute::Stream(StreamKind::Exec, container_ref(true)?),
            ("attach", _) => KubeletRoute::Stream(StreamKind::Attach, container_ref(true)?),
            ("portForward", _) => {
                KubeletRoute::Stream(StreamKind::PortForward, container_ref(false)?)
            }
            _ => return None,
        })
    }

    fn label(self) -> &'static str {
        match self {
            KubeletRoute::Health => "healthz",
            KubeletRoute::Pods => "pods",
            KubeletRoute::RunningPods => "runningpods",
            KubeletRoute::Metrics
            | KubeletRoute::ResourceMetrics
            | KubeletRoute::CadvisorMetrics
            | KubeletRoute::ProbeMetrics => "metrics",
            KubeletRoute::Configuration => "configz",
            KubeletRoute::NodeLogs(_) => "logs",
            KubeletRoute::Summary
            | KubeletRoute::UsageHistory
            | KubeletRoute::NodeLoad
            | KubeletRoute::PodLoad(..) => "stats",
            KubeletRoute::Diagnostics(_) => "diagnostics",
            KubeletRoute::VolumeJobs => "volume-jobs",
            KubeletRoute::ContainerLogs(_) => "containerLogs",
            KubeletRoute::Stream(StreamKind::Exec, _) => "exec",
            KubeletRoute::Stream(StreamKind::Attach, _) => "attach",
            KubeletRoute::Stream(StreamKind::PortForward, _) => "portForward",
        }
    }

    fn allows(self, method: &Method) -> bool {
        match self {
            KubeletRoute::Stream(..) | KubeletRoute::NodeLogs(_) => {
                [Method::GET, Method::POST].contains(method)
            }
            KubeletRoute::ContainerLogs(_) => method == Method::GET,
            KubeletRoute::VolumeJobs => method == Method::POST,
            _ => [Method::GET, Method::HEAD].contains(method),
        }
    }
}

/// Handles a request. The connection of an authorized client is exempt
/// from the timeout for anonymous clients.
pub(super) async fn handle(
    state: &Arc<ServerState>,
    peer: &Peer,
    connection: &HttpPeer,
    req: HttpRequest,
) -> Response<KubeletResponseBody> {
    let path = req.uri().path().to_owned();
    if let Some(witness) = &state.witness
        && path == kontiki_fencing::WITNESS_PATH
    {
        return response::json(&Value::serialized(&witness.answer()));
    }
    let route = KubeletRoute::parse(&path);
    let is_stream = matches!(route, Some(KubeletRoute::Stream(..)));
    let (method, headers) = (req.method(), req.headers());
    let access = &state.access;
    let result = match access.check(peer, method, &path, headers, is_stream).await {
        Err(e) => Err(e),
        Ok(()) => {
            connection.set_authenticated();
            match route {
                None => Err(ApiError::new(Reason::NotFound, "404 page not found")),
                Some(r) if !r.allows(method) => Err(ApiError::new(
                    Reason::MethodNotAllowed,
                    "the server does not allow this method on the requested resource",
                )),
                Some(r) => dispatch(state, r, req).await,
            }
        }
    };
    let response = result.unwrap_or_else(|e| response::error(&e));
    let labels = KubeletRequestLabels {
        path: route.map_or("", KubeletRoute::label),
        code: response.status().as_u16(),
    };
    state.request_counter.get_or_create(&labels).inc();
    if response.status() == StatusCode::INTERNAL_SERVER_ERROR {
        tracing::debug!("a request failed");
    }
    response
}

/// Joins two texts of OpenMetrics, of which the second may be empty.
fn join_metrics(first: String, second: &str) -> String {
    match first.strip_suffix("# EOF\n") {
        Some(families) if !second.is_empty() => [families, second].concat(),
        _ => first,
    }
}

async fn dispatch(
    state: &Arc<ServerState>,
    route: KubeletRoute<'_>,
    req: HttpRequest,
) -> Result<Response<KubeletResponseBody>, ApiError> {
    let query = KubeletQuery::parse(req.uri().query());
    Ok(match route {
        KubeletRoute::Health => response::text("text/plain; charset=utf-8", "ok".into()),
        KubeletRoute::Pods => {
            response::json(&stats::pod_list(&state.pods.list().unwrap_or_default()))
        }
        KubeletRoute::RunningPods => response::json(&stats::running_pods(&state.runtime).await?),
        KubeletRoute::Metrics => {
            let others = match &state.diagnostics {
                Some(diagnostics) => diagnostics.metrics().await,
                None => String::new(),
            };
            let text = join_metrics(state.metrics.encode(), &others);
            response::text(metrics::CONTENT_TYPE, text)
        }
        KubeletRoute::ResourceMetrics => {
            let groups = state.stats_sources.sample_cgroups(&state.runtime).await?;
            let text = resource_metrics::encode(&groups, &SystemUsage::of_node());
            response::text(PROMETHEUS_CONTENT_TYPE, text)
        }
        KubeletRoute::CadvisorMetrics => {
            let groups = state.stats_sources.sample_cgroups(&state.runtime).await?;
            let text = cadvisor::encode(&state.stats_sources, &groups);
            response::text(PROMETHEUS_CONTENT_TYPE, text)
        }
        KubeletRoute::ProbeMetrics => {
            response::text(metrics::CONTENT_TYPE, state.probe_metrics.encode())
        }
        KubeletRoute::Configuration => response::json(&state.configuration),
        KubeletRoute::NodeLogs(path) => {
            node_logs::handle(node_logs::LOG_DIR.as_ref(), path, &query).await?
        }
        KubeletRoute::Summary => {
            let summary = summary::handle(state, query.flag("only_cpu_and_memory"));
            response::json(&Value::serialized(&Box::pin(summary).await?))
        }
        KubeletRoute::UsageHistory => response::json(&state.usage_history.samples()),
        KubeletRoute::NodeLoad => {
            response::json(&Value::serialized(&state.load_history.of_node().await))
        }
        KubeletRoute::PodLoad(namespace, pod) => {
            let load = state.load_history.of_pod(namespace, pod).await?;
            response::json(&Value::serialized(&load))
        }
        KubeletRoute::Diagnostics(part) => {
            let missing = || ApiError::new(Reason::NotFound, "this kubelet has no diagnostics");
            let diagnostics = state.diagnostics.as_ref().ok_or_else(missing)?;
            response::json(&diagnostics.part(part).await?)
        }
        KubeletRoute::VolumeJobs => {
            let missing = || ApiError::new(Reason::NotFound, "this kubelet copies no volumes");
            let jobs = state.volume_jobs.as_ref().ok_or_else(missing)?;
            let request = Limited::new(req.into_body(), protocol::MESSAGE_BYTES_MAX).collect();
            let request = (request.await).map_err(|e| ApiError::bad_request(e.to_string()))?;
            let reply = jobs.handle(request.to_bytes()).await;
            response::with_content_type("application/octet-stream", response::full_body(reply))
        }
        KubeletRoute::ContainerLogs(container) => {
            container_logs::handle(state, container, &query).await?
        }
        KubeletRoute::Stream(kind, container) => {
            streams::handle(state, kind, container, &query, req).await?
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joined_metrics_end_once() {
        let own = || "a 1\n# EOF\n".to_owned();
        assert_eq!(join_metrics(own(), "b 2\n# EOF\n"), "a 1\nb 2\n# EOF\n");
        assert_eq!(join_metrics(own(), ""), own());
    }

    #[test]
    fn paths_name_pods_and_containers() {
        let container = ContainerRef {
            namespace: "n",
            pod: "p",
            uid: None,
            container_name: "c",
        };
        assert_eq!(
            KubeletRoute::parse("/containerLogs/n/p/c"),
            Some(KubeletRoute::ContainerLogs(container))
        );
        assert_eq!(
            KubeletRoute::parse("/exec/n/p/c"),
            Some(KubeletRoute::Stream(StreamKind::Exec, container))
        );
        let with_uid = ContainerRef {
            uid: Some("u"),
            ..container
        };
        assert_eq!(
            KubeletRoute::parse("/attach/n/p/u/c"),
            Some(KubeletRoute::Stream(StreamKind::Attach, with_uid))
        );
        let pod = ContainerRef {
            container_name: "",
            ..container
        };
        assert_eq!(
            KubeletRoute::parse("/portForward/n/p"),
            Some(KubeletRoute::Stream(StreamKind::PortForward, pod))
        );
        assert_eq!(
            KubeletRoute::parse("/runningpods/"),
            Some(KubeletRoute::RunningPods)
        );
        let cadvisor = KubeletRoute::parse("/metrics/cadvisor");
        assert_eq!(cadvisor, Some(KubeletRoute::CadvisorMetrics));
        let log = KubeletRoute::parse("/logs/app/x.log");
        assert_eq!(log, Some(KubeletRoute::NodeLogs("/app/x.log")));
        for wrong in [
            "/",
            "/exec/n/p",
            "/exec",
            "/portForward/n",
            "/containerLogs/n/p/u/c",
            "/stats",
            "/pods/x",
        ] {
            assert_eq!(KubeletRoute::parse(wrong), None, "{wrong}");
        }
        assert!(!KubeletRoute::Pods.allows(&Method::DELETE));
        let allowed = [Method::POST, Method::HEAD].map(|m| KubeletRoute::NodeLogs("/").allows(&m));
        assert_eq!(allowed, [true, false]);
    }
}
