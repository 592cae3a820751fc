//! Compares the answers of the two servers. The wording of messages is not compared, except where
//! nothing else tells what admission or CEL has found.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use kontiki_api::object::{list, text};
use kontiki_json::{Value, json};
use regex::Regex;

use super::answer::Answer;

/// Further differences between two bodies usually follow from the first ones.
const BODY_DIFFERENCES_MAX: usize = 4;

/// The length of the part of a message that tells refusals without causes apart.
const MESSAGE_CHARS_MAX: usize = 60;

/// Mark the messages that [`finding_difference`] compares.
const FINDING_WORDS: [&str; 4] = ["PodSecurity", "usage per ", "ratio per ", "quota: "];

/// Precedes the value of a CEL expression in a cause.
pub(super) const RESULT: &str = "result: ";

/// The answers to one request.
#[derive(Clone, Debug, Default)]
pub(super) struct Answers {
    pub(super) upstream: Answer,
    pub(super) kontiki: Answer,
    /// Whether a known difference may leave the servers with different objects. Such a change is
    /// not kept, and such a write ends its case.
    pub(super) diverges: bool,
    /// Upstream's answer to an empty patch, if it has refused a patch for causes of its own.
    pub(super) unchanged: Answer,
}

/// One way in which two answers differ.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Difference {
    /// The same for all specimens of the difference: without indexes, keys and values.
    pub(super) signature: String,
    /// The values of this specimen, if the answers' summaries do not show them.
    pub(super) detail: String,
}

impl Answers {
    /// The differences; those in acceptance hide those that follow from it.
    pub(super) fn differences(&self) -> Vec<Difference> {
        let Answers {
            upstream, kontiki, ..
        } = self;
        let mut signatures = BTreeSet::new();
        let expected = upstream.causes();
        for cause in expected.symmetric_difference(&kontiki.causes()) {
            let side = side(expected.contains(cause));
            signatures.insert(format!("{}: {} only {side}", general(cause.0), cause.1));
        }
        if signatures.is_empty() && upstream.code != kontiki.code {
            let refusal = if upstream.is_success() {
                kontiki
            } else {
                upstream
            };
            let why = gist(text(&refusal.body, &["message"]));
            let (expected, found) = (upstream.code, kontiki.code);
            signatures.insert(format!("status {found} instead of {expected}: {why}"));
        }
        if signatures.is_empty() && upstream.media_type != kontiki.media_type {
            let (expected, found) = (&upstream.media_type, &kontiki.media_type);
            signatures.insert(format!("media type {found:?} instead of {expected:?}"));
        }
        let mut differences = Vec::new();
        if signatures.is_empty() {
            differences = body_differences(&upstream.body, &kontiki.body);
            signatures.extend(warning_difference(&upstream.warnings, &kontiki.warnings));
        }
        if differences.is_empty() && signatures.is_empty() {
            signatures.extend(finding_difference(upstream, kontiki));
        }
        differences.extend(cel_difference(upstream, kontiki));
        differences.extend(signatures.into_iter().map(|signature| Difference {
            signature,
            detail: String::new(),
        }));
        differences
    }
}

fn side(is_upstream: bool) -> &'static str {
    if is_upstream {
        "upstream"
    } else {
        "in Kontiki"
    }
}

fn warning_difference(upstream: &[String], kontiki: &[String]) -> Option<String> {
    let (more, fewer) = match upstream.len().cmp(&kontiki.len()) {
        std::cmp::Ordering::Equal => return None,
        std::cmp::Ordering::Greater => (upstream, kontiki),
        std::cmp::Ordering::Less => (kontiki, upstream),
    };
    let extra = more.iter().find(|w| !fewer.contains(w)).unwrap_or(&more[0]);
    let side = side(upstream.len() > kontiki.len());
    Some(format!("{} (warning only {side})", gist(extra)))
}

/// Compares the words in which Pod Security, LimitRanges and quotas say what they have found. Their
/// order does not count, as upstream lists resources in a random one.
fn finding_difference(upstream: &Answer, kontiki: &Answer) -> Option<String> {
    let quota = |answer: &Answer| {
        let (_, rest) = text(&answer.body, &["message"]).split_once("quota: ")?;
        rest.split([',', ':']).next().map(str::to_owned)
    };
    // Upstream names any of the quotas that refuse a write.
    if quota(upstream)
        .zip(quota(kontiki))
        .is_some_and(|(a, b)| a != b)
    {
        return None;
    }
    let [expected, found] = [upstream, kontiki].map(|answer| {
        let refusal = text(&answer.body, &["message"]).split_once("is forbidden: ");
        let texts = refusal.map(|(_, why)| why).into_iter();
        let texts = texts.chain(answer.warnings.iter().map(String::as_str));
        let findings = texts.filter(|t| FINDING_WORDS.iter().any(|word| t.contains(word)));
        let words = findings.flat_map(|finding| finding.split([' ', ',', '[', ']']));
        let mut words = Vec::from_iter(words.filter(|word| !word.is_empty()));
        words.sort_unstable();
        words
    });
    (expected != found).then(|| "other findings of admission".to_owned())
}

