//! The DNS server's watch caches of Services, EndpointSlices, Namespaces and the ConfigMap with its
//! settings, and the lookups in them.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use kontiki_api::catalogue::known;
use kontiki_base::Tasks;
use kontiki_reconcile::views::{
    EndpointSliceView, EndpointView, NamespaceView, ServicePort, ServiceView,
};
use kontiki_reconcile::{Informer, Selection, SharedInformerFactory};
use parking_lot::Mutex;

use crate::views::ConfigMapView;

const SERVICE_BY_IP: &str = "ip";
const SLICE_BY_ADDRESS: &str = "address";
/// The namespace of the ConfigMap with the settings.
pub(crate) const CONFIG_NAMESPACE: &str = "kube-system";
/// The name of the ConfigMap with the settings.
pub(crate) const CONFIG_NAME: &str = "kube-dns";

/// Services, endpoints, namespaces and settings. Clones share the same caches.
#[derive(Clone)]
pub(crate) struct ClusterCache {
    pub(crate) services: Informer<ServiceView>,
    pub(crate) slices: Informer<EndpointSliceView>,
    pub(crate) namespaces: Informer<NamespaceView>,
    /// The ConfigMap with the settings, or nothing.
    pub(crate) settings_config_map: Informer<ConfigMapView>,
    /// The endpoints of services that were looked up, by `namespace/name`, until they change.
    hosts: Arc<Mutex<HashMap<String, Arc<[EndpointHost]>>>>,
}

/// A ready endpoint of a service.
#[derive(Clone, Debug)]
pub(crate) struct EndpointHost {
    pub(crate) ip: IpAddr,
    /// The endpoint's DNS label below the service's name.
    pub(crate) dns_label: String,
    pub(crate) ports: Vec<ServicePort>,
}

impl Default for ClusterCache {
    /// Empty caches without a watch.
    fn default() -> Self {
        ClusterCache::new(
            Informer::default(),
            Informer::default(),
            Informer::default(),
        )
    }
}

impl ClusterCache {
    fn new(
        services: Informer<ServiceView>,
        slices: Informer<EndpointSliceView>,
        namespaces: Informer<NamespaceView>,
    ) -> ClusterCache {
        let cluster = ClusterCache {
            services,
            slices: slices.indexed_by_service(),
            namespaces,
            settings_config_map: Informer::default(),
            hosts: Arc::default(),
        };
        cluster.services.add_indexer(SERVICE_BY_IP, |s| {
            s.cluster_ips().map(|ip| ip.to_string()).collect()
        });

        cluster.slices.add_indexer(SLICE_BY_ADDRESS, |s| {
            let all = s.endpoints.iter().flat_map(|e| e.addresses.clone());
            all.collect()
        });
        // A change reaches the cache before its event is sent, and hosts are collected with the
        // lock held. This handler therefore always removes hosts that were computed from an older
        // state.
        let hosts = cluster.hosts.clone();
        cluster.slices.add_event_handler(move |e| {
            if let Some(key) = e.object().service_key() {
                hosts.lock().remove(&key);
            }
        });
        let hosts = cluster.hosts.clone();
        cluster.services.add_event_handler(move |e| {
            hosts.lock().remove(&e.object().metadata.key());
        });
        cluster
    }

    /// Caches that are current until the task group stops. They begin with the settings of `saved`.
    pub(crate) fn watch(
        saved: &ClusterCache,
        informers: &SharedInformerFactory,
        tasks: &Tasks,
    ) -> ClusterCache {
        let slices = informers.endpoint_slices(Selection::default(), tasks);
        let cluster = ClusterCache {
            settings_config_map: saved.settings_config_map.clone(),
            ..ClusterCache::new(
                informers.services(tasks),
                slices,
                informers.namespaces(tasks),
            )
        };
        let settings_only = Selection {
            namespace: CONFIG_NAMESPACE.into(),
            field_selector: format!("metadata.name={CONFIG_NAME}"),
            ..Selection::default()
        };
        cluster
            .settings_config_map
            .run(tasks, informers.api(), known::configmaps(), settings_only);
        cluster
    }

    /// Waits until Services, EndpointSlices and Namespaces are synced.
    pub(crate) async fn wait_for_sync(&self) {
        tokio::join!(
            self.services.wait_for_sync(),
            self.slices.wait_for_sync(),
            self.namespaces.wait_for_sync()
        );
    }

