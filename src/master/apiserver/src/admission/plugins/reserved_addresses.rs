//! The `ReservedAddresses` admission plugin: keeps Services off the addresses and ports that are
//! not theirs.
//!
//! `externalIPs` divert the traffic of all nodes for any address (CVE-2020-8554), so they need the
//! verb `use` on `services/externalips`. The ports of [`reserved_ports`] need `use` on
//! `services/grantedports`, or cannot be had at all.

use std::collections::BTreeSet;

use async_trait::async_trait;
use kontiki_api::ApiError;
use kontiki_api::object::uid;
use kontiki_api::reserved_ports::{
    self, GATEWAY_PORTS_ANNOTATION, GRANTED_PORTS_ANNOTATION, INGRESS_PORTS, NODE_PORTS_ANNOTATIONS,
};
use kontiki_api::well_known::GATEWAY_SERVICE_LABEL;
use kontiki_auth::authorizer::Attributes;
use kontiki_json::Value;
use kontiki_model::core_v1::{Node, Service, ServiceType};
use kontiki_model::{metadata, metadata_mut};

use crate::admission::{AdmissionContext, AdmissionPlugin, AdmissionRequest};

pub(in crate::admission) struct ReservedAddresses {
    /// The first and the last node port.
    pub(in crate::admission) node_ports: (u16, u16),
}

/// The protocols and numbers of a Service's ports.
fn ports(service: &Value) -> BTreeSet<(&str, u16)> {
    let all = Service::of(service).spec().ports().iter();
    all.filter_map(|port| {
        Some((
            port.protocol().get(),
            u16::try_from(port.port().opt()?).ok()?,
        ))
    })
    .collect()
}

fn is_load_balancer(service: &Value) -> bool {
    let service_type = Service::of(service).spec().type_();
    service_type.is(ServiceType::LoadBalancer)
}

fn external_ips(service: &Value) -> BTreeSet<&str> {
    Service::of(service).spec().external_ips().texts().collect()
}

fn granted_ports(service: &Value) -> BTreeSet<u16> {
    reserved_ports::parse(
        metadata(service)
            .annotations()
            .entry(GRANTED_PORTS_ANNOTATION)
            .get(),
    )
}

fn may_use(subresource: &str, request: &AdmissionRequest<'_>, cx: &AdmissionContext<'_>) -> bool {
    (cx.is_authorized)(&Attributes {
        verb: "use",
        resource: "services",
        subresource,
        namespace: request.namespace,
        name: request.name,
        ..Attributes::default()
    })
}

/// The addresses of all Nodes, and the ports in these annotations of theirs.
fn node_addresses_and_ports(
    cx: &AdmissionContext<'_>,
    annotations: &[&str],
) -> (BTreeSet<String>, BTreeSet<u16>) {
    let (mut addresses, mut ports) = (BTreeSet::new(), BTreeSet::new());
    cx.objects.for_each("", "nodes", &mut |node| {
        let all = Node::of(node).status().addresses().iter();
        addresses.extend(all.map(|address| address.address().get().to_owned()));
        for key in annotations {
            let value = metadata(node).annotations().entry(key).get();
            ports.extend(reserved_ports::parse(value));
        }
    });
    (addresses, ports)
}

