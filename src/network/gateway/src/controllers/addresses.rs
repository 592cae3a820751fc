//! The addresses at which clients reach the gateways of the nodes.

use std::collections::BTreeSet;
use std::net::IpAddr;

use kontiki_api::catalogue::known;
use kontiki_api::core_v1::ServiceType;
use kontiki_api::reserved_ports::{self, GRANTED_PORTS_ANNOTATION};
use kontiki_api::{ObjectMeta, well_known::GATEWAY_NODE_ROLE_ANNOTATION};
use kontiki_base::Tasks;
use kontiki_reconcile::SharedInformerFactory;
use kontiki_reconcile::views::{NodeView, ServiceView};
use kontiki_reconcile::{Informer, Selection};

use crate::node::{NodeGatewayAddress, addresses_with_served_ports, roles, serves};

/// The index with the Services that have granted ports, all under the empty value.
const GRANTED_INDEX: &str = "gateway-granted-ports";

/// The addresses and granted ports whose packets the service proxy gives to a Service.
fn granted(service: &ServiceView) -> BTreeSet<(IpAddr, u16)> {
    let mut ports = reserved_ports::in_annotation(&service.metadata, GRANTED_PORTS_ANNOTATION);
    ports.retain(|port| {
        service.spec.kind == ServiceType::LoadBalancer
            && service.spec.ports.iter().any(|p| p.port == *port)
    });
    let ingress = service.status.load_balancer.ingress.iter();
    let ips = ingress.filter_map(|entry| entry.ip.parse().ok());
    ips.flat_map(|ip| ports.iter().map(move |port| (ip, *port)))
        .collect()
}

/// Watches the Nodes, and the Services that have been granted ports on them.
#[derive(Clone, Default)]
pub(super) struct GatewayAddresses {
    nodes: Informer<NodeView>,
    services: Informer<ServiceView>,
}

impl GatewayAddresses {
    /// Calls `handler` whenever the addresses may have changed.
    pub(super) fn add_change_handler(&self, handler: impl Fn() + Clone + Send + Sync + 'static) {
        let notify = handler.clone();
        self.nodes.add_event_handler(move |e| {
            if e.changes(|node| (addresses_with_served_ports(node), roles(node))) {
                notify();
            }
        });
        self.services.add_event_handler(move |e| {
            if e.changes(granted) {
                handler();
            }
        });
    }

    pub(super) fn watch(informers: &SharedInformerFactory, tasks: &Tasks) -> GatewayAddresses {
        let services = informers.services(tasks);
        services.add_indexer(GRANTED_INDEX, |service| {
            Vec::from_iter((!granted(service).is_empty()).then(String::new))
        });
        GatewayAddresses {
            nodes: informers.get(known::nodes(), Selection::default(), tasks.token()),
            services,
        }
    }

    pub(super) async fn wait_for_sync(&self) {
        tokio::join!(self.nodes.wait_for_sync(), self.services.wait_for_sync());
    }

    /// The addresses of the nodes that serve a class, with the ports that reach their gateways.
    pub(super) fn of_class(&self, class: &ObjectMeta) -> Vec<NodeGatewayAddress> {
        let taken: BTreeSet<_> = self
            .services
            .by_index(GRANTED_INDEX, "")
            .iter()
            .flat_map(|s| granted(s))
            .collect();
        let nodes = self.nodes.list();
        let nodes = nodes
            .iter()
            .map(|node| &**node)
            .filter(|node| serves(node, class));
        let serving = nodes
            .clone()
            .filter(|node| !addresses_with_served_ports(node).is_empty());
        let is_published = kontiki_reconcile::sites::is_published(serving);
        let mut all: Vec<_> = nodes
            .flat_map(addresses_with_served_ports)
            .filter(|address| is_published(address.ip))
            .collect();
        for NodeGatewayAddress { ip, ports, .. } in &mut all {
            ports.retain(|port| !taken.contains(&(*ip, port.number)));
        }
        all
    }

    /// Why clients cannot reach these ports for a class, if an administrator has caused that.
    pub(super) fn obstacle(&self, class: &ObjectMeta, ports: [u16; 2]) -> Option<String> {
        let nodes = self.nodes.list();
        if let Some(role) = class.annotations.get(GATEWAY_NODE_ROLE_ANNOTATION)
            && !nodes.iter().any(|node| serves(node, class))
        {
            return Some(format!(
                "no node has the role {role:?}, which the class {} asks for",
                class.name
            ));
        }
        let addresses = nodes
            .iter()
            .flat_map(|node| addresses_with_served_ports(node));
        let ips: BTreeSet<IpAddr> = addresses.map(|address| address.ip).collect();
        self.services.by_index(GRANTED_INDEX, "").iter().find_map(|service| {
            let mut granted = granted(service).into_iter();
            let (_, port) = granted.find(|(ip, port)| ips.contains(ip) && ports.contains(port))?;
            Some(format!(
                "port {port} of the nodes is granted to the Service {}. Use the class of that ingress controller, or remove the Service's annotation {GRANTED_PORTS_ANNOTATION}",
                service.metadata.key()
            ))
        })
    }
}
