//! The API server's strategy for RoleBindings and ClusterRoleBindings: defaults, validation and
//! table cells.

use jiff::Timestamp;
use kontiki_api::field::ErrorKind;
use kontiki_api::names;
use kontiki_json::Value;
use kontiki_model::rbac_v1::Subject;
use kontiki_model::{Field, Report, rbac_v1};

use crate::strategy::{Context, KindOptions, Strategy};
use crate::validation::Errors;
use crate::validation::checks::Checks;

pub(crate) struct RoleBinding {
    /// True for RoleBindings, false for ClusterRoleBindings.
    pub(crate) namespaced: bool,
}

/// The API group of roles, users and groups.
const GROUP: &str = "rbac.authorization.k8s.io";

impl Strategy for RoleBinding {
    fn options(&self) -> KindOptions {
        KindOptions {
            allow_create_on_update: true,
            ..KindOptions::default()
        }
    }

    fn validate_name(&self, name: &str, _prefix: bool) -> Vec<String> {
        names::path_segment_errors(name)
    }

    fn default(&self, object: &mut Value) {
        let mut binding = rbac_v1::RoleBinding::of_mut(object);
        binding.role_ref().api_group().default_zero_to(GROUP);
        for mut subject in binding.subjects().items() {
            if matches!(subject.read().kind().get(), "User" | "Group") {
                subject.api_group().default_zero_to(GROUP);
            }
        }
    }

    fn validate(&self, _cx: &Context<'_>, object: &Value) -> Errors {
        let mut errors = Errors::new();
        let binding = rbac_v1::RoleBinding::of(object);
        let role = binding.role_ref();
        errors.check_text_in(role.api_group(), &[GROUP]);
        errors.check_text_in(
            role.kind(),
            if self.namespaced {
                &["Role", "ClusterRole"]
            } else {
                &["ClusterRole"]
            },
        );
        errors.check_required_text(role.name(), names::path_segment_errors);
        for subject in binding.subjects().iter() {
            validate_subject(&mut errors, subject, self.namespaced);
        }
        errors
    }

    fn validate_update(&self, cx: &Context<'_>, new: &Value, old: &Value) -> Errors {
        let mut errors = self.validate(cx, new);
        let [role, old] = [new, old].map(|binding| rbac_v1::RoleBinding::of(binding).role_ref());
        if !role.equals(old) {
            let go_json = format!(
                "{{\"APIGroup\":{:?},\"Kind\":{:?},\"Name\":{:?}}}",
                role.api_group().get(),
                role.kind().get(),
                role.name().get()
            );
            errors.add_with_go_value(ErrorKind::Invalid, role, go_json, "cannot change roleRef");
        }
        errors
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        let binding = rbac_v1::RoleBinding::of(object);
        let subjects_cell = |kind: &str| {
            let subjects = binding.subjects().iter().filter(|s| s.kind().get() == kind);
            let names = subjects.map(|s| match kind {
                "ServiceAccount" => format!("{}/{}", s.namespace().get(), s.name().get()),
                _ => s.name().get().to_owned(),
            });
            Value::from(Vec::from_iter(names).join(", "))
        };
        let role = binding.role_ref();
        let role = format!("{}/{}", role.kind().get(), role.name().get());
        let [users, groups, accounts] = ["User", "Group", "ServiceAccount"].map(subjects_cell);
        vec![role.into(), users, groups, accounts]
    }
}

fn validate_subject(errors: &mut Errors, subject: Field<'_, Subject>, namespaced: bool) {
    errors.check_not_empty(subject.name());
    match subject.kind().get() {
        "ServiceAccount" => {
            errors.check_text_unless_empty(subject.name(), names::dns1123_subdomain_errors);
            errors.check_text_in(subject.api_group(), &[""]);
            // A ServiceAccount without a namespace is in the namespace of the binding.
            if !namespaced {
                errors.check_not_empty(subject.namespace());
            }
        }
        "User" | "Group" => errors.check_text_in(subject.api_group(), &[GROUP]),
        _ => errors.not_supported(subject.kind(), &["ServiceAccount", "User", "Group"]),
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use crate::testing::{defaulted, empty_cluster_context, error_paths};

    const BINDING: RoleBinding = RoleBinding { namespaced: true };

    #[test]
    fn roles_and_subjects_are_validated() {
        let o = json!({"roleRef": {"kind": "x", "name": ""}, "subjects": [{"kind": "Robot", "name": "r"},
            {"kind": "User", "name": "u"}, {"kind": "ServiceAccount", "name": "s"}]});
        let o = defaulted(&BINDING, o);
        assert_eq!(
            error_paths(&BINDING.validate(&empty_cluster_context(), &o)),
            ["roleRef.kind", "roleRef.name", "subjects[0].kind"]
        );
        let cluster = RoleBinding { namespaced: false };
        assert!(
            error_paths(&cluster.validate(&empty_cluster_context(), &o))
                .contains(&"subjects[2].namespace".to_owned())
        );
    }

    #[test]
    fn the_role_reference_is_immutable() {
        let binding_to =
            |n: &str| defaulted(&BINDING, json!({"roleRef": {"kind": "Role", "name": n}}));
        assert_eq!(
            error_paths(&BINDING.validate_update(
                &empty_cluster_context(),
                &binding_to("b"),
                &binding_to("a")
            )),
            ["roleRef"]
        );
        assert!(
            BINDING
                .validate_update(&empty_cluster_context(), &binding_to("a"), &binding_to("a"))
                .is_empty()
        );
    }
}
