//! The default PriorityLevelConfigurations and FlowSchemas of every cluster. No I/O.

use kontiki_json::{Value, json};
use kontiki_model::flowcontrol_v1::{FlowSchemaSpec, PolicyRulesWithSubjects, ResourcePolicyRule};

use crate::objects::PriorityLevel;

/// The API group of both kinds.
pub const GROUP: &str = "flowcontrol.apiserver.k8s.io";
/// The plural name of FlowSchemas.
pub const FLOW_SCHEMAS: &str = "flowschemas";
/// The plural name of PriorityLevelConfigurations.
pub const PRIORITY_LEVELS: &str = "prioritylevelconfigurations";
/// The name of the mandatory level without limits, and of its FlowSchema.
pub const EXEMPT: &str = "exempt";
/// The name of the mandatory level for requests that no other FlowSchema matches, and of its
/// FlowSchema.
pub const CATCH_ALL: &str = "catch-all";
/// The annotation of objects whose spec follows the defaults of the server.
pub(crate) const AUTOUPDATE_ANNOTATION: &str = "apf.kubernetes.io/autoupdate-spec";

/// An object that every cluster starts with.
#[derive(Clone, Debug)]
pub struct DefaultObject {
    /// The plural name of its kind.
    pub plural: &'static str,
    /// The object.
    pub object: Value,
}

/// The number of queues, and how many of them a flow uses.
type Queues = Option<(u32, u32)>;

/// Name, concurrency shares, lendable percentage, and queues of a limited level. Without queues
/// requests are rejected at once.
const LEVELS: [(&str, u32, u32, Queues); 7] = [
    ("catch-all", 5, 0, None),
    ("global-default", 20, 50, Some((128, 6))),
    ("leader-election", 10, 0, Some((16, 4))),
    ("node-high", 40, 25, Some((64, 6))),
    ("system", 30, 33, Some((64, 6))),
    ("workload-high", 40, 50, Some((128, 6))),
    ("workload-low", 100, 90, Some((128, 6))),
];
/// The maximum number of requests in one queue.
const QUEUE_LENGTH: u32 = 50;

/// The requests that a flow schema matches.
#[derive(Clone, Copy)]
enum MatchedRequests {
    Everything,
    Probes,
    Leases,
    Nodes,
}

/// Name, precedence, priority level, distinguisher, subjects and matched requests. A subject is
/// `user NAME`, `group NAME`, or `account NAMESPACE` for all service accounts of a namespace.
type DefaultFlowSchema = (
    &'static str,
    u32,
    &'static str,
    &'static str,
    &'static [&'static str],
    MatchedRequests,
);

const ALL_USERS: &[&str] = &["group system:unauthenticated", "group system:authenticated"];
const SCHEMAS: [DefaultFlowSchema; 11] = [
    (
        "exempt",
        1,
        "exempt",
        "",
        &["group system:masters"],
        MatchedRequests::Everything,
    ),
    (
        "probes",
        2,
        "exempt",
        "",
        ALL_USERS,
        MatchedRequests::Probes,
    ),
    (
        "system-leader-election",
        100,
        "leader-election",
        "ByUser",
        &[
            "user system:kube-controller-manager",
            "user system:kube-scheduler",
            "account kube-system",
        ],
        MatchedRequests::Leases,
    ),
    (
        "system-node-high",
        400,
        "node-high",
        "ByUser",
        &["group system:nodes"],
        MatchedRequests::Nodes,
    ),
    (
        "system-nodes",
        500,
        "system",
        "ByUser",
        &["group system:nodes"],
        MatchedRequests::Everything,
    ),
    (
        "kube-controller-manager",
        800,
        "workload-high",
        "ByNamespace",
        &["user system:kube-controller-manager"],
        MatchedRequests::Everything,
    ),
    (
        "kube-scheduler",
        800,
        "workload-high",
        "ByNamespace",
        &["user system:kube-scheduler"],
        MatchedRequests::Everything,
    ),
    (
        "kube-system-service-accounts",
        900,
        "workload-high",
        "ByNamespace",
        &["account kube-system"],
        MatchedRequests::Everything,
    ),
    (
        "service-accounts",
        9000,
        "workload-low",
        "ByUser",
        &["group system:serviceaccounts"],
        MatchedRequests::Everything,
    ),
    (
        "global-default",
        9900,
        "global-default",
        "ByUser",
        ALL_USERS,
        MatchedRequests::Everything,
    ),
    (
        "catch-all",
        10000,
        "catch-all",
        "ByUser",
        ALL_USERS,
        MatchedRequests::Everything,
    ),
];

/// All priority levels and FlowSchemas.
pub fn objects() -> impl Iterator<Item = DefaultObject> {
    let exempt =
        json!({"type": "Exempt", "exempt": {"nominalConcurrencyShares": 0, "lendablePercent": 0}});
    let exempt = object(PRIORITY_LEVELS, EXEMPT, &exempt);
    let limited = LEVELS.iter().map(|(name, shares, lendable, queues)| {
        let response = match queues {
            None => json!({"type": "Reject"}),
            Some((queues, hand_size)) => json!({
                "type": "Queue",
                "queuing": {"queues": queues, "handSize": hand_size, "queueLengthLimit": QUEUE_LENGTH},
            }),
        };
        let limited = json!({"nominalConcurrencyShares": shares, "lendablePercent": lendable, "limitResponse": response});
        object(PRIORITY_LEVELS, name, &json!({"type": "Limited", "limited": limited}))
    });
    std::iter::once(exempt)
        .chain(limited)
        .chain(SCHEMAS.iter().map(schema))
}

