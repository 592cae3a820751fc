//! Bounds and cleans what a node says, once, where it is decoded. Its texts become part of
//! conditions, and reach terminals.

use kontiki_json::{Map, Value};

/// What exceeds these limits is cut off.
const TEXT_CHARS_MAX: usize = 1024;
const ITEMS_MAX: usize = 32;
const CLIENTS_MAX: usize = 1024;
/// Larger options count as none.
const OPTIONS_BYTES_MAX: usize = 64 * 1024;

/// One line without control characters and overrides of the direction, with which a text could
/// take a terminal over.
pub fn printable(text: &str) -> String {
    let clean = |c: char| match c {
        '\n' | '\t' => ' ',
        '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => char::REPLACEMENT_CHARACTER,
        c if c.is_control() => char::REPLACEMENT_CHARACTER,
        c => c,
    };
    text.chars().map(clean).collect()
}

/// As [`printable`], and of limited length.
pub fn clean_text(text: &str) -> String {
    let end = text.char_indices().nth(TEXT_CHARS_MAX);
    printable(&text[..end.map_or(text.len(), |(end, _)| end)])
}

/// Cleans a field of a report with all that is in it, so a new field needs no code.
pub(crate) fn clean_field(name: &str, value: &Value) -> Value {
    match value {
        // They are compared with an assignment, and never shown.
        _ if name == "options" => match value.to_string().len() {
            ..=OPTIONS_BYTES_MAX => value.clone(),
            _ => Map::new().into(),
        },
        Value::String(text) => clean_text(text).into(),
        Value::Array(items) => {
            let limit = if name == "clients" {
                CLIENTS_MAX
            } else {
                ITEMS_MAX
            };
            Value::Array(
                items
                    .iter()
                    .take(limit)
                    .map(|item| clean_field("", item))
                    .collect(),
            )
        }
        Value::Object(fields) => fields
            .iter()
            .map(|(name, value)| (name.to_string(), clean_field(name, value)))
            .collect(),
        _ => value.clone(),
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::{from_value, json};

    use crate::MachineStatus;

    #[test]
    fn a_decoded_report_is_small_and_printable_and_keeps_its_options() {
        let text = "\x1b]0;\u{9b}".repeat(2000);
        let options = json!({"a": "b\n"});
        let report = json!({"version": text, "ignoredOptions": vec![&text; 90], "certificates": [{"user": text}], "options": options});
        let status: MachineStatus = from_value(json!({"observed": report})).unwrap();
        let report = status.observed.unwrap();
        assert_eq!(json!(report.options), options);
        let shown = report.ignored_options.concat()
            + &report.version
            + &report.certificates[0].certificate.user;
        assert!(shown.len() < 100_000 && !shown.contains(char::is_control));
    }
}
