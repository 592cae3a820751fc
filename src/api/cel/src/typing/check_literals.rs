//! Validates the literals of a type-checked CEL expression: regular expressions, durations,
//! timestamps, and the item types of lists and maps.

use std::collections::HashMap;

use kontiki_api::pattern::Matcher;

use crate::error::CelErrorCollector;
use crate::pattern;
use crate::syntax::ast::{Call, Expr, ExprKind, Literal};
use crate::time;
use crate::types::Type;

/// The default limit on the memory of all constant regular expressions of an expression.
const PATTERNS_BYTES_MAX: usize = 64 << 20;

/// Checks the constants of an expression, and returns its compiled constant regular expressions.
/// Patterns beyond `pattern_bytes_max` are errors.
pub(crate) fn check_constants(
    tree: &Expr,
    types: &[Type],
    pattern_bytes_max: Option<usize>,
    errors: &mut CelErrorCollector,
) -> HashMap<String, Matcher> {
    let mut constants = ConstantChecker {
        types,
        errors,
        patterns: HashMap::new(),
        pattern_bytes_left: pattern_bytes_max.unwrap_or(PATTERNS_BYTES_MAX),
    };
    constants.check(tree, false);
    constants.patterns
}

struct ConstantChecker<'a> {
    types: &'a [Type],
    errors: &'a mut CelErrorCollector,
    patterns: HashMap<String, Matcher>,
    pattern_bytes_left: usize,
}

impl ConstantChecker<'_> {
    /// Checks a subtree. `allows_mixed` is whether lists and maps can have items of different
    /// types, as in the arguments of `format`.
    fn check(&mut self, expr: &Expr, allows_mixed: bool) {
        let mut allows_mixed = allows_mixed;
        match &expr.kind {
            ExprKind::Call(call) => {
                allows_mixed |= call.function == "format";
                self.check_literal_argument(call);
            }
            ExprKind::List(items) if !allows_mixed => {
                self.check_same_type(items.iter().map(|item| (&item.value, item.optional)));
            }
            ExprKind::Map(entries) if !allows_mixed => {
                self.check_same_type(entries.iter().map(|entry| (&entry.key, false)));
                self.check_same_type(entries.iter().map(|entry| (&entry.value, entry.optional)));
            }
            _ => {}
        }
        for child in expr.kind.children() {
            self.check(child, allows_mixed);
        }
    }

    fn check_same_type<'e>(&mut self, items: impl Iterator<Item = (&'e Expr, bool)>) {
        let mut first: Option<&Type> = None;
        for (item, optional) in items {
            let found = match &self.types[item.id as usize] {
                Type::Optional(inner) if optional => inner,
                found => found,
            };
            match first {
                None => first = Some(found),
                Some(first) if first == found => {}
                Some(first) => {
                    let message = format!("expected type '{first}' but found '{found}'");
                    self.errors.add(item.position, message);
                    return;
                }
            }
        }
    }

    /// Compiles a pattern, and returns whether it is valid and within the limit.
    fn add_pattern(&mut self, text: &str) -> bool {
        if !self.patterns.contains_key(text) {
            let Some(pattern) = pattern::compile_within_budget(text, &mut self.pattern_bytes_left)
            else {
                return false;
            };
            self.patterns.insert(text.to_owned(), pattern);
        }
        true
    }

    fn check_literal_argument(&mut self, call: &Call) {
        let function = call.function.as_str();
        let index = usize::from(function == "matches" && call.target.is_none());
        let (text, position) = match call.args.get(index).map(|arg| (&arg.kind, arg.position)) {
            Some((ExprKind::Literal(Literal::String(text)), position)) => (text, position),
            Some((ExprKind::Literal(Literal::Int(seconds)), position))
                if function == "timestamp" =>
            {
                if !time::TIMESTAMP_SECONDS_RANGE.contains(seconds) {
                    self.errors.add(position, "invalid timestamp argument");
                }
                return;
            }
            _ => return,
        };
        let is_valid = match function {
            "matches" | "find" | "findAll" => self.add_pattern(text),
            "duration" => time::parse_duration(text).is_some(),
            "timestamp" => time::parse_timestamp(text).is_some(),
            _ => true,
        };
        if !is_valid {
            let message = format!("invalid {function} argument");
            self.errors.add(position, message);
        }
    }
}
