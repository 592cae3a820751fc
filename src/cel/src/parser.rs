//! The CEL parser: turns source text into a syntax tree of bounded size and height.

use crate::ast::{Call, Element, Entry, Expr, Kind, Literal, Message, MessageField, Select};
use crate::error::{CompileError, Errors};
use crate::escape::{is_keyword, is_reserved};
use crate::lexer::{Spanned, Token, tokens};

/// The longest expression, in characters.
const SOURCE_CHARS_MAX: usize = 100_000;

/// The greatest height of a syntax tree, and the deepest nesting of brackets. It bounds the stack of everything that walks the tree.
pub(crate) const DEPTH_MAX: u16 = 120;

/// The maximum number of nodes that put a computed value into a container. Each can nest a value one level deeper, and dropping a value
/// takes stack for every level.
const CONTAINERS_MAX: u32 = 4096;
/// The tokens that can start an expression, as cel-go lists them in syntax errors.
const EXPRESSION_START: &str = "{'[', '{', '(', '.', '-', '!', 'true', 'false', 'null', NUM_FLOAT, NUM_INT, NUM_UINT, STRING, BYTES, IDENTIFIER}";

/// The parser has stopped; the reason is in its collected errors.
pub(crate) struct Stopped;

pub(crate) type Parsed<T> = Result<T, Stopped>;

/// Parses an expression. Returns the tree and its number of nodes.
pub(crate) fn parse(source: &str, allows_bind_macro: bool) -> Result<(Expr, u32), CompileError> {
    let mut errors = Errors::default();
    let length = source.chars().count();
    if length > SOURCE_CHARS_MAX {
        let limit = format!("size: {length}, limit {SOURCE_CHARS_MAX}");
        errors.add(
            0,
            format!("expression code point size exceeds limit: {limit}"),
        );
        return Err(errors.result("", ()).expect_err("an error was added"));
    }
    let tokens = tokens(source, &mut errors);
    let mut parser = Parser {
        tokens,
        position: 0,
        nesting: 0,
        ids: 0,
        containers: 0,
        errors,
        allows_bind_macro,
    };
    let tree = parser.expression().and_then(|tree| {
        let end = parser.peek().token == Token::End;
        if end {
            return Ok(tree);
        }
        let is_last =
            (parser.tokens.get(parser.position + 1)).is_some_and(|t| t.token == Token::End);
        let problem = if is_last { "extraneous" } else { "mismatched" };
        Err(parser.unexpected(problem, "<EOF>"))
    });
    let nodes = parser.ids;
    match tree {
        Ok(tree) => parser.errors.result(source, (tree, nodes)),
        Err(Stopped) => {
            let refused = parser.errors.result(source, ());
            Err(refused.expect_err("a parser stops at an error"))
        }
    }
}

pub(crate) struct Parser {
    tokens: Vec<Spanned>,
    position: usize,
    nesting: u16,
    ids: u32,
    /// The number of nodes that count for [`CONTAINERS_MAX`].
    containers: u32,
    errors: Errors,
    pub(crate) allows_bind_macro: bool,
}

impl Parser {
    fn peek(&self) -> &Spanned {
        &self.tokens[self.position]
    }

    fn advance(&mut self) -> Spanned {
        let token = self.peek().clone();
        self.position = (self.position + 1).min(self.tokens.len() - 1);
        token
    }

    fn is(&self, symbol: &str) -> bool {
        matches!(self.peek().token, Token::Symbol(s) if s == symbol)
    }

    fn accept(&mut self, symbol: &str) -> bool {
        let found = self.is(symbol);
        if found {
            self.advance();
        }
        found
    }

    fn expect(&mut self, symbol: &str) -> Parsed<()> {
        if self.accept(symbol) {
            return Ok(());
        }
        let found = self.peek().clone();
        let message = if found.token == Token::End {
            format!("Syntax error: missing '{symbol}' at '<EOF>'")
        } else {
            format!(
                "Syntax error: mismatched input '{}' expecting '{symbol}'",
                found.text
            )
        };
        Err(self.fail(found.at, message))
    }

    fn unexpected(&mut self, problem: &str, expected: &str) -> Stopped {
        let Spanned { at, text, .. } = self.peek().clone();
        self.fail(
            at,
            format!("Syntax error: {problem} input '{text}' expecting {expected}"),
        )
    }

