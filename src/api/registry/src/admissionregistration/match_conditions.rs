//! Compiles and evaluates match conditions: CEL expressions that decide whether a webhook is called
//! for a request (upstream's `webhook/matchconditions`).

use kontiki_api::field::Error;
use kontiki_cel::{
    AuthorizationCheck, Authorize, Declaration, Environment, Program, ProgramError, Type,
    Value as CelValue,
};
use kontiki_cost::Lazy;
use kontiki_json::Value;
use kontiki_model::Field;
use kontiki_model::admissionregistration_v1::ValidatingWebhook;

use super::policy_evaluation::{
    CONDITIONS_COST_MAX, EVALUATION_COST_MAX, ExpressionFailure, match_unless_failed,
};
use super::policy_variables::with_authorizer;

/// The variables of conditions.
static ENVIRONMENT: Lazy<Environment> = Lazy::new(|| {
    let names = ["object", "oldObject", "request", "namespaceObject"];
    let environment = with_authorizer(Environment::new());
    names.iter().fold(environment, |all, name| {
        all.with_variable(name, Declaration::dynamic())
    })
});

/// Compiles a condition.
///
/// # Errors
/// The expression is not valid; the message is upstream's.
fn compile(expression: &str) -> Result<Program, ProgramError> {
    Program::compile_as(&ENVIRONMENT, expression, &[Type::Bool])
}

/// The error of a condition's expression.
pub(super) fn compile_error(expression: Field<'_, str>) -> Option<Error> {
    let source = expression.get().trim();
    let why = compile(source).err()?;
    Some(Error::invalid(
        &expression.error_path(),
        source,
        why.to_string(),
    ))
}

/// The compiled match conditions of a webhook.
#[derive(Debug, Default)]
pub struct MatchConditions(Vec<Condition>);

#[derive(Debug)]
struct Condition {
    expression: String,
    program: Result<Program, ProgramError>,
}

/// The values of the CEL variables for one request.
#[derive(Clone)]
pub struct ConditionVariables<'a> {
    /// The object after the write.
    pub object: Option<&'a Value>,
    /// The object before the write.
    pub old_object: Option<&'a Value>,
    /// The `AdmissionRequest` without its objects.
    pub request: &'a Value,
    /// Answers the checks of `authorizer` in conditions.
    pub authorize: Authorize<'a>,
    /// The resource of the request, without a verb.
    pub request_resource_check: AuthorizationCheck,
}

impl MatchConditions {
    /// The conditions of a webhook.
    pub fn new(webhook: &Value) -> MatchConditions {
        let conditions = ValidatingWebhook::of(webhook).match_conditions().iter();
        let expressions = conditions.map(|c| c.expression().get().trim().to_owned());
        let conditions = expressions.map(|expression| Condition {
            program: compile(&expression),
            expression,
        });
        MatchConditions(conditions.collect())
    }

    /// Whether there are no conditions, so that every request matches.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether all conditions hold.
    ///
    /// # Errors
    /// A condition cannot be evaluated, and no other condition is false. The failure policy decides
    /// then.
    pub fn matches(&self, variables: &ConditionVariables<'_>) -> Result<bool, ExpressionFailure> {
        let (mut errors, mut remaining) = (Vec::new(), CONDITIONS_COST_MAX);
        let resolve = |name: &str| {
            let authorize = variables.authorize;
            let value = match name {
                "object" => variables.object,
                "oldObject" => variables.old_object,
                "request" => Some(variables.request),
                "authorizer" => return Some(Ok(CelValue::authorizer(authorize))),
                "authorizer.requestResource" => {
                    let resource = variables.request_resource_check.clone();
                    return Some(Ok(CelValue::resource_check(authorize, resource)));
                }
                // Upstream does not set the remaining variables for webhooks.
                _ => None,
            };
            Some(value.map_or(Ok(CelValue::Null), CelValue::from_dynamic_json))
        };
        for Condition {
            expression,
            program,
        } in &self.0
        {
            let program = match program {
                Ok(program) => program,
                Err(e) => {
                    errors.push(format!("compilation error: {e}"));
                    continue;
                }
            };
            let outcome = program.evaluate(&resolve, remaining.min(EVALUATION_COST_MAX));
            remaining = remaining
                .checked_sub(outcome.cost)
                .ok_or(ExpressionFailure::OutOfBudget)?;
            match outcome.value {
                Ok(value) if value.as_bool() == Some(false) => return Ok(false),
                Ok(_) => {}
                Err(e) => errors.push(format!("expression '{expression}' resulted in error: {e}")),
            }
        }
        match_unless_failed(&errors)
    }
}

#[cfg(test)]
mod tests {
    use kontiki_cel::AuthorizationDecision;
    use kontiki_json::json;

    use super::*;

    fn matches(expressions: &[&str]) -> Result<bool, String> {
        let conditions = expressions
            .iter()
            .map(|e| json!({"name": "x", "expression": e}));
        let webhook = json!({"matchConditions": conditions.collect::<Vec<_>>()});
        let (object, request) = (
            json!({"metadata": {"name": "skip-me"}}),
            json!({"operation": "CREATE", "userInfo": {"groups": ["system:nodes"]}}),
        );
        MatchConditions::new(&webhook)
            .matches(&ConditionVariables {
                object: Some(&object),
                old_object: None,
                request: &request,
                authorize: &|check| AuthorizationDecision {
                    is_allowed: (check.verb.as_str(), check.resource.as_str()) == ("get", "pods"),
                    reason: String::new(),
                },
                request_resource_check: AuthorizationCheck::default(),
            })
            .map_err(|e| e.to_string())
    }

    #[test]
    fn all_conditions_have_to_hold() {
        assert_eq!(matches(&[]), Ok(true));
        assert_eq!(
            matches(&["oldObject == null", "request.operation == 'CREATE'"]),
            Ok(true)
        );
        assert_eq!(
            matches(&["true", "object.metadata.name != 'skip-me'"]),
            Ok(false)
        );
        assert_eq!(
            matches(&["!('system:nodes' in request.userInfo.groups)"]),
            Ok(false)
        );
        assert_eq!(
            matches(&["authorizer.group('').resource('pods').check('get').allowed()"]),
            Ok(true)
        );
        assert_eq!(
            matches(&["authorizer.requestResource.check('get').allowed()"]),
            Ok(false)
        );
        let failing = "object.spec.x == 1";
        assert_eq!(
            matches(&[failing, "false"]),
            Ok(false),
            "a false condition decides even if another one fails"
        );
        assert_eq!(
            matches(&[failing]),
            Err("expression 'object.spec.x == 1' resulted in error: no such key: spec".into())
        );
    }

    #[test]
    fn conditions_are_checked_when_they_are_written() {
        let refused = |expression| compile(expression).expect_err("refused").to_string();
        assert!(refused("... [}").starts_with("compilation failed: ERROR: <input>:1:"));
        assert_eq!(refused("'x'"), "must evaluate to bool but got string");
        assert!(refused("params == null").contains("undeclared reference to 'params'"));
        assert!(compile("object.metadata.name == 'x'").is_ok());
    }
}
