//! The verbs `delete` and `deletecollection`, with grace periods, finalizers and propagation
//! policies (upstream's `rest.BeforeDelete` and `Store.Delete`). Writes to the store.

use std::sync::Arc;

use futures::future::BoxFuture;
use kontiki_api::{ApiError, Resource, UserInfo, object};
use kontiki_json::{Value, json};
use kontiki_registry::GarbageCollectionPolicy;

use super::list::ResourceVersionMatch;
use super::update::{encode_with_resource_version, is_ready_for_removal, without_resource_version};
use super::write::ExtraTxnParts;
use super::{
    CONFLICT_RETRIES_MAX, Engine, List, ListOptions, RequestContext, TargetObject, metadata,
    object_modified,
};
use crate::admission::{AdmissionOperation, AdmissionRequest};
use crate::engine::options::{DeleteOptions, Propagation, WriteOptions};
use crate::kinds::kind::Kind;
use crate::storage::cache::{BodyError, Entry};

/// The finalizer that keeps an object until its dependents are orphaned.
const ORPHAN: &str = "orphan";
/// The finalizer that keeps an object until its dependents are deleted.
const FOREGROUND: &str = "foregroundDeletion";

/// The outcome of a deletion.
pub(crate) struct DeleteResult {
    pub(crate) body: DeleteResponseBody,
    /// Whether the object was removed from the store; finalizers and a grace period prevent that.
    pub(crate) is_removed: bool,
}

/// The body of the response to a deletion.
pub(crate) enum DeleteResponseBody {
    /// The object in its last state. A removed one has the revision of its `DELETED` event.
    Object(bytes::Bytes),
    /// The `Status` of success.
    Status(Value),
}

/// The write that a deletion requires.
#[derive(Debug, PartialEq)]
enum DeletePlan {
    /// The object is being deleted already.
    Unchanged,
    /// The object gets its deletionTimestamp and stays until its finalizers and grace period are
    /// over.
    SetDeletionTimestamp(Value),
    /// The object is removed; this is its last state.
    Remove(Value),
}

impl Engine {
    /// Deletes an object, or sets its deletionTimestamp.
    pub(crate) async fn delete(
        &self,
        target: TargetObject<'_>,
        options: &DeleteOptions,
        call: &RequestContext<'_>,
    ) -> Result<DeleteResult, ApiError> {
        let resource = target.kind.resource;
        if let Some(why) = target.kind.strategy.undeletable_reason(target.name) {
            return Err(ApiError::forbidden(resource, target.name, why));
        }
        options.check_supported(target.kind.kubernetes)?;
        warn_about_default_propagation(target.kind, options, call);
        for _ in 0..CONFLICT_RETRIES_MAX {
            let entry = self.get_cached_syncing_on_miss(target).await?;
            if let Some(done) = self
                .delete_entry(target.kind, &entry, options, call)
                .await?
            {
                return Ok(done);
            }
            self.wait_for_read_index().await?;
        }
        Err(object_modified(resource, target.name))
    }

