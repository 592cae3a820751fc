//! The Endpoints controller: writes an Endpoints object for each Service with a selector. It has
//! the same content as the EndpointSlices, in the older form that some clients still read.

use std::sync::Arc;

use async_trait::async_trait;
use kontiki_api::catalogue::known;
use kontiki_api::model;
use kontiki_api::well_known::HEADLESS_SERVICE_LABEL;
use kontiki_json::Value;
use kontiki_model::core_v1;
use kontiki_reconcile::{Action, CallError, Informer, NO_SUBRESOURCE, Reconciler};

use crate::cached_client::CachedClient;
use crate::context::{ControllerContext, ControllerKey, key_of, queue_of_keys};
use crate::controller_utils::{OwnWrites, ReconcileThrottle};
use crate::discovery::endpoint_utils::{
    enqueue_services_of_pods, has_managed_endpoints, selects, should_pod_be_in_endpoints,
};
use crate::discovery::endpointslice::plan::group_endpoints_by_ports;
use crate::discovery::silent_nodes::{FindSilentNodes, SilentNodes};
use crate::views::{Endpoint, EndpointPort, Endpoints, Pod, Service};
use crate::writes::{is_namespace_terminating, replace_map_patch};

const WORKERS: usize = 5;
/// The maximum number of addresses in an Endpoints object (upstream's `maxCapacity`). Further
/// addresses are dropped, and an annotation reports the truncation.
pub const ADDRESSES_MAX: usize = 1000;
const OVER_CAPACITY: &str = "endpoints.kubernetes.io/over-capacity";
/// The label that names the controller of an Endpoints object.
const MANAGED_BY: &str = "endpoints.kubernetes.io/managed-by";
const MANAGER: &str = "endpoint-controller";

struct EndpointsController {
    services: Informer<Service>,
    pods: Informer<Pod>,
    endpoints: CachedClient<Endpoints>,
    own_writes: OwnWrites,
    throttle: ReconcileThrottle<ControllerKey>,
    silent_nodes: SilentNodes,
}

/// Starts the controller.
pub fn start(context: &ControllerContext, find_silent_nodes: Option<FindSilentNodes>) {
    let services = context.informer::<Service>(known::services());
    let pods = context.informer::<Pod>(known::pods());
    let endpoints = context.cached_client::<Endpoints>(known::endpoints(), MANAGER);
    let queue = queue_of_keys(&services);
    let own_writes = OwnWrites::new(&queue);
    let writes = own_writes.clone();
    endpoints.add_event_handler(move |e| writes.observe(key_of(&e.object().metadata), e));
    enqueue_services_of_pods(&queue, &services, &pods);
    let controller = EndpointsController {
        services,
        pods,
        endpoints,
        own_writes,
        throttle: ReconcileThrottle::default(),
        silent_nodes: SilentNodes::start(context, find_silent_nodes, &queue),
    };
    context.run(&queue, WORKERS, controller);
}

