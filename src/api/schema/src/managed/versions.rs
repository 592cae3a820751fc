//! Field ownership across API versions. A manager owns fields by their names in the version that it
//! has written, so objects are converted to that version before they are compared or pruned.

use std::collections::BTreeSet;
use std::future::{Future, ready};

use kontiki_json::Value;

use super::compare::{Comparison, compare_objects};
use super::fields::FieldSet;
use crate::cursor::SchemaCursor;
use crate::schema::Schema;

/// A conversion webhook has failed. The text is the message for the client.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ConversionError(pub String);

/// The API versions of a kind whose fields may have other names or types than in that of a write.
pub trait OtherVersions: Sync {
    /// The schema of a version, as in `autoscaling/v1`. `None` for the version of the write, and
    /// for unknown ones, which are taken to have the same fields.
    fn schema(&self, api_version: &str) -> Option<&Schema>;

    /// Whether a conversion may change the names of fields. If not, fields are removed in the
    /// version of an apply, because the others may lack some.
    fn may_rename_fields(&self) -> bool;

    /// Converts an object to the version of the write, or to one that has a schema. The object may
    /// lack required fields.
    fn convert(
        &self,
        object: Value,
        api_version: &str,
    ) -> impl Future<Output = Result<Value, ConversionError>> + Send;
}

/// The versions of a kind whose fields have the same names in all of them.
pub(super) struct SameFields;

impl OtherVersions for SameFields {
    fn schema(&self, _: &str) -> Option<&Schema> {
        None
    }

    fn may_rename_fields(&self) -> bool {
        false
    }

    fn convert(
        &self,
        object: Value,
        _: &str,
    ) -> impl Future<Output = Result<Value, ConversionError>> {
        ready(Ok(object))
    }
}

/// The changes of a write in one API version of an object.
#[derive(Clone, Debug)]
pub struct VersionChanges {
    pub(super) api_version: String,
    pub(super) changed: FieldSet,
    pub(super) removed: FieldSet,
}

impl VersionChanges {
    pub(super) fn new(api_version: &str, comparison: Comparison) -> VersionChanges {
        let mut changed = comparison.modified;
        changed.union_with(comparison.added);
        VersionChanges {
            api_version: api_version.to_owned(),
            changed,
            removed: comparison.removed,
        }
    }

    /// The changes from `old` to `new` in each of `api_versions` that is one of the other
    /// `versions`, without those of the `ignored` fields.
    ///
    /// # Errors
    /// That of [`OtherVersions::convert`].
    pub async fn in_versions(
        versions: &impl OtherVersions,
        api_versions: BTreeSet<&str>,
        (old, new): (&Value, &Value),
        ignored: Option<&FieldSet>,
    ) -> Result<Vec<VersionChanges>, ConversionError> {
        let mut all = Vec::new();
        for api_version in api_versions {
            let Some(schema) = versions.schema(api_version) else {
                continue;
            };
            let old = versions.convert(old.clone(), api_version).await?;
            let new = versions.convert(new.clone(), api_version).await?;
            let comparison = compare_objects(SchemaCursor::root(schema), &old, &new, ignored);
            all.push(VersionChanges::new(api_version, comparison));
        }
        Ok(all)
    }

    /// Those of `other` in this version if there are any, else these.
    pub(super) fn or_in_version<'a>(
        &'a self,
        api_version: &str,
        other: &'a [VersionChanges],
    ) -> &'a VersionChanges {
        let found = other.iter().find(|v| v.api_version == api_version);
        found.unwrap_or(self)
    }
}