    /// Deletes the object that goes with a removed one, as the Endpoints go with a Service. A
    /// failure does not undo the removal, and becomes a warning.
    pub(super) fn delete_companion<'a>(
        &'a self,
        removed: TargetObject<'a>,
        plural: &'a str,
        call: &'a RequestContext<'_>,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let kind = &self
                .kinds
                .built_in_kind(removed.kind.resource.group, plural);
            let server = UserInfo::api_server();
            let options = WriteOptions {
                skips_webhooks: true,
                ..WriteOptions::default()
            };
            let own_call = call.follow_up(&server, options);
            let (target, options) = (TargetObject { kind, ..removed }, DeleteOptions::default());
            if let Err(e) = self.delete(target, &options, &own_call).await
                && !e.is_not_found()
            {
                call.warn(vec![format!("{plural} {:?} remain: {e}", removed.name)]);
            }
        })
    }

    /// Deletes an object at this revision; `None` if it has changed meanwhile.
    async fn delete_entry(
        &self,
        kind: &Arc<Kind>,
        entry: &Entry,
        options: &DeleteOptions,
        call: &RequestContext<'_>,
    ) -> Result<Option<DeleteResult>, ApiError> {
        let old = match entry.read() {
            Err(BodyError::Compacted) => return Ok(None),
            read => read?,
        };
        let target = TargetObject {
            kind,
            namespace: &entry.namespace,
            name: &entry.name,
        };
        let plan = || plan_delete(kind, &old, options, self.now());
        // As in upstream, webhooks and policies do not see the repetition of a graceful deletion.
        // The built-in plugins do, because the answer shows the object.
        let meta = kontiki_model::metadata(&old);
        let is_being_emptied = kind.options.has_spec_finalizers
            && !kontiki_model::core_v1::Namespace::of(&old)
                .spec()
                .finalizers()
                .is_empty();
        let is_repeated = meta.is_deleting()
            && (meta.deletion_grace_period_seconds().get() > 0 || is_being_emptied)
            && plan() == DeletePlan::Unchanged;
        let repetition = is_repeated.then(|| WriteOptions {
            skips_webhooks: true,
            ..call.options.clone()
        });
        let request = AdmissionRequest {
            name: target.name,
            old_object: Some(&old),
            options: repetition.as_ref().unwrap_or(&call.options),
            delete_options: Some(options),
            ..call.admission_request(AdmissionOperation::Delete, kind, target.namespace)
        };
        let allowed = self.admit_and_validate(request, call).await;
        if let Err(e) = allowed.and_then(|_| check_preconditions(kind, &old, options)) {
            return if self.is_latest(target, entry).await? {
                Err(e)
            } else {
                Ok(None)
            };
        }
        let is_dry_run = options.dry_run || call.options.dry_run;
        let still_deleting = |object| {
            Some(DeleteResult {
                body: DeleteResponseBody::Object(object),
                is_removed: false,
            })
        };
        // The grace period starts now, however long the webhooks took.
        match plan() {
            DeletePlan::Unchanged if !self.is_latest(target, entry).await? => Ok(None),
            DeletePlan::Unchanged => Ok(still_deleting(entry.bytes()?)),
            DeletePlan::SetDeletionTimestamp(new) if is_dry_run => Ok(still_deleting(
                encode_with_resource_version(new, entry.revision),
            )),
            DeletePlan::SetDeletionTimestamp(new) => Ok(self
                .put(target, &new, entry.revision, ExtraTxnParts::default(), call)
                .await?
                .into_written()
                .and_then(still_deleting)),
            DeletePlan::Remove(new) => {
                let mut revision = entry.revision;
                if !is_dry_run {
                    let removed = if sets_deletion_timestamp(&new, &old) {
                        self.mark_and_remove(target, &new, revision, call).await?
                    } else {
                        self.remove_if_unchanged(target, revision, call).await?
                    };
                    let Some(removed_at) = removed else {
                        return Ok(None);
                    };
                    revision = removed_at;
                }
                let body = if kind.options.returns_deleted_object {
                    DeleteResponseBody::Object(encode_with_resource_version(new, revision))
                } else {
                    DeleteResponseBody::Status(success_status(kind.resource, &old))
                };
                Ok(Some(DeleteResult {
                    body,
                    is_removed: true,
                }))
            }
        }
    }

    /// Removes an object after its watchers have got its deletionTimestamp, and returns the last
    /// revision; `None` if the request has to start again. Another client may act on the mark: it
    /// removes the object, and a controller creates a new one of the same name, which has to stay.
    async fn mark_and_remove(
        &self,
        target: TargetObject<'_>,
        marked: &Value,
        revision: u64,
        call: &RequestContext<'_>,
    ) -> Result<Option<u64>, ApiError> {
        let written = self.put_if_revision_matches(target, marked, revision, call);
        let Some(mut revision) = written.await? else {
            return Ok(None);
        };
        for _ in 0..CONFLICT_RETRIES_MAX {
            if let Some(removed_at) = self.remove_if_unchanged(target, revision, call).await? {
                return Ok(Some(removed_at));
            }
            self.wait_for_read_index().await?;
            let entry = match self.get_cached(target).await {
                Err(e) if e.is_not_found() => return Ok(Some(revision)),
                entry => entry?,
            };
            let current = entry.read()?;
            if object::uid(&current) != object::uid(marked) {
                return Ok(Some(revision));
            }
            // Another deletion can add the finalizer of its propagation policy.
            if !kontiki_model::metadata(&current).finalizers().is_empty() {
                break;
            }
            revision = entry.revision;
        }
        Ok(None)
    }

    /// Deletes the selected objects and returns them as they were, in key order.
    pub(crate) async fn delete_collection(
        &self,
        kind: &Arc<Kind>,
        namespace: &str,
        mut list_options: ListOptions,
        options: &DeleteOptions,
        call: &RequestContext<'_>,
    ) -> Result<List, ApiError> {
        // Upstream lists in pages, and so exactly at the requested resourceVersion.
        if list_options.resource_version_match == ResourceVersionMatch::Unset
            && list_options.revision.is_some_and(|r| r > 0)
            && !list_options.has_negative_limit
        {
            list_options.resource_version_match = ResourceVersionMatch::Exact;
        }
        options.check_supported(kind.kubernetes)?;
        warn_about_default_propagation(kind, options, call);
        let selected = self.list(kind, namespace, &list_options).await?;
        for entry in &selected.entries {
            kontiki_cost::renew();
            self.delete_collection_item(kind, entry, options, call)
                .await?;
        }
        Ok(selected)
    }

    async fn delete_collection_item(
        &self,
        kind: &Arc<Kind>,
        entry: &Arc<Entry>,
        options: &DeleteOptions,
        call: &RequestContext<'_>,
    ) -> Result<(), ApiError> {
        let mut entry = entry.clone();
        for _ in 0..CONFLICT_RETRIES_MAX {
            if self
                .delete_entry(kind, &entry, options, call)
                .await?
                .is_some()
            {
                return Ok(());
            }
            self.wait_for_read_index().await?;
            let target = TargetObject {
                kind,
                namespace: &entry.namespace,
                name: &entry.name,
            };
            match self.get_cached(target).await {
                Err(e) if e.is_not_found() => return Ok(()),
                current => entry = current?,
            }
        }
        Err(object_modified(kind.resource, &entry.name))
    }
}

