//! Records Kubernetes Events about the parts of Ingresses, routes and listeners that have no
//! effect. They come from the `GatewayPlan`, the translation of these objects into the proxy's
//! configuration.

use std::collections::BTreeMap;

use kontiki_api::{ObjectMeta, Resource};
use kontiki_reconcile::{EventRecorder, ObjectRef};

use crate::gateway_api::listeners::{ParentId, ParentKind};
use crate::gateway_api::{gateways, listener_sets, route_resource};
use crate::objects::GatewayObjects;
use crate::plan::GatewayPlan;
use crate::plan_updater::{CachedObjects, ingresses};
use crate::problem::Problem;
use crate::views::ObjectName;

/// Reports each problem once, and again only if it recurs after being resolved.
pub(super) struct ProblemEventReporter {
    recorder: EventRecorder,
    /// By the plural of the resource, and the name.
    reported: BTreeMap<(&'static str, ObjectName), Vec<Problem>>,
}

impl ProblemEventReporter {
    pub(super) fn new(recorder: EventRecorder) -> ProblemEventReporter {
        ProblemEventReporter {
            recorder,
            reported: BTreeMap::new(),
        }
    }

    /// Writes events about the problems that are new.
    pub(super) fn report(&mut self, plan: &GatewayPlan, objects: &CachedObjects) {
        let mut current = BTreeMap::new();
        let mut report =
            |resource: &'static Resource, metadata: &ObjectMeta, problems: Vec<Problem>| {
                let key = (resource.plural, ObjectName::of(metadata));
                let reported = self.reported.get(&key).map_or_default(Vec::as_slice);
                for problem in problems.iter().filter(|p| !reported.contains(p)) {
                    let object_ref = ObjectRef::new(resource, metadata);
                    self.recorder
                        .warning(object_ref, problem.reason, problem.message.clone());
                }
                current.insert(key, problems);
            };
        for name in plan.ingresses() {
            let problems = plan.problems(name, objects);
            if let Some(ingress) = objects.ingress(name).filter(|_| !problems.is_empty()) {
                report(ingresses(), &ingress.metadata, problems);
            }
        }
        for id in plan.gateway_api_state().routes().keys() {
            let problems = plan.route_problems(id);
            if let Some(route) = objects.route(id.0, &id.1).filter(|_| !problems.is_empty()) {
                report(route_resource(id.0), &route.metadata, problems);
            }
        }
        let mut of_listeners = listener_problems(plan);
        let mut report_listeners = |kind, resource, metadata: &ObjectMeta| {
            if let Some(problems) = of_listeners.remove(&(kind, ObjectName::of(metadata))) {
                report(resource, metadata, problems);
            }
        };
        for gateway in objects.gateways() {
            report_listeners(ParentKind::Gateway, gateways(), &gateway.metadata);
        }
        for set in objects.listener_sets() {
            report_listeners(ParentKind::ListenerSet, listener_sets(), &set.metadata);
        }
        self.reported = current;
    }
}

/// The conflicts and unusable certificates of listeners, which can arise long after their creation.
fn listener_problems(plan: &GatewayPlan) -> BTreeMap<ParentId, Vec<Problem>> {
    let mut problems: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for listener in &plan.gateway_api_state().listeners().all {
        let (reason, condition) = match (listener.conflict(), &listener.unresolved_ref) {
            (Some(conflict), _) => (conflict.reason, conflict),
            (None, Some(c)) if c.reason.ends_with("CertificateRef") => ("InvalidCertificate", c),
            _ => continue,
        };
        let message = format!("listener {}: {}", listener.name, condition.message);
        let of_parent = problems.entry(listener.parent.clone()).or_default();
        of_parent.push(Problem::new(reason, message));
    }
    problems
}
