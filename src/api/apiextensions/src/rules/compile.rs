//! Compiles the CEL validation rules of a CRD's schema, and enforces the limits on their estimated
//! cost. No I/O.

use kontiki_api::field::{Error, ErrorKind, FieldPath, Path};
use kontiki_api::object::{is_true, list, text};
use kontiki_cel::{Declaration, Environment, Program, ProgramError, Type};
use kontiki_json::Value;
use kontiki_schema::DEPTH_MAX;

use super::{CompiledCelRule, SchemaRules};
use crate::errors::DefinitionErrors;

/// The limit on the estimated cost of one rule, summed over all values of an object that it applies
/// to.
const RULE_COST_MAX: u64 = 10_000_000;

/// The limit on the estimated cost of all rules of a schema.
const SCHEMA_COST_MAX: u64 = 100_000_000;

/// How many of the most expensive rules are named when the costs of a schema are too high.
const EXPENSIVE_RULES_MAX: usize = 4;

/// The position of a subschema, and the bounds that its ancestors put on its values.
#[derive(Clone, Copy)]
struct SchemaContext<'a> {
    /// The field path of the subschema, as a linked list; `path()` turns it into a [`Path`].
    value_path: &'a FieldPath<'a>,
    /// The CEL type of the values, if this schema or one above it has rules.
    declaration: Option<&'a Declaration>,
    /// Whether the values are Kubernetes objects: the root, or an embedded resource.
    is_resource: bool,
    /// How many such values an object can have; `None` if nothing limits them.
    cardinality: Option<u64>,
    /// The outermost list or map whose values cannot be matched with old values, so that `oldSelf`
    /// is not allowed.
    uncorrelatable_ancestor: Option<&'a FieldPath<'a>>,
    depth: usize,
}

impl<'a> SchemaContext<'a> {
    /// The context of a direct subschema.
    fn child<'b>(
        &self,
        value_path: &'b FieldPath<'b>,
        declaration: Option<&'b Declaration>,
        schema: &Value,
    ) -> SchemaContext<'b>
    where
        'a: 'b,
    {
        SchemaContext {
            value_path,
            declaration,
            is_resource: is_true(schema, &["x-kubernetes-embedded-resource"]),
            depth: self.depth + 1,
            ..*self
        }
    }
}

#[derive(Default)]
struct RuleCompiler {
    errors: DefinitionErrors,
    cost: u64,
    /// The cost and the path of the most expensive rules, the highest cost first.
    most_expensive_rules: Vec<(u64, String)>,
}

pub(super) fn compile(schema: &Value, at: &Path) -> (Option<SchemaRules>, Vec<Error>) {
    let mut compiler = RuleCompiler::default();
    let root = SchemaContext {
        value_path: &FieldPath::new(at.as_str()),
        declaration: None,
        is_resource: true,
        cardinality: Some(1),
        uncorrelatable_ancestor: None,
        depth: 0,
    };
    let node = compiler.compile(schema, root);
    if compiler.cost > SCHEMA_COST_MAX {
        for (_, path) in &compiler.most_expensive_rules {
            let message = "contributed to estimated rule cost total exceeding cost limit for entire OpenAPIv3 schema";
            compiler.errors.forbidden(&FieldPath::new(path), message);
        }
        let name = "x-kubernetes-validations estimated rule cost total for entire OpenAPIv3 schema";
        let message = cost_message(name, compiler.cost, SCHEMA_COST_MAX);
        compiler.errors.forbidden(root.value_path, message);
    }
    (node, compiler.errors.into_list())
}

fn cost_message(name: &str, cost: u64, cost_max: u64) -> String {
    let factor = cost as f64 / cost_max as f64;
    let factor = if factor > 100.0 {
        "more than 100x".to_owned()
    } else if factor < 1.5 {
        format!("{factor:.6}x")
    } else {
        format!("{factor:.1}x")
    };
    format!(
        "{name} exceeds budget by factor of {factor} (try simplifying the rule, or adding maxItems, maxProperties, and maxLength where arrays, maps, and strings are declared)"
    )
}

