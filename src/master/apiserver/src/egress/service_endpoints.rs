//! Finds a ready endpoint of a Service in the cached EndpointSlices (upstream's
//! `proxy.ResolveEndpoint`), and runs the connections to it. A master connects to endpoints
//! directly, because it may run no service proxy.

use std::io;

use async_trait::async_trait;
use hyper::rt::Executor;
use kontiki_api::catalogue::known;
use kontiki_api::{ApiError, ObjectReader, Reason, object};
use kontiki_base::Tasks;
use kontiki_http::Connection;
use kontiki_json::Value;
use kontiki_model::core_v1::{Pod, Service, ServiceType};
use kontiki_model::discovery_v1::EndpointSlice;
use rand::seq::SliceRandom;

/// A ready endpoint of a Service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ServiceEndpoint {
    /// The node of the endpoint's pod; empty if the endpoint is not a pod.
    pub(crate) node: String,
    pub(crate) host: String,
    pub(crate) port: u16,
}

/// Connects to the endpoints of Services.
#[async_trait]
pub(crate) trait EndpointDialer: Send + Sync {
    async fn dial(&self, endpoint: &ServiceEndpoint) -> io::Result<Connection>;
}

/// Runs the connections of a client, and hyper's tasks for them, until they are closed or the
/// server stops.
#[derive(Clone)]
pub(crate) struct ConnectionExecutor {
    pub(crate) name: &'static str,
    pub(crate) tasks: Tasks,
}

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for ConnectionExecutor {
    fn execute(&self, future: F) {
        // A transient task may end at any time, and its panic is only logged.
        self.tasks
            .spawn_transient_until_cancelled(self.name, future);
    }
}

/// The address of a webhook or an extension server: the external name of its Service, or a random
/// one of the ready endpoints.
///
/// # Errors
/// There is no such Service or port, or no ready endpoint.
pub(crate) fn resolve(
    objects: &dyn ObjectReader,
    (namespace, name): (&str, &str),
    port: i64,
) -> Result<ServiceEndpoint, String> {
    let service = objects.get("", "services", namespace, name);
    let service = service.ok_or_else(|| format!("service {name:?} not found"))?;
    let spec = Service::of(&service).spec();
    if spec.type_().is(ServiceType::ExternalName) {
        return Ok(ServiceEndpoint {
            node: String::new(),
            host: spec.external_name().get().to_owned(),
            port: u16::try_from(port).map_err(|e| e.to_string())?,
        });
    }
    find(objects, &service, &port.to_string()).map_err(|e| e.to_string())
}

/// A random one of the ready endpoints that are pods in the Service's namespace. Users reach no
/// other address through the `proxy` subresource, because they may be able to write any address
/// into an EndpointSlice.
///
/// # Errors
/// 503: there is no such port, or no such endpoint. 404: the Service has no Endpoints object
/// either.
pub(crate) fn find_for_proxy(
    objects: &dyn ObjectReader,
    service: &Value,
    port: &str,
) -> Result<ServiceEndpoint, ApiError> {
    let (namespace, name) = (object::namespace(service), object::name(service));
    let is_pod = |target: &str, host: &str| {
        let pod = objects
            .get("", "pods", namespace, target)
            .unwrap_or_default();
        let addresses = Pod::of(&pod).status().pod_ips();
        addresses.iter().any(|a| a.ip().get() == host)
    };
    ready_endpoint(objects, service, port, &is_pod)?.ok_or_else(|| {
        match objects.get("", "endpoints", namespace, name) {
            Some(_) => no_endpoints(service),
            None => {
                // Upstream's details name the resource of the request.
                let mut missing = ApiError::not_found(known::services(), name);
                missing.0.message = format!("endpoints {name:?} not found");
                missing
            }
        }
    })
}

/// A random one of the ready endpoints behind a port of a Service. The port is a name or a number;
/// an empty one is the first.
fn find(
    objects: &dyn ObjectReader,
    service: &Value,
    port: &str,
) -> Result<ServiceEndpoint, ApiError> {
    ready_endpoint(objects, service, port, &|_, _| true)?.ok_or_else(|| no_endpoints(service))
}

fn no_endpoints(service: &Value) -> ApiError {
    let why = format!(
        "no endpoints available for service {:?}",
        object::name(service)
    );
    ApiError::new(Reason::ServiceUnavailable, why)
}

/// A random one of the ready endpoints that `is_allowed` accepts. It gets the name in an endpoint's
/// `targetRef`, and its address.
fn ready_endpoint(
    objects: &dyn ObjectReader,
    service: &Value,
    port: &str,
    is_allowed: &dyn Fn(&str, &str) -> bool,
) -> Result<Option<ServiceEndpoint>, ApiError> {
    let (namespace, name) = (object::namespace(service), object::name(service));
    let service_port = Service::of(service)
        .spec()
        .ports()
        .find(|p| port.is_empty() || p.name().get() == port || p.port().get().to_string() == port);
    if !service_port.is_set() && port.parse::<u16>().is_ok() {
        let why = format!("no service port {port} found for service {name:?}");
        return Err(ApiError::new(Reason::ServiceUnavailable, why));
    }
    let port_name = service_port.present().map_or(port, |p| p.name().get());
    let mut ready = ready_endpoints(objects, (namespace, name), port_name).unwrap_or_default();
    ready.shuffle(&mut rand::rng());
    let found = ready
        .into_iter()
        .find(|(target, e)| is_allowed(target, &e.host));
    Ok(found.map(|(_, endpoint)| endpoint))
}

