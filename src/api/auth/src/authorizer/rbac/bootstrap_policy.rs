//! Builds the default RBAC roles and bindings of every cluster (upstream's `bootstrappolicy`). No
//! I/O.
//!
//! They are parsed from the embedded table `facts/rbac.txt`, which documents its own format.

use kontiki_api::{Feature, KubernetesVersion};
use kontiki_json::{Value, json};
use kontiki_model::rbac_v1::{self, ClusterRole, RoleBinding};

use super::reconcile::AUTOUPDATE;
use super::{GROUP, PolicyRule};

const TABLE: &str = include_str!("../../../facts/rbac.txt");
/// The prefix of the roles of controllers; the name of the service account follows.
const CONTROLLER_PREFIX: &str = "system:controller:";
const AGGREGATE_PREFIX: &str = "rbac.authorization.k8s.io/aggregate-to-";

/// A role or binding.
#[derive(Clone, Debug)]
pub struct PolicyObject {
    /// The resource.
    pub plural: &'static str,
    /// The namespace; empty for cluster-scoped resources.
    pub namespace: &'static str,
    /// The object, without `apiVersion`, `kind` and namespace.
    pub object: Value,
}

/// The rules of the role `system:node`.
pub(in crate::authorizer) fn node_rules() -> Vec<PolicyRule> {
    let all = objects(KubernetesVersion::newest());
    let is_node_role = |o: &&PolicyObject| {
        o.plural == "clusterroles" && kontiki_api::object::name(&o.object) == "system:node"
    };
    let role = all.iter().find(is_node_role).expect("it is in the table");
    PolicyRule::parse_all(&role.object)
}

/// The lines of the table that count in this version, without their conditions.
fn lines(version: KubernetesVersion) -> impl Iterator<Item = &'static str> {
    let lines = TABLE
        .lines()
        .filter(|l| !l.is_empty() && !l.starts_with('#'));
    let mut has_object = true;
    lines.filter_map(move |line| {
        let (line, is_on) = match line.split_once(" if ") {
            Some((line, gate)) => (line, version.has(Feature::named(gate))),
            None => (line, true),
        };
        if !line.starts_with(' ') {
            has_object = is_on;
        }
        (has_object && is_on).then_some(line)
    })
}

/// All roles and bindings of a version of Kubernetes.
pub fn objects(version: KubernetesVersion) -> Vec<PolicyObject> {
    let mut objects: Vec<PolicyObject> = Vec::new();
    for line in lines(version) {
        let words: Vec<&'static str> = line.split_whitespace().collect();
        if line.starts_with(' ') {
            let last = objects
                .last_mut()
                .expect("an indented line follows the header line of an object");
            add_rule_or_subject(&mut last.object, last.plural, &words);
        } else {
            objects.push(parse_header_line(&words));
        }
    }
    let roles = lines(version).filter_map(|l| l.strip_prefix("clusterrole "));
    objects.extend(roles.filter_map(controller_binding));
    objects
}

