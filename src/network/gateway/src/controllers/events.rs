//! Records Kubernetes Events about the parts of Ingresses, routes and listeners that have no
//! effect. They come from the `GatewayPlan`, the translation of these objects into the proxy's
//! configuration.

use std::collections::BTreeMap;

use kontiki_api::{ObjectMeta, Resource};
use kontiki_reconcile::{EventRecorder, ObjectRef};

use crate::change::{ParentId, ParentKind};
use crate::gateway_api::{gateways, listener_sets, route_resource};
use crate::objects::GatewayObjects;
use crate::plan::GatewayPlan;
use crate::plan_updater::{PlanUpdate, ingresses};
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
    pub(super) fn report(&mut self, update: &PlanUpdate<'_>) {
        let (plan, objects) = (update.plan, update.objects);
        for name in &update.touched.ingresses {
            let (ingress, problems) = (objects.ingress(name), plan.problems(name, objects));
            let metadata = ingress.as_ref().map(|ingress| &ingress.metadata);
            self.set((ingresses(), name), metadata, problems);
        }
        for id in &update.touched.routes {
            let route = objects.route(id.0, &id.1);
            let metadata = route.as_ref().map(|route| &route.metadata);
            self.set(
                (route_resource(id.0), &id.1),
                metadata,
                plan.route_problems(id),
            );
        }
        for parent in &update.touched.parents {
            let (name, problems) = (&parent.1, listener_problems(plan, parent));
            if parent.0 == ParentKind::Gateway {
                let gateway = objects.gateway(name);
                self.set(
                    (gateways(), name),
                    gateway.as_ref().map(|g| &g.metadata),
                    problems,
                );
            } else {
                let set = objects.listener_set(name);
                self.set(
                    (listener_sets(), name),
                    set.as_ref().map(|s| &s.metadata),
                    problems,
                );
            }
        }
    }

    /// `metadata` is `None` if the object is gone.
    fn set(
        &mut self,
        (resource, name): (&'static Resource, &ObjectName),
        metadata: Option<&ObjectMeta>,
        problems: Vec<Problem>,
    ) {
        let key = (resource.plural, name.clone());
        let reported = self.reported.remove(&key).unwrap_or_default();
        let Some(metadata) = metadata.filter(|_| !problems.is_empty()) else {
            return;
        };
        for problem in problems.iter().filter(|p| !reported.contains(p)) {
            let about = ObjectRef::new(resource, metadata);
            (self.recorder).warning(about, problem.reason, problem.message.clone());
        }
        self.reported.insert(key, problems);
    }
}

/// The conflicts and unusable certificates of listeners, which can arise long after their creation.
fn listener_problems(plan: &GatewayPlan, parent: &ParentId) -> Vec<Problem> {
    let mut problems = Vec::new();
    for listener in plan.gateway_api_state().listeners().of_parent(parent) {
        let (reason, condition) = match (listener.conflict(), &listener.unresolved_ref) {
            (Some(conflict), _) => (conflict.reason, conflict),
            (None, Some(c)) if c.reason.ends_with("CertificateRef") => ("InvalidCertificate", c),
            _ => continue,
        };
        let message = format!("listener {}: {}", listener.name, condition.message);
        problems.push(Problem::new(reason, message));
    }
    problems
}
