//! Evaluates the syntax tree of a type-checked CEL expression, charging a cost budget. No I/O.
//!
//! *Cost* is in cel-go's units. *Work* counts the steps actually performed, such as reading text,
//! and bounds what cel-go's costs underestimate.

use std::collections::HashMap;

use crate::budget::CostBudget;
use crate::compare::equal;
use crate::cost;
use crate::error::EvaluationError;
use crate::library;
use crate::messages;
use crate::syntax::ast::{
    ACCUMULATOR, Bind, Call, Comprehension, Expr, ExprKind, ListElement, Literal, MapEntry,
    MessageLiteral, Select,
};
use crate::types::Type;
use crate::value::{CelText, EvaluationResult, MapKey, MessageValue, Value};

/// Returns the value of a declared variable.
pub(crate) type VariableResolver<'r, 'a> = &'r dyn Fn(&str) -> Option<EvaluationResult<'a>>;

/// The state of one evaluation.
pub(crate) struct Evaluation<'a, 'r> {
    pub(crate) budget: CostBudget<'a>,
    resolve: VariableResolver<'r, 'a>,
    scope: Vec<(&'a str, EvaluationResult<'a>)>,
    /// The values of constant expressions, by their ids.
    constants: HashMap<u32, Value<'a>>,
}

impl<'a, 'r> Evaluation<'a, 'r> {
    pub(crate) fn new(
        budget: CostBudget<'a>,
        resolve: VariableResolver<'r, 'a>,
    ) -> Evaluation<'a, 'r> {
        Evaluation {
            budget,
            resolve,
            scope: Vec::new(),
            constants: HashMap::new(),
        }
    }

