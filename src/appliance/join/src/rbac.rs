//! Builds RBAC roles and bindings as bootstrap objects, which a cluster has from its first start.
//! Without a namespace they are ClusterRoles and ClusterRoleBindings. No I/O.

use kontiki_api::catalogue::by_name;
use kontiki_api::model;
use kontiki_json::Value;
use kontiki_model::metadata_mut;

use crate::bootstrap_object::{ApplyMode, BootstrapObject};

pub(crate) const GROUP: &str = "rbac.authorization.k8s.io";

pub(crate) fn subject(kind: &str, name: &str) -> Value {
    model!(rbac_v1::Subject, {"apiGroup": GROUP, "kind": kind, "name": name})
}

pub(crate) fn rule(group: &str, resource: &str, verbs: &[&str]) -> Value {
    model!(rbac_v1::PolicyRule, {"apiGroups": [group], "resources": [resource], "verbs": verbs})
}

pub(crate) fn role(namespace: &'static str, name: &str, rules: &Value) -> BootstrapObject {
    let fields = model!(rbac_v1::Role, {"rules": rules});
    object("Role", namespace, name, &fields)
}

/// Binds the role of this name in the same namespace.
pub(crate) fn binding(
    namespace: &'static str,
    name: &str,
    role: &str,
    subjects: &Value,
) -> BootstrapObject {
    let fields = model!(rbac_v1::RoleBinding, {
        "roleRef": {"apiGroup": GROUP, "kind": scoped_kind("Role", namespace), "name": role},
        "subjects": subjects,
    });
    object("RoleBinding", namespace, name, &fields)
}

fn scoped_kind(kind: &str, namespace: &str) -> String {
    let prefix = if namespace.is_empty() { "Cluster" } else { "" };
    format!("{prefix}{kind}")
}

fn object(kind: &str, namespace: &'static str, name: &str, fields: &Value) -> BootstrapObject {
    let kind = scoped_kind(kind, namespace);
    let plural = format!("{}s", kind.to_lowercase());
    let resource = by_name(GROUP, "v1", &plural).expect("the resource is in the catalogue");
    let mut object = model!(rbac_v1::Role, {
        "apiVersion": resource.api_version(), "kind": kind,
        "metadata": {"name": name},
    });
    if !namespace.is_empty() {
        metadata_mut(&mut object).namespace().set(namespace);
    }
    for (field, value) in fields.as_object().into_iter().flatten() {
        object[field.as_str()] = value.clone();
    }
    BootstrapObject {
        resource,
        namespace,
        object,
        mode: ApplyMode::CreateOnce,
    }
}
