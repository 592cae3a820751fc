//! Evaluates the CEL validation rules of a schema against a custom resource, within cost limits. No
//! I/O.

use kontiki_api::field::{Error, ErrorKind, FieldPath};
use kontiki_cel::{EvaluationError, Value as Evaluated};
use kontiki_json::Value;

use super::correlation::{Correlation, NewAndOldValue};
use super::{CompiledCelRule, SchemaRules, Violations};
use crate::structural::node::StructuralNode;

/// The limit on the total cost of all rules for one object, in CEL cost units.
const OBJECT_COST_MAX: u64 = 10_000_000;

/// The cost limit of one expression.
const EVALUATION_COST_MAX: u64 = 1_000_000;

/// The maximum length of a `messageExpression` result.
const MESSAGE_BYTES_MAX: usize = 5 * 1024;

/// The maximum size of the collected errors.
const ERROR_BYTES_MAX: usize = 256 * 1024;

/// The number of ratcheted errors that are collected.
const RATCHETED_MAX: usize = 32;

const OUT_OF_BUDGET: &str =
    "validation failed due to running out of cost budget, no further validation rules will be run";

/// No further rules are evaluated.
struct Stopped;

pub(super) fn evaluate(
    root: &SchemaRules,
    schema: &StructuralNode,
    new: &Value,
    old: Option<&Value>,
) -> Violations {
    let mut evaluation = RuleEvaluation::new();
    let pair = old.map(|old| NewAndOldValue::new(schema, new, old));
    // The reason for stopping is already among the errors.
    let _ = evaluation.evaluate(root, new, pair.as_ref(), &FieldPath::root());
    Violations {
        errors: evaluation.errors,
        ratcheted: evaluation.ratcheted,
    }
}

/// Evaluates the rules against the `default` values of `schema`, whose path is `at`. All defaults
/// share one cost budget.
pub(super) fn evaluate_defaults(
    root: &SchemaRules,
    schema: &Value,
    at: &FieldPath<'_>,
) -> Vec<Error> {
    let mut evaluation = RuleEvaluation::new();
    // The reason for stopping is already among the errors.
    let _ = evaluation.visit_defaults(root, schema, at);
    evaluation.errors
}

struct RuleEvaluation {
    errors: Vec<Error>,
    ratcheted: Vec<Error>,
    error_bytes: usize,
    budget: u64,
}

impl RuleEvaluation {
    fn new() -> RuleEvaluation {
        RuleEvaluation {
            errors: Vec::new(),
            ratcheted: Vec::new(),
            error_bytes: 0,
            budget: OBJECT_COST_MAX,
        }
    }

    fn evaluate(
        &mut self,
        node: &SchemaRules,
        new: &Value,
        pair: Option<&NewAndOldValue<'_>>,
        value_path: &FieldPath<'_>,
    ) -> Result<(), Stopped> {
        // A correlation pairs a value with its old value. A value without one counts as unchanged
        // if its nearest paired ancestor is.
        let correlation = Correlation {
            pair,
            ancestor_pair: None,
        };
        self.visit(node, new, correlation, value_path)
    }

    fn visit_defaults(
        &mut self,
        node: &SchemaRules,
        schema: &Value,
        at: &FieldPath<'_>,
    ) -> Result<(), Stopped> {
        if let Some(default) = schema.get("default") {
            // A default must be valid in a new object, and in an update that keeps it.
            let (error_count, budget_before) = (self.errors.len(), self.budget);
            self.evaluate(node, default, None, &at.child("default"))?;
            if self.errors.len() == error_count {
                // Only the more expensive of the two evaluations is charged, as upstream does.
                let budget_after_create = std::mem::replace(&mut self.budget, budget_before);
                let structure = StructuralNode::parse(schema, 0);
                let kept = NewAndOldValue::new(&structure, default, default);
                self.evaluate(node, default, Some(&kept), &at.child("default"))?;
                self.budget = self.budget.min(budget_after_create);
            }
        }
        if let Some(items) = &node.items {
            self.visit_defaults(items, &schema["items"], &at.child("items"))?;
        }
        let at = at.child("properties");
        for (name, property) in &node.properties {
            self.visit_defaults(property, &schema["properties"][name], &at.key(name))?;
        }
        Ok(())
    }

    fn report(&mut self, error: Error) {
        if self.error_bytes < ERROR_BYTES_MAX {
            self.error_bytes += error.field.len() + error.detail.len();
            self.errors.push(error);
        }
    }

    fn stop(&mut self, error: Error) -> Result<(), Stopped> {
        self.report(error);
        Err(Stopped)
    }

