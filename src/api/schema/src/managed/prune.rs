//! Removes the fields that a manager has applied before and no longer applies, as `prune` of
//! structured-merge-diff does.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_json::Value;

use super::compare::applied_fields;
use super::fields::FieldSet;
use super::managers::Manager;
use super::merge::{drop_nulls, without_fields};
use super::versions::{ConversionError, OtherVersions};
use crate::cursor::SchemaCursor;

/// The API versions of the object of an apply.
pub(super) struct Versions<'a, V> {
    /// The version of the apply, and its schema.
    pub(super) applied: (&'a str, SchemaCursor<'a>),
    pub(super) others: &'a V,
}

impl<'a, V: OtherVersions> Versions<'a, V> {
    /// The version that has the names of a manager's fields.
    fn of(&self, manager: &'a Manager) -> &'a str {
        match self.others.schema(&manager.api_version) {
            Some(_) if self.others.may_rename_fields() => &manager.api_version,
            _ => self.applied.0,
        }
    }

    fn cursor(&self, api_version: &str) -> Option<SchemaCursor<'a>> {
        let other = self.others.schema(api_version).map(SchemaCursor::root);
        other.or(Some(self.applied.1))
    }

    /// The fields of an object with their declared ancestors, such as `spec` for `spec.replicas`.
    fn fields(&self, object: &Value, api_version: &str) -> FieldSet {
        let cursor = self.cursor(api_version);
        applied_fields(cursor, object).with_declared_ancestors(cursor)
    }

    async fn convert(
        &self,
        mut object: Value,
        from: &str,
        to: &str,
    ) -> Result<Value, ConversionError> {
        if from == to {
            return Ok(object);
        }
        drop_nulls(self.cursor(from), &mut object);
        self.others.convert(object, to).await
    }

    /// Removes the fields of `previous` from `merged`, which has the version of the apply, unless
    /// one of the `owners` has them. The applier is among these with all fields that it has sent.
    pub(super) async fn prune(
        &self,
        merged: Value,
        previous: &'a Manager,
        owners: &[&'a Manager],
    ) -> Result<Value, ConversionError> {
        let last = self.of(previous);
        let mut owned = self.owned_by_version(owners, last);
        if previous.fields.is_subset(&owned[last]) {
            return Ok(merged);
        }
        if !self.others.may_rename_fields() {
            let versions = BTreeSet::from_iter(owners.iter().map(|o| &o.api_version));
            for fields in versions
                .iter()
                .filter_map(|v| self.translate(v, owners, &merged))
            {
                owned.entry(last).or_default().union_with(fields);
            }
        }
        let cursor = self.cursor(last);
        let given_up = previous.fields.clone().with_declared_ancestors(cursor);
        let in_last = self.convert(merged.clone(), self.applied.0, last).await?;
        let mut pruned = without_fields(cursor, &in_last, &given_up);

        // Removing an item removes all of its fields. Owned fields are restored first. That starts
        // in the previous version, because a conversion may need them.
        let (mut whole, mut current) = (in_last.clone(), last);
        for (version, owned) in owned.remove_entry(last).into_iter().chain(owned) {
            whole = self.convert(whole, current, version).await?;
            pruned = self.convert(pruned, current, version).await?;
            current = version;
            let mut removed = self.fields(&whole, version);
            removed.subtract(&self.fields(&pruned, version));
            removed.subtract(&owned.with_declared_ancestors(self.cursor(version)));
            pruned = without_fields(self.cursor(version), &whole, &removed);
        }

        // Then the fields that the applier never owned are restored.
        let pruned = self.convert(pruned, current, last).await?;
        let mut removed = self.fields(&in_last, last);
        removed.subtract(&self.fields(&pruned, last));
        let removed = removed.intersection(&given_up);
        if removed.is_empty() {
            return Ok(merged);
        }
        let pruned = without_fields(cursor, &in_last, &removed);
        self.convert(pruned, last, self.applied.0).await
    }

    /// The fields that the managers of another version own by other paths than the version of the
    /// apply has for them, such as the items of a list that is atomic only in their version.
    fn translate(&self, version: &str, owners: &[&Manager], object: &Value) -> Option<FieldSet> {
        let own = Some(SchemaCursor::root(self.others.schema(version)?));
        let mut owned = FieldSet::default();
        for owner in owners.iter().filter(|o| o.api_version == version) {
            owned.union_with(owner.fields.clone());
        }
        let applied = Some(self.applied.1);
        let mut fields = applied_fields(applied, object);
        let mut foreign = owned.intersection(&applied_fields(own, object));
        foreign.subtract(&fields);
        let rest = without_fields(own, object, &foreign);
        fields.subtract(&applied_fields(applied, &rest));
        Some(fields)
    }

    /// The owned fields in each version that has an owner, and in `last`.
    fn owned_by_version(&self, owners: &[&'a Manager], last: &'a str) -> BTreeMap<&str, FieldSet> {
        // An object is not converted without its name.
        let identity = FieldSet::from_paths(&[&["metadata", "name"], &["metadata", "namespace"]]);
        let mut owned = BTreeMap::from([(last, identity.clone())]);
        for owner in owners {
            let fields = owned.entry(self.of(owner));
            let fields = fields.or_insert_with(|| identity.clone());
            fields.union_with(owner.fields.clone());
        }
        owned
    }
}
