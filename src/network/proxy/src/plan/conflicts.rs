//! Holds the routes of all Services, and resolves conflicts: when several Services claim the same
//! frontend (address, protocol and port), one of them gets it. No I/O.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use super::{Frontend, ServiceName, ServiceRoute};

/// The order of Services that claim the same frontend; the first one gets it. Cluster IPs precede
/// external addresses, and older Services precede newer ones, so that a new Service cannot take
/// over traffic.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ClaimPriority {
    is_external: bool,
    created_seconds: i64,
    service: Arc<ServiceName>,
}

#[derive(Clone, Debug)]
struct RouteClaim {
    priority: ClaimPriority,
    route: Arc<ServiceRoute>,
}

/// The routes of all Services.
#[derive(Clone, Debug, Default)]
pub struct ProxyPlan {
    /// The claims of each frontend by priority; usually there is one.
    claims: BTreeMap<Frontend, Vec<RouteClaim>>,
    /// The frontends that each Service claims.
    services: HashMap<Arc<ServiceName>, Vec<Frontend>>,
}

/// A change of the route of a frontend.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RouteChange {
    /// The previous route, if any.
    pub old: Option<Arc<ServiceRoute>>,
    /// The new route, if any.
    pub new: Option<Arc<ServiceRoute>>,
}

/// The differences between two plans.
pub type RouteChanges = BTreeMap<Frontend, RouteChange>;

impl ProxyPlan {
    /// All routes, in the order of their frontends.
    pub fn routes(&self) -> impl Iterator<Item = (&Frontend, &Arc<ServiceRoute>)> {
        self.claims
            .iter()
            .filter_map(|(frontend, claims)| Some((frontend, &claims.first()?.route)))
    }

    /// The route of a frontend.
    pub fn route(&self, frontend: &Frontend) -> Option<&Arc<ServiceRoute>> {
        Some(&self.claims.get(frontend)?.first()?.route)
    }

    /// The frontends that a Service claims but another Service owns, with the name of the owner.
    pub fn conflicts(
        &self,
        service: &ServiceName,
    ) -> impl Iterator<Item = (&Frontend, &Arc<ServiceName>)> {
        let claimed = self.services.get(service).into_iter().flatten();
        claimed.filter_map(move |frontend| {
            let owner = &self.route(frontend)?.service;
            (**owner != *service).then_some((frontend, owner))
        })
    }

    /// The number of frontends.
    pub fn len(&self) -> usize {
        self.claims.len()
    }

    /// Whether there are no frontends.
    pub fn is_empty(&self) -> bool {
        self.claims.is_empty()
    }

    /// Replaces the routes of a Service; with an empty list it is removed. The differences are
    /// added to `changes`.
    pub fn set_routes(
        &mut self,
        service: &Arc<ServiceName>,
        created_seconds: i64,
        routes: Vec<(Frontend, Arc<ServiceRoute>)>,
        changes: &mut RouteChanges,
    ) {
        let mut affected = self.services.remove(service).unwrap_or_default();
        affected.extend(routes.iter().map(|(frontend, _)| *frontend));
        affected.sort_unstable();
        affected.dedup();
        let before: Vec<(Frontend, Option<Arc<ServiceRoute>>)> = affected
            .into_iter()
            .map(|frontend| (frontend, self.route(&frontend).cloned()))
            .collect();
        for (frontend, _) in &before {
            if let Some(claims) = self.claims.get_mut(frontend) {
                claims.retain(|c| c.priority.service != *service);
            }
        }
        let mut claimed = BTreeSet::new();
        for (frontend, route) in routes {
            // A Service can have the same address both as an external IP and as its load balancer
            // address.
            if claimed.insert(frontend) {
                self.claim(frontend, service, created_seconds, route);
            }
        }
        if !claimed.is_empty() {
            self.services
                .insert(service.clone(), claimed.into_iter().collect());
        }
        for (frontend, old) in before {
            if self.claims.get(&frontend).is_some_and(Vec::is_empty) {
                self.claims.remove(&frontend);
            }
            self.record_change(frontend, old, changes);
        }
    }

    fn claim(
        &mut self,
        frontend: Frontend,
        service: &Arc<ServiceName>,
        created_seconds: i64,
        route: Arc<ServiceRoute>,
    ) {
        let priority = ClaimPriority {
            is_external: !route.is_cluster_ip_in_service_cidr,
            created_seconds,
            service: service.clone(),
        };
        let claims = self
            .claims
            .entry(frontend)
            .or_insert_with(|| Vec::with_capacity(1));
        let index = claims.partition_point(|c| c.priority < priority);
        claims.insert(index, RouteClaim { priority, route });
    }

    /// Records a change of a frontend, merged with an earlier one in `changes`.
    fn record_change(
        &self,
        frontend: Frontend,
        old: Option<Arc<ServiceRoute>>,
        changes: &mut RouteChanges,
    ) {
        let new = self.route(&frontend).cloned();
        let change = changes
            .entry(frontend)
            .or_insert(RouteChange { old, new: None });
        change.new = new;
        if change.old == change.new {
            changes.remove(&frontend);
        }
    }
}
