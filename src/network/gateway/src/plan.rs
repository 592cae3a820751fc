//! [`GatewayPlan`] computes the proxy's configuration from Ingresses and Gateway API objects. When
//! an object changes, it recomputes only the dependent parts. No I/O.

#[cfg(test)]
mod auth_tests;
#[cfg(test)]
mod bad_input_tests;
mod dependents;
// Test helpers: API objects in memory, and a simulation of how the proxy routes a request.
#[cfg(test)]
pub(crate) mod fake;
#[cfg(test)]
mod gateway_tests;
mod gateways;
#[cfg(test)]
mod incremental_tests;
#[cfg(test)]
mod listener_tests;
#[cfg(test)]
mod restriction_tests;
#[cfg(test)]
mod tenant_tests;
#[cfg(test)]
mod tests;
mod virtual_hosts;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::Timestamp;
use kontiki_api::ObjectMeta;
use kontiki_base::budget::NamespaceBudgets;

use crate::backends::{BackendRef, PortRef};
use crate::budget::{self, BUDGET, SERVICE_ENDPOINTS_MAX};
use crate::change::{GatewayObjectChange, ParentId, RouteId};
use crate::config::{
    ConfigKeys, GatewayBackend, GatewayConfig, HostKey, ListenerProtocol, ProxyListener,
    SocketPort, TlsCertificate,
};
use crate::gateway_api::state::GatewayState;
use crate::gateway_api::{backend_tls, covering_wildcards};
use crate::ingress::class::ServedClasses;
use crate::ingress::{self, IngressPlan};
use crate::objects::GatewayObjects;
use crate::ownership::NOT_OWNER_REASON;
use crate::problem::Problem;
use crate::views::{EndpointSliceView, ObjectName, ReferencedObjectState};
use dependents::Dependents;

/// The objects whose status or problems updates may have changed, and the parts of the
/// configuration that they have set or removed.
#[derive(Debug, Default)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub struct Touched {
    pub ingresses: BTreeSet<ObjectName>,
    pub routes: BTreeSet<RouteId>,
    pub parents: BTreeSet<ParentId>,
    pub tls_policies: BTreeSet<ObjectName>,
    pub config: ConfigKeys,
}

/// Ports and certificate of Ingresses.
#[derive(Clone, Debug)]
pub struct PlanOptions {
    /// The port for HTTP.
    pub http_port: u16,
    /// The port for HTTPS.
    pub https_port: u16,
    /// The certificate for hostnames that have none.
    pub default_certificate: TlsCertificate,
}

/// What keeps objects from serving one hostname.
#[derive(Debug, Default, PartialEq)]
struct HostProblems {
    of_ingresses: BTreeMap<ObjectName, Vec<Problem>>,
    of_routes: BTreeMap<RouteId, Vec<Problem>>,
}

fn created_at(metadata: &ObjectMeta) -> &str {
    metadata.creation_timestamp.as_deref().unwrap_or_default()
}

/// The proxy's configuration, with the intermediate results that it was computed from.
#[derive(Debug)]
pub struct GatewayPlan {
    options: PlanOptions,
    classes: ServedClasses,
    ingresses: BTreeMap<ObjectName, IngressPlan>,
    gateway_api_state: GatewayState,
    /// The Ingresses that contribute to each hostname.
    ingresses_by_host: BTreeMap<String, BTreeSet<ObjectName>>,
    ingress_dependents: Dependents<ObjectName>,
    parent_dependents: Dependents<ParentId>,
    route_dependents: Dependents<RouteId>,
    policy_dependents: Dependents<ObjectName>,
    /// See [`GatewayPlan::take_references`].
    references: BTreeSet<GatewayObjectChange>,
    touched: Touched,
    /// How many objects use each backend.
    backend_ref_counts: BTreeMap<BackendRef, usize>,
    /// The Services that have gained or lost a backend in the current update.
    services_with_other_backends: BTreeSet<ObjectName>,
    ingress_budgets: NamespaceBudgets<ObjectName>,
    route_budgets: NamespaceBudgets<RouteId>,
    /// The conflicts between the objects of each hostname.
    host_problems: BTreeMap<String, HostProblems>,
    /// The virtual hosts that each hostname has in the configuration.
    host_keys: BTreeMap<String, Vec<HostKey>>,
    config: GatewayConfig,
}

