//! The CEL type checker. It follows cel-go's, so that the same expressions are refused with the
//! same errors. No I/O.
//!
//! *Patch types* are the messages, such as `JSONPatch`, that MutatingAdmissionPolicies construct.

use std::collections::{BTreeSet, HashMap};

use kontiki_api::pattern::Matcher;

use crate::environment::Environment;
use crate::error::{CelErrorCollector, CompileError};
use crate::messages;
use crate::syntax::ast::{
    ACCUMULATOR, Call, Comprehension, Expr, ExprKind, ListElement, Literal, MapEntry,
    MessageLiteral, Select,
};
use crate::syntax::parser::qualified_name;
use crate::types::Type;
use crate::typing::check_literals::check_constants;
use crate::typing::signatures::{Signature, signatures};
use crate::typing::unify::{Unifier, instantiate, is_too_large};

/// The result of type-checking an expression.
pub(crate) struct CheckResult {
    /// The types of all nodes, by id.
    pub(crate) types: Vec<Type>,
    /// The ids of the overloads that match each call, by node id.
    pub(crate) overloads: Vec<Vec<&'static str>>,
    /// The declared variables that the expression reads.
    pub(crate) variables: BTreeSet<String>,
    /// The compiled constant regular expressions.
    pub(crate) patterns: HashMap<String, Matcher>,
}

/// Type-checks an expression. A qualified name of a variable (`variables.x`) or function
/// (`ip.isCanonical`) is collapsed into one node.
pub(crate) fn check(
    environment: &Environment,
    source: &str,
    tree: &mut Expr,
    node_count: u32,
) -> Result<CheckResult, CompileError> {
    let mut checker = TypeChecker {
        environment,
        scope: Vec::new(),
        unifier: Unifier::default(),
        errors: CelErrorCollector::default(),
        result: CheckResult {
            types: vec![Type::Dyn; node_count as usize],
            overloads: vec![Vec::new(); node_count as usize],
            variables: BTreeSet::new(),
            patterns: HashMap::new(),
        },
    };
    checker.check(tree);
    let TypeChecker {
        unifier: types,
        mut errors,
        result: mut found,
        ..
    } = checker;
    for known in &mut found.types {
        *known = types.substitute_or_dyn(known);
    }
    if types.is_step_limit_exceeded() {
        errors.add(0, "the types of the expression are too complex");
    }
    if errors.is_empty() {
        found.patterns = check_constants(
            tree,
            &found.types,
            environment.regex_memory_bytes_max,
            &mut errors,
        );
    }
    errors.into_result(source, found)
}

struct TypeChecker<'e> {
    environment: &'e Environment,
    /// The variables of loops, the innermost last.
    scope: Vec<(String, Type)>,
    /// Binds type variables. The bool of its `substitute` makes unbound ones `dyn`, as messages and
    /// final types need.
    unifier: Unifier,
    errors: CelErrorCollector,
    result: CheckResult,
}