/// Adds the kind's warning, if it has one, to a deletion without a propagation policy. Jobs have
/// one, because their pods are orphaned by default.
fn warn_about_default_propagation(kind: &Kind, options: &DeleteOptions, call: &RequestContext<'_>) {
    let has_no_policy = options.propagation.is_none() && options.orphan_dependents.is_none();
    if let (true, Some(warning)) = (has_no_policy, kind.options.propagation_warning) {
        call.warn(vec![warning.into()]);
    }
}

/// The `Status` of a deletion.
fn success_status(resource: &Resource, old: &Value) -> Value {
    let mut details =
        json!({"name": object::name(old), "kind": resource.plural, "uid": object::uid(old)});
    if !resource.group.is_empty() {
        details["group"] = resource.group.into();
    }
    json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "details": details})
}

pub(super) fn check_preconditions(
    kind: &Kind,
    old: &Value,
    options: &DeleteOptions,
) -> Result<(), ApiError> {
    let resource = kind.storage_resource;
    // Upstream's message names the kind, not the resource.
    let conflict = |why: String| {
        let qualified_kind = if resource.group.is_empty() {
            resource.kind.to_owned()
        } else {
            format!("{}.{}", resource.kind, resource.group)
        };
        let mut e = ApiError::conflict(resource, object::name(old), &why);
        e.0.message = format!(
            "Operation cannot be fulfilled on {qualified_kind} {:?}: {why}",
            object::name(old)
        );
        let kind_options = &kind.options;
        // This is `details.kind` of the `Status`: the plural for Namespaces and
        // CustomResourceDefinitions.
        e.0.kind = if kind_options.has_spec_finalizers || kind_options.deletion_finalizer.is_some()
        {
            resource.plural
        } else {
            resource.kind
        }
        .into();
        Err(e)
    };
    let (uid, revision) = (
        object::uid(old),
        object::text(old, &["metadata", "resourceVersion"]),
    );
    match (&options.uid, &options.resource_version) {
        (Some(expected), _) if expected != uid => conflict(format!(
            "the UID in the precondition ({expected}) does not match the UID in record ({uid}). The object might have been deleted and then recreated"
        )),
        (_, Some(expected)) if expected != revision => conflict(format!(
            "the ResourceVersion in the precondition ({expected}) does not match the ResourceVersion in record ({revision}). The object might have been modified"
        )),
        _ => Ok(()),
    }
}

