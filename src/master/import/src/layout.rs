//! Says what a key of the old store is.
//!
//! Objects are at `/registry/PLURAL/[NAMESPACE/]NAME`. The group precedes the plural for custom
//! resources, their definitions and APIServices, and a few resources have older names.

use kontiki_api::{Resource, catalogue};
use kontiki_apiserver::built_in_resources;
use kontiki_registry::storage_resource;

use crate::findings::LeftOutReason;
use crate::name::ResourceName;

const PREFIX: &str = "/registry/";
const KINE_HEALTH_KEY: &[u8] = b"/registry/health";
/// The resources whose keys do not have their plural name.
const RENAMED: [(&str, &str, &str); 5] = [
    ("controllers/", "", "replicationcontrollers"),
    ("ingress/", "networking.k8s.io", "ingresses"),
    ("minions/", "", "nodes"),
    ("services/endpoints/", "", "endpoints"),
    ("services/specs/", "", "services"),
];
/// The built-in groups that are in the keys, as other servers within the API server store them.
const GROUPS_IN_KEYS: [&str; 2] = ["apiextensions.k8s.io", "apiregistration.k8s.io"];
/// The starts of the keys that are no objects to import.
const LEFT_OUT: [(&str, LeftOutReason); 10] = [
    ("/registry/masterleases/", LeftOutReason::ApiServerLeases),
    (
        "/registry/peerserverleases/",
        LeftOutReason::ApiServerLeases,
    ),
    ("/registry/ranges/", LeftOutReason::AllocationBitmaps),
    ("/registry/podsecuritypolicy/", LeftOutReason::RemovedKind),
    ("/registry/podpresets/", LeftOutReason::RemovedKind),
    ("compact_rev_key", LeftOutReason::StoreBookkeeping),
    ("gap-", LeftOutReason::StoreBookkeeping),
    ("/bootstrap/", LeftOutReason::K3sBootstrap),
    ("k3s/", LeftOutReason::K3sBootstrap),
    ("rke2/", LeftOutReason::K3sBootstrap),
];

/// What a key is.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum KeyClass<'a> {
    /// An object of a built-in resource, with its `[NAMESPACE/]NAME`.
    BuiltIn(ResourceName, &'a str),
    /// The same for a custom resource.
    Custom(ResourceName, &'a str),
    LeftOut(LeftOutReason),
}

pub(crate) fn classify(key: &[u8]) -> KeyClass<'_> {
    if key == KINE_HEALTH_KEY {
        return KeyClass::LeftOut(LeftOutReason::StoreBookkeeping);
    }
    let is_left_out = |(start, _): &&(&str, LeftOutReason)| key.starts_with(start.as_bytes());
    if let Some((_, reason)) = LEFT_OUT.iter().find(is_left_out) {
        return KeyClass::LeftOut(*reason);
    }
    let path = str::from_utf8(key)
        .ok()
        .and_then(|k| k.strip_prefix(PREFIX));
    let class = path.and_then(classify_path);
    class.unwrap_or(KeyClass::LeftOut(LeftOutReason::Foreign))
}

fn classify_path(path: &str) -> Option<KeyClass<'_>> {
    for (start, group, plural) in RENAMED {
        if let Some(name) = path.strip_prefix(start) {
            return Some(KeyClass::BuiltIn(ResourceName::new(group, plural), name));
        }
    }
    let (first, rest) = path.split_once('/')?;
    if !first.contains('.') {
        let mut resources = catalogue::all().iter();
        let known = resources.find(|r| r.plural == first && r.has_verb("watch"));
        let group = known.map_or("", |resource| resource.group);
        return Some(KeyClass::BuiltIn(ResourceName::new(group, first), rest));
    }
    let (plural, name) = rest.split_once('/')?;
    let resource = ResourceName::new(first, plural);
    Some(match GROUPS_IN_KEYS.contains(&first) {
        true => KeyClass::BuiltIn(resource, name),
        false => KeyClass::Custom(resource, name),
    })
}

/// The version in which Kontiki stores a built-in resource; `None` if it does not serve it.
pub(crate) fn built_in_storage(name: &ResourceName) -> Option<&'static Resource> {
    let served = built_in_resources().find(|r| name.is(r.group, r.plural) && r.has_verb("watch"));
    served.map(storage_resource)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_that_the_fixtures_lack_are_told_apart() {
        let left_out = KeyClass::LeftOut;
        for (key, class) in [
            (
                &b"/bootstrap/0123"[..],
                left_out(LeftOutReason::K3sBootstrap),
            ),
            (b"k3s/apiaddresses", left_out(LeftOutReason::K3sBootstrap)),
            (b"/calico/ipam/v2/a", left_out(LeftOutReason::Foreign)),
            (b"/registry/pods/\xff", left_out(LeftOutReason::Foreign)),
            (
                b"/registry/a.example.com/b",
                left_out(LeftOutReason::Foreign),
            ),
            (
                b"/registry/health.example.com/checks/a/b",
                KeyClass::Custom(ResourceName::new("health.example.com", "checks"), "a/b"),
            ),
            (
                b"/registry/leasecandidates/a/b",
                KeyClass::BuiltIn(
                    ResourceName::new("coordination.k8s.io", "leasecandidates"),
                    "a/b",
                ),
            ),
        ] {
            assert_eq!(classify(key), class);
        }
    }
}