/// The subsets for a Service with these pods, and whether addresses were left out. They share the
/// addresses that stay with the `current` ones, as most do.
pub fn subsets(service: &Service, pods: &[Arc<Pod>], current: &[Value]) -> (Vec<Value>, bool) {
    let current = current.iter().map(core_v1::EndpointSubset::of);
    let current = current.flat_map(|s| {
        s.addresses()
            .items()
            .iter()
            .chain(s.not_ready_addresses().items())
    });
    let by_ip: foldhash::HashMap<&str, &Value> = current
        .map(|a| (core_v1::EndpointAddress::of(a).ip().get(), a))
        .collect();
    let address = |endpoint: &Endpoint| {
        let known = endpoint
            .addresses
            .first()
            .and_then(|ip| by_ip.get(ip.as_str()));
        let known = known.filter(|known| is_address_of(known, endpoint));
        known.map_or_else(|| address(endpoint), |known| (*known).clone())
    };
    let (mut subsets, mut capacity, mut truncated) = (Vec::new(), ADDRESSES_MAX, false);
    for (ports, mut endpoints) in group_endpoints_by_ports(service, pods) {
        // Ready addresses come first, so that truncation drops unready addresses first.
        endpoints.sort_by(|a, b| (!a.1, &a.0.addresses).cmp(&(!b.1, &b.0.addresses)));
        truncated |= endpoints.len() > capacity;
        endpoints.truncate(capacity);
        capacity -= endpoints.len();
        if endpoints.is_empty() || (ports.is_empty() && !service.is_headless()) {
            continue;
        }
        let (ready, not_ready): (Vec<_>, Vec<_>) = endpoints.iter().partition(|(_, ready)| *ready);
        let [ready, not_ready] =
            [ready, not_ready].map(|list| Vec::from_iter(list.iter().map(|(e, _)| address(e))));
        let ports = Vec::from_iter(ports.iter().map(port));
        let ports = Some(ports).filter(|ports| !ports.is_empty());
        let mut subset = model!(core_v1::EndpointSubset, {"ports"?: ports});
        if !ready.is_empty() {
            core_v1::EndpointSubset::of_mut(&mut subset)
                .addresses()
                .set_json(ready);
        }
        if !not_ready.is_empty() {
            core_v1::EndpointSubset::of_mut(&mut subset)
                .not_ready_addresses()
                .set_json(not_ready);
        }
        subsets.push(subset);
    }
    (subsets, truncated)
}

/// Whether an address with the endpoint's IP has its other fields too.
fn is_address_of(address: &Value, endpoint: &Endpoint) -> bool {
    let address = core_v1::EndpointAddress::of(address);
    let pod = address.target_ref();
    let pod = [
        pod.kind().get(),
        pod.namespace().get(),
        pod.name().get(),
        pod.uid().get(),
    ];
    (endpoint.target_ref.as_ref()).is_some_and(|t| pod == [&t.kind, &t.namespace, &t.name, &t.uid])
        && address.hostname().opt() == endpoint.hostname.as_deref()
        && address.node_name().opt() == endpoint.node_name.as_deref()
}

fn address(endpoint: &Endpoint) -> Value {
    model!(core_v1::EndpointAddress, {
        "ip": endpoint.addresses.first(), "targetRef": endpoint.target_ref,
        "hostname"?: endpoint.hostname, "nodeName"?: endpoint.node_name,
    })
}

fn port(p: &EndpointPort) -> Value {
    model!(core_v1::EndpointPort, {
        "port": p.port, "protocol": p.protocol, "name"?: p.name.as_ref().filter(|n| !n.is_empty()),
        "appProtocol"?: p.app_protocol,
    })
}

