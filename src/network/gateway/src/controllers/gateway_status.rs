//! Writes the status of Gateways, ListenerSets, routes and BackendTLSPolicies to the API. It is
//! derived from the `GatewayPlan`, the translation of these objects into the proxy's configuration,
//! and from the addresses and ports of the nodes.

mod addresses;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::Timestamp;
use kontiki_api::object::list;
use kontiki_api::{ObjectMeta, Resource, model, view};
use kontiki_base::{Clock, error_chain};
use kontiki_json::Value;
use kontiki_reconcile::Client;
use serde::Serialize;

use super::addresses::GatewayAddresses;
use super::gateway_services::GatewayServices;
use super::patch_status;
use crate::change::{GatewayObjectChange as Change, ParentId, ParentKind};
use crate::gateway_api::condition::{Condition, conditions_to_json, replace_own_statuses};
use crate::gateway_api::gateways::{ServedGateway, gateway_of, own_service};
use crate::gateway_api::listeners::Listener;
use crate::gateway_api::routes::RoutePlan;
use crate::gateway_api::{self, GROUP, backend_tls, backend_tls_policies, gateways, listener_sets};
use crate::node::NodeGatewayAddress;
use crate::objects::GatewayObjects;
use crate::plan::GatewayPlan;
use crate::plan_updater::{CachedObjects, PlanUpdate};
use crate::views::ObjectName;
use crate::views::gateway_api::{
    BackendTlsPolicyView, ClientValidation, GatewayClassView, GatewayView, ListenerSetView,
};
use addresses::Reachability;

/// The maximum number of Gateways that the schema allows in the status of a policy.
const ANCESTORS_MAX: usize = 16;

pub(super) struct GatewayStatusWriter {
    client: Client,
    addresses: GatewayAddresses,
    services: GatewayServices,
    clock: Arc<dyn Clock>,
    /// The classes by name, each with the nodes that serve it.
    classes: BTreeMap<String, (Arc<GatewayClassView>, Vec<NodeGatewayAddress>)>,
    programmed: BTreeSet<ObjectName>,
    /// The Gateways whose Services could not be written.
    failed: BTreeSet<ObjectName>,
}

impl GatewayStatusWriter {
    pub(super) fn new(client: Client, addresses: GatewayAddresses, clock: Arc<dyn Clock>) -> Self {
        GatewayStatusWriter {
            services: GatewayServices::new(client.clone()),
            client,
            addresses,
            clock,
            classes: BTreeMap::new(),
            programmed: BTreeSet::new(),
            failed: BTreeSet::new(),
        }
    }

    /// Updates the status of the objects that an update has touched. Once a minute that is all of
    /// them, which repeats failed writes.
    pub(super) async fn write(&mut self, update: &PlanUpdate<'_>) {
        let (plan, objects, touched) = (update.plan, update.objects, &update.touched);
        let of_kind = |kind| {
            let parents = touched.parents.iter().filter(move |id| id.0 == kind);
            BTreeSet::from_iter(parents.map(|id| id.1.clone()))
        };
        let (mut gateways, mut sets) = (
            of_kind(ParentKind::Gateway),
            of_kind(ParentKind::ListenerSet),
        );
        gateways.append(&mut self.failed);
        let mut are_nodes_changed = false;
        for change in update.changes {
            match change {
                Change::Nodes | Change::GatewayClasses | Change::TimeElapsed => {
                    are_nodes_changed = true;
                }
                Change::Endpoints(name) => {
                    gateways.extend(objects.service(name).and_then(|s| gateway_of(&s)));
                }
                _ => {}
            }
        }
        if are_nodes_changed {
            gateways.extend(self.read_nodes(plan, objects).await);
        }
        for name in gateways {
            let is_programmed = self.write_gateway(&name, plan, objects).await == Some(true);
            let is_changed = match is_programmed {
                true => self.programmed.insert(name.clone()),
                false => self.programmed.remove(&name),
            };
            if is_changed {
                let all = plan.gateway_api_state().listeners().sets.iter();
                let own = all.filter(|(_, set)| set.gateway == name);
                sets.extend(own.map(|(name, _)| name.clone()));
            }
        }
        for name in sets {
            self.write_listener_set(name, plan, objects).await;
        }
        let now = self.clock.now();
        for policy in touched
            .tls_policies
            .iter()
            .filter_map(|name| objects.tls_policy(name))
        {
            let status = policy_status(&policy, plan, objects, now);
            let resource = backend_tls_policies();
            self.patch_status_if_changed(resource, &policy.metadata, &policy.status, status)
                .await;
        }
        let unattached = RoutePlan::default();
        for id in &touched.routes {
            let Some(route) = objects.route(id.0, &id.1) else {
                continue;
            };
            let attached = plan.gateway_api_state().routes().get(id);
            // If the route has no parent that this gateway serves, the entries for earlier
            // parents are removed.
            let parents = attached.unwrap_or(&unattached).parent_statuses(&route, now);
            if parents != route.status.parents {
                let status = model!("route.status", {"parents": parents});
                let resource = gateway_api::route_resource(id.0);
                self.patch_status_if_changed(resource, &route.metadata, &Value::Null, status)
                    .await;
            }
        }
    }

