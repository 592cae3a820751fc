//! Removes secrets from a support bundle: the fields that may hold some, and then, from all texts,
//! the values of the cluster's Secrets and whatever has the form of a credential.

use std::collections::BTreeSet;

use aho_corasick::{AhoCorasick, MatchKind};
use anyhow::Result;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kontiki_json::Value;
use regex::Regex;

const REMOVED: &str = "(removed)";
/// Shorter values would match all over the logs.
const VALUE_BYTES_MIN: usize = 6;
const VALUE_BYTES_MAX: usize = 512;
/// The fields whose content is the author's choice.
const FREE_FIELDS: [&str; 10] = [
    "command",
    "args",
    "httpHeaders",
    "httpGet",
    "inline",
    "volumeAttributes",
    "parameters",
    "flexVolume",
    "mountOptions",
    "gitRepo",
];
const FREE_TEXTS: [&str; 3] = ["message", "problem", "failure"];
/// The Events that have the output or the command of a program in a container.
const EVENTS_WITH_OUTPUT: [&str; 4] = [
    "Unhealthy",
    "ProbeWarning",
    "FailedPostStartHook",
    "FailedPreStopHook",
];
/// The keys of Secrets whose values are also elsewhere, and no secret.
const PUBLIC_KEYS: [&str; 8] = [
    "namespace",
    "ca.crt",
    "tls.crt",
    "description",
    "expiration",
    "auth-extra-groups",
    "token-id",
    "username",
];
const SECRET_WORDS: [&str; 6] = ["PASS", "SECRET", "TOKEN", "KEY", "CRED", "AUTH"];
/// Private keys, JWTs, bootstrap tokens, tokens in headers, users and queries in URLs, and commands
/// in the errors of runc.
const CREDENTIALS: &str = concat!(
    r"(?s)-----BEGIN [A-Z ]*PRIVATE KEY-----.*?-----END [A-Z ]*PRIVATE KEY-----",
    r"|\beyJ[\w-]+\.[\w-]+\.[\w-]*",
    r"|\b[a-z0-9]{6}\.[a-z0-9]{16}\b",
    r"|(?<before>\b(?:Bearer|Basic) )[\w.~+/=-]{16,}",
    r#"|(?<scheme>://)[^\s/:@"]+(?::[^\s@"]*)?@"#,
    r#"|(?<exec>exec: )\\*".*?(?m:$)"#,
    r#"|(?<url>https?://[^\s?"@]+\?)[^\s"\\]+"#,
);

fn is_secret_name(name: &str) -> bool {
    let name = name.to_uppercase();
    SECRET_WORDS.iter().any(|word| name.contains(word))
}

/// Cleans the messages in an object. Its other texts stay, as a gap in them would tell a weak
/// password.
pub(super) fn redact_messages(value: &mut Value, redact: &impl Fn(&str) -> String) {
    match value {
        Value::Array(items) => items
            .iter_mut()
            .for_each(|item| redact_messages(item, redact)),
        Value::Object(fields) => {
            for (key, value) in fields {
                match value {
                    Value::String(text)
                        if FREE_TEXTS.contains(&key.as_str()) || text.contains("://") =>
                    {
                        *text = redact(text);
                    }
                    _ => redact_messages(value, redact),
                }
            }
        }
        _ => {}
    }
}

#[derive(Default)]
pub(super) struct Redactor {
    values: BTreeSet<String>,
}

impl Redactor {
    /// Each line counts, as a log may have one of them, and so do the values in a file of settings.
    fn add_value(&mut self, value: &str) {
        let settings = value.split(['\n', ',']).filter_map(|part| {
            part.split_once(['=', ':'])
                .filter(|(key, _)| is_secret_name(key))
        });
        let settings =
            settings.map(|(_, value)| value.trim_matches([' ', '"', '\'', '}', ';', '\r']));
        for mut rest in value.lines().map(str::trim).chain(settings) {
            while rest.len() >= VALUE_BYTES_MIN {
                let part;
                (part, rest) = rest.split_at(rest.floor_char_boundary(VALUE_BYTES_MAX));
                let quoted = Value::from(part).to_string();
                self.values
                    .extend([part.to_owned(), quoted[1..quoted.len() - 1].to_owned()]);
            }
        }
    }

