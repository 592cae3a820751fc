//! Type unification for the CEL type checker: binds type variables, within limits on steps and type
//! size.

use std::cell::Cell;

use crate::types::Type;

/// The maximum number of unification steps for one expression. Real expressions take thousands.
const STEPS_MAX: u64 = 5_000_000;

/// The maximum number of parts of one type.
const PARTS_MAX: u32 = 1_000;

/// The bindings of an expression's type variables.
#[derive(Debug, Default)]
pub(crate) struct Unifier {
    bindings: Vec<Option<Type>>,
    /// Earlier bindings, for backtracking when an overload does not match.
    trail: Vec<(u32, Option<Type>)>,
    steps: Cell<u64>,
}

impl Unifier {
    /// A new variable.
    pub(crate) fn new_variable(&mut self) -> Type {
        self.new_variables(1);
        Type::Variable(self.bindings.len() as u32 - 1)
    }

    /// Creates `count` variables, and returns the number of the first.
    pub(crate) fn new_variables(&mut self, count: u32) -> u32 {
        let first = self.bindings.len();
        self.bindings.resize(first + count as usize, None);
        first as u32
    }

    /// Whether unification exceeded its step limit. All types are then [`Type::Error`].
    pub(crate) fn is_step_limit_exceeded(&self) -> bool {
        self.steps.get() > STEPS_MAX
    }

    fn count_step(&self) -> bool {
        kontiki_cost::step();
        self.steps.set(self.steps.get() + 1);
        !self.is_step_limit_exceeded()
    }

    fn bind(&mut self, variable: u32, to: Type) {
        let slot = &mut self.bindings[variable as usize];
        self.trail.push((variable, slot.replace(to)));
    }

    fn binding(&self, variable: u32) -> Option<Type> {
        self.bindings[variable as usize].clone()
    }

    /// Whether values of type `a` can be used where `b` is expected. Binds variables only if so.
    pub(crate) fn try_assign(&mut self, a: &Type, b: &Type) -> bool {
        self.try_assign_all(std::slice::from_ref(a), std::slice::from_ref(b))
    }

    pub(crate) fn try_assign_all(&mut self, a: &[Type], b: &[Type]) -> bool {
        let start = self.trail.len();
        let fits = a.len() == b.len() && a.iter().zip(b).all(|(a, b)| self.unify(a, b));
        if !fits {
            while self.trail.len() > start {
                if let Some((variable, earlier)) = self.trail.pop() {
                    self.bindings[variable as usize] = earlier;
                }
            }
        }
        fits
    }

    fn unify(&mut self, a: &Type, b: &Type) -> bool {
        if !self.count_step() {
            return true;
        }
        match (a, b) {
            (Type::Variable(a_variable), Type::Variable(b_variable)) => {
                self.unify_variable(a, *b_variable)
                    || (self.binding(*b_variable).is_none() && self.unify_variable(b, *a_variable))
            }
            (_, Type::Variable(v)) => self.unify_variable(a, *v),
            (Type::Variable(v), _) => self.unify_variable(b, *v),
            (Type::Dyn | Type::Error, _) | (_, Type::Dyn | Type::Error) => true,
            // `Object` has declared fields, `Message` is a named type that expressions can
            // construct, and `Opaque` is a library type.
            (Type::Null, other) | (other, Type::Null) => matches!(
                other,
                Type::Null
                    | Type::Duration
                    | Type::Timestamp
                    | Type::Object(_)
                    | Type::Message(_)
                    | Type::Opaque(_)
                    | Type::Optional(_)
            ),
            (Type::List(a), Type::List(b)) | (Type::Optional(a), Type::Optional(b)) => {
                self.unify(a, b)
            }
            (Type::Map(a), Type::Map(b)) => self.unify(&a.0, &b.0) && self.unify(&a.1, &b.1),
            (Type::Type(_), Type::Type(_)) => true,
            _ => a == b,
        }
    }

