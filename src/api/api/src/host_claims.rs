//! Since when an Ingress, a Gateway or a route has had each of its hostnames. The namespace with
//! the oldest claim owns a hostname.
//!
//! The creation time is not enough, because an old object can be given another namespace's
//! hostname. The API server therefore keeps [`HOSTS_ADDED_ANNOTATION`], which clients cannot write.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_json::Value;

use crate::ObjectMeta;
use crate::object::{list, text};

/// A JSON object with the time (RFC 3339) of each hostname, listener and parent of a route that an
/// update has added.
pub const HOSTS_ADDED_ANNOTATION: &str = "kontiki.dev/hosts-added";
/// The other namespaces that may use the object's hostnames, separated by commas; `*` for all.
pub const SHARE_HOSTS_ANNOTATION: &str = "kontiki.dev/share-hosts-with";
/// Further hostnames of an Ingress.
const ALIAS_ANNOTATION: &str = "nginx.ingress.kubernetes.io/server-alias";

/// The claims of one object.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostClaims {
    /// The creation time of the object.
    pub created_at: String,
    added_at: BTreeMap<String, String>,
    /// The value of [`SHARE_HOSTS_ANNOTATION`].
    pub shared_with: String,
}

impl HostClaims {
    /// The claims of the object with this metadata.
    pub fn of(metadata: &ObjectMeta) -> HostClaims {
        let annotation = |name| metadata.annotations.get(name).map_or("", String::as_str);
        HostClaims {
            created_at: metadata.creation_timestamp.clone().unwrap_or_default(),
            added_at: serde_json::from_str(annotation(HOSTS_ADDED_ANNOTATION)).unwrap_or_default(),
            shared_with: annotation(SHARE_HOSTS_ANNOTATION).to_owned(),
        }
    }

    /// When the object got this hostname, as RFC 3339 in UTC.
    pub fn since(&self, hostname: &str) -> &str {
        self.added_at.get(hostname).unwrap_or(&self.created_at)
    }

    /// When a Gateway or a ListenerSet got a listener with these values, as RFC 3339 in UTC.
    pub fn listener_since(&self, protocol: &str, port: u16, hostname: &str) -> &str {
        let of_listener = self.since(&listener_key(protocol, port.into(), hostname));
        of_listener.max(self.since(hostname))
    }

    /// When a route of this namespace got this entry of its `parentRefs`, as RFC 3339 in UTC.
    pub fn parent_since(&self, namespace: &str, parent: &Value) -> &str {
        self.since(&parent_key(namespace, parent))
    }
}

/// The items of a list in an annotation, which commas or white space separate.
pub fn list_items(text: &str) -> impl Iterator<Item = &str> {
    let items = text.split([',', ' ', '\n']).map(str::trim);
    items.filter(|item| !item.is_empty())
}

/// The hostnames of an Ingress, a Gateway or a route, in lower case. The empty name stands for
/// listeners without a hostname, through which routes claim theirs.
fn hostnames(object: &Value) -> BTreeSet<String> {
    let spec = |field| list(object, &["spec", field]).iter();
    let rules = spec("rules").map(|rule| text(rule, &["host"]));
    let listeners = spec("listeners").map(|listener| text(listener, &["hostname"]));
    let routes = spec("hostnames").filter_map(Value::as_str);
    let aliases = list_items(text(object, &["metadata", "annotations", ALIAS_ANNOTATION]));
    // An alias is served only beside a hostname.
    let has_host = rules.clone().any(|host| !host.is_empty());
    let aliases = aliases.filter(|_| has_host);
    let all = rules.chain(routes).chain(aliases);
    let all = all.filter(|name| !name.is_empty()).chain(listeners);
    all.map(str::to_lowercase).collect()
}

/// The key of an entry of `parentRefs` in the annotation, which no hostname of a route can equal.
/// It has all fields, because each decides whether the route is served.
fn parent_key(route_namespace: &str, parent: &Value) -> String {
    let [group, kind, name, section] =
        ["group", "kind", "name", "sectionName"].map(|field| text(parent, &[field]));
    let namespace = parent["namespace"].as_str().unwrap_or(route_namespace);
    let port = parent["port"].as_u64().unwrap_or(0);
    format!("{group}/{kind}/{namespace}/{name}/{section}/{port}")
}