    pub(crate) fn fail(&mut self, at: u32, message: impl Into<String>) -> Stopped {
        self.errors.add(at, message);
        Stopped
    }

    /// Creates a node at this source position, within the limits on height and containers.
    pub(crate) fn node(&mut self, at: u32, kind: Kind) -> Parsed<Expr> {
        let child_height = kind.children().into_iter().map(|child| child.height).max();
        let height = 1 + child_height.unwrap_or(0);
        if height > DEPTH_MAX {
            let message = format!("expression recursion limit exceeded: {DEPTH_MAX}");
            return Err(self.fail(at, message));
        }
        let is_constant = kind.is_constant();
        self.containers += u32::from(!is_constant && kind.builds_container());
        if self.containers > CONTAINERS_MAX {
            let message = format!(
                "expression builds more than {CONTAINERS_MAX} lists, maps and optional values"
            );
            return Err(self.fail(at, message));
        }
        self.ids += 1;
        Ok(Expr {
            id: self.ids - 1,
            at,
            height,
            is_constant,
            kind,
        })
    }

    pub(crate) fn ident(&mut self, at: u32, name: &str) -> Parsed<Expr> {
        self.node(at, Kind::Ident(name.to_owned()))
    }

    pub(crate) fn literal(&mut self, at: u32, literal: Literal) -> Parsed<Expr> {
        self.node(at, Kind::Literal(literal))
    }

    pub(crate) fn call(&mut self, at: u32, function: &str, args: Vec<Expr>) -> Parsed<Expr> {
        let function = function.to_owned();
        self.node(
            at,
            Kind::Call(Box::new(Call {
                function,
                target: None,
                args,
            })),
        )
    }

    pub(crate) fn member_call(
        &mut self,
        at: u32,
        function: &str,
        target: Expr,
        args: Vec<Expr>,
    ) -> Parsed<Expr> {
        let (function, target) = (function.to_owned(), Some(target));
        self.node(
            at,
            Kind::Call(Box::new(Call {
                function,
                target,
                args,
            })),
        )
    }

    fn expression(&mut self) -> Parsed<Expr> {
        self.nesting += 1;
        if self.nesting > DEPTH_MAX {
            let at = self.peek().at;
            let message = format!("expression recursion limit exceeded: {DEPTH_MAX}");
            return Err(self.fail(at, message));
        }
        let condition = self.binary(1)?;
        let result = if self.is("?") {
            let at = self.advance().at;
            let yes = self.binary(1)?;
            self.expect(":")?;
            let no = self.expression()?;
            self.call(at, "_?_:_", vec![condition, yes, no])?
        } else {
            condition
        };
        self.nesting -= 1;
        Ok(result)
    }

    /// The operator at the current position: its function and its precedence.
    fn operator(&self) -> Option<(&'static str, u8)> {
        Some(match &self.peek().token {
            Token::Symbol("||") => ("_||_", 1),
            Token::Symbol("&&") => ("_&&_", 2),
            Token::Symbol("==") => ("_==_", 3),
            Token::Symbol("!=") => ("_!=_", 3),
            Token::Symbol("<") => ("_<_", 3),
            Token::Symbol("<=") => ("_<=_", 3),
            Token::Symbol(">") => ("_>_", 3),
            Token::Symbol(">=") => ("_>=_", 3),
            Token::Ident(name) if name == "in" => ("@in", 3),
            Token::Symbol("+") => ("_+_", 4),
            Token::Symbol("-") => ("_-_", 4),
            Token::Symbol("*") => ("_*_", 5),
            Token::Symbol("/") => ("_/_", 5),
            Token::Symbol("%") => ("_%_", 5),
            _ => return None,
        })
    }

    fn binary(&mut self, precedence_min: u8) -> Parsed<Expr> {
        let mut left = self.unary()?;
        while let Some((function, precedence)) = self.operator() {
            if precedence < precedence_min {
                break;
            }
            let mut positions = vec![self.advance().at];
            let mut terms = vec![left, self.binary(precedence + 1)?];
            // Chains of `||` or `&&` become one balanced tree.
            if precedence <= 2 {
                while self.operator().is_some_and(|(f, _)| f == function) {
                    positions.push(self.advance().at);
                    terms.push(self.binary(precedence + 1)?);
                }
            }
            left = self.balanced(function, terms, positions)?;
        }
        Ok(left)
    }

