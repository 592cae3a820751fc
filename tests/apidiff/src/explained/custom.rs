//! The known differences under generated schemas, and in CEL.

use std::collections::BTreeSet;

use kontiki_api::object::text;

use super::kinds::{Side, remove_causes};
use super::{APPLY, Answers, Difference, Remove, Request, differ_only_in_managers, skip_if};

pub(super) const CAUSES: &[(&str, Remove)] = &[
    ("failing_constants", failing_constants),
    ("applied_non_scalars", applied_non_scalars),
    ("applied_nulls_without_a_type", applied_nulls_without_a_type),
    ("applied_null_keys", applied_null_keys),
    ("sum_of_duplicates", sum_of_duplicates),
    ("ratcheted_unknown_fields", ratcheted_unknown_fields),
    ("spelling_of_paths", spelling_of_paths),
];

fn failing_constants(_: &Request, answers: &mut Answers) -> bool {
    let message = text(&answers.upstream.body, &["message"]);
    let known = [
        "instantiation failed: type conversion error",
        "instantiation failed: integer overflow",
        "instantiation failed: unsigned integer overflow",
        "error during formatting",
    ];
    skip_if(known.iter().any(|k| message.contains(k)), answers)
}

fn applied_non_scalars(_: &Request, answers: &mut Answers) -> bool {
    let is_known = text(&answers.upstream.body, &["message"]).contains("expected any scalar");
    skip_if(is_known && !answers.kontiki.is_success(), answers)
}

/// Whether the request is an apply under a generated schema, and its JSON has this text.
fn is_applied(request: &Request, json: &str) -> bool {
    request.path.contains(".example.com/v")
        && request.content_type == APPLY
        && request.body.to_string().contains(json)
}

fn applied_nulls_without_a_type(request: &Request, answers: &mut Answers) -> bool {
    let is_sent = is_applied(request, ":null");
    let is_generation = |d: &Difference| {
        ["metadata.generation", "metadata.resourceVersion"]
            .iter()
            .any(|s| d.signature.starts_with(s))
    };
    is_sent
        && (remove_causes(answers, Side::Upstream, |_, m| {
            m.ends_with("self == oldSelf")
        }) || skip_if(answers.differences().iter().all(is_generation), answers))
}

fn applied_null_keys(request: &Request, answers: &mut Answers) -> bool {
    let is_sent = is_applied(request, r#""port":null"#);
    answers.diverges |= is_sent;
    skip_if(is_sent && differ_only_in_managers(answers), answers)
}

fn sum_of_duplicates(_: &Request, answers: &mut Answers) -> bool {
    text(&answers.kontiki.body, &["message"]).contains("Duplicate value")
        && remove_causes(answers, Side::Upstream, |_, m| m.contains("oldSelf + self"))
}

fn ratcheted_unknown_fields(request: &Request, answers: &mut Answers) -> bool {
    // These are the fields that generated schemas do not specify.
    let specs = format!("{}{}", request.body, answers.kontiki.body["spec"]);
    let names = [r#""other":"#, r#""kind":"A""#, r#""kind":"B""#];
    let warnings = answers.kontiki.warnings.clone();
    let is_known = names.iter().any(|name| specs.contains(name))
        && remove_causes(answers, Side::Upstream, |field, message| {
            warnings.contains(&format!("{field}: {message}"))
        });
    if is_known {
        answers
            .kontiki
            .warnings
            .clone_from(&answers.upstream.warnings);
    }
    is_known
}

fn spelling_of_paths(_: &Request, answers: &mut Answers) -> bool {
    let [expected, found] = [&answers.upstream, &answers.kontiki].map(|answer| {
        let same = |field: &str| {
            field
                .replace("4.294967296e+09", "4294967296")
                .replace("default.[", "default[")
        };
        let causes = answer.causes().into_iter();
        BTreeSet::from_iter(causes.map(|(field, reason)| (same(field), reason)))
    });
    let is_known = expected == found && answers.upstream.causes() != answers.kontiki.causes();
    skip_if(is_known, answers)
}