    /// Reads the classes and their nodes. Returns the Gateways that a change of these affects.
    async fn read_nodes(&mut self, plan: &GatewayPlan, objects: &CachedObjects) -> Vec<ObjectName> {
        // Without the Nodes, a new leader would take all endpoints from the Services.
        self.addresses.wait_for_sync().await;
        let classes = objects.gateway_classes().into_iter().map(|class| {
            let nodes = self.addresses.of_class(&class.metadata);
            (class.metadata.name.clone(), (class, nodes))
        });
        let old = std::mem::replace(&mut self.classes, classes.collect());
        let (mut ports, mut has_other_nodes) = (BTreeSet::new(), false);
        for (name, (_, new)) in &self.classes {
            let old = old.get(name).map_or_default(|(_, nodes)| nodes.as_slice());
            has_other_nodes |= old.len() != new.len();
            for (a, b) in old.iter().zip(new) {
                has_other_nodes |= (&a.node, a.ip, a.internal_ip) != (&b.node, b.ip, b.internal_ip);
                ports.extend(
                    a.ports
                        .symmetric_difference(&b.ports)
                        .map(|port| port.number),
                );
            }
        }
        let all = plan.gateway_api_state().listeners().all();
        let affected =
            all.filter(|l| has_other_nodes || l.socket_port.is_some_and(|p| ports.contains(&p)));
        affected.map(|listener| listener.gateway.clone()).collect()
    }

    /// Writes the Service and the status of a Gateway. Returns whether it is programmed, if it is
    /// served.
    async fn write_gateway(
        &mut self,
        name: &ObjectName,
        plan: &GatewayPlan,
        objects: &CachedObjects,
    ) -> Option<bool> {
        let listeners = plan.gateway_api_state().listeners();
        if !listeners.gateways.contains_key(name) {
            self.services.forget(name);
        }
        let gateway = objects.gateway(name)?;
        let (class, nodes) = self.classes.get(&gateway.spec.gateway_class_name)?;
        let synced = self
            .services
            .sync((&gateway, class), listeners, nodes, objects)
            .await;
        if synced.is_err() {
            self.failed.insert(name.clone());
        }
        let served = listeners.gateways.get(name)?;
        let all = Vec::from_iter(listeners.of_gateway(name));
        let reachability = if served.has_own_address {
            let service = own_service(name, objects);
            Reachability::by_service(&gateway, &all, nodes, service.as_deref(), synced.err())
        } else {
            Reachability::by_nodes(&gateway, &all, nodes)
        };
        let conditions = gateway_conditions(&gateway, served, &all, reachability.obstacle);
        let current = (&gateway.metadata, &gateway.status);
        let parent = (ParentKind::Gateway, name.clone());
        let shared = parent_status(&parent, current, &conditions, plan, self.clock.now());
        let sets = all.iter().filter(|l| l.parent != parent && l.is_valid());
        let sets = BTreeSet::from_iter(sets.map(|l| &l.parent)).len();
        let status = model!("Gateway.status", {
            "conditions": shared.conditions, "listeners": shared.listeners,
            "attachedListenerSets": sets, "addresses": reachability.addresses,
        });
        self.patch_status_if_changed(gateways(), current.0, current.1, status)
            .await;
        Some(
            conditions
                .iter()
                .any(|c| c.kind == "Programmed" && c.is_true),
        )
    }

