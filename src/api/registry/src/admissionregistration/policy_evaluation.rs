//! Evaluates the compiled CEL expressions of an admission policy for a request, within cost limits.
//! Returns refusals, audit annotations or patches.

use std::collections::BTreeSet;

use kontiki_cel::{EvaluationError, PatchValueError, Program, Value as CelValue};
use kontiki_json::Value;

use super::policy_expressions::{Mutation, PolicyExpression, PolicyExpressions, Validation};
use super::policy_variables::{EvaluationResult, PolicyVariables};

/// The cost limit of all match conditions of a policy or a webhook together (upstream's
/// `RuntimeCELCostBudgetMatchConditions`).
pub(super) const CONDITIONS_COST_MAX: u64 = 2_500_000;
/// The cost limit of all validations of a policy together, or of one mutation (upstream's
/// `RuntimeCELCostBudget`).
const POLICY_COST_MAX: u64 = 10_000_000;
/// The cost limit of one expression (upstream's `PerCallLimit`).
pub(super) const EVALUATION_COST_MAX: u64 = 1_000_000;
/// The longest result of a `messageExpression`.
const MESSAGE_BYTES_MAX: usize = 5 * 1024;

const OUT_OF_BUDGET: &str =
    "validation failed due to running out of cost budget, no further validation rules will be run";

/// The result of a ValidatingAdmissionPolicy for a request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PolicyDecision {
    /// The reasons for refusing the request; empty if the policy admits the request or does not
    /// apply to it.
    pub refusals: Vec<PolicyRefusal>,
    /// Keys and values for the audit log.
    pub annotations: Vec<(String, String)>,
}

/// Why a policy refuses a request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PolicyRefusal {
    /// The message for the client.
    pub message: String,
    /// The reason of the response; empty if the policy states none.
    pub reason: String,
    /// The index of the validation in the policy.
    pub index: usize,
    /// Whether the request is refused regardless of the binding's `validationActions`.
    pub ignores_validation_actions: bool,
}

/// The patch that a mutation produces.
#[derive(Clone, Debug, PartialEq)]
pub enum PolicyPatch {
    /// A configuration to apply, without API version and kind.
    ApplyConfiguration(Value),
    /// The operations of a JSON patch.
    Json(Value),
}

impl PolicyExpressions {
    /// Whether the policy has match conditions.
    pub fn has_conditions(&self) -> bool {
        !self.conditions.is_empty()
    }

    /// Whether all match conditions hold.
    ///
    /// # Errors
    /// A condition cannot be evaluated, no other condition is false, and the failure policy is
    /// `Fail`.
    pub fn matches(&self, variables: &PolicyVariables<'_>) -> Result<bool, ExpressionFailure> {
        if !self.has_conditions() {
            return Ok(true);
        }
        let matches = self.evaluation(variables, CONDITIONS_COST_MAX).matches();
        if self.ignores_failures {
            return Ok(matches.unwrap_or(false));
        }
        matches
    }

    /// Evaluates the validations and the audit annotations.
    pub fn validate(&self, variables: &PolicyVariables<'_>) -> PolicyDecision {
        match self.matches(variables) {
            Ok(true) => {}
            Ok(false) => return PolicyDecision::default(),
            Err(why) => return self.decision_on_failure(why.to_string()),
        }
        let mut decision = PolicyDecision::default();
        let mut evaluation = self.evaluation(variables, POLICY_COST_MAX);
        for (index, validation) in self.validations.iter().enumerate() {
            let refusal = match evaluation.evaluate(&validation.expression) {
                Ok(CelValue::Bool(true)) => continue,
                Ok(_) => PolicyRefusal {
                    message: evaluation.message(validation),
                    reason: validation.reason.clone(),
                    ..PolicyRefusal::default()
                },
                Err(ExpressionFailure::OutOfBudget) => {
                    return self.decision_on_failure(OUT_OF_BUDGET);
                }
                Err(_) if self.ignores_failures => continue,
                Err(ExpressionFailure::Failed(message)) => PolicyRefusal {
                    message,
                    ..PolicyRefusal::default()
                },
            };
            decision.refusals.push(PolicyRefusal { index, ..refusal });
        }
        evaluation.budget = POLICY_COST_MAX;
        for annotation in &self.annotations {
            match evaluation.evaluate(&annotation.expression) {
                Ok(value) => {
                    let value = value.as_str().map(str::trim).filter(|v| !v.is_empty());
                    let value = value.map(|v| (annotation.key.clone(), v.to_owned()));
                    decision.annotations.extend(value);
                }
                Err(ExpressionFailure::OutOfBudget) => {
                    return self.decision_on_failure(OUT_OF_BUDGET);
                }
                Err(_) if self.ignores_failures => {}
                Err(ExpressionFailure::Failed(message)) => decision.refusals.push(PolicyRefusal {
                    message,
                    ignores_validation_actions: true,
                    ..PolicyRefusal::default()
                }),
            }
        }
        decision
    }

