//! Expands CEL's macros (`has`, `all`, `exists`, `map`, `filter`, ...) into loops and presence
//! tests during parsing.

use crate::syntax::ast::{
    ACCUMULATOR, Bind, Comprehension, Expr, ExprKind, ListElement, Literal, OPTIONAL_TARGET, Select,
};
use crate::syntax::parser::{CelParser, ParseResult};

/// The parts of a loop other than its range and its variables.
struct Loop {
    init: Expr,
    condition: Expr,
    step: Expr,
    result: Expr,
}

impl CelParser {
    /// `name(args)`, which can be the macro `has`.
    pub(crate) fn global_call_or_macro(
        &mut self,
        position: u32,
        name: &str,
        mut args: Vec<Expr>,
    ) -> ParseResult<Expr> {
        if name != "has" || args.len() != 1 {
            return self.call(position, name, args);
        }
        let arg = args.remove(0);
        match arg.kind {
            ExprKind::Select(select) if !select.is_presence_test => {
                let select = Select {
                    is_presence_test: true,
                    ..*select
                };
                self.new_node(position, ExprKind::Select(Box::new(select)))
            }
            _ => Err(self.fail(arg.position, "invalid argument to has() macro")),
        }
    }

    /// `target.name(args)`, which can be a macro.
    pub(crate) fn member_call_or_macro(
        &mut self,
        position: u32,
        name: &str,
        target: Expr,
        args: Vec<Expr>,
    ) -> ParseResult<Expr> {
        // The last argument of `expand_quantifier` and `expand_transform` is the number of loop
        // variables.
        match (name, args.len()) {
            ("all" | "exists" | "exists_one" | "existsOne", 2) => {
                self.expand_quantifier(position, name, target, args, 1)
            }
            ("all" | "exists" | "exists_one" | "existsOne", 3) => {
                self.expand_quantifier(position, name, target, args, 2)
            }
            ("map", 2 | 3) => self.expand_transform(position, "list", target, args, 1),
            ("filter", 2) => self.expand_filter(position, target, args),
            ("transformList", 3 | 4) => self.expand_transform(position, "list", target, args, 2),
            ("transformMap", 3 | 4) => self.expand_transform(position, "map", target, args, 2),
            ("transformMapEntry", 3 | 4) => {
                self.expand_transform(position, "entry", target, args, 2)
            }
            ("optMap" | "optFlatMap", 2) => self.expand_optional_map(position, name, target, args),
            ("sortBy", 2) => self.expand_sort_by(position, target, args),
            ("bind", 3)
                if self.allows_bind_macro
                    && matches!(&target.kind, ExprKind::Ident(n) if n == "cel") =>
            {
                let mut args = args;
                let variable = self.take_loop_variables(&mut args, 1)?.0;
                let value = args.remove(0);
                self.bind(position, &variable, value, args.remove(0))
            }
            _ => self.member_call(position, name, target, args),
        }
    }

    fn loop_variable_name(&mut self, arg: &Expr) -> ParseResult<String> {
        match &arg.kind {
            ExprKind::Ident(name) if name == "__result__" => Err(self.fail(
                arg.position,
                "iteration variable overwrites accumulator variable",
            )),
            ExprKind::Ident(name) => Ok(name.clone()),
            _ => Err(self.fail(arg.position, "argument must be a simple name")),
        }
    }

    /// Takes the loop's variables from the front of `args`.
    fn take_loop_variables(
        &mut self,
        args: &mut Vec<Expr>,
        count: usize,
    ) -> ParseResult<(String, Option<String>)> {
        let first = self.loop_variable_name(&args[0])?;
        let mut second = None;
        if count == 2 {
            let name = self.loop_variable_name(&args[1])?;
            if name == first {
                let message = format!("duplicate variable name: {first}");
                return Err(self.fail(args[1].position, message));
            }
            second = Some(name);
        }
        args.drain(..count);
        Ok((first, second))
    }

    fn new_comprehension(
        &mut self,
        position: u32,
        range: Expr,
        vars: (String, Option<String>),
        body: Loop,
    ) -> ParseResult<Expr> {
        let fold = Comprehension {
            range,
            var: vars.0,
            second_var: vars.1,
            init: body.init,
            condition: body.condition,
            step: body.step,
            result: body.result,
        };
        self.new_node(position, ExprKind::Comprehension(Box::new(fold)))
    }

    fn accumulator(&mut self, position: u32) -> ParseResult<Expr> {
        self.ident(position, ACCUMULATOR)
    }

    fn expand_quantifier(
        &mut self,
        position: u32,
        name: &str,
        range: Expr,
        mut args: Vec<Expr>,
        var_count: usize,
    ) -> ParseResult<Expr> {
        let vars = self.take_loop_variables(&mut args, var_count)?;
        let predicate = args.remove(0);
        let body = if matches!(name, "all" | "exists") {
            let is_all = name == "all";
            let init = self.literal(position, Literal::Bool(is_all))?;
            let mut undecided = self.accumulator(position)?;
            if !is_all {
                undecided = self.call(position, "!_", vec![undecided])?;
            }
            let condition = self.call(position, "@not_strictly_false", vec![undecided])?;
            let function = if is_all { "_&&_" } else { "_||_" };
            let accumulator = self.accumulator(position)?;
            let step = self.call(position, function, vec![accumulator, predicate])?;
            let result = self.accumulator(position)?;
            Loop {
                init,
                condition,
                step,
                result,
            }
        } else {
            let init = self.literal(position, Literal::Int(0))?;
            let condition = self.literal(position, Literal::Bool(true))?;
            let (accumulator, one) = (
                self.accumulator(position)?,
                self.literal(position, Literal::Int(1))?,
            );
            let sum = self.call(position, "_+_", vec![accumulator, one])?;
            let accumulator = self.accumulator(position)?;
            let step = self.call(position, "_?_:_", vec![predicate, sum, accumulator])?;
            let (accumulator, one) = (
                self.accumulator(position)?,
                self.literal(position, Literal::Int(1))?,
            );
            let result = self.call(position, "_==_", vec![accumulator, one])?;
            Loop {
                init,
                condition,
                step,
                result,
            }
        };
        self.new_comprehension(position, range, vars, body)
    }