impl GatewayPlan {
    /// An empty plan.
    pub fn new(options: PlanOptions) -> GatewayPlan {
        GatewayPlan {
            options,
            classes: ServedClasses::default(),
            ingresses: BTreeMap::new(),
            gateway_api_state: GatewayState::default(),
            ingresses_by_host: BTreeMap::new(),
            ingress_dependents: Dependents::default(),
            parent_dependents: Dependents::default(),
            route_dependents: Dependents::default(),
            policy_dependents: Dependents::default(),
            references: BTreeSet::new(),
            touched: Touched::default(),
            backend_ref_counts: BTreeMap::new(),
            services_with_other_backends: BTreeSet::new(),
            ingress_budgets: NamespaceBudgets::new(BUDGET),
            route_budgets: NamespaceBudgets::new(BUDGET),
            host_problems: BTreeMap::new(),
            host_keys: BTreeMap::new(),
            config: GatewayConfig::default(),
        }
    }

    /// The proxy's configuration.
    pub fn config(&self) -> &GatewayConfig {
        &self.config
    }

    /// The Secrets and ConfigMaps that may have gained or lost their users since the last call,
    /// each with whether it has any.
    pub fn take_references(&mut self) -> Vec<(GatewayObjectChange, bool)> {
        let changed = std::mem::take(&mut self.references).into_iter();
        let with_use = changed.map(|object| (object.clone(), self.refers_to(&object)));
        with_use.collect()
    }

    /// Whether any object refers to the Secret or the ConfigMap of this change.
    pub fn refers_to(&self, object: &GatewayObjectChange) -> bool {
        let mut users = self.ingress_dependents.of(object);
        users.next().is_some()
            || self.policy_dependents.of(object).next().is_some()
            || self.parent_dependents.of(object).next().is_some()
    }

    /// What the updates have affected since the last call.
    pub fn take_touched(&mut self) -> Touched {
        std::mem::take(&mut self.touched)
    }

    /// Whether there is nothing to serve.
    pub fn is_empty(&self) -> bool {
        self.ingresses.is_empty() && self.gateway_api_state.is_empty()
    }

    /// Gateways and their routes.
    pub fn gateway_api_state(&self) -> &GatewayState {
        &self.gateway_api_state
    }

    /// Whether this is an Ingress of a served class.
    pub fn has_ingress(&self, name: &ObjectName) -> bool {
        self.ingresses.contains_key(name)
    }

    /// Whether an Ingress serves any hostname. One that is too large does not, nor one whose
    /// hostnames all belong to other namespaces.
    pub fn serves(&self, name: &ObjectName) -> bool {
        let plan = self.ingresses.get(name).into_iter();
        let plan = plan.filter(|plan| !plan.is_skipped);
        plan.flat_map(|plan| plan.hosts.keys()).any(|hostname| {
            let problems = self.host_problems.get(hostname);
            let problems = problems.and_then(|p| p.of_ingresses.get(name));
            !problems
                .into_iter()
                .flatten()
                .any(|p| p.reason == NOT_OWNER_REASON)
        })
    }

