//! The parts of an object's metadata that controllers read (`metav1.ObjectMeta`).

use std::collections::BTreeMap;

use crate::view;
use serde::{Deserialize, Serialize};

/// A reference from a dependent to its owner.
#[view(of = meta_v1::OwnerReference, PartialEq, Eq, Serialize, omit_empty)]
pub struct OwnerReference {
    /// `group/version` of the owner.
    pub api_version: String,
    /// Kind of the owner.
    pub kind: String,
    /// Name of the owner.
    pub name: String,
    /// Uid of the owner.
    pub uid: String,
    /// Whether the owner is the managing controller.
    pub controller: Option<bool>,
    /// Whether foreground deletion of the owner waits for this dependent.
    pub block_owner_deletion: Option<bool>,
}

/// A view of an object's metadata for controllers. Other fields are skipped, so a view must not be
/// written back.
#[view(of = meta_v1::ObjectMeta, PartialEq, Eq, Serialize, omit_empty)]
#[allow(
    missing_docs,
    reason = "the fields are metav1.ObjectMeta's; times are RFC 3339 text"
)]
pub struct ObjectMeta {
    pub name: String,
    pub generate_name: String,
    pub namespace: String,
    pub uid: String,
    pub resource_version: String,
    pub generation: i64,
    pub creation_timestamp: Option<String>,
    pub deletion_timestamp: Option<String>,
    pub deletion_grace_period_seconds: Option<i64>,
    pub labels: BTreeMap<String, String>,
    pub annotations: BTreeMap<String, String>,
    pub owner_references: Vec<OwnerReference>,
    pub finalizers: Vec<String>,
}

impl ObjectMeta {
    /// The owner that manages this object, if it has one.
    pub fn controller(&self) -> Option<&OwnerReference> {
        self.owner_references
            .iter()
            .find(|o| o.controller == Some(true))
    }

    /// `namespace/name`, or the name alone for a cluster-scoped object.
    pub fn key(&self) -> String {
        if self.namespace.is_empty() {
            self.name.clone()
        } else {
            format!("{}/{}", self.namespace, self.name)
        }
    }

    /// Whether the object is being deleted.
    pub fn is_deleting(&self) -> bool {
        self.deletion_timestamp.is_some()
    }
}

/// Reads an explicit `null` as the default, as Go does for slices and maps. For use in
/// `deserialize_with`.
///
/// # Errors
/// The errors of the value's own deserialization.
pub fn null_is_default<'de, D: serde::Deserializer<'de>, T: Default + Deserialize<'de>>(
    d: D,
) -> Result<T, D::Error> {
    Ok(Option::<T>::deserialize(d)?.unwrap_or_default())
}

/// Whether a value is empty. For use in `skip_serializing_if`.
pub fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[test]
fn a_view_takes_null_and_missing_fields_for_empty() {
    #[view(unchecked, PartialEq)]
    struct Example {
        host_name: String,
        by_name: BTreeMap<String, Vec<i32>>,
        #[serde(rename = "podIPs")]
        ips: Vec<String>,
        metadata: ObjectMeta,
    }
    let decode = |text| serde_json::from_str::<Example>(text).expect("it is valid");
    assert_eq!(
        decode(r#"{"byName": null, "podIPs": null, "metadata": null, "other": 1}"#),
        Example::default()
    );
    assert_eq!(decode(r#"{"hostName": "a"}"#).host_name, "a");
    let named = decode(r#"{"metadata": {"name": "a", "labels": {}}}"#).metadata;
    assert_eq!(
        kontiki_json::json!(named),
        kontiki_json::json!({"name": "a"})
    );
}