/// Whether the default objects of this name are mandatory.
pub(crate) fn is_mandatory(name: &str) -> bool {
    [EXEMPT, CATCH_ALL].contains(&name)
}

/// The mandatory object of this name. Its spec is fixed, except for the concurrency shares of the
/// level `exempt`.
pub fn mandatory_object(plural: &str, name: &str) -> Option<Value> {
    if !is_mandatory(name) {
        return None;
    }
    let mut objects = objects();
    let found =
        objects.find(|o| o.plural == plural && kontiki_api::object::name(&o.object) == name);
    found.map(|o| o.object)
}

/// The priority levels.
pub fn levels() -> Vec<PriorityLevel> {
    let levels = objects().filter(|o| o.plural == PRIORITY_LEVELS);
    levels.map(|o| PriorityLevel::new(&o.object)).collect()
}

/// Whether a default level has this name.
pub(crate) fn has_level(name: &str) -> bool {
    name == EXEMPT || LEVELS.iter().any(|l| l.0 == name)
}

/// Whether a default FlowSchema has this name.
pub fn has_schema(name: &str) -> bool {
    SCHEMAS.iter().any(|s| s.0 == name)
}

/// Adds the mandatory levels that are missing.
pub(crate) fn with_mandatory_levels(mut configured: Vec<PriorityLevel>) -> Vec<PriorityLevel> {
    let mandatory = levels().into_iter();
    for level in mandatory.filter(|l| is_mandatory(&l.name)) {
        if !configured.iter().any(|l| l.name == level.name) {
            configured.push(level);
        }
    }
    configured
}

fn object(plural: &'static str, name: &str, spec: &Value) -> DefaultObject {
    let kind = if plural == FLOW_SCHEMAS {
        "FlowSchema"
    } else {
        "PriorityLevelConfiguration"
    };
    let object = json!({
        "apiVersion": format!("{GROUP}/v1"), "kind": kind,
        "metadata": {"name": name, "annotations": {AUTOUPDATE_ANNOTATION: "true"}}, "spec": spec,
    });
    DefaultObject { plural, object }
}

fn schema(
    (name, precedence, level, distinguisher, subjects, matches): &DefaultFlowSchema,
) -> DefaultObject {
    // The last argument of `resources` is `clusterScope`: whether the rule also matches requests
    // without a namespace.
    let mut rule = match matches {
        MatchedRequests::Everything => json!({
            "resourceRules": [resources("*", &["*"], &["*"], true)],
            "nonResourceRules": [{"verbs": ["*"], "nonResourceURLs": ["*"]}],
        }),
        MatchedRequests::Probes => json!({
            "nonResourceRules": [{"verbs": ["get"], "nonResourceURLs": ["/healthz", "/readyz", "/livez"]}],
        }),
        MatchedRequests::Leases => json!({
            "resourceRules": [resources("coordination.k8s.io", &["leases"], &["get", "create", "update"], false)],
        }),
        MatchedRequests::Nodes => json!({"resourceRules": [
            resources("", &["nodes", "nodes/status"], &["*"], true),
            resources("coordination.k8s.io", &["leases"], &["*"], false),
        ]}),
    };
    let subjects = Vec::from_iter(subjects.iter().map(|s| subject(s)));
    PolicyRulesWithSubjects::of_mut(&mut rule)
        .subjects()
        .set_json(subjects);
    let mut spec = json!({
        "priorityLevelConfiguration": {"name": level},
        "matchingPrecedence": precedence,
        "rules": [rule],
    });
    if !distinguisher.is_empty() {
        FlowSchemaSpec::of_mut(&mut spec)
            .distinguisher_method()
            .type_()
            .set_json(*distinguisher);
    }
    object(FLOW_SCHEMAS, name, &spec)
}

fn resources(group: &str, resources: &[&str], verbs: &[&str], cluster_scope: bool) -> Value {
    let mut rule =
        json!({"apiGroups": [group], "resources": resources, "verbs": verbs, "namespaces": ["*"]});
    if cluster_scope {
        ResourcePolicyRule::of_mut(&mut rule)
            .cluster_scope()
            .set(true);
    }
    rule
}

fn subject(text: &str) -> Value {
    match text.split_once(' ') {
        Some(("group", name)) => json!({"kind": "Group", "group": {"name": name}}),
        Some(("user", name)) => json!({"kind": "User", "user": {"name": name}}),
        Some(("account", namespace)) => {
            json!({"kind": "ServiceAccount", "serviceAccount": {"namespace": namespace, "name": "*"}})
        }
        _ => panic!("{text} is not a subject"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::FlowSchema;

    #[test]
    fn every_flow_schema_has_a_priority_level() {
        let levels = levels();
        assert_eq!(levels.len(), 8);
        for o in objects().filter(|o| o.plural == FLOW_SCHEMAS) {
            let level = FlowSchema::new(&o.object).level_name;
            assert!(levels.iter().any(|l| l.name == level), "{level}");
        }
        assert!(mandatory_object(FLOW_SCHEMAS, "probes").is_none());
    }
}
