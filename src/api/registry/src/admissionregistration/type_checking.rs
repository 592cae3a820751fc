//! Type-checks the CEL expressions of ValidatingAdmissionPolicies against the kinds that their
//! rules match (upstream's `validating/typechecking.go`). The results are warnings for the status;
//! they do not affect evaluation.

use std::collections::BTreeSet;

use kontiki_api::catalogue;
use kontiki_apiextensions::Definition;
use kontiki_cel::{Declaration, Environment, Program};
use kontiki_json::{Value, json};
use kontiki_model::Field;
use kontiki_model::admissionregistration_v1::{
    ValidatingAdmissionPolicy, ValidatingAdmissionPolicySpec,
};
use kontiki_schema::{Schema, SchemaType, Schemas};

use super::policy_expressions::declare_policy_variable;
use super::policy_variables::{
    ObjectTypes, base_environment, with_authorizer, with_variables_object,
};

/// The maximum number of kinds that a policy is checked against.
const KINDS_MAX: usize = 10;

/// An entry of `status.typeChecking.expressionWarnings`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExpressionWarning {
    /// The path of the expression, as in `spec.validations[0].expression`.
    pub field: String,
    /// The type errors of the expression, for each kind.
    pub warning: String,
}

/// Group, version and kind.
type KindName = (String, String, String);

/// The groups of the kinds that a policy is checked with.
pub fn type_checked_api_groups(policy: &Value) -> BTreeSet<&str> {
    let spec = ValidatingAdmissionPolicy::of(policy).spec();
    let rules = spec.match_constraints().resource_rules().iter();
    let (param, _) = spec
        .param_kind()
        .api_version()
        .get()
        .split_once('/')
        .unwrap_or_default();
    rules
        .flat_map(|rule| rule.api_groups().texts())
        .chain([param])
        .collect()
}

/// Checks the expressions of a policy. `definitions` are the CustomResourceDefinitions of its
/// groups.
pub fn check_policy_types(policy: &Value, definitions: &[Value]) -> Vec<ExpressionWarning> {
    let definitions = definitions.iter().map(Definition::parse);
    let definitions: Vec<Definition> = definitions.filter_map(Result::ok).collect();
    let spec = ValidatingAdmissionPolicy::of(policy).spec();
    let (group, version) = split_version(spec.param_kind().api_version().get());
    let param = (group, version, spec.param_kind().kind().get().to_owned());
    let kinds: Vec<(KindName, Environment)> = kinds_of_rules(spec, &definitions)
        .into_iter()
        .filter_map(|kind| {
            let mut types = ObjectTypes::dynamic(spec);
            types.object = object_declaration(&kind, &definitions)?;
            if types.params.is_some() {
                types.params = object_declaration(&param, &definitions).or(types.params);
            }
            Some((kind, environment_of(spec, types)))
        })
        .collect();
    let mut warnings = Vec::new();
    for validation in spec.validations().iter() {
        for field in [validation.expression(), validation.message_expression()] {
            let source = field.get();
            let type_errors = kinds
                .iter()
                .filter_map(|((group, version, kind), environment)| {
                    let why = Program::compile(environment, source).err()?;
                    Some(format!("{group}/{version}, Kind={kind}: {why}\n"))
                });
            let type_errors: Vec<String> = type_errors.filter(|_| !source.is_empty()).collect();
            if !type_errors.is_empty() {
                warnings.push(ExpressionWarning {
                    field: field.error_path().to_string(),
                    warning: type_errors.join("\n"),
                });
            }
        }
    }
    warnings
}

fn split_version(api_version: &str) -> (String, String) {
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    (group.to_owned(), version.to_owned())
}

