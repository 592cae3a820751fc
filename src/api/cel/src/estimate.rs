//! Estimates the worst-case cost of a CEL expression. The API server refuses rules by this
//! estimate, so it follows cel-go's step by step.

// The cost and the result size of each CEL function.
mod functions;

use std::collections::HashMap;

use crate::cost;
use crate::range::EstimateRange;
use crate::syntax::ast::{
    ACCUMULATOR, Bind, Call, Comprehension, Expr, ExprKind, ListElement, Literal, MapEntry,
    OPTIONAL_TARGET, Select,
};
use crate::types::{Declaration, JsonDecoding, Type};
use crate::typing::check::CheckResult;

/// The declaration of the keys of maps. The shortest key, `""`, has 2 bytes in JSON.
static MAP_KEY_DECLARATION: Declaration = Declaration::with_min_json_bytes(Type::String, 2);

/// The worst-case cost of an expression. `root` declares the size bounds of all its variables; with
/// `None` they are unbounded.
pub(crate) fn cost_max(tree: &Expr, checked: &CheckResult, root: Option<&Declaration>) -> u64 {
    let mut estimate = CostEstimator {
        checked,
        root,
        origins: HashMap::new(),
        scope: Vec::new(),
        sizes: HashMap::new(),
        entry_sizes: HashMap::new(),
    };
    estimate.cost(tree).max
}

/// The declaration that a node's value comes from, which bounds its size.
#[derive(Clone, Copy)]
enum Origin<'a> {
    /// The expression computes the value.
    Computed,
    /// The value comes from an undeclared part of a variable.
    Undeclared,
    Declared(&'a Declaration),
}

/// A step from a value to a part of it.
enum PathStep<'s> {
    Items,
    Keys,
    Indices,
    Field(&'s str),
}

/// The sizes of the keys and the values of a container.
#[derive(Clone, Copy)]
struct EntrySizes {
    is_list: bool,
    key: EstimateRange,
    value: EstimateRange,
}

#[derive(Clone, Copy)]
struct LocalVariable<'a> {
    origin: Origin<'a>,
    size: Option<EstimateRange>,
    entry_sizes: Option<EntrySizes>,
}

struct CostEstimator<'a> {
    checked: &'a CheckResult,
    root: Option<&'a Declaration>,
    origins: HashMap<u32, Origin<'a>>,
    scope: Vec<(&'a str, LocalVariable<'a>)>,
    sizes: HashMap<u32, EstimateRange>,
    entry_sizes: HashMap<u32, EntrySizes>,
}