    pub(super) fn add_secret(&mut self, secret: &Value) {
        let data = secret["data"].as_object().into_iter().flatten();
        for encoded in data
            .filter(|(key, _)| !PUBLIC_KEYS.contains(&key.as_str()))
            .filter_map(|(_, value)| value.as_str())
        {
            self.add_value(encoded);
            self.add_value(&String::from_utf8_lossy(
                &STANDARD.decode(encoded).unwrap_or_default(),
            ));
        }
    }

    /// Removes the fields of an object that may hold a secret.
    pub(super) fn strip(&mut self, value: &mut Value) {
        let fields = match value {
            Value::Array(items) => return items.iter_mut().for_each(|item| self.strip(item)),
            Value::Object(fields) => fields,
            _ => return,
        };
        fields.remove("managedFields");
        if fields
            .get("reason")
            .is_some_and(|reason| EVENTS_WITH_OUTPUT.iter().any(|r| reason == r))
            && let Some(Value::String(message)) = fields.get_mut("message")
        {
            let start = message.split([':', '(', '[']).next().unwrap_or_default();
            *message = format!("{start}: {REMOVED}");
        }
        for (key, value) in fields {
            match (key.as_str(), value) {
                (key, value) if FREE_FIELDS.contains(&key) => *value = REMOVED.into(),
                ("annotations", Value::Object(annotations)) => {
                    let is_own = |key: &str| {
                        [
                            "kontiki.dev/",
                            "deployment.kubernetes.io/",
                            "pv.kubernetes.io/",
                            "volume.kubernetes.io/",
                        ]
                        .iter()
                        .any(|p| key.starts_with(p))
                    };
                    annotations
                        .iter_mut()
                        .filter(|(key, _)| !is_own(key))
                        .for_each(|(_, value)| *value = REMOVED.into());
                }
                ("env", Value::Array(variables)) => {
                    for variable in variables
                        .iter_mut()
                        .filter(|variable| variable["value"].is_string())
                    {
                        let is_secret =
                            is_secret_name(variable["name"].as_str().unwrap_or_default());
                        let value = std::mem::replace(&mut variable["value"], REMOVED.into());
                        if is_secret {
                            self.add_value(value.as_str().unwrap_or_default());
                        }
                    }
                }
                // A container may write anything there.
                ("terminated", Value::Object(state))
                    if state.get("reason").is_some_and(|r| r != "StartError") =>
                {
                    drop(state.remove("message"));
                }
                (_, value) => self.strip(value),
            }
        }
    }

    /// Returns the function that cleans a text.
    ///
    /// # Errors
    /// There are too many values.
    pub(super) fn finish(self) -> Result<impl Fn(&str) -> String> {
        let values = AhoCorasick::builder()
            .match_kind(MatchKind::LeftmostLongest)
            .build(&self.values)?;
        let (credentials, replacements) =
            (Regex::new(CREDENTIALS)?, vec![REMOVED; self.values.len()]);
        Ok(move |text: &str| {
            values.replace_all(
                &credentials.replace_all(text, "${before}${scheme}${url}${exec}(removed)"),
                &replacements,
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn credentials_and_known_values_are_removed() {
        let mut redactor = Redactor::default();
        redactor.add_secret(&json!({"data": {"a": STANDARD.encode("first\nPLANTED \"1\""), "namespace": STANDARD.encode("default")}}));
        redactor.add_secret(&json!({"data": {"a": STANDARD.encode(format!("{}PLANTED-5\n{{\"password\":\"PLANTED-6\"}}", "x".repeat(512)))}}));
        let mut pod = json!({"event": {"reason": "Unhealthy", "message": "Readiness probe failed: PLANTED"}, "env": [{"name": "db_password", "value": "PLANTED-2"}], "args": ["PLANTED-3"], "annotations": {"a": "PLANTED-4"}});
        redactor.strip(&mut pod);
        let log = json!(
            "PLANTED \"1\" PLANTED-2 https://u:PLANTED@host/a https://host/b?PLANTED eyJa.PLANTED.c Bearer PLANTED0123456789 default \
            PLANTED-5 PLANTED-6 pg://u:PLANTED/a@db exec: \"app PLANTED\": stat app PLANTED"
        );
        let text = redactor.finish().expect("built")(&format!("{pod} {log}"));
        assert!(
            !text.contains("PLANTED") && text.contains("host/a") && text.contains("default"),
            "{text}"
        );
    }
}
