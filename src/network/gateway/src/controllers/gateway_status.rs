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
use crate::gateway_api::condition::{Condition, conditions_to_json, replace_own_statuses};
use crate::gateway_api::gateways::{ServedGateway, own_service};
use crate::gateway_api::listeners::{Listener, ParentId, ParentKind};
use crate::gateway_api::routes::RoutePlan;
use crate::gateway_api::{self, GROUP, backend_tls, backend_tls_policies, gateways, listener_sets};
use crate::objects::GatewayObjects;
use crate::plan::GatewayPlan;
use crate::plan_updater::CachedObjects;
use crate::views::ObjectName;
use crate::views::gateway_api::{BackendTlsPolicyView, ClientValidation, GatewayView, RouteKind};
use addresses::Reachability;

/// The maximum number of Gateways that the schema allows in the status of a policy.
const ANCESTORS_MAX: usize = 16;

pub(super) struct GatewayStatusWriter {
    pub(super) client: Client,
    pub(super) addresses: GatewayAddresses,
    pub(super) services: GatewayServices,
    pub(super) clock: Arc<dyn Clock>,
}

impl GatewayStatusWriter {
    /// Writes the Services and the status of the Gateways. Returns those that are programmed.
    async fn write_gateways(
        &mut self,
        plan: &GatewayPlan,
        objects: &CachedObjects,
    ) -> BTreeSet<ObjectName> {
        let listeners = plan.gateway_api_state().listeners();
        // Without the Nodes, a new leader would take all endpoints from the Services.
        self.addresses.wait_for_sync().await;
        self.services.retain(listeners);
        let classes = objects.gateway_classes();
        let by_name = classes
            .iter()
            .map(|c| (&c.metadata.name, (c, self.addresses.of_class(&c.metadata))));
        let by_name = BTreeMap::from_iter(by_name);
        let mut programmed = BTreeSet::new();
        for gateway in objects.gateways() {
            let Some((class, nodes)) = by_name.get(&gateway.spec.gateway_class_name) else {
                continue;
            };
            let synced = self
                .services
                .sync((&gateway, class), listeners, nodes, objects)
                .await;
            let name = ObjectName::of(&gateway.metadata);
            let Some(served) = listeners.gateways.get(&name) else {
                continue;
            };
            let all = Vec::from_iter(listeners.all.iter().filter(|l| l.gateway == name));
            let reachability = if served.has_own_address {
                let service = own_service(&name, objects);
                Reachability::by_service(&gateway, &all, nodes, service.as_deref(), synced.err())
            } else {
                Reachability::by_nodes(&gateway, &all, nodes)
            };
            let conditions = gateway_conditions(&gateway, served, &all, reachability.obstacle);
            if conditions
                .iter()
                .any(|c| c.kind == "Programmed" && c.is_true)
            {
                programmed.insert(name.clone());
            }
            let current = (&gateway.metadata, &gateway.status);
            let parent = (ParentKind::Gateway, name);
            let shared = parent_status(&parent, current, &conditions, plan, self.clock.now());
            let sets = all.iter().filter(|l| l.parent != parent && l.is_valid());
            let sets = BTreeSet::from_iter(sets.map(|l| &l.parent)).len();
            let status = model!("Gateway.status", {
                "conditions": shared.conditions, "listeners": shared.listeners,
                "attachedListenerSets": sets, "addresses": reachability.addresses,
            });
            self.patch_status_if_changed(gateways(), current.0, current.1, status)
                .await;
        }
        programmed
    }

    /// Updates the status of all objects to match `plan`, the translation of the objects that the
    /// nodes serve. Failed writes are retried after the next change, and once a minute.
    pub(super) async fn write(&mut self, plan: &GatewayPlan, objects: &CachedObjects) {
        let programmed = self.write_gateways(plan, objects).await;
        let (listeners, now) = (plan.gateway_api_state().listeners(), self.clock.now());
        for set in objects.listener_sets() {
            let parent = (ParentKind::ListenerSet, ObjectName::of(&set.metadata));
            let Some(served) = listeners.sets.get(&parent.1) else {
                continue;
            };
            let own = Vec::from_iter(listeners.all.iter().filter(|l| l.parent == parent));
            let accepted = served.rejection.clone().unwrap_or_else(|| accepted(&own));
            let programmed = if !accepted.is_true {
                accepted.of_kind("Programmed")
            } else if programmed.contains(&served.gateway) {
                Condition::new_true("Programmed", "Programmed")
            } else {
                Condition::new_false("Programmed", "ParentNotProgrammed", "see the Gateway")
            };
            let current = (&set.metadata, &set.status);
            let status = parent_status(&parent, current, &[accepted, programmed], plan, now);
            let status = Value::serialized(&status);
            self.patch_status_if_changed(listener_sets(), current.0, current.1, status)
                .await;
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
                    let status = model!("route.status", {"parents": parents});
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
    let gateways: BTreeSet<&ObjectName> = routes.flat_map(|r| &r.gateways).collect();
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
    let cause = invalid.refusal.as_ref().or(invalid.unresolved_ref.as_ref());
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
    let listeners = state.listeners().all.iter().filter(|l| l.parent == *parent);
    let listeners = listeners.map(|listener| {
        let old = list(current, &["listeners"])
            .iter()
            .find(|l| l["name"] == *listener.name);
        let old = old.map_or_default(conditions_of);
        let kinds = listener.route_kinds.iter();
        let kinds = kinds.map(|k| model!("routeKind", {"group": GROUP, "kind": k.name()}));
        let key = (parent.clone(), listener.name.clone());
        let attached = state
            .routes()
            .values()
            .filter(|r| !r.is_rejected && r.listeners.contains_key(&key));
        model!("listenerStatus.listeners", {
            "name": listener.name,
            "supportedKinds": Value::from_iter(kinds),
            "attachedRoutes": attached.count(),
            "conditions": conditions_to_json(&listener.conditions(), old, generation, now),
        })
    });
    ParentStatus {
        conditions: conditions_to_json(conditions, conditions_of(current), generation, now),
        listeners: listeners.collect(),
    }
}
