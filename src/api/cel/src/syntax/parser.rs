//! The CEL parser: turns source text into a syntax tree of bounded size and height.

use crate::error::{CelErrorCollector, CompileError};
use crate::escape::{is_keyword, is_reserved};
use crate::syntax::ast::{
    Call, Expr, ExprKind, ListElement, Literal, MapEntry, MessageField, MessageLiteral, Select,
};
use crate::syntax::lexer::{CelToken, Spanned, tokenize};

/// The longest expression, in characters.
const SOURCE_CHARS_MAX: usize = 100_000;

/// The greatest height of a syntax tree, and the deepest nesting of brackets. It bounds the stack
/// of everything that walks the tree.
pub(crate) const DEPTH_MAX: u16 = 120;

/// The maximum number of nodes that put a computed value into a container. Each can nest a value
/// one level deeper, and dropping a value takes stack for every level.
const CONTAINERS_MAX: u32 = 4096;
/// The tokens that can start an expression, as cel-go lists them in syntax errors.
const EXPRESSION_START: &str = "{'[', '{', '(', '.', '-', '!', 'true', 'false', 'null', NUM_FLOAT, NUM_INT, NUM_UINT, STRING, BYTES, IDENTIFIER}";

/// The parser has stopped; the reason is in its collected errors.
pub(crate) struct ParseAborted;

pub(crate) type ParseResult<T> = Result<T, ParseAborted>;

/// Parses an expression. Returns the tree and its number of nodes. `allows_bind_macro` enables
/// `cel.bind(name, value, expression)`.
pub(crate) fn parse(source: &str, allows_bind_macro: bool) -> Result<(Expr, u32), CompileError> {
    let mut errors = CelErrorCollector::default();
    let length = source.chars().count();
    if length > SOURCE_CHARS_MAX {
        let limit = format!("size: {length}, limit {SOURCE_CHARS_MAX}");
        errors.add(
            0,
            format!("expression code point size exceeds limit: {limit}"),
        );
        return Err(errors.into_result("", ()).expect_err("an error was added"));
    }
    let tokens = tokenize(source, &mut errors);
    let mut parser = CelParser {
        tokens,
        token_index: 0,
        nesting: 0,
        node_count: 0,
        container_count: 0,
        errors,
        allows_bind_macro,
    };
    let tree = parser.expression().and_then(|tree| {
        let end = parser.peek().token == CelToken::End;
        if end {
            return Ok(tree);
        }
        let is_last =
            (parser.tokens.get(parser.token_index + 1)).is_some_and(|t| t.token == CelToken::End);
        let problem = if is_last { "extraneous" } else { "mismatched" };
        Err(parser.unexpected(problem, "<EOF>"))
    });
    let nodes = parser.node_count;
    match tree {
        Ok(tree) => parser.errors.into_result(source, (tree, nodes)),
        Err(ParseAborted) => {
            let refused = parser.errors.into_result(source, ());
            Err(refused.expect_err("a parser stops at an error"))
        }
    }
}

pub(crate) struct CelParser {
    tokens: Vec<Spanned>,
    token_index: usize,
    nesting: u16,
    node_count: u32,
    /// The number of nodes that count for [`CONTAINERS_MAX`].
    container_count: u32,
    errors: CelErrorCollector,
    pub(crate) allows_bind_macro: bool,
}

impl CelParser {
    fn peek(&self) -> &Spanned {
        &self.tokens[self.token_index]
    }

    fn advance(&mut self) -> Spanned {
        let token = self.peek().clone();
        self.token_index = (self.token_index + 1).min(self.tokens.len() - 1);
        token
    }

    fn next_is(&self, symbol: &str) -> bool {
        matches!(self.peek().token, CelToken::Symbol(s) if s == symbol)
    }

    fn accept(&mut self, symbol: &str) -> bool {
        let found = self.next_is(symbol);
        if found {
            self.advance();
        }
        found
    }

    fn expect(&mut self, symbol: &str) -> ParseResult<()> {
        if self.accept(symbol) {
            return Ok(());
        }
        let found = self.peek().clone();
        let message = if found.token == CelToken::End {
            format!("Syntax error: missing '{symbol}' at '<EOF>'")
        } else {
            format!(
                "Syntax error: mismatched input '{}' expecting '{symbol}'",
                found.text
            )
        };
        Err(self.fail(found.position, message))
    }

    fn unexpected(&mut self, problem: &str, expected: &str) -> ParseAborted {
        let Spanned { position, text, .. } = self.peek().clone();
        self.fail(
            position,
            format!("Syntax error: {problem} input '{text}' expecting {expected}"),
        )
    }