    /// The settings of an Ingress that are invalid or have no effect.
    pub fn problems(&self, name: &ObjectName, objects: &dyn GatewayObjects) -> Vec<Problem> {
        let Some(plan) = self.ingresses.get(name) else {
            return Vec::new();
        };
        let mut out = plan.problems.clone();
        for backend in &plan.backends {
            let service = objects.service(&backend.service);
            out.extend(backend.find_service_port(service.as_deref()).err());
        }
        let host_conflicts = plan.hosts.keys().filter_map(|h| self.host_problems.get(h));
        let of_ingress = host_conflicts.filter_map(|p| p.of_ingresses.get(name));
        out.extend(of_ingress.flatten().cloned());
        out.sort();
        out.dedup();
        out
    }

    /// Why a route, or one of its hostnames or paths, is not served.
    pub fn route_problems(&self, id: &RouteId) -> Vec<Problem> {
        let Some(route) = self.gateway_api_state.routes().get(id) else {
            return Vec::new();
        };
        let hosts = route
            .attachments
            .iter()
            .filter_map(|a| self.host_problems.get(&a.hostname));
        let of_hosts = hosts
            .filter_map(|problems| problems.of_routes.get(id))
            .flatten();
        let mut out: Vec<Problem> = route
            .problem
            .iter()
            .chain(&route.refusals)
            .chain(of_hosts)
            .cloned()
            .collect();
        out.dedup();
        out
    }

    /// Updates the plan for changed objects. Returns whether the configuration may have changed.
    pub fn update(
        &mut self,
        changes: &BTreeSet<GatewayObjectChange>,
        objects: &dyn GatewayObjects,
        now: Timestamp,
    ) -> bool {
        let mut hosts = BTreeSet::new();
        let had_ingresses = !self.ingresses.is_empty();
        let mut ingresses = self.affected_ingresses(changes, objects);
        for name in &ingresses {
            let ingress = objects.ingress(name).filter(|i| self.classes.serves(i));
            let size = |i| budget::ingress_size(i, &|secret| objects.secret(secret));
            let charged = ingress.as_ref().map(|i| (created_at(&i.metadata), size(i)));
            self.ingress_budgets.set(&name.namespace, name, charged);
        }
        ingresses.extend(self.ingress_budgets.allocate());
        for name in ingresses {
            self.set_ingress(&name, objects, now, &mut hosts);
        }
        let has_ingresses = !self.ingresses.is_empty();
        if had_ingresses != has_ingresses {
            // The catch-all host serves the default certificate as long as there are Ingresses.
            hosts.insert(String::new());
        }
        let are_ports_changed = had_ingresses != has_ingresses;
        self.update_gateways(changes, are_ports_changed, objects, now, &mut hosts);
        self.add_hosts_under_wildcards(&mut hosts);
        self.rebuild_hosts(&hosts);
        let mut is_changed = !hosts.is_empty();
        let mut services = std::mem::take(&mut self.services_with_other_backends);
        is_changed |= !services.is_empty();
        services.extend(self.update_tls_policies(changes, objects));
        for change in changes {
            if let GatewayObjectChange::Service(name) | GatewayObjectChange::Endpoints(name) =
                change
            {
                services.insert(name.clone());
            }
        }
        for service in &services {
            is_changed |= self.resolve_backends(service, objects);
        }
        // Every change of a listener or of a route has a hostname, which may be empty.
        is_changed | (!hosts.is_empty() && self.set_listeners())
    }

    /// The Ingresses that have to be translated again.
    fn affected_ingresses(
        &mut self,
        changes: &BTreeSet<GatewayObjectChange>,
        objects: &dyn GatewayObjects,
    ) -> BTreeSet<ObjectName> {
        let mut out = BTreeSet::new();
        for change in changes {
            match change {
                GatewayObjectChange::IngressClasses => {
                    let classes = ServedClasses::from_classes(&objects.ingress_classes());
                    if classes != self.classes {
                        self.classes = classes;
                        let all = objects.ingresses();
                        out.extend(all.iter().map(|i| ObjectName::of(&i.metadata)));
                    }
                }
                GatewayObjectChange::Ingress(name) => {
                    out.insert(name.clone());
                }
                GatewayObjectChange::TimeElapsed => {
                    let using = self.ingresses.iter();
                    let using = using.filter(|(_, i)| !i.secrets.is_empty());
                    out.extend(using.map(|(name, _)| name.clone()));
                }
                _ => out.extend(self.ingress_dependents.of(change)),
            }
        }
        out
    }

