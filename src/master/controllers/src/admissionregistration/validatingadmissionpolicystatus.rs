//! The status controller of ValidatingAdmissionPolicies: type-checks the CEL expressions of a
//! policy against the kinds that its rules match, and writes the warnings to its status.

use async_trait::async_trait;
use kontiki_api::{ObjectMeta, model, view};
use kontiki_json::Value;
use kontiki_reconcile::{Action, CallError, Informer, Reconciler, View};
use kontiki_registry::{check_policy_types, type_checked_api_groups};

use crate::cached_client::CachedClient;
use crate::context::{ControllerContext, queue_of_names};
use crate::custom_resources::{self, CustomResourceDefinition};
use crate::monitored_resources::builtin_resource;

const WORKERS: usize = 1;

/// The maximum number of CustomResourceDefinitions that are read for a policy.
const DEFINITIONS_MAX: usize = 100;

/// The fields of a ValidatingAdmissionPolicy that the controller reads.
#[view(of = admissionregistration_v1::ValidatingAdmissionPolicy)]
struct ValidatingPolicyView {
    metadata: ObjectMeta,
    spec: Value,
    status: PolicyStatus,
}

#[view(of = admissionregistration_v1::ValidatingAdmissionPolicyStatus)]
struct PolicyStatus {
    observed_generation: i64,
}

kontiki_reconcile::impl_view!(ValidatingPolicyView);

struct PolicyStatusController {
    policies: CachedClient<ValidatingPolicyView>,
    definitions: Informer<CustomResourceDefinition>,
}

/// Starts the controller.
pub fn start(context: &ControllerContext) {
    let group = "admissionregistration.k8s.io";
    let resource = builtin_resource(group, "v1", "validatingadmissionpolicies");
    let policies =
        context.cached_client::<ValidatingPolicyView>(resource, "validatingadmissionpolicy-status");
    let definitions = custom_resources::crd_informer(context);
    let queue = queue_of_names(&policies);
    let controller = PolicyStatusController {
        policies,
        definitions,
    };
    context.run(&queue, WORKERS, controller);
}

/// The status that a policy should have after a check. `definitions` are the
/// CustomResourceDefinitions that it refers to.
fn plan(generation: i64, policy: &Value, definitions: &[Value]) -> Value {
    let warnings = check_policy_types(policy, definitions).into_iter();
    let warnings: Vec<Value> = warnings
        .map(|w| {
            model!(admissionregistration_v1::ExpressionWarning, {
                "fieldRef": w.field, "warning": w.warning,
            })
        })
        .collect();
    // A null in the merge patch removes earlier warnings.
    let warnings = Some(warnings).filter(|w| !w.is_empty());
    model!(admissionregistration_v1::ValidatingAdmissionPolicyStatus, {
        "observedGeneration": generation,
        "typeChecking": {"expressionWarnings": warnings},
    })
}

impl PolicyStatusController {
    async fn fetch_definitions(&self, policy: &Value) -> Result<Vec<Value>, CallError> {
        let groups = type_checked_api_groups(policy);
        let all = self.definitions.list().into_iter();
        let in_groups = all.filter(|d| groups.contains(d.group()));
        let (client, resource) = (&self.policies.client, custom_resources::crd_resource());
        let mut definitions = Vec::new();
        for definition in in_groups.take(DEFINITIONS_MAX) {
            let name = &definition.metadata().name;
            definitions.extend(client.get_opt::<Value>(resource, "", name).await?);
        }
        Ok(definitions)
    }
}

#[async_trait]
impl Reconciler<String> for PolicyStatusController {
    fn name(&self) -> &'static str {
        "validatingadmissionpolicy-status"
    }

    async fn reconcile(&self, name: &String) -> Result<Action, CallError> {
        tokio::join!(
            self.policies.wait_for_sync(),
            self.definitions.wait_for_sync()
        );
        let Some(policy) = self.policies.get("", name) else {
            return Ok(Action::AwaitChange);
        };
        let generation = policy.metadata.generation;
        if generation <= policy.status.observed_generation {
            return Ok(Action::AwaitChange);
        }
        let object =
            model!(admissionregistration_v1::ValidatingAdmissionPolicy, {"spec": policy.spec});
        let definitions = self.fetch_definitions(&object).await?;
        let status = kontiki_base::run_cpu_bound(|| plan(generation, &object, &definitions));
        self.policies.patch_status(&policy, &status).await?;
        Ok(Action::AwaitChange)
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn the_status_has_the_warnings_of_the_checked_generation() {
        let policy = |expression: &str| {
            let rule = json!({"apiGroups": ["apps"], "apiVersions": ["v1"], "resources": ["deployments"], "operations": ["*"]});
            json!({"spec": {"matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": expression}]}})
        };
        assert_eq!(
            plan(2, &policy("object.spec.replicas > 1"), &[]),
            json!({"observedGeneration": 2, "typeChecking": {"expressionWarnings": null}})
        );
        let status = plan(3, &policy("object.spec.replicas > '1'"), &[]);
        let warning = &status["typeChecking"]["expressionWarnings"][0];
        assert_eq!(warning["fieldRef"], "spec.validations[0].expression");
        let text = warning["warning"].as_str().expect("a text");
        assert!(
            text.starts_with("apps/v1, Kind=Deployment: ERROR: "),
            "{text}"
        );
    }
}