/// Parses the first line of an object.
fn parse_header_line(words: &[&'static str]) -> PolicyObject {
    let (plural, namespace, name, rest) = match *words {
        ["clusterrole", name, ref rest @ ..] => ("clusterroles", "", name, rest),
        ["clusterrolebinding", name] => ("clusterrolebindings", "", name, &[][..]),
        ["role", namespace, name] => ("roles", namespace, name, &[][..]),
        ["rolebinding", namespace, name] => ("rolebindings", namespace, name, &[][..]),
        _ => panic!("{words:?} does not describe an object"),
    };
    let mut object = json!({"metadata": {
        "name": name,
        "labels": {"kubernetes.io/bootstrapping": "rbac-defaults"},
        "annotations": {AUTOUPDATE: "true"},
    }});
    let aggregate_to = |role: &str| format!("{AGGREGATE_PREFIX}{role}");
    let mut fields = ClusterRole::of_mut(&mut object);
    let mut selectors = Vec::new();
    for word in rest {
        match word.split_once('=') {
            Some(("to", role)) => {
                fields
                    .metadata()
                    .labels()
                    .insert(&aggregate_to(role), "true");
            }
            Some(("from", role)) => {
                selectors.push(json!({"matchLabels": {aggregate_to(role): "true"}}));
            }
            _ => panic!("unknown role option {word}"),
        }
    }
    if !selectors.is_empty() {
        fields
            .aggregation_rule()
            .cluster_role_selectors()
            .set_json(selectors);
        fields.rules().set_json(Value::Null);
    } else if plural.ends_with("roles") {
        fields.rules().set_json(json!([]));
    }
    PolicyObject {
        plural,
        namespace,
        object,
    }
}

fn add_rule_or_subject(object: &mut Value, plural: &str, words: &[&str]) {
    if plural.ends_with("roles") {
        ClusterRole::of_mut(object)
            .rules()
            .push_json(parse_rule(words));
        return;
    }
    let reference = |kind: &str, name: &str| json!({"apiGroup": GROUP, "kind": kind, "name": name});
    let subject = match *words {
        [kind @ ("ClusterRole" | "Role"), name] => {
            RoleBinding::of_mut(object)
                .role_ref()
                .set_json(reference(kind, name));
            return;
        }
        ["ServiceAccount", namespace, name] => service_account(namespace, name),
        [kind, name] => reference(kind, name),
        _ => panic!("{words:?} is no subject"),
    };
    RoleBinding::of_mut(object).subjects().push_json(subject);
}

fn service_account(namespace: &str, name: &str) -> Value {
    json!({"kind": "ServiceAccount", "namespace": namespace, "name": name})
}

fn parse_rule(words: &[&str]) -> Value {
    let split = |list: &str| -> Vec<String> {
        let list = if list == "read" {
            "get,list,watch"
        } else {
            list
        };
        list.split(',').map(String::from).collect()
    };
    match *words {
        ["events"] => parse_rule(&["core,events.k8s.io", "events", "create,patch,update"]),
        ["url", paths, verbs] => json!({"nonResourceURLs": split(paths), "verbs": split(verbs)}),
        [groups, resources, verbs, ref names @ ..] => {
            let groups: Vec<String> = split(groups)
                .into_iter()
                .map(|g| if g == "core" { String::new() } else { g })
                .collect();
            let mut rule =
                json!({"apiGroups": groups, "resources": split(resources), "verbs": split(verbs)});
            if let [names] = names {
                rbac_v1::PolicyRule::of_mut(&mut rule)
                    .resource_names()
                    .set_json(json!(split(names)));
            }
            rule
        }
        _ => panic!("{words:?} is no rule"),
    }
}

/// Binds the role of a controller to the service account with the controller's name.
fn controller_binding(role: &'static str) -> Option<PolicyObject> {
    let controller = role.strip_prefix(CONTROLLER_PREFIX)?;
    let mut binding = parse_header_line(&["clusterrolebinding", role]);
    for words in [
        &["ClusterRole", role][..],
        &["ServiceAccount", "kube-system", controller],
    ] {
        add_rule_or_subject(&mut binding.object, binding.plural, words);
    }
    Some(binding)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use kontiki_api::object::{list, name, text};

    use super::*;

    fn find(plural: &str, wanted: &str) -> Value {
        let all = objects(KubernetesVersion::OLDEST);
        let one = all
            .into_iter()
            .find(|o| o.plural == plural && name(&o.object) == wanted);
        one.unwrap_or_else(|| panic!("{wanted} is missing")).object
    }

    #[test]
    fn bindings_refer_to_existing_roles() {
        let all = objects(KubernetesVersion::newest());
        let roles: BTreeSet<(&str, &str)> = all
            .iter()
            .filter(|policy_object| policy_object.plural.ends_with("roles"))
            .map(|policy_object| (policy_object.namespace, name(&policy_object.object)))
            .collect();
        for policy_object in all
            .iter()
            .filter(|policy_object| policy_object.plural.ends_with("bindings"))
        {
            let role = text(&policy_object.object, &["roleRef", "name"]);
            assert!(roles.contains(&(policy_object.namespace, role)), "{role}");
        }
        let keys: BTreeSet<(&str, &str, &str)> = all
            .iter()
            .map(|policy_object| {
                (
                    policy_object.plural,
                    policy_object.namespace,
                    name(&policy_object.object),
                )
            })
            .collect();
        assert_eq!(keys.len(), all.len(), "objects are unique");
    }

    #[test]
    fn the_table_is_parsed_into_rules_and_subjects() {
        let admin = find("clusterroles", "cluster-admin");
        assert_eq!(
            admin["rules"],
            json!([
                {"apiGroups": ["*"], "resources": ["*"], "verbs": ["*"]},
                {"nonResourceURLs": ["*"], "verbs": ["*"]},
            ])
        );
        let edit = find("clusterroles", "edit");
        assert_eq!(
            edit["metadata"]["labels"][format!("{AGGREGATE_PREFIX}admin")],
            "true"
        );
        assert_eq!(
            list(&edit, &["aggregationRule", "clusterRoleSelectors"]).len(),
            1
        );
        assert!(edit["rules"].is_null());
        let proxier = find("clusterrolebindings", "system:node-proxier");
        assert_eq!(
            proxier["subjects"],
            json!([{"apiGroup": GROUP, "kind": "User", "name": "system:kube-proxy"}])
        );
        let jobs = find("clusterrolebindings", "system:controller:job-controller");
        assert_eq!(
            jobs["subjects"],
            json!([service_account("kube-system", "job-controller")])
        );
        let reader = find("roles", "extension-apiserver-authentication-reader");
        assert_eq!(
            reader["rules"][0]["resourceNames"],
            json!(["extension-apiserver-authentication"])
        );
    }
}
