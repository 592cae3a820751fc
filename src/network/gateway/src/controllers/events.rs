//! Records Kubernetes Events about the parts of Ingresses and routes that have no effect, and about
//! unusable certificates of Gateways. Both come from the `GatewayPlan`, the translation of these
//! objects into the proxy's configuration.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_api::{ObjectMeta, Resource};
use kontiki_reconcile::{EventRecorder, ObjectRef};

use crate::gateway_api::{gateways, route_resource};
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
    /// The reported messages about certificates, with their Gateways.
    reported_certificates: BTreeSet<(ObjectName, String)>,
}

impl ProblemEventReporter {
    pub(super) fn new(recorder: EventRecorder) -> ProblemEventReporter {
        ProblemEventReporter {
            recorder,
            reported: BTreeMap::new(),
            reported_certificates: BTreeSet::new(),
        }
    }

    /// Writes events about the problems that are new.
    pub(super) fn report(&mut self, plan: &GatewayPlan, objects: &CachedObjects) {
        let mut current = BTreeMap::new();
        let mut report =
            |resource: &'static Resource, metadata: &ObjectMeta, problems: Vec<Problem>| {
                let key = (resource.plural, ObjectName::of(metadata));
                let reported = self
                    .reported
                    .get(&key)
                    .map(Vec::as_slice)
                    .unwrap_or_default();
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
        self.reported = current;
        self.report_certificates(plan, objects);
    }

    /// Writes events about the listeners whose certificate has become unusable.
    fn report_certificates(&mut self, plan: &GatewayPlan, objects: &CachedObjects) {
        let mut current = BTreeSet::new();
        for listener in &plan.gateway_api_state().listeners().all {
            let mut conditions = listener.conditions.iter();
            if let Some(invalid) = conditions.find(|c| c.reason == "InvalidCertificateRef") {
                let message = format!("listener {}: {}", listener.name, invalid.message);
                current.insert((listener.gateway.clone(), message));
            }
        }
        for (name, message) in current.difference(&self.reported_certificates) {
            let mut all = objects.gateways().into_iter();
            if let Some(gateway) = all.find(|g| ObjectName::of(&g.metadata) == *name) {
                let object_ref = ObjectRef::new(gateways(), &gateway.metadata);
                self.recorder
                    .warning(object_ref, "InvalidCertificate", message.clone());
            }
        }
        self.reported_certificates = current;
    }
}