/// The ready endpoints behind the port with this name, each with the name in its `targetRef`.
/// `None` if the Service has no EndpointSlice.
pub(super) fn ready_endpoints(
    objects: &dyn ObjectReader,
    (namespace, name): (&str, &str),
    port_name: &str,
) -> Option<Vec<(String, ServiceEndpoint)>> {
    let mut ready = None::<Vec<_>>;
    let visit = &mut |slice: &Value| {
        let slice = EndpointSlice::of(slice);
        if slice
            .metadata()
            .labels()
            .entry("kubernetes.io/service-name")
            .get()
            != name
        {
            return;
        }
        let ready = ready.get_or_insert_default();
        let port = slice
            .ports()
            .find(|p| p.name().get() == port_name)
            .port()
            .opt();
        let Some(port) = port.and_then(|port| u16::try_from(port).ok()) else {
            return;
        };
        for endpoint in slice.endpoints().iter() {
            if let Some(host) = endpoint.addresses().item(0).opt()
                && endpoint.conditions().ready().opt() != Some(false)
            {
                let (node, host) = (endpoint.node_name().get().into(), host.into());
                ready.push((
                    endpoint.target_ref().name().get().into(),
                    ServiceEndpoint { node, host, port },
                ));
            }
        }
    };
    objects.for_each_in_namespace("discovery.k8s.io", "endpointslices", namespace, visit);
    ready
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;
    use kontiki_model::FakeObjectReader;

    use super::*;

    #[test]
    fn ready_endpoints_are_found_by_port() {
        let slice = |namespace: &str, address: &str| {
            let metadata = json!({"name": "s", "namespace": namespace, "labels": {"kubernetes.io/service-name": "s"}});
            let endpoints = json!([
                {"addresses": ["10.0.0.1"], "conditions": {"ready": false}},
                {"addresses": [address], "nodeName": "n", "conditions": {"ready": true}},
            ]);
            let slice = json!({"metadata": metadata, "ports": [{"name": "web", "port": 8443}], "endpoints": endpoints});
            ("discovery.k8s.io", "endpointslices", slice)
        };
        let objects = FakeObjectReader(vec![slice("a", "10.0.0.2"), slice("b", "10.0.0.3")]);
        let service = json!({"metadata": {"name": "s", "namespace": "a"}, "spec": {"ports": [{"name": "web", "port": 443}]}});
        let found = |port| find(&objects, &service, port).map_err(|e| e.to_string());
        let expected = ServiceEndpoint {
            node: "n".into(),
            host: "10.0.0.2".into(),
            port: 8443,
        };
        for port in ["", "443", "web"] {
            assert_eq!(found(port), Ok(expected.clone()));
        }
        assert_eq!(
            found("444"),
            Err("no service port 444 found for service \"s\"".into())
        );
        assert_eq!(
            found("other"),
            Err("no endpoints available for service \"s\"".into())
        );
    }

    #[test]
    fn an_unknown_port_name_does_not_reach_the_unnamed_port() {
        let labels = json!({"kubernetes.io/service-name": "s"});
        let metadata = json!({"name": "s", "namespace": "a", "labels": labels});
        let endpoints = json!([{"addresses": ["10.0.0.2"]}]);
        let slice = json!({"metadata": metadata, "ports": [{"port": 80}], "endpoints": endpoints});
        let objects = FakeObjectReader(vec![("discovery.k8s.io", "endpointslices", slice)]);
        let service = json!({"metadata": metadata, "spec": {"ports": [{"port": 80}]}});
        assert!(find(&objects, &service, "80").is_ok());
        assert!(find(&objects, &service, "other").is_err());
    }

    #[test]
    fn an_external_name_needs_no_endpoints() {
        let spec = json!({"type": "ExternalName", "externalName": "hooks.example.com"});
        let service = json!({"metadata": {"name": "s", "namespace": "a"}, "spec": spec});
        let objects = FakeObjectReader(vec![("", "services", service)]);
        let found = resolve(&objects, ("a", "s"), 8443).expect("an address");
        assert_eq!((&*found.host, found.port), ("hooks.example.com", 8443));
    }

    #[test]
    fn the_proxy_reaches_only_pods_of_the_namespace() {
        let service =
            json!({"metadata": {"name": "s", "namespace": "a"}, "spec": {"ports": [{"port": 80}]}});
        let host = |pod_namespace: &str, address: &str| {
            let metadata = json!({"name": "s", "namespace": "a", "labels": {"kubernetes.io/service-name": "s"}});
            let endpoints = json!([{"addresses": ["192.0.2.1"]}, {"addresses": [address], "targetRef": {"name": "p"}}]);
            let slice =
                json!({"metadata": metadata, "ports": [{"port": 80}], "endpoints": endpoints});
            let pod = json!({"metadata": {"name": "p", "namespace": pod_namespace}, "status": {"podIPs": [{"ip": "10.0.0.2"}]}});
            let objects = FakeObjectReader(vec![
                ("discovery.k8s.io", "endpointslices", slice),
                ("", "pods", pod),
            ]);
            find_for_proxy(&objects, &service, "")
                .ok()
                .map(|found| found.host)
        };
        assert_eq!(host("a", "10.0.0.2").as_deref(), Some("10.0.0.2"));
        assert_eq!(host("b", "10.0.0.2"), None);
        assert_eq!(host("a", "10.0.0.3"), None);
    }
}
