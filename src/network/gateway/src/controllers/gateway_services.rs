//! Gives each Gateway with its own address a Service of type LoadBalancer, and that Service the
//! nodes as its endpoints. The proxies listen on the Service's node ports.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_api::catalogue::known;
use kontiki_api::core_v1::Protocol;
use kontiki_api::discovery_v1::AddressType;
use kontiki_api::well_known::{GATEWAY_CONTROLLER_NAME, GATEWAY_SERVICE_LABEL, SERVICE_NAME_LABEL};
use kontiki_api::{ObjectMeta, Resource, model};
use kontiki_base::{HasIpFamily, IpFamily, error_chain};
use kontiki_json::Value;
use kontiki_reconcile::{CallError, Client, DeleteOptions, if_exists};

use super::COMPONENT;
use crate::config::SocketPort;
use crate::gateway_api::GROUP;
use crate::gateway_api::gateways::{
    has_own_addresses, node_port, own_service, public_port, service_name,
};
use crate::gateway_api::listeners::{Listener, Listeners};
use crate::node::NodeGatewayAddress;
use crate::objects::GatewayObjects;
use crate::plan_updater::CachedObjects;
use crate::views::gateway_api::{GatewayClassView, GatewayView};
use crate::views::{ObjectName, ServiceView};

/// The label by which the Gateway API marks the objects that were created for a Gateway.
const GATEWAY_NAME_LABEL: &str = "gateway.networking.k8s.io/gateway-name";
const LABEL_VALUE_LENGTH_MAX: usize = 63;
/// The most endpoints that an EndpointSlice can have.
const ENDPOINTS_MAX: usize = 1000;

/// The last write of an object, and the `resourceVersion` that the cache had then.
#[derive(PartialEq)]
struct Written(Value, Option<String>);

pub(super) struct GatewayServices {
    client: Client,
    /// By Gateway, and by the plural and the name of the object.
    written: BTreeMap<ObjectName, BTreeMap<(&'static str, String), Written>>,
}

fn port_fields(port: SocketPort, number: u16) -> Value {
    let protocol = if port.is_udp {
        Protocol::UDP
    } else {
        Protocol::TCP
    };
    let name = format!("{}-{}", protocol.as_ref().to_lowercase(), port.number);
    // The ports of an EndpointSlice have these fields too.
    model!(core_v1::ServicePort, {"name": name, "protocol": protocol, "port": number})
}

fn owner_references(api_version: &str, kind: &str, owner: &ObjectMeta) -> Value {
    model!(List<meta_v1::OwnerReference>, [{
        "apiVersion": api_version, "kind": kind, "name": owner.name, "uid": owner.uid,
        "controller": true,
    }])
}

fn service(gateway: &GatewayView, ports: &BTreeSet<SocketPort>) -> Value {
    let (metadata, infrastructure) = (&gateway.metadata, &gateway.spec.infrastructure);
    let mut labels = infrastructure.labels.clone();
    labels.insert(GATEWAY_SERVICE_LABEL.to_owned(), String::new());
    if metadata.name.len() <= LABEL_VALUE_LENGTH_MAX {
        labels.insert(GATEWAY_NAME_LABEL.to_owned(), metadata.name.clone());
    }
    let mut service = model!(core_v1::Service, {
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {
            "name": service_name(&ObjectName::of(metadata)).name,
            "namespace": metadata.namespace,
            "labels": labels,
            "annotations": infrastructure.annotations,
            "ownerReferences": owner_references(&format!("{GROUP}/v1"), "Gateway", metadata),
        },
        "spec": {
            "type": "LoadBalancer",
            // Keeps the address of the client, and the Service's address on a node that serves it.
            "externalTrafficPolicy": "Local",
            "ipFamilyPolicy": "PreferDualStack",
            "ports": Value::from_iter(ports.iter().map(|port| port_fields(*port, port.number))),
        },
    });
    if let Some(address) = gateway.spec.addresses.iter().find(|a| !a.value.is_empty()) {
        kontiki_model::core_v1::Service::of_mut(&mut service)
            .spec()
            .load_balancer_ip()
            .set(address.value.as_str());
    }
    service
}

/// The slice with the nodes that listen on any of the node ports. A node that lacks a new one thus
/// goes on serving the others.
fn endpoint_slice(
    service: &ServiceView,
    ports: &BTreeSet<SocketPort>,
    family: IpFamily,
    nodes: &[NodeGatewayAddress],
) -> Value {
    let ports = Vec::from_iter(
        ports
            .iter()
            .filter_map(|p| Some((*p, node_port(service, *p)?))),
    );
    let is_endpoint = |node: &&NodeGatewayAddress| {
        let listens = |&(port, number)| node.ports.contains(&SocketPort { number, ..port });
        node.internal_ip.family() == family && ports.iter().any(listens)
    };
    let nodes = BTreeSet::from_iter(nodes.iter().filter(is_endpoint));
    let endpoints = nodes.into_iter().take(ENDPOINTS_MAX).map(|node| {
        let addresses = [node.internal_ip.to_string()];
        model!(discovery_v1::Endpoint, {
            "addresses": addresses, "nodeName": node.node, "conditions": {"ready": true},
        })
    });
    let metadata = &service.metadata;
    let address_type = match family {
        IpFamily::V4 => AddressType::IPv4,
        IpFamily::V6 => AddressType::IPv6,
    };
    model!(discovery_v1::EndpointSlice, {
        "apiVersion": "discovery.k8s.io/v1",
        "kind": "EndpointSlice",
        "metadata": {
            "name": format!("{}-{}", metadata.name, family.name().to_lowercase()),
            "namespace": metadata.namespace,
            "labels": {
                GATEWAY_SERVICE_LABEL: "",
                SERVICE_NAME_LABEL: metadata.name,
                "endpointslice.kubernetes.io/managed-by": COMPONENT,
            },
            "ownerReferences": owner_references("v1", "Service", metadata),
        },
        "addressType": address_type,
        "ports": Value::from_iter(ports.iter().map(|(port, number)| port_fields(*port, *number))),
        "endpoints": Value::from_iter(endpoints),
    })
}

impl GatewayServices {
    pub(super) fn new(client: Client) -> GatewayServices {
        let written = BTreeMap::new();
        GatewayServices { client, written }
    }