fn plan_delete(
    kind: &Kind,
    old: &Value,
    options: &DeleteOptions,
    now: jiff::Timestamp,
) -> DeletePlan {
    let mut new = without_resource_version(old);
    // Only Namespaces have `spec.finalizers`.
    if kind.options.has_spec_finalizers {
        return plan_namespace_deletion(new, options, now);
    }
    let deleting = object::get(old, &["metadata", "deletionTimestamp"]).is_some();
    if let (Some(finalizer), false) = (kind.options.deletion_finalizer, deleting) {
        return DeletePlan::SetDeletionTimestamp(mark_crd_deleted(new, finalizer, now));
    }
    let grace = kind
        .strategy
        .deletion_grace_seconds(old, options.grace_period_seconds);
    if let (true, Some(grace)) = (deleting, grace) {
        // The grace period of a running deletion can only be shortened.
        let current = object::int(old, &["metadata", "deletionGracePeriodSeconds"]).unwrap_or(0);
        if options
            .grace_period_seconds
            .is_none_or(|requested| requested >= current || grace >= current)
            && current > 0
        {
            return DeletePlan::Unchanged;
        }
    }
    let finalizers = finalizers_with_propagation(old, options, kind.options.garbage_collection);
    let has_finalizers = !finalizers.is_empty();
    set_finalizers(&mut new, &finalizers);
    let mut grace_seconds = grace.unwrap_or(0);
    if grace.is_some() || has_finalizers {
        if deleting {
            grace_seconds = shorten_grace_period(&mut new, grace_seconds, now);
        } else {
            set_deletion_timestamp(&mut new, grace_seconds, now);
        }
    }
    if grace_seconds > 0 || has_finalizers {
        return if without_resource_version(old) == new {
            DeletePlan::Unchanged
        } else {
            DeletePlan::SetDeletionTimestamp(new)
        };
    }
    DeletePlan::Remove(new)
}

/// A deleted namespace is `Terminating` until its content and finalizers are gone.
fn plan_namespace_deletion(
    mut value: Value,
    options: &DeleteOptions,
    now: jiff::Timestamp,
) -> DeletePlan {
    let before = value.clone();
    if !kontiki_model::metadata(&value).is_deleting() {
        let policy = GarbageCollectionPolicy::DeleteDependents;
        let finalizers = finalizers_with_propagation(&value, options, policy);
        set_finalizers(&mut value, &finalizers);
        let meta = metadata::get_mut(&mut value);
        meta.insert("deletionTimestamp".into(), object::time_text(now).into());
    }
    object::map_mut(&mut value, &["status"]).insert("phase".into(), "Terminating".into());
    if is_ready_for_removal(&value) {
        DeletePlan::Remove(value)
    } else if value == before {
        DeletePlan::Unchanged
    } else {
        DeletePlan::SetDeletionTimestamp(value)
    }
}

