//! [`Reinvocation`]: decides whether the mutating admission phase runs a second round, and which
//! webhooks and policies are called again in it (upstream's `reinvocationContext`). No I/O.

use std::sync::Arc;

use kontiki_json::Value;

/// The kinds of mutators that can be reinvoked.
#[derive(Clone, Copy, Debug)]
pub(super) enum MutatorKind {
    /// MutatingAdmissionPolicies.
    Policies,
    /// Mutating webhooks.
    Webhooks,
}

/// The record of the first round of the mutating phase, on which the second round depends.
#[derive(Default)]
pub(crate) struct Reinvocation {
    is_second_round: bool,
    /// Whether a webhook or a policy has changed the object.
    is_changed: bool,
    policies: Calls,
    webhooks: Calls,
}

/// The calls of the first round.
#[derive(Default)]
struct Calls {
    /// The object after the last call.
    output: Option<Value>,
    /// Webhooks or policies with `reinvocationPolicy: IfNeeded` that were called after the last
    /// change.
    up_to_date: Vec<Arc<str>>,
    /// The webhooks or policies that were called before the last change of the object.
    outdated: Vec<Arc<str>>,
}

impl Reinvocation {
    /// Starts the second round if it is needed. There is no third.
    pub(super) fn start_second_round(&mut self) -> bool {
        !std::mem::replace(&mut self.is_second_round, true) && self.is_changed
    }

    /// The number of the round, from 0.
    pub(super) fn round(&self) -> u8 {
        self.is_second_round.into()
    }

    fn calls_of(&mut self, mutators: MutatorKind) -> &mut Calls {
        match mutators {
            MutatorKind::Policies => &mut self.policies,
            MutatorKind::Webhooks => &mut self.webhooks,
        }
    }

    /// Records that these mutators are about to be called.
    pub(super) fn begin_calls(&mut self, mutators: MutatorKind, object: Option<&Value>) {
        let is_second_round = self.is_second_round;
        let calls = self.calls_of(mutators);
        if is_second_round && calls.output.as_ref() != object {
            // Another plugin has changed the object.
            calls.mark_all_outdated();
        }
    }

    /// Whether the mutator `id` may be called in this round. The second round only repeats calls of
    /// the first.
    pub(super) fn should_call(&mut self, mutators: MutatorKind, id: &str) -> bool {
        !self.is_second_round || self.calls_of(mutators).outdated.iter().any(|o| **o == *id)
    }

    /// Records the call of one mutator. `is_reinvoked` is whether it has
    /// `reinvocationPolicy: IfNeeded`.
    pub(super) fn record_call(
        &mut self,
        mutators: MutatorKind,
        id: &Arc<str>,
        is_reinvoked: bool,
        has_changed_object: bool,
    ) {
        self.is_changed |= has_changed_object;
        let calls = self.calls_of(mutators);
        if has_changed_object {
            calls.mark_all_outdated();
        }
        if is_reinvoked {
            calls.up_to_date.push(id.clone());
        }
    }

    /// Records that all of these mutators have been called.
    pub(super) fn end_calls(&mut self, mutators: MutatorKind, object: Option<&Value>) {
        let (is_second_round, is_changed) = (self.is_second_round, self.is_changed);
        let calls = self.calls_of(mutators);
        if matches!(mutators, MutatorKind::Policies) && is_changed {
            // Upstream evaluates policies again after their own changes, too.
            calls.mark_all_outdated();
        }
        if !is_second_round && !calls.up_to_date.is_empty() {
            calls.output = object.cloned();
        }
    }
}

impl Calls {
    fn mark_all_outdated(&mut self) {
        self.outdated.append(&mut self.up_to_date);
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    /// Returns which of the mutators `a` (`IfNeeded`), `b` (`Never`) and `c` (`IfNeeded`) are
    /// reinvoked. `changing` marks the mutators that change the object in the first round;
    /// `by_others` is whether another plugin changes it between the rounds.
    fn called_again(
        mutators: MutatorKind,
        changing: [bool; 3],
        by_others: bool,
    ) -> Option<[bool; 3]> {
        let ids = ["a", "b", "c"].map(Arc::<str>::from);
        let (mut round, object) = (Reinvocation::default(), json!({"a": 1}));
        round.begin_calls(mutators, Some(&object));
        for (id, changes) in ids.iter().zip(changing) {
            assert!(round.should_call(mutators, id));
            round.record_call(mutators, id, &**id != "b", changes);
        }
        round.end_calls(mutators, Some(&object));
        if !round.start_second_round() {
            return None;
        }
        let object = if by_others { json!({"a": 2}) } else { object };
        round.begin_calls(mutators, Some(&object));
        let again = ids.map(|id| round.should_call(mutators, &id));
        assert!(!round.start_second_round());
        Some(again)
    }

    #[test]
    fn webhooks_are_called_again_after_later_changes() {
        for (changing, by_others, again) in [
            ([false, false, false], true, None),
            ([true, false, false], false, Some([false, false, false])),
            ([false, true, false], false, Some([true, false, false])),
            ([false, false, true], false, Some([true, false, false])),
            ([false, false, true], true, Some([true, false, true])),
        ] {
            let called = called_again(MutatorKind::Webhooks, changing, by_others);
            assert_eq!(called, again, "{changing:?}");
        }
    }

    #[test]
    fn policies_are_evaluated_again_after_all_changes() {
        for (changing, again) in [
            ([false, false, false], None),
            ([true, false, false], Some([true, false, true])),
        ] {
            let called = called_again(MutatorKind::Policies, changing, false);
            assert_eq!(called, again, "{changing:?}");
        }
    }
}
