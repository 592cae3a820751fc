//! The ClusterRole aggregation controller: a ClusterRole with an aggregation rule gets the rules of
//! all ClusterRoles that the rule selects, as `admin`, `edit` and `view` do.

use std::sync::Arc;

use async_trait::async_trait;
use kontiki_api::labels::{LabelSelector, Selector};
use kontiki_api::{ObjectMeta, model, view};
use kontiki_json::Value;
use kontiki_reconcile::{Action, CallError, Reconciler};

use crate::cached_client::CachedClient;
use crate::context::{ControllerContext, queue_of};
use crate::monitored_resources::builtin_resource;

const WORKERS: usize = 1;

/// The fields of a ClusterRole that aggregation depends on.
#[view(of = rbac_v1::ClusterRole)]
pub struct ClusterRole {
    /// The object's metadata.
    pub metadata: ObjectMeta,
    /// The policy rules as JSON.
    pub rules: Vec<Value>,
    /// Selects the ClusterRoles whose rules are aggregated into this one.
    pub aggregation_rule: Option<AggregationRule>,
}

/// `aggregationRule` of a ClusterRole.
#[view(of = rbac_v1::AggregationRule)]
pub struct AggregationRule {
    /// A ClusterRole is aggregated if one of these selectors matches.
    pub cluster_role_selectors: Vec<LabelSelector>,
}

kontiki_reconcile::impl_view!(ClusterRole);

struct ClusterRoleAggregationController {
    roles: CachedClient<ClusterRole>,
}

/// Starts the controller.
pub fn start(context: &ControllerContext) {
    let resource = builtin_resource("rbac.authorization.k8s.io", "v1", "clusterroles");
    let roles =
        context.cached_client::<ClusterRole>(resource, "clusterrole-aggregation-controller");
    let queue = queue_of(&roles, |_| Some(()));
    let controller = ClusterRoleAggregationController { roles };
    context.run(&queue, WORKERS, controller);
}

/// The rules that a ClusterRole should have. `None` if it has them already, or has no aggregation
/// rule.
pub fn plan(role: &ClusterRole, roles: &[Arc<ClusterRole>]) -> Option<Vec<Value>> {
    let selectors = &role.aggregation_rule.as_ref()?.cluster_role_selectors;
    let mut rules: Vec<Value> = Vec::new();
    for selector in selectors.iter().filter_map(|s| s.to_selector().ok()) {
        let mut aggregated: Vec<_> = roles
            .iter()
            .filter(|r| is_aggregated(role, r, &selector))
            .collect();
        aggregated.sort_by_key(|r| &r.metadata.name);
        for rule in aggregated.into_iter().flat_map(|r| &r.rules) {
            if !rules.contains(rule) {
                rules.push(rule.clone());
            }
        }
    }
    (rules != role.rules).then_some(rules)
}

fn is_aggregated(target: &ClusterRole, role: &ClusterRole, selector: &Selector) -> bool {
    role.metadata.name != target.metadata.name && selector.matches(&role.metadata.labels)
}

#[async_trait]
impl Reconciler<()> for ClusterRoleAggregationController {
    fn name(&self) -> &'static str {
        "clusterrole-aggregation"
    }

    async fn reconcile(&self, (): &()) -> Result<Action, CallError> {
        self.roles.wait_for_sync().await;
        // The informer shows each write at once, so nested aggregations get the new rules in the
        // same pass.
        let roles = self.roles.list().into_iter();
        for role in roles.filter(|r| r.aggregation_rule.is_some()) {
            if let Some(rules) = plan(&role, &self.roles.list()) {
                let patch = model!(rbac_v1::ClusterRole, {"rules": rules});
                self.roles.patch(&role, patch).await?;
            }
        }
        Ok(Action::AwaitChange)
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    fn role(v: Value) -> Arc<ClusterRole> {
        Arc::new(kontiki_json::from_value(v).expect("a role"))
    }

    fn role_aggregated_to(name: &str, to: &str, verb: &str) -> Arc<ClusterRole> {
        let metadata = json!({"name": name, "labels": {format!("to-{to}"): "true"}});
        role(json!({"metadata": metadata, "rules": [{"verbs": [verb]}]}))
    }

    #[test]
    fn rules_are_deduplicated_and_ordered_by_role_name() {
        let rule = json!({"clusterRoleSelectors": [{"matchLabels": {"to-edit": "true"}}]});
        let edit = role(
            json!({"metadata": {"name": "edit", "labels": {"to-edit": "true"}}, "aggregationRule": rule, "rules": null}),
        );
        let all = [
            role_aggregated_to("b", "edit", "create"),
            role_aggregated_to("a", "edit", "get"),
            role_aggregated_to("c", "edit", "get"),
            role_aggregated_to("d", "view", "list"),
            edit.clone(),
        ];
        let rules = plan(&edit, &all).expect("rules are missing");
        assert_eq!(
            rules,
            [json!({"verbs": ["get"]}), json!({"verbs": ["create"]})]
        );
        let done = ClusterRole {
            rules,
            ..(*edit).clone()
        };
        assert_eq!(plan(&done, &all), None);
        assert_eq!(plan(&all[0], &all), None, "it has no aggregation rule");
    }
}