    /// Builds a balanced tree from the terms of one logical operator, to keep its height low.
    fn balanced(
        &mut self,
        function: &str,
        mut terms: Vec<Expr>,
        mut positions: Vec<u32>,
    ) -> Parsed<Expr> {
        let middle = terms.len() / 2;
        let right = terms.split_off(middle);
        let right_positions = positions.split_off(middle);
        let (Some(at), false) = (positions.pop(), terms.is_empty()) else {
            return right.into_iter().next().ok_or(Stopped);
        };
        let left = self.balanced(function, terms, positions)?;
        let right = self.balanced(function, right, right_positions)?;
        self.call(at, function, vec![left, right])
    }

    fn unary(&mut self) -> Parsed<Expr> {
        for (symbol, function) in [("!", "!_"), ("-", "-_")] {
            if !self.is(symbol) || self.is_negative_number() {
                continue;
            }
            let at = self.advance().at;
            let mut odd = true;
            while self.is(symbol) && !self.is_negative_number() {
                self.advance();
                odd = !odd;
            }
            let operand = self.member()?;
            return if odd {
                self.call(at, function, vec![operand])
            } else {
                Ok(operand)
            };
        }
        self.member()
    }

    fn is_negative_number(&self) -> bool {
        let next = self.tokens.get(self.position + 1).map(|t| &t.token);
        self.is("-") && matches!(next, Some(Token::Int(_) | Token::Double(_)))
    }

    fn member(&mut self) -> Parsed<Expr> {
        let mut operand = self.primary()?;
        loop {
            if self.is(".") {
                operand = self.selection(operand)?;
            } else if self.is("[") {
                let at = self.advance().at;
                let function = if self.accept("?") { "_[?_]" } else { "_[_]" };
                let index = self.expression()?;
                self.expect("]")?;
                operand = self.call(at, function, vec![operand, index])?;
            } else if self.is("{") {
                let Some(name) = qualified_name(&operand) else {
                    return Ok(operand);
                };
                let at = self.advance().at;
                let fields = self.message_fields()?;
                let message = Box::new(Message { name, fields });
                operand = self.node(at, Kind::Message(message))?;
            } else {
                return Ok(operand);
            }
        }
    }

    fn selection(&mut self, operand: Expr) -> Parsed<Expr> {
        let at = self.advance().at;
        let is_optional = self.accept("?");
        let name_at = self.peek().at;
        let field = self.field_name()?;
        if is_optional {
            let field = self.literal(name_at, Literal::String(field))?;
            return self.call(at, "_?._", vec![operand, field]);
        }
        if self.is("(") {
            let at = self.advance().at;
            let args = self.arguments(")")?;
            return self.receiver_call(at, &field, operand, args);
        }
        self.node(
            at,
            Kind::Select(Box::new(Select {
                operand,
                field,
                test: false,
            })),
        )
    }

    fn field_name(&mut self) -> Parsed<String> {
        let name = self.advance();
        let message = match name.token {
            Token::Ident(field) if !is_keyword(&field) => return Ok(field),
            Token::End => "Syntax error: no viable alternative at input '.'".to_owned(),
            _ => {
                let problem = format!("mismatched input '{}'", name.text);
                format!("Syntax error: {problem} expecting IDENTIFIER")
            }
        };
        Err(self.fail(name.at, message))
    }