/// The environment of the validations, with the variables of the policy.
fn environment_of(
    spec: Field<'_, ValidatingAdmissionPolicySpec>,
    types: ObjectTypes,
) -> Environment {
    let mut environment = with_variables_object(with_authorizer(base_environment(types)), spec);
    for variable in spec.variables().iter() {
        let program = Program::compile(&environment, variable.expression().get()).ok();
        let name = format!("variables.{}", variable.name().get());
        declare_policy_variable(&mut environment, &name, program.as_ref());
    }
    environment
}

/// The kinds that the rules match, sorted. Rules with wildcards and rules for subresources are
/// skipped.
fn kinds_of_rules(
    spec: Field<'_, ValidatingAdmissionPolicySpec>,
    definitions: &[Definition],
) -> BTreeSet<KindName> {
    let mut kinds = BTreeSet::new();
    for rule in spec.match_constraints().resource_rules().iter() {
        if rule
            .api_groups()
            .texts()
            .chain(rule.api_versions().texts())
            .any(|t| t.contains('*'))
        {
            continue;
        }
        for group in rule.api_groups().texts() {
            for version in rule.api_versions().texts() {
                for plural in rule.resources().texts().filter(|r| !r.contains(['*', '/'])) {
                    if kinds.len() == KINDS_MAX {
                        return kinds;
                    }
                    let kind = kind_of(group, version, plural, definitions);
                    kinds.extend(kind.map(|kind| (group.to_owned(), version.to_owned(), kind)));
                }
            }
        }
    }
    kinds
}

fn kind_of(group: &str, version: &str, plural: &str, definitions: &[Definition]) -> Option<String> {
    if let Some(resource) = catalogue::by_name(group, version, plural) {
        return Some(resource.kind.to_owned());
    }
    let mut definitions = definitions.iter();
    let found = definitions.find(|d| d.group == group && d.names.plural == plural)?;
    Some(found.names.kind.clone())
}

/// The type of the objects of a kind; `None` if there is no schema.
fn object_declaration(
    (group, version, kind): &KindName,
    definitions: &[Definition],
) -> Option<Declaration> {
    let schema = match Schemas::builtin().get(group, version, kind) {
        Some(schema) => to_structural_schema(schema, &mut Vec::new()),
        None => {
            let mut definitions = definitions.iter();
            let found = definitions.find(|d| d.group == *group && d.names.kind == *kind)?;
            let mut versions = found.versions.iter();
            let version = versions.find(|v| v.name == *version && v.served)?;
            // The CRD's schema in the `Schema` type that built-in kinds use, with `apiVersion`,
            // `kind` and `metadata`.
            to_structural_schema(version.schema.as_builtin_schema(), &mut Vec::new())
        }
    };
    Declaration::from_resource_schema(&schema)
}