    async fn write_listener_set(
        &self,
        name: ObjectName,
        plan: &GatewayPlan,
        objects: &CachedObjects,
    ) {
        let listeners = plan.gateway_api_state().listeners();
        let Some(set) = objects.listener_set(&name) else {
            return;
        };
        let Some(served) = listeners.sets.get(&name) else {
            let gateway = set.spec.parent_ref.object_name(&name.namespace);
            if objects.gateway(&gateway).is_none()
                && let Some(status) = orphan_status(&set, self.clock.now())
            {
                self.patch_status_if_changed(listener_sets(), &set.metadata, &set.status, status)
                    .await;
            }
            return;
        };
        let parent = (ParentKind::ListenerSet, name);
        let own = Vec::from_iter(listeners.of_parent(&parent));
        let accepted = served.rejection.clone().unwrap_or_else(|| accepted(&own));
        let programmed = if !accepted.is_true {
            accepted.of_kind("Programmed")
        } else if self.programmed.contains(&served.gateway) {
            Condition::new_true("Programmed", "Programmed")
        } else {
            Condition::new_false("Programmed", "ParentNotProgrammed", "see the Gateway")
        };
        let (current, now) = ((&set.metadata, &set.status), self.clock.now());
        let status = parent_status(&parent, current, &[accepted, programmed], plan, now);
        let status = Value::serialized(&status);
        self.patch_status_if_changed(listener_sets(), current.0, current.1, status)
            .await;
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

/// The status of a ListenerSet whose Gateway is gone, if it still looks accepted. One whose Gateway
/// has another class is left to the controller of that.
fn orphan_status(set: &ListenerSetView, now: Timestamp) -> Option<Value> {
    let old = conditions_of(&set.status);
    old.iter().find(|c| c["status"] == "True")?;
    let conditions = [
        ("Accepted", "ParentNotAccepted"),
        ("Programmed", "ParentNotProgrammed"),
    ]
    .map(|(kind, reason)| Condition::new_false(kind, reason, "the Gateway does not exist"));
    Some(Value::serialized(&ParentStatus {
        conditions: conditions_to_json(&conditions, old, set.metadata.generation, now),
        listeners: Vec::new(),
    }))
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
    let gateways = BTreeSet::from_iter(targets.flat_map(|name| plan.gateways_of_service(&name)));
    let conditions = backend_tls::conditions(policy, objects);
    let own = gateways.into_iter().map(|gateway| {
        let (namespace, name) = (&gateway.namespace, &gateway.name);
        let ancestor = model!("parentRef", {
            "group": GROUP, "kind": "Gateway", "namespace": namespace, "name": name,
        });
        (ancestor, conditions.as_slice())
    });
    let current = list(&policy.status, &["ancestors"]);
    let generation = policy.metadata.generation;
    let mut ancestors = replace_own_statuses(current, "ancestorRef", own, generation, now);
    ancestors.truncate(ANCESTORS_MAX);
    model!("BackendTLSPolicy.status", {"ancestors": ancestors})
}

/// The condition `Accepted` of an object with these listeners. Its message is about the first that
/// is not valid.
fn accepted(listeners: &[&Listener]) -> Condition {
    let Some(invalid) = listeners.iter().find(|l| !l.is_valid()) else {
        return Condition::new_true("Accepted", "Accepted");
    };
    let cause = invalid.refusal().or(invalid.unresolved_ref.as_ref());
    let message = format!(
        "listener {}: {}",
        invalid.name,
        cause.map_or("", |c| &c.message)
    );
    Condition {
        is_true: listeners.iter().any(|l| l.is_valid()),
        ..Condition::new_false("Accepted", "ListenersNotValid", message)
    }
}

/// `listeners` include those of ListenerSets, and `obstacle` is why clients cannot reach them.
fn gateway_conditions(
    gateway: &GatewayView,
    served: &ServedGateway,
    listeners: &[&Listener],
    obstacle: Option<Condition>,
) -> Vec<Condition> {
    // A ListenerSet reports its own faults.
    let is_own = |listener: &Listener| listener.parent.0 == ParentKind::Gateway;
    let relevant = Vec::from_iter(
        listeners
            .iter()
            .copied()
            .filter(|l| is_own(l) || l.is_valid()),
    );
    let accepted = served
        .rejection
        .clone()
        .unwrap_or_else(|| accepted(&relevant));
    let programmed = if accepted.is_true {
        obstacle.unwrap_or_else(|| Condition::new_true("Programmed", "Programmed"))
    } else {
        Condition::new_false("Programmed", "Invalid", &accepted.message)
    };
    let unresolved = listeners
        .iter()
        .find(|l| is_own(l) && l.unresolved_ref.is_some());
    let resolved = match (&served.client_certificate, unresolved) {
        (Some(Err(condition)), _) => condition.clone(),
        (_, Some(listener)) => {
            let message = format!("see the listener {}", listener.name);
            Condition::new_false("ResolvedRefs", "ListenersNotResolved", message)
        }
        _ => Condition::new_true("ResolvedRefs", "ResolvedRefs"),
    };
    let mut conditions = vec![accepted, programmed, resolved];
    let frontend = &gateway.spec.tls.frontend;
    let ports = frontend
        .per_port
        .iter()
        .map(|port| &port.tls)
        .chain([&frontend.default]);
    if ports
        .filter_map(|tls| tls.validation.as_ref())
        .any(ClientValidation::is_insecure)
    {
        conditions.push(Condition::new_true(
            "InsecureFrontendValidationMode",
            "ConfigurationChanged",
        ));
    }
    conditions
}

/// The conditions and listeners in the status of a Gateway or a ListenerSet.
#[view(of = "listenerStatus", Serialize)]
struct ParentStatus {
    conditions: Vec<Value>,
    listeners: Vec<Value>,
}

fn parent_status(
    parent: &ParentId,
    (metadata, current): (&ObjectMeta, &Value),
    conditions: &[Condition],
    plan: &GatewayPlan,
    now: Timestamp,
) -> ParentStatus {
    let (state, generation) = (plan.gateway_api_state(), metadata.generation);
    let listeners = state.listeners().of_parent(parent);
    let listeners = listeners.map(|listener| {
        let old = list(current, &["listeners"])
            .iter()
            .find(|l| l["name"] == *listener.name);
        let old = old.map_or_default(conditions_of);
        let kinds = listener.route_kinds.iter();
        let kinds = kinds.map(|k| model!("routeKind", {"group": GROUP, "kind": k.name()}));
        model!("listenerStatus.listeners", {
            "name": listener.name,
            "supportedKinds": Value::from_iter(kinds),
            "attachedRoutes": state.attached_route_count(listener),
            "conditions": conditions_to_json(&listener.conditions(), old, generation, now),
        })
    });
    ParentStatus {
        conditions: conditions_to_json(conditions, conditions_of(current), generation, now),
        listeners: listeners.collect(),
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn a_listener_set_without_its_gateway_stops_looking_accepted() {
        let status_after = |status: &Value| {
            let set = kontiki_json::from_value(json!({"status": status})).expect("valid");
            orphan_status(&set, Timestamp::UNIX_EPOCH)
        };
        let accepted = json!({"conditions": [{"type": "Accepted", "status": "True"}]});
        let orphaned = status_after(&accepted).expect("a change");
        assert_eq!(orphaned["conditions"][0]["reason"], "ParentNotAccepted");
        assert_eq!(status_after(&orphaned), None);
    }
}
