//! Builds and parses the keys of the store. Objects are at
//! `/registry/<group>/<plural>/[<namespace>/]<name>`, with `core` for the core group. The part
//! after the resource's prefix, `[<namespace>/]<name>`, is the object's key in the watch cache. No
//! I/O.

use bytes::Bytes;

/// The prefix of the keys of objects.
pub const OBJECTS_PREFIX: &str = "/registry/";

/// The prefix of claims: keys that reserve a unique value, such as a cluster IP, for one object.
const CLAIMS: &str = "/claims/";

/// The prefix of the keys that change with each new object of a resource in a namespace, for writes
/// that depend on all of them.
const CREATION_MARKERS: &str = "/additions/";

/// The key that names the master whose scheduler and controllers may write (see `engine/fence.rs`).
/// Its value is not an API object.
pub const LEADER: &[u8] = b"/leader";

/// The key of the record of the cluster's encryption keys. Its value is not an API object.
pub(crate) const ENCRYPTION_KEYS_RECORD: &[u8] = b"/encryption/keys";

/// The prefix under which each master registers the encryption keys that it has; its member ID
/// follows.
pub(crate) const ENCRYPTION_MASTERS: &str = "/encryption/masters/";

/// The key of the record of rotated service account signing keys. Its value is not an API object.
pub(crate) const SERVICE_ACCOUNT_KEYS: &[u8] = b"/service-account/keys";

/// The prefix of the entries of the history.
pub(crate) const HISTORY: &str = "/history/";

/// The prefix of those entries whose objects are encrypted.
pub(crate) const ENCRYPTED_HISTORY: &str = "/history/encrypted/";

/// The prefix of the times until which changes are missing; `NAMESPACE/USER` follows.
pub(crate) const HISTORY_GAPS: &str = "/history-gaps/";

/// The key of the time since which changes are recorded.
pub(crate) const HISTORY_START: &[u8] = b"/history-start";

/// The key of an exclusive claim of an object of this resource.
pub fn claim(prefix: &str, claim: &str) -> Bytes {
    let resource = prefix.strip_prefix(OBJECTS_PREFIX).unwrap_or(prefix);
    Bytes::from(format!("{CLAIMS}{resource}{claim}"))
}

/// The key that changes with each new object of this resource in a namespace.
pub fn creation_marker((group, plural): (&str, &str), namespace: &str) -> Bytes {
    let group = group_segment(group);
    Bytes::from(format!("{CREATION_MARKERS}{group}/{plural}/{namespace}"))
}

fn group_segment(group: &str) -> &str {
    if group.is_empty() { "core" } else { group }
}

/// The prefix of a resource's keys.
pub fn resource_prefix(group: &str, plural: &str) -> String {
    format!("{OBJECTS_PREFIX}{}/{plural}/", group_segment(group))
}

/// The key of an object below the prefix of its resource.
pub fn namespaced_name(namespace: &str, name: &str) -> String {
    if namespace.is_empty() {
        name.to_owned()
    } else {
        [namespace, "/", name].concat()
    }
}

/// The key of an object.
pub fn object(prefix: &str, namespace: &str, name: &str) -> Bytes {
    let slash = if namespace.is_empty() { "" } else { "/" };
    Bytes::from([prefix, namespace, slash, name].concat())
}

/// Splits a key into the prefix of the resource and the rest.
pub fn split(key: &[u8]) -> Option<(&str, &str)> {
    let key = std::str::from_utf8(key).ok()?;
    let rest = key.strip_prefix(OBJECTS_PREFIX)?;
    let group_end = rest.find('/')? + 1;
    let plural_end = group_end + rest[group_end..].find('/')? + 1;
    Some(key.split_at(OBJECTS_PREFIX.len() + plural_end))
}

/// Splits the rest of a key into namespace and name.
pub fn split_namespaced_name(object_key: &str) -> (&str, &str) {
    object_key.split_once('/').unwrap_or(("", object_key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_split_into_their_parts() {
        let prefix = resource_prefix("", "pods");
        let key = object(&prefix, "ns", "a");
        assert_eq!(key, "/registry/core/pods/ns/a");
        assert_eq!(split(&key), Some(("/registry/core/pods/", "ns/a")));
        assert_eq!(split_namespaced_name("ns/a"), ("ns", "a"));
        assert_eq!(
            split_namespaced_name(split(b"/registry/apps/x/y").expect("a key").1),
            ("", "y")
        );
        assert_eq!(split(b"/other"), None);
    }
}