impl RuleCompiler {
    /// Compiles the rules of a schema; `None` if neither it nor a subschema has any.
    fn compile(&mut self, schema: &Value, context: SchemaContext<'_>) -> Option<SchemaRules> {
        if context.depth > DEPTH_MAX {
            return None;
        }
        let rules = list(schema, &["x-kubernetes-validations"]);
        let new_declaration = if context.declaration.is_none() && !rules.is_empty() {
            if context.is_resource {
                Declaration::from_resource_schema(schema)
            } else {
                Declaration::from_schema(schema)
            }
        } else {
            None
        };
        let context = SchemaContext {
            declaration: context.declaration.or(new_declaration.as_ref()),
            ..context
        };
        let mut node = self.compile_subschemas(schema, context);
        node.json_type = text(schema, &["type"]).to_owned();
        if let Some(declaration) = context.declaration.filter(|_| !rules.is_empty()) {
            self.compile_rules(&mut node, schema, rules, declaration, context);
            node.self_declaration = Some(declaration.clone());
        } else if !rules.is_empty() {
            let at = context.value_path.child("x-kubernetes-validations");
            let why = "rules need a schema with a type, also for its items and values";
            self.errors
                .add(&at, |p| Error::new(ErrorKind::Internal, p, None, why));
        }
        let has_rules = !node.rules.is_empty()
            || !node.properties.is_empty()
            || node.map_values.is_some()
            || node.items.is_some();
        has_rules.then_some(node)
    }

    fn compile_subschemas(&mut self, schema: &Value, context: SchemaContext<'_>) -> SchemaRules {
        let values = schema.get("additionalProperties").filter(|v| v.is_object());
        let is_list = text(schema, &["type"]) == "array";
        let factor = match (values, is_list) {
            (Some(_), _) => limit(schema, "maxProperties"),
            (None, true) => limit(schema, "maxItems"),
            (None, false) => Some(1),
        };
        let cardinality = (context.cardinality.zip(factor)).map(|(a, b)| a.saturating_mul(b));
        let context = SchemaContext {
            cardinality,
            ..context
        };
        let element = context.declaration.and_then(Declaration::element);
        let mut node = SchemaRules::default();
        if let Some(values) = values {
            let value_path = context.value_path.child("additionalProperties");
            let compiled = self.compile(values, context.child(&value_path, element, values));
            node.map_values = compiled.map(Box::new);
        }
        let properties = context.value_path.child("properties");
        for (name, property) in schema
            .get("properties")
            .and_then(Value::as_object)
            .into_iter()
            .flatten()
        {
            let declaration = context.declaration.and_then(|d| d.field(name));
            let value_path = properties.key(name);
            if let Some(compiled) =
                self.compile(property, context.child(&value_path, declaration, property))
            {
                node.properties.insert(name.clone(), compiled);
            }
        }
        if let Some(items) = schema.get("items").filter(|v| v.is_object()) {
            let value_path = context.value_path.child("items");
            let mut item_context = context.child(&value_path, element, items);
            if text(schema, &["x-kubernetes-list-type"]) != "map" {
                item_context.uncorrelatable_ancestor =
                    context.uncorrelatable_ancestor.or(Some(context.value_path));
            }
            node.items = self.compile(items, item_context).map(Box::new);
        }
        node
    }

    fn compile_rules(
        &mut self,
        node: &mut SchemaRules,
        schema: &Value,
        rules: &[Value],
        declaration: &Declaration,
        context: SchemaContext<'_>,
    ) {
        let environment_with = |old: Declaration| {
            (Environment::new().with_variable("self", declaration.clone()))
                .with_variable("oldSelf", old)
        };
        let environment = environment_with(declaration.clone());
        let optional = environment_with(declaration.optional());
        let cardinality = context
            .cardinality
            .unwrap_or(declaration.values_per_request_max());
        let rules_path = context.value_path.child("x-kubernetes-validations");
        for (index, rule) in rules.iter().enumerate() {
            let optional_old_self = rule.get("optionalOldSelf").and_then(Value::as_bool);
            let environment = if optional_old_self == Some(true) {
                &optional
            } else {
                &environment
            };
            let source = text(rule, &["rule"]);
            if source.trim().is_empty() {
                continue;
            }
            let value_path = rules_path.index(index);
            let at = value_path.child("rule");
            let program = match Program::compile_as(environment, source, &[Type::Bool]) {
                Ok(program) => program,
                Err(error) => {
                    let why = match error {
                        ProgramError::ResultType(..) => {
                            "cel expression must evaluate to a bool".to_owned()
                        }
                        _ => error.to_string(),
                    };
                    self.errors.add(&at, |p| invalid_rule_error(p, rule, why));
                    continue;
                }
            };
            let cost = program.estimated_cost_max().saturating_mul(cardinality);
            self.observe_cost("estimated rule cost", cost, &at);
            let message_expression = self.compile_message(environment, rule, &value_path);
            if !program.reads_variable("oldSelf") {
                if let Some(value) = optional_old_self {
                    let at = value_path.child("optionalOldSelf");
                    let message = "may not be set if oldSelf is not used in rule";
                    self.errors.invalid(&at, value, message);
                }
            } else if let Some(uncorrelated) = context.uncorrelatable_ancestor {
                let within = uncorrelated.path();
                let message = format!(
                    "oldSelf cannot be used on the uncorrelatable portion of the schema within {within}"
                );
                self.errors.invalid(&at, source, message);
            }
            node.rules.push(CompiledCelRule {
                program,
                text: source.trim().to_owned(),
                message: text(rule, &["message"]).trim().to_owned(),
                message_expression,
                reason: text(rule, &["reason"]).to_owned(),
                field_path: relative_field(schema, text(rule, &["fieldPath"])),
                optional_old_self: optional_old_self == Some(true),
            });
        }
    }