    pub(crate) fn fail(&mut self, position: u32, message: impl Into<String>) -> ParseAborted {
        self.errors.add(position, message);
        ParseAborted
    }

    /// Creates a node at this source position, within the limits on height and containers.
    pub(crate) fn new_node(&mut self, position: u32, kind: ExprKind) -> ParseResult<Expr> {
        kontiki_cost::step();
        let child_height = kind.children().into_iter().map(|child| child.height).max();
        let height = 1 + child_height.unwrap_or(0);
        if height > DEPTH_MAX {
            let message = format!("expression recursion limit exceeded: {DEPTH_MAX}");
            return Err(self.fail(position, message));
        }
        let is_constant = kind.is_constant();
        self.container_count += u32::from(!is_constant && kind.builds_container());
        if self.container_count > CONTAINERS_MAX {
            let message = format!(
                "expression builds more than {CONTAINERS_MAX} lists, maps and optional values"
            );
            return Err(self.fail(position, message));
        }
        self.node_count += 1;
        Ok(Expr {
            id: self.node_count - 1,
            position,
            height,
            is_constant,
            kind,
        })
    }

    pub(crate) fn ident(&mut self, position: u32, name: &str) -> ParseResult<Expr> {
        self.new_node(position, ExprKind::Ident(name.to_owned()))
    }

    pub(crate) fn literal(&mut self, position: u32, literal: Literal) -> ParseResult<Expr> {
        self.new_node(position, ExprKind::Literal(literal))
    }

    pub(crate) fn call(
        &mut self,
        position: u32,
        function: &str,
        args: Vec<Expr>,
    ) -> ParseResult<Expr> {
        let function = function.to_owned();
        self.new_node(
            position,
            ExprKind::Call(Box::new(Call {
                function,
                target: None,
                args,
                sum_type: None,
            })),
        )
    }

    pub(crate) fn member_call(
        &mut self,
        position: u32,
        function: &str,
        target: Expr,
        args: Vec<Expr>,
    ) -> ParseResult<Expr> {
        let (function, target) = (function.to_owned(), Some(target));
        self.new_node(
            position,
            ExprKind::Call(Box::new(Call {
                function,
                target,
                args,
                sum_type: None,
            })),
        )
    }

    fn expression(&mut self) -> ParseResult<Expr> {
        self.nesting += 1;
        if self.nesting > DEPTH_MAX {
            let position = self.peek().position;
            let message = format!("expression recursion limit exceeded: {DEPTH_MAX}");
            return Err(self.fail(position, message));
        }
        let condition = self.binary(1)?;
        let result = if self.next_is("?") {
            let position = self.advance().position;
            let yes = self.binary(1)?;
            self.expect(":")?;
            let no = self.expression()?;
            self.call(position, "_?_:_", vec![condition, yes, no])?
        } else {
            condition
        };
        self.nesting -= 1;
        Ok(result)
    }

    /// The operator at the current position: its function and its precedence.
    fn operator(&self) -> Option<(&'static str, u8)> {
        Some(match &self.peek().token {
            CelToken::Symbol("||") => ("_||_", 1),
            CelToken::Symbol("&&") => ("_&&_", 2),
            CelToken::Symbol("==") => ("_==_", 3),
            CelToken::Symbol("!=") => ("_!=_", 3),
            CelToken::Symbol("<") => ("_<_", 3),
            CelToken::Symbol("<=") => ("_<=_", 3),
            CelToken::Symbol(">") => ("_>_", 3),
            CelToken::Symbol(">=") => ("_>=_", 3),
            CelToken::Ident(name) if name == "in" => ("@in", 3),
            CelToken::Symbol("+") => ("_+_", 4),
            CelToken::Symbol("-") => ("_-_", 4),
            CelToken::Symbol("*") => ("_*_", 5),
            CelToken::Symbol("/") => ("_/_", 5),
            CelToken::Symbol("%") => ("_%_", 5),
            _ => return None,
        })
    }

    fn binary(&mut self, precedence_min: u8) -> ParseResult<Expr> {
        let mut left = self.unary()?;
        while let Some((function, precedence)) = self.operator() {
            if precedence < precedence_min {
                break;
            }
            let mut positions = vec![self.advance().position];
            let mut terms = vec![left, self.binary(precedence + 1)?];
            // Chains of `||` or `&&` become one balanced tree.
            if precedence <= 2 {
                while self.operator().is_some_and(|(f, _)| f == function) {
                    positions.push(self.advance().position);
                    terms.push(self.binary(precedence + 1)?);
                }
            }
            left = self.balanced_tree(function, terms, positions)?;
        }
        Ok(left)
    }

