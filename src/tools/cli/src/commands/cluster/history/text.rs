//! Changes as text for a terminal.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use console::style;
use jiff::Timestamp;
use kontiki_json::Value;
use kontiki_reconcile::history::{Change, ChangeVerb, FieldChange, HistoryPage};
use kontiki_why::object_arguments;
use similar::{ChangeTag, TextDiff};

use crate::report::{clean_text, printable};

/// Longer pairs of values get a line each.
const ONE_LINE_CHARS_MAX: usize = 60;
/// Changed lines of one value. `-o json` has all.
const LINES_MAX: usize = 40;

/// The user, the verb and the object, as in `anna (kubectl) deleted namespace/shop`.
pub(crate) fn summary(change: &Change) -> String {
    let verb = match change.verb {
        ChangeVerb::Create => "created",
        ChangeVerb::Update => "changed",
        ChangeVerb::Delete => "deleted",
    };
    let client = match &*change.client {
        "" => String::new(),
        client => format!(" ({client})"),
    };
    format!(
        "{}{client} {verb} {}",
        change.user,
        object_arguments(change)
    )
}

fn value_text(value: &Value, is_base64: bool) -> String {
    let decoded = |text| String::from_utf8(STANDARD.decode(text).ok()?).ok();
    match value.as_str() {
        Some("") => "\"\"".to_owned(),
        Some(text) => (decoded(text).filter(|_| is_base64)).unwrap_or_else(|| text.to_owned()),
        None if value.to_string().len() <= ONE_LINE_CHARS_MAX => value.to_string(),
        None => kontiki_schema::yaml::encode(value),
    }
}

fn field_lines(field: &FieldChange, kind: &str) -> Vec<String> {
    let is_base64 = kind == "Secret" && field.path.starts_with("data.");
    let [old, new] = [&field.before, &field.after]
        .map(|value| value.as_ref().map(|value| value_text(value, is_base64)));
    let path = clean_text(&field.path);
    let both = || old.iter().chain(&new);
    if both().map(String::len).sum::<usize>() <= ONE_LINE_CHARS_MAX
        && !both().any(|text| text.contains('\n'))
    {
        let [old, new] = [old, new].map(|text| printable(text.as_deref().unwrap_or("(none)")));
        return vec![format!(
            "{path}: {} → {}",
            style(old).red(),
            style(new).green()
        )];
    }
    let [old, new] = [old, new].map(Option::unwrap_or_default);
    let mut config = TextDiff::configure();
    let diff = (config.timeout(std::time::Duration::from_millis(100))).diff_lines(&old, &new);
    let changed = diff.iter_all_changes().filter_map(|line| {
        let text = clean_text(line.value().trim_end_matches(['\n', '\r']));
        match line.tag() {
            ChangeTag::Delete => Some(style(format!("  - {text}")).red().to_string()),
            ChangeTag::Insert => Some(style(format!("  + {text}")).green().to_string()),
            ChangeTag::Equal => None,
        }
    });
    let mut lines = Vec::from_iter(std::iter::once(format!("{path}:")).chain(changed));
    if let Some(more @ 1..) = lines.len().checked_sub(1 + LINES_MAX) {
        lines.truncate(1 + LINES_MAX);
        lines.push(format!("  and {more} more lines"));
    }
    lines
}

/// The changed fields of an object of this kind, indented.
pub(crate) fn fields(fields: &[FieldChange], kind: &str) -> String {
    let lines = fields.iter().flat_map(|field| field_lines(field, kind));
    lines.map(|line| format!("    {line}\n")).collect()
}

pub(super) fn page(page: &HistoryPage, since: Option<Timestamp>) -> String {
    let mut text = String::new();
    for change in &page.changes {
        let remark = match (change.cause, change.is_erased) {
            (_, true) => ", values erased",
            (Some(_), _) => ", with what it belonged to",
            _ => "",
        };
        let (time, summary) = (format!("{:.0}", change.time), printable(&summary(change)));
        text += &format!("{}  {summary}{}\n", style(time).bold(), style(remark).dim());
        text += &fields(&change.fields, &change.kind);
    }
    if page.changes.is_empty() {
        text += "No matching changes that you may read.\n";
    }
    let note = match (page.next, page.complete_since) {
        (Some(_), _) => "There are older changes; raise --limit to see them.".to_owned(),
        (None, Some(start)) if since.is_none_or(|since| since < start) => {
            format!("Changes before {start:.0} may be missing.")
        }
        _ => return text,
    };
    text + &format!("{}\n", style(note).dim())
}

#[cfg(test)]
mod tests {
    use kontiki_json::{from_value, json};

    use super::*;

    fn shown(kind: &str, field: Value) -> String {
        let text = fields(&[from_value(field).unwrap()], kind);
        console::strip_ansi_codes(&text).into_owned()
    }

    #[test]
    fn a_short_value_takes_a_line_and_a_file_shows_its_changed_lines() {
        let short = json!({"path": "spec.replicas", "after": 2});
        assert_eq!(
            shown("Deployment", short),
            "    spec.replicas: (none) → 2\n"
        );
        let file = json!({"path": "data.a", "before": "a\nb\nc\n", "after": "a\nB\u{1b}\nc\n"});
        assert_eq!(
            shown("ConfigMap", file),
            "    data.a:\n      - b\n      + B\u{fffd}\n"
        );
        let secret = json!({"path": "data.a", "before": "b2xk", "after": "(hidden)"});
        assert_eq!(shown("Secret", secret), "    data.a: old → (hidden)\n");
    }
}