impl TypeChecker<'_> {
    fn check(&mut self, expr: &mut Expr) -> Type {
        let mut found = match &mut expr.kind {
            ExprKind::Literal(literal) => literal.value_type(),
            ExprKind::Ident(_) => self.check_name(expr),
            ExprKind::Message(message) => self.check_message(expr.position, message),
            ExprKind::Select(_) => self.check_select(expr),
            ExprKind::Call(_) => self.check_call(expr),
            ExprKind::List(items) => self.check_list(items),
            ExprKind::Map(entries) => self.check_map(entries),
            ExprKind::Comprehension(fold) => self.check_fold(fold),
            ExprKind::Bind(bind) => {
                let value = self.check(&mut bind.value);
                self.scope.push((bind.name.clone(), value));
                let body = self.check(&mut bind.body);
                self.scope.pop();
                body
            }
        };
        if is_too_large(&found) {
            self.errors
                .add(expr.position, "the type of the expression is too complex");
            found = Type::Error;
        }
        self.result.types[expr.id as usize] = found.clone();
        found
    }

    /// The type of the loop variable with this name, if any.
    fn local_variable_type(&self, name: &str) -> Option<&Type> {
        let mut scope = self.scope.iter().rev();
        scope.find(|(n, _)| n == name).map(|(_, t)| t)
    }

    fn global_name_type(&mut self, name: &str) -> Option<Type> {
        let name = name.strip_prefix('.').unwrap_or(name);
        if let Some(declaration) = self.environment.variable(name) {
            self.result.variables.insert(name.to_owned());
            return Some(declaration.value_type.clone());
        }
        let message =
            || messages::message_type(name).filter(|_| self.environment.allows_patch_types);
        Type::from_name(name)
            .or_else(message)
            .map(|t| Type::Type(t.into()))
    }

    fn report_undeclared(&mut self, position: u32, name: &str) -> Type {
        let message = format!("undeclared reference to '{name}' (in container '')");
        self.errors.add(position, message);
        Type::Error
    }

    fn check_name(&mut self, expr: &mut Expr) -> Type {
        let ExprKind::Ident(name) = &expr.kind else {
            return Type::Error;
        };
        if let Some(local) = self.local_variable_type(name) {
            return local.clone();
        }
        let name = name.clone();
        match self.global_name_type(&name) {
            Some(found) => found,
            None => self.report_undeclared(expr.position, &name),
        }
    }

    fn check_message(&mut self, position: u32, message: &mut MessageLiteral) -> Type {
        let known =
            messages::message_type(&message.name).filter(|_| self.environment.allows_patch_types);
        let Some(kind) = known else {
            return self.report_undeclared(position, &message.name);
        };
        for field in &mut message.fields {
            let found = self.check(&mut field.value);
            let found = self.unwrap_optional(found, field.optional, field.value.position);
            let Some(expected) = messages::field_type(&message.name, &field.name) else {
                let problem = format!("undefined field '{}'", field.name);
                self.errors.add(field.position, problem);
                continue;
            };
            if !self.unifier.try_assign(&expected, &found) {
                let (name, found) = (&field.name, self.unifier.substitute_or_dyn(&found));
                let problem = format!(
                    "expected type of field '{name}' is '{expected}' but provided type is '{found}'"
                );
                self.errors.add(field.position, problem);
            }
        }
        kind
    }

    fn check_select(&mut self, expr: &mut Expr) -> Type {
        if let Some(name) = qualified_name(expr) {
            let root = name.split('.').next().unwrap_or("");
            if self.local_variable_type(root).is_none()
                && let Some(found) = self.global_name_type(&name)
            {
                expr.kind = ExprKind::Ident(name);
                return found;
            }
        }
        let ExprKind::Select(select) = &mut expr.kind else {
            return Type::Error;
        };
        let Select {
            operand,
            field,
            is_presence_test: test,
        } = &mut **select;
        if *test && self.variable_named_by(operand, field).is_some() {
            expr.kind = ExprKind::Literal(Literal::Bool(true));
            return Type::Bool;
        }
        let found = self.check_field(expr.position, operand, field, false);
        if *test { Type::Bool } else { found }
    }

    /// The name `operand.field`, if it is that of a variable, which is always present.
    fn variable_named_by(&self, operand: &Expr, field: &str) -> Option<String> {
        let ExprKind::Ident(root) = &operand.kind else {
            return None;
        };
        let name = format!("{root}.{field}");
        let is_declared = self.environment.variable(&name).is_some();
        (is_declared && self.local_variable_type(root).is_none()).then_some(name)
    }

    fn check_field(
        &mut self,
        position: u32,
        operand: &mut Expr,
        field: &str,
        optional: bool,
    ) -> Type {
        let operand = self.check(operand);
        let mut target = self.unifier.substitute(&operand);
        let mut optional = optional;
        if let Type::Optional(inner) = &target {
            optional = true;
            target = (**inner).clone();
        }
        let found = match &target {
            Type::Map(types) => types.1.clone(),
            Type::Object(object) => match object.field(field) {
                Some(field) => field.declaration.value_type.clone(),
                None => self.report_undefined_field(position, field),
            },
            Type::Message(message) => match messages::field_type(message, field) {
                Some(found) => found,
                None => self.report_undefined_field(position, field),
            },
            Type::Opaque(_) => self.report_undefined_field(position, field),
            Type::Variable(_) => {
                self.unifier.try_assign(&Type::Dyn, &target);
                Type::Dyn
            }
            Type::Dyn | Type::Error => Type::Dyn,
            _ => {
                let message = format!("type '{target}' does not support field selection");
                self.errors.add(position, message);
                Type::Dyn
            }
        };
        let found = self.unifier.substitute(&found);
        if optional {
            Type::optional(found)
        } else {
            found
        }
    }

    fn report_undefined_field(&mut self, position: u32, field: &str) -> Type {
        self.errors
            .add(position, format!("undefined field '{field}'"));
        Type::Error
    }

    fn check_call(&mut self, expr: &mut Expr) -> Type {
        let (id, position) = (expr.id, expr.position);
        let ExprKind::Call(call) = &mut expr.kind else {
            return Type::Error;
        };
        if call.function == "_?._"
            && let [operand, field] = &mut call.args[..]
            && let ExprKind::Literal(Literal::String(field)) = &field.kind
            && let Some(name) = self.variable_named_by(operand, field)
        {
            operand.kind = ExprKind::Ident(name);
            call.args.truncate(1);
            call.function = "optional.of".into();
        }
        if call.function == "_?._" {
            self.result.overloads[id as usize].push("select_optional_field");
            return self.check_optional_select(position, call);
        }
        let mut args: Vec<Type> = call.args.iter_mut().map(|a| self.check(a)).collect();
        if let Some(target) = &mut call.target {
            let qualified = qualified_name(target).map(|name| format!("{name}.{}", call.function));
            match qualified.filter(|name| signatures(name.trim_start_matches('.')).is_some()) {
                Some(name) => {
                    call.function = name;
                    call.target = None;
                }
                None => args.insert(0, self.check(target)),
            }
        }
        let function = call.function.trim_start_matches('.').to_owned();
        call.function = function;
        let is_declared = self.environment.allows_patch_types
            || call.function != messages::JSONPATCH_ESCAPE_KEY_FUNCTION;
        let Some(candidates) = signatures(&call.function).filter(|_| is_declared) else {
            return self.report_undeclared(position, &call.function);
        };
        if matches!(call.function.as_str(), "_&&_" | "_||_") {
            self.result.overloads[id as usize].push(&candidates[0].id);
            return self.check_logical(call, &args);
        }
        let is_member = call.target.is_some();
        match self.resolve_overloads(id, candidates, is_member, &args) {
            Some(found) => {
                call.sum_type = (call.function == "sum").then(|| found.clone());
                found
            }
            None => self.report_no_overload(position, &call.function, is_member, &args),
        }
    }

    fn check_logical(&mut self, call: &Call, args: &[Type]) -> Type {
        let mut found = Type::Bool;
        for (arg, arg_type) in call.args.iter().zip(args) {
            if !self.unifier.try_assign(arg_type, &Type::Bool) {
                let arg_type = self.unifier.substitute_or_dyn(arg_type);
                let message = format!("expected type 'bool' but found '{arg_type}'");
                self.errors.add(arg.position, message);
                found = Type::Error;
            }
        }
        found
    }

    /// The result type of the matching overloads; dynamic if they differ.
    fn resolve_overloads(
        &mut self,
        id: u32,
        candidates: &'static [Signature],
        is_member: bool,
        args: &[Type],
    ) -> Option<Type> {
        let mut result: Option<Type> = None;
        for signature in candidates.iter().filter(|s| s.is_member == is_member) {
            if signature.args.len() != args.len() {
                continue;
            }
            let first_variable = self.unifier.new_variables(signature.type_variable_count);
            let parameter_types = signature
                .args
                .iter()
                .map(|t| instantiate(t, first_variable));
            let parameter_types: Vec<Type> = parameter_types.collect();
            if !self.unifier.try_assign_all(args, &parameter_types) {
                continue;
            }
            self.result.overloads[id as usize].push(&signature.id);
            let found = instantiate(&signature.result, first_variable);
            let found = self.unifier.substitute(&found);
            result = Some(match result {
                None => found,
                Some(earlier) if earlier == found => earlier,
                Some(_) => Type::Dyn,
            });
        }
        result
    }

    fn report_no_overload(
        &mut self,
        position: u32,
        function: &str,
        is_member: bool,
        args: &[Type],
    ) -> Type {
        let args = args.iter().map(|t| self.unifier.substitute_or_dyn(t));
        let mut args: Vec<String> = args.map(|t| t.to_string()).collect();
        let receiver = if is_member && !args.is_empty() {
            format!("{}.", args.remove(0))
        } else {
            String::new()
        };
        let signature = format!("{receiver}({})", args.join(", "));
        self.errors.add(
            position,
            format!("found no matching overload for '{function}' applied to '{signature}'"),
        );
        Type::Error
    }

    fn check_optional_select(&mut self, position: u32, call: &mut Call) -> Type {
        let [operand, field] = &mut call.args[..] else {
            return Type::Error;
        };
        let ExprKind::Literal(Literal::String(name)) = &field.kind else {
            return Type::Error;
        };
        self.check_field(position, operand, name, true)
    }

    fn check_list(&mut self, items: &mut [ListElement]) -> Type {
        let mut common = None;
        for item in items {
            let found = self.check(&mut item.value);
            let found = self.unwrap_optional(found, item.optional, item.value.position);
            common = Some(self.common_type(common, found));
        }
        Type::list(common.unwrap_or_else(|| self.unifier.new_variable()))
    }

    fn check_map(&mut self, entries: &mut [MapEntry]) -> Type {
        let (mut keys, mut values) = (None, None);
        for entry in entries {
            let key = self.check(&mut entry.key);
            keys = Some(self.common_type(keys, key));
            let found = self.check(&mut entry.value);
            let found = self.unwrap_optional(found, entry.optional, entry.value.position);
            values = Some(self.common_type(values, found));
        }
        match (keys, values) {
            (Some(key), Some(value)) => Type::map(key, value),
            _ => Type::map(self.unifier.new_variable(), self.unifier.new_variable()),
        }
    }

    fn unwrap_optional(&mut self, found: Type, is_optional: bool, position: u32) -> Type {
        match &found {
            _ if !is_optional => found,
            Type::Optional(inner) => (**inner).clone(),
            Type::Dyn | Type::Error => found,
            _ => {
                let message = format!("expected type 'optional_type({found})' but found '{found}'");
                self.errors.add(position, message);
                found
            }
        }
    }

    /// The common type of the items of a literal, dynamic if there is none.
    fn common_type(&mut self, common: Option<Type>, found: Type) -> Type {
        let Some(common) = common else {
            return found;
        };
        if !self.unifier.try_assign(&common, &found) {
            Type::Dyn
        } else if self.unifier.is_more_general(&common, &found) {
            common
        } else {
            found
        }
    }

    fn check_fold(&mut self, fold: &mut Comprehension) -> Type {
        let range = self.check(&mut fold.range);
        let range = self.unifier.substitute(&range);
        let accumulator = self.check(&mut fold.init);
        let (first, second) = match &range {
            Type::List(item) if fold.second_var.is_some() => (Type::Int, (**item).clone()),
            Type::List(item) => ((**item).clone(), Type::Error),
            Type::Map(types) => (types.0.clone(), types.1.clone()),
            Type::Dyn | Type::Error | Type::Variable(_) => {
                self.unifier.try_assign(&Type::Dyn, &range);
                (Type::Dyn, Type::Dyn)
            }
            _ => {
                let problem = "cannot be range of a comprehension (must be list, map, or dynamic)";
                let message = format!("expression of type '{range}' {problem}");
                self.errors.add(fold.range.position, message);
                (Type::Error, Type::Error)
            }
        };
        let depth = self.scope.len();
        self.scope
            .push((ACCUMULATOR.to_owned(), accumulator.clone()));
        self.scope.push((fold.var.clone(), first));
        if let Some(var2) = &fold.second_var {
            self.scope.push((var2.clone(), second));
        }
        let condition = self.check(&mut fold.condition);
        self.expect_type(&fold.condition, &condition, &Type::Bool);
        let step = self.check(&mut fold.step);
        self.expect_type(&fold.step, &step, &accumulator);
        self.scope.truncate(depth + 1);
        let result = self.check(&mut fold.result);
        self.scope.truncate(depth);
        self.unifier.substitute(&result)
    }

    fn expect_type(&mut self, expr: &Expr, found: &Type, expected: &Type) {
        if !self.unifier.try_assign(expected, found) {
            let (expected, found) = (
                self.unifier.substitute_or_dyn(expected),
                self.unifier.substitute_or_dyn(found),
            );
            let message = format!("expected type '{expected}' but found '{found}'");
            self.errors.add(expr.position, message);
        }
    }
}