/// Compares the value or the estimated cost of a CEL expression that refusals name.
fn cel_difference(upstream: &Answer, kontiki: &Answer) -> Option<Difference> {
    let [expected, found] = [upstream, kontiki].map(|a| list(&a.body, &["details", "causes"]));
    let markers = [
        ("value", RESULT),
        ("cost", "rule cost exceeds budget by factor of "),
    ];
    markers.into_iter().find_map(|(name, marker)| {
        let [expected, found] = [expected, found].map(|causes| {
            let mut messages = causes.iter().map(|cause| text(cause, &["message"]));
            messages.find_map(|m| m.split_once(marker)?.1.split(" (try").next())
        });
        (expected != found).then(|| Difference {
            signature: format!("another {name} in CEL"),
            detail: format!("{name}: upstream {expected:?}, Kontiki {found:?}"),
        })
    })
}

fn body_differences(upstream: &Value, kontiki: &Value) -> Vec<Difference> {
    let is_status = upstream["kind"] == "Status" || upstream.is_string();
    let mut changes = changes(upstream, kontiki);
    changes.retain(|change| {
        let is_wording = |p: &&str| change.pointer.starts_with(p);
        let is_cause = ["/message", "/details/causes", "/details/name"]
            .iter()
            .any(is_wording);
        let is_other_text = change.pointer.is_empty() && kontiki.is_string();
        !(is_status && (is_cause || is_other_text) || change.pointer.ends_with("/object/message"))
    });
    let is_ownership = |change: &Change<'_>| change.pointer.contains("/managedFields");
    if !changes.iter().all(is_ownership) {
        changes.retain(|change| !is_ownership(change));
    }
    let difference = |change: &Change<'_>| {
        let how = match (change.old, change.new) {
            (Some(_), Some(_)) => "differs".to_owned(),
            (old, _) => format!("only {}", side(old.is_some())),
        };
        let shown = |v: Option<&Value>| v.map_or("absent".to_owned(), Value::to_string);
        let (expected, found) = (shown(change.old), shown(change.new));
        Difference {
            signature: format!("{}: value {how}", general_pointer(&change.pointer)),
            detail: format!("{}: upstream {expected}, Kontiki {found}", change.pointer),
        }
    };
    changes
        .iter()
        .take(BODY_DIFFERENCES_MAX)
        .map(difference)
        .collect()
}

/// A field path without its indexes and keys.
pub(super) fn general(field: &str) -> String {
    static INDEX: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r"\[[^\]]*\]").expect("the pattern is valid"));
    INDEX.replace_all(field, "").into_owned()
}

/// A JSON pointer as a field path, without indexes and what are probably keys of maps.
fn general_pointer(pointer: &str) -> String {
    let is_field = |s: &&str| {
        let name = s.strip_prefix("f:").unwrap_or(s);
        name.len() > 1
            && name.starts_with(char::is_lowercase)
            && name.chars().all(char::is_alphanumeric)
    };
    pointer
        .split('/')
        .filter(is_field)
        .collect::<Vec<_>>()
        .join(".")
}

/// The start of a message, without quoted values and numbers.
fn gist(message: &str) -> String {
    static VALUE: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r#" ?"(\\.|[^"])*"|[0-9]+"#).expect("the pattern is valid"));
    let message = general(&VALUE.replace_all(message, ""));
    let (field, rest) = message.split_once(": ").unwrap_or(("", &message));
    let rest: String = rest.chars().take(MESSAGE_CHARS_MAX).collect();
    format!("{field}: {rest}")
        .trim_start_matches(": ")
        .to_owned()
}

/// A place where two documents differ.
#[derive(Debug)]
struct Change<'a> {
    pointer: String,
    old: Option<&'a Value>,
    new: Option<&'a Value>,
}

