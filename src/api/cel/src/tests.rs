//! Tests of CEL expressions: results, error messages, costs and estimates, compared with
//! upstream's.

use kontiki_json::{Value as Json, json};

use crate::{
    AuthorizationCheck, AuthorizationDecision, CompileError, Declaration, Environment,
    EvaluationError, Program, Value,
};

fn schema() -> Json {
    json!({"type": "object", "properties": {
        "n": {"type": "integer"},
        "d": {"type": "number"},
        "s": {"type": "string", "maxLength": 10},
        "l": {"type": "array", "items": {"type": "string"}},
        "set": {"type": "array", "items": {"type": "integer"}, "x-kubernetes-list-type": "set"},
        "m": {"type": "object", "additionalProperties": {"type": "integer"}},
        "ios": {"x-kubernetes-int-or-string": true},
        "at": {"type": "string", "format": "date-time"},
        "for": {"type": "string", "format": "duration"},
        "a-b": {"type": "boolean"},
        "namespace": {"type": "string"},
        "o": {"type": "object", "properties": {"x": {"type": "integer"}}},
        "none": {"type": "string"},
        "keyed": {"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["k"],
            "items": {"type": "object", "properties": {"k": {"type": "string"}}}},
    }})
}

fn object() -> Json {
    json!({
        "n": 3, "d": 2, "s": "häuser", "l": ["a", "b", "c"], "set": [1, 2, 3], "m": {"x": 1, "y": 2},
        "ios": "50%", "at": "2024-02-29T12:30:05Z", "for": "1h30m", "a-b": true, "namespace": "ns",
        "none": null, "keyed": [{"k": "a"}, {"k": "b"}],
    })
}

fn compile(source: &str) -> Result<Program, CompileError> {
    let declaration = Declaration::from_schema(&schema()).expect("an object is declared");
    let environment = (Environment::new().with_variable("self", declaration))
        .with_variable("any", Declaration::dynamic())
        .with_variable("variables.v", Declaration::dynamic());
    Program::compile(&environment, source)
}

fn evaluate_with_cost_limit(source: &str, cost_max: u64) -> (Result<Json, EvaluationError>, u64) {
    let program = compile(source).unwrap_or_else(|e| panic!("{source}\n{e}"));
    let declaration = Declaration::from_schema(&schema()).expect("an object is declared");
    let object = object();
    let resolve = |name: &str| match name {
        "self" => Some(Value::from_json(&object, &declaration)),
        "any" => Some(Value::from_dynamic_json(&object)),
        "variables.v" => Some(Ok(Value::Int(7))),
        _ => None,
    };
    let outcome = program.evaluate(&resolve, cost_max);
    let value = (outcome.value).map(|v| v.to_json().unwrap_or_else(|| json!(format!("{v:?}"))));
    (value, outcome.cost)
}

fn evaluate(source: &str) -> Json {
    let (value, _) = evaluate_with_cost_limit(source, 1_000_000);
    value.unwrap_or_else(|e| panic!("{source}: {e}"))
}

fn compile_error(source: &str) -> String {
    match compile(source) {
        Ok(_) => panic!("{source} was accepted"),
        Err(error) => error.to_string(),
    }
}