    /// Expands a macro that builds a list or map by transforming each item, after an optional
    /// filter. `result_kind` is `list`, `map` (the transformation gives the values) or `entry` (it
    /// gives map entries).
    fn expand_transform(
        &mut self,
        position: u32,
        result_kind: &str,
        range: Expr,
        mut args: Vec<Expr>,
        var_count: usize,
    ) -> ParseResult<Expr> {
        let vars = self.take_loop_variables(&mut args, var_count)?;
        let filter = (args.len() == 2).then(|| args.remove(0));
        let value = args.remove(0);
        let accumulator = self.accumulator(position)?;
        let (init, step) = match result_kind {
            "list" => (
                ExprKind::List(Vec::new()),
                self.append_step(accumulator, value)?,
            ),
            "map" => {
                let key = self.ident(position, &vars.0)?;
                let step = self.call(position, "cel.@mapInsert", vec![accumulator, key, value])?;
                (ExprKind::Map(Vec::new()), step)
            }
            _ => {
                let step = self.call(position, "cel.@mapInsert", vec![accumulator, value])?;
                (ExprKind::Map(Vec::new()), step)
            }
        };
        let init = self.new_node(position, init)?;
        let body = self.collecting_loop(position, init, filter, step)?;
        self.new_comprehension(position, range, vars, body)
    }

    fn append_step(&mut self, accumulator: Expr, value: Expr) -> ParseResult<Expr> {
        let position = accumulator.position;
        let item = ListElement {
            value,
            optional: false,
        };
        let item = self.new_node(position, ExprKind::List(vec![item]))?;
        self.call(position, "_+_", vec![accumulator, item])
    }

    fn collecting_loop(
        &mut self,
        position: u32,
        init: Expr,
        filter: Option<Expr>,
        mut step: Expr,
    ) -> ParseResult<Loop> {
        if let Some(filter) = filter {
            let accumulator = self.accumulator(position)?;
            step = self.call(position, "_?_:_", vec![filter, step, accumulator])?;
        }
        Ok(Loop {
            init,
            condition: self.literal(position, Literal::Bool(true))?,
            step,
            result: self.accumulator(position)?,
        })
    }

    fn expand_filter(
        &mut self,
        position: u32,
        range: Expr,
        mut args: Vec<Expr>,
    ) -> ParseResult<Expr> {
        let vars = self.take_loop_variables(&mut args, 1)?;
        let (accumulator, item) = (self.accumulator(position)?, self.ident(position, &vars.0)?);
        let step = self.append_step(accumulator, item)?;
        let init = self.new_node(position, ExprKind::List(Vec::new()))?;
        let body = self.collecting_loop(position, init, args.pop(), step)?;
        self.new_comprehension(position, range, vars, body)
    }

    fn bind(&mut self, position: u32, name: &str, value: Expr, body: Expr) -> ParseResult<Expr> {
        let name = name.to_owned();
        self.new_node(
            position,
            ExprKind::Bind(Box::new(Bind { name, value, body })),
        )
    }

    fn expand_optional_map(
        &mut self,
        position: u32,
        name: &str,
        target: Expr,
        mut args: Vec<Expr>,
    ) -> ParseResult<Expr> {
        let variable = match &args[0].kind {
            ExprKind::Ident(variable) => variable.clone(),
            _ => {
                let message = format!("{name}() variable name must be a simple identifier");
                return Err(self.fail(args[0].position, message));
            }
        };
        let body = args.remove(1);
        let bound = self.ident(position, OPTIONAL_TARGET)?;
        let value = self.member_call(position, "value", bound, Vec::new())?;
        let mut some = self.bind(position, &variable, value, body)?;
        if name == "optMap" {
            some = self.call(position, "optional.of", vec![some])?;
        }
        let bound = self.ident(position, OPTIONAL_TARGET)?;
        let has_value = self.member_call(position, "hasValue", bound, Vec::new())?;
        let none = self.call(position, "optional.none", Vec::new())?;
        let choice = self.call(position, "_?_:_", vec![has_value, some, none])?;
        self.bind(position, OPTIONAL_TARGET, target, choice)
    }

    fn expand_sort_by(
        &mut self,
        position: u32,
        target: Expr,
        args: Vec<Expr>,
    ) -> ParseResult<Expr> {
        const INPUT: &str = "@__sortBy_input__";
        let range = self.ident(position, INPUT)?;
        let keys = self.expand_transform(position, "list", range, args, 1)?;
        let input = self.ident(position, INPUT)?;
        let sorted = self.member_call(position, "@sortByAssociatedKeys", input, vec![keys])?;
        self.bind(position, INPUT, target, sorted)
    }
}