    /// The decision if the policy cannot be evaluated.
    fn decision_on_failure(&self, message: impl Into<String>) -> PolicyDecision {
        if self.ignores_failures {
            return PolicyDecision::default();
        }
        let message = message.into();
        PolicyDecision {
            refusals: vec![PolicyRefusal {
                message,
                ..PolicyRefusal::default()
            }],
            annotations: Vec::new(),
        }
    }

    /// The number of mutations.
    pub fn mutation_count(&self) -> usize {
        self.mutations.len()
    }

    /// Evaluates the mutation with this index.
    ///
    /// # Errors
    /// The mutation cannot be evaluated; the message is upstream's.
    ///
    /// # Panics
    /// There is no such mutation.
    pub fn evaluate_mutation(
        &self,
        index: usize,
        variables: &PolicyVariables<'_>,
    ) -> Result<PolicyPatch, ExpressionFailure> {
        let Mutation {
            is_json_patch,
            expression,
        } = &self.mutations[index];
        if let Err(why) = &expression.program {
            return Err(ExpressionFailure::Failed(why.to_string()));
        }
        // Each mutation evaluates the variables anew, on the result of the previous mutation.
        let mut evaluation = self.evaluation(variables, POLICY_COST_MAX);
        let value = evaluation.evaluate(expression)?;
        Ok(match is_json_patch {
            true => PolicyPatch::Json(value.to_json_patch()?),
            false => PolicyPatch::ApplyConfiguration(value.to_apply_configuration()?),
        })
    }

    fn evaluation<'a>(
        &'a self,
        variables: &'a PolicyVariables<'a>,
        budget: u64,
    ) -> PolicyEvaluation<'a> {
        PolicyEvaluation {
            policy: self,
            variables,
            values: vec![None; self.variables.len()],
            budget,
        }
    }
}

/// The result of match conditions of which none is false, given the errors of those that failed.
pub(super) fn match_unless_failed(errors: &[String]) -> Result<bool, ExpressionFailure> {
    match errors {
        [] => Ok(true),
        [one] => Err(ExpressionFailure::Failed(one.clone())),
        many => Err(ExpressionFailure::Failed(format!("[{}]", many.join(", ")))),
    }
}

/// Why the expressions of a policy or a webhook have no result, in upstream's words.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ExpressionFailure {
    /// The cost budget is exhausted; no further expression is evaluated.
    #[error("{OUT_OF_BUDGET}")]
    OutOfBudget,
    /// An expression does not compile, or its evaluation fails.
    #[error("{0}")]
    Failed(String),
}

impl From<PatchValueError> for ExpressionFailure {
    fn from(error: PatchValueError) -> ExpressionFailure {
        ExpressionFailure::Failed(error.to_string())
    }
}

/// The evaluation of a policy for one request.
struct PolicyEvaluation<'a> {
    policy: &'a PolicyExpressions,
    variables: &'a PolicyVariables<'a>,
    /// The values of the policy's variables that were needed so far.
    values: Vec<Option<EvaluationResult<'a>>>,
    budget: u64,
}

