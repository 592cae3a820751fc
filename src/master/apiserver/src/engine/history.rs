//! Decides whether a write enters the history, and under whose name.
//!
//! The writes of people and tools do. Of the cluster's own writes only deletions do that follow
//! from one of those: they are the same user's.

use std::borrow::Cow;

use bytes::Bytes;
use kontiki_api::object;
use kontiki_api::well_known::NODES_GROUP;
use kontiki_json::Value;
use kontiki_model::{core_v1, metadata, metadata_mut};
use kontiki_raft::Op;
use kontiki_reconcile::history::{ChangeVerb, UNDO_CLIENT};
use kontiki_storage::derived::{is_derived, is_transient};
use kontiki_storage::history::{Entry, Filter, Header, diff};
use kontiki_storage::{encryption, stored};

use super::request::{RequestQuery, ResourcePath};
use super::write::MUST_NOT_EXIST;
use super::{Engine, RequestContext, TargetObject};
use crate::admission::NamespaceReader;

mod query;

pub(crate) use query::parse_query;

/// Longer names of users and clients are cut.
const NAME_BYTES_MAX: usize = 256;
const SERVICE_ACCOUNTS_GROUP: &str = "system:serviceaccounts";
/// Deletions that are read in the search for a cause. Others have names with the same hash, or are
/// of later objects of that name.
const CANDIDATES_MAX: usize = 16;

/// The client that the history names for a request; `None` if its writes are left out.
pub(crate) fn recorded_client<'a>(
    path: &ResourcePath,
    query: &RequestQuery,
    user_agent: &'a str,
) -> Option<&'a str> {
    if matches!(&*path.subresource, "status" | "binding") {
        return None;
    }
    Some(match user_agent.split('/').next().unwrap_or_default() {
        "kontiki" if query.get("fieldManager") == UNDO_CLIENT => UNDO_CLIENT,
        "Mozilla" => "browser",
        program => program,
    })
}

fn clipped(name: &str) -> Cow<'_, str> {
    name[..name.floor_char_boundary(NAME_BYTES_MAX)].into()
}

/// An object whose deletion deletes another.
struct Parent<'a> {
    group: &'a str,
    kind: &'a str,
    /// Its namespace, unless it is cluster-scoped.
    namespace: &'a str,
    name: &'a str,
    /// Empty if it is not known.
    uid: &'a str,
}

impl Engine {
    /// The operation that records a write, if it belongs into the history. `new` is the object and
    /// its encoding, or `None` for a removal.
    pub(super) async fn history_op(
        &self,
        target: TargetObject<'_>,
        new: Option<&(&Value, Bytes)>,
        expected_revision: u64,
        call: &RequestContext<'_>,
    ) -> Option<Op> {
        let (client, resource) = (call.client?, target.kind.storage_resource);
        let (group, plural) = (resource.group, resource.plural);
        let is_cluster = call.user.is_api_server() || call.user.is_in_group(NODES_GROUP);
        let ends = new.is_none_or(|(new, _)| metadata(new).is_deleting());
        if is_cluster && !ends || is_transient(group, plural) || !self.history.is_on() {
            return None;
        }
        let is_controller = is_cluster || call.user.is_in_group(SERVICE_ACCOUNTS_GROUP);
        let is_owned = |object: &Value| metadata(object).controller().is_set();
        if let (true, Some((new, _))) = (is_controller, new)
            && (is_derived(group, plural, new) || !ends && is_owned(new))
        {
            return None;
        }
        // With another revision in the cache, the transaction fails.
        let entry = match expected_revision {
            MUST_NOT_EXIST => None,
            _ => Some((target.cached_entry()).filter(|e| e.revision == expected_revision)?),
        };
        let served = entry.as_ref().map(|entry| entry.served_json());
        let served = served.transpose().ok()?;
        let is_old_needed = ends || client == UNDO_CLIENT;
        let old = (served.as_ref().filter(|_| is_old_needed)).map(|s| stored::parse(&s.bytes));
        let was_ending = old.as_ref().is_some_and(|old| metadata(old).is_deleting());
        let object = new.map(|(new, _)| *new).or(old.as_ref())?;
        let verb = match &served {
            None => ChangeVerb::Create,
            Some(_) if ends && !was_ending => ChangeVerb::Delete,
            Some(_) => ChangeVerb::Update,
        };
        // The removal of a finalizer is recorded unless a controller makes it.
        if was_ending && (is_controller || call.options.verb.is_none()) {
            return None;
        }
        let after = match (verb, new) {
            (ChangeVerb::Update, Some((_, encoded))) => encoded.clone(),
            (ChangeVerb::Update, None) => {
                let mut finalized = object.clone();
                metadata_mut(&mut finalized).finalizers().remove();
                stored::encode(&finalized)
            }
            _ => Bytes::new(),
        };
        // An undo returns the fields to their managers in a second write.
        if let (ChangeVerb::Update, Some(old), false) = (verb, &old, was_ending)
            && diff::fields(old, object).is_empty()
        {
            return None;
        }
        let mut cause = None;
        if verb == ChangeVerb::Delete {
            match is_derived(group, plural, object) {
                true if is_controller => return None,
                true => {}
                false => cause = Box::pin(self.find_cause(target, object, is_cluster)).await,
            }
            let holds_data = matches!(plural, "persistentvolumes" | "persistentvolumeclaims");
            if is_cluster && cause.is_none() && !holds_data {
                return None;
            }
        }
        let first = cause.as_ref().map(|(_, entry)| entry.header());
        let (user, client) = match first.filter(|_| is_cluster) {
            Some(first) => (first.user, first.client),
            None => (clipped(&call.user.name), clipped(client)),
        };
        let namespace = resource
            .namespaced
            .then(|| self.namespace(target.namespace));
        let namespace_uid = match (&namespace, group, plural) {
            (Some(Some(namespace)), ..) => object::uid(namespace),
            (None, "", "namespaces") => object::uid(object),
            _ => "",
        };
        let header = Header {
            user,
            client,
            verb,
            cause: cause.as_ref().map(|(revision, _)| *revision),
            group,
            version: resource.version,
            kind: resource.kind,
            resource: plural,
            namespace: target.namespace,
            namespace_uid: namespace_uid.into(),
            name: target.name.into(),
            uid: object::uid(object).into(),
            ..Header::default()
        };
        let before = served.as_ref().map_or_default(|s| s.without_revision());
        let after = stored::json(&after).unwrap_or_default();
        let is_encrypted = encryption::is_resource_encrypted(target.kind.cache.prefix());
        Some(self.history.record(header, (&before, after), is_encrypted))
    }