#[async_trait]
impl Reconciler<ControllerKey> for EndpointsController {
    fn name(&self) -> &'static str {
        "endpoints"
    }

    async fn reconcile(&self, key: &ControllerKey) -> Result<Action, CallError> {
        tokio::join!(
            self.services.wait_for_sync(),
            self.pods.wait_for_sync(),
            self.endpoints.wait_for_sync()
        );
        if let Some(delay) = self.throttle.remaining_delay(key) {
            return Ok(Action::RequeueAfter(delay));
        }
        let writes = self.own_writes.begin(key);
        let current = self.endpoints.get(&key.0, &key.1);
        let Some(service) = self.services.get(&key.0, &key.1) else {
            let is_managed = |e: &Endpoints| {
                let manager = e.metadata.labels.get(MANAGED_BY);
                manager.is_some_and(|m| m == MANAGER)
            };
            if let Some(e) = current.filter(|e| is_managed(e)) {
                self.endpoints.delete_if_same_uid(&e).await?;
            }
            return Ok(Action::AwaitChange);
        };
        if !has_managed_endpoints(&service) {
            return Ok(Action::AwaitChange);
        }
        let mut pods = self.pods.in_namespace(&key.0);
        self.throttle
            .select(key, &mut pods, |p| selects(&service, p));
        pods.retain(|p| should_pod_be_in_endpoints(p));
        self.silent_nodes.mark_not_ready(&mut pods);
        let present = current.as_ref().map_or_default(|e| &e.subsets[..]);
        let (subsets, truncated) = subsets(&service, &pods, present);
        let mut labels = service.metadata.labels.clone();
        labels.insert(MANAGED_BY.into(), MANAGER.into());
        labels.remove(HEADLESS_SERVICE_LABEL);
        if service.is_headless() {
            labels.insert(HEADLESS_SERVICE_LABEL.into(), String::new());
        }
        let over_capacity = truncated.then_some("truncated");
        let written = match current {
            None => {
                let annotations =
                    over_capacity.map(|value| model!(Map<str>, {OVER_CAPACITY: value}));
                let body = model!(core_v1::Endpoints, {
                    "apiVersion": "v1", "kind": "Endpoints",
                    "metadata": {
                        "namespace": key.0, "name": key.1, "labels": labels,
                        "annotations"?: annotations,
                    },
                    "subsets": subsets,
                });
                self.endpoints.create(&key.0, &body).await.map(Some)
            }
            Some(e) => {
                let m = &e.metadata;
                let annotation = m.annotations.get(OVER_CAPACITY).map(String::as_str);
                if e.subsets == subsets && m.labels == labels && annotation == over_capacity {
                    return Ok(Action::AwaitChange);
                }
                let label_patch = replace_map_patch(m.labels.keys(), model!(Map<str>, labels));
                let mut patch = model!(core_v1::Endpoints, {
                    "metadata": {
                        "labels": label_patch,
                        "annotations": {OVER_CAPACITY: over_capacity},
                    },
                });
                core_v1::Endpoints::of_mut(&mut patch)
                    .subsets()
                    .set_json(subsets);
                self.endpoints
                    .patch_subresource(&e, NO_SUBRESOURCE, patch)
                    .await
            }
        };
        match written {
            Ok(written) => writes.record(written.as_ref()),
            Err(e) if is_namespace_terminating(&e) => {}
            Err(e) => return Err(e),
        }
        Ok(Action::AwaitChange)
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    fn pod(n: usize, ready: bool) -> Arc<Pod> {
        let mut p = Pod {
            phase: "Running".into(),
            ready,
            ..Pod::default()
        };
        p.metadata.name = format!("p{n}");
        p.metadata.uid = format!("u{n}");
        p.ips = vec![format!("10.1.{}.{}", n / 250, n % 250)];
        Arc::new(p)
    }

    #[test]
    fn addresses_are_divided_by_readiness_and_limited() {
        let v = json!({"metadata": {"name": "svc"}, "spec": {"ports": [{"port": 80, "protocol": "TCP"}]}});
        let service: Service = kontiki_json::from_value(v).expect("a service");
        let (got, truncated) = subsets(&service, &[pod(1, true), pod(2, false)], &[]);
        assert!(!truncated);
        let mut successor = (*pod(1, true)).clone();
        successor.metadata.uid = "other".into();
        let pods = [Arc::new(successor), pod(2, true)];
        assert_eq!(
            subsets(&service, &pods, &got),
            subsets(&service, &pods, &[])
        );
        assert_eq!(
            (
                &got[0]["addresses"][0]["ip"],
                &got[0]["notReadyAddresses"][0]["ip"]
            ),
            (&json!("10.1.0.1"), &json!("10.1.0.2"))
        );
        assert_eq!(got[0]["ports"], json!([{"port": 80, "protocol": "TCP"}]));
        let many: Vec<_> = (0..1200).map(|n| pod(n, n >= 300)).collect();
        let (got, truncated) = subsets(&service, &many, &got);
        let count = |f: &str| got[0][f].as_array().map_or(0, Vec::len);
        assert_eq!(
            (truncated, count("addresses"), count("notReadyAddresses")),
            (true, 900, 100)
        );
    }
}
