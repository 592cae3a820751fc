//! A CEL expression, evaluated over a fixed object. It stops at its cost limit, and
//! has the same result each time.

use std::sync::LazyLock;

use kontiki_cel::{Declaration, Environment, EvaluationError, Program, Value};
use kontiki_json::{Value as Json, json};

/// A hundredth of the API server's limit for one expression, which keeps the fuzzer fast.
const COST_MAX: u64 = 10_000;

static DECLARATION: LazyLock<Declaration> = LazyLock::new(|| {
    let list = |items: Json| json!({"type": "array", "maxItems": 10, "items": items});
    let mut set = list(json!({"type": "integer"}));
    set["x-kubernetes-list-type"] = "set".into();
    let mut keyed = list(json!({"type": "object", "properties": {"k": {"type": "string"}}}));
    keyed["x-kubernetes-list-type"] = "map".into();
    keyed["x-kubernetes-list-map-keys"] = json!(["k"]);
    let schema = json!({"type": "object", "properties": {
        "n": {"type": "integer"},
        "d": {"type": "number"},
        "s": {"type": "string", "maxLength": 10},
        "l": list(json!({"type": "string"})),
        "set": set,
        "keyed": keyed,
        "m": {"type": "object", "additionalProperties": {"type": "integer"}},
        "ios": {"x-kubernetes-int-or-string": true},
        "at": {"type": "string", "format": "date-time"},
        "for": {"type": "string", "format": "duration"},
        "o": {"type": "object", "properties": {"x": {"type": "integer"}}},
    }});
    Declaration::from_schema(&schema).expect("an object is declared")
});

static OBJECT: LazyLock<Json> = LazyLock::new(|| {
    json!({
        "n": 3, "d": 2, "s": "häuser", "l": ["a", "b", "c"], "set": [1, 2, 3],
        "keyed": [{"k": "a"}, {"k": "b"}], "m": {"x": 1, "y": 2}, "ios": "50%",
        "at": "2024-02-29T12:30:05Z", "for": "1h30m",
    })
});

static ENVIRONMENT: LazyLock<Environment> = LazyLock::new(|| {
    Environment::new()
        .with_variable("self", DECLARATION.clone())
        .with_variable("any", Declaration::dynamic())
        .with_patch_types()
});

pub(crate) fn run(input: &[u8]) {
    let Ok(program) = Program::compile(&ENVIRONMENT, &String::from_utf8_lossy(input)) else {
        return;
    };
    let (result, cost) = evaluate(&program, COST_MAX);
    let is_stopped = result == Err(EvaluationError::CostLimit);
    assert_eq!(is_stopped, cost > COST_MAX, "{result:?} at cost {cost}");
    assert_eq!(evaluate(&program, COST_MAX), (result, cost));
    if !is_stopped && cost > 1 {
        let (result, _) = evaluate(&program, cost / 2);
        assert_eq!(result, Err(EvaluationError::CostLimit), "at half of {cost}");
    }
}

fn evaluate(program: &Program, cost_max: u64) -> (Result<Option<Json>, EvaluationError>, u64) {
    let resolve = |name: &str| match name {
        "self" => Some(Value::from_json(&OBJECT, &DECLARATION)),
        _ => Some(Value::from_dynamic_json(&OBJECT)),
    };
    let outcome = program.evaluate(&resolve, cost_max);
    (outcome.value.map(|value| value.to_json()), outcome.cost)
}