    /// Adds the hostnames that a changed wildcard matches, because they inherit its routes.
    /// Likewise, every hostname inherits the default backends of catch-all Ingresses.
    fn add_hosts_under_wildcards(&self, hosts: &mut BTreeSet<String>) {
        if !hosts.iter().any(|h| h.is_empty() || h.starts_with('*')) {
            return;
        }
        let known = self
            .ingresses_by_host
            .keys()
            .chain(self.gateway_api_state.hostnames());
        let narrower =
            known.filter(|host| covering_wildcards(host).iter().any(|w| hosts.contains(w)));
        let narrower: Vec<String> = narrower.cloned().collect();
        hosts.extend(narrower);
    }

    /// Translates an Ingress, and adds its old and new hostnames to `hosts`.
    fn set_ingress(
        &mut self,
        name: &ObjectName,
        objects: &dyn GatewayObjects,
        now: Timestamp,
        hosts: &mut BTreeSet<String>,
    ) {
        let ingress = objects.ingress(name).filter(|i| self.classes.serves(i));
        // The objects may have changed since their size was recorded, so one state of them is
        // measured again and translated.
        let secrets = RefCell::new(BTreeMap::new());
        let secret = |name: &ObjectName| -> ReferencedObjectState {
            let mut secrets = secrets.borrow_mut();
            secrets
                .entry(name.clone())
                .or_insert_with(|| objects.secret(name))
                .clone()
        };
        let new = ingress.map(|ingress| {
            let size = budget::ingress_size(&ingress, &secret);
            let mut plan = match self.ingress_budgets.check(&name.namespace, name, size) {
                Ok(()) => {
                    let service = |name: &ObjectName| objects.service(name);
                    ingress::translate(&ingress, &secret, &service, self.options.https_port, now)
                }
                Err(reason) => IngressPlan::skipped(&ingress, &secret, reason.into()),
            };
            if !self.classes.allows_default_certificate(&ingress) {
                plan.refuse_default_certificate(&name.namespace);
            }
            plan
        });
        self.touched.ingresses.insert(name.clone());
        let old = self.ingresses.remove(name);
        if old == new {
            self.ingresses.extend(new.map(|plan| (name.clone(), plan)));
            return;
        }
        // The annotations of a Service can restrict access.
        let causes = new.iter().flat_map(|plan| {
            let services = plan.backends.iter().map(|b| b.service.clone());
            let services = services.chain(plan.auth_service.clone());
            let secrets = plan
                .secrets
                .iter()
                .cloned()
                .map(GatewayObjectChange::Secret);
            secrets.chain(services.map(GatewayObjectChange::Service))
        });
        let mut causes = self.ingress_dependents.set(name, causes.collect());
        causes.retain(|cause| matches!(cause, GatewayObjectChange::Secret(_)));
        self.references.extend(causes);
        for backend in new.iter().flat_map(|plan| &plan.backends) {
            self.add_backend(backend);
        }
        if let Some(old) = old {
            for backend in &old.backends {
                self.release_backend(backend);
            }
            for host in old.hosts.into_keys() {
                if let Some(ingress_names) = self.ingresses_by_host.get_mut(&host) {
                    ingress_names.remove(name);
                }
                hosts.insert(host);
            }
        }
        if let Some(new) = new {
            for host in new.hosts.keys() {
                let ingress_names = self.ingresses_by_host.entry(host.clone()).or_default();
                ingress_names.insert(name.clone());
                hosts.insert(host.clone());
            }
            self.ingresses.insert(name.clone(), new);
        }
    }

