//! Records Events on an Ingress for its problems: settings that are invalid or have no effect.

use std::collections::BTreeMap;

use kontiki_reconcile::{EventRecorder, ObjectRef};

use crate::cluster::{CachedObjects, ingresses};
use crate::objects::Objects;
use crate::plan::GatewayPlan;
use crate::problem::Problem;
use crate::views::ObjectName;

/// Reports each problem once, and again only if it recurs after being resolved.
pub(super) struct ProblemEvents {
    recorder: EventRecorder,
    reported: BTreeMap<ObjectName, Vec<Problem>>,
}

impl ProblemEvents {
    pub(super) fn new(recorder: EventRecorder) -> ProblemEvents {
        ProblemEvents {
            recorder,
            reported: BTreeMap::new(),
        }
    }

    /// Writes events about the problems that are new.
    pub(super) fn report(&mut self, plan: &GatewayPlan, objects: &CachedObjects) {
        let mut current = BTreeMap::new();
        for name in plan.ingresses() {
            let problems = plan.problems(name, objects);
            if problems.is_empty() {
                continue;
            }
            let known = self.reported.get(name).map(Vec::as_slice);
            let known = known.unwrap_or_default();
            if let Some(ingress) = objects.ingress(name) {
                let about = ObjectRef::new(ingresses(), &ingress.metadata);
                for problem in problems.iter().filter(|p| !known.contains(p)) {
                    let message = problem.message.clone();
                    self.recorder
                        .warning(about.clone(), problem.reason, message);
                }
            }
            current.insert(name.clone(), problems);
        }
        self.reported = current;
    }
}
