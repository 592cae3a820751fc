//! Expands CEL's macros (`has`, `all`, `exists`, `map`, `filter`, ...) into loops and presence
//! tests during parsing.

use crate::ast::{ACCUMULATOR, Bind, Element, Expr, Fold, Kind, Literal, Select};
use crate::parser::{Parsed, Parser};

/// The parts of a loop other than its range and its variables.
struct Loop {
    init: Expr,
    condition: Expr,
    step: Expr,
    result: Expr,
}

impl Parser {
    /// `name(args)`, which can be the macro `has`.
    pub(crate) fn global_call(&mut self, at: u32, name: &str, mut args: Vec<Expr>) -> Parsed<Expr> {
        if name != "has" || args.len() != 1 {
            return self.call(at, name, args);
        }
        let arg = args.remove(0);
        match arg.kind {
            Kind::Select(select) if !select.test => {
                let select = Select {
                    test: true,
                    ..*select
                };
                self.node(at, Kind::Select(Box::new(select)))
            }
            _ => Err(self.fail(arg.at, "invalid argument to has() macro")),
        }
    }

    /// `target.name(args)`, which can be a macro.
    pub(crate) fn receiver_call(
        &mut self,
        at: u32,
        name: &str,
        target: Expr,
        args: Vec<Expr>,
    ) -> Parsed<Expr> {
        // The last argument of `quantifier` and `transform` is the number of loop variables.
        match (name, args.len()) {
            ("all" | "exists" | "exists_one" | "existsOne", 2) => {
                self.quantifier(at, name, target, args, 1)
            }
            ("all" | "exists" | "exists_one" | "existsOne", 3) => {
                self.quantifier(at, name, target, args, 2)
            }
            ("map", 2 | 3) => self.transform(at, "list", target, args, 1),
            ("filter", 2) => self.filter(at, target, args),
            ("transformList", 3 | 4) => self.transform(at, "list", target, args, 2),
            ("transformMap", 3 | 4) => self.transform(at, "map", target, args, 2),
            ("transformMapEntry", 3 | 4) => self.transform(at, "entry", target, args, 2),
            ("optMap" | "optFlatMap", 2) => self.optional_map(at, name, target, args),
            ("sortBy", 2) => self.sort_by(at, target, args),
            ("bind", 3)
                if self.allows_bind_macro
                    && matches!(&target.kind, Kind::Ident(n) if n == "cel") =>
            {
                let mut args = args;
                let variable = self.variables(&mut args, 1)?.0;
                let value = args.remove(0);
                self.bind(at, &variable, value, args.remove(0))
            }
            _ => self.member_call(at, name, target, args),
        }
    }

    fn variable(&mut self, arg: &Expr) -> Parsed<String> {
        match &arg.kind {
            Kind::Ident(name) if name == "__result__" => {
                Err(self.fail(arg.at, "iteration variable overwrites accumulator variable"))
            }
            Kind::Ident(name) => Ok(name.clone()),
            _ => Err(self.fail(arg.at, "argument must be a simple name")),
        }
    }

    /// Takes the loop's variables from the front of `args`.
    fn variables(
        &mut self,
        args: &mut Vec<Expr>,
        count: usize,
    ) -> Parsed<(String, Option<String>)> {
        let first = self.variable(&args[0])?;
        let mut second = None;
        if count == 2 {
            let name = self.variable(&args[1])?;
            if name == first {
                let message = format!("duplicate variable name: {first}");
                return Err(self.fail(args[1].at, message));
            }
            second = Some(name);
        }
        args.drain(..count);
        Ok((first, second))
    }

    fn fold(
        &mut self,
        at: u32,
        range: Expr,
        vars: (String, Option<String>),
        body: Loop,
    ) -> Parsed<Expr> {
        let fold = Fold {
            range,
            var: vars.0,
            var2: vars.1,
            init: body.init,
            condition: body.condition,
            step: body.step,
            result: body.result,
        };
        self.node(at, Kind::Fold(Box::new(fold)))
    }

    fn accumulator(&mut self, at: u32) -> Parsed<Expr> {
        self.ident(at, ACCUMULATOR)
    }

    fn quantifier(
        &mut self,
        at: u32,
        name: &str,
        range: Expr,
        mut args: Vec<Expr>,
        var_count: usize,
    ) -> Parsed<Expr> {
        let vars = self.variables(&mut args, var_count)?;
        let predicate = args.remove(0);
        let body = if matches!(name, "all" | "exists") {
            let is_all = name == "all";
            let init = self.literal(at, Literal::Bool(is_all))?;
            let mut undecided = self.accumulator(at)?;
            if !is_all {
                undecided = self.call(at, "!_", vec![undecided])?;
            }
            let condition = self.call(at, "@not_strictly_false", vec![undecided])?;
            let function = if is_all { "_&&_" } else { "_||_" };
            let accumulator = self.accumulator(at)?;
            let step = self.call(at, function, vec![accumulator, predicate])?;
            let result = self.accumulator(at)?;
            Loop {
                init,
                condition,
                step,
                result,
            }
        } else {
            let init = self.literal(at, Literal::Int(0))?;
            let condition = self.literal(at, Literal::Bool(true))?;
            let (accumulator, one) = (self.accumulator(at)?, self.literal(at, Literal::Int(1))?);
            let sum = self.call(at, "_+_", vec![accumulator, one])?;
            let accumulator = self.accumulator(at)?;
            let step = self.call(at, "_?_:_", vec![predicate, sum, accumulator])?;
            let (accumulator, one) = (self.accumulator(at)?, self.literal(at, Literal::Int(1))?);
            let result = self.call(at, "_==_", vec![accumulator, one])?;
            Loop {
                init,
                condition,
                step,
                result,
            }
        };
        self.fold(at, range, vars, body)
    }

