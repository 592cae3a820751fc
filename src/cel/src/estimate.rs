//! Estimates the worst-case cost of a CEL expression. The API server refuses rules by this
//! estimate, so it follows cel-go's step by step.

mod functions;

use std::collections::HashMap;

use crate::ast::{ACCUMULATOR, Bind, Call, Element, Entry, Expr, Fold, Kind, Literal, Select};
use crate::check::Checked;
use crate::cost;
use crate::range::Range;
use crate::types::{Declaration, Decoding, Type};

/// The declaration of the keys of maps.
static KEY: Declaration = Declaration::simple(Type::String, 2);

/// The worst-case cost of an expression. `root` declares the size bounds of all its variables; with
/// `None` they are unbounded.
pub(crate) fn cost_max(tree: &Expr, checked: &Checked, root: Option<&Declaration>) -> u64 {
    let mut estimate = Estimate {
        checked,
        root,
        paths: HashMap::new(),
        scope: Vec::new(),
        sizes: HashMap::new(),
        contents: HashMap::new(),
    };
    estimate.cost(tree).max
}

/// The declaration that a node's value comes from, which bounds its size.
#[derive(Clone, Copy)]
enum Origin<'a> {
    /// The expression computes the value.
    None,
    /// The value comes from an undeclared part of a variable.
    Unknown,
    Declared(&'a Declaration),
}

/// A step from a value to a part of it.
enum Part<'s> {
    Items,
    Keys,
    Indices,
    Field(&'s str),
}

/// The sizes of the keys and the values of a container.
#[derive(Clone, Copy)]
struct EntrySizes {
    is_list: bool,
    key: Range,
    value: Range,
}

#[derive(Clone, Copy)]
struct Local<'a> {
    path: Origin<'a>,
    size: Option<Range>,
    contents: Option<EntrySizes>,
}

struct Estimate<'a> {
    checked: &'a Checked,
    root: Option<&'a Declaration>,
    paths: HashMap<u32, Origin<'a>>,
    scope: Vec<(&'a str, Local<'a>)>,
    sizes: HashMap<u32, Range>,
    contents: HashMap<u32, EntrySizes>,
}