/// Marks a CustomResourceDefinition as deleted and adds the finalizer that deletes its objects.
/// Grace period and propagation policy are ignored.
fn mark_crd_deleted(mut definition: Value, finalizer: &str, now: jiff::Timestamp) -> Value {
    let mut finalizers = present_finalizers(&definition);
    if !finalizers.iter().any(|f| f == finalizer) {
        finalizers.push(finalizer.to_owned());
    }
    set_deletion_timestamp(&mut definition, 0, now);
    let meta = metadata::get_mut(&mut definition);
    meta.insert("finalizers".into(), json!(finalizers));
    meta.remove("deletionGracePeriodSeconds");
    definition
}

/// Starts the deletion of an object: sets the deletionTimestamp and the grace period, and
/// increments the generation.
fn set_deletion_timestamp(object: &mut Value, grace_seconds: i64, now: jiff::Timestamp) {
    let meta = metadata::get_mut(object);
    let deletion_time = object::time_text(seconds_after(now, grace_seconds));
    meta.insert("deletionTimestamp".into(), deletion_time.into());
    meta.insert("deletionGracePeriodSeconds".into(), grace_seconds.into());
    let generation = meta.get("generation").and_then(Value::as_i64);
    if let Some(generation) = generation.filter(|g| *g > 0) {
        meta.insert("generation".into(), (generation + 1).into());
    }
}

/// Shortens the grace period of a running deletion, and returns the period that then applies, in
/// seconds. The period still counts from the start of the deletion, and never grows.
fn shorten_grace_period(object: &mut Value, requested_seconds: i64, now: jiff::Timestamp) -> i64 {
    let current = object::int(object, &["metadata", "deletionGracePeriodSeconds"]).unwrap_or(0);
    let mut grace_seconds = current.min(requested_seconds);
    if grace_seconds < current {
        let shortening = jiff::SignedDuration::from_secs(current - grace_seconds);
        let mut deletion_time = object::text(object, &["metadata", "deletionTimestamp"])
            .parse::<jiff::Timestamp>()
            .and_then(|time| time.checked_sub(shortening))
            // A capped deletionTimestamp does not show when the deletion started.
            .unwrap_or_else(|_| seconds_after(now, grace_seconds));
        if deletion_time < now {
            // The period has expired, but a graceful deletion stays graceful, so that the kubelet
            // removes the pod.
            deletion_time = now;
            grace_seconds = grace_seconds.min(1);
        }
        let deletion_time = object::time_text(deletion_time);
        metadata::get_mut(object).insert("deletionTimestamp".into(), deletion_time.into());
    }
    metadata::get_mut(object).insert("deletionGracePeriodSeconds".into(), grace_seconds.into());
    grace_seconds
}

/// Adds seconds to a time. A time that overflows is capped.
fn seconds_after(time: jiff::Timestamp, seconds: i64) -> jiff::Timestamp {
    time.checked_add(jiff::SignedDuration::from_secs(seconds))
        .unwrap_or(jiff::Timestamp::MAX)
}

/// Whether this request has set the deletionTimestamp or changed the grace period.
fn sets_deletion_timestamp(new: &Value, old: &Value) -> bool {
    let deletion_fields = |v: &Value| {
        ["deletionTimestamp", "deletionGracePeriodSeconds"]
            .map(|k| object::get(v, &["metadata", k]).cloned())
    };
    deletion_fields(new) != deletion_fields(old)
}

fn set_finalizers(value: &mut Value, finalizers: &[String]) {
    let meta = metadata::get_mut(value);
    if finalizers.is_empty() {
        meta.remove("finalizers");
    } else {
        meta.insert("finalizers".into(), json!(finalizers));
    }
}

fn present_finalizers(value: &Value) -> Vec<String> {
    let finalizers = object::list(value, &["metadata", "finalizers"]).iter();
    finalizers
        .filter_map(Value::as_str)
        .map(str::to_owned)
        .collect()
}