    /// Forgets a Gateway that is gone. The garbage collector deletes its Service.
    pub(super) fn forget(&mut self, gateway: &ObjectName) {
        self.written.remove(gateway);
    }

    /// Creates, updates or deletes the Service of a Gateway of any class. `nodes` serve that class.
    ///
    /// # Errors
    /// A message for the Gateway's status.
    pub(super) async fn sync(
        &mut self,
        (gateway, class): (&GatewayView, &GatewayClassView),
        listeners: &Listeners,
        nodes: &[NodeGatewayAddress],
        objects: &CachedObjects,
    ) -> Result<(), String> {
        let name = ObjectName::of(&gateway.metadata);
        let (key, current) = (service_name(&name), own_service(&name, objects));
        let failed = |e: CallError| {
            format!(
                "Service {} cannot be written: {}",
                key.name,
                error_chain(&e)
            )
        };
        if class.spec.controller_name != GATEWAY_CONTROLLER_NAME || !has_own_addresses(class) {
            self.written.remove(&name);
            let Some(current) = current else {
                return Ok(());
            };
            let options = DeleteOptions::for_uid(&current.metadata.uid);
            let deleted =
                self.client
                    .delete(known::services(), &key.namespace, &key.name, &options);
            return if_exists(deleted.await).map(drop).map_err(failed);
        }
        // A listener keeps its port while its certificate is missing, and a Gateway its address
        // while it has no valid listener.
        let all = listeners.of_gateway(&name).filter(|l| l.has_claim());
        let mut ports = BTreeSet::from_iter(all.filter_map(Listener::public_port));
        if !objects.has_synced_listener_sets() {
            let present = current.iter().flat_map(|service| &service.spec.ports);
            ports.extend(present.map(public_port));
        }
        if ports.is_empty() || gateway.metadata.is_deleting() {
            return Ok(());
        }
        if current.is_none() && objects.service(&key).is_some() {
            return Err(format!(
                "the Gateway needs the name of the Service {}; rename one of them",
                key.name
            ));
        }
        let cached = current.as_ref().map(|service| &service.metadata);
        let applied = self.apply(&name, known::services(), service(gateway, &ports), cached);
        applied.await.map_err(failed)?;
        let Some(current) = current else {
            return Ok(());
        };
        let slices = objects.endpoint_slices(&key);
        for family in current.families() {
            let slice = endpoint_slice(&current, &ports, family, nodes);
            let mut cached = slices.iter().map(|slice| &slice.metadata);
            let cached = cached.find(|cached| slice["metadata"]["name"] == *cached.name);
            let applied = self.apply(&name, known::endpointslices(), slice, cached);
            applied.await.map_err(failed)?;
        }
        Ok(())
    }

    /// Applies an object, unless neither it nor the cached one has changed since the last time.
    async fn apply(
        &mut self,
        gateway: &ObjectName,
        resource: &'static Resource,
        object: Value,
        cached: Option<&ObjectMeta>,
    ) -> Result<(), CallError> {
        let name = kontiki_api::object::name(&object).to_owned();
        let write = Written(object, cached.map(|c| c.resource_version.clone()));
        let written = self.written.entry(gateway.clone()).or_default();
        let key = (resource.plural, name);
        if cached.is_none() || written.get(&key) != Some(&write) {
            let applied = self
                .client
                .force_apply(resource, (&gateway.namespace, &key.1), &write.0);
            applied.await?;
            written.insert(key, write);
        }
        Ok(())
    }
}
