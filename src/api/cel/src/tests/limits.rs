//! Tests that the cost limit stops CEL expressions that would take very long or exhaust memory. In
//! the expressions, a single capital letter (`N`, `L`, `V`) is a placeholder that the test replaces
//! with a large or deep value. `self.set` and `self.keyed` are short lists of the test object, with
//! the `x-kubernetes-list-type` `set` and `map`.

use super::evaluate_with_cost_limit;
use crate::{Environment, EvaluationError, Program};

/// An expression whose `levels` nested `map` calls build a value of `4^levels` shared parts, at a
/// cost of about 60 per level.
fn exponentially_large_expression(levels: usize) -> String {
    format!("[1]{}", ".map(x, [x, x, x, x])".repeat(levels))
}

#[test]
fn no_function_visits_more_than_the_cost_limit_allows() {
    let value = exponentially_large_expression(28);
    for source in [
        "N == N",
        "N != N || true",
        "[N].all(x, x == N)",
        "N in [N]",
        "{'a': N} == {'a': N}",
        "optional.of(N) == optional.of(N)",
        "self.set + dyn(N) == []",
        "self.keyed + [dyn(N)] == []",
        "'%s'.format([N]) == ''",
        "'%s'.format([{'a': N}]) == ''",
        "sets.contains(N, N)",
        "sets.equivalent(N, N)",
        "sets.intersects(N, [])  || sets.intersects([N], [N])",
        "[N].indexOf(N) == 0",
        "[N].lastIndexOf(N) == 0",
        "[N, N].distinct().size() == 1",
        "N.flatten(28).size() == 1",
        "dyn(N).min() == 1",
        "dyn(N).isSorted()",
        "dyn(N).sum() == 1",
        "lists.range(1000).all(i, N == N || true)",
    ] {
        let source = source.replace('N', &value);
        let (value, cost) = evaluate_with_cost_limit(&source, 20_000);
        assert_eq!(value, Err(EvaluationError::CostLimit), "{source}");
        assert!(cost < 22_000, "{cost} {source}");
    }
}

#[test]
fn text_and_lists_do_not_grow_without_a_limit() {
    let long = format!("'{}'", "a".repeat(10_000));
    for (start, step) in [
        (&*long, ".map(x, x + x)"),
        (&*long, ".map(x, x.replace('a', x))"),
        (&*long, ".map(x, [x, x, x, x].join(x))"),
        (&*long, ".map(x, '%s%s%s%s'.format([x, x, x, x]))"),
        (&*long, ".map(x, x.split('').join(x))"),
        ("lists.range(1000)", ".map(x, x + x + x + x)"),
        ("lists.range(1000)", ".map(x, [x, x, x, x].flatten())"),
        ("lists.range(1000)", ".map(x, x.map(y, x).flatten())"),
    ] {
        let source = format!("[{start}]{}.size() == 1", step.repeat(20));
        let (value, _) = evaluate_with_cost_limit(&source, 100_000);
        let is_stopped = match &value {
            Err(EvaluationError::CostLimit) => true,
            Err(EvaluationError::Failed(message)) => message == "the formatted text is too long",
            Err(EvaluationError::NoOverload) | Ok(_) => false,
        };
        assert!(is_stopped, "{step}: {value:?}");
    }
}

#[test]
fn cheap_functions_are_charged_for_long_strings() {
    let long = "lists.range(500).map(i, 'aaaaaaaaaaaaaaaaaaaa').join('a')";
    for source in [
        "L.map(x, lists.range(100000).all(i, x.size() > 0)) == []",
        "L.map(x, lists.range(100000).exists(i, int(x) == 0)) == []",
        "L.map(x, lists.range(100000).exists(i, 'a'.matches('b' + string(i)))) == []",
        "L.map(x, url('/' + x)).map(x, lists.range(100000).map(i, x.getEscapedPath())) == []",
    ] {
        let source = source.replace('L', &format!("[{long}]"));
        let (value, _) = evaluate_with_cost_limit(&source, 100_000);
        assert_eq!(value, Err(EvaluationError::CostLimit), "{source}");
    }
}

/// Each `map` call nests the value by as many levels as its expression has.
#[test]
fn deep_values_are_refused() {
    let deeper = format!(".map(x, dyn({}x{}))", "[".repeat(50), "]".repeat(50));
    let value = format!("[dyn(1)]{}", deeper.repeat(20));
    for source in [
        "V",
        "V == V",
        "'%s'.format([V]) == ''",
        "V.indexOf(V[0]) == 0",
    ] {
        let (result, _) = evaluate_with_cost_limit(&source.replace('V', &value), 1_000_000);
        let error = EvaluationError::new("the value is nested too deeply");
        assert_eq!(result, Err(error), "{source}");
    }
}

#[test]
fn no_expression_nests_a_value_deep_enough_to_overflow_the_stack() {
    let deeper = format!(".map(x, dyn({}x{}))", "[".repeat(50), "]".repeat(50));
    let chain = format!(".map(y, [y]{})", deeper.repeat(20));
    let source = format!("[dyn(1)]{}.size() == 1", chain.repeat(30));
    let error = Program::compile(&Environment::new(), &source).expect_err("too many lists");
    assert!(error.to_string().contains("expression builds more than"));
}
