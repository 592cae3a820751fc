//! Compiles the CEL expressions of admission policies: for validation when a policy is written, and
//! for evaluation when it is loaded.

use std::collections::BTreeMap;

use kontiki_api::field::Error;
use kontiki_cel::{Declaration, Environment, Program, ProgramError, Type};
use kontiki_json::Value;
use kontiki_model::Field;
use kontiki_model::admissionregistration_v1::{
    FailurePolicyType, MutatingAdmissionPolicy, PatchType, ValidatingAdmissionPolicy,
};

use super::policy_variables::{
    ObjectTypes, base_environment, with_authorizer, with_variables_object,
};

/// The compiled expressions of an admission policy.
#[derive(Debug, Default)]
pub struct PolicyExpressions {
    pub(super) ignores_failures: bool,
    pub(super) variables: Vec<PolicyExpression>,
    /// The index of each variable, by its name `variables.<name>`.
    pub(super) variable_indexes: BTreeMap<String, usize>,
    pub(super) conditions: Vec<PolicyExpression>,
    pub(super) validations: Vec<Validation>,
    pub(super) annotations: Vec<Annotation>,
    pub(super) mutations: Vec<Mutation>,
}

#[derive(Debug)]
pub(super) struct Validation {
    pub(super) expression: PolicyExpression,
    pub(super) message: String,
    pub(super) message_expression: Option<PolicyExpression>,
    pub(super) reason: String,
}

#[derive(Debug)]
pub(super) struct Annotation {
    pub(super) key: String,
    pub(super) expression: PolicyExpression,
}

#[derive(Debug)]
pub(super) struct Mutation {
    /// Whether the expression returns a JSON patch rather than an apply configuration.
    pub(super) is_json_patch: bool,
    pub(super) expression: PolicyExpression,
}

#[derive(Debug)]
pub(super) struct PolicyExpression {
    pub(super) source: String,
    pub(super) program: Result<Program, ProgramError>,
    /// The indexes of the variables that the expression reads. They are all defined earlier.
    pub(super) needed_variables: Vec<usize>,
}

/// The compilation errors of a policy's expressions, by field path.
pub(super) struct ExpressionErrors(BTreeMap<String, Error>);

impl ExpressionErrors {
    /// The error of the expression in this field.
    pub(super) fn take(&mut self, field: Field<'_, str>) -> Option<Error> {
        self.0.remove(field.error_path().as_str())
    }
}

/// Compiles expressions, and collects their errors.
struct PolicyCompiler {
    variable_indexes: BTreeMap<String, usize>,
    errors: BTreeMap<String, Error>,
}

impl PolicyCompiler {
    /// Compiles the expression in this field. Its result must have one of these types; an empty
    /// list allows any type.
    fn compile(
        &mut self,
        environment: &Environment,
        (source, field): (&str, Field<'_, str>),
        result_types: &[Type],
    ) -> PolicyExpression {
        let program = Program::compile_as(environment, source, result_types);
        if let Err(why) = &program {
            let at = field.error_path();
            let error = Error::invalid(&at, source, why.to_string());
            self.errors.insert(at.as_str().to_owned(), error);
        }
        let read = program.iter().flat_map(Program::variables);
        let needs = read.filter_map(|name| self.variable_indexes.get(name).copied());
        PolicyExpression {
            source: source.to_owned(),
            needed_variables: needs.collect(),
            program,
        }
    }
}

/// Declares a variable of a policy by the type of its expression.
pub(super) fn declare_policy_variable(
    environment: &mut Environment,
    name: &str,
    program: Option<&Program>,
) {
    let kind = program.map_or(Type::Dyn, |program| program.result_type().clone());
    environment.declare(name, Declaration::of_type(kind));
}

impl PolicyExpressions {
    /// Compiles the expressions of a policy.
    pub fn compile(policy: &Value) -> PolicyExpressions {
        PolicyExpressions::compile_with_errors(policy).0
    }

