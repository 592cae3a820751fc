//! [`Program`]: compiles a CEL expression, estimates its cost and evaluates it. No I/O.

use std::collections::{BTreeSet, HashMap};

use kontiki_api::pattern::Matcher;

use crate::budget::CostBudget;
use crate::environment::Environment;
use crate::error::{CompileError, EvaluationError};
use crate::estimate::cost_max;
use crate::evaluate::Evaluation;
use crate::syntax::ast::{Expr, ExprKind, Literal};
use crate::syntax::parser::parse;
use crate::types::Type;
use crate::typing::check::check;
use crate::value::{EvaluationResult, Value};

/// The only variable of device selectors.
pub(crate) const DEVICE_VARIABLE: &str = "device";
/// The variables that are declared with maximum sizes (`maxItems`, `maxLength`), from which the
/// cost is estimated. An environment has at most one of them.
const BOUNDING_VARIABLES: [&str; 2] = ["self", DEVICE_VARIABLE];

/// A parsed and type-checked expression.
#[derive(Clone, Debug)]
pub struct Program {
    tree: Expr,
    result_type: Type,
    variables: BTreeSet<String>,
    constant_regexes: HashMap<String, Matcher>,
    estimated_cost_max: u64,
}

/// The result and the cost of an evaluation.
#[derive(Clone, Debug)]
pub struct EvaluationOutcome<'a> {
    /// The value of the expression.
    pub value: Result<Value<'a>, EvaluationError>,
    /// The cost in the units of cel-go. It is above the limit if the evaluation was stopped.
    pub cost: u64,
}

/// Why an expression does not compile to a value of the expected type, in upstream's words.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum ProgramError {
    /// The expression is invalid.
    #[error("compilation failed: {0}")]
    Invalid(CompileError),
    /// The result has none of the expected types, and this one.
    #[error("must evaluate to {expected} but got {1}", expected = one_of(.0))]
    ResultType(Vec<Type>, Type),
    /// The result of a device selector has this type.
    #[error("must evaluate to bool or the unknown type, not {0}")]
    SelectorType(Type),
}

fn one_of(types: &[Type]) -> String {
    let names = Vec::from_iter(types.iter().map(ToString::to_string)).join(" ");
    match types {
        [_] => names,
        _ => format!("one of [{names}]"),
    }
}

impl Program {
    /// Parses and checks an expression.
    ///
    /// # Errors
    /// The expression has wrong syntax or types, or it is too long or nested too deeply.
    pub fn compile(environment: &Environment, source: &str) -> Result<Program, CompileError> {
        let (mut tree, node_count) = parse(source, environment.allows_bind_macro)?;
        let checked = check(environment, source, &mut tree, node_count)?;
        let bounding_variable = BOUNDING_VARIABLES
            .iter()
            .find_map(|v| environment.variable(v));
        let cost_max = cost_max(&tree, &checked, bounding_variable);
        let result_type = checked.types[tree.id as usize].clone();
        Ok(Program {
            tree,
            result_type,
            variables: checked.variables,
            constant_regexes: checked.patterns,
            estimated_cost_max: cost_max,
        })
    }

    /// Compiles an expression whose result must have one of these types, or any if there are none.
    ///
    /// # Errors
    /// [`ProgramError`].
    pub fn compile_as(
        environment: &Environment,
        source: &str,
        result_types: &[Type],
    ) -> Result<Program, ProgramError> {
        let program = Program::compile(environment, source).map_err(ProgramError::Invalid)?;
        if result_types.is_empty() || result_types.contains(&program.result_type) {
            return Ok(program);
        }
        Err(ProgramError::ResultType(
            result_types.to_vec(),
            program.result_type,
        ))
    }

    /// The type of the result.
    pub fn result_type(&self) -> &Type {
        &self.result_type
    }

    /// Whether the expression reads a variable.
    pub fn reads_variable(&self, variable: &str) -> bool {
        self.variables.contains(variable)
    }

    /// The declared variables that the expression reads.
    pub fn variables(&self) -> impl Iterator<Item = &str> {
        self.variables.iter().map(String::as_str)
    }

    /// Whether the expression reads a field of a variable by its name, as in `claims.email` or
    /// `claims.?email`.
    pub fn selects_field(&self, variable: &str, field: &str) -> bool {
        let is_variable =
            |expr: &Expr| matches!(&expr.kind, ExprKind::Ident(name) if name == variable);
        let is_field =
            |expr: &Expr| matches!(&expr.kind, ExprKind::Literal(Literal::String(s)) if s == field);
        let mut unvisited = vec![&self.tree];
        while let Some(expr) = unvisited.pop() {
            let is_selection = match &expr.kind {
                ExprKind::Select(s) => s.field == field && is_variable(&s.operand),
                ExprKind::Call(c) if c.function == "_?._" => {
                    matches!(&c.args[..], [operand, name] if is_variable(operand) && is_field(name))
                }
                _ => false,
            };
            if is_selection {
                return true;
            }
            unvisited.extend(expr.kind.children());
        }
        false
    }

    /// The worst-case cost, by the size bounds that the declaration of `self` (or of `device`)
    /// sets.
    pub fn estimated_cost_max(&self) -> u64 {
        self.estimated_cost_max
    }

    /// Evaluates the expression. `resolve` returns the value of a declared variable, and is called
    /// on every read. The evaluation stops when its cost exceeds `cost_limit`.
    pub fn evaluate<'a>(
        &'a self,
        resolve: &dyn Fn(&str) -> Option<EvaluationResult<'a>>,
        cost_limit: u64,
    ) -> EvaluationOutcome<'a> {
        let mut evaluation =
            Evaluation::new(CostBudget::new(cost_limit, &self.constant_regexes), resolve);
        let value = evaluation.evaluate(&self.tree);
        // The result can be a variable of further expressions, each of which could nest it deeper.
        let value = value.and_then(|v| v.check_nesting(&mut evaluation.budget).map(|()| v));
        EvaluationOutcome {
            value,
            cost: evaluation.budget.total_cost(),
        }
    }
}
