//! [`Classifier`]: finds the first FlowSchema that matches a request, in order of precedence. No
//! I/O.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::defaults::{self, CATCH_ALL, EXEMPT, FLOW_SCHEMAS};
use crate::objects::{FlowSchema, PriorityLevel};
use crate::rules::RequestAttributes;

/// The FlowSchemas in the order in which they are compared with a request.
#[derive(Clone, Debug)]
pub struct Classifier(Vec<Arc<FlowSchema>>);

impl Classifier {
    /// Creates a classifier. FlowSchemas whose priority level does not exist are omitted, and
    /// missing mandatory ones are added.
    pub fn new(
        schemas: impl IntoIterator<Item = impl Into<Arc<FlowSchema>>>,
        levels: &[PriorityLevel],
    ) -> Classifier {
        let level_names = levels.iter().map(|l| &*l.name);
        let level_names: BTreeSet<&str> = level_names.chain([EXEMPT, CATCH_ALL]).collect();
        let schemas = schemas.into_iter().map(Into::into);
        let mut schemas: Vec<Arc<FlowSchema>> = schemas
            .filter(|s| level_names.contains(&*s.level_name))
            .collect();
        for name in [EXEMPT, CATCH_ALL] {
            if !schemas.iter().any(|s| &*s.name == name) {
                let object = defaults::mandatory_object(FLOW_SCHEMAS, name);
                schemas.push(FlowSchema::new(&object.expect("it is mandatory")).into());
            }
        }
        schemas.sort_by(|a, b| (a.precedence, &a.name).cmp(&(b.precedence, &b.name)));
        Classifier(schemas)
    }

    /// The FlowSchemas in order.
    pub fn schemas(&self) -> &[Arc<FlowSchema>] {
        &self.0
    }

    /// The position of the first FlowSchema that matches. `catch-all` takes everything that no
    /// other one matches.
    pub fn classify(&self, request: &RequestAttributes<'_>) -> usize {
        let first = self.0.iter().position(|s| s.matches(request));
        let catch_all = || self.0.iter().position(|s| &*s.name == CATCH_ALL);
        first
            .or_else(catch_all)
            .expect("there is always a catch-all")
    }
}

#[cfg(test)]
mod tests {
    use kontiki_api::UserInfo;
    use kontiki_json::{Value, json};

    use super::*;
    use crate::rules::RequestTarget;

    fn user(name: &str, group: &str) -> UserInfo {
        UserInfo {
            name: name.into(),
            groups: vec![group.into(), "system:authenticated".into()],
            ..UserInfo::default()
        }
    }

    fn schema(name: &str, precedence: i64, rule: &Value) -> FlowSchema {
        FlowSchema::new(&json!({"metadata": {"name": name}, "spec": {
            "priorityLevelConfiguration": {"name": "exempt"}, "matchingPrecedence": precedence, "rules": [rule],
        }}))
    }

    fn matching_schema_name(
        classifier: &Classifier,
        user: &UserInfo,
        verb: &str,
        target: RequestTarget<'_>,
    ) -> String {
        let request = RequestAttributes { user, verb, target };
        let at = classifier.classify(&request);
        classifier.schemas()[at].name.to_string()
    }

    fn resource<'a>(group: &'a str, resource: &'a str, namespace: &'a str) -> RequestTarget<'a> {
        let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
        RequestTarget::Resource {
            group,
            resource,
            subresource,
            namespace,
        }
    }

    #[test]
    fn the_default_schemas_separate_nodes_controllers_and_workloads() {
        let schemas = defaults::objects().filter(|o| o.plural == FLOW_SCHEMAS);
        let schemas: Vec<FlowSchema> = schemas.map(|o| FlowSchema::new(&o.object)).collect();
        let classifier = Classifier::new(schemas, &defaults::levels());
        let schema_for =
            |user: &UserInfo, verb, target| matching_schema_name(&classifier, user, verb, target);
        let node = user("system:node:n", "system:nodes");
        let lease = resource("coordination.k8s.io", "leases", "kube-node-lease");
        assert_eq!(schema_for(&node, "update", lease), "system-node-high");
        assert_eq!(
            schema_for(&node, "patch", resource("", "nodes/status", "")),
            "system-node-high"
        );
        assert_eq!(
            schema_for(&node, "patch", resource("", "pods/status", "a")),
            "system-nodes"
        );
        let system_account = user(
            "system:serviceaccount:kube-system:x",
            "system:serviceaccounts",
        );
        assert_eq!(
            schema_for(&system_account, "get", lease),
            "system-leader-election"
        );
        assert_eq!(
            schema_for(&system_account, "delete", lease),
            "kube-system-service-accounts"
        );
        let operator = user(
            "system:serviceaccount:kube-system2:x",
            "system:serviceaccounts",
        );
        assert_eq!(schema_for(&operator, "get", lease), "service-accounts");
        assert_eq!(
            schema_for(&user("root", "system:masters"), "list", lease),
            "exempt"
        );
        let anonymous = UserInfo::anonymous();
        assert_eq!(
            schema_for(&anonymous, "get", RequestTarget::Path("/livez/ping")),
            "probes"
        );
        assert_eq!(
            schema_for(&anonymous, "get", RequestTarget::Path("/version")),
            "global-default"
        );
    }

    #[test]
    fn the_lowest_precedence_wins_and_names_decide_ties() {
        let everything = || {
            json!({"subjects": [{"kind": "Group", "group": {"name": "*"}}], "resourceRules": [{
                "verbs": ["*"], "apiGroups": ["*"], "resources": ["pods", "pods/log"], "namespaces": ["a"],
            }]})
        };
        let schemas = [
            schema("z", 5, &everything()),
            schema("c", 7, &everything()),
            schema("b", 7, &everything()),
        ];
        let schema_for = |schemas: &[FlowSchema], r, namespace| {
            let classifier = Classifier::new(schemas.to_vec(), &defaults::levels());
            matching_schema_name(
                &classifier,
                &user("u", "g"),
                "get",
                resource("", r, namespace),
            )
        };
        assert_eq!(schema_for(&schemas, "pods", "a"), "z");
        assert_eq!(schema_for(&schemas[1..], "pods/log", "a"), "b");
        assert_eq!(schema_for(&schemas, "pods/status", "a"), CATCH_ALL);
        assert_eq!(
            schema_for(&schemas, "pods", ""),
            CATCH_ALL,
            "it has no cluster scope"
        );
    }

    #[test]
    fn schemas_without_a_level_match_nothing() {
        let mut dangling = schema("lost", 2, &json!({}));
        dangling.level_name = "gone".into();
        let classifier = Classifier::new([dangling], &defaults::levels());
        let names: Vec<&str> = classifier.schemas().iter().map(|s| &*s.name).collect();
        assert_eq!(names, [EXEMPT, CATCH_ALL]);
    }
}