    fn unify_variable(&mut self, other: &Type, variable: u32) -> bool {
        if *other == Type::Variable(variable) {
            return true;
        }
        if let Some(bound) = self.binding(variable) {
            if *other == bound {
                return true;
            }
            if !self.unify(other, &bound) {
                return false;
            }
            let general = if self.is_more_general(other, &bound) {
                other.clone()
            } else {
                bound
            };
            if !self.occurs(variable, &general) {
                self.bind(variable, general);
            }
            return true;
        }
        let is_bindable = !self.occurs(variable, other);
        if is_bindable {
            self.bind(variable, other.clone());
        }
        is_bindable
    }

    fn occurs(&self, variable: u32, within: &Type) -> bool {
        if !self.count_step() {
            return true;
        }
        match within {
            Type::Variable(v) if *v == variable => true,
            Type::Variable(v) => (self.binding(*v)).is_some_and(|t| self.occurs(variable, &t)),
            Type::List(t) | Type::Optional(t) | Type::Type(t) => self.occurs(variable, t),
            Type::Map(t) => self.occurs(variable, &t.0) || self.occurs(variable, &t.1),
            _ => false,
        }
    }

    /// Whether `a` is `b` or less specific.
    pub(crate) fn is_more_general(&self, a: &Type, b: &Type) -> bool {
        if !self.count_step() {
            return true;
        }
        match (a, b) {
            (Type::Dyn | Type::Variable(_), _) | (Type::Type(_), Type::Type(_)) => true,
            (Type::List(a), Type::List(b)) | (Type::Optional(a), Type::Optional(b)) => {
                self.is_more_general(a, b)
            }
            (Type::Map(a), Type::Map(b)) => {
                self.is_more_general(&a.0, &b.0) && self.is_more_general(&a.1, &b.1)
            }
            _ => a == b,
        }
    }

    /// Replaces the variables in a type with their bindings. Unbound variables are kept.
    pub(crate) fn substitute(&self, kind: &Type) -> Type {
        self.substitute_with(kind, Type::clone)
    }

    /// Replaces the variables in a type with their bindings. Unbound variables become dynamic.
    pub(crate) fn substitute_or_dyn(&self, kind: &Type) -> Type {
        self.substitute_with(kind, |_| Type::Dyn)
    }

    fn substitute_with(&self, kind: &Type, replace_unbound: fn(&Type) -> Type) -> Type {
        if !self.count_step() {
            return Type::Error;
        }
        let inner = |t: &Type| self.substitute_with(t, replace_unbound);
        match kind {
            Type::Variable(v) => match self.binding(*v) {
                Some(bound) => inner(&bound),
                None => replace_unbound(kind),
            },
            Type::List(t) => Type::list(inner(t)),
            Type::Optional(t) => Type::optional(inner(t)),
            Type::Type(t) => Type::Type(inner(t).into()),
            Type::Map(t) => Type::map(inner(&t.0), inner(&t.1)),
            _ => kind.clone(),
        }
    }
}

/// The type of a signature, with its variables numbered from `first`.
pub(crate) fn instantiate(kind: &Type, first: u32) -> Type {
    match kind {
        Type::Variable(v) => Type::Variable(first + v),
        Type::List(t) => Type::list(instantiate(t, first)),
        Type::Optional(t) => Type::optional(instantiate(t, first)),
        Type::Type(t) => Type::Type(instantiate(t, first).into()),
        Type::Map(t) => Type::map(instantiate(&t.0, first), instantiate(&t.1, first)),
        _ => kind.clone(),
    }
}

/// Whether the type has too many parts. Parts are shared in memory, so that small expressions can
/// have huge types.
pub(crate) fn is_too_large(kind: &Type) -> bool {
    fn count(kind: &Type, parts_left: &mut u32) {
        if *parts_left == 0 {
            return;
        }
        *parts_left -= 1;
        match kind {
            Type::List(t) | Type::Optional(t) | Type::Type(t) => count(t, parts_left),
            Type::Map(t) => {
                count(&t.0, parts_left);
                count(&t.1, parts_left);
            }
            _ => {}
        }
    }
    let mut parts_left = PARTS_MAX;
    count(kind, &mut parts_left);
    parts_left == 0
}