impl<'a> CostEstimator<'a> {
    fn type_of(&self, expr: &Expr) -> &'a Type {
        &self.checked.types[expr.id as usize]
    }

    fn local(&self, expr: &Expr) -> Option<&LocalVariable<'a>> {
        let ExprKind::Ident(name) = &expr.kind else {
            return None;
        };
        let mut scope = self.scope.iter().rev();
        scope.find(|(n, _)| n == name).map(|(_, local)| local)
    }

    fn origin(&self, expr: &Expr) -> Origin<'a> {
        match self.local(expr) {
            Some(local) => local.origin,
            None => self
                .origins
                .get(&expr.id)
                .copied()
                .unwrap_or(Origin::Computed),
        }
    }

    fn origin_of_part(&self, path: Origin<'a>, part: &PathStep<'_>) -> Origin<'a> {
        let known = match (path, part) {
            (Origin::Undeclared, _) => None,
            // Upstream treats the first step of a path as the variable.
            (Origin::Computed, _) => self.root,
            (Origin::Declared(parent), PathStep::Items) => parent.element(),
            (Origin::Declared(parent), PathStep::Keys) => {
                matches!(parent.value_type, Type::Map(_)).then_some(&MAP_KEY_DECLARATION)
            }
            (Origin::Declared(_), PathStep::Indices) => None,
            (Origin::Declared(parent), PathStep::Field(name)) => match &parent.value_type {
                Type::Object(object) => object.field(name).map(|field| &field.declaration),
                // `map.key` has the bounds of the map's values only if they are the attributes or
                // quantities of a device (DRA).
                _ => parent
                    .element()
                    .filter(|e| e.decoding != JsonDecoding::ByType),
            },
        };
        known.map_or(Origin::Undeclared, Origin::Declared)
    }

    fn size(&mut self, expr: &Expr) -> Option<EstimateRange> {
        if let Some(size) = self.sizes.get(&expr.id) {
            return Some(*size);
        }
        let length = match &expr.kind {
            ExprKind::Literal(Literal::String(text)) => Some(text.chars().count()),
            ExprKind::Literal(Literal::Bytes(bytes)) => Some(bytes.len()),
            ExprKind::Literal(_) => Some(1),
            ExprKind::List(items) => Some(items.len()),
            ExprKind::Map(entries) => Some(entries.len()),
            _ => None,
        };
        if let Some(length) = length {
            return Some(EstimateRange::fixed(length as u64));
        }
        if let Origin::Declared(declaration) = self.origin(expr) {
            let size = EstimateRange {
                min: 0,
                max: declaration.elements_max,
            };
            self.sizes.insert(expr.id, size);
            return Some(size);
        }
        if is_scalar(self.type_of(expr)) {
            return Some(EstimateRange::fixed(1));
        }
        self.local(expr).and_then(|local| local.size)
    }

    fn size_or_unknown(&mut self, expr: &Expr) -> EstimateRange {
        self.size(expr).unwrap_or(EstimateRange::UNKNOWN)
    }

    /// The size of the items of a list.
    fn item_size(&self, list: &Expr) -> EstimateRange {
        match self.origin(list) {
            path @ Origin::Declared(_) => match self.origin_of_part(path, &PathStep::Items) {
                Origin::Declared(item) => EstimateRange {
                    min: 0,
                    max: item.elements_max,
                },
                _ => EstimateRange::UNKNOWN,
            },
            _ => EstimateRange::UNKNOWN,
        }
    }

    fn entry_sizes(&self, expr: &Expr) -> Option<EntrySizes> {
        let known = self.entry_sizes.get(&expr.id).copied();
        known.or_else(|| self.local(expr)?.entry_sizes)
    }

    fn cost(&mut self, expr: &'a Expr) -> EstimateRange {
        match &expr.kind {
            ExprKind::Literal(_) => EstimateRange::fixed(0),
            ExprKind::Message(message) => {
                let fields = message.fields.iter();
                fields.fold(
                    EstimateRange::fixed(cost::MESSAGE_BASE_COST),
                    |sum, field| sum.add(self.cost(&field.value)),
                )
            }
            ExprKind::Ident(name) => {
                let path = match self.local(expr) {
                    Some(local) => local.origin,
                    None => self.root.map_or(Origin::Undeclared, Origin::Declared),
                };
                self.origins.insert(expr.id, path);
                EstimateRange::fixed(u64::from(name != OPTIONAL_TARGET))
            }
            ExprKind::Select(select) => self.select(expr, select),
            ExprKind::Call(call) => self.call(expr, call),
            ExprKind::List(items) => self.list(expr, items),
            ExprKind::Map(entries) => self.map(expr, entries),
            ExprKind::Comprehension(fold) => self.fold(expr, fold),
            ExprKind::Bind(bind) => self.bind(expr, bind),
        }
    }

    fn select(&mut self, expr: &'a Expr, select: &'a Select) -> EstimateRange {
        let mut sum = self.cost(&select.operand);
        if select.is_presence_test {
            return sum;
        }
        if matches!(
            self.type_of(&select.operand),
            Type::Map(_) | Type::Object(_) | Type::Variable(_)
        ) {
            sum = sum.add(EstimateRange::fixed(1));
        }
        let operand = self.origin(&select.operand);
        let path = self.origin_of_part(operand, &PathStep::Field(&select.field));
        self.origins.insert(expr.id, path);
        sum
    }

    fn call(&mut self, expr: &'a Expr, call: &'a Call) -> EstimateRange {
        if call.function == "dyn"
            && let [arg] = &call.args[..]
        {
            let sum = self.cost(arg).add(EstimateRange::fixed(1));
            self.copy_sizes(expr, arg);
            return sum;
        }
        let costs: Vec<EstimateRange> = call.args.iter().map(|arg| self.cost(arg)).collect();
        let overloads = &self.checked.overloads[expr.id as usize];
        if overloads.is_empty() {
            return EstimateRange::fixed(0);
        }
        let target = call.target.as_ref().map(|target| self.cost(target));
        let mut call_cost = EstimateRange {
            min: u64::MAX,
            max: 0,
        };
        let mut result_size: Option<EstimateRange> = None;
        for overload in overloads {
            let (cost, size) = self.overload_cost(expr, call, overload, &costs);
            call_cost = call_cost.union(cost);
            result_size = match (result_size, size) {
                (Some(a), Some(b)) => Some(a.union(b)),
                (a, b) => a.or(b),
            };
            if matches!(*overload, "index_list" | "index_map") {
                let container = &call.args[0];
                result_size = self.entry_sizes(container).map(|c| c.value);
                let path = self.origin_of_part(self.origin(container), &PathStep::Items);
                self.origins.insert(expr.id, path);
            }
            result_size = result_size.or_else(|| self.size(expr));
        }
        if let Some(size) = result_size {
            self.sizes.insert(expr.id, size);
        }
        target.unwrap_or(EstimateRange::fixed(0)).add(call_cost)
    }

    fn copy_sizes(&mut self, to: &Expr, from: &Expr) {
        if let Some(size) = self.size(from) {
            self.sizes.insert(to.id, size);
        }
        if let Some(contents) = self.entry_sizes(from) {
            self.entry_sizes.insert(to.id, contents);
        }
    }

    /// The range of the sizes of some expressions.
    fn sizes_of(&mut self, exprs: impl Iterator<Item = &'a Expr>) -> EstimateRange {
        let mut range: Option<EstimateRange> = None;
        for expr in exprs {
            let size = self.size_or_unknown(expr);
            range = Some(range.map_or(size, |a| a.union(size)));
        }
        range.unwrap_or(EstimateRange::fixed(0))
    }

    fn list(&mut self, expr: &'a Expr, items: &'a [ListElement]) -> EstimateRange {
        let mut sum = EstimateRange::fixed(cost::LIST_BASE_COST);
        for item in items {
            sum = sum.add(self.cost(&item.value));
        }
        let contents = EntrySizes {
            is_list: true,
            key: EstimateRange::fixed(1),
            value: self.sizes_of(items.iter().map(|item| &item.value)),
        };
        self.entry_sizes.insert(expr.id, contents);
        sum
    }

    fn map(&mut self, expr: &'a Expr, entries: &'a [MapEntry]) -> EstimateRange {
        let mut sum = EstimateRange::fixed(cost::MAP_BASE_COST);
        for entry in entries {
            sum = sum.add(self.cost(&entry.key)).add(self.cost(&entry.value));
        }
        let contents = EntrySizes {
            is_list: false,
            key: self.sizes_of(entries.iter().map(|e| &e.key)),
            value: self.sizes_of(entries.iter().map(|e| &e.value)),
        };
        self.entry_sizes.insert(expr.id, contents);
        sum
    }

    fn bind(&mut self, expr: &'a Expr, bind: &'a Bind) -> EstimateRange {
        let value = self.cost(&bind.value);
        let value = value.add(match bind.name.as_str() {
            OPTIONAL_TARGET => value,
            _ => EstimateRange::fixed(cost::LIST_BASE_COST),
        });
        let local = LocalVariable {
            origin: self.origin(&bind.value),
            size: self.size(&bind.value),
            entry_sizes: self.entry_sizes(&bind.value),
        };
        self.scope.push((&bind.name, local));
        let body = self.cost(&bind.body);
        self.scope.pop();
        self.copy_sizes(expr, &bind.body);
        value.add(body)
    }

    fn fold(&mut self, expr: &'a Expr, fold: &'a Comprehension) -> EstimateRange {
        let range = self.cost(&fold.range);
        let init = self.cost(&fold.init);
        let accumulator = LocalVariable {
            origin: self.origin(&fold.init),
            size: self.size(&fold.init),
            entry_sizes: self.entry_sizes(&fold.init),
        };
        let depth = self.scope.len();
        self.scope.push((ACCUMULATOR, accumulator));
        self.push_loop_variables(fold);
        let condition = self.cost(&fold.condition);
        let step = self.cost(&fold.step);
        self.scope.truncate(depth + 1);
        let result = self.cost(&fold.result);
        self.scope.truncate(depth);
        let iterations = self.size_or_unknown(&fold.range);
        match &fold.init.kind {
            ExprKind::Literal(_) => {
                if let Some(size) = self.size(&fold.init) {
                    self.sizes.insert(expr.id, size);
                }
            }
            _ => {
                self.sizes.insert(expr.id, iterations);
                if let Some(contents) = self.entry_sizes(&fold.step) {
                    self.entry_sizes.insert(expr.id, contents);
                }
            }
        }
        let loops = iterations.multiply(condition.add(step));
        range.add(init).add(result).add(loops)
    }

    fn push_loop_variables(&mut self, fold: &'a Comprehension) {
        let contents = self.entry_sizes(&fold.range);
        let is_list = match contents {
            Some(contents) => contents.is_list,
            None => matches!(self.type_of(&fold.range), Type::List(_)),
        };
        let path = self.origin(&fold.range);
        let value = LocalVariable {
            origin: self.origin_of_part(path, &PathStep::Items),
            size: contents.map(|c| c.value),
            entry_sizes: None,
        };
        let key = LocalVariable {
            origin: self.origin_of_part(
                path,
                if is_list {
                    &PathStep::Indices
                } else {
                    &PathStep::Keys
                },
            ),
            size: contents.map(|c| c.key),
            entry_sizes: None,
        };
        let first = if is_list && fold.second_var.is_none() {
            value
        } else {
            key
        };
        self.scope.push((&fold.var, first));
        if let Some(name) = &fold.second_var {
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
