//! What a master keeps in memory of each entry: enough to select, authorize and remove entries
//! without reading them.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::sync::Arc;

use jiff::Timestamp;
use kontiki_cost::RwLock;
use kontiki_raft::{Observer, Revision, StatePart, StoreChange};
use kontiki_reconcile::history::ChangeVerb;
use tokio::sync::{Notify, SetOnce};

use super::entry::{EntryId, Header};

/// The objects of one resource in one namespace, on which a user has a permission or not.
#[derive(Debug, PartialEq, Eq, Hash)]
pub struct Scope {
    /// The API group.
    pub group: Box<str>,
    /// The plural name of the resource.
    pub resource: Box<str>,
    /// Its kind.
    pub kind: Box<str>,
    /// See [`Header::scope_namespace`].
    pub namespace: Box<str>,
    /// Tells namespaces of the same name apart.
    pub namespace_uid: Box<str>,
}

#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct Author {
    pub(super) user: Arc<str>,
    pub(super) client: Box<str>,
}

/// An entry in the index.
#[derive(Clone, Debug)]
pub struct Found {
    /// The entry.
    pub id: EntryId,
    /// The revision of its change.
    pub revision: u64,
    /// The scope of its object.
    pub scope: Arc<Scope>,
    pub(super) author: Arc<Author>,
    /// The size of its key and value; 0 once it is removed.
    pub(super) bytes: u32,
    pub(super) name_hash: u16,
    pub(super) is_deletion: bool,
}

/// Selects entries. Empty and absent fields select all.
#[derive(Clone, Copy, Debug, Default)]
pub struct Filter<'a> {
    /// Entries in these scopes; none if it is empty.
    pub scopes: &'a [Arc<Scope>],
    /// The name of the object.
    pub name: &'a str,
    /// The name of the user.
    pub user: &'a str,
    /// Entries after this time.
    pub since: Option<Timestamp>,
    /// Entries before this revision.
    pub before: Option<u64>,
    /// Whether only deletions are wanted.
    pub is_for_deletions: bool,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Size {
    pub(super) bytes: u64,
    pub(super) entries: usize,
    pub(super) oldest: Option<Timestamp>,
}

#[derive(Default)]
struct Entries {
    /// In the order of their revisions.
    all: Vec<Found>,
    bytes: u64,
    oldest: Option<Timestamp>,
    scopes: HashSet<Arc<Scope>>,
    authors: HashSet<Arc<Author>>,
}

#[derive(Default)]
pub(super) struct Index {
    entries: RwLock<Entries>,
    loaded: SetOnce<()>,
    grown: Notify,
}

fn name_hash(name: &str) -> u16 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(name) as u16
}

fn intern<T: Eq + Hash>(known: &mut HashSet<Arc<T>>, value: T) -> Arc<T> {
    known.get(&value).cloned().unwrap_or_else(|| {
        let value = Arc::new(value);
        known.insert(value.clone());
        value
    })
}

impl Entries {
    /// An entry that cannot be decrypted is in a scope without a resource, and so only expires.
    fn add(&mut self, key: &[u8], value: &[u8], revision: Revision) {
        let Some(id) = EntryId::parse(key) else {
            return;
        };
        let header = Header::parse(value).map_or_default(|(header, _)| header);
        // Most entries follow one of the same scope and author.
        let last = self.all.last();
        let scope = last.map(|last| &last.scope).filter(|scope| {
            (&*scope.group, &*scope.resource, &*scope.kind)
                == (header.group, header.resource, header.kind)
                && *scope.namespace == *header.scope_namespace()
                && *scope.namespace_uid == *header.namespace_uid
        });
        let scope = scope.cloned().unwrap_or_else(|| {
            let scope = Scope {
                group: header.group.into(),
                resource: header.resource.into(),
                kind: header.kind.into(),
                namespace: header.scope_namespace().into(),
                namespace_uid: (*header.namespace_uid).into(),
            };
            intern(&mut self.scopes, scope)
        });
        let author = last.map(|last| &last.author);
        let author = author.filter(|a| *a.user == *header.user && *a.client == *header.client);
        let author = author.cloned().unwrap_or_else(|| {
            let author = Author {
                user: (*header.user).into(),
                client: (*header.client).into(),
            };
            intern(&mut self.authors, author)
        });
        let bytes = u32::try_from(key.len() + value.len()).expect("values are limited");
        // Doubling would take too much memory.
        if self.all.len() == self.all.capacity() {
            self.all.reserve_exact(self.all.len() / 8 + 64);
        }
        self.all.push(Found {
            id,
            revision: revision.0,
            scope,
            author,
            bytes,
            name_hash: name_hash(&header.name),
            is_deletion: header.verb == ChangeVerb::Delete,
        });
        self.bytes += u64::from(bytes);
        self.oldest = Some(self.oldest.map_or(id.time(), |t| t.min(id.time())));
    }