/// The key of a listener in the annotation, which no hostname can equal.
fn listener_key(protocol: &str, port: u64, hostname: &str) -> String {
    format!("{protocol}:{port}/{hostname}")
}

/// The class that an Ingress or a Gateway names, or the Gateway that a ListenerSet names.
fn class(object: &Value) -> Option<&Value> {
    let classes = [
        &object["spec"]["gatewayClassName"],
        &object["spec"]["parentRef"],
        &object["spec"]["ingressClassName"],
        &object["metadata"]["annotations"]["kubernetes.io/ingress.class"],
    ];
    let mut classes = classes.into_iter();
    classes.find(|class| !class.is_null() && class.as_str() != Some(""))
}

/// The value of [`HOSTS_ADDED_ANNOTATION`] after an update at the time `now`; `None` if the object
/// has had all of its hostnames and parents from the start.
pub fn hosts_added(old: &Value, new: &Value, now: &str) -> Option<String> {
    let recorded = text(old, &["metadata", "annotations", HOSTS_ADDED_ANNOTATION]);
    let mut added: BTreeMap<String, String> = serde_json::from_str(recorded).unwrap_or_default();
    // A route serves a hostname through a parent since it has had both. A new parent thus dates
    // names that were dormant, and does not date those that an old parent serves.
    let namespace = text(old, &["metadata", "namespace"]);
    let keys = |object| {
        let parents = list(object, &["spec", "parentRefs"]).iter();
        let mut keys = hostnames(object);
        keys.extend(parents.map(|parent| parent_key(namespace, parent)));
        keys.extend(list(object, &["spec", "listeners"]).iter().map(|listener| {
            let [protocol, hostname] = ["protocol", "hostname"].map(|f| text(listener, &[f]));
            listener_key(protocol, listener["port"].as_u64().unwrap_or(0), hostname)
        }));
        keys
    };
    let (mut before, after) = (keys(old), keys(new));
    // The old class may not have served the names, so that another namespace has them by now.
    if class(old).is_some() && class(old) != class(new) {
        before.clear();
    }
    added.retain(|name, _| after.contains(name));
    added.extend(
        after
            .difference(&before)
            .map(|name| (name.clone(), now.to_owned())),
    );
    serde_json::to_string(&added)
        .ok()
        .filter(|_| !added.is_empty())
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn a_name_that_was_not_served_is_dated_when_it_is() {
        let ingress = |class, host| {
            json!({
                "metadata": {"annotations": {ALIAS_ANNOTATION: "alias"}},
                "spec": {"ingressClassName": class, "rules": [{"host": host}]},
            })
        };
        let served = ingress("kontiki", "host");
        for dormant in [ingress("kontiki", ""), ingress("other", "host")] {
            let added = hosts_added(&dormant, &served, "now");
            assert_eq!(added.as_deref(), Some(r#"{"alias":"now","host":"now"}"#));
        }
        assert_eq!(hosts_added(&served, &served, "now"), None);
    }

    #[test]
    fn each_new_parent_of_a_route_is_dated() {
        let route = |parents: &[&Value]| {
            let spec = json!({"hostnames": ["host"], "parentRefs": parents});
            json!({"metadata": {"namespace": "shop"}, "spec": spec})
        };
        let first = json!({"name": "web"});
        for second in [
            json!({"name": "other"}),
            json!({"name": "web", "namespace": "edge"}),
            json!({"name": "web", "sectionName": "https"}),
            json!({"name": "web", "port": 443}),
        ] {
            let added = hosts_added(&route(&[&first]), &route(&[&first, &second]), "now");
            let claims = HostClaims::of(&ObjectMeta {
                creation_timestamp: Some("created".into()),
                annotations: [(HOSTS_ADDED_ANNOTATION.into(), added.expect("a date"))].into(),
                ..ObjectMeta::default()
            });
            let since = [&first, &second].map(|parent| claims.parent_since("shop", parent));
            assert_eq!(since, ["created", "now"], "{second}");
            assert_eq!(claims.since("host"), "created");
        }
        let same = json!({"name": "web", "namespace": "shop"});
        assert_eq!(
            hosts_added(&route(&[&first]), &route(&[&same]), "now"),
            None
        );
    }
}
