//! The addresses at which clients reach the gateways of the nodes.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use kontiki_api::catalogue::known;
use kontiki_api::meta::null_is_default;
use kontiki_api::object::{list, text};
use kontiki_api::reserved_ports::{self, GRANTED_PORTS_ANNOTATION};
use kontiki_api::{ObjectMeta, well_known::GATEWAY_NODE_ROLE_ANNOTATION};
use kontiki_base::Tasks;
use kontiki_reconcile::{Api, Informer, Selection, View};
use serde::Deserialize;
use serde_json::Value;

use crate::node::{NodeGatewayAddress, NodeView};

/// A Service of type LoadBalancer.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct LoadBalancerView {
    metadata: ObjectMeta,
    #[serde(deserialize_with = "null_is_default")]
    spec: Value,
    status: Value,
}

impl View for LoadBalancerView {
    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }
}

impl LoadBalancerView {
    /// The addresses and granted ports whose packets the service proxy gives to this Service.
    fn granted(&self) -> BTreeSet<(IpAddr, u16)> {
        let mut ports = reserved_ports::in_annotation(&self.metadata, GRANTED_PORTS_ANNOTATION);
        ports.retain(|port| {
            list(&self.spec, &["ports"])
                .iter()
                .any(|p| p["port"] == *port)
        });
        let ingress = list(&self.status, &["loadBalancer", "ingress"]).iter();
        let ips = ingress.filter_map(|entry| text(entry, &["ip"]).parse().ok());
        ips.flat_map(|ip| ports.iter().map(move |port| (ip, *port)))
            .collect()
    }
}

/// Watches the Nodes, and the Services that have been granted ports on them.
#[derive(Clone, Default)]
pub(super) struct GatewayAddresses {
    nodes: Informer<NodeView>,
    load_balancers: Informer<LoadBalancerView>,
}

impl GatewayAddresses {
    /// Calls `handler` whenever the addresses may have changed.
    pub(super) fn add_change_handler(&self, handler: impl Fn() + Clone + Send + Sync + 'static) {
        let notify = handler.clone();
        self.nodes.add_event_handler(move |e| {
            if e.changes(|node| (node.addresses_with_served_ports(), node.roles())) {
                notify();
            }
        });
        self.load_balancers.add_event_handler(move |e| {
            if e.changes(LoadBalancerView::granted) {
                handler();
            }
        });
    }

    pub(super) fn run(&self, api: &Arc<dyn Api>, tasks: &Tasks) {
        self.nodes
            .run(tasks, api, known::nodes(), Selection::default());
        let selection = Selection {
            field_selector: "spec.type=LoadBalancer".into(),
            ..Selection::default()
        };
        self.load_balancers
            .run(tasks, api, known::services(), selection);
    }

    pub(super) async fn wait_for_sync(&self) {
        tokio::join!(
            self.nodes.wait_for_sync(),
            self.load_balancers.wait_for_sync()
        );
    }

    /// The addresses of the nodes that serve a class, with the ports that reach their gateways.
    pub(super) fn of_class(&self, class: &ObjectMeta) -> Vec<NodeGatewayAddress> {
        let taken: BTreeSet<_> = self
            .load_balancers
            .list()
            .iter()
            .flat_map(|s| s.granted())
            .collect();
        let nodes = self.nodes.list();
        let nodes = nodes.iter().filter(|node| node.serves(class));
        let mut all: Vec<_> = nodes
            .flat_map(|node| node.addresses_with_served_ports())
            .collect();
        for NodeGatewayAddress { ip, ports } in &mut all {
            ports.retain(|port| !taken.contains(&(*ip, *port)));
        }
        all
    }

    /// Why clients cannot reach these ports for a class, if an administrator has caused that.
    pub(super) fn obstacle(&self, class: &ObjectMeta, ports: [u16; 2]) -> Option<String> {
        let nodes = self.nodes.list();
        if let Some(role) = class.annotations.get(GATEWAY_NODE_ROLE_ANNOTATION)
            && !nodes.iter().any(|node| node.serves(class))
        {
            return Some(format!(
                "no node has the role {role:?}, which the class {} asks for",
                class.name
            ));
        }
        let addresses = nodes
            .iter()
            .flat_map(|node| node.addresses_with_served_ports());
        let ips: BTreeSet<IpAddr> = addresses.map(|address| address.ip).collect();
        self.load_balancers.list().iter().find_map(|service| {
            let mut granted = service.granted().into_iter();
            let (_, port) = granted.find(|(ip, port)| ips.contains(ip) && ports.contains(port))?;
            Some(format!(
                "port {port} of the nodes is granted to the Service {}. Use the class of that ingress controller, or remove the Service's annotation {GRANTED_PORTS_ANNOTATION}",
                service.metadata.key()
            ))
        })
    }
}