impl<'a> PolicyEvaluation<'a> {
    fn resolve(&self, name: &str) -> Option<EvaluationResult<'a>> {
        let value = self.variables.resolve(name);
        value.or_else(|| self.values[*self.policy.variable_indexes.get(name)?].clone())
    }

    /// Evaluates the variables that an expression needs, in their order.
    fn evaluate_needed_variables(
        &mut self,
        expression: &'a PolicyExpression,
    ) -> Result<(), ExpressionFailure> {
        let mut needed = BTreeSet::new();
        let mut next: Vec<usize> = expression.needed_variables.clone();
        while let Some(variable) = next.pop() {
            if self.values[variable].is_none() && needed.insert(variable) {
                next.extend(&self.policy.variables[variable].needed_variables);
            }
        }
        for index in needed {
            let variable = &self.policy.variables[index];
            let value = match &variable.program {
                Ok(program) => self
                    .run(program)?
                    .map_err(|why| ("evaluate", why.to_string())),
                Err(why) => Err(("compile", why.to_string())),
            };
            self.values[index] = Some(value.map_err(|(step, why)| {
                let mut names = self.policy.variable_indexes.iter();
                let name = names.find(|(_, p)| **p == index);
                let name = name.map_or("", |(name, _)| name.trim_start_matches("variables."));
                let why = format!("composited variable {name:?} fails to {step}: {why}");
                EvaluationError::Failed(why)
            }));
        }
        Ok(())
    }

    fn evaluate(
        &mut self,
        expression: &'a PolicyExpression,
    ) -> Result<CelValue<'a>, ExpressionFailure> {
        let program = expression
            .program
            .as_ref()
            .map_err(|why| ExpressionFailure::Failed(format!("compilation error: {why}")))?;
        self.evaluate_needed_variables(expression)?;
        self.run(program)?.map_err(|why| {
            let source = &expression.source;
            ExpressionFailure::Failed(format!("expression '{source}' resulted in error: {why}"))
        })
    }

    fn run(&mut self, program: &'a Program) -> Result<EvaluationResult<'a>, ExpressionFailure> {
        let outcome = program.evaluate(&|name| self.resolve(name), EVALUATION_COST_MAX);
        let budget_left = self.budget.checked_sub(outcome.cost);
        self.budget = budget_left.ok_or(ExpressionFailure::OutOfBudget)?;
        Ok(outcome.value)
    }

    fn matches(&mut self) -> Result<bool, ExpressionFailure> {
        let mut errors = Vec::new();
        for condition in &self.policy.conditions {
            match self.evaluate(condition) {
                Ok(CelValue::Bool(false)) => return Ok(false),
                Ok(_) => {}
                Err(failure @ ExpressionFailure::OutOfBudget) => return Err(failure),
                Err(ExpressionFailure::Failed(why)) => errors.push(why),
            }
        }
        match_unless_failed(&errors)
    }

    /// The message of a validation that does not hold.
    fn message(&mut self, validation: &'a Validation) -> String {
        let message = validation.message_expression.as_ref();
        let message = message.and_then(|expression| self.evaluate(expression).ok());
        let message = message.as_ref().and_then(CelValue::as_str).map(str::trim);
        let is_usable =
            |m: &&str| !m.is_empty() && m.len() <= MESSAGE_BYTES_MAX && !m.contains('\n');
        match message.filter(is_usable) {
            Some(message) => message.to_owned(),
            None if !validation.message.is_empty() => validation.message.clone(),
            None => format!("failed expression: {}", validation.expression.source.trim()),
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_cel::{AuthorizationCheck, AuthorizationDecision};
    use kontiki_json::json;

    use super::*;

    /// Calls `evaluate` with a policy that has this spec and with a sample request, and returns its
    /// result.
    fn with_sample_request<T>(
        spec: &Value,
        evaluate: impl FnOnce(&PolicyExpressions, &PolicyVariables<'_>) -> T,
    ) -> T {
        let (object, request) = (
            json!({"metadata": {"name": "x"}, "data": {"a": "1"}}),
            json!({"operation": "CREATE", "userInfo": {"username": "me", "groups": ["g"]}}),
        );
        let namespace = json!({"metadata": {"name": "ns", "labels": {"stage": "test"}}});
        let policy = PolicyExpressions::compile(&json!({"spec": spec}));
        let variables = PolicyVariables {
            object: Some(&object),
            old_object: None,
            request: &request,
            params: Some(&json!({"max": 0})),
            namespace: Some(&namespace),
            authorize: &|check| AuthorizationDecision {
                is_allowed: check.verb == "get",
                reason: String::new(),
            },
            // The value of `authorizer.requestResource`.
            request_resource_check: AuthorizationCheck::default(),
        };
        evaluate(&policy, &variables)
    }

    fn refusals(spec: Value) -> Vec<(String, String)> {
        let decision = with_sample_request(&spec, PolicyExpressions::validate);
        let refusals = decision.refusals.into_iter();
        refusals.map(|r| (r.message, r.reason)).collect()
    }

    fn refused(message: &str, reason: &str) -> Vec<(String, String)> {
        vec![(message.to_owned(), reason.to_owned())]
    }

    #[test]
    fn validations_refuse_with_message_and_reason() {
        let validate = |v: Value| refusals(json!({"paramKind": {}, "validations": [v]}));
        for holds in [
            "object.data.size() == 1 && oldObject == null",
            "request.operation == 'CREATE' && 'g' in request.userInfo.groups",
            "namespaceObject.metadata.labels.stage == 'test' && params.max == 0",
            "authorizer.requestResource.check('get').allowed()",
        ] {
            assert_eq!(validate(json!({"expression": holds})), [], "{holds}");
        }
        assert_eq!(
            validate(
                json!({"expression": "object.data.size() <= params.max", "messageExpression": "'more than ' + string(params.max)", "reason": "Forbidden"})
            ),
            refused("more than 0", "Forbidden")
        );
        assert_eq!(
            validate(json!({"expression": " false"})),
            refused("failed expression: false", "")
        );
        assert_eq!(
            validate(json!({"expression": "object.spec.x == 1"})),
            refused(
                "expression 'object.spec.x == 1' resulted in error: no such key: spec",
                ""
            )
        );
    }

    #[test]
    fn variables_are_evaluated_when_they_are_needed() {
        let spec = |expression: &str| {
            json!({
                "variables": [
                    {"name": "a", "expression": "object.data.size()"},
                    {"name": "b", "expression": "variables.a + 1"},
                    {"name": "fails", "expression": "object.spec.x"},
                ],
                "validations": [{"expression": expression, "message": "no"}],
            })
        };
        assert_eq!(refusals(spec("variables.b == 2")), []);
        assert_eq!(refusals(spec("variables.b == 3")), refused("no", ""));
        assert_eq!(refusals(spec("variables.b == 2 || variables.fails")), []);
        assert_eq!(
            refusals(spec("variables.fails == 1")),
            refused(
                "expression 'variables.fails == 1' resulted in error: composited variable \"fails\" fails to evaluate: no such key: spec",
                ""
            )
        );
    }

    #[test]
    fn conditions_and_the_failure_policy_take_precedence() {
        let spec = |condition: &str, policy: &str| {
            refusals(json!({
                "failurePolicy": policy,
                "matchConditions": [{"name": "c", "expression": condition}],
                "validations": [{"expression": "false", "message": "no"}],
            }))
        };
        assert_eq!(
            spec("object.metadata.name == 'x'", "Fail"),
            refused("no", "")
        );
        assert_eq!(spec("object.metadata.name == 'y'", "Fail"), []);
        assert_eq!(spec("object.spec.x == 1", "Ignore"), []);
        assert_eq!(spec("object.spec.x == 1", "Fail").len(), 1);
    }

    #[test]
    fn annotations_are_for_the_audit_log() {
        let spec = |value: &str| {
            json!({"auditAnnotations": [
                {"key": "a", "valueExpression": "' ' + object.metadata.name"},
                {"key": "b", "valueExpression": "null"},
                {"key": "c", "valueExpression": value},
            ]})
        };
        let decision = with_sample_request(&spec("''"), PolicyExpressions::validate);
        assert_eq!(decision.annotations, [("a".to_owned(), "x".to_owned())]);
        assert_eq!(decision.refusals, []);
        let decision = with_sample_request(&spec("object.nope"), PolicyExpressions::validate);
        assert!(decision.refusals[0].ignores_validation_actions);
    }

    #[test]
    fn mutations_give_patches() {
        let patch = |kind: &str, key: &str, expression: &str| {
            let spec = json!({
                "variables": [{"name": "n", "expression": "object.data.size()"}],
                "mutations": [{"patchType": kind, key: {"expression": expression}}],
            });
            with_sample_request(&spec, |policy, variables| {
                policy
                    .evaluate_mutation(0, variables)
                    .map_err(|e| e.to_string())
            })
        };
        assert_eq!(
            patch(
                "ApplyConfiguration",
                "applyConfiguration",
                "Object{spec: Object.spec{n: variables.n}}"
            ),
            Ok(PolicyPatch::ApplyConfiguration(json!({"spec": {"n": 1}})))
        );
        assert_eq!(
            patch(
                "JSONPatch",
                "jsonPatch",
                "[JSONPatch{op: 'remove', path: '/data'}]"
            ),
            Ok(PolicyPatch::Json(
                json!([{"op": "remove", "path": "/data"}])
            ))
        );
        assert_eq!(
            patch("JSONPatch", "jsonPatch", "[JSONPatch{op: object.x, path: '/'}]"),
            Err("expression '[JSONPatch{op: object.x, path: '/'}]' resulted in error: no such key: x".into())
        );
    }
}