    pub(crate) fn evaluate(&mut self, expr: &'a Expr) -> EvaluationResult<'a> {
        self.budget.charge_work(1)?;
        match &expr.kind {
            ExprKind::Literal(literal) => Ok(literal_value(literal)),
            _ if expr.is_constant => self.evaluate_constant(expr),
            _ => self.evaluate_uncached(expr),
        }
    }

    /// The value of a constant expression, which is calculated once and costs nothing.
    fn evaluate_constant(&mut self, expr: &'a Expr) -> EvaluationResult<'a> {
        if let Some(known) = self.constants.get(&expr.id) {
            return Ok(known.clone());
        }
        let cost = self.budget.cost;
        let value = self.evaluate_uncached(expr)?;
        self.budget.cost = cost;
        self.constants.insert(expr.id, value.clone());
        Ok(value)
    }

    /// Evaluates a node without the cache of constants.
    fn evaluate_uncached(&mut self, expr: &'a Expr) -> EvaluationResult<'a> {
        match &expr.kind {
            ExprKind::Literal(literal) => Ok(literal_value(literal)),
            ExprKind::Ident(name) => self.read_variable(name),
            ExprKind::Select(select) => self.select(select),
            ExprKind::Call(call) => self.call(call),
            ExprKind::List(items) => self.list(items),
            ExprKind::Map(entries) => self.map(entries),
            ExprKind::Message(message) => self.message(message),
            ExprKind::Comprehension(fold) => self.fold(fold),
            ExprKind::Bind(bind) => self.bind(bind),
        }
    }

    fn read_variable(&mut self, name: &'a str) -> EvaluationResult<'a> {
        let is_type = Type::from_name(name).is_some();
        self.budget.charge_cost(u64::from(!is_type))?;
        self.look_up(name)
    }

    fn look_up(&mut self, name: &'a str) -> EvaluationResult<'a> {
        if let Some((_, value)) = self.scope.iter().rev().find(|(n, _)| *n == name) {
            return value.clone();
        }
        let name = name.strip_prefix('.').unwrap_or(name);
        if let Some(value) = (self.resolve)(name) {
            return self.charge_for_decoding(value);
        }
        match Type::from_name(name).or_else(|| messages::message_type(name)) {
            Some(_) => Ok(Value::Type(CelText::Borrowed(name))),
            None => Err(EvaluationError::new(format!(
                "no such attribute(s): {name}"
            ))),
        }
    }

    /// Charges for a bytes value, because it is decoded from base64 on each read.
    fn charge_for_decoding(&mut self, value: EvaluationResult<'a>) -> EvaluationResult<'a> {
        if let Ok(Value::Bytes(bytes)) = &value {
            self.budget.charge_byte_allocation(bytes.len())?;
        }
        value
    }

    fn select(&mut self, select: &'a Select) -> EvaluationResult<'a> {
        let mut operand = self.evaluate(&select.operand)?;
        let key = MapKey::String(CelText::Borrowed(&select.field));
        let mut is_optional = false;
        if let Value::Optional(inner) = &operand {
            let Some(inner) = inner else {
                return Ok(if select.is_presence_test {
                    Value::Bool(false)
                } else {
                    Value::Optional(None)
                });
            };
            is_optional = true;
            operand = (**inner).clone();
        }
        if select.is_presence_test {
            // Null and scalars have no fields.
            return if operand.is_list() {
                Err(EvaluationError::no_overload())
            } else {
                Ok(Value::Bool(operand.get(&key).is_some()))
            };
        }
        self.budget.charge_cost(1)?;
        match operand.get(&key) {
            Some(value) if is_optional => Ok(Value::some(self.charge_for_decoding(value)?)),
            Some(value) => self.charge_for_decoding(value),
            None if is_optional => Ok(Value::Optional(None)),
            None => Err(match operand {
                Value::Map(_) | Value::Json(_) | Value::Message(_) => {
                    EvaluationError::no_such_key(&select.field)
                }
                _ => EvaluationError::no_overload(),
            }),
        }
    }

    fn bind(&mut self, bind: &'a Bind) -> EvaluationResult<'a> {
        let value = self.evaluate(&bind.value)?;
        self.scope.push((&bind.name, Ok(value)));
        let result = self.evaluate(&bind.body);
        self.scope.pop();
        result
    }

    fn list(&mut self, items: &'a [ListElement]) -> EvaluationResult<'a> {
        self.budget.charge_item_allocation(items.len())?;
        let mut list = Vec::with_capacity(items.len());
        for item in items {
            match self.evaluate(&item.value)? {
                Value::Optional(inner) if item.optional => {
                    list.extend(inner.map(|v| (*v).clone()));
                }
                value => list.push(value),
            }
        }
        self.budget.charge_cost(cost::LIST_BASE_COST)?;
        Ok(Value::list(list))
    }

    fn map(&mut self, entries: &'a [MapEntry]) -> EvaluationResult<'a> {
        self.budget.charge_item_allocation(entries.len())?;
        let mut map = std::collections::BTreeMap::new();
        for entry in entries {
            let key = self.evaluate(&entry.key)?;
            self.budget.charge_bytes_read(key.text_len())?;
            let key = (key.as_key()).ok_or_else(|| EvaluationError::new("unsupported key type"))?;
            let value = match self.evaluate(&entry.value)? {
                Value::Optional(None) if entry.optional => continue,
                Value::Optional(Some(inner)) if entry.optional => (*inner).clone(),
                value => value,
            };
            if map.insert(key, value).is_some() {
                return Err(EvaluationError::new("Failed with repeated key"));
            }
        }
        self.budget.charge_cost(cost::MAP_BASE_COST)?;
        Ok(Value::Map(map.into()))
    }

    fn message(&mut self, message: &'a MessageLiteral) -> EvaluationResult<'a> {
        self.budget.charge_item_allocation(message.fields.len())?;
        let mut fields = std::collections::BTreeMap::new();
        for field in &message.fields {
            let value = match self.evaluate(&field.value)? {
                Value::Optional(None) if field.optional => continue,
                Value::Optional(Some(inner)) if field.optional => (*inner).clone(),
                value => value,
            };
            fields.insert(field.name.as_str(), value);
        }
        self.budget.charge_cost(cost::MESSAGE_BASE_COST)?;
        let name = &message.name;
        Ok(Value::Message(MessageValue { name, fields }.into()))
    }

    fn call(&mut self, call: &'a Call) -> EvaluationResult<'a> {
        match (call.function.as_str(), &call.args[..]) {
            ("_&&_", [a, b]) => self.logical(a, b, false),
            ("_||_", [a, b]) => self.logical(a, b, true),
            ("_?_:_", [condition, yes, no]) => {
                let branch = match self.evaluate(condition)? {
                    Value::Bool(true) => yes,
                    Value::Bool(false) => no,
                    _ => return Err(EvaluationError::no_overload()),
                };
                match &branch.kind {
                    // A variable in a branch has no cost of its own.
                    ExprKind::Ident(name) => self.look_up(name),
                    _ => self.evaluate(branch),
                }
            }
            ("@in", [item, list]) if list.is_constant => {
                let args = [self.evaluate(item)?, self.evaluate(list)?];
                library::call(&mut self.budget, "@in", &args)
            }
            ("@not_strictly_false", [arg]) => self.not_strictly_false(arg),
            ("or" | "orValue", [other]) => self.optional_or(call, other),
            ("_+_", [target, item]) if is_accumulator(target) => {
                self.append_to_accumulator(call, item)
            }
            ("cel.@mapInsert", [_, entry @ ..]) => self.insert_into_accumulator(entry),
            ("_?._", [operand, field]) => self.optional_select(operand, field),
            ("_[_]", [container, subscript]) if matches!(subscript.kind, ExprKind::Ident(_)) => {
                let container = self.evaluate(container)?;
                let ExprKind::Ident(name) = &subscript.kind else {
                    return Err(EvaluationError::no_overload());
                };
                // A variable used as an index has no cost of its own.
                let subscript = self.look_up(name)?;
                self.apply("_[_]", &[container, subscript])
            }
            (function, _) => {
                let mut args = Vec::with_capacity(call.args.len() + 1);
                for arg in call.target.iter().chain(&call.args) {
                    args.push(self.evaluate(arg)?);
                }
                Ok(match (self.apply(function, &args)?, &call.sum_type) {
                    (Value::Int(0), Some(Type::Uint)) => Value::Uint(0),
                    (Value::Int(0), Some(Type::Double)) => Value::Double(0.0),
                    (Value::Int(0), Some(Type::Duration)) => Value::Duration(0),
                    (result, _) => result,
                })
            }
        }
    }

    fn apply(&mut self, function: &str, args: &[Value<'a>]) -> EvaluationResult<'a> {
        if let ([a, b], "_==_" | "_!=_") = (args, function) {
            let is_equal = equal(&mut self.budget, a, b)?;
            self.budget.charge_cost(cost::comparison(a, b))?;
            return Ok(Value::Bool(is_equal == (function == "_==_")));
        }
        for arg in args {
            self.budget.charge_bytes_read(arg.text_len())?;
        }
        if let [a, b] = args
            && let Some(result) = library::call_binary_operator(&mut self.budget, function, a, b)
        {
            return result;
        }
        let cost = cost::call_cost(&mut self.budget, function, args)?;
        self.budget.charge_cost(cost)?;
        library::call(&mut self.budget, function, args)
    }

    /// Evaluates `&&` (`short_circuit_value` is false) or `||` (true). If either side has that
    /// value, so has the result, even if the other side fails.
    fn logical(
        &mut self,
        a: &'a Expr,
        b: &'a Expr,
        short_circuit_value: bool,
    ) -> EvaluationResult<'a> {
        let first = self.evaluate(a);
        match &first {
            Ok(Value::Bool(value)) if *value == short_circuit_value => return first,
            Err(EvaluationError::CostLimit) => return first,
            _ => {}
        }
        let second = self.evaluate(b);
        match &second {
            Ok(Value::Bool(value)) if *value == short_circuit_value => return second,
            Err(EvaluationError::CostLimit) => return second,
            _ => {}
        }
        match (first?, second?) {
            (Value::Bool(_), Value::Bool(_)) => Ok(Value::Bool(!short_circuit_value)),
            _ => Err(EvaluationError::no_overload()),
        }
    }

    fn not_strictly_false(&mut self, arg: &'a Expr) -> EvaluationResult<'a> {
        self.budget.charge_cost(1)?;
        match self.evaluate(arg) {
            Err(EvaluationError::CostLimit) => Err(EvaluationError::CostLimit),
            Ok(Value::Bool(false)) => Ok(Value::Bool(false)),
            _ => Ok(Value::Bool(true)),
        }
    }

    fn optional_or(&mut self, call: &'a Call, other: &'a Expr) -> EvaluationResult<'a> {
        let target = (call.target.as_ref()).ok_or_else(EvaluationError::no_overload)?;
        match self.evaluate(target)? {
            Value::Optional(None) => self.evaluate(other),
            Value::Optional(Some(inner)) if call.function == "orValue" => Ok((*inner).clone()),
            some @ Value::Optional(_) => Ok(some),
            _ => Err(EvaluationError::no_overload()),
        }
    }

    fn optional_select(&mut self, operand: &'a Expr, field: &'a Expr) -> EvaluationResult<'a> {
        let operand = self.evaluate(operand)?;
        let ExprKind::Literal(Literal::String(name)) = &field.kind else {
            return Err(EvaluationError::no_overload());
        };
        self.budget.charge_cost(1)?;
        library::optional::select(&operand, &MapKey::String(CelText::Borrowed(name)))
    }

    /// Takes the value of the innermost accumulator, and leaves null in its place.
    fn take_accumulator(&mut self) -> EvaluationResult<'a> {
        let mut scope = self.scope.iter_mut().rev();
        match scope.find(|(name, _)| *name == ACCUMULATOR) {
            Some((_, slot)) => std::mem::replace(slot, Ok(Value::Null)),
            None => Err(EvaluationError::no_overload()),
        }
    }

    /// Evaluates `accumulator + other` without copying the accumulated list.
    fn append_to_accumulator(&mut self, call: &'a Call, other: &'a Expr) -> EvaluationResult<'a> {
        let other = self.evaluate(other)?;
        self.budget.charge_cost(1)?;
        match (self.take_accumulator()?, &other) {
            (Value::List(mut list), Value::List(items)) => {
                self.budget.charge_cost(1)?;
                self.budget.charge_item_allocation(items.len())?;
                std::rc::Rc::make_mut(&mut list).extend(items.iter().cloned());
                Ok(Value::List(list))
            }
            (accumulator, other) => self.apply(&call.function, &[accumulator, other.clone()]),
        }
    }

    /// Inserts an entry, or all entries of a map, into the accumulator.
    fn insert_into_accumulator(&mut self, entry: &'a [Expr]) -> EvaluationResult<'a> {
        let mut args = Vec::with_capacity(2);
        for arg in entry {
            args.push(self.evaluate(arg)?);
        }
        self.budget.charge_cost(2)?;
        let Value::Map(mut map) = self.take_accumulator()? else {
            return Err(EvaluationError::no_overload());
        };
        self.budget.charge_item_allocation(1)?;
        let target = std::rc::Rc::make_mut(&mut map);
        let entries = match &args[..] {
            [key, value] => vec![(key.as_key(), Ok(value.clone()))],
            [entries] => {
                let keys = entries.keys(&mut self.budget)?.into_iter();
                keys.filter_map(|key| Some((Some(key.clone()), entries.get(&key)?)))
                    .collect()
            }
            _ => Vec::new(),
        };
        for (key, value) in entries {
            let key = key.ok_or_else(|| EvaluationError::new("unsupported key type"))?;
            self.budget.charge_bytes_read(key.text_len())?;
            if target.insert(key, value?).is_some() {
                return Err(EvaluationError::new("insert failed: key already exists"));
            }
        }
        Ok(Value::Map(map))
    }

    fn fold(&mut self, fold: &'a Comprehension) -> EvaluationResult<'a> {
        let range = self.evaluate(&fold.range)?;
        let keys = if range.is_list() {
            None
        } else {
            Some(range.keys(&mut self.budget)?)
        };
        let accumulator = self.evaluate(&fold.init)?;
        let depth = self.scope.len();
        self.scope.push((ACCUMULATOR, Ok(accumulator)));
        let is_unconditional = matches!(fold.condition.kind, ExprKind::Literal(_));
        for index in 0..range.size().unwrap_or(0) {
            match self.run_iteration(fold, &range, keys.as_deref(), index, depth) {
                Ok(true) => {}
                Ok(false) => break,
                // Only a loop with a condition (`all`, `exists`) can recover from an error.
                Err(error) if is_unconditional || error == EvaluationError::CostLimit => {
                    self.scope.truncate(depth);
                    return Err(error);
                }
                Err(error) => self.scope[depth].1 = Err(error),
            }
        }
        let result = self.evaluate(&fold.result);
        self.scope.truncate(depth);
        result
    }

    /// Runs one iteration of a loop. Returns false if the loop condition ends the loop instead.
    fn run_iteration(
        &mut self,
        fold: &'a Comprehension,
        range: &Value<'a>,
        keys: Option<&[MapKey<'a>]>,
        index: usize,
        depth: usize,
    ) -> Result<bool, EvaluationError> {
        if let Value::Bool(false) = self.evaluate(&fold.condition)? {
            return Ok(false);
        }
        let missing = || {
            Err(EvaluationError::new(format!(
                "index out of bounds: {index}"
            )))
        };
        let (first, second) = match keys {
            Some(keys) => {
                let key = &keys[index];
                let value =
                    (fold.second_var.is_some()).then(|| range.get(key).unwrap_or_else(missing));
                (Ok(key.to_value()), value)
            }
            None if fold.second_var.is_some() => {
                let item = range.item(index).unwrap_or_else(missing);
                (Ok(Value::Int(index as i64)), Some(item))
            }
            None => (range.item(index).unwrap_or_else(missing), None),
        };
        let first = self.charge_for_decoding(first);
        self.scope.push((&fold.var, first));
        if let (Some(name), Some(value)) = (&fold.second_var, second) {
            let value = self.charge_for_decoding(value);
            self.scope.push((name, value));
        }
        let next = self.evaluate(&fold.step);
        self.scope.truncate(depth + 1);
        self.scope[depth].1 = Ok(next?);
        Ok(true)
    }
}

fn is_accumulator(expr: &Expr) -> bool {
    matches!(&expr.kind, ExprKind::Ident(name) if name == ACCUMULATOR)
}

fn literal_value(literal: &Literal) -> Value<'_> {
    match literal {
        Literal::Null => Value::Null,
        Literal::Bool(b) => Value::Bool(*b),
        Literal::Int(n) => Value::Int(*n),
        Literal::Uint(n) => Value::Uint(*n),
        Literal::Double(f) => Value::Double(*f),
        Literal::String(text) => Value::String(CelText::Borrowed(text)),
        Literal::Bytes(bytes) => Value::Bytes(bytes.as_slice().into()),
    }
}
