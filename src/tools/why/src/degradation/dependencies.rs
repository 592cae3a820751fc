//! Finds the Services that a pod names in its variables, arguments and ConfigMaps.

use std::collections::BTreeSet;

use kontiki_gateway::certificates::secret_text;

use super::stale::{self, Configurations};
use crate::configuration::{self, ConfigAccess, ConfigKind};
use crate::objects::Pod;

/// A variable or key with one of these in its name holds a host, even without a port or a scheme.
const HOST_WORDS: [&str; 7] = [
    "HOST", "ADDR", "SERVER", "SERVICE", "ENDPOINT", "BACKEND", "UPSTREAM",
];
/// Only the start of a longer value is searched.
const VALUE_BYTES_MAX: usize = 64 << 10;

/// The namespace and the name of what may be a Service.
pub(crate) type ServiceName = (String, String);

fn service_name(host: &str, own_namespace: &str) -> Option<ServiceName> {
    let labels = Vec::from_iter(host.trim_end_matches('.').split('.'));
    let (namespace, name) = match labels[..] {
        [name] => (own_namespace, name),
        [name, namespace] | [name, namespace, "svc", ..] | [_, name, namespace, "svc", ..] => {
            (namespace, name)
        }
        _ => return None,
    };
    let is_label = |label: &str| label.starts_with(|c: char| c.is_ascii_lowercase());
    (is_label(name) && !namespace.is_empty()).then(|| (namespace.to_owned(), name.to_owned()))
}

/// The words of a value that stand where a host does.
fn hosts<'a>(key: &str, value: &'a str) -> Vec<&'a str> {
    let value = &value[..value.floor_char_boundary(VALUE_BYTES_MAX)];
    let is_separator = |c: char| !c.is_ascii_alphanumeric() && !"-._".contains(c);
    let names_host = HOST_WORDS
        .iter()
        .any(|word| key.to_uppercase().contains(word));
    let mut found = Vec::new();
    let mut start = 0;
    for part in value.split_inclusive(is_separator) {
        let word = part.trim_end_matches(is_separator);
        let before = &value[..start];
        let after = &value[start + word.len()..];
        start += part.len();
        let port = after.strip_prefix(':');
        let has_port = port.is_some_and(|port| port.starts_with(|c: char| c.is_ascii_digit()));
        // In `scheme://user:password@host`, the host follows the last of these.
        let is_user = after
            .split(['/', ' ', '\n'])
            .next()
            .is_some_and(|rest| rest.contains('@'));
        let follows_mark = ["//", "@", "host="]
            .iter()
            .any(|mark| before.ends_with(mark));
        let is_host =
            has_port || follows_mark || word.contains(".svc") || names_host && word == value;
        if is_host && !is_user && !word.is_empty() {
            found.push(word);
        }
    }
    found
}

pub(crate) fn named_by(pod: &Pod, objects: &Configurations) -> BTreeSet<ServiceName> {
    let mut found = BTreeSet::new();
    let mut search = |key: &str, value: &str| {
        let hosts = hosts(key, value).into_iter();
        found.extend(hosts.filter_map(|host| service_name(host, &pod.metadata.namespace)));
    };
    for container in pod.containers() {
        for variable in container.env().iter() {
            search(variable.name().get(), variable.value().get());
        }
        for argument in container.command().texts().chain(container.args().texts()) {
            search("", argument);
        }
        for reference in configuration::references(pod, container) {
            let Some(object) = objects.get(pod, &reference) else {
                continue;
            };
            let secret = (reference.kind == ConfigKind::Secret).then(|| object.view().ok());
            let mut values = stale::values(object.read());
            values.retain(|key, _| reference.key.as_ref().is_none_or(|own| own == key));
            for (key, value) in values {
                let decoded = secret
                    .iter()
                    .flatten()
                    .find_map(|secret| secret_text(secret, key));
                let name = match &reference.access {
                    ConfigAccess::Variable(name) => name,
                    _ => key,
                };
                search(name, decoded.as_deref().unwrap_or(value));
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_words_in_the_place_of_a_host_name_services() {
        for (key, value, want) in [
            ("DB_HOST", "db", "own/db"),
            ("DB_USER", "db", ""),
            ("URL", "postgres://app:1234@db.data:5432/shop", "data/db"),
            (
                "a.conf",
                "größe 1; proxy_pass http://api/;\nserver cache:11211;",
                "own/api own/cache",
            ),
            ("", "--peer=db-0.db.data.svc.cluster.local", "data/db"),
            ("", "https://www.example.com/api and 10.0.0.1:80", ""),
        ] {
            let names = hosts(key, value)
                .into_iter()
                .filter_map(|host| service_name(host, "own"));
            let names =
                Vec::from_iter(names.map(|(namespace, name)| format!("{namespace}/{name}")));
            assert_eq!(names.join(" "), want, "{value}");
        }
    }
}