/// The changes from one document to another, in an order in which they can be applied.
fn changes<'a>(old: &'a Value, new: &'a Value) -> Vec<Change<'a>> {
    fn collect<'a>(change: Change<'a>, all: &mut Vec<Change<'a>>) {
        let mut descend = |key: &str, old: Option<&'a Value>, new: Option<&'a Value>| {
            if old != new {
                let pointer = format!("{}/{}", change.pointer, escape(key));
                collect(Change { pointer, old, new }, all);
            }
        };
        match (change.old, change.new) {
            (Some(Value::Object(old)), Some(Value::Object(new))) => {
                for key in old
                    .keys()
                    .chain(new.keys().filter(|k| !old.contains_key(k)))
                {
                    descend(key, old.get(key), new.get(key));
                }
            }
            (Some(Value::Array(old)), Some(Value::Array(new))) => {
                for i in (0..new.len()).chain((new.len()..old.len()).rev()) {
                    descend(&i.to_string(), old.get(i), new.get(i));
                }
            }
            (old, new) if old != new => all.push(change),
            _ => {}
        }
    }
    let mut all = Vec::new();
    let whole = Change {
        pointer: String::new(),
        old: Some(old),
        new: Some(new),
    };
    collect(whole, &mut all);
    all
}

/// A key as a part of a JSON pointer.
pub(super) fn escape(key: &str) -> String {
    key.replace('~', "~0").replace('/', "~1")
}

/// The JSON patch from one document to another.
pub(super) fn json_patch(old: &Value, new: &Value) -> Value {
    let operation = |Change { pointer, old, new }| match (old, new) {
        (_, None) => json!({"op": "remove", "path": pointer}),
        (None, new) => json!({"op": "add", "path": pointer, "value": new}),
        (_, new) => json!({"op": "replace", "path": pointer, "value": new}),
    };
    changes(old, new).into_iter().map(operation).collect()
}

#[cfg(test)]
mod tests {
    use kontiki_schema::patch;

    use super::*;

    fn answer(code: u16, body: Value) -> Answer {
        Answer {
            code,
            body,
            ..Answer::default()
        }
    }

    fn refusal(field: &str, message: &str) -> Answer {
        let cause = json!({"field": field, "reason": "FieldValueInvalid", "message": message});
        answer(
            422,
            json!({"kind": "Status", "message": message, "details": {"causes": [cause]}}),
        )
    }

    fn signatures(upstream: Answer, kontiki: Answer) -> Vec<String> {
        let differences = Answers {
            upstream,
            kontiki,
            ..Answers::default()
        }
        .differences();
        differences.into_iter().map(|d| d.signature).collect()
    }

    #[test]
    fn fields_of_causes_are_compared_and_their_wording_is_not() {
        let expected = || refusal("spec.ports[1].name", "one");
        assert!(signatures(expected(), refusal("spec.ports[1].name", "other")).is_empty());
        assert_eq!(
            signatures(expected(), refusal("spec.ports[0].name", "one")).len(),
            2
        );
        assert_eq!(
            signatures(expected(), answer(201, json!({}))),
            ["spec.ports.name: FieldValueInvalid only upstream"]
        );
    }

    #[test]
    fn a_repeated_cause_counts_once() {
        let once = || refusal("metadata.labels", "one");
        let mut twice = once();
        let cause = twice.body["details"]["causes"][0].clone();
        twice.body["details"]["causes"] = json!([cause.clone(), cause]);
        assert!(signatures(twice, once()).is_empty());
    }

    #[test]
    fn codes_defaults_and_the_number_of_warnings_are_compared() {
        let port = |port: Value| answer(201, json!({"spec": {"ports": [port]}}));
        assert_eq!(
            signatures(port(json!({})), port(json!({"protocol": "TCP"}))),
            ["spec.ports.protocol: value only in Kontiki"]
        );
        let warned = |text: &str| Answer {
            warnings: vec![text.into()],
            ..port(json!({}))
        };
        assert!(signatures(warned("one"), warned("other")).is_empty());
        assert_eq!(
            signatures(warned("spec.ports[3]: \"a\" is old"), port(json!({}))),
            ["spec.ports: is old (warning only upstream)"]
        );
        assert_eq!(
            signatures(answer(409, json!({"message": "gone"})), port(json!({}))),
            ["status 201 instead of 409: gone"]
        );
    }

    #[test]
    fn a_json_patch_leads_from_one_document_to_the_other() {
        let one = json!({"a": [1, 2, 3], "b/c": {"d": 1}, "e": [], "f": 1});
        let other = json!({"a": [2], "b/c": {"~": null}, "e": [1, {}], "f": {}});
        for (old, new) in [(&one, &other), (&other, &one)] {
            let operations = patch::json::parse_patch(json_patch(old, new).to_string().as_bytes());
            let mut patched = old.clone();
            patch::json::apply(&mut patched, operations.expect("valid")).expect("it applies");
            assert_eq!(&patched, new);
        }
    }
}
