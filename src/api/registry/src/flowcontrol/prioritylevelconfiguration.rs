//! The API server's strategy for PriorityLevelConfigurations: defaults, validation and table
//! columns.

use jiff::Timestamp;
use kontiki_api::object::name;
use kontiki_flowcontrol::defaults::PRIORITY_LEVELS;
use kontiki_json::{Value, json};
use kontiki_model::flowcontrol_v1::{
    LimitResponseType, LimitedPriorityLevelConfiguration, PriorityLevelConfiguration as Level,
    PriorityLevelEnablement, QueuingConfiguration,
};
use kontiki_model::{Field, Report};

use crate::printers::text_or_none_cell;
use crate::strategy::{Context, KindOptions, Strategy, WritableMetadata};
use crate::validation::Errors;
use crate::validation::checks::Checks;

pub(crate) struct PriorityLevelConfiguration;

/// The only priority level of type `Exempt`.
const EXEMPT: &str = "exempt";
const SHARES_DEFAULT: i64 = 30;
const QUEUES_DEFAULT: i64 = 64;
const QUEUES_MAX: i64 = 10_000_000;
const HAND_SIZE_DEFAULT: i64 = 8;
const QUEUE_LENGTH_DEFAULT: i64 = 50;

const NOT_NEGATIVE: &str = "must be a non-negative integer";
/// The bits of a flow's hash that select its queues.
const HASH_BITS: u32 = 60;
/// An annotation that only older versions of the API have.
const PRESERVE_ZERO_SHARES_ANNOTATION: &str =
    "flowcontrol.k8s.io/v1beta3-preserve-zero-concurrency-shares";
const POSITIVE_MESSAGE: &str = "must be positive";

impl Strategy for PriorityLevelConfiguration {
    fn options(&self) -> KindOptions {
        KindOptions {
            has_generation: true,
            status_metadata: WritableMetadata::Only(&[]),
            ..KindOptions::default()
        }
    }

    fn default(&self, object: &mut Value) {
        let mut level = Level::of_mut(object);
        let mut spec = level.spec();
        if let Some(mut exempt) = spec.exempt().present() {
            exempt.nominal_concurrency_shares().default_to(0);
            exempt.lendable_percent().default_to(0);
        }
        let Some(mut limited) = spec.limited().present() else {
            return;
        };
        // 0 is valid, too: the level then has no seats (concurrent requests) of its own.
        limited
            .nominal_concurrency_shares()
            .default_to(SHARES_DEFAULT);
        limited.lendable_percent().default_to(0);
        if let Some(mut queuing) = limited.limit_response().queuing().present() {
            queuing.queues().default_zero_to(QUEUES_DEFAULT);
            queuing.hand_size().default_zero_to(HAND_SIZE_DEFAULT);
            queuing
                .queue_length_limit()
                .default_zero_to(QUEUE_LENGTH_DEFAULT);
        }
    }

    fn prepare_for_create(&self, _cx: &Context<'_>, object: &mut Value) {
        Level::of_mut(object).status().set_json(json!({}));
    }

    fn validate(&self, _cx: &Context<'_>, object: &Value) -> Errors {
        let mut errors = Errors::new();
        let annotations = Level::of(object).metadata().annotations();
        if annotations.entry(PRESERVE_ZERO_SHARES_ANNOTATION).is_set() {
            let why = format!("annotation '{PRESERVE_ZERO_SHARES_ANNOTATION}' is forbidden");
            errors.forbidden(annotations, why);
        }
        let spec = Level::of(object).spec();
        if (name(object) == EXEMPT) != spec.type_().is(PriorityLevelEnablement::Exempt) {
            errors.invalid(
                spec.type_(),
                "must be 'Exempt' if and only if `name` is 'exempt'",
            );
        }
        match errors.check_known(spec.type_()) {
            Some(PriorityLevelEnablement::Exempt) => {
                errors.check_unset(spec.limited(), "must be nil if the type is not Limited");
                errors.check_minimum(spec.exempt().nominal_concurrency_shares(), 0, NOT_NEGATIVE);
                errors.check_between(spec.exempt().lendable_percent(), 0..=100);
            }
            Some(PriorityLevelEnablement::Limited) => {
                errors.check_unset(spec.exempt(), "must be nil if the type is Limited");
                validate_limited(&mut errors, spec.limited());
            }
            None => {}
        }
        super::validate_spec_of_mandatory_object(&mut errors, PRIORITY_LEVELS, object);
        errors
    }

