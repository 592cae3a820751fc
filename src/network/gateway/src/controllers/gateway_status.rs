//! Writes the status of Gateways, routes and BackendTLSPolicies to the API. It is derived from the
//! `GatewayPlan`, the translation of these objects into the proxy's configuration, and from the
//! addresses and ports of the nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use jiff::Timestamp;
use kontiki_api::object::list;
use kontiki_api::{ObjectMeta, Resource};
use kontiki_base::{Clock, error_chain};
use kontiki_json::{Value, json};
use kontiki_reconcile::Client;

use super::addresses::GatewayAddresses;
use super::patch_status;
use crate::gateway_api::condition::{Condition, conditions_to_json, replace_own_statuses};
use crate::gateway_api::listeners::Listener;
use crate::gateway_api::routes::RoutePlan;
use crate::gateway_api::{self, GROUP, backend_tls, backend_tls_policies, gateways};
use crate::node::NodeGatewayAddress;
use crate::objects::GatewayObjects;
use crate::plan::GatewayPlan;
use crate::plan_updater::CachedObjects;
use crate::views::ObjectName;
use crate::views::gateway_api::{BackendTlsPolicyView, GatewayView, RouteKind};

/// The maximum number of addresses that the schema allows in the status of a Gateway.
const ADDRESSES_MAX: usize = 16;
/// The maximum number of Gateways that the schema allows in the status of a policy.
const ANCESTORS_MAX: usize = 16;

pub(super) struct GatewayStatusWriter {
    pub(super) client: Client,
    pub(super) addresses: GatewayAddresses,
    pub(super) clock: Arc<dyn Clock>,
}

impl GatewayStatusWriter {
    /// Updates the status of all objects to match `plan`, the translation of the objects that the
    /// nodes serve. Failed writes are retried after the next change, and once a minute.
    pub(super) async fn write(&self, plan: &GatewayPlan, objects: &CachedObjects) {
        let now = self.clock.now();
        let classes = objects.gateway_classes();
        let by_class = classes
            .iter()
            .map(|c| (&c.metadata.name, self.addresses.of_class(&c.metadata)));
        let by_class: BTreeMap<&String, Vec<NodeGatewayAddress>> = by_class.collect();
        let served = &plan.gateway_api_state().listeners().gateway_names;
        for gateway in objects.gateways() {
            let meta = &gateway.metadata;
            if served.contains(&ObjectName::of(meta)) {
                let nodes = by_class
                    .get(&gateway.spec.gateway_class_name)
                    .map_or(&[][..], Vec::as_slice);
                let status = gateway_status(&gateway, plan, nodes, now);
                self.patch_status_if_changed(gateways(), meta, &gateway.status, status)
                    .await;
            }
        }
        // The empty namespace selects all namespaces.
        for policy in objects.tls_policies("") {
            let status = policy_status(&policy, plan, objects, now);
            let resource = backend_tls_policies();
            self.patch_status_if_changed(resource, &policy.metadata, &policy.status, status)
                .await;
        }
        let unattached = RoutePlan::default();
        for kind in RouteKind::ALL {
            for route in objects.routes(kind) {
                let id = (kind, ObjectName::of(&route.metadata));
                let attached = plan.gateway_api_state().routes().get(&id);
                // If the route has no parent that this gateway serves, the entries for earlier
                // parents are removed.
                let parents = attached.unwrap_or(&unattached).parent_statuses(&route, now);
                if parents != route.status.parents {
                    let status = json!({"parents": parents});
                    let resource = gateway_api::route_resource(kind);
                    self.patch_status_if_changed(resource, &route.metadata, &Value::Null, status)
                        .await;
                }
            }
        }
    }

    async fn patch_status_if_changed(
        &self,
        r: &'static Resource,
        meta: &ObjectMeta,
        old: &Value,
        status: Value,
    ) {
        let mut fields = status.as_object().into_iter().flatten();
        if fields.all(|(key, value)| old.get(key) == Some(value)) {
            return;
        }
        if let Err(e) = patch_status(&self.client, r, meta, status).await {
            tracing::debug!(
                resource = r.plural,
                name = meta.key(),
                error = error_chain(&e),
                "a status is not written yet"
            );
        }
    }
}

fn conditions_of(status: &Value) -> &[Value] {
    list(status, &["conditions"])
}