/// Converts a schema to the structural schema that CEL types derive from. `enclosing` has the names
/// of the enclosing definitions.
fn to_structural_schema<'a>(schema: &'a Schema, enclosing: &mut Vec<&'a str>) -> Value {
    let is_definition = !schema.name.is_empty();
    if is_definition && enclosing.contains(&schema.name.as_ref()) {
        return json!({"type": "object"});
    }
    if is_definition {
        enclosing.push(&schema.name);
    }
    let shape = match schema.ty {
        SchemaType::Struct | SchemaType::Map | SchemaType::RawObject => {
            let mut shape = json!({"type": "object"});
            if !schema.properties.is_empty() {
                let properties = schema.properties.iter();
                let properties = properties.map(|p| {
                    (
                        p.name.to_string(),
                        to_structural_schema(&p.schema, enclosing),
                    )
                });
                shape["properties"] = Value::Object(properties.collect());
            }
            if let Some(values) = &schema.additional_properties {
                shape["additionalProperties"] = to_structural_schema(values, enclosing);
            }
            shape
        }
        SchemaType::Array => match &schema.items {
            Some(items) => {
                json!({"type": "array", "items": to_structural_schema(items, enclosing)})
            }
            None => json!({"type": "array"}),
        },
        SchemaType::String => json!({"type": "string"}),
        SchemaType::Bytes => json!({"type": "string", "format": "byte"}),
        SchemaType::Int32 | SchemaType::Int64 => json!({"type": "integer"}),
        SchemaType::Number => json!({"type": "number"}),
        SchemaType::Boolean => json!({"type": "boolean"}),
        SchemaType::Time | SchemaType::MicroTime => {
            json!({"type": "string", "format": "date-time"})
        }
        SchemaType::Quantity | SchemaType::IntOrString => {
            json!({"x-kubernetes-int-or-string": true})
        }
        SchemaType::Any | SchemaType::Json | SchemaType::JsonSchemaUnion => json!({}),
    };
    if is_definition {
        enclosing.pop();
    }
    shape
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy(group: &str, resources: &Value, expressions: &[&str]) -> Value {
        let rule = json!({"apiGroups": [group], "apiVersions": ["v1"], "operations": ["*"], "resources": resources});
        let validations = expressions.iter().map(|e| json!({"expression": e}));
        json!({"spec": {
            "matchConstraints": {"resourceRules": [rule]},
            "variables": [{"name": "spec", "expression": "object.spec"}],
            "validations": validations.collect::<Vec<_>>(),
        }})
    }

    #[test]
    fn expressions_are_checked_with_the_kinds_of_the_rules() {
        let check = |group, resources: Value, expressions: &[&str]| {
            check_policy_types(&policy(group, &resources, expressions), &[])
        };
        let well_typed = [
            "object.spec.replicas > 1",
            "object.metadata.labels['a'] == 'b' && variables.spec.template.spec.containers.all(c, c.resources.limits['cpu'] != '1')",
            "object.spec.strategy.rollingUpdate.maxSurge == 1",
        ];
        assert_eq!(check("apps", json!(["deployments"]), &well_typed), []);
        let wrong = check(
            "apps",
            json!(["statefulsets", "deployments"]),
            &["object.spec.replicas > '1'"],
        );
        let message = |kind: &str| {
            format!(
                "apps/v1, Kind={kind}: ERROR: <input>:1:22: found no matching overload for '_>_' applied to '(int, string)'\n | object.spec.replicas > '1'\n | .....................^\n"
            )
        };
        assert_eq!(
            wrong,
            [ExpressionWarning {
                field: "spec.validations[0].expression".into(),
                warning: format!("{}\n{}", message("Deployment"), message("StatefulSet")),
            }]
        );
        for (group, resources) in [
            ("*", json!(["deployments"])),
            ("apps", json!(["*", "deployments/scale"])),
        ] {
            assert_eq!(check(group, resources, &["object.nope"]), []);
        }
        let in_definition = check(
            "apiextensions.k8s.io",
            json!(["customresourcedefinitions"]),
            &["object.spec.group == 1"],
        );
        assert_eq!(in_definition.len(), 1, "a schema that contains itself");
    }

    #[test]
    fn custom_resources_have_the_types_of_their_definition() {
        let schema = json!({"type": "object", "properties": {"spec": {"type": "object", "properties": {"replicas": {"type": "integer"}}}}});
        let definition = json!({"metadata": {"name": "crontabs.example.com"}, "spec": {
            "group": "example.com", "scope": "Namespaced", "names": {"plural": "crontabs", "singular": "crontab", "kind": "CronTab", "listKind": "CronTabList"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}}],
        }});
        let expressions = [
            "object.spec.replicas > 1 && object.metadata.labels['a'] == 'b'",
            "object.spec.replicas > '1'",
            "object.spec.maxRetries < 10",
        ];
        let policy = policy("example.com", &json!(["crontabs"]), &expressions);
        assert!(type_checked_api_groups(&policy).contains("example.com"));
        let warnings = check_policy_types(&policy, &[definition]);
        assert_eq!(warnings.len(), 2, "{warnings:?}");
        assert!(warnings[1].warning.contains("undefined field 'maxRetries'"));
    }
}
