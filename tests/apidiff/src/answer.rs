//! [`Answer`]: a decoded response, without the values that differ from server to server.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use kontiki_api::object::{list, text};
use kontiki_json::{Value, json};
use kontiki_schema::{protobuf, yaml};
use regex::Regex;

/// The kinds whose status a controller in the API server writes at a time of its own.
pub(super) const KINDS_WITH_CONTROLLERS: [&str; 4] = [
    "APIService",
    "CustomResourceDefinition",
    "FlowSchema",
    "ServiceCIDR",
];

/// Uids, times of this century's remaining decades (generated times are earlier or later), ages in
/// tables, and the random suffixes of generated names.
static VARYING_TEXT: LazyLock<Regex> = LazyLock::new(|| {
    let patterns = [
        "[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}",
        "20(2[5-9]|[3-9][0-9])-[0-9-]{5}T[0-9:.]+Z",
        "^[0-9]+s$",
        "^kube-api-access-.{5}$",
    ];
    Regex::new(&patterns.join("|")).expect("the patterns are valid")
});

/// Cluster IPs and node ports in tables.
static ALLOCATED_CELL: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"^10\.(9[6-9]|1[01][0-9])\.[0-9.]+$|:3[0-9]{4}/").expect("the pattern is valid")
});

/// A response.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Answer {
    /// The HTTP status, or 0 if the request got no answer.
    pub(super) code: u16,
    pub(super) media_type: String,
    pub(super) warnings: Vec<String>,
    /// The events of a watch are a list; what cannot be decoded is a string.
    pub(super) body: Value,
}

impl Answer {
    pub(super) fn is_success(&self) -> bool {
        (200..300).contains(&self.code)
    }

    /// The fields and reasons of the causes of a refusal.
    pub(super) fn causes(&self) -> BTreeSet<(&str, &str)> {
        let causes = list(&self.body, &["details", "causes"]).iter();
        causes
            .map(|c| (text(c, &["field"]), text(c, &["reason"])))
            .collect()
    }
}

/// Decodes the body of a response.
pub(super) fn decode(media_type: &str, bytes: &[u8]) -> Value {
    let decoded = if protobuf::is_protobuf(bytes) {
        protobuf::decode(bytes).ok().map(|d| d.object)
    } else if media_type.contains("yaml") {
        yaml::parse(bytes).ok()
    } else {
        let values = serde_json::Deserializer::from_slice(bytes).into_iter();
        match values.collect::<Result<Vec<Value>, _>>() {
            Ok(mut one) if one.len() == 1 && one[0].get("object").is_none() => one.pop(),
            Ok(mut events) => {
                // A server may send other bookmarks at any time.
                events.retain(|e| {
                    e["type"] != "BOOKMARK" || !e["object"]["metadata"]["annotations"].is_null()
                });
                Some(events.into())
            }
            Err(_) => None,
        }
    };
    decoded.unwrap_or_else(|| String::from_utf8_lossy(bytes).into())
}

/// The values that one server has chosen during a case, in the order of their first appearance.
#[derive(Debug, Default)]
pub(super) struct ServerValues {
    uids: Vec<String>,
    versions: Vec<String>,
    continue_token: String,
}

impl ServerValues {
    /// Replaces the placeholders in a query or a body.
    pub(super) fn substitute(&self, text: String) -> String {
        if !text.contains('$') {
            return text;
        }
        let placeholders = [
            ("$FIRST_UID", self.uids.first()),
            ("$UID", self.uids.last()),
            ("$FIRST_VERSION", self.versions.first()),
            ("$VERSION", self.versions.last()),
            ("$CONTINUE", Some(&self.continue_token)),
        ];
        placeholders.into_iter().fold(text, |text, (name, value)| {
            text.replace(name, value.map_or("", String::as_str))
        })
    }

