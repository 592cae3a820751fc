//! Finds the server to forward a `log`, `exec`, `attach`, `portforward` or `proxy` request to: a
//! kubelet, a pod, or an endpoint of a Service. Reads Pods, Nodes, Services and EndpointSlices from
//! the watch cache.

use std::sync::Arc;

use kontiki_api::field::{Error, Path};
use kontiki_api::{ApiError, Reason, catalogue, object};
use kontiki_json::Value;
use kontiki_model::core_v1::{Node, NodeAddressType, Pod};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use super::{StreamBackend, StreamUpstream};
use crate::config::FormerKubeletCa;
use crate::egress::service_endpoints::{self, ServiceEndpoint};
use crate::engine::request::{NODE_DIAGNOSTICS_PATHS, RequestQuery, ResourcePath};
use crate::engine::{Engine, TargetObject};
use crate::kinds::kind::Kind;
use kontiki_api::ObjectReader;

/// The default kubelet port, used if the Node reports none.
const KUBELET_PORT: u16 = 10250;
/// The types of node addresses by preference.
const ADDRESS_ORDER: [NodeAddressType; 4] = [
    NodeAddressType::InternalIP,
    NodeAddressType::InternalDNS,
    NodeAddressType::Hostname,
    NodeAddressType::ExternalIP,
];
/// The parameters that are forwarded to the kubelet for logs.
const LOG_PARAMETERS: [&str; 7] = [
    "follow",
    "previous",
    "sinceSeconds",
    "sinceTime",
    "timestamps",
    "tailLines",
    "limitBytes",
];
/// The flags of exec and attach, each with its name at the kubelet.
const STREAM_PARAMETERS: [(&str, &str); 4] = [
    ("stdin", "input"),
    ("stdout", "output"),
    ("stderr", "error"),
    ("tty", "tty"),
];

/// Finds the server that a request has to be forwarded to; `None` for the log of a pod without a
/// node, so that one pending pod does not fail `kubectl logs --selector`.
pub(crate) async fn locate_upstream(
    engine: &Engine,
    kind: &Arc<Kind>,
    path: &ResourcePath,
    query: &RequestQuery,
) -> Result<Option<StreamUpstream>, ApiError> {
    let (scheme, name, requested_port) = match path.subresource.as_str() {
        "proxy" => split_scheme_name_port(&path.name)
            .ok_or_else(|| invalid_target_error(kind, &path.name))?,
        _ => ("", path.name.as_str(), ""),
    };
    if path.subresource == "log" {
        validate_log_options(name, query)?;
    }
    let target = TargetObject {
        kind,
        namespace: &path.namespace,
        name,
    };
    let is_diagnosis = path.resource == "nodes"
        && requested_port.is_empty()
        && NODE_DIAGNOSTICS_PATHS.contains(&path.trailing_path.as_str());
    // Everything else needs a quorum: a master that is cut off may have outdated permissions.
    let stored = if is_diagnosis {
        engine.get_cached_syncing_on_miss(target).await?.decode()
    } else {
        engine.get(target, None).await?.decode()
    };
    let rest = if path.trailing_path.is_empty() {
        "/"
    } else {
        path.trailing_path.as_str()
    };
    let pod_upstream = |endpoint: ServiceEndpoint| StreamUpstream {
        node: endpoint.node,
        backend: StreamBackend::Pod,
        host: endpoint.host,
        port: endpoint.port,
        path: rest.to_owned(),
        forwards_query: true,
        tls: scheme == "https",
    };
    let upstream = match (path.resource.as_str(), path.subresource.as_str()) {
        ("nodes", _) => {
            let mut upstream = kubelet_upstream(&stored, rest)?;
            upstream.forwards_query = true;
            if !requested_port.is_empty() && requested_port != upstream.port.to_string() {
                upstream.backend = StreamBackend::OtherNodePort;
                upstream.port = port_number(kind, &path.name, requested_port)?;
                upstream.tls = scheme == "https";
            }
            Ok(upstream)
        }
        ("pods", "proxy") => {
            let host = Pod::of(&stored).status().pod_ip().get().to_owned();
            if host.is_empty() {
                return Err(ApiError::bad_request("address not allowed"));
            }
            let port = match requested_port {
                "" => first_port(&stored).unwrap_or(80),
                requested => port_number(kind, &path.name, requested)?,
            };
            let node = Pod::of(&stored).spec().node_name().get().to_owned();
            Ok(pod_upstream(ServiceEndpoint { node, host, port }))
        }
        ("services", _) => {
            service_endpoints::find_for_proxy(engine, &stored, requested_port).map(pod_upstream)
        }
        (_, "log") if Pod::of(&stored).spec().node_name().is_empty() => {
            return select_container(&stored, query, "log").map(|_| None);
        }
        (_, subresource) => kubelet_upstream_for_pod(engine, &stored, subresource, query),
    };
    upstream.map(Some)
}