    fn visit(
        &mut self,
        node: &SchemaRules,
        value: &Value,
        correlation: Correlation<'_, '_>,
        value_path: &FieldPath<'_>,
    ) -> Result<(), Stopped> {
        if value.is_null() {
            return Ok(());
        }
        for rule in &node.rules {
            self.evaluate_rule(node, rule, value, correlation, value_path)?;
        }
        match value {
            Value::Object(entries) => {
                let has_rules = !node.properties.is_empty() || node.map_values.is_some();
                for (key, value) in entries.iter().filter(|_| has_rules) {
                    let (child, value_path) = match (node.properties.get(key), &node.map_values) {
                        (Some(child), _) => (child, value_path.child(key)),
                        (None, Some(values)) => (&**values, value_path.key(key)),
                        _ => continue,
                    };
                    let pair = correlation.pair.and_then(|pair| pair.field(key, value));
                    self.visit(child, value, correlation.child(pair.as_ref()), &value_path)?;
                }
            }
            Value::Array(items) => {
                let Some(child) = &node.items else {
                    return Ok(());
                };
                let pair_of = correlation.pair.map(NewAndOldValue::items);
                for (index, item) in items.iter().enumerate() {
                    let pair = pair_of.as_ref().and_then(|pair_of| pair_of(item));
                    let correlation = correlation.child(pair.as_ref());
                    self.visit(child, item, correlation, &value_path.index(index))?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn evaluate_rule(
        &mut self,
        node: &SchemaRules,
        rule: &CompiledCelRule,
        new: &Value,
        correlation: Correlation<'_, '_>,
        value_path: &FieldPath<'_>,
    ) -> Result<(), Stopped> {
        let old = correlation
            .pair
            .map(NewAndOldValue::old)
            .filter(|v| !v.is_null());
        let is_transition = rule.program.reads_variable("oldSelf");
        if is_transition && old.is_none() && !rule.optional_old_self {
            return Ok(());
        }
        let Some(declaration) = &node.self_declaration else {
            return Ok(());
        };
        let resolve = |name: &str| match (name, old) {
            ("self", _) => Some(Evaluated::from_json(new, declaration)),
            ("oldSelf", None) => Some(Ok(Evaluated::Optional(None))),
            ("oldSelf", Some(old)) => {
                let old = Evaluated::from_json(old, declaration);
                Some(if rule.optional_old_self {
                    old.map(|old| Evaluated::Optional(Some(old.into())))
                } else {
                    old
                })
            }
            _ => None,
        };
        let invalid =
            |detail: String| Error::invalid(&value_path.path(), node.json_type.as_str(), detail);
        let outcome = rule.program.evaluate(&resolve, EVALUATION_COST_MAX);
        if outcome.cost > self.budget {
            return self.stop(invalid(OUT_OF_BUDGET.to_owned()));
        }
        self.budget -= outcome.cost;
        let rule_label = if rule.message.is_empty() {
            &rule.text
        } else {
            &rule.message
        };
        match outcome.value {
            Ok(Evaluated::Bool(true)) => return Ok(()),
            Ok(_) => {}
            Err(error @ EvaluationError::CostLimit) => {
                let why = "no further validation rules will be run due to call cost exceeds limit";
                return self.stop(invalid(format!("'{error}': {why} for rule: {rule_label}")));
            }
            Err(error) => {
                self.report(invalid(if error == EvaluationError::NoOverload {
                    let why = "call arguments did not match a supported operator, function or macro signature";
                    format!("'{error}': {why} for rule: {rule_label}")
                } else {
                    format!("{error} evaluating rule: {rule_label}")
                }));
                return Ok(());
            }
        }
        // Ratcheting: an unchanged value may stay invalid.
        let is_ratcheted = !is_transition && correlation.is_unchanged();
        if is_ratcheted && self.ratcheted.len() >= RATCHETED_MAX {
            return Ok(());
        }
        let mut detail = None;
        if let Some(program) = &rule.message_expression {
            let outcome = program.evaluate(&resolve, EVALUATION_COST_MAX);
            if outcome.cost > self.budget {
                let why = "running out of cost budget, no further validation rules will be run";
                let why = format!("messageExpression evaluation failed due to {why}");
                return self.stop(invalid(why));
            }
            self.budget -= outcome.cost;
            let text = outcome.value.as_ref().ok().and_then(Evaluated::as_str);
            detail = text.and_then(usable_message);
        }
        let detail = detail.unwrap_or_else(|| {
            if rule.message.is_empty() {
                format!("failed rule: {}", rule.text)
            } else {
                rule.message.clone()
            }
        });
        let error = rule_violation_error(rule, node, new, value_path, detail);
        if is_ratcheted {
            self.ratcheted.push(error);
        } else {
            self.report(error);
        }
        Ok(())
    }
}

/// The result of a `messageExpression`, if it is one line of bounded length.
fn usable_message(text: &str) -> Option<String> {
    let text = text.trim();
    let is_usable = !text.is_empty() && text.len() <= MESSAGE_BYTES_MAX && !text.contains('\n');
    is_usable.then(|| text.to_owned())
}

/// The error for a rule that evaluated to false.
fn rule_violation_error(
    rule: &CompiledCelRule,
    node: &SchemaRules,
    value: &Value,
    value_path: &FieldPath<'_>,
    detail: String,
) -> Error {
    let mut path = value_path.path();
    if !rule.field_path.is_empty() {
        path = path.child(&rule.field_path);
    }
    let value = (!matches!(node.json_type.as_str(), "object" | "array")).then_some(value);
    match rule.reason.as_str() {
        "FieldValueForbidden" => Error::forbidden(&path, detail),
        "FieldValueRequired" => Error::required(&path, detail),
        "FieldValueDuplicate" => Error::new(ErrorKind::Duplicate, &path, value, ""),
        _ => Error::new(ErrorKind::Invalid, &path, value, detail),
    }
}
