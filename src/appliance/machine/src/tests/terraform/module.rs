//! Parses the files of a terraform module for the tests, and checks its declarations and
//! references.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use hcl::expr::TraversalOperator;
use hcl::template::Element;
use hcl::{Block, Body, Expression, Structure, Template};

/// Meta-arguments of `module` blocks.
const META_ARGUMENTS: [&str; 6] = [
    "source",
    "version",
    "count",
    "for_each",
    "providers",
    "depends_on",
];
/// Names that terraform declares itself.
const BUILT_IN: [&str; 5] = ["count", "each", "path", "self", "terraform"];

/// A `module` block.
pub(crate) struct ModuleCall {
    pub(crate) source: PathBuf,
    pub(crate) arguments: BTreeMap<String, Expression>,
}

/// A module.
#[derive(Default)]
pub(crate) struct Module {
    pub(crate) path: PathBuf,
    /// The variables with their defaults.
    pub(crate) variables: BTreeMap<String, Option<Expression>>,
    pub(crate) locals: BTreeMap<String, Expression>,
    pub(crate) calls: BTreeMap<String, ModuleCall>,
    pub(crate) outputs: BTreeMap<String, Expression>,
    /// Resources and data sources, as in `aws_lb.api` and `data.aws_ami.image`.
    resources: BTreeSet<String>,
    /// Each reference as its path: `["aws_lb", "api", "dns_name"]`.
    pub(crate) references: BTreeSet<Vec<String>>,
}

impl Module {
    pub(crate) fn read(path: &Path) -> Module {
        let mut module = Module {
            path: path.to_owned(),
            ..Module::default()
        };
        for file in std::fs::read_dir(path).expect("a module") {
            let file = file.expect("a file").path();
            if file.extension().is_some_and(|e| e == "tf") {
                let text = std::fs::read_to_string(&file).expect("read");
                let body = hcl::parse(&text).unwrap_or_else(|e| panic!("{}: {e}", file.display()));
                for block in body.blocks() {
                    module.add(block);
                }
            }
        }
        module
    }

    fn add(&mut self, block: &Block) {
        let labels: Vec<&str> = block
            .labels
            .iter()
            .map(hcl::structure::BlockLabel::as_str)
            .collect();
        let attribute = |name: &str| {
            let mut all = block.body.attributes();
            all.find(|a| a.key() == name).map(|a| a.expr().clone())
        };
        match (block.identifier(), labels.as_slice()) {
            ("terraform", []) => return,
            ("variable", [name]) => {
                self.variables.insert((*name).into(), attribute("default"));
                // The type has the syntax of an expression.
                let mut collector = ReferenceCollector::default();
                collector.visit_body(&block.body, &["type"]);
                self.references
                    .extend(collector.references.into_iter().filter(|r| r[1] != *name));
                return;
            }
            ("locals", []) => {
                let all = block.body.attributes();
                self.locals
                    .extend(all.map(|a| (a.key().to_owned(), a.expr().clone())));
            }
            ("output", [name]) => {
                self.outputs
                    .insert((*name).into(), attribute("value").expect("a value"));
            }
            ("module", [name]) => {
                let source = match attribute("source") {
                    Some(Expression::String(s)) => {
                        self.path.join(s).canonicalize().expect("a source")
                    }
                    other => panic!("module {name} comes from {other:?}"),
                };
                let arguments = block.body.attributes();
                let arguments = arguments.filter(|a| !META_ARGUMENTS.contains(&a.key()));
                let call = ModuleCall {
                    source,
                    arguments: arguments
                        .map(|a| (a.key().to_owned(), a.expr().clone()))
                        .collect(),
                };
                self.calls.insert((*name).into(), call);
            }
            ("resource", [kind, name]) => {
                self.resources.insert(format!("{kind}.{name}"));
            }
            ("data", [kind, name]) => {
                self.resources.insert(format!("data.{kind}.{name}"));
            }
            ("provider", [_]) => {}
            ("moved", []) => {
                // What a resource was called is no longer declared.
                let mut collector = ReferenceCollector::default();
                collector.visit_body(&block.body, &["from"]);
                self.references.extend(collector.references);
                return;
            }
            (other, labels) => panic!("{}: {other} {labels:?}", self.path.display()),
        }
        let mut collector = ReferenceCollector::default();
        collector.visit_body(&block.body, &[]);
        self.references.extend(collector.references);
    }

