//! Updates a [`GatewayPlan`] for changed objects of the Gateway API. No I/O.

use std::collections::BTreeSet;

use jiff::Timestamp;

use super::{GatewayPlan, created_at};
use crate::change::{GatewayObjectChange as Change, ParentId, ParentKind, RouteId};
use crate::gateway_api::routes::{self, RoutePlan};
use crate::gateway_api::state::GatewayState;
use crate::objects::GatewayObjects;
use crate::problem::Problem;
use crate::views::ObjectName;
use crate::views::gateway_api::{RouteKind, RouteView};

fn all_routes(objects: &dyn GatewayObjects) -> impl Iterator<Item = RouteId> {
    RouteKind::ALL.into_iter().flat_map(|kind| {
        let routes = objects.routes(kind).into_iter();
        routes.map(move |route| (kind, ObjectName::of(&route.metadata)))
    })
}

fn all_parents(objects: &dyn GatewayObjects) -> impl Iterator<Item = ParentId> {
    let (gateways, sets) = (
        objects.gateways().into_iter(),
        objects.listener_sets().into_iter(),
    );
    let gateways = gateways.map(|g| (ParentKind::Gateway, ObjectName::of(&g.metadata)));
    gateways.chain(sets.map(|s| (ParentKind::ListenerSet, ObjectName::of(&s.metadata))))
}

/// The changes of other objects on which a route depends.
fn route_causes(view: &RouteView, plan: &RoutePlan) -> BTreeSet<Change> {
    let namespace = &view.metadata.namespace;
    let foreign = plan.services.iter().filter(|s| s.namespace != *namespace);
    (routes::parents(view).map(|parent| Change::Parent(parent.id)))
        .chain(plan.services.iter().cloned().map(Change::Service))
        .chain(foreign.map(|service| Change::Grants(service.namespace.clone())))
        .chain([Change::Namespace(namespace.clone())])
        .collect()
}

impl GatewayPlan {
    /// Updates listeners and routes, and adds the hostnames that they affect to `hosts`.
    pub(super) fn update_gateways(
        &mut self,
        changes: &BTreeSet<Change>,
        are_ports_changed: bool,
        objects: &dyn GatewayObjects,
        now: Timestamp,
        hosts: &mut BTreeSet<String>,
    ) {
        let listeners = self.gateway_api_state.listeners();
        let mut affected = BTreeSet::new();
        for change in changes {
            match change {
                Change::Route(id) => drop(affected.insert(id.clone())),
                // Its routes are affected only if its listeners turn out to have changed.
                Change::Parent(id) | Change::ParentStatus(id) => {
                    self.touched.parents.insert(id.clone());
                }
                Change::Namespace(_) if !listeners.uses_namespace_selector() => {}
                Change::GatewayClasses => {
                    affected.extend(all_routes(objects).chain(self.route_dependents.all()));
                }
                _ => affected.extend(self.route_dependents.of(change)),
            }
        }
        let parents = self.affected_parents(changes, are_ports_changed, objects);
        affected.extend(self.validate_listeners(parents, objects, now, hosts));
        self.set_routes(affected, objects, hosts);
        if changes.contains(&Change::GatewayClasses) || changes.contains(&Change::TimeElapsed) {
            self.touch_all(objects);
        }
    }

    /// The Gateways and ListenerSets that have to be validated again.
    fn affected_parents(
        &self,
        changes: &BTreeSet<Change>,
        are_ports_changed: bool,
        objects: &dyn GatewayObjects,
    ) -> BTreeSet<ParentId> {
        let mut parents = BTreeSet::new();
        if are_ports_changed || changes.contains(&Change::GatewayClasses) {
            // Those that no longer exist have listeners or causes to remove.
            let served = self.gateway_api_state.listeners().parents();
            parents.extend(all_parents(objects).chain(served));
            parents.extend(self.parent_dependents.all());
        }
        for change in changes {
            parents.extend(self.parent_dependents.of(change));
            if let Change::Parent(id) = change {
                parents.insert(id.clone());
            }
        }
        let sets = parents.iter().map(|id| Change::Parent(id.clone()));
        let sets = Vec::from_iter(sets.flat_map(|gateway| self.parent_dependents.of(&gateway)));
        parents.extend(sets);
        parents
    }

    /// Returns the routes of the Gateways and ListenerSets that have changed.
    fn validate_listeners(
        &mut self,
        parents: BTreeSet<ParentId>,
        objects: &dyn GatewayObjects,
        now: Timestamp,
        hosts: &mut BTreeSet<String>,
    ) -> Vec<RouteId> {
        let ports = self.ingress_ports();
        let listeners = self.gateway_api_state.listeners_mut();
        let update = listeners.update(parents, objects, &ports, now);
        for (id, causes) in update.causes {
            let causes = self.parent_dependents.set(&id, causes).into_iter();
            let is_reference = |c: &Change| matches!(c, Change::Secret(_) | Change::ConfigMap(_));
            self.references.extend(causes.filter(is_reference));
        }
        let mut routes = Vec::new();
        for (id, old) in update.changed {
            routes.extend(self.route_dependents.of(&Change::Parent(id.clone())));
            let both = old.listeners.iter().chain(listeners.of_parent(&id));
            hosts.extend(both.map(|listener| listener.hostname.clone()));
            if id.0 == ParentKind::ListenerSet {
                let both = old.set.iter().chain(listeners.sets.get(&id.1));
                let gateways = both.map(|set| (ParentKind::Gateway, set.gateway.clone()));
                self.touched.parents.extend(gateways);
            } else if old.gateway.is_some_and(|g| g.client_certificate.is_some()) {
                // Its certificate may have been renewed.
                let backends = self.backend_ref_counts.keys();
                let own = backends.filter(|b| b.tls_client.as_ref() == Some(&id.1));
                (self.services_with_other_backends).extend(own.map(|b| b.service.clone()));
            }
            self.touched.parents.insert(id);
        }
        routes
    }

