//! Interns the names of custom resources as `&'static str`, so that they have the same types as
//! those of built-in resources.
//!
//! Each distinct name is leaked once and lives as long as the process. The leak is small: names
//! change only when an administrator changes a CustomResourceDefinition, and have at most 253
//! bytes.

use std::collections::HashSet;

use kontiki_cost::Lazy;

use kontiki_cost::Mutex;

use crate::Resource;

static TEXTS: Lazy<Mutex<HashSet<&'static str>>> = Lazy::new(Mutex::default);
static LISTS: Lazy<Mutex<HashSet<&'static [&'static str]>>> = Lazy::new(Mutex::default);
static RESOURCES: Lazy<Mutex<Vec<&'static Resource>>> = Lazy::new(Mutex::default);

/// The text with a static lifetime.
pub fn text(text: &str) -> &'static str {
    let mut table = TEXTS.lock();
    if let Some(known) = table.get(text) {
        return known;
    }
    let interned: &'static str = Box::leak(text.into());
    table.insert(interned);
    interned
}

/// The texts with a static lifetime.
pub fn list<'a>(texts: impl IntoIterator<Item = &'a str>) -> &'static [&'static str] {
    let texts: Vec<&'static str> = texts.into_iter().map(text).collect();
    let mut table = LISTS.lock();
    if let Some(known) = table.get(texts.as_slice()) {
        return known;
    }
    let interned: &'static [&'static str] = texts.leak();
    table.insert(interned);
    interned
}

/// The resource with a static lifetime. Equal resources have the same address.
pub fn resource(resource: Resource) -> &'static Resource {
    let mut table = RESOURCES.lock();
    if let Some(known) = table.iter().find(|r| ***r == resource) {
        return known;
    }
    let interned: &'static Resource = Box::leak(Box::new(resource));
    table.push(interned);
    interned
}

/// The resource of a custom kind, for a client.
pub fn custom_resource(
    api_version: &str,
    plural: &str,
    kind: &str,
    namespaced: bool,
) -> &'static Resource {
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    resource(Resource {
        group: text(group),
        version: text(version),
        plural: text(plural),
        singular: text(kind),
        kind: text(kind),
        namespaced,
        verbs: vec!["create", "delete", "get", "list", "patch", "watch"],
        subresources: Vec::new(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_names_are_kept_once() {
        let name = String::from("widgets");
        assert!(std::ptr::eq(text(&name), text("widgets")));
        assert!(std::ptr::eq(list(["w", "wi"]), list(["w", "wi"])));
        assert_eq!(list(["w", "wi"]), ["w", "wi"]);
        let widgets = || Resource {
            plural: text("widgets"),
            ..crate::catalogue::known::configmaps().clone()
        };
        assert!(std::ptr::eq(resource(widgets()), resource(widgets())));
    }
}