    fn arguments(&mut self, end: &str) -> Parsed<Vec<Expr>> {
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

    fn message_fields(&mut self) -> Parsed<Vec<MessageField>> {
        let mut fields = Vec::new();
        while !self.accept("}") {
            let optional = self.accept("?");
            let name = self.field_name()?;
            let at = self.peek().at;
            self.expect(":")?;
            let value = self.expression()?;
            fields.push(MessageField {
                name,
                at,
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

    fn primary(&mut self) -> Parsed<Expr> {
        let token = self.peek().clone();
        let at = token.at;
        match token.token {
            Token::Symbol("(") => {
                self.advance();
                let inner = self.expression()?;
                self.expect(")")?;
                Ok(inner)
            }
            Token::Symbol("[") => {
                self.advance();
                let items = self.list_items()?;
                self.node(at, Kind::List(items))
            }
            Token::Symbol("{") => {
                self.advance();
                let entries = self.map_entries()?;
                self.node(at, Kind::Map(entries))
            }
            Token::Symbol(".") => {
                self.advance();
                self.name(".")
            }
            Token::Ident(_) => self.name(""),
            Token::Symbol("-") => {
                self.advance();
                let number = self.advance().token;
                self.number(at, "-", number)
            }
            Token::Int(_) | Token::Uint(_) | Token::Double(_) => {
                self.advance();
                self.number(at, "", token.token)
            }
            Token::String(text) => {
                self.advance();
                self.literal(at, Literal::String(text))
            }
            Token::Bytes(bytes) => {
                self.advance();
                self.literal(at, Literal::Bytes(bytes))
            }
            Token::End | Token::Symbol(_) => Err(self.unexpected("mismatched", EXPRESSION_START)),
        }
    }

    fn name(&mut self, dot: &str) -> Parsed<Expr> {
        let Spanned { token, at, .. } = self.peek().clone();
        let Token::Ident(name) = token else {
            return Err(self.unexpected("mismatched", "IDENTIFIER"));
        };
        if name == "in" {
            return Err(self.unexpected("mismatched", EXPRESSION_START));
        }
        self.advance();
        match name.as_str() {
            "true" => return self.literal(at, Literal::Bool(true)),
            "false" => return self.literal(at, Literal::Bool(false)),
            "null" => return self.literal(at, Literal::Null),
            _ => {}
        }
        if is_reserved(&name) {
            return Err(self.fail(at, format!("reserved identifier: {name}")));
        }
        let name = format!("{dot}{name}");
        if self.is("(") {
            let at = self.advance().at;
            let args = self.arguments(")")?;
            return self.global_call(at, &name, args);
        }
        self.ident(at, &name)
    }

    fn number(&mut self, at: u32, sign: &str, token: Token) -> Parsed<Expr> {
        let (literal, name) = match token {
            Token::Int(text) => {
                let hex = text.strip_prefix("0x").or_else(|| text.strip_prefix("0X"));
                let digits = format!("{sign}{}", hex.unwrap_or(&text));
                let radix = if hex.is_some() { 16 } else { 10 };
                (
                    i64::from_str_radix(&digits, radix).ok().map(Literal::Int),
                    "int",
                )
            }
            Token::Uint(text) => {
                let hex = text.strip_prefix("0x").or_else(|| text.strip_prefix("0X"));
                let radix = if hex.is_some() { 16 } else { 10 };
                let value = u64::from_str_radix(hex.unwrap_or(&text), radix);
                (value.ok().map(Literal::Uint), "uint")
            }
            Token::Double(text) => {
                let value = format!("{sign}{text}").parse().ok();
                let value = value.filter(|v: &f64| v.is_finite());
                (value.map(Literal::Double), "double")
            }
            _ => (None, "number"),
        };
        match literal {
            Some(literal) => self.literal(at, literal),
            None => Err(self.fail(at, format!("invalid {name} literal"))),
        }
    }

    fn list_items(&mut self) -> Parsed<Vec<Element>> {
        let mut items = Vec::new();
        while !self.accept("]") {
            let optional = self.accept("?");
            let value = self.expression()?;
            items.push(Element { value, optional });
            if !self.accept(",") {
                self.expect("]")?;
                break;
            }
        }
        Ok(items)
    }

    fn map_entries(&mut self) -> Parsed<Vec<Entry>> {
        let mut entries = Vec::new();
        while !self.accept("}") {
            let optional = self.accept("?");
            let key = self.expression()?;
            self.expect(":")?;
            let value = self.expression()?;
            entries.push(Entry {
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
            Kind::Ident(name) => {
                parts.push(name.as_str());
                parts.reverse();
                return Some(parts.join("."));
            }
            Kind::Select(select) if !select.test => {
                parts.push(&select.field);
                expr = &select.operand;
            }
            _ => return None,
        }
    }
}
