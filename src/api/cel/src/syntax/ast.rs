//! The syntax tree of a CEL expression. Macros are already expanded, so the type checker, the cost
//! estimator and the evaluator handle only one kind of loop.

use crate::types::Type;

/// An expression. `id` numbers the nodes of a program; `position` is the offset in the source, in
/// characters; `height` is the height of the subtree. Constant expressions are evaluated at no
/// cost.
#[derive(Clone, Debug)]
pub(crate) struct Expr {
    pub(crate) id: u32,
    pub(crate) position: u32,
    pub(crate) height: u16,
    pub(crate) is_constant: bool,
    pub(crate) kind: ExprKind,
}

#[derive(Clone, Debug)]
pub(crate) enum ExprKind {
    Literal(Literal),
    Ident(String),
    Select(Box<Select>),
    Call(Box<Call>),
    List(Vec<ListElement>),
    Map(Vec<MapEntry>),
    /// `Name{field: value}`.
    Message(Box<MessageLiteral>),
    Comprehension(Box<Comprehension>),
    Bind(Box<Bind>),
}

impl ExprKind {
    /// The direct subexpressions.
    pub(crate) fn children(&self) -> Vec<&Expr> {
        match self {
            ExprKind::Literal(_) | ExprKind::Ident(_) => Vec::new(),
            ExprKind::Message(m) => m.fields.iter().map(|f| &f.value).collect(),
            ExprKind::Select(s) => vec![&s.operand],
            ExprKind::Call(c) => c.target.iter().chain(&c.args).collect(),
            ExprKind::List(items) => items.iter().map(|item| &item.value).collect(),
            ExprKind::Map(entries) => entries.iter().flat_map(|e| [&e.key, &e.value]).collect(),
            ExprKind::Comprehension(f) => vec![&f.range, &f.init, &f.condition, &f.step, &f.result],
            ExprKind::Bind(b) => vec![&b.value, &b.body],
        }
    }

    /// Whether the value of this node contains the values of its children.
    pub(crate) fn builds_container(&self) -> bool {
        match self {
            ExprKind::List(_) | ExprKind::Map(_) | ExprKind::Message(_) => true,
            // The parser sees `optional.of(x)` as a call of `of` on `optional`; only macros use the
            // qualified name.
            ExprKind::Call(c) => matches!(
                &*c.function,
                "of" | "ofNonZeroValue" | "optional.of" | "cel.@mapInsert"
            ),
            _ => false,
        }
    }

    /// Whether this is a literal, a list or map of constants, or a type conversion of a constant.
    pub(crate) fn is_constant(&self) -> bool {
        const CONVERSIONS: [&str; 9] = [
            "bool",
            "bytes",
            "double",
            "duration",
            "dyn",
            "int",
            "string",
            "timestamp",
            "uint",
        ];
        let is_constant = match self {
            ExprKind::Literal(_) | ExprKind::Map(_) => true,
            ExprKind::List(items) => items.iter().all(|item| !item.optional),
            ExprKind::Call(c) => c.target.is_none() && CONVERSIONS.contains(&c.function.as_str()),
            _ => false,
        };
        is_constant && self.children().iter().all(|child| child.is_constant)
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Literal {
    Null,
    Bool(bool),
    Int(i64),
    Uint(u64),
    Double(f64),
    String(String),
    Bytes(Vec<u8>),
}

impl Literal {
    pub(crate) fn value_type(&self) -> Type {
        match self {
            Literal::Null => Type::Null,
            Literal::Bool(_) => Type::Bool,
            Literal::Int(_) => Type::Int,
            Literal::Uint(_) => Type::Uint,
            Literal::Double(_) => Type::Double,
            Literal::String(_) => Type::String,
            Literal::Bytes(_) => Type::Bytes,
        }
    }
}

/// `operand.field`, or `has(operand.field)` if it only tests for presence.
#[derive(Clone, Debug)]
pub(crate) struct Select {
    pub(crate) operand: Expr,
    pub(crate) field: String,
    pub(crate) is_presence_test: bool,
}

/// A call of a function or an operator (`_+_`).
#[derive(Clone, Debug)]
pub(crate) struct Call {
    pub(crate) function: String,
    pub(crate) target: Option<Expr>,
    pub(crate) args: Vec<Expr>,
    /// For `sum`, the type of the items, which the type checker sets and an empty list lacks.
    pub(crate) sum_type: Option<Type>,
}

/// An item of a list literal; `?item` is optional.
#[derive(Clone, Debug)]
pub(crate) struct ListElement {
    pub(crate) value: Expr,
    pub(crate) optional: bool,
}

/// An entry of a map literal; `?key: value` is optional.
#[derive(Clone, Debug)]
pub(crate) struct MapEntry {
    pub(crate) key: Expr,
    pub(crate) value: Expr,
    pub(crate) optional: bool,
}

/// An object of a message type.
#[derive(Clone, Debug)]
pub(crate) struct MessageLiteral {
    pub(crate) name: String,
    pub(crate) fields: Vec<MessageField>,
}

/// A field of a [`MessageLiteral`]; `?name: value` is optional. `position` is the offset of its
/// colon, as in cel-go.
#[derive(Clone, Debug)]
pub(crate) struct MessageField {
    pub(crate) name: String,
    pub(crate) position: u32,
    pub(crate) value: Expr,
    pub(crate) optional: bool,
}

/// The name of the accumulator of a [`Comprehension`]. It is not a valid identifier, so source text
/// cannot refer to it.
pub(crate) const ACCUMULATOR: &str = "@result";

/// Names the target of `optMap` and `optFlatMap` in a [`Bind`]. cel-go repeats the target instead,
/// which doubles the tree with each call in a chain.
pub(crate) const OPTIONAL_TARGET: &str = "@target";

/// A loop (cel-go's comprehension): `step` gives the next value of the accumulator for each item of
/// `range`, while `condition` is not false.
#[derive(Clone, Debug)]
pub(crate) struct Comprehension {
    pub(crate) range: Expr,
    pub(crate) var: String,
    /// With two variables, `var` is the index or key, and this is the value.
    pub(crate) second_var: Option<String>,
    pub(crate) init: Expr,
    pub(crate) condition: Expr,
    pub(crate) step: Expr,
    pub(crate) result: Expr,
}

/// `body`, evaluated with `name` bound to `value` (`cel.bind`).
#[derive(Clone, Debug)]
pub(crate) struct Bind {
    pub(crate) name: String,
    pub(crate) value: Expr,
    pub(crate) body: Expr,
}