    /// Builds a balanced tree from the terms of one logical operator, to keep its height low.
    fn balanced_tree(
        &mut self,
        function: &str,
        mut terms: Vec<Expr>,
        mut positions: Vec<u32>,
    ) -> ParseResult<Expr> {
        let middle = terms.len() / 2;
        let right = terms.split_off(middle);
        let right_positions = positions.split_off(middle);
        let (Some(position), false) = (positions.pop(), terms.is_empty()) else {
            return right.into_iter().next().ok_or(ParseAborted);
        };
        let left = self.balanced_tree(function, terms, positions)?;
        let right = self.balanced_tree(function, right, right_positions)?;
        self.call(position, function, vec![left, right])
    }

    fn unary(&mut self) -> ParseResult<Expr> {
        for (symbol, function) in [("!", "!_"), ("-", "-_")] {
            if !self.next_is(symbol) || self.is_negative_number() {
                continue;
            }
            let position = self.advance().position;
            let mut odd = true;
            while self.next_is(symbol) && !self.is_negative_number() {
                self.advance();
                odd = !odd;
            }
            let operand = self.member()?;
            return if odd {
                self.call(position, function, vec![operand])
            } else {
                Ok(operand)
            };
        }
        self.member()
    }

    fn is_negative_number(&self) -> bool {
        let next = self.tokens.get(self.token_index + 1).map(|t| &t.token);
        self.next_is("-") && matches!(next, Some(CelToken::Int(_) | CelToken::Double(_)))
    }

    fn member(&mut self) -> ParseResult<Expr> {
        let mut operand = self.primary()?;
        loop {
            if self.next_is(".") {
                operand = self.selection(operand)?;
            } else if self.next_is("[") {
                let position = self.advance().position;
                let function = if self.accept("?") { "_[?_]" } else { "_[_]" };
                let index = self.expression()?;
                self.expect("]")?;
                operand = self.call(position, function, vec![operand, index])?;
            } else if self.next_is("{") {
                let Some(name) = qualified_name(&operand) else {
                    return Ok(operand);
                };
                let position = self.advance().position;
                let fields = self.message_fields()?;
                let message = Box::new(MessageLiteral { name, fields });
                operand = self.new_node(position, ExprKind::Message(message))?;
            } else {
                return Ok(operand);
            }
        }
    }

    fn selection(&mut self, operand: Expr) -> ParseResult<Expr> {
        let position = self.advance().position;
        let is_optional = self.accept("?");
        let name_at = self.peek().position;
        let field = self.field_name()?;
        if is_optional {
            let field = self.literal(name_at, Literal::String(field))?;
            return self.call(position, "_?._", vec![operand, field]);
        }
        if self.next_is("(") {
            let position = self.advance().position;
            let args = self.arguments(")")?;
            return self.member_call_or_macro(position, &field, operand, args);
        }
        self.new_node(
            position,
            ExprKind::Select(Box::new(Select {
                operand,
                field,
                is_presence_test: false,
            })),
        )
    }

    fn field_name(&mut self) -> ParseResult<String> {
        let name = self.advance();
        let message = match name.token {
            CelToken::Ident(field) if !is_keyword(&field) => return Ok(field),
            CelToken::End => "Syntax error: no viable alternative at input '.'".to_owned(),
            _ => {
                let problem = format!("mismatched input '{}'", name.text);
                format!("Syntax error: {problem} expecting IDENTIFIER")
            }
        };
        Err(self.fail(name.position, message))
    }

    fn arguments(&mut self, end: &str) -> ParseResult<Vec<Expr>> {
        let mut args = Vec::new();
        if !self.accept(end) {
            args.push(self.expression()?);
            while self.accept(",") {
                args.push(self.expression()?);
            }
            self.expect(end)?;
        }
        Ok(args)
    }

    fn message_fields(&mut self) -> ParseResult<Vec<MessageField>> {
        let mut fields = Vec::new();
        while !self.accept("}") {
            let optional = self.accept("?");
            let name = self.field_name()?;
            let position = self.peek().position;
            self.expect(":")?;
            let value = self.expression()?;
            fields.push(MessageField {
                name,
                position,
                value,
                optional,
            });
            if !self.accept(",") {
                self.expect("}")?;
                break;
            }
        }
        Ok(fields)
    }