/// The finalizers with those of the propagation policy. Kinds without garbage collection keep their
/// finalizers.
fn finalizers_with_propagation(
    old: &Value,
    options: &DeleteOptions,
    policy: GarbageCollectionPolicy,
) -> Vec<String> {
    let mut out = present_finalizers(old);
    if policy == GarbageCollectionPolicy::Unsupported {
        return out;
    }
    let orphans_by_default = policy == GarbageCollectionPolicy::OrphanDependents;
    let requested = match (options.propagation, options.orphan_dependents) {
        (Some(p), _) => Some(p),
        (None, Some(true)) => Some(Propagation::Orphan),
        (None, Some(false)) => Some(Propagation::Background),
        (None, None) if orphans_by_default && !out.iter().any(|f| f == FOREGROUND) => {
            Some(Propagation::Orphan)
        }
        (None, None) => None,
    };
    if requested.is_some() {
        out.retain(|f| f != ORPHAN && f != FOREGROUND);
    }
    match requested {
        Some(Propagation::Orphan) => out.push(ORPHAN.into()),
        Some(Propagation::Foreground) => out.push(FOREGROUND.into()),
        Some(Propagation::Background) | None => {}
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn propagation_adds_and_replaces_finalizers() {
        let old = json!({"metadata": {"finalizers": ["a/b", "orphan"]}});
        let with = |p| {
            finalizers_with_propagation(
                &old,
                &DeleteOptions {
                    propagation: p,
                    ..DeleteOptions::default()
                },
                GarbageCollectionPolicy::DeleteDependents,
            )
        };
        assert_eq!(with(None), ["a/b", "orphan"]);
        assert_eq!(
            with(Some(Propagation::Foreground)),
            ["a/b", "foregroundDeletion"]
        );
        assert_eq!(with(Some(Propagation::Background)), ["a/b"]);
    }

    #[test]
    fn a_huge_grace_period_is_capped() {
        let mut v = json!({"metadata": {}});
        set_deletion_timestamp(&mut v, i64::MAX, jiff::Timestamp::UNIX_EPOCH);
        let deletion_time = v["metadata"]["deletionTimestamp"].as_str();
        assert!(
            deletion_time.is_some_and(|t| t.starts_with("9999-12-30")),
            "{v}"
        );
    }

    #[test]
    fn deletion_increments_the_generation_once() {
        let mut v = json!({"metadata": {"generation": 1}});
        let now = jiff::Timestamp::from_second(0).expect("epoch");
        set_deletion_timestamp(&mut v, 30, now);
        assert_eq!(
            v["metadata"],
            json!({"generation": 2, "deletionTimestamp": "1970-01-01T00:00:30Z", "deletionGracePeriodSeconds": 30})
        );
        shorten_grace_period(&mut v, 5, now);
        assert_eq!(
            v["metadata"],
            json!({"generation": 2, "deletionTimestamp": "1970-01-01T00:00:05Z", "deletionGracePeriodSeconds": 5})
        );
    }

    #[test]
    fn a_shortened_grace_period_counts_from_the_start_of_the_deletion() {
        let at = |second| jiff::Timestamp::from_second(second).expect("a time");
        // The second request arrives 20 s after the first.
        for (first, second, deadline, grace_seconds) in [
            (30, 25, 25, 25),
            (30, 10, 20, 1),
            (30, 0, 20, 0),
            (0, 30, 0, 0),
        ] {
            let mut pod = json!({"metadata": {}});
            set_deletion_timestamp(&mut pod, first, at(0));
            assert_eq!(
                shorten_grace_period(&mut pod, second, at(20)),
                grace_seconds
            );
            let deadline = object::time_text(at(deadline));
            assert_eq!(
                pod["metadata"],
                json!({"deletionTimestamp": deadline, "deletionGracePeriodSeconds": grace_seconds})
            );
        }
    }
}