impl<'a> Estimate<'a> {
    fn kind(&self, expr: &Expr) -> &'a Type {
        &self.checked.types[expr.id as usize]
    }

    fn local(&self, expr: &Expr) -> Option<&Local<'a>> {
        let Kind::Ident(name) = &expr.kind else {
            return None;
        };
        let mut scope = self.scope.iter().rev();
        scope.find(|(n, _)| n == name).map(|(_, local)| local)
    }

    fn path(&self, expr: &Expr) -> Origin<'a> {
        match self.local(expr) {
            Some(local) => local.path,
            None => self.paths.get(&expr.id).copied().unwrap_or(Origin::None),
        }
    }

    fn part(&self, path: Origin<'a>, part: &Part<'_>) -> Origin<'a> {
        let known = match (path, part) {
            (Origin::Unknown, _) => None,
            // Upstream treats the first step of a path as the variable.
            (Origin::None, _) => self.root,
            (Origin::Declared(parent), Part::Items) => parent.element(),
            (Origin::Declared(parent), Part::Keys) => {
                matches!(parent.kind, Type::Map(_)).then_some(&KEY)
            }
            (Origin::Declared(_), Part::Indices) => None,
            (Origin::Declared(parent), Part::Field(name)) => match &parent.kind {
                Type::Object(object) => object.field(name).map(|field| &field.declaration),
                // `map.key` has the bounds of the map's values only if they are the attributes or quantities of a device (DRA).
                _ => parent.element().filter(|e| e.decoding != Decoding::ByType),
            },
        };
        known.map_or(Origin::Unknown, Origin::Declared)
    }

    fn size(&mut self, expr: &Expr) -> Option<Range> {
        if let Some(size) = self.sizes.get(&expr.id) {
            return Some(*size);
        }
        let length = match &expr.kind {
            Kind::Literal(Literal::String(text)) => Some(text.chars().count()),
            Kind::Literal(Literal::Bytes(bytes)) => Some(bytes.len()),
            Kind::Literal(_) => Some(1),
            Kind::List(items) => Some(items.len()),
            Kind::Map(entries) => Some(entries.len()),
            _ => None,
        };
        if let Some(length) = length {
            return Some(Range::fixed(length as u64));
        }
        if let Origin::Declared(declaration) = self.path(expr) {
            let size = Range {
                min: 0,
                max: declaration.elements_max,
            };
            self.sizes.insert(expr.id, size);
            return Some(size);
        }
        if is_scalar(self.kind(expr)) {
            return Some(Range::fixed(1));
        }
        self.local(expr).and_then(|local| local.size)
    }

    fn size_or_unknown(&mut self, expr: &Expr) -> Range {
        self.size(expr).unwrap_or(Range::UNKNOWN)
    }

    /// The size of the items of a list.
    fn item_size(&self, list: &Expr) -> Range {
        match self.path(list) {
            path @ Origin::Declared(_) => match self.part(path, &Part::Items) {
                Origin::Declared(item) => Range {
                    min: 0,
                    max: item.elements_max,
                },
                _ => Range::UNKNOWN,
            },
            _ => Range::UNKNOWN,
        }
    }

    fn contents(&self, expr: &Expr) -> Option<EntrySizes> {
        let known = self.contents.get(&expr.id).copied();
        known.or_else(|| self.local(expr)?.contents)
    }

    fn cost(&mut self, expr: &'a Expr) -> Range {
        match &expr.kind {
            Kind::Literal(_) => Range::fixed(0),
            Kind::Message(message) => {
                let fields = message.fields.iter();
                fields.fold(Range::fixed(cost::MESSAGE_BASE), |sum, field| {
                    sum.add(self.cost(&field.value))
                })
            }
            Kind::Ident(_) => {
                let path = match self.local(expr) {
                    Some(local) => local.path,
                    None => self.root.map_or(Origin::Unknown, Origin::Declared),
                };
                self.paths.insert(expr.id, path);
                Range::fixed(1)
            }
            Kind::Select(select) => self.select(expr, select),
            Kind::Call(call) => self.call(expr, call),
            Kind::List(items) => self.list(expr, items),
            Kind::Map(entries) => self.map(expr, entries),
            Kind::Fold(fold) => self.fold(expr, fold),
            Kind::Bind(bind) => self.bind(expr, bind),
        }
    }

    fn select(&mut self, expr: &'a Expr, select: &'a Select) -> Range {
        let mut sum = self.cost(&select.operand);
        if select.test {
            return sum;
        }
        if matches!(
            self.kind(&select.operand),
            Type::Map(_) | Type::Object(_) | Type::Variable(_)
        ) {
            sum = sum.add(Range::fixed(1));
        }
        let operand = self.path(&select.operand);
        let path = self.part(operand, &Part::Field(&select.field));
        self.paths.insert(expr.id, path);
        sum
    }

    fn call(&mut self, expr: &'a Expr, call: &'a Call) -> Range {
        if call.function == "dyn"
            && let [arg] = &call.args[..]
        {
            let sum = self.cost(arg).add(Range::fixed(1));
            self.copy_sizes(expr, arg);
            return sum;
        }
        let costs: Vec<Range> = call.args.iter().map(|arg| self.cost(arg)).collect();
        let overloads = &self.checked.overloads[expr.id as usize];
        if overloads.is_empty() {
            return Range::fixed(0);
        }
        let target = call.target.as_ref().map(|target| self.cost(target));
        let mut call_cost = Range {
            min: u64::MAX,
            max: 0,
        };
        let mut result_size: Option<Range> = None;
        for overload in overloads {
            let (cost, size) = self.function(expr, call, overload, &costs);
            call_cost = call_cost.union(cost);
            result_size = match (result_size, size) {
                (Some(a), Some(b)) => Some(a.union(b)),
                (a, b) => a.or(b),
            };
            if matches!(*overload, "index_list" | "index_map") {
                let container = &call.args[0];
                result_size = self.contents(container).map(|c| c.value);
                let path = self.part(self.path(container), &Part::Items);
                self.paths.insert(expr.id, path);
            }
            result_size = result_size.or_else(|| self.size(expr));
        }
        if let Some(size) = result_size {
            self.sizes.insert(expr.id, size);
        }
        target.unwrap_or(Range::fixed(0)).add(call_cost)
    }

    fn copy_sizes(&mut self, to: &Expr, from: &Expr) {
        if let Some(size) = self.size(from) {
            self.sizes.insert(to.id, size);
        }
        if let Some(contents) = self.contents(from) {
            self.contents.insert(to.id, contents);
        }
    }

    /// The range of the sizes of some expressions.
    fn sizes_of(&mut self, exprs: impl Iterator<Item = &'a Expr>) -> Range {
        let mut range: Option<Range> = None;
        for expr in exprs {
            let size = self.size_or_unknown(expr);
            range = Some(range.map_or(size, |a| a.union(size)));
        }
        range.unwrap_or(Range::fixed(0))
    }

    fn list(&mut self, expr: &'a Expr, items: &'a [Element]) -> Range {
        let mut sum = Range::fixed(cost::LIST_BASE);
        for item in items {
            sum = sum.add(self.cost(&item.value));
        }
        let contents = EntrySizes {
            is_list: true,
            key: Range::fixed(1),
            value: self.sizes_of(items.iter().map(|item| &item.value)),
        };
        self.contents.insert(expr.id, contents);
        sum
    }

    fn map(&mut self, expr: &'a Expr, entries: &'a [Entry]) -> Range {
        let mut sum = Range::fixed(cost::MAP_BASE);
        for entry in entries {
            sum = sum.add(self.cost(&entry.key)).add(self.cost(&entry.value));
        }
        let contents = EntrySizes {
            is_list: false,
            key: self.sizes_of(entries.iter().map(|e| &e.key)),
            value: self.sizes_of(entries.iter().map(|e| &e.value)),
        };
        self.contents.insert(expr.id, contents);
        sum
    }

    fn bind(&mut self, expr: &'a Expr, bind: &'a Bind) -> Range {
        let value = self.cost(&bind.value).add(Range::fixed(cost::LIST_BASE));
        let local = Local {
            path: self.path(&bind.value),
            size: self.size(&bind.value),
            contents: self.contents(&bind.value),
        };
        self.scope.push((&bind.name, local));
        let body = self.cost(&bind.body);
        self.scope.pop();
        self.copy_sizes(expr, &bind.body);
        value.add(body)
    }

    fn fold(&mut self, expr: &'a Expr, fold: &'a Fold) -> Range {
        let range = self.cost(&fold.range);
        let init = self.cost(&fold.init);
        let accumulator = Local {
            path: self.path(&fold.init),
            size: self.size(&fold.init),
            contents: self.contents(&fold.init),
        };
        let depth = self.scope.len();
        self.scope.push((ACCUMULATOR, accumulator));
        self.push_variables(fold);
        let condition = self.cost(&fold.condition);
        let step = self.cost(&fold.step);
        self.scope.truncate(depth + 1);
        let result = self.cost(&fold.result);
        self.scope.truncate(depth);
        let rounds = self.size_or_unknown(&fold.range);
        match &fold.init.kind {
            Kind::Literal(_) => {
                if let Some(size) = self.size(&fold.init) {
                    self.sizes.insert(expr.id, size);
                }
            }
            _ => {
                self.sizes.insert(expr.id, rounds);
                if let Some(contents) = self.contents(&fold.step) {
                    self.contents.insert(expr.id, contents);
                }
            }
        }
        let loops = rounds.multiply(condition.add(step));
        range.add(init).add(result).add(loops)
    }

    fn push_variables(&mut self, fold: &'a Fold) {
        let contents = self.contents(&fold.range);
        let is_list = match contents {
            Some(contents) => contents.is_list,
            None => matches!(self.kind(&fold.range), Type::List(_)),
        };
        let path = self.path(&fold.range);
        let value = Local {
            path: self.part(path, &Part::Items),
            size: contents.map(|c| c.value),
            contents: None,
        };
        let key = Local {
            path: self.part(path, if is_list { &Part::Indices } else { &Part::Keys }),
            size: contents.map(|c| c.key),
            contents: None,
        };
        let first = if is_list && fold.var2.is_none() {
            value
        } else {
            key
        };
        self.scope.push((&fold.var, first));
        if let Some(name) = &fold.var2 {
            self.scope.push((name, value));
        }
    }
}

fn is_scalar(kind: &Type) -> bool {
    match kind {
        Type::Bool | Type::Double | Type::Duration | Type::Int | Type::Timestamp | Type::Uint => {
            true
        }
        Type::Optional(inner) => is_scalar(inner),
        _ => false,
    }
}