    fn primary(&mut self) -> ParseResult<Expr> {
        let token = self.peek().clone();
        let position = token.position;
        match token.token {
            CelToken::Symbol("(") => {
                self.advance();
                let inner = self.expression()?;
                self.expect(")")?;
                Ok(inner)
            }
            CelToken::Symbol("[") => {
                self.advance();
                let items = self.list_items()?;
                self.new_node(position, ExprKind::List(items))
            }
            CelToken::Symbol("{") => {
                self.advance();
                let entries = self.map_entries()?;
                self.new_node(position, ExprKind::Map(entries))
            }
            CelToken::Symbol(".") => {
                self.advance();
                self.identifier_or_call(".")
            }
            CelToken::Ident(_) => self.identifier_or_call(""),
            CelToken::Symbol("-") => {
                self.advance();
                let number = self.advance().token;
                self.number(position, "-", number)
            }
            CelToken::Int(_) | CelToken::Uint(_) | CelToken::Double(_) => {
                self.advance();
                self.number(position, "", token.token)
            }
            CelToken::String(text) => {
                self.advance();
                self.literal(position, Literal::String(text))
            }
            CelToken::Bytes(bytes) => {
                self.advance();
                self.literal(position, Literal::Bytes(bytes))
            }
            CelToken::End | CelToken::Symbol(_) => {
                Err(self.unexpected("mismatched", EXPRESSION_START))
            }
        }
    }

    fn identifier_or_call(&mut self, dot: &str) -> ParseResult<Expr> {
        let Spanned {
            token, position, ..
        } = self.peek().clone();
        let CelToken::Ident(name) = token else {
            return Err(self.unexpected("mismatched", "IDENTIFIER"));
        };
        if name == "in" {
            return Err(self.unexpected("mismatched", EXPRESSION_START));
        }
        self.advance();
        match name.as_str() {
            "true" => return self.literal(position, Literal::Bool(true)),
            "false" => return self.literal(position, Literal::Bool(false)),
            "null" => return self.literal(position, Literal::Null),
            _ => {}
        }
        if is_reserved(&name) {
            return Err(self.fail(position, format!("reserved identifier: {name}")));
        }
        let name = format!("{dot}{name}");
        if self.next_is("(") {
            let position = self.advance().position;
            let args = self.arguments(")")?;
            return self.global_call_or_macro(position, &name, args);
        }
        self.ident(position, &name)
    }

    fn number(&mut self, position: u32, sign: &str, token: CelToken) -> ParseResult<Expr> {
        let (literal, name) = match token {
            CelToken::Int(text) => {
                let hex = text.strip_prefix("0x").or_else(|| text.strip_prefix("0X"));
                let digits = format!("{sign}{}", hex.unwrap_or(&text));
                let radix = if hex.is_some() { 16 } else { 10 };
                (
                    i64::from_str_radix(&digits, radix).ok().map(Literal::Int),
                    "int",
                )
            }
            CelToken::Uint(text) => {
                let hex = text.strip_prefix("0x").or_else(|| text.strip_prefix("0X"));
                let radix = if hex.is_some() { 16 } else { 10 };
                let value = u64::from_str_radix(hex.unwrap_or(&text), radix);
                (value.ok().map(Literal::Uint), "uint")
            }
            CelToken::Double(text) => {
                let value = format!("{sign}{text}").parse().ok();
                let value = value.filter(|v: &f64| v.is_finite());
                (value.map(Literal::Double), "double")
            }
            _ => (None, "number"),
        };
        match literal {
            Some(literal) => self.literal(position, literal),
            None => Err(self.fail(position, format!("invalid {name} literal"))),
        }
    }

    fn list_items(&mut self) -> ParseResult<Vec<ListElement>> {
        let mut items = Vec::new();
        while !self.accept("]") {
            let optional = self.accept("?");
            let value = self.expression()?;
            items.push(ListElement { value, optional });
            if !self.accept(",") {
                self.expect("]")?;
                break;
            }
        }
        Ok(items)
    }

    fn map_entries(&mut self) -> ParseResult<Vec<MapEntry>> {
        let mut entries = Vec::new();
        while !self.accept("}") {
            let optional = self.accept("?");
            let key = self.expression()?;
            self.expect(":")?;
            let value = self.expression()?;
            entries.push(MapEntry {
                key,
                value,
                optional,
            });
            if !self.accept(",") {
                self.expect("}")?;
                break;
            }
        }
        Ok(entries)
    }
}

/// Returns `a.b.c` if the expression is only a qualified name.
pub(crate) fn qualified_name(mut expr: &Expr) -> Option<String> {
    let mut parts = Vec::new();
    loop {
        match &expr.kind {
            ExprKind::Ident(name) => {
                parts.push(name.as_str());
                parts.reverse();
                return Some(parts.join("."));
            }
            ExprKind::Select(select) if !select.is_presence_test => {
                parts.push(&select.field);
                expr = &select.operand;
            }
            _ => return None,
        }
    }
}
