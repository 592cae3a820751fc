//! The Services and routes of a namespace, which lead to the pods that were asked about.

use std::collections::BTreeMap;

use kontiki_api::catalogue::known;
use kontiki_api::labels::Selector;
use kontiki_api::{ObjectMeta, interned};
use kontiki_gateway::views::gateway_api::RouteView;
use kontiki_model::networking_v1::Ingress;
use kontiki_reconcile::views::ServiceView;

use crate::inquiry::{self, Inquiry, RouteTraffic, RunningPod};
use crate::objects::{Object, Pod, labels_text};
use crate::{gateway, route};

/// The gateways are asked about so many routes.
const ROUTES_MAX: usize = 4;
const UNCHECKED: &str = "the latency and errors of its routes";

/// An Ingress or an HTTPRoute.
pub(super) struct Route {
    pub(super) kind: &'static str,
    pub(super) metadata: ObjectMeta,
    /// The names of its backends; empty for one in another namespace.
    services: Vec<String>,
}

pub(super) struct Exposure {
    pub(super) services: Vec<ServiceView>,
    routes: Vec<Route>,
}

pub(super) fn selects(service: &ServiceView, labels: &BTreeMap<String, String>) -> bool {
    let selector = &service.spec.selector;
    !selector.is_empty() && Selector::from_map(selector).matches(labels)
}

impl Exposure {
    pub(super) async fn read(inquiry: &mut Inquiry, namespace: &str) -> Exposure {
        let services = inquiry.list(known::services(), namespace, "").await;
        let services = services.map_err(|f| inquiry.note_unchecked(UNCHECKED, &f.message));
        let ingresses = inquiry::resource("networking.k8s.io", "ingresses");
        let ingresses = inquiry.list::<Object>(ingresses, namespace, "").await;
        let ingresses = ingresses.map_err(|f| inquiry.note_unchecked(UNCHECKED, &f.message));
        let mut routes = Vec::new();
        let mut add = |kind, metadata: &ObjectMeta, backends: Vec<route::Backend<'_>>| {
            let name = |b: &route::Backend<'_>| match b.namespace == namespace {
                true => b.name.to_owned(),
                false => String::new(),
            };
            routes.push(Route {
                kind,
                metadata: metadata.clone(),
                services: backends.iter().map(name).collect(),
            });
        };
        for ingress in ingresses.iter().flatten() {
            let backends = route::ingress_backends(namespace, ingress.read::<Ingress>().spec());
            add("Ingress", &ingress.metadata, backends);
        }
        let api = "gateway.networking.k8s.io/v1";
        let resource = interned::custom_resource(api, "httproutes", "HTTPRoute", true);
        for object in inquiry.list_if_served(resource, namespace).await {
            if let Ok(view) = inquiry::view::<RouteView>(&object) {
                add("HTTPRoute", &view.metadata, route::route_backends(&view));
            }
        }
        Exposure {
            services: services.unwrap_or_default(),
            routes,
        }
    }

    pub(super) fn route_to(&self, service: &ServiceView) -> Option<&Route> {
        let name = &service.metadata.name;
        self.routes.iter().find(|r| r.services.contains(name))
    }

    /// Asks the gateways about the routes that lead to these pods, and marks the pods with them.
    pub(super) async fn observe(&self, inquiry: &mut Inquiry, pods: &mut [RunningPod]) {
        let mut count = 0;
        for route in &self.routes {
            let find = |name: &String| self.services.iter().find(|s| s.metadata.name == *name);
            let services = Vec::from_iter(route.services.iter().filter_map(find));
            let is_behind = |pod: &Pod| services.iter().any(|s| selects(s, &pod.metadata.labels));
            if !pods.iter().any(|running| is_behind(&running.pod)) {
                continue;
            }
            count += 1;
            if count > ROUTES_MAX {
                let why = format!("there are more than {ROUTES_MAX}");
                return inquiry.note_unchecked(UNCHECKED, &why);
            }
            for running in pods.iter_mut().filter(|running| is_behind(&running.pod)) {
                running.routes.push(route.metadata.uid.clone());
            }
            let (_, seen) = gateway::observe(inquiry, route.kind, &route.metadata).await;
            if seen.traffic.is_empty() {
                continue;
            }
            let mut traffic = RouteTraffic {
                kind: route.kind,
                metadata: route.metadata.clone(),
                chain: inquiry.chain.clone(),
                slots: seen.traffic,
                unreachable_endpoint: seen.unreachable_endpoint,
                other_pods: Vec::new(),
                is_shared: services.len() < route.services.len(),
            };
            add_other_pods(inquiry, &mut traffic, &services, pods).await;
            inquiry.routes.push(traffic);
        }
    }
}

async fn add_other_pods(
    inquiry: &Inquiry,
    traffic: &mut RouteTraffic,
    services: &[&ServiceView],
    own: &[RunningPod],
) {
    let selectors = services.iter().map(|s| labels_text(&s.spec.selector));
    for selector in std::collections::BTreeSet::from_iter(selectors) {
        let namespace = &traffic.metadata.namespace;
        let pods = match &*selector {
            "" => None,
            _ => (inquiry
                .list::<Pod>(known::pods(), namespace, &selector)
                .await)
                .ok(),
        };
        let mut pods = pods.unwrap_or_default();
        pods.retain(Pod::is_ready);
        traffic.is_shared |= pods.is_empty();
        pods.retain(|pod| own.iter().all(|p| p.pod.metadata.uid != pod.metadata.uid));
        traffic.is_shared |= !pods.is_empty();
        traffic.other_pods.extend(pods);
    }
}
