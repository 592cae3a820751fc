//! The API server's strategy for FlowSchemas: defaults, validation and table cells.

use jiff::Timestamp;
use kontiki_api::field::Error;
use kontiki_api::names;
use kontiki_api::object::name;
use kontiki_flowcontrol::defaults::FLOW_SCHEMAS;
use kontiki_json::{Value, json};
use kontiki_model::flowcontrol_v1::{
    PolicyRulesWithSubjects, ResourcePolicyRule, ServiceAccountSubject, Subject, SubjectKind,
};
use kontiki_model::{Enum, Field, List, Report, flowcontrol_v1};

use crate::printers::text_or_none_cell;
use crate::strategy::{Context, KindOptions, Strategy, WritableMetadata};
use crate::validation::Errors;
use crate::validation::checks::Checks;

pub(crate) struct FlowSchema;

const VERBS: [&str; 9] = [
    "create",
    "delete",
    "deletecollection",
    "get",
    "list",
    "patch",
    "proxy",
    "update",
    "watch",
];

const PRECEDENCE_DEFAULT: i64 = 1000;
const PRECEDENCE_MAX: i64 = 10000;

impl Strategy for FlowSchema {
    fn options(&self) -> KindOptions {
        KindOptions {
            has_generation: true,
            status_metadata: WritableMetadata::Only(&[]),
            ..KindOptions::default()
        }
    }

    fn default(&self, object: &mut Value) {
        flowcontrol_v1::FlowSchema::of_mut(object)
            .spec()
            .matching_precedence()
            .default_zero_to(PRECEDENCE_DEFAULT);
    }

    fn prepare_for_create(&self, _cx: &Context<'_>, object: &mut Value) {
        flowcontrol_v1::FlowSchema::of_mut(object)
            .status()
            .set_json(json!({}));
    }

    fn validate(&self, _cx: &Context<'_>, object: &Value) -> Errors {
        let mut errors = Errors::new();
        let spec = flowcontrol_v1::FlowSchema::of(object).spec();
        let precedence = spec.matching_precedence();
        match precedence.get() {
            ..=0 => errors.invalid(precedence, "must be a positive value"),
            n if n > PRECEDENCE_MAX => errors.invalid(
                precedence,
                format!("must not be greater than {PRECEDENCE_MAX}"),
            ),
            1 if name(object) != "exempt" => errors.invalid(
                precedence,
                "only the schema named 'exempt' may have matchingPrecedence 1",
            ),
            _ => {}
        }
        if let Some(method) = spec.distinguisher_method().present().map(|m| m.type_())
            && method.variant().is_none()
        {
            // Upstream prints the value as its Go struct.
            let go_json = json!({"Type": method.get()});
            errors.push(Error::not_supported(
                &method.error_path(),
                go_json,
                &["ByNamespace", "ByUser"],
            ));
        }
        let level = spec.priority_level_configuration().name();
        errors.check_has_text(level, "must reference a priority level");
        errors.check_text_unless_empty(level, names::dns1123_subdomain_errors);
        for rule in spec.rules().iter() {
            validate_rule(&mut errors, rule);
        }
        super::validate_spec_of_mandatory_object(&mut errors, FLOW_SCHEMAS, object);
        errors
    }

    fn validate_status_update(&self, _cx: &Context<'_>, new: &Value, _old: &Value) -> Errors {
        super::validate_condition_types(new)
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        let schema = flowcontrol_v1::FlowSchema::of(object);
        let spec = schema.spec();
        let dangling = schema
            .status()
            .conditions()
            .iter()
            .find(|c| c.type_().get() == "Dangling");
        vec![
            spec.priority_level_configuration().name().get().into(),
            spec.matching_precedence().opt().into(),
            text_or_none_cell(spec.distinguisher_method().type_().get()),
            dangling.map_or("?", |c| c.status().get()).into(),
        ]
    }
}

fn validate_rule(errors: &mut Errors, rule: Field<'_, PolicyRulesWithSubjects>) {
    errors.check_has_items(rule.subjects(), "subjects must contain at least one value");
    for subject in rule.subjects().iter() {
        validate_subject(errors, subject);
    }
    if rule.resource_rules().is_empty() && rule.non_resource_rules().is_empty() {
        let why = "at least one of resourceRules and nonResourceRules has to be non-empty";
        errors.required(rule, why);
    }
    for rule in rule.resource_rules().iter() {
        validate_verbs(errors, rule.verbs());
        let (groups, resources) = (rule.api_groups(), rule.resources());
        errors.check_has_items(groups, "resource rules must supply at least one api group");
        errors.check_wildcard(groups, "api groups");
        errors.check_has_items(
            resources,
            "resource rules must supply at least one resource",
        );
        errors.check_wildcard(resources, "resources");
        validate_namespaces(errors, rule);
    }
    for rule in rule.non_resource_rules().iter() {
        validate_verbs(errors, rule.verbs());
        validate_paths(errors, rule.non_resource_urls());
    }
}

fn validate_verbs(errors: &mut Errors, verbs: Field<'_, List<str>>) {
    if verbs.is_empty() {
        errors.required(verbs, "verbs must contain at least one value");
    } else if !errors.check_wildcard(verbs, "verbs")
        && !verbs.texts().all(|verb| VERBS.contains(&verb))
    {
        errors.not_supported(verbs, &VERBS);
    }
}