/// Follows upstream's `ValidatePodLogOptions`. The kubelet refuses malformed values.
fn validate_log_options(pod: &str, query: &RequestQuery) -> Result<(), ApiError> {
    let mut errors = Vec::new();
    for (name, min) in [("tailLines", 0), ("limitBytes", 1), ("sinceSeconds", 1)] {
        if let Some(number) = query.get(name).parse::<i64>().ok().filter(|n| *n < min) {
            let why = format!("must be at least {min}");
            errors.push(Error::invalid(&Path::new(name), number, why));
        }
    }
    if !query.get("sinceSeconds").is_empty() && !query.get("sinceTime").is_empty() {
        let why = "sinceSeconds and sinceTime exclude each other";
        errors.push(Error::forbidden(&Path::new("[]"), why));
    }
    if query.has("stream") {
        let why = "the feature PodLogsQuerySplitStreams is off";
        errors.push(Error::forbidden(&Path::new("stream"), why));
    }
    if errors.is_empty() {
        return Ok(());
    }
    Err(ApiError::invalid("", "PodLogOptions", pod, &errors))
}

/// Splits the `scheme:name:port` of proxies. `None` for other schemes, a missing name or more
/// parts.
fn split_scheme_name_port(name: &str) -> Option<(&str, &str, &str)> {
    let parts: Vec<&str> = name.split(':').collect();
    let split = match parts[..] {
        [name] => ("", name, ""),
        [name, port] => ("", name, port),
        [scheme, name, port] => (scheme, name, port),
        _ => return None,
    };
    let (scheme, name, _) = split;
    (matches!(scheme, "" | "http" | "https") && !name.is_empty()).then_some(split)
}

/// The error for an invalid name, scheme or port.
fn invalid_target_error(kind: &Kind, name: &str) -> ApiError {
    let kind = kind.resource.kind.to_lowercase();
    ApiError::bad_request(format!("invalid {kind} request {name:?}"))
}

fn port_number(kind: &Kind, name: &str, port: &str) -> Result<u16, ApiError> {
    match port.parse() {
        Ok(0) | Err(_) => Err(invalid_target_error(kind, name)),
        Ok(port) => Ok(port),
    }
}

fn first_port(pod: &Value) -> Option<u16> {
    let containers = Pod::of(pod).spec().containers().iter();
    let port = containers.flat_map(|c| c.ports().iter()).next()?;
    u16::try_from(port.container_port().opt()?).ok()
}

/// A path of a node's kubelet.
pub(crate) fn kubelet_upstream(node: &Value, path: &str) -> Result<StreamUpstream, ApiError> {
    let addresses = Node::of(node).status().addresses();
    let address_of_type =
        |t: &NodeAddressType| addresses.find(|a| a.type_().is(*t)).address().opt();
    let host = ADDRESS_ORDER
        .iter()
        .find_map(address_of_type)
        .filter(|h| !h.is_empty());
    let Some(host) = host else {
        let why = format!(
            "no preferred addresses found for node {:?}; known addresses: []",
            object::name(node)
        );
        return Err(ApiError::new(Reason::Unknown, why));
    };
    let port = Node::of(node)
        .status()
        .daemon_endpoints()
        .kubelet_endpoint()
        .port()
        .opt();
    let port = port
        .and_then(|p| u16::try_from(p).ok())
        .filter(|p| *p != 0)
        .unwrap_or(KUBELET_PORT);
    let labels = Node::of(node).metadata().labels();
    let former_ca = FormerKubeletCa::parse(labels.entry(FormerKubeletCa::LABEL).get());
    Ok(StreamUpstream {
        node: object::name(node).to_owned(),
        backend: StreamBackend::Kubelet(former_ca),
        host: host.to_owned(),
        port,
        path: path.to_owned(),
        forwards_query: false,
        tls: true,
    })
}