    /// The revision of the first deletion of those that lead to the deletion of an object, and the
    /// entry of the last.
    async fn find_cause(
        &self,
        target: TargetObject<'_>,
        object: &Value,
        is_cluster: bool,
    ) -> Option<(u64, Entry)> {
        let resource = target.kind.storage_resource;
        let is_ending = |object: &Value| metadata(object).is_deleting();
        let namespace = self.namespace(target.namespace).filter(|n| is_ending(n));
        // Decoding a definition is slow. The served kind may lag behind the cluster's finalizer.
        let custom = target.kind.custom_resource();
        let custom = custom.filter(|custom| is_cluster || custom.definition().is_terminating);
        let definition = custom.and_then(|_| {
            let definitions = ("apiextensions.k8s.io", "customresourcedefinitions");
            let kind = self.kinds.built_in_kind(definitions.0, definitions.1);
            let name = format!("{}.{}", resource.plural, resource.group);
            Some(kind.cache.get("", &name)?.decode_resident()).filter(is_ending)
        });
        let of = |(group, kind), name, uid| Parent {
            group,
            kind,
            namespace: target.namespace,
            name,
            uid,
        };
        let mut parents = Vec::new();
        for (kind, parent) in [
            (("", "Namespace"), namespace.as_deref()),
            (
                ("apiextensions.k8s.io", "CustomResourceDefinition"),
                definition.as_ref(),
            ),
        ] {
            parents.extend(parent.map(|p| of(kind, object::name(p), object::uid(p))));
        }
        parents.extend(metadata(object).owner_references().iter().map(|owner| {
            let group = owner.api_version().get().rsplit_once('/');
            let kind = (group.unwrap_or_default().0, owner.kind().get());
            of(kind, owner.name().get(), owner.uid().get())
        }));
        match (resource.group, resource.plural) {
            ("", "persistentvolumes") => {
                let claim = core_v1::PersistentVolume::of(object).spec().claim_ref();
                let kind = ("", "PersistentVolumeClaim");
                parents.push(Parent {
                    namespace: claim.namespace().get(),
                    ..of(kind, claim.name().get(), claim.uid().get())
                });
            }
            ("", "endpoints") => {
                let services = self.kinds.built_in_kind("", "services");
                let is_alone = services.cache.get(target.namespace, target.name).is_none();
                parents.extend(is_alone.then(|| of(("", "Service"), target.name, "")));
            }
            _ => {}
        }
        parents.retain(|parent| !parent.name.is_empty());
        if parents.is_empty() {
            return None;
        }
        let find = || parents.iter().find_map(|parent| self.deletion_of(parent));
        if let Some(found) = find() {
            return Some(found);
        }
        // The index may still be loading, or get the deletion just after the watch cache. Without a
        // quorum, the write fails too.
        self.history.sync().await.ok()?;
        find()
    }

    fn deletion_of(&self, parent: &Parent<'_>) -> Option<(u64, Entry)> {
        let scopes = self.history.scopes(|scope| {
            (&*scope.group, &*scope.kind) == (parent.group, parent.kind)
                && ["", parent.namespace].contains(&&*scope.namespace)
        });
        let filter = Filter {
            scopes: &scopes,
            name: parent.name,
            is_for_deletions: true,
            ..Filter::default()
        };
        let candidates = self.history.find(&filter, CANDIDATES_MAX);
        candidates.iter().find_map(|found| {
            let entry = self.history.read(found.id).ok()??;
            let header = entry.header();
            let is_meant = header.name == parent.name && ["", &header.uid].contains(&parent.uid);
            let first = header.cause.unwrap_or(found.revision);
            is_meant.then_some((first, entry))
        })
    }
}