/// The status of a policy: its conditions, for each Gateway whose routes lead to one of its
/// Services.
fn policy_status(
    policy: &BackendTlsPolicyView,
    plan: &GatewayPlan,
    objects: &CachedObjects,
    now: Timestamp,
) -> Value {
    let targets = policy.spec.target_refs.iter();
    let targets = targets.map(|t| ObjectName::new(&policy.metadata.namespace, &t.name));
    let targets: BTreeSet<ObjectName> = targets.collect();
    let routes = plan.gateway_api_state().routes().values();
    let routes = routes.filter(|r| r.backends.iter().any(|b| targets.contains(&b.service)));
    let gateways: BTreeSet<&ObjectName> = routes
        .flat_map(|r| r.listeners.keys().map(|(gateway, _)| gateway))
        .collect();
    // The arguments are the condition's type (its field `kind`) and its reason.
    let mut conditions = [
        Condition::new_true("Accepted", "Accepted"),
        Condition::new_true("ResolvedRefs", "ResolvedRefs"),
    ];
    if let Err(failed) = backend_tls::resolve_policy(policy, objects) {
        if failed.kind == "ResolvedRefs" {
            let message = failed.message.clone();
            conditions[0] = Condition::new_false("Accepted", "NoValidCACertificate", message);
        }
        let index = usize::from(failed.kind == "ResolvedRefs");
        conditions[index] = failed;
    }
    let own = gateways.into_iter().map(|gateway| {
        let (namespace, name) = (&gateway.namespace, &gateway.name);
        let ancestor =
            json!({"group": GROUP, "kind": "Gateway", "namespace": namespace, "name": name});
        (ancestor, conditions.as_slice())
    });
    let current = list(&policy.status, &["ancestors"]);
    let generation = policy.metadata.generation;
    let mut ancestors = replace_own_statuses(current, "ancestorRef", own, generation, now);
    ancestors.truncate(ANCESTORS_MAX);
    json!({"ancestors": ancestors})
}

/// The message that explains why no node serves all ports of a Gateway.
fn unserved_ports_message(ports: &BTreeSet<u16>, nodes: &[NodeGatewayAddress]) -> String {
    let is_unserved = |port: &&u16| !nodes.iter().any(|node| node.ports.contains(port));
    let unserved = ports.iter().filter(is_unserved).map(u16::to_string);
    let unserved: Vec<String> = unserved.collect();
    if unserved.is_empty() {
        return "no node serves all ports".to_owned();
    }
    format!(
        "no node serves port {} yet; another process may be using it",
        unserved.join(", ")
    )
}

fn gateway_status(
    gateway: &GatewayView,
    plan: &GatewayPlan,
    nodes: &[NodeGatewayAddress],
    now: Timestamp,
) -> Value {
    let name = ObjectName::of(&gateway.metadata);
    let generation = gateway.metadata.generation;
    let all = plan.gateway_api_state().listeners().all.iter();
    let listeners: Vec<&Listener> = all.filter(|l| l.gateway == name).collect();
    let ports: BTreeSet<u16> = listeners
        .iter()
        .filter(|l| l.is_programmed())
        .map(|l| l.port)
        .collect();
    // Without a valid listener there are no ports, and no addresses.
    let serves = |node: &&NodeGatewayAddress| {
        !ports.is_empty() && ports.iter().all(|port| node.ports.contains(port))
    };
    let addresses: BTreeSet<IpAddr> = nodes.iter().filter(serves).map(|node| node.ip).collect();
    let usable = listeners.iter().filter(|l| l.is_programmed()).count();
    let accepted = match usable {
        0 => Condition::new_false("Accepted", "ListenersNotValid", "no listener is valid"),
        n if n < listeners.len() => Condition {
            message: "some listeners are not valid".to_owned(),
            ..Condition::new_true("Accepted", "ListenersNotValid")
        },
        _ => Condition::new_true("Accepted", "Accepted"),
    };
    let programmed = match (accepted.is_true, addresses.is_empty()) {
        (false, _) => Condition::new_false("Programmed", "Invalid", "no listener is valid"),
        (true, true) => {
            let message = unserved_ports_message(&ports, nodes);
            Condition::new_false("Programmed", "AddressNotAssigned", message)
        }
        (true, false) => Condition::new_true("Programmed", "Programmed"),
    };
    let addresses = addresses.into_iter().take(ADDRESSES_MAX);
    let addresses = addresses.map(|ip| json!({"type": "IPAddress", "value": ip.to_string()}));
    let old = list(&gateway.status, &["listeners"]);
    let listeners = listeners.iter().map(|listener| {
        let old = old.iter().find(|l| l["name"] == *listener.name);
        let old = old.map(conditions_of).unwrap_or_default();
        let kinds = listener.route_kinds.iter();
        let kinds: Vec<Value> = kinds
            .map(|k| json!({"group": GROUP, "kind": k.name()}))
            .collect();
        let listener_key = (name.clone(), listener.name.clone());
        let routes = plan.gateway_api_state().routes().values();
        json!({
            "name": listener.name,
            "supportedKinds": kinds,
            "attachedRoutes": routes.filter(|r| r.listeners.contains_key(&listener_key)).count(),
            "conditions": conditions_to_json(&listener.conditions, old, generation, now),
        })
    });
    json!({
        "addresses": addresses.collect::<Vec<_>>(),
        "conditions": conditions_to_json(&[accepted, programmed], conditions_of(&gateway.status), generation, now),
        "listeners": listeners.collect::<Vec<_>>(),
    })
}