    /// Unresolved references, unused declarations, and missing or unknown arguments of module
    /// calls.
    pub(crate) fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        let mut report = |text: String| problems.push(format!("{}: {text}", self.path.display()));
        for r in &self.references {
            let name = r.get(1).map_or("", String::as_str);
            let is_declared = match r[0].as_str() {
                "var" => self.variables.contains_key(name),
                "local" => self.locals.contains_key(name),
                "module" => self.calls.get(name).is_some_and(|call| {
                    let output = r.get(2).expect("an output");
                    Module::read(&call.source).outputs.contains_key(output)
                }),
                "data" => self.resources.contains(&r[..3.min(r.len())].join(".")),
                kind => self.resources.contains(&format!("{kind}.{name}")),
            };
            if !is_declared {
                report(format!("{} is not declared", r.join(".")));
            }
        }
        let is_used = |kind: &str, name: &String| {
            let mut all = self.references.iter();
            all.any(|r| r[0] == kind && r.get(1) == Some(name))
        };
        for name in self.variables.keys().filter(|n| !is_used("var", n)) {
            report(format!("var.{name} is not used"));
        }
        for name in self.locals.keys().filter(|n| !is_used("local", n)) {
            report(format!("local.{name} is not used"));
        }
        for (name, call) in &self.calls {
            let variables = Module::read(&call.source).variables;
            for argument in call
                .arguments
                .keys()
                .filter(|a| !variables.contains_key(*a))
            {
                report(format!("module.{name} has no variable {argument}"));
            }
            for (argument, default) in &variables {
                if default.is_none() && !call.arguments.contains_key(argument) {
                    report(format!("module.{name} needs the variable {argument}"));
                }
            }
        }
        problems
    }
}

/// Collects the references of expressions.
#[derive(Default)]
struct ReferenceCollector {
    references: BTreeSet<Vec<String>>,
    /// Local names of `for` expressions and `dynamic` blocks.
    scope: Vec<String>,
}

impl ReferenceCollector {
    fn visit_body(&mut self, body: &Body, excluded: &[&str]) {
        for structure in body {
            match structure {
                Structure::Attribute(a) if excluded.contains(&a.key()) => {}
                Structure::Attribute(a) => self.visit_expression(a.expr()),
                // `ignore_changes` lists arguments of the resource itself.
                Structure::Block(b) if b.identifier() == "lifecycle" => {
                    self.visit_body(&b.body, &["ignore_changes"]);
                }
                Structure::Block(b) => {
                    let declared = self.scope.len();
                    if b.identifier() == "dynamic" {
                        self.scope
                            .extend(b.labels.iter().map(|l| l.as_str().to_owned()));
                    }
                    self.visit_body(&b.body, &[]);
                    self.scope.truncate(declared);
                }
            }
        }
    }

    fn add_reference(&mut self, path: Vec<String>) {
        if !BUILT_IN.contains(&path[0].as_str()) && !self.scope.contains(&path[0]) {
            self.references.insert(path);
        }
    }

    fn visit_expression(&mut self, e: &Expression) {
        match e {
            Expression::Null
            | Expression::Bool(_)
            | Expression::Number(_)
            | Expression::String(_) => {}
            Expression::Array(items) => items.iter().for_each(|i| self.visit_expression(i)),
            Expression::Object(fields) => {
                for (key, value) in fields {
                    if let hcl::ObjectKey::Expression(key) = key {
                        // A bare key is a literal name.
                        if !matches!(key, Expression::Variable(_)) {
                            self.visit_expression(key);
                        }
                    }
                    self.visit_expression(value);
                }
            }
            Expression::TemplateExpr(t) => {
                self.visit_template(&Template::from_expr(t).expect("a template"));
            }
            Expression::Variable(v) => self.add_reference(vec![v.as_str().to_owned()]),
            Expression::Traversal(t) => {
                let mut path = Vec::new();
                match &t.expr {
                    Expression::Variable(v) => path.push(v.as_str().to_owned()),
                    other => self.visit_expression(other),
                }
                for operator in &t.operators {
                    match operator {
                        TraversalOperator::GetAttr(name) if !path.is_empty() => {
                            path.push(name.as_str().to_owned());
                        }
                        TraversalOperator::Index(i) => self.visit_expression(i),
                        _ => {}
                    }
                }
                if !path.is_empty() {
                    self.add_reference(path);
                }
            }
            Expression::FuncCall(f) => f.args.iter().for_each(|a| self.visit_expression(a)),
            Expression::Parenthesis(inner) => self.visit_expression(inner),
            Expression::Conditional(c) => {
                for e in [&c.cond_expr, &c.true_expr, &c.false_expr] {
                    self.visit_expression(e);
                }
            }
            Expression::Operation(o) => match &**o {
                hcl::expr::Operation::Unary(u) => self.visit_expression(&u.expr),
                hcl::expr::Operation::Binary(b) => {
                    for e in [&b.lhs_expr, &b.rhs_expr] {
                        self.visit_expression(e);
                    }
                }
            },
            Expression::ForExpr(f) => {
                self.visit_expression(&f.collection_expr);
                let declared = self.scope.len();
                let names = [Some(&f.value_var), f.key_var.as_ref()];
                self.scope
                    .extend(names.into_iter().flatten().map(|n| n.as_str().to_owned()));
                self.visit_expression(&f.value_expr);
                for e in [&f.key_expr, &f.cond_expr].into_iter().flatten() {
                    self.visit_expression(e);
                }
                self.scope.truncate(declared);
            }
            other => panic!("unsupported expression {other:?}"),
        }
    }

    fn visit_template(&mut self, t: &Template) {
        for element in t.elements() {
            match element {
                Element::Literal(_) => {}
                Element::Interpolation(i) => self.visit_expression(&i.expr),
                Element::Directive(_) => {
                    panic!("template directives are not supported; use an expression")
                }
            }
        }
    }
}