/// The kubelet of the pod's node, for logs, exec, attach and port-forward.
fn kubelet_upstream_for_pod(
    engine: &Engine,
    pod: &Value,
    subresource: &str,
    query: &RequestQuery,
) -> Result<StreamUpstream, ApiError> {
    let (namespace, name) = (object::namespace(pod), object::name(pod));
    let node_name = Pod::of(pod).spec().node_name().get();
    let container = if subresource == "portforward" {
        String::new()
    } else {
        select_container(pod, query, subresource)?
    };
    if node_name.is_empty() {
        return Err(ApiError::bad_request(format!(
            "pod {name} does not have a host assigned"
        )));
    }
    let node = ObjectReader::get(engine, "", "nodes", "", node_name)
        .ok_or_else(|| ApiError::not_found(catalogue::known::nodes(), node_name))?;
    let path = match subresource {
        "log" => {
            let pairs = LOG_PARAMETERS
                .iter()
                .filter(|p| query.has(p))
                .map(|p| format!("{p}={}&", escape(query.get(p))));
            format!(
                "/containerLogs/{namespace}/{name}/{container}?{}",
                pairs.collect::<String>()
            )
        }
        "portforward" => {
            let ports: String = query
                .all("ports")
                .map(|p| format!("port={}&", escape(p)))
                .collect();
            format!("/portForward/{namespace}/{name}?{ports}")
        }
        action => {
            let streams: String = STREAM_PARAMETERS
                .iter()
                .filter(|(requested, _)| query.flag(requested))
                .map(|(_, parameter)| format!("{parameter}=1&"))
                .collect();
            let command: String = query
                .all("command")
                .map(|c| format!("command={}&", escape(c)))
                .collect();
            format!("/{action}/{namespace}/{name}/{container}?{streams}{command}")
        }
    };
    kubelet_upstream(&node, path.trim_end_matches(['&', '?']))
}

/// The container that the request names, or the only one.
fn select_container(
    pod: &Value,
    query: &RequestQuery,
    subresource: &str,
) -> Result<String, ApiError> {
    let name = object::name(pod);
    let spec = Pod::of(pod).spec();
    let [regular, init] = [spec.containers(), spec.init_containers()]
        .map(|all| Vec::from_iter(all.iter().map(|c| c.name().get())));
    let requested = query.get("container");
    if !requested.is_empty() {
        if spec.all_containers().any(|c| c.name().get() == requested) {
            return Ok(requested.to_owned());
        }
        return Err(ApiError::bad_request(match subresource {
            "log" => format!("container {requested} is not valid for pod {name}"),
            _ => format!("container not found (\"{requested}\")"),
        }));
    }
    match &regular[..] {
        [one] => Ok((*one).to_owned()),
        [] => Err(ApiError::bad_request(format!(
            "a container name must be specified for pod {name}"
        ))),
        many => {
            let init_hint = if init.is_empty() {
                String::new()
            } else {
                format!(" or one of the init containers: [{}]", init.join(" "))
            };
            Err(ApiError::bad_request(format!(
                "a container name must be specified for pod {name}, choose one of: [{}]{init_hint}",
                many.join(" ")
            )))
        }
    }
}

/// All but the unreserved characters of RFC 3986.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~');

/// Escapes a value for a query.
fn escape(value: &str) -> String {
    utf8_percent_encode(value, RESERVED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proxy_names_have_scheme_and_port() {
        assert_eq!(split_scheme_name_port("a"), Some(("", "a", "")));
        assert_eq!(split_scheme_name_port("a:80"), Some(("", "a", "80")));
        assert_eq!(
            split_scheme_name_port("https:a:http"),
            Some(("https", "a", "http"))
        );
        for invalid in ["", ":80", "ftp:a:80", "https:a:80:x"] {
            assert_eq!(split_scheme_name_port(invalid), None, "{invalid}");
        }
        assert_eq!(escape("a b&c"), "a%20b%26c");
    }
}