    fn set_routes(
        &mut self,
        mut affected: BTreeSet<RouteId>,
        objects: &dyn GatewayObjects,
        hosts: &mut BTreeSet<String>,
    ) {
        let size = |kind, route: &RouteView, state: &GatewayState| {
            routes::size(kind, route, state.listeners(), objects)
        };
        for id in &affected {
            let route = objects.route(id.0, &id.1);
            let charged = route.as_ref().and_then(|r| {
                let size = size(id.0, r, &self.gateway_api_state)?;
                Some((created_at(&r.metadata), size))
            });
            self.route_budgets.set(&id.1.namespace, id, charged);
        }
        affected.extend(self.route_budgets.allocate());
        for id in affected {
            let (state, mut causes) = (&self.gateway_api_state, BTreeSet::new());
            let new = objects.route(id.0, &id.1).map(|route| {
                let size = size(id.0, &route, state).unwrap_or(0);
                let fits = self.route_budgets.check(&id.1.namespace, &id, size);
                let problem = fits.err().map(Problem::from);
                let plan = routes::attach(id.0, &route, state.listeners(), objects, problem);
                causes = route_causes(&route, &plan);
                plan
            });
            self.route_dependents.set(&id, causes);
            if let Some(old) = self.gateway_api_state.set_route(&id, new, hosts) {
                let new = self.gateway_api_state.routes().get(&id);
                let new_backends = new.map_or_default(|new| new.backends.clone());
                for route in new.into_iter().chain([&old]) {
                    let parents = route.listeners.keys().map(|(parent, _)| parent.clone());
                    self.touched.parents.extend(parents);
                    for service in &route.services {
                        let policies = self.policy_dependents.of(&Change::Service(service.clone()));
                        self.touched.tls_policies.extend(policies);
                    }
                }
                new_backends.iter().for_each(|b| self.add_backend(b));
                old.backends.iter().for_each(|b| self.release_backend(b));
            }
            self.touched.routes.insert(id);
        }
    }

    /// Returns the Services whose BackendTLSPolicies have changed.
    pub(super) fn update_tls_policies(
        &mut self,
        changes: &BTreeSet<Change>,
        objects: &dyn GatewayObjects,
    ) -> Vec<ObjectName> {
        let mut affected = BTreeSet::new();
        for change in changes {
            match change {
                Change::TlsPolicy(name) => drop(affected.insert(name.clone())),
                Change::ConfigMap(_) => affected.extend(self.policy_dependents.of(change)),
                Change::GatewayClasses => {
                    let all = objects.all_tls_policies().into_iter();
                    affected.extend(all.map(|policy| ObjectName::of(&policy.metadata)));
                }
                _ => {}
            }
        }
        let mut services = Vec::new();
        for name in affected {
            let causes = objects.tls_policy(&name).map_or_default(|policy| {
                let named = |other: &str| ObjectName::new(&name.namespace, other);
                let targets = policy.spec.target_refs.iter();
                let cas = policy.spec.validation.ca_certificate_refs.iter();
                (targets.map(|r| Change::Service(named(&r.name))))
                    .chain(cas.map(|r| Change::ConfigMap(named(&r.name))))
                    .collect()
            });
            for cause in self.policy_dependents.set(&name, causes) {
                if let Change::Service(service) = &cause {
                    // The oldest policy of a Service displaces the others.
                    (self.touched.tls_policies).extend(self.policy_dependents.of(&cause));
                    services.push(service.clone());
                } else {
                    self.references.insert(cause);
                }
            }
            self.touched.tls_policies.insert(name);
        }
        services
    }

    /// Has the status of every object checked, which repeats the writes that have failed.
    fn touch_all(&mut self, objects: &dyn GatewayObjects) {
        let touched = &mut self.touched;
        touched.parents.extend(all_parents(objects));
        touched.routes.extend(self.route_dependents.all());
        touched.tls_policies.extend(self.policy_dependents.all());
    }

    /// The Gateways whose routes lead to a Service.
    pub fn gateways_of_service(&self, service: &ObjectName) -> Vec<&ObjectName> {
        let ids = self.route_dependents.of(&Change::Service(service.clone()));
        let routes = ids.filter_map(|id| self.gateway_api_state.routes().get(&id));
        let routes = routes.filter(|r| r.backends.iter().any(|b| b.service == *service));
        routes.flat_map(|route| &route.gateways).collect()
    }
}