    /// Expands a macro that builds a list or map by transforming each item, after an optional filter. `result` is `list`, `map` (the
    /// transformation gives the values) or `entry` (it gives map entries).
    fn transform(
        &mut self,
        at: u32,
        result: &str,
        range: Expr,
        mut args: Vec<Expr>,
        var_count: usize,
    ) -> Parsed<Expr> {
        let vars = self.variables(&mut args, var_count)?;
        let filter = (args.len() == 2).then(|| args.remove(0));
        let value = args.remove(0);
        let accumulator = self.accumulator(at)?;
        let (init, step) = match result {
            "list" => (Kind::List(Vec::new()), self.appended(accumulator, value)?),
            "map" => {
                let key = self.ident(at, &vars.0)?;
                let step = self.call(at, "cel.@mapInsert", vec![accumulator, key, value])?;
                (Kind::Map(Vec::new()), step)
            }
            _ => {
                let step = self.call(at, "cel.@mapInsert", vec![accumulator, value])?;
                (Kind::Map(Vec::new()), step)
            }
        };
        let init = self.node(at, init)?;
        let body = self.collection(at, init, filter, step)?;
        self.fold(at, range, vars, body)
    }

    fn appended(&mut self, accumulator: Expr, value: Expr) -> Parsed<Expr> {
        let at = accumulator.at;
        let item = Element {
            value,
            optional: false,
        };
        let item = self.node(at, Kind::List(vec![item]))?;
        self.call(at, "_+_", vec![accumulator, item])
    }

    fn collection(
        &mut self,
        at: u32,
        init: Expr,
        filter: Option<Expr>,
        mut step: Expr,
    ) -> Parsed<Loop> {
        if let Some(filter) = filter {
            let accumulator = self.accumulator(at)?;
            step = self.call(at, "_?_:_", vec![filter, step, accumulator])?;
        }
        Ok(Loop {
            init,
            condition: self.literal(at, Literal::Bool(true))?,
            step,
            result: self.accumulator(at)?,
        })
    }

    fn filter(&mut self, at: u32, range: Expr, mut args: Vec<Expr>) -> Parsed<Expr> {
        let vars = self.variables(&mut args, 1)?;
        let (accumulator, item) = (self.accumulator(at)?, self.ident(at, &vars.0)?);
        let step = self.appended(accumulator, item)?;
        let init = self.node(at, Kind::List(Vec::new()))?;
        let body = self.collection(at, init, args.pop(), step)?;
        self.fold(at, range, vars, body)
    }

    fn bind(&mut self, at: u32, name: &str, value: Expr, body: Expr) -> Parsed<Expr> {
        let name = name.to_owned();
        self.node(at, Kind::Bind(Box::new(Bind { name, value, body })))
    }

    fn optional_map(
        &mut self,
        at: u32,
        name: &str,
        target: Expr,
        mut args: Vec<Expr>,
    ) -> Parsed<Expr> {
        const TARGET: &str = "@target";
        let variable = match &args[0].kind {
            Kind::Ident(variable) => variable.clone(),
            _ => {
                let message = format!("{name}() variable name must be a simple identifier");
                return Err(self.fail(args[0].at, message));
            }
        };
        let body = args.remove(1);
        let bound = self.ident(at, TARGET)?;
        let value = self.member_call(at, "value", bound, Vec::new())?;
        let mut some = self.bind(at, &variable, value, body)?;
        if name == "optMap" {
            some = self.call(at, "optional.of", vec![some])?;
        }
        let bound = self.ident(at, TARGET)?;
        let has_value = self.member_call(at, "hasValue", bound, Vec::new())?;
        let none = self.call(at, "optional.none", Vec::new())?;
        let choice = self.call(at, "_?_:_", vec![has_value, some, none])?;
        self.bind(at, TARGET, target, choice)
    }

    fn sort_by(&mut self, at: u32, target: Expr, args: Vec<Expr>) -> Parsed<Expr> {
        const INPUT: &str = "@__sortBy_input__";
        let range = self.ident(at, INPUT)?;
        let keys = self.transform(at, "list", range, args, 1)?;
        let input = self.ident(at, INPUT)?;
        let sorted = self.member_call(at, "@sortByAssociatedKeys", input, vec![keys])?;
        self.bind(at, INPUT, target, sorted)
    }
}
