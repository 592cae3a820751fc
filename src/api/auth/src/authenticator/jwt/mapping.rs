//! Compiles and evaluates the CEL expressions of an `AuthenticationConfiguration`, over the claims
//! of a JWT or over the mapped user. No I/O.

use kontiki_cel::{Declaration, Environment, Program, Type, Value as CelValue};
use kontiki_cost::Lazy;
use kontiki_json::{Value, json};

/// The cost limit of one evaluation (upstream's `PerCallLimit`).
const COST_MAX: u64 = 1_000_000;

/// The variable `claims`: a map of values of any type.
static CLAIMS: Lazy<Declaration> = Lazy::new(|| {
    // This schema is declared as CEL's `dyn`, so it admits every type.
    let any = json!({"x-kubernetes-int-or-string": true});
    declare(&json!({"type": "object", "additionalProperties": any}))
});
/// The variable `user`: the `UserInfo` of `authentication.k8s.io`.
static USER: Lazy<Declaration> = Lazy::new(|| {
    let string = json!({"type": "string"});
    let strings = json!({"type": "array", "items": string});
    declare(&json!({"type": "object", "properties": {
        "username": string, "uid": string, "groups": strings,
        "extra": {"type": "object", "additionalProperties": strings},
    }}))
});

fn declare(schema: &Value) -> Declaration {
    Declaration::from_schema(schema).expect("the schema has types")
}

fn declaration(variable: &str) -> &'static Declaration {
    if variable == "user" { &USER } else { &CLAIMS }
}

/// A compiled expression over one variable: `claims` or `user`.
pub(super) struct JwtExpression {
    variable: &'static str,
    source: String,
    program: Program,
}

impl JwtExpression {
    /// Compiles an expression with a result of any type.
    ///
    /// # Errors
    /// The expression is invalid.
    pub(super) fn compile(variable: &'static str, source: &str) -> Result<JwtExpression, String> {
        let environment = Environment::new().with_variable(variable, declaration(variable).clone());
        let program = Program::compile(&environment, source);
        let program = program.map_err(|e| format!("compilation failed: {e}"))?;
        Ok(JwtExpression {
            variable,
            source: source.to_owned(),
            program,
        })
    }

    /// Compiles the expression of a validation rule.
    ///
    /// # Errors
    /// The expression is invalid, or its result is not a bool.
    pub(super) fn compile_rule(
        variable: &'static str,
        source: &str,
    ) -> Result<JwtExpression, String> {
        let expression = JwtExpression::compile(variable, source)?;
        if *expression.program.result_type() != Type::Bool {
            return Err("must evaluate to bool".into());
        }
        Ok(expression)
    }

    /// Whether the expression reads this claim.
    pub(super) fn reads_claim(&self, name: &str) -> bool {
        self.program.selects_field("claims", name)
    }

    fn evaluate(&self, value: &Value) -> Result<Value, String> {
        let declaration = declaration(self.variable);
        let resolve = |name: &str| {
            let is_known = name == self.variable;
            is_known.then(|| CelValue::from_json(value, declaration))
        };
        let outcome = self.program.evaluate(&resolve, COST_MAX);
        let source = &self.source;
        let value = outcome.value.map_err(|e| format!("oidc: {source}: {e}"))?;
        let value = value.to_json();
        value.ok_or_else(|| format!("oidc: {source}: the result is not a JSON value"))
    }

    /// Evaluates the expression to a string.
    ///
    /// # Errors
    /// The evaluation fails, or its result is not a string.
    pub(super) fn evaluate_string(&self, value: &Value) -> Result<String, String> {
        match self.evaluate(value)? {
            Value::String(text) => Ok(text),
            _ => Err(format!("oidc: {}: it must return a string", self.source)),
        }
    }

    /// Evaluates the expression to a list of strings, omitting empty ones.
    ///
    /// # Errors
    /// The evaluation fails, or its result has another type.
    pub(super) fn evaluate_strings(&self, value: &Value) -> Result<Vec<String>, String> {
        let mut strings = to_string_list(&self.evaluate(value)?)
            .map_err(|why| format!("oidc: {}: {why}", self.source))?;
        strings.retain(|t| !t.is_empty());
        Ok(strings)
    }
}

/// An expression that has to be true.
pub(super) struct JwtValidationRule {
    pub(super) expression: JwtExpression,
    /// The message for a failed rule, or empty.
    pub(super) message: String,
}

impl JwtValidationRule {
    /// # Errors
    /// The expression is not true.
    pub(super) fn check(&self, value: &Value) -> Result<(), String> {
        if self.expression.evaluate(value)? == Value::Bool(true) {
            return Ok(());
        }
        let (source, message) = (&self.expression.source, &self.message);
        Err(format!(
            "oidc: validation expression '{source}' failed: {message}"
        ))
    }
}

/// Converts a string or a list of strings to a list. `null` is an empty list.
///
/// # Errors
/// The value has another type.
pub(super) fn to_string_list(value: &Value) -> Result<Vec<String>, String> {
    let type_error = || "it must be a string or a list of strings".to_owned();
    match value {
        Value::Null => Ok(Vec::new()),
        Value::String(text) => Ok(vec![text.clone()]),
        Value::Array(items) => {
            let texts = items.iter().map(|i| i.as_str().map(str::to_owned));
            texts.collect::<Option<_>>().ok_or_else(type_error)
        }
        _ => Err(type_error()),
    }
}