    fn add_backend(&mut self, backend: &BackendRef) {
        let users = self.backend_ref_counts.entry(backend.clone()).or_default();
        *users += 1;
        if *users == 1 {
            self.services_with_other_backends
                .insert(backend.service.clone());
        }
    }

    fn release_backend(&mut self, backend: &BackendRef) {
        let Some(users) = self.backend_ref_counts.get_mut(backend) else {
            return;
        };
        *users -= 1;
        if *users == 0 {
            self.backend_ref_counts.remove(backend);
            self.config.backends.remove(&backend.name());
            self.touched.config.backends.insert(backend.name());
            self.services_with_other_backends
                .insert(backend.service.clone());
        }
    }

    fn resolve_backend(
        &mut self,
        backend: &BackendRef,
        slices: &[Arc<EndpointSliceView>],
        objects: &dyn GatewayObjects,
    ) -> bool {
        let service = objects.service(&backend.service);
        let new = match backend_tls::for_backend(backend, service.as_deref(), objects) {
            // A backend with an invalid TLS policy cannot be verified, so it gets no requests.
            Some(Err(_)) => GatewayBackend::default(),
            Some(Ok(mut tls)) => {
                let gateways = &self.gateway_api_state.listeners().gateways;
                let gateway = backend
                    .tls_client
                    .as_ref()
                    .and_then(|name| gateways.get(name));
                tls.client_certificate = gateway.and_then(|g| g.client_certificate.clone()?.ok());
                backend.resolve(service.as_deref(), slices, Some(tls))
            }
            None => backend.resolve(service.as_deref(), slices, None),
        };
        let name = backend.name();
        let is_changed = self.config.backends.get(&name) != Some(&new);
        if is_changed {
            self.touched.config.backends.insert(name.clone());
            self.config.backends.insert(name, new);
        }
        is_changed
    }

    /// Resolves the backends of a Service again. Returns whether one has changed.
    fn resolve_backends(&mut self, service: &ObjectName, objects: &dyn GatewayObjects) -> bool {
        // The smallest key that a backend of this Service can have.
        let first = BackendRef::http(service.clone(), PortRef::Number(0));
        let from = self
            .backend_ref_counts
            .range(first..)
            .map(|(backend, _)| backend);
        let of_service = from.take_while(|b| b.service == *service);
        let of_service: Vec<BackendRef> = of_service.cloned().collect();
        if of_service.is_empty() {
            return false;
        }
        // With very many backends, each gets a part of the endpoints.
        let mut room = SERVICE_ENDPOINTS_MAX.div_ceil(of_service.len());
        let mut slices = objects.endpoint_slices(service);
        slices.sort_by(|a, b| a.metadata.name.cmp(&b.metadata.name));
        slices.retain(|slice| {
            let fits = room > 0;
            room = room.saturating_sub(slice.endpoints.len());
            fits
        });
        let changed = of_service
            .iter()
            .map(|b| self.resolve_backend(b, &slices, objects));
        changed.fold(false, |any, is_changed| any | is_changed)
    }

    /// The ports of Ingresses, if there are any.
    fn ingress_ports(&self) -> BTreeMap<SocketPort, ProxyListener> {
        if self.ingresses.is_empty() {
            return BTreeMap::new();
        }
        let (http, https) = (self.options.http_port, self.options.https_port);
        [
            ListenerProtocol::Http.listener(http),
            ListenerProtocol::Tls.listener(https),
        ]
        .into()
    }

    /// Recomputes the listeners and the TCP and UDP backends. Returns whether they have changed.
    fn set_listeners(&mut self) -> bool {
        let mut listeners = self.gateway_api_state.ports();
        listeners.extend(self.ingress_ports());
        let streams = self.gateway_api_state.stream_backends();
        let config = &mut self.config;
        let is_changed = (&config.listeners, &config.streams) != (&listeners, &streams);
        (config.listeners, config.streams) = (listeners, streams);
        is_changed
    }
}
