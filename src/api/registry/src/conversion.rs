//! Conversion of resources that are served in several versions or groups. Objects are stored in one
//! version, and converted for each request. Part of the API server; no I/O.

use kontiki_api::{Resource, catalogue};
use kontiki_json::Value;

use crate::kinds::strategy;

/// The resource in whose version the objects of `served` are stored.
pub fn storage_resource(served: &'static Resource) -> &'static Resource {
    let stored = strategy(served.group, served.plural).storage_version(served.group_version());
    catalogue::by_name(stored.group, stored.version, served.plural).unwrap_or(served)
}

/// Converts an object between two versions of its kind.
pub fn convert(object: &mut Value, from: &Resource, to: &Resource) {
    if std::ptr::eq(from, to) {
        return;
    }
    if let Some(object) = object.as_object_mut() {
        object.insert("apiVersion".into(), to.api_version().into());
        strategy(from.group, from.plural).convert(object, from.group_version(), to.group_version());
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn events_keep_their_content_in_both_groups() {
        let core = catalogue::known::events();
        let new = catalogue::by_name("events.k8s.io", "v1", "events").expect("in the catalogue");
        assert!(std::ptr::eq(storage_resource(new), core));
        let event = json!({"apiVersion": "v1", "kind": "Event", "involvedObject": {"name": "x"}, "message": "m"});
        let mut v = event.clone();
        convert(&mut v, core, new);
        assert_eq!(
            v,
            json!({"apiVersion": "events.k8s.io/v1", "kind": "Event", "regarding": {"name": "x"}, "note": "m"})
        );
        convert(&mut v, new, core);
        assert_eq!(v, event);
    }
}