#[async_trait]
impl AdmissionPlugin for ReservedAddresses {
    fn name(&self) -> &'static str {
        "ReservedAddresses"
    }

    fn handles(&self, request: &AdmissionRequest<'_>) -> bool {
        request.is_for("", "services") && request.written_object().is_some()
    }

    /// Grants the ports of Ingresses, and node ports, to an administrator's load balancer while no
    /// gateway serves them, so that charts install unchanged.
    async fn admit(
        &self,
        request: &mut AdmissionRequest<'_>,
        cx: &mut AdmissionContext<'_>,
    ) -> Result<(), ApiError> {
        let load_balancer_ports = |service: &Value| -> BTreeSet<u16> {
            let is_load_balancer = is_load_balancer(service);
            let all = ports(service).into_iter().map(|(_, port)| port);
            let node_ports = self.node_ports.0..=self.node_ports.1;
            all.filter(|port| {
                is_load_balancer && (INGRESS_PORTS.contains(port) || node_ports.contains(port))
            })
            .collect()
        };
        let service = request.written_object().unwrap_or(&Value::Null);
        let (wanted, granted) = (load_balancer_ports(service), granted_ports(service));
        let had = request.old_object.map_or_default(load_balancer_ports);
        if wanted.is_subset(&granted)
            || wanted.is_subset(&had)
            // The leader writes this Service, but a tenant's Gateway decides its ports.
            || metadata(service).labels().entry(GATEWAY_SERVICE_LABEL).is_set()
            || !may_use("grantedports", request, cx)
        {
            return Ok(());
        }
        let (_, gateway_ports) = node_addresses_and_ports(cx, &[GATEWAY_PORTS_ANNOTATION]);
        if gateway_ports.is_disjoint(&wanted) {
            let value = reserved_ports::format(wanted.union(&granted).copied());
            metadata_mut(request.object_mut())
                .annotations()
                .insert(GRANTED_PORTS_ANNOTATION, value);
        }
        Ok(())
    }

    async fn validate(
        &self,
        request: &AdmissionRequest<'_>,
        cx: &mut AdmissionContext<'_>,
    ) -> Result<(), ApiError> {
        let new = request.written_object().unwrap_or(&Value::Null);
        let old = request.old_object.unwrap_or(&Value::Null);
        let granted = granted_ports(new);
        let refuse = |field: &str, subresource: &str| {
            Err(request.forbidden(format!(
                "{field} can take the traffic of others, and needs the verb \"use\" on the resource \"services/{subresource}\"; ask an administrator"
            )))
        };
        if !granted.is_subset(&granted_ports(old)) && !may_use("grantedports", request, cx) {
            return refuse(GRANTED_PORTS_ANNOTATION, "grantedports");
        }
        let added_ports: Vec<_> = ports(new).difference(&ports(old)).copied().collect();
        let component = |(protocol, port): (&str, u16)| {
            let component = reserved_ports::component(protocol, port)?;
            Some(format!("port {port} is reserved for {component}"))
        };
        let ips = external_ips(new);
        if !ips.is_empty() && (!ips.is_subset(&external_ips(old)) || !added_ports.is_empty()) {
            if !may_use("externalips", request, cx) {
                return refuse("spec.externalIPs", "externalips");
            }
            if let Some(reason) = ports(new).into_iter().find_map(component) {
                return Err(request.forbidden(format!(
                    "{reason}, and cannot be used with spec.externalIPs"
                )));
            }
        }
        // The nodes serve a new port at the present addresses before a controller sees it.
        let ingress = Service::of(old).status().load_balancer().ingress();
        if added_ports.is_empty() || ingress.is_empty() || !is_load_balancer(new) {
            return Ok(());
        }
        let (addresses, used_ports) = node_addresses_and_ports(cx, &NODE_PORTS_ANNOTATIONS);
        let has_node_address = |service: &Value| {
            let mut entries = Service::of(service)
                .status()
                .load_balancer()
                .ingress()
                .iter();
            entries.any(|entry| addresses.contains(entry.ip().get()))
        };
        if !has_node_address(old) {
            return Ok(());
        }
        let missing_grant = |(protocol, port): (&str, u16)| {
            let is_missing =
                reserved_ports::needs_grant(protocol, port, &used_ports, self.node_ports)
                    && !granted.contains(&port);
            is_missing.then(|| {
                format!(
                    "port {port} needs an administrator's annotation {GRANTED_PORTS_ANNOTATION}"
                )
            })
        };
        let mut in_use = None;
        cx.objects.for_each("", "services", &mut |other| {
            if has_node_address(other)
                && uid(other) != uid(old)
                && let Some((_, port)) = ports(other)
                    .iter()
                    .find(|port| added_ports.binary_search(port).is_ok())
            {
                in_use = Some(format!("port {port} belongs to another Service"));
            }
        });
        match added_ports
            .into_iter()
            .find_map(|port| component(port).or_else(|| missing_grant(port)))
            .or(in_use)
        {
            Some(reason) => Err(request.forbidden(format!(
                "the Service has the addresses of nodes, where {reason}"
            ))),
            None => Ok(()),
        }
    }
}