    /// Records the server's own values in a body, and replaces them by values that are the same for
    /// both servers. A `resourceVersion` becomes its number in the case, which shows whether a
    /// request has changed the object.
    pub(super) fn normalize(&mut self, value: &mut Value) {
        if let Some(name) = generated_name(value) {
            let same = value.to_string().replace(&name, "GENERATED");
            *value = serde_json::from_str(&same).unwrap_or_default();
        }
        if KINDS_WITH_CONTROLLERS.contains(&text(value, &["kind"])) {
            value["status"] = Value::Null;
            value["metadata"]["resourceVersion"] = Value::Null;
            if let Some(managers) = value["metadata"]["managedFields"].as_array_mut() {
                managers.retain(|m| m["subresource"] != "status");
            }
        }
        if value["kind"] == "ResourceQuotaList" {
            // The versions and managers of fixtures depend on earlier cases.
            let quotas = list(value, &["items"]).iter();
            *value = quotas.map(|quota| quota["status"].clone()).collect();
        }
        match value {
            Value::Array(items) => items.iter_mut().for_each(|item| self.normalize(item)),
            Value::Object(fields) => {
                if let Some(metadata) = fields.get_mut("metadata") {
                    self.normalize_metadata(metadata);
                }
                for (name, field) in fields {
                    self.normalize(field);
                    normalize_field(name, field);
                }
            }
            Value::String(text) if VARYING_TEXT.is_match(text) => {
                *text = VARYING_TEXT.replace_all(text, "VARIES").into_owned();
            }
            _ => {}
        }
    }

    fn normalize_metadata(&mut self, metadata: &mut Value) {
        let uid = text(metadata, &["uid"]);
        let is_stored = VARYING_TEXT.is_match(uid) && metadata["resourceVersion"].is_string();
        if is_stored {
            number_of(&mut self.uids, uid);
        }
        let is_list = metadata["name"].is_null();
        if let Some(Value::String(version)) = metadata.get_mut("resourceVersion") {
            if is_stored {
                *version = format!("#{}", number_of(&mut self.versions, version));
            } else if is_list && !version.is_empty() {
                *version = "VARIES".into();
            }
        }
        if let Some(Value::String(token)) = metadata.get_mut("continue") {
            self.continue_token = std::mem::replace(token, "VARIES".into());
        }
    }
}

/// The position of a value in a list, to which it is added if it is new.
fn number_of(known: &mut Vec<String>, value: &str) -> usize {
    known.iter().position(|k| k == value).unwrap_or_else(|| {
        known.push(value.to_owned());
        known.len() - 1
    })
}

/// The name of an object, if it can have come from its `generateName`.
fn generated_name(object: &Value) -> Option<String> {
    let metadata = object.get("metadata")?;
    let prefix = metadata.get("generateName")?.as_str()?;
    let name = metadata.get("name")?.as_str()?;
    (name.len() == prefix.len().min(58) + 5).then(|| name.to_owned())
}

fn normalize_field(name: &str, field: &mut Value) {
    match (name, field) {
        // Their order depends on whether two writes fall into the same second.
        ("managedFields", Value::Array(managers)) => managers.sort_by_cached_key(|m| {
            ["manager", "operation", "subresource", "apiVersion"].map(|k| m[k].to_string())
        }),
        ("f:volumes", Value::Object(volumes)) => {
            volumes.retain(|key, _| !key.contains("kube-api-access-"));
        }
        ("f:ownerReferences", Value::Object(owners)) => {
            let same = |(key, owner): (String, _)| (VARYING_TEXT.replace(&key, "").into(), owner);
            *owners = std::mem::take(owners).into_iter().map(same).collect();
        }
        ("resourceRules" | "nonResourceRules", Value::Array(rules)) => {
            rules.sort_by_cached_key(Value::to_string);
        }
        ("cells", Value::Array(cells)) => {
            for cell in cells {
                if let Value::String(text) = cell {
                    *text = ALLOCATED_CELL.replace_all(text, "ALLOCATED").into_owned();
                }
            }
        }
        ("clusterIPs", Value::Array(addresses)) => {
            for address in addresses {
                normalize_field("clusterIP", address);
            }
        }
        ("clusterIP" | "nodePort" | "healthCheckNodePort", field) if *field != "None" => {
            *field = json!("ALLOCATED");
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_servers_own_values_are_replaced_and_can_be_sent_back() {
        let normalized = |uid: &str, versions: [&str; 2], suffix: &str| {
            let mut values = ServerValues::default();
            let answers = versions.map(|version| {
                let mut object = json!({"metadata": {
                    "generateName": "a-", "name": format!("a-{suffix}"), "uid": uid,
                    "resourceVersion": version, "labels": {"job": format!("a-{suffix}")}}});
                values.normalize(&mut object);
                object
            });
            let sent = values.substitute("$UID $FIRST_VERSION $VERSION".into());
            assert_eq!(sent, format!("{uid} {}", versions.join(" ")));
            answers
        };
        let uid = "11111111-2222-3333-4444-555555555555";
        let changed = normalized(uid, ["7", "9"], "bcdfg");
        assert_eq!(
            changed,
            normalized(&uid.replace('1', "a"), ["3", "4"], "xxxxx")
        );
        assert_ne!(changed, normalized(uid, ["3", "3"], "bcdfg"));
    }
}