    fn compile_message(
        &mut self,
        environment: &Environment,
        rule: &Value,
        value_path: &FieldPath<'_>,
    ) -> Option<Program> {
        let source = text(rule, &["messageExpression"]);
        if source.is_empty() {
            return None;
        }
        let at = value_path.child("messageExpression");
        match Program::compile_as(environment, source, &[Type::String]) {
            Ok(program) => {
                let cost = program.estimated_cost_max();
                self.observe_cost("estimated messageExpression cost", cost, &at);
                Some(program)
            }
            Err(error) => {
                let why = match error {
                    ProgramError::ResultType(..) => {
                        "messageExpression must evaluate to a string".to_owned()
                    }
                    _ => format!("messageExpression {error}"),
                };
                self.errors.add(&at, |p| invalid_rule_error(p, rule, why));
                None
            }
        }
    }

    fn observe_cost(&mut self, name: &str, cost: u64, at: &FieldPath<'_>) {
        if cost > RULE_COST_MAX {
            let message = cost_message(name, cost, RULE_COST_MAX);
            self.errors.forbidden(at, message);
        }
        self.cost = self.cost.saturating_add(cost);
        if cost >= SCHEMA_COST_MAX / 100 {
            let index = self
                .most_expensive_rules
                .partition_point(|(c, _)| *c >= cost);
            self.most_expensive_rules.insert(index, (cost, at.text()));
            self.most_expensive_rules.truncate(EXPENSIVE_RULES_MAX);
        }
    }
}

fn limit(schema: &Value, key: &str) -> Option<u64> {
    let limit = schema.get(key)?.as_i64()?;
    Some(u64::try_from(limit).unwrap_or(0))
}

/// An error that shows the whole rule, as upstream prints it.
fn invalid_rule_error(at: &Path, rule: &Value, detail: String) -> Error {
    let string = |key: &str| quoted(text(rule, &[key]));
    let reason = match text(rule, &["reason"]) {
        "" => "null".to_owned(),
        reason => quoted(reason),
    };
    let optional = rule.get("optionalOldSelf").unwrap_or(&Value::Null);
    let rule_json = format!(
        "{{\"Rule\":{},\"Message\":{},\"MessageExpression\":{},\"Reason\":{reason},\"FieldPath\":{},\"OptionalOldSelf\":{optional}}}",
        string("rule"),
        string("message"),
        string("messageExpression"),
        string("fieldPath"),
    );
    Error {
        value: Some(rule_json),
        ..Error::new(ErrorKind::Invalid, at, None, detail)
    }
}

/// Quotes a string as Go's JSON encoder does.
fn quoted(text: &str) -> String {
    let json = Value::from(text).to_string();
    json.replace('<', "\\u003c")
        .replace('>', "\\u003e")
        .replace('&', "\\u0026")
}

/// A `fieldPath` as errors name it: `.a['b.c']` is `a.b.c`, and the key of a map is in brackets.
pub(super) fn relative_field(schema: &Value, path: &str) -> String {
    let mut relative = Path::root();
    let (mut schema, mut rest) = (schema, path.trim());
    while let Some(c) = rest.chars().next() {
        let name;
        if c == '[' {
            let end = rest.find("']").unwrap_or(rest.len());
            name = rest.get(2..end).unwrap_or("").replace("\\'", "'");
            rest = rest.get(end + 2..).unwrap_or("");
        } else {
            let end = rest[c.len_utf8()..].find(['.', '[']);
            let end = end.map_or(rest.len(), |end| end + c.len_utf8());
            name = rest[c.len_utf8()..end].to_owned();
            rest = &rest[end..];
        }
        let next = match schema.get("properties") {
            Some(properties) => {
                relative = relative.child(&name);
                properties.get(&name)
            }
            None => {
                relative = relative.key(&name);
                schema.get("additionalProperties")
            }
        };
        schema = next.unwrap_or(&Value::Null);
    }
    relative.as_str().to_owned()
}