    /// Applies a removal, an erasure or a new encryption.
    fn resize(&mut self, change: &StoreChange) {
        let revision = change.create_revision.0;
        let Ok(at) = self.all.binary_search_by_key(&revision, |e| e.revision) else {
            return;
        };
        let bytes = (change.value.as_ref()).map_or(0, |value| change.key.len() + value.len());
        let entry = &mut self.all[at];
        self.bytes = self.bytes + bytes as u64 - u64::from(entry.bytes);
        entry.bytes = u32::try_from(bytes).expect("values are limited");
    }

    fn drop_removed(&mut self) {
        self.all.retain(|entry| entry.bytes > 0);
        self.all.shrink_to(self.all.len() * 2);
        self.oldest = self.all.iter().map(|e| e.id).min().map(EntryId::time);
        self.scopes.retain(|scope| Arc::strong_count(scope) > 1);
        self.authors.retain(|author| Arc::strong_count(author) > 1);
    }
}

impl Observer for Index {
    fn replace_state(&self, parts: Vec<StatePart<'_>>, _: Revision) {
        let mut entries = Entries::default();
        for stored in parts.into_iter().flatten() {
            entries.add(&stored.key, &stored.value, stored.create_revision);
        }
        entries.all.sort_unstable_by_key(|entry| entry.revision);
        *self.entries.write() = entries;
        let _is_first = self.loaded.set(());
    }

    fn apply_changes(&self, changes: &[Arc<StoreChange>]) {
        let mut entries = self.entries.write();
        for change in changes {
            match (&change.previous, &change.value) {
                (None, Some(value)) => entries.add(&change.key, value, change.revision),
                _ => entries.resize(change),
            }
        }
        if changes.iter().any(|change| change.value.is_none()) {
            entries.drop_removed();
        }
        self.grown.notify_one();
    }
}

impl Index {
    pub(super) async fn loaded(&self) {
        self.loaded.wait().await;
    }

    pub(super) async fn grown(&self) {
        self.grown.notified().await;
    }

    pub(super) fn size(&self) -> Size {
        let entries = self.entries.read();
        Size {
            bytes: entries.bytes,
            entries: entries.all.len(),
            oldest: entries.oldest,
        }
    }

    pub(super) fn scopes(&self, is_wanted: impl Fn(&Scope) -> bool) -> Vec<Arc<Scope>> {
        let entries = self.entries.read();
        let readable = entries.scopes.iter().filter(|s| !s.resource.is_empty());
        readable.filter(|scope| is_wanted(scope)).cloned().collect()
    }

    pub(super) fn find(&self, filter: &Filter<'_>, limit: usize) -> Vec<Found> {
        if filter.scopes.is_empty() {
            return Vec::new();
        }
        let mut scopes = Vec::from_iter(filter.scopes.iter().map(Arc::as_ptr));
        scopes.sort_unstable();
        let name = (!filter.name.is_empty()).then(|| name_hash(filter.name));
        let entries = self.entries.read();
        let before = filter.before.unwrap_or(u64::MAX);
        let end = entries.all.partition_point(|e| e.revision < before);
        let matching = entries.all[..end].iter().rev().filter(|entry| {
            name.is_none_or(|name| name == entry.name_hash)
                && (entry.is_deletion || !filter.is_for_deletions)
                && scopes.binary_search(&Arc::as_ptr(&entry.scope)).is_ok()
                && (filter.user.is_empty() || *entry.author.user == *filter.user)
                && filter.since.is_none_or(|since| entry.id.time() > since)
        });
        matching.take(limit).cloned().collect()
    }

    pub(super) fn largest_user(&self) -> Option<Arc<str>> {
        let entries = self.entries.read();
        let mut bytes_by_user: HashMap<&Arc<str>, u64> = HashMap::new();
        for entry in &entries.all {
            *bytes_by_user.entry(&entry.author.user).or_default() += u64::from(entry.bytes);
        }
        let largest = bytes_by_user.into_iter().max_by_key(|(_, bytes)| *bytes);
        largest.map(|(user, _)| user.clone())
    }

    /// The namespaces that have other entries than these.
    pub(super) fn namespaces_without(&self, ids: &BTreeSet<EntryId>) -> HashSet<Box<str>> {
        let entries = self.entries.read();
        let others = entries.all.iter().filter(|entry| !ids.contains(&entry.id));
        let names: HashSet<&str> = others.map(|entry| &*entry.scope.namespace).collect();
        names.into_iter().map(Box::from).collect()
    }

    /// A copy, because writes wait for the lock.
    pub(super) fn all(&self) -> Vec<Found> {
        self.entries.read().all.clone()
    }
}
