//! Interns the resources that an extension server reports for a group version, as entries like
//! those of `kontiki_api::catalogue`. No I/O.
//!
//! Interned names are never freed (`kontiki_api::interned`), so their number is limited.

use std::collections::HashMap;

use kontiki_api::names::DNS_SUBDOMAIN_BYTES_MAX;
use kontiki_api::{Resource, interned};
use kontiki_json::Value;
use kontiki_model::apidiscovery_v2::{APIResourceDiscovery, ResourceScope};

/// The maximum number of resources ever interned for a group version. Kontiki's controllers ignore
/// further ones.
const RESOURCES_MAX: usize = 2000;
/// The verbs that the controllers of this program use.
const VERBS: [&str; 7] = [
    "create", "delete", "get", "list", "patch", "update", "watch",
];

/// The interned resources of a group version.
#[derive(Default)]
pub(super) struct InternedResources {
    by_plural: HashMap<&'static str, Vec<&'static Resource>>,
    count: usize,
    /// Whether the limit was exceeded; this is logged once.
    has_logged_limit: bool,
}

impl InternedResources {
    /// Returns the resource for an entry of aggregated discovery, or `None` if the limit is reached
    /// or its names are too long.
    pub(super) fn get_or_intern(
        &mut self,
        group: &'static str,
        version: &'static str,
        discovery_entry: &Value,
    ) -> Option<&'static Resource> {
        let entry = APIResourceDiscovery::of(discovery_entry);
        let (plural, singular) = (entry.resource().get(), entry.singular_resource().get());
        let kind = entry.response_kind().kind().get();
        let namespaced = entry.scope().is(ResourceScope::Namespaced);
        let is_reported = |verb: &&str| entry.verbs().contains(verb);
        let verbs: Vec<&str> = VERBS.into_iter().filter(is_reported).collect();
        let is_same = |r: &&Resource| {
            (r.singular, r.kind, r.namespaced) == (singular, kind, namespaced) && r.verbs == verbs
        };
        let known = self.by_plural.get(plural);
        if let Some(known) = known.and_then(|all| all.iter().copied().find(is_same)) {
            return Some(known);
        }
        let is_long = |name: &str| name.len() > DNS_SUBDOMAIN_BYTES_MAX;
        if self.count >= RESOURCES_MAX || [plural, singular, kind].into_iter().any(is_long) {
            if !std::mem::replace(&mut self.has_logged_limit, true) {
                tracing::warn!(
                    group,
                    version,
                    "an extension server reported too many resources or names that are too long; controllers ignore them"
                );
            }
            return None;
        }
        self.count += 1;
        let resource = interned::resource(Resource {
            group,
            version,
            plural: interned::text(plural),
            singular: interned::text(singular),
            kind: interned::text(kind),
            namespaced,
            verbs,
            subresources: Vec::new(),
        });
        let same_plural = self.by_plural.entry(resource.plural);
        same_plural.or_default().push(resource);
        Some(resource)
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn the_number_and_name_length_of_interned_resources_are_limited() {
        let mut known = InternedResources::default();
        let mut get = |name: String, verb: &str| {
            let described = json!({"resource": name, "responseKind": {"kind": "Thing"}, "scope": "Namespaced", "verbs": [verb]});
            known.get_or_intern("many.example.com", "v1", &described)
        };
        assert_eq!(get("x".repeat(300), "get"), None);
        let first = get("things".into(), "get").expect("there is room");
        assert_eq!((first.kind, first.namespaced), ("Thing", true));
        assert_eq!(first.verbs, ["get"]);
        assert_eq!(get("things".into(), "list").expect("room").verbs, ["list"]);
        for i in 2..RESOURCES_MAX {
            assert!(get(format!("things{i}"), "get").is_some());
        }
        assert_eq!(get("more".into(), "get"), None);
        assert!(std::ptr::eq(
            get("things".into(), "get").expect("known"),
            first
        ));
    }
}