fn validate_namespaces(errors: &mut Errors, rule: Field<'_, ResourcePolicyRule>) {
    let namespaces = rule.namespaces();
    if namespaces.is_empty() && !rule.cluster_scope().get() {
        let why = "resource rules that are not cluster scoped must supply at least one namespace";
        errors.required(namespaces, why);
    }
    if errors.check_wildcard(namespaces, "namespaces") {
        return;
    }
    for namespace in namespaces.iter() {
        for why in names::dns1123_label_errors(namespace.get()) {
            let why = format!("each member of this list must be '*' or a DNS-1123 label; {why}");
            errors.invalid(namespace, why);
        }
    }
}

fn validate_paths(errors: &mut Errors, paths: Field<'_, List<str>>) {
    errors.check_has_items(paths, "nonResourceURLs must contain at least one value");
    if errors.check_wildcard(paths, "non-resource URLs") {
        return;
    }
    for field in paths.iter() {
        let why = match field.get() {
            "" => "must not be empty",
            path if !path.starts_with('/') => "must start with slash",
            path if path.contains(' ') => "must not contain white-space",
            path if path.contains("//") => "must not contain double slash",
            path if path.strip_suffix("/*").unwrap_or(path).contains('*') => {
                "wildcard can only do suffix matching"
            }
            _ => continue,
        };
        errors.invalid(field, why);
    }
}

fn validate_subject(errors: &mut Errors, subject: Field<'_, Subject>) {
    let Some(kind) = errors.check_known(subject.kind()) else {
        return;
    };
    for (other, key, field) in [
        (
            SubjectKind::ServiceAccount,
            "serviceAccount",
            subject.service_account().cast(),
        ),
        (SubjectKind::User, "user", subject.user()),
        (SubjectKind::Group, "group", subject.group().cast()),
    ] {
        let name = SubjectKind::as_str(other);
        match (other == kind, field.is_set()) {
            (true, true) => {
                errors.check_not_empty(field.name());
                if kind == SubjectKind::ServiceAccount {
                    validate_service_account(errors, field.cast());
                }
            }
            (true, false) => errors.required(
                field,
                format!("{key} is required when subject kind is '{name}'"),
            ),
            (false, true) => errors.forbidden(
                field,
                format!("{key} is forbidden when subject kind is not '{name}'"),
            ),
            (false, false) => {}
        }
    }
}

fn validate_service_account(errors: &mut Errors, account: Field<'_, ServiceAccountSubject>) {
    if account.name().get() != "*" {
        errors.check_text_unless_empty(account.name(), names::dns1123_subdomain_errors);
    }
    errors.check_has_text(
        account.namespace(),
        "must specify namespace for service account",
    );
    errors.check_text_unless_empty(account.namespace(), names::dns1123_label_errors);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{defaulted, empty_cluster_context, error_paths};

    #[test]
    fn flow_schemas_need_a_priority_level_and_subjects() {
        let o = defaulted(
            &FlowSchema,
            json!({"spec": {
                "priorityLevelConfiguration": {"name": ""}, "distinguisherMethod": {"type": "x"},
                "rules": [{"subjects": [{"kind": "x"}], "resourceRules": [{"verbs": ["get"], "apiGroups": [""]}]}, {}],
            }}),
        );
        assert_eq!(o["spec"]["matchingPrecedence"], 1000);
        assert_eq!(
            error_paths(&FlowSchema.validate(&empty_cluster_context(), &o)),
            [
                "spec.distinguisherMethod.type",
                "spec.priorityLevelConfiguration.name",
                "spec.rules[0].subjects[0].kind",
                "spec.rules[0].resourceRules[0].resources",
                "spec.rules[0].resourceRules[0].namespaces",
                "spec.rules[1].subjects",
                "spec.rules[1]",
            ]
        );
    }

    #[test]
    fn rules_follow_upstream() {
        let rule = json!({
            "subjects": [
                {"kind": "ServiceAccount", "serviceAccount": {"name": "A", "namespace": ""}, "user": {"name": "x"}},
            ],
            "resourceRules": [{"verbs": ["get", "run"], "apiGroups": ["*", "a"], "resources": ["*"], "namespaces": ["a", "B"]}],
            "nonResourceRules": [{"verbs": ["*"], "nonResourceURLs": ["/", "/a/*", "/a*", "/*/b", "a", "/a//b"]}],
        });
        let o = json!({"metadata": {"name": "x"}, "spec": {
            "priorityLevelConfiguration": {"name": "a"}, "matchingPrecedence": 5, "rules": [rule],
        }});
        let at = |field: &str| format!("spec.rules[0].{field}");
        assert_eq!(
            error_paths(&FlowSchema.validate(&empty_cluster_context(), &o)),
            [
                at("subjects[0].serviceAccount.name"),
                at("subjects[0].serviceAccount.namespace"),
                at("subjects[0].user"),
                at("resourceRules[0].verbs"),
                at("resourceRules[0].apiGroups"),
                at("resourceRules[0].namespaces[1]"),
                at("nonResourceRules[0].nonResourceURLs[2]"),
                at("nonResourceRules[0].nonResourceURLs[3]"),
                at("nonResourceRules[0].nonResourceURLs[4]"),
                at("nonResourceRules[0].nonResourceURLs[5]"),
            ]
        );
    }

    #[test]
    fn mandatory_schemas_are_fixed() {
        let mut o = kontiki_flowcontrol::defaults::mandatory_object(FLOW_SCHEMAS, "catch-all")
            .expect("it is mandatory");
        assert_eq!(FlowSchema.validate(&empty_cluster_context(), &o), []);
        o["spec"]["matchingPrecedence"] = 9000.into();
        assert_eq!(
            error_paths(&FlowSchema.validate(&empty_cluster_context(), &o)),
            ["spec"]
        );
    }
}
