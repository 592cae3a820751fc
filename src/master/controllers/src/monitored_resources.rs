//! Looks up built-in resources, and lists those that the garbage collector and the quota controller
//! watch.

use kontiki_api::{Resource, catalogue};

/// A resource of the catalogue that [`catalogue::known`] lacks.
pub(crate) fn builtin_resource(group: &str, version: &str, plural: &str) -> &'static Resource {
    catalogue::by_name(group, version, plural).expect("the resource is in the catalogue")
}

/// Whether the objects of a resource can own or be owned.
pub(crate) fn is_monitored(resource: &Resource) -> bool {
    ["delete", "list", "watch"]
        .iter()
        .all(|v| resource.has_verb(v))
        && resource.plural != "events"
}

/// The resources whose objects can own or be owned: one version of each, without events.
pub(crate) fn monitored_resources() -> impl Iterator<Item = &'static Resource> {
    builtin_resources_in_one_version().filter(|r| is_monitored(r))
}

/// The built-in resources, each in one version: all versions show the same objects.
pub(crate) fn builtin_resources_in_one_version() -> impl Iterator<Item = &'static Resource> {
    let is_first = |r: &&'static Resource| {
        let mut all = catalogue::all().iter();
        let first = all.find(|o| (o.group, o.plural) == (r.group, r.plural));
        first.is_some_and(|o| std::ptr::eq(o, *r))
    };
    catalogue::all().iter().filter(is_first)
}
