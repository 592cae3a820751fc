//! Explores CEL with the well-typed expressions that `expressions.yaml` describes. Each is sent in
//! two dry runs of a CustomResourceDefinition, whose refusals show its cost and its value.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use anyhow::Result;
use kontiki_json::{Map, Value, json};
use kontiki_schema::yaml;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use regex::{Captures, Regex};
use serde::Deserialize;

use super::compare::RESULT;
use super::findings::Findings;
use super::request::DRY_RUN;
use super::schemas::create_definition;
use super::servers::Servers;

/// How deep forms are nested in a form.
const DEPTH_MAX: usize = 2;

/// A rule on this many items exceeds its budget from a cost of 5, and the factor in the refusal
/// tells all costs up to 400 apart.
const COSTLY_ITEMS: usize = 2_500_000;

#[derive(Debug, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Type {
    values: Vec<Value>,
    /// A value as an expression, in which `%` stands for its JSON.
    literal: Option<String>,
    /// Those of fields that take the values.
    schemas: Vec<Value>,
    /// Expressions of this type.
    forms: Vec<String>,
    /// Converts `x` to a string.
    text: String,
}

impl Default for Type {
    fn default() -> Type {
        Type {
            values: Vec::new(),
            literal: Some("%".into()),
            schemas: Vec::new(),
            forms: Vec::new(),
            text: "string(x)".into(),
        }
    }
}

static TYPES: LazyLock<BTreeMap<String, Type>> = LazyLock::new(|| {
    // `yaml::decode` would drop the nulls.
    let types = yaml::parse(include_bytes!("expressions.yaml")).expect("it is YAML");
    BTreeMap::deserialize(&types).expect("the types are valid")
});

/// Sends `count` expressions. Differences are grouped by their outermost form.
pub(super) fn explore(
    servers: &mut Servers,
    findings: &mut Findings,
    rng: &mut StdRng,
    count: usize,
) -> Result<()> {
    for (ty, form) in forms().cycle().take(count) {
        for schema in schemas(rng, ty, form) {
            let request = create_definition("cel.example.com", &[schema]).with_option(DRY_RUN);
            let exchange = servers.send(&request)?;
            findings.record(form, &[], &request, &exchange);
            let refusal = exchange.answers.upstream.body["message"].to_string();
            if refusal.contains("compilation failed") || refusal.contains("instantiation failed") {
                break;
            }
        }
    }
    Ok(())
}

fn forms() -> impl Iterator<Item = (&'static Type, &'static str)> + Clone {
    let of_type = |ty: &'static Type| ty.forms.iter().map(move |form| (ty, form.as_str()));
    TYPES.values().flat_map(of_type)
}

/// The schemas that show the cost and the value of one expression.
fn schemas(rng: &mut StdRng, ty: &Type, form: &str) -> [Value; 2] {
    let mut fields = Fields::default();
    let expression = fields.expand(rng, form, 0);
    let object = |rule: Value| json!({"type": "object", "properties": fields.schemas, "x-kubernetes-validations": [rule]});
    // A comparison shows the estimated size of the result, but hides the cost if that is unbounded.
    let rules = [
        format!("{expression} == {expression}"),
        format!("size([{expression}]) > 0"),
    ];
    let costly = object(json!({"rule": rules.choose(rng)}));
    let message = format!("'{RESULT}' + [{expression}].map(x, {})[0] + '.'", ty.text);
    let mut failing = object(json!({"rule": "false", "messageExpression": message}));
    failing["default"] = fields.values.into();
    [
        json!({"type": "array", "maxItems": COSTLY_ITEMS, "items": costly}),
        failing,
    ]
}

/// A schema whose rule evaluates any expression, and a value for it.
pub(super) fn schema_and_value(rng: &mut StdRng) -> (Value, Value) {
    let (_, form) = *Vec::from_iter(forms())
        .choose(rng)
        .expect("there are forms");
    let mut fields = Fields::default();
    let rule = format!("size([{}]) > 0", fields.expand(rng, form, 0));
    let schema = json!({"type": "object", "properties": fields.schemas, "x-kubernetes-validations": [{"rule": rule}]});
    (schema, fields.values.into())
}

/// The fields of `self` that an expression reads.
#[derive(Default)]
struct Fields {
    schemas: Map,
    values: Map,
}

impl Fields {
    fn expand(&mut self, rng: &mut StdRng, form: &str, depth: usize) -> String {
        static ARGUMENT: LazyLock<Regex> =
            LazyLock::new(|| Regex::new(r"\$([a-z]+)").expect("the pattern is valid"));
        let argument = |name: &Captures<'_>| self.argument(rng, &TYPES[&name[1]], depth);
        format!("({})", ARGUMENT.replace_all(form, argument))
    }

    fn argument(&mut self, rng: &mut StdRng, ty: &Type, depth: usize) -> String {
        let is_nested = depth < DEPTH_MAX && rng.random_bool(0.2);
        if let Some(form) = ty.forms.choose(rng).filter(|_| is_nested) {
            return self.expand(rng, form, depth + 1);
        }
        let value = ty.values.choose(rng).expect("a type has values");
        match (ty.schemas.choose(rng), &ty.literal) {
            (schema, Some(literal)) if schema.is_none() || rng.random_bool(0.3) => {
                literal.replace('%', &value.to_string())
            }
            (schema, _) => {
                let schema = schema.expect("a type without a literal has a schema");
                let name = format!("f{}", self.values.len());
                self.schemas.insert(name.clone(), schema.clone());
                self.values.insert(name.clone(), value.clone());
                format!("self.{name}")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    #[test]
    fn each_form_expands_and_depends_only_on_the_seed() {
        let all = |seed| {
            let rng = &mut StdRng::seed_from_u64(seed);
            Vec::from_iter(forms().map(|(ty, form)| schemas(rng, ty, form)))
        };
        assert_eq!(all(1), all(1));
        assert_ne!(all(1), all(2));
    }
}