    fn validate_status_update(&self, _cx: &Context<'_>, new: &Value, _old: &Value) -> Errors {
        super::validate_condition_types(new)
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        let spec = Level::of(object).spec();
        let queuing = spec.limited().limit_response().queuing();
        let shares = spec.limited().nominal_concurrency_shares().opt();
        let cell = |number: Option<i64>| number.map_or_else(|| text_or_none_cell(""), Value::from);
        vec![
            spec.type_().get().into(),
            cell(shares),
            cell(queuing.queues().opt()),
            cell(queuing.hand_size().opt()),
            cell(queuing.queue_length_limit().opt()),
        ]
    }
}

fn validate_limited(errors: &mut Errors, limited: Field<'_, LimitedPriorityLevelConfiguration>) {
    if !limited.is_set() {
        return errors.required(limited, "must not be empty when type is Limited");
    }
    errors.check_minimum(limited.nominal_concurrency_shares(), 0, NOT_NEGATIVE);
    let queuing = limited.limit_response().queuing();
    match (
        errors.check_known(limited.limit_response().type_()),
        queuing.is_set(),
    ) {
        (Some(LimitResponseType::Reject), true) => errors.forbidden(
            queuing,
            "must be nil if limited.limitResponse.type is not Limited",
        ),
        (Some(LimitResponseType::Queue), false) => errors.required(
            queuing,
            "must not be empty if limited.limitResponse.type is Limited",
        ),
        (Some(LimitResponseType::Queue), true) => validate_queuing(errors, queuing),
        _ => {}
    }
    errors.check_between(limited.lendable_percent(), 0..=100);
    errors.check_minimum(
        limited.borrowing_limit_percent(),
        0,
        "if specified, must be a non-negative integer",
    );
}

fn validate_queuing(errors: &mut Errors, queuing: Field<'_, QueuingConfiguration>) {
    for number in [
        queuing.queue_length_limit(),
        queuing.queues(),
        queuing.hand_size(),
    ] {
        errors.check_minimum(number, 1, POSITIVE_MESSAGE);
    }
    let (queues, hand_size) = (queuing.queues().get(), queuing.hand_size().get());
    if queues > QUEUES_MAX {
        errors.invalid(
            queuing.queues(),
            format!("must not be greater than {QUEUES_MAX}"),
        );
    }
    if hand_size > queues.max(0) {
        errors.invalid(
            queuing.hand_size(),
            format!("should not be greater than queues ({queues})"),
        );
    } else if hand_size > 0 && !has_enough_entropy(queues, hand_size) {
        let why = format!(
            "required entropy bits of deckSize {queues} and handSize {hand_size} should not be \
             greater than {HASH_BITS}"
        );
        errors.invalid(queuing.hand_size(), why);
    }
}

/// Whether a flow's hash has enough bits for shuffle sharding: `queues` to the power of `hand` (the
/// hand size) is at most 2 to the power of the hash's bits.
fn has_enough_entropy(queues: i64, hand: i64) -> bool {
    let hands = u32::try_from(hand).ok();
    let hands = hands.and_then(|hand| queues.checked_pow(hand));
    hands.is_some_and(|hands| hands <= 1 << HASH_BITS)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{defaulted, empty_cluster_context, error_paths};

    const LEVEL: PriorityLevelConfiguration = PriorityLevelConfiguration;

    #[test]
    fn the_hand_size_fits_the_queues() {
        let o = json!({"metadata": {"name": "x"}, "spec": {"type": "Limited", "limited": {
            "limitResponse": {"type": "Queue", "queuing": {"queues": 4}},
        }}});
        let o = defaulted(&LEVEL, o);
        assert_eq!(o["spec"]["limited"]["nominalConcurrencyShares"], 30);
        assert_eq!(
            error_paths(&LEVEL.validate(&empty_cluster_context(), &o)),
            ["spec.limited.limitResponse.queuing.handSize"]
        );
    }

    #[test]
    fn only_the_exempt_level_is_exempt() {
        let error_fields = |name: &str, spec: Value| {
            error_paths(&LEVEL.validate(
                &empty_cluster_context(),
                &json!({"metadata": {"name": name}, "spec": spec}),
            ))
        };
        assert!(error_fields("exempt", json!({"type": "Exempt", "exempt": {}})).is_empty());
        assert_eq!(
            error_fields("x", json!({"type": "Exempt", "limited": {}})),
            ["spec.type", "spec.limited"]
        );
        assert_eq!(
            error_fields("exempt", json!({"type": "Limited", "exempt": {}})),
            ["spec.type", "spec.exempt", "spec.limited", "spec"]
        );
    }

    #[test]
    fn queues_and_hand_size_are_limited_by_the_hash_bits() {
        assert!(has_enough_entropy(128, 8) && has_enough_entropy(1024, 6));
        assert!(!has_enough_entropy(128, 9) && !has_enough_entropy(10_000_000, 10_000_000));
    }
}