    /// Compiles the expressions of a policy, and reports their errors as upstream does.
    pub(super) fn compile_with_errors(policy: &Value) -> (PolicyExpressions, ExpressionErrors) {
        let spec = ValidatingAdmissionPolicy::of(policy).spec();
        let mut compiler = PolicyCompiler {
            variable_indexes: BTreeMap::new(),
            errors: BTreeMap::new(),
        };
        // The objects and `params` have the CEL type `dyn`; `params` is declared only if the spec
        // has a `paramKind`. Messages cannot use `authorizer`, and match conditions cannot use
        // `variables`.
        let for_messages = base_environment(ObjectTypes::dynamic(spec));
        let for_conditions = with_authorizer(for_messages.clone());
        let mut for_messages = with_variables_object(for_messages, spec);
        // The steps are the variables, validations, audit annotations and mutations.
        let mut for_steps = with_variables_object(for_conditions.clone(), spec);
        let conditions = spec
            .match_conditions()
            .iter()
            .map(|c| trimmed(c.expression()));
        let conditions = conditions
            .map(|source| compiler.compile(&for_conditions, source, &[Type::Bool]))
            .collect();
        let mut variables = Vec::new();
        for variable in spec.variables().iter() {
            let expression = compiler.compile(&for_steps, verbatim(variable.expression()), &[]);
            let name = format!("variables.{}", variable.name().get());
            for environment in [&mut for_steps, &mut for_messages] {
                declare_policy_variable(environment, &name, expression.program.as_ref().ok());
            }
            compiler.variable_indexes.insert(name, variables.len());
            variables.push(expression);
        }
        let mut validations = Vec::new();
        for validation in spec.validations().iter() {
            let message = validation.message_expression();
            validations.push(Validation {
                expression: compiler.compile(
                    &for_steps,
                    verbatim(validation.expression()),
                    &[Type::Bool],
                ),
                message: validation.message().get().trim().to_owned(),
                message_expression: (!message.get().trim().is_empty())
                    .then(|| compiler.compile(&for_messages, verbatim(message), &[Type::String])),
                reason: validation.reason().get().to_owned(),
            });
        }
        let annotations = spec
            .audit_annotations()
            .iter()
            .map(|annotation| Annotation {
                key: annotation.key().get().to_owned(),
                expression: compiler.compile(
                    &for_steps,
                    trimmed(annotation.value_expression()),
                    &[Type::String, Type::Null],
                ),
            });
        let annotations = annotations.collect();
        let for_mutations = for_steps.with_patch_types();
        let mutations = MutatingAdmissionPolicy::of(policy).spec().mutations();
        let mutations = mutations.iter().map(|mutation| {
            let is_json_patch = mutation.patch_type().is(PatchType::JSONPatch);
            let (source, kind) = if is_json_patch {
                (mutation.json_patch().expression(), Type::json_patch())
            } else {
                (
                    mutation.apply_configuration().expression(),
                    Type::apply_configuration(),
                )
            };
            Mutation {
                is_json_patch,
                expression: compiler.compile(&for_mutations, trimmed(source), &[kind]),
            }
        });
        let mutations = mutations.collect();
        let expressions = PolicyExpressions {
            ignores_failures: spec.failure_policy().is(FailurePolicyType::Ignore),
            variables,
            variable_indexes: compiler.variable_indexes,
            conditions,
            validations,
            annotations,
            mutations,
        };
        (expressions, ExpressionErrors(compiler.errors))
    }
}

fn verbatim(expression: Field<'_, str>) -> (&str, Field<'_, str>) {
    (expression.get(), expression)
}

/// Upstream trims some expressions in its errors.
fn trimmed(expression: Field<'_, str>) -> (&str, Field<'_, str>) {
    (expression.get().trim(), expression)
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn wrong_expressions_have_upstreams_errors() {
        let errors = |spec: Value| {
            let (_, errors) = PolicyExpressions::compile_with_errors(&json!({"spec": spec}));
            let errors = errors.0.values().map(ToString::to_string);
            errors.collect::<Vec<_>>()
        };
        assert_eq!(
            errors(json!({
                "variables": [{"name": "a", "expression": "1"}],
                "validations": [{"expression": "'x'"}, {"expression": "variables.nope"}],
            })),
            [
                "spec.validations[0].expression: Invalid value: \"'x'\": must evaluate to bool but got string",
                "spec.validations[1].expression: Invalid value: \"variables.nope\": compilation failed: ERROR: <input>:1:10: undefined field 'nope'\n | variables.nope\n | .........^",
            ]
        );
        for spec in [
            json!({"validations": [{"expression": "params.x"}]}),
            json!({"validations": [{"expression": "true", "messageExpression": "authorizer.path('').check('get').reason()"}]}),
            json!({"matchConditions": [{"expression": "variables.a"}], "variables": [{"name": "a", "expression": "true"}]}),
        ] {
            let errors = errors(spec);
            assert!(
                matches!(&errors[..], [one] if one.contains("undeclared reference")),
                "{errors:?}"
            );
        }
        let mutation = |patch: &str, expression: &str| {
            let kind = if patch == "jsonPatch" {
                "JSONPatch"
            } else {
                "ApplyConfiguration"
            };
            errors(json!({"mutations": [{"patchType": kind, patch: {"expression": expression}}]}))
        };
        assert_eq!(
            mutation("jsonPatch", "[JSONPatch{op: 'test', path: '/a'}]"),
            [""; 0]
        );
        assert_eq!(
            mutation("applyConfiguration", "[JSONPatch{}]"),
            [
                "spec.mutations[0].applyConfiguration.expression: Invalid value: \"[JSONPatch{}]\": must evaluate to Object but got list(JSONPatch)"
            ]
        );
    }
}