/// Each line is an expression that is true.
const TRUE_EXPRESSIONS: &str = r#"
int(timestamp('1969-12-31T23:59:59.5Z')) == -1
self.at.getHours('') == 12
string(duration('2000000h1ns')) == '7200000000s'
1 + 2 * 3 == 7 && 7 % 4 == 3 && -7 / 2 == -3 && 2 - 1 - 1 == 0
0x10 == 16 && 1u + 2u == 3u && 1.5e1 == 15.0 && .5 + .5 == 1.0
!false && !!true && - -1 == 1 && 1 - -1 == 2
1 < 2.5 && 2u >= 1 && 'a' < 'b' && dyn(1) == 1.0 && dyn(1) == 1u && dyn('1') != 1
(true ? 'yes' : 'no') == 'yes' && (false ? 1 : true ? 2 : 3) == 2
"a\tb\x41\u00e4\101" == 'a	bAäA' && r'a\n' == 'a\\n' && '''a'b''' == "a'b" && size(b'\xff') == 1
self.n == 3 && self.d == 2.0 && self.s.size() == 6 && self.__namespace__ == 'ns' && self.a__dash__b
has(self.n) && !has(self.o) && has(self.m.x) && !has(self.m.z) && !has(any.zzz)
any.n == 3 && any['a-b'] && any.l[1] == 'b' && any.m == {'x': 1, 'y': 2} && any.namespace == 'ns'
'x' in self.m && !('z' in self.m) && self.m['y'] == 2 && 'b' in self.l && !(5 in self.set)
self.l.all(x, x < 'd') && self.l.exists(x, x == 'c') && self.l.exists_one(x, x > 'b') && self.m.all(k, k != 'z')
self.l.map(x, x + x) == ['aa', 'bb', 'cc'] && self.set.map(x, x > 1, x * 2) == [4, 6]
self.set.filter(x, x > 1) == [2, 3] && self.m.map(k, self.m[k]).sum() == 3
self.l.all(i, v, i < 3 && v != 'z') && self.m.exists(k, v, k == 'y' && v == 2) && self.l.existsOne(i, v, i == 0)
self.l.transformList(i, v, v + string(i)) == ['a0', 'b1', 'c2'] && self.m.transformMap(k, v, v + 1) == {'x': 2, 'y': 3}
self.l.transformMapEntry(i, v, {v: i}) == {'a': 0, 'b': 1, 'c': 2}
self.l.map(x, self.l.map(y, x + y)).flatten().size() == 9
[1, 2].all(x, x > 0 || 1 / 0 == 1) && ([0, 1].exists(x, 1 / x == 1)) && (false && 1 / 0 == 1 || true)
self.set == [3, 2, 1] && self.set + [3, 4] == [1, 2, 3, 4] && [1] + [2] == [1, 2] && [1, 2] != [2, 1]
type(self.ios) == string && type(1) == int && type(self.ios) != int && type([]) == list && type(null) == null_type
int('5') + int(2.9) + int(true ? 1u : 0u) == 8 && double('1.5') == 1.5 && string(1.5) == '1.5' && bool('true') && uint(3) == 3u
string(b'abc') == 'abc' && bytes('ä').size() == 2 && string(duration('90m')) == '5400s' && string(true) == 'true'
self.at.getFullYear() == 2024 && self.at.getMonth() == 1 && self.at.getDate() == 29 && self.at.getDayOfWeek() == 4
self.at.getHours('+02:00') == 14 && self.at + duration('1h') > self.at && self.at - duration('12h30m5s') == timestamp('2024-02-29T00:00:00Z')
timestamp('9999-12-31T23:59:59Z') > self.at && int(timestamp('9999-12-31T22:59:59-01:00')) == 253402300799 && string(timestamp(253402300799)) == '9999-12-31T23:59:59Z'
self.__for__ == duration('90m') && self.__for__.getHours() == 1 && self.__for__.getMinutes() == 90
'abcabc'.indexOf('c') == 2 && 'abcabc'.lastIndexOf('b') == 4 && 'abc'.charAt(1) == 'b' && 'häß'.substring(1, 2) == 'ä' && 'abc'.substring(1) == 'bc'
'a,b,c'.split(',') == ['a', 'b', 'c'] && 'a,b,c'.split(',', 2) == ['a', 'b,c'] && 'abc'.split('') == ['a', 'b', 'c'] && ['a', 'b'].join('-') == 'a-b'
'aXbX'.replace('X', '.') == 'a.b.' && 'aXbX'.replace('X', '.', 1) == 'a.bX' && ' a '.trim() == 'a' && 'aB'.upperAscii() == 'AB' && 'aB'.lowerAscii() == 'ab'
'%s is %d, %.2f, %x %%'.format([dyn('x'), 5, 1.0, 255]) == 'x is 5, 1.00, ff %' && strings.quote('a"b') == '"a\\"b"' && '%s'.format([[dyn(1), 'a']]) == '[1, "a"]'
'abc'.matches('^a.c$') && matches('abc', 'b') && 'a1b22'.find('[0-9]+') == '1' && 'a1b22'.findAll('[0-9]+') == ['1', '22'] && 'a1b22'.findAll('[0-9]+', 1) == ['1']
'abc'.startsWith('ab') && 'abc'.endsWith('bc') && 'abc'.contains('b')
self.set.map(x, x > 9, duration('1s')).sum() < duration('1h') && self.set.map(x, x > 9, 0.5).sum() + 1.0 == 1.0 && [1u].slice(0, 0).sum() + 1u == 1u
[3, 1, 2].max() == 3 && [3, 1, 2].min() == 1 && [1, 2].isSorted() && [1, 2, 1].indexOf(1) == 0 && [1, 2, 1].lastIndexOf(1) == 2
[3, 1, 2].sort() == [1, 2, 3] && ['bb', 'a'].sortBy(x, x.size()) == ['a', 'bb'] && [1, 1, 2].distinct() == [1, 2] && [1, 2, 3].slice(1, 2) == [2] && lists.range(3) == [0, 1, 2] && [1, 2].reverse() == [2, 1]
sets.contains([1, 2], [2]) && sets.equivalent([1, 2], [2, 1, 1]) && sets.intersects([1], [1, 2]) && !sets.intersects([1], [2])
url('https://u@example.com:80/p%20q?a=1&a=2&b=#f').getHost() == 'example.com:80' && url('https://[::1]:80/').getHostname() == '::1' && url('https://a/').getPort() == ''
url('https://e.com/p q?a=1&a=2').getQuery() == {'a': ['1', '2']} && url('/a/b').getEscapedPath() == '/a/b' && isURL('https://e.com') && !isURL('a b') && !isURL('')
quantity('1Gi').isGreaterThan(quantity('1G')) && quantity('500m').add(quantity('0.5')) == quantity('1') && quantity('2').asInteger() == 2 && isQuantity('1k') && !isQuantity('1kk')
!quantity('9999999999999999999999G').isInteger() && quantity('1E').isInteger()
quantity('1').compareTo(quantity('2')) == -1 && quantity('-1').sign() == -1 && quantity('5').sub(2).asApproximateFloat() == 3.0 && !quantity('1m').isInteger()
ip('10.0.0.1').family() == 4 && isIP('::1') && !isIP('10.0.0') && ip.isCanonical('::1') && !ip.isCanonical('0::1') && ip('127.0.0.1').isLoopback() && string(ip('::1')) == '::1'
cidr('10.0.0.0/8').containsIP('10.1.2.3') && !cidr('10.0.0.0/8').containsIP(ip('11.0.0.1')) && cidr('10.0.0.0/8').containsCIDR('10.1.0.0/16') && cidr('10.1.2.3/8').masked() == cidr('10.0.0.0/8')
cidr('::/0').containsIP('::5') && cidr('10.0.0.0/8').prefixLength() == 8 && isCIDR('10.0.0.0/8') && !isCIDR('10.0.0.0/33') && cidr('10.0.0.0/8').ip() == ip('10.0.0.0')
semver('1.2.3').isLessThan(semver('1.10.0')) && isSemver('1.2.3-rc.1') && !isSemver('v1.2') && semver('v1.2', true) == semver('1.2.0') && semver('1.2.3').minor() == 2
!format.dns1123Label().validate('abc').hasValue() && format.named('dns1123Label').value().validate('A').hasValue() && !format.named('none').hasValue()
self.?n.orValue(0) == 3 && self.?o.x.orValue(5) == 5 && !self.?o.hasValue() && self.m[?'z'].orValue(9) == 9 && self.l[?7] == optional.none()
!has(any.none.a) && !has(any.n.a) && any.none.?a.?b[?'c'].orValue(1) == 1 && !any.none[?0].hasValue() && any.?none.a == optional.none()
sign(quantity('-1')) == -1 && self.s.matches(r'^[\p{L}\p{N}]{1,63}$') && '€ äb 東京'.findAll(r'\pL{1,255}') == ['äb', '東京']
self.?n.optMap(x, x + 1).value() == 4 && optional.none().or(optional.of(1)) == optional.of(1) && self.?m.optFlatMap(m, m[?'x']) == optional.of(1)
[1, ?optional.none(), ?optional.of(2)] == [1, 2] && {'a': 1, ?'b': optional.none()} == {'a': 1} && [1, 2].first().value() == 1 && [1, 2].last().value() == 2
optional.ofNonZeroValue('') == optional.none() && [optional.of(1), optional.none()].unwrapOpt() == [1]
self.namespace == self.__namespace__ && !has(self.none) && has(any.none) && any.none == null && self.keyed == self.keyed
b'\u0041\x42' == b'AB' && '%e %.1f'.format([1500.0, 1234567.25]) == '1.500000×10⁰³ 1,234,567.2' && !'١'.matches('[\\d]')
[1, 2].map(x, x * 2) + [5] == [2, 4, 5] && [1, 2, 3].exists(x, x in [3, 4]) && {'a': [1, 2]}.a[1] == 2 && dyn([1])[0] == 1
variables.v == 7 && .any.n == 3 && {1: 'a', 2: 'b'}.size() == 2 // a comment
"#;