    pub(crate) fn has_namespace(&self, name: &str) -> bool {
        self.namespaces.get("", name).is_some()
    }

    /// The ready endpoints of a service, in the order of their addresses.
    pub(crate) fn hosts(&self, service: &ServiceView) -> Arc<[EndpointHost]> {
        let key = service.metadata.key();
        let mut cached_hosts = self.hosts.lock();
        if let Some(hosts) = cached_hosts.get(&key) {
            return hosts.clone();
        }
        let slices = self.slices.of_service(&key);
        let hosts: Arc<[EndpointHost]> = endpoint_hosts(service, &slices).into();
        cached_hosts.insert(key, hosts.clone());
        hosts
    }

    /// The service that has this address.
    pub(crate) fn service_by_ip(&self, ip: IpAddr) -> Option<Arc<ServiceView>> {
        self.services
            .by_index(SERVICE_BY_IP, &ip.to_string())
            .into_iter()
            .next()
    }

    /// The headless services that have an endpoint with this address, and the label of the endpoint
    /// in each.
    pub(crate) fn endpoint_hosts_by_ip(&self, ip: IpAddr) -> Vec<(Arc<ServiceView>, String)> {
        let mut found = Vec::new();
        for slice in self.slices.by_index(SLICE_BY_ADDRESS, &ip.to_string()) {
            let service = slice
                .service()
                .and_then(|s| self.services.get(&slice.metadata.namespace, s));
            let Some(service) = service.filter(|s| s.is_headless()) else {
                continue;
            };
            let published = slice.endpoints.iter().filter(|e| is_published(&service, e));
            for e in published.filter(|e| first_address(e) == Some(ip)) {
                found.push((service.clone(), endpoint_label(e, ip)));
            }
        }
        found
    }
}

fn endpoint_hosts(service: &ServiceView, slices: &[Arc<EndpointSliceView>]) -> Vec<EndpointHost> {
    let mut hosts = Vec::new();
    for slice in slices {
        let ports = Vec::from_iter(slice.ports.iter().map(|p| ServicePort {
            name: p.name.clone().unwrap_or_default(),
            protocol: p.protocol.clone().unwrap_or_default(),
            port: p.port.unwrap_or_default(),
            ..ServicePort::default()
        }));
        for e in slice.endpoints.iter().filter(|e| is_published(service, e)) {
            if let Some(ip) = first_address(e) {
                hosts.push(EndpointHost {
                    ip,
                    dns_label: endpoint_label(e, ip),
                    ports: ports.clone(),
                });
            }
        }
    }
    hosts.sort_by(|a, b| (a.ip, &a.dns_label).cmp(&(b.ip, &b.dns_label)));
    // An endpoint can be in several slices, each with some of its ports.
    hosts.dedup_by(|next, kept| {
        let same = (next.ip, &next.dns_label) == (kept.ip, &kept.dns_label);
        if same {
            kept.ports.append(&mut next.ports);
        }
        same
    });
    hosts
}

/// Whether the endpoint has a DNS record: it is ready, or the service sets
/// `publishNotReadyAddresses`.
fn is_published(service: &ServiceView, endpoint: &EndpointView) -> bool {
    service.spec.publish_not_ready_addresses || endpoint.conditions.ready.unwrap_or(true)
}

/// The first address; the API defines that the others are ignored.
fn first_address(endpoint: &EndpointView) -> Option<IpAddr> {
    endpoint.addresses.first()?.parse().ok()
}

fn endpoint_label(endpoint: &EndpointView, ip: IpAddr) -> String {
    match endpoint.hostname.as_deref() {
        Some(name) if !name.is_empty() => name.to_ascii_lowercase(),
        _ => dashed_ip_label(ip),
    }
}

/// An address as a label: `10-244-0-5`.
pub(crate) fn dashed_ip_label(ip: IpAddr) -> String {
    ip.to_string().replace(['.', ':'], "-")
}

/// Parses a label that [`dashed_ip_label`] produces.
pub(crate) fn ip_from_dashed_label(label: &str) -> Option<IpAddr> {
    if label.split('-').count() == 4
        && let Ok(ip) = label.replace('-', ".").parse()
    {
        return Some(ip);
    }
    label.replace('-', ":").parse().ok()
}