#[test]
fn expressions_are_true() {
    let mut wrong = Vec::new();
    for source in TRUE_EXPRESSIONS.lines().filter(|l| !l.is_empty()) {
        match compile(source) {
            Ok(_) => match evaluate_with_cost_limit(source, 1_000_000).0 {
                Ok(Json::Bool(true)) => {}
                other => wrong.push(format!("{source}: {other:?}")),
            },
            Err(error) => wrong.push(error.to_string()),
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn evaluations_fail_with_a_reason() {
    for (source, reason) in [
        ("self.o.x == 1", "no such key: o"),
        ("any.zzz == 1", "no such key: zzz"),
        ("self.l[5] == ''", "index out of bounds: 5"),
        ("1 / (self.n - 3) == 1", "division by zero"),
        ("9223372036854775807 + self.n > 0", "integer overflow"),
        ("any.n + any.s == 1", "no such overload"),
        ("any.n && true", "no such overload"),
        (
            "int(any.s) == 1",
            "strconv.ParseInt: parsing \"häuser\": invalid syntax",
        ),
        (
            "optional.none().value() == 1",
            "optional.none() dereference",
        ),
        (
            "self.l.map(x, int(x)).size() == 3",
            "strconv.ParseInt: parsing \"a\": invalid syntax",
        ),
    ] {
        let (value, _) = evaluate_with_cost_limit(source, 1_000_000);
        assert_eq!(
            value.map_err(|e| e.to_string()),
            Err(reason.to_owned()),
            "{source}"
        );
    }
}

#[test]
fn invalid_expressions_are_refused_with_their_position() {
    let start = "expecting {'[', '{', '(', '.', '-', '!', 'true', 'false', 'null', NUM_FLOAT, NUM_INT, NUM_UINT, STRING, BYTES, IDENTIFIER}";
    for (source, message) in [
        ("self >", format!("ERROR: <input>:1:7: Syntax error: mismatched input '<EOF>' {start}\n | self >\n | ......^")),
        ("foo == 1", "ERROR: <input>:1:1: undeclared reference to 'foo' (in container '')\n | foo == 1\n | ^".into()),
        ("self.nope", "ERROR: <input>:1:5: undefined field 'nope'\n | self.nope\n | ....^".into()),
        ("self.n + 'a' == 1", "ERROR: <input>:1:8: found no matching overload for '_+_' applied to '(int, string)'\n | self.n + 'a' == 1\n | .......^".into()),
        ("self.n.startsWith('a')", "ERROR: <input>:1:18: found no matching overload for 'startsWith' applied to 'int.(string)'\n | self.n.startsWith('a')\n | .................^".into()),
        ("'ä' ==\n  bar", "ERROR: <input>:2:3: undeclared reference to 'bar' (in container '')\n |   bar\n | ..^".into()),
        ("[1, 'a']", "ERROR: <input>:1:5: expected type 'int' but found 'string'\n | [1, 'a']\n | ....^".into()),
        ("(1", "ERROR: <input>:1:3: Syntax error: missing ')' at '<EOF>'\n | (1\n | ..^".into()),
        ("1 2", "ERROR: <input>:1:3: Syntax error: extraneous input '2' expecting <EOF>\n | 1 2\n | ..^".into()),
        ("'a'.matches('(')", "ERROR: <input>:1:13: invalid matches argument\n | 'a'.matches('(')\n | ............^".into()),
        ("namespace == 1", "ERROR: <input>:1:1: reserved identifier: namespace\n | namespace == 1\n | ^".into()),
        ("self.n.all(x, true)", "ERROR: <input>:1:5: expression of type 'int' cannot be range of a comprehension (must be list, map, or dynamic)\n | self.n.all(x, true)\n | ....^".into()),
        ("has(self)", "ERROR: <input>:1:5: invalid argument to has() macro\n | has(self)\n | ....^".into()),
    ] {
        assert_eq!(compile_error(source), message, "{source}");
    }
}

#[test]
fn an_evaluation_stops_at_its_cost_limit() {
    let source = "lists.range(100).all(a, lists.range(100).all(b, lists.range(100).all(c, true || 1 / 0 == 1)))";
    let (value, cost) = evaluate_with_cost_limit(source, 10_000);
    assert_eq!(value, Err(EvaluationError::CostLimit));
    assert!(cost < 10_100, "{cost}");
    let (value, _) =
        evaluate_with_cost_limit("lists.range(9223372036854775807).size() > 0", 10_000);
    assert_eq!(value, Err(EvaluationError::CostLimit));
    // The cost limit stops the evaluation even where `||` would absorb other errors.
    let (value, _) = evaluate_with_cost_limit("lists.range(20000).size() == 1 || true", 10_000);
    assert_eq!(value, Err(EvaluationError::CostLimit));
}

#[test]
fn costs_match_upstream() {
    for (source, cost) in [
        ("self.n == 3", 3),
        ("has(self.n)", 1),
        ("self.l.all(x, x == 'a' || true)", 18),
        ("[1, 2].size() == 2", 2),
        ("self.n in [1, 2, 3]", 2),
        ("[self.n].size() == 1", 14),
        ("type(self.n) == int", 4),
    ] {
        assert_eq!(
            evaluate_with_cost_limit(source, 1_000_000).1,
            cost,
            "{source}"
        );
    }
}

#[test]
fn estimates_use_the_bounds_of_the_schema() {
    for (source, cost) in [
        ("self.n == 3", 2),
        ("optional.of(1).optMap(x, x).hasValue()", 17),
        // 10 characters are up to 40 bytes.
        ("self.s.startsWith('abc')", 3),
        ("self.s == self.s", 8),
        ("self.s.matches('^abcd$')", 12),
    ] {
        let program = compile(source).expect("it is valid");
        assert_eq!(program.estimated_cost_max(), cost, "{source}");
    }
    let unbounded = compile("self.l.all(x, self.l.all(y, x == y))").expect("it is valid");
    assert!(unbounded.estimated_cost_max() > 1 << 40);
}

/// Test threads have 2 MiB of stack, like the server's threads.
#[test]
fn deep_expressions_are_refused_or_evaluated() {
    let nested = |open: &str, close: &str, depth: usize| {
        format!(
            "{}1{} == 1 || true",
            open.repeat(depth),
            close.repeat(depth)
        )
    };
    for (open, close) in [
        ("(", ")"),
        ("[", "][0]"),
        ("{1: ", "}[1]"),
        ("-(", ")"),
        ("dyn(", ")"),
    ] {
        let mut depths = (50..130).rev().step_by(8);
        let deepest = depths.find(|depth| compile(&nested(open, close, *depth)).is_ok());
        let deepest = deepest.expect("a depth of 50 is accepted");
        let source = nested(open, close, deepest);
        assert_eq!(evaluate(&source), json!(true), "{open}");
        assert!(compile(&nested(open, close, 10_000)).is_err(), "{open}");
    }
    assert!(compile(&format!("self{}", ".n".repeat(10_000))).is_err());
    assert!(compile(&format!("1{}", " + 1".repeat(10_000))).is_err());
    let long = format!("true{}", " && true".repeat(5_000));
    assert_eq!(evaluate(&long), json!(true));
}

#[test]
fn types_that_grow_with_each_step_are_refused() {
    let doubled = ".map(a, {'x': a, 'y': a}).map(a, {a: a})".repeat(12);
    assert!(compile_error(&format!("[[1]]{doubled} == []")).contains("too complex"));
}

#[test]
fn expressions_call_the_authorizer() {
    let environment = (Environment::new().with_variable("authorizer", Declaration::authorizer()))
        .with_variable("authorizer.requestResource", Declaration::resource_check());
    let authorize = |check: &AuthorizationCheck| AuthorizationDecision {
        is_allowed: check.verb == "get" && check.resource == "pods" && check.namespace == "ns",
        reason: format!("{:?} {}", check.service_account, check.path),
    };
    let requested = AuthorizationCheck {
        resource: "pods".into(),
        namespace: "ns".into(),
        ..AuthorizationCheck::default()
    };
    for source in [
        "authorizer.group('').resource('pods').namespace('ns').check('get').allowed()",
        "!authorizer.group('').resource('pods').check('get').allowed()",
        "authorizer.requestResource.check('get').allowed()",
        "!authorizer.requestResource.subresource('log').name('x').check('create').allowed()",
        "authorizer.path('/healthz').check('get').reason() == 'None /healthz'",
        "authorizer.serviceAccount('ns', 'a').path('').check('get').reason() == 'Some((\"ns\", \"a\")) '",
    ] {
        let program = Program::compile(&environment, source).expect(source);
        let resolve = |name: &str| match name {
            "authorizer" => Some(Ok(Value::authorizer(&authorize))),
            _ => Some(Ok(Value::resource_check(&authorize, requested.clone()))),
        };
        let outcome = program.evaluate(&resolve, 1_000_000);
        assert_eq!(
            outcome.value.map(|v| v.as_bool()),
            Ok(Some(true)),
            "{source}"
        );
        assert!(outcome.cost > 350_000);
    }
    assert!(Program::compile(&environment, "authorizer.check('get')").is_err());
}

// Tests that the cost limit stops expressions that would take very long or exhaust memory.
mod limits;
// Tests of expressions that construct apply configurations and JSON patches.
mod patches;

mod properties {
    use proptest::prelude::*;

    use super::compile;

    proptest! {
        #[test]
        fn any_text_compiles_or_is_refused(source in ".{0,60}") {
            let _ = compile(&source);
        }

        #[test]
        fn any_tokens_compile_or_are_refused(
            tokens in prop::collection::vec(prop::sample::select(vec![
                "self", ".", "n", "l", "m", "[", "]", "(", ")", "{", "}", ",", ":", "?", "1", "'a'", "+", "-", "==", "&&", "||", "!", "in",
                "map", "all", "filter", "has", "x", "size", "optMap", "dyn", "-1", "null", "%", "matches", "format",
            ]), 0..25),
        ) {
            let _ = compile(&tokens.join(" "));
            let _ = compile(&tokens.concat());
        }
    }
}

#[test]
fn a_set_differs_from_a_list_that_repeats_its_items() {
    assert_eq!(evaluate("self.set == [3, 2, 1]"), true);
    assert_eq!(evaluate("self.set == [1, 1, 2]"), false);
}

#[test]
fn estimates_know_the_limit_of_names() {
    let resource = Declaration::from_resource_schema(&schema()).expect("an object is declared");
    let environment = Environment::new().with_variable("self", resource);
    let program = Program::compile(&environment, "self.metadata.name.contains('a')");
    assert!(program.expect("it is valid").estimated_cost_max() < 200);
}
