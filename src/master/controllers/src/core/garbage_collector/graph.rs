//! The in-memory graph of owner references (upstream's `GraphBuilder`), and the garbage collector's
//! decision for each object. No I/O.

use std::collections::{BTreeSet, HashMap, HashSet};

use kontiki_api::{OwnerReference, Resource, catalogue};

/// The finalizer of an object whose deletion waits for its dependents.
pub const FOREGROUND_FINALIZER: &str = "foregroundDeletion";
/// The finalizer of an object whose dependents are kept.
pub const ORPHAN_FINALIZER: &str = "orphan";

/// An object in the graph.
#[derive(Clone, Debug)]
pub struct ObjectNode {
    /// The resource of the object.
    pub resource: &'static Resource,
    /// The namespace; empty for a cluster-scoped object.
    pub namespace: String,
    /// `metadata.name`.
    pub name: String,
    /// `metadata.uid`.
    pub uid: String,
    /// `metadata.resourceVersion`.
    pub resource_version: String,
    /// `metadata.ownerReferences`.
    pub owners: Vec<OwnerReference>,
    /// `metadata.finalizers`.
    pub finalizers: Vec<String>,
    /// Whether the object has a deletion timestamp.
    pub is_deleting: bool,
}

impl ObjectNode {
    fn waits_for_dependents(&self) -> bool {
        self.is_deleting && self.finalizers.iter().any(|f| f == FOREGROUND_FINALIZER)
    }

    fn orphans_dependents(&self) -> bool {
        self.is_deleting && self.finalizers.iter().any(|f| f == ORPHAN_FINALIZER)
    }

    /// Whether the object is cluster-scoped or in the namespace of the dependent. Otherwise the
    /// collector looks the owner up in the API, by name in the dependent's namespace.
    fn can_own(&self, dependent: &ObjectNode) -> bool {
        self.namespace.is_empty() || self.namespace == dependent.namespace
    }

    fn blocks_deletion_of_owner(&self, owner_uid: &str) -> bool {
        self.owners
            .iter()
            .any(|o| o.uid == owner_uid && o.block_owner_deletion == Some(true))
    }
}

/// The garbage collector's action for an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GarbageCollectorCommand {
    /// Check in the API whether these owners exist, and plan again.
    LookUpOwners(Vec<OwnerReference>),
    /// Delete the object with this propagation policy.
    Delete(&'static str),
    /// Remove the owners with these uids from the object's owner references.
    RemoveOwners(BTreeSet<String>),
    /// Enqueue the object's dependents (uids), which are deleted first.
    EnqueueDependents(Vec<String>),
    /// Remove the object from the owner references of its dependents (uids), and then its finalizer
    /// [`ORPHAN_FINALIZER`].
    OrphanDependents(Vec<String>),
    /// Remove this finalizer.
    RemoveFinalizer(&'static str),
}

/// Objects by uid, with their dependents.
#[derive(Debug, Default)]
pub struct OwnerGraph {
    nodes: HashMap<String, ObjectNode>,
    dependents: HashMap<String, BTreeSet<String>>,
    /// The custom resources, by the `apiVersion` and `kind` of their objects.
    custom_resources: HashMap<(String, &'static str), &'static Resource>,
}

/// The state of an owner of an object.
enum OwnerState {
    Exists,
    Absent,
    WaitingForDependents,
    Unknown,
}

impl OwnerGraph {
    /// Sets the versions in which a custom resource is served, the preferred version first. Returns
    /// the uids of the objects that have owners of this kind, which must be checked.
    pub fn set_served_versions(&mut self, served: &[&'static Resource]) -> Vec<String> {
        let Some(preferred) = served.first() else {
            return Vec::new();
        };
        for resource in served {
            let key = (resource.api_version(), resource.kind);
            self.custom_resources.insert(key, resource);
        }
        let is_no_longer_served = |r: &Resource| {
            (r.group, r.plural) == (preferred.group, preferred.plural)
                && !served.iter().any(|s| s.version == r.version)
        };
        // References may still name a version that is no longer served. The other versions have the
        // same objects.
        let known = self.custom_resources.values_mut();
        known
            .filter(|r| is_no_longer_served(r))
            .for_each(|r| *r = *preferred);
        // Objects that were observed in a version that is gone are removed. The informer of another
        // version adds those that still exist again.
        let nodes = self
            .nodes
            .values()
            .filter(|n| is_no_longer_served(n.resource));
        let outdated: Vec<String> = nodes.map(|n| n.uid.clone()).collect();
        let mut affected: Vec<String> = outdated.iter().flat_map(|uid| self.remove(uid)).collect();
        let is_of_kind = |o: &OwnerReference| {
            let resource = (o.kind == preferred.kind).then(|| self.resource_of(o));
            resource
                .flatten()
                .is_some_and(|r| r.group == preferred.group)
        };
        let dependents = self.nodes.values();
        let dependents = dependents.filter(|n| n.owners.iter().any(is_of_kind));
        affected.extend(dependents.map(|n| n.uid.clone()));
        affected
    }

    /// The resource of an owner; `None` if its kind is not known.
    pub fn resource_of(&self, owner: &OwnerReference) -> Option<&'static Resource> {
        let built_in = catalogue::by_api_version(&owner.api_version, &owner.kind);
        built_in.or_else(|| {
            let mut custom = self.custom_resources.iter();
            let found = custom
                .find(|((version, kind), _)| *version == owner.api_version && *kind == owner.kind);
            found.map(|(_, resource)| *resource)
        })
    }

    /// Adds or updates an object. Returns the uids of the objects to check.
    pub fn upsert(&mut self, node: ObjectNode) -> Vec<String> {
        let uid = node.uid.clone();
        let old_owners = self.nodes.get(&uid).map_or_default(|n| n.owners.clone());
        for o in &old_owners {
            self.unlink(&o.uid, &uid);
        }
        for o in &node.owners {
            self.dependents
                .entry(o.uid.clone())
                .or_default()
                .insert(uid.clone());
        }
        let mut affected = Vec::new();
        let needs_check = |o: &OwnerReference| {
            self.nodes
                .get(&o.uid)
                .is_none_or(|owner| !owner.can_own(&node) || owner.waits_for_dependents())
        };
        if node.is_deleting || node.owners.iter().any(needs_check) {
            affected.push(uid.clone());
        }
        // An owner in foreground deletion may not have to wait for this object any more.
        for o in old_owners
            .iter()
            .filter(|o| !node.blocks_deletion_of_owner(&o.uid))
        {
            affected.extend(self.uid_if_waiting(o));
        }
        self.nodes.insert(uid, node);
        affected
    }

    /// Removes a deleted object. Returns the uids of the objects to check: its dependents, and
    /// owners that waited for it.
    pub fn remove(&mut self, uid: &str) -> Vec<String> {
        let Some(node) = self.nodes.remove(uid) else {
            return Vec::new();
        };
        let mut affected: Vec<String> = self
            .dependents
            .get(uid)
            .into_iter()
            .flatten()
            .cloned()
            .collect();
        for o in &node.owners {
            self.unlink(&o.uid, uid);
            affected.extend(self.uid_if_waiting(o));
        }
        affected
    }

    /// The uid of an owner, if it waits for its dependents.
    fn uid_if_waiting(&self, owner: &OwnerReference) -> Option<String> {
        let node = self.nodes.get(&owner.uid)?;
        node.waits_for_dependents().then(|| node.uid.clone())
    }

    fn unlink(&mut self, owner: &str, dependent: &str) {
        if let Some(list) = self.dependents.get_mut(owner) {
            list.remove(dependent);
            if list.is_empty() {
                self.dependents.remove(owner);
            }
        }
    }

    /// The object with this uid.
    pub fn node(&self, uid: &str) -> Option<&ObjectNode> {
        self.nodes.get(uid)
    }

    /// The references of an object to owners that are in another namespace.
    pub fn owners_in_other_namespaces<'a>(
        &'a self,
        node: &'a ObjectNode,
    ) -> impl Iterator<Item = &'a OwnerReference> {
        let is_misplaced =
            |o: &&OwnerReference| self.nodes.get(&o.uid).is_some_and(|o| !o.can_own(node));
        node.owners.iter().filter(is_misplaced)
    }

    fn dependents_of(&self, uid: &str) -> impl Iterator<Item = &ObjectNode> {
        self.dependents
            .get(uid)
            .into_iter()
            .flatten()
            .filter_map(|d| self.nodes.get(d))
    }

    /// Whether an object in foreground deletion waits, directly or through its dependents, for
    /// `target`.
    fn waits_for(&self, from: &ObjectNode, target: &str) -> bool {
        let (mut seen, mut stack) = (HashSet::new(), vec![from]);
        while let Some(node) = stack.pop() {
            if !node.waits_for_dependents() || !seen.insert(&node.uid) {
                continue;
            }
            for d in self
                .dependents_of(&node.uid)
                .filter(|d| d.blocks_deletion_of_owner(&node.uid))
            {
                if d.uid == target {
                    return true;
                }
                stack.push(d);
            }
        }
        false
    }

    fn owner_state(
        &self,
        node: &ObjectNode,
        owner: &OwnerReference,
        existing: &HashSet<String>,
        absent: &HashSet<String>,
    ) -> OwnerState {
        let Some(resource) = self.resource_of(owner) else {
            // The existence of an owner of an unknown kind cannot be checked.
            return OwnerState::Exists;
        };
        if resource.namespaced && node.namespace.is_empty() {
            // A cluster-scoped object cannot have a namespaced owner. Such a reference is ignored.
            return OwnerState::Exists;
        }
        match self.nodes.get(&owner.uid) {
            Some(o) if !o.can_own(node) => {}
            Some(o) if o.waits_for_dependents() => return OwnerState::WaitingForDependents,
            Some(_) => return OwnerState::Exists,
            None => {}
        }
        if absent.contains(&owner.uid) {
            OwnerState::Absent
        } else if existing.contains(&owner.uid) {
            OwnerState::Exists
        } else {
            OwnerState::Unknown
        }
    }

    /// Plans the action for an object. `existing` and `absent` are uids of owners that were looked
    /// up in the API.
    pub fn plan(
        &self,
        uid: &str,
        existing: &HashSet<String>,
        absent: &HashSet<String>,
    ) -> Option<GarbageCollectorCommand> {
        let node = self.nodes.get(uid)?;
        if node.orphans_dependents() {
            let dependents = self.dependents_of(uid).map(|d| d.uid.clone()).collect();
            return Some(GarbageCollectorCommand::OrphanDependents(dependents));
        }
        if node.waits_for_dependents() {
            // Objects that own each other in a cycle would wait for each other forever.
            let mut blocking = self
                .dependents_of(uid)
                .filter(|d| d.blocks_deletion_of_owner(uid));
            if blocking.all(|d| self.waits_for(d, uid)) {
                return Some(GarbageCollectorCommand::RemoveFinalizer(
                    FOREGROUND_FINALIZER,
                ));
            }
            let undeleted = self
                .dependents_of(uid)
                .filter(|d| !d.is_deleting)
                .map(|d| d.uid.clone())
                .collect::<Vec<_>>();
            return (!undeleted.is_empty())
                .then_some(GarbageCollectorCommand::EnqueueDependents(undeleted));
        }
        if node.is_deleting || node.owners.is_empty() {
            return None;
        }
        let (mut any_existing, mut waiting, mut absent_owners, mut unknown) =
            (false, BTreeSet::new(), BTreeSet::new(), Vec::new());
        for o in &node.owners {
            match self.owner_state(node, o, existing, absent) {
                OwnerState::Exists => any_existing = true,
                OwnerState::Absent => drop(absent_owners.insert(o.uid.clone())),
                OwnerState::WaitingForDependents => drop(waiting.insert(o.uid.clone())),
                OwnerState::Unknown => unknown.push(o.clone()),
            }
        }
        if !unknown.is_empty() {
            return Some(GarbageCollectorCommand::LookUpOwners(unknown));
        }
        if any_existing {
            absent_owners.append(&mut waiting);
            return (!absent_owners.is_empty())
                .then_some(GarbageCollectorCommand::RemoveOwners(absent_owners));
        }
        let has_dependents = self.dependents_of(uid).next().is_some();
        let has_finalizer = |f: &str| node.finalizers.iter().any(|x| x == f);
        Some(GarbageCollectorCommand::Delete(
            if !waiting.is_empty() && has_dependents || has_finalizer(FOREGROUND_FINALIZER) {
                "Foreground"
            } else if has_finalizer(ORPHAN_FINALIZER) {
                "Orphan"
            } else {
                "Background"
            },
        ))
    }
}

#[cfg(test)]
mod tests {
    use kontiki_api::catalogue::known;

    use super::*;

    fn owner(kind: &str, uid: &str) -> OwnerReference {
        OwnerReference {
            api_version: "apps/v1".into(),
            kind: kind.into(),
            name: uid.into(),
            uid: uid.into(),
            controller: Some(true),
            block_owner_deletion: Some(true),
        }
    }

    fn node(uid: &str, owners: &[&str]) -> ObjectNode {
        ObjectNode {
            resource: known::pods(),
            namespace: "ns".into(),
            name: uid.into(),
            uid: uid.into(),
            resource_version: "1".into(),
            owners: owners.iter().map(|o| owner("ReplicaSet", o)).collect(),
            finalizers: Vec::new(),
            is_deleting: false,
        }
    }

    fn deleting(mut node: ObjectNode, finalizer: &str) -> ObjectNode {
        node.is_deleting = true;
        node.finalizers = vec![finalizer.into()];
        node
    }

    fn uid_set(uids: &[&str]) -> HashSet<String> {
        uids.iter().map(|u| (*u).to_owned()).collect()
    }

    #[test]
    fn an_object_is_deleted_with_its_last_owner() {
        let mut g = OwnerGraph::default();
        g.upsert(node("rs", &[]));
        assert!(
            g.upsert(node("p", &["rs"])).is_empty(),
            "its owner is there"
        );
        assert_eq!(g.plan("p", &uid_set(&[]), &uid_set(&[])), None);
        assert_eq!(g.remove("rs"), ["p"]);
        assert!(
            matches!(g.plan("p", &uid_set(&[]), &uid_set(&[])), Some(GarbageCollectorCommand::LookUpOwners(v)) if v[0].uid == "rs")
        );
        assert_eq!(
            g.plan("p", &uid_set(&[]), &uid_set(&["rs"])),
            Some(GarbageCollectorCommand::Delete("Background"))
        );
        assert_eq!(
            g.plan("p", &uid_set(&["rs"]), &uid_set(&[])),
            None,
            "the cache was behind"
        );
    }

    #[test]
    fn owners_of_custom_kinds_are_checked_once_the_kind_is_known() {
        let widgets: &'static Resource = kontiki_api::interned::resource(Resource {
            group: "example.com",
            kind: "Widget",
            ..known::configmaps().clone()
        });
        let mut g = OwnerGraph::default();
        let mut pod = node("p", &["w"]);
        pod.owners[0].api_version = "example.com/v1".into();
        pod.owners[0].kind = "Widget".into();
        g.upsert(pod);
        assert_eq!(g.plan("p", &uid_set(&[]), &uid_set(&["w"])), None);
        assert_eq!(g.set_served_versions(&[widgets]), ["p"]);
        let deleted = Some(GarbageCollectorCommand::Delete("Background"));
        assert_eq!(g.plan("p", &uid_set(&[]), &uid_set(&["w"])), deleted);
    }

    #[test]
    fn owners_in_a_version_that_is_gone_are_looked_up_in_another_one() {
        let widgets = |version| -> &'static Resource {
            kontiki_api::interned::resource(Resource {
                group: "example.com",
                version,
                plural: "widgets",
                kind: "Widget",
                ..known::configmaps().clone()
            })
        };
        let (old, new) = (widgets("v1beta1"), widgets("v1"));
        let mut g = OwnerGraph::default();
        g.set_served_versions(&[old]);
        let mut widget = node("w", &[]);
        widget.resource = old;
        g.upsert(widget);
        let mut pod = node("p", &["w"]);
        pod.owners[0].api_version = "example.com/v1beta1".into();
        pod.owners[0].kind = "Widget".into();
        g.upsert(pod.clone());
        assert!(g.set_served_versions(&[new]).contains(&"p".to_owned()));
        assert_eq!(g.resource_of(&pod.owners[0]), Some(new));
        let look_up = Some(GarbageCollectorCommand::LookUpOwners(pod.owners.clone()));
        assert_eq!(g.plan("p", &uid_set(&[]), &uid_set(&[])), look_up);
    }

    #[test]
    fn a_missing_owner_is_removed_if_another_one_exists() {
        let mut g = OwnerGraph::default();
        g.upsert(node("a", &[]));
        assert_eq!(g.upsert(node("p", &["a", "b"])), ["p"]);
        assert_eq!(
            g.plan("p", &uid_set(&[]), &uid_set(&["b"])),
            Some(GarbageCollectorCommand::RemoveOwners(
                ["b".to_owned()].into()
            ))
        );
    }

    #[test]
    fn foreground_deletion_waits_for_blocking_dependents() {
        let mut g = OwnerGraph::default();
        g.upsert(node("rs", &[]));
        g.upsert(node("p", &["rs"]));
        assert_eq!(
            g.upsert(deleting(node("rs", &[]), FOREGROUND_FINALIZER)),
            ["rs"]
        );
        assert_eq!(
            g.plan("rs", &uid_set(&[]), &uid_set(&[])),
            Some(GarbageCollectorCommand::EnqueueDependents(vec!["p".into()]))
        );
        assert_eq!(
            g.plan("p", &uid_set(&[]), &uid_set(&[])),
            Some(GarbageCollectorCommand::Delete("Background"))
        );
        g.upsert(node("child", &["p"]));
        assert_eq!(
            g.plan("p", &uid_set(&[]), &uid_set(&[])),
            Some(GarbageCollectorCommand::Delete("Foreground")),
            "it has dependents itself"
        );
        assert_eq!(g.remove("p"), ["child", "rs"]);
        assert_eq!(
            g.plan("rs", &uid_set(&[]), &uid_set(&[])),
            Some(GarbageCollectorCommand::RemoveFinalizer(
                FOREGROUND_FINALIZER
            ))
        );
    }

    #[test]
    fn foreground_deletion_of_an_owner_cycle_ends() {
        let mut g = OwnerGraph::default();
        for (uid, owner) in [("a", "c"), ("b", "a"), ("c", "b")] {
            g.upsert(node(uid, &[owner]));
        }
        let plan = |g: &OwnerGraph, uid: &str| g.plan(uid, &uid_set(&[]), &uid_set(&[]));
        g.upsert(deleting(node("a", &["c"]), FOREGROUND_FINALIZER));
        assert_eq!(
            plan(&g, "a"),
            Some(GarbageCollectorCommand::EnqueueDependents(vec!["b".into()]))
        );
        assert_eq!(
            plan(&g, "b"),
            Some(GarbageCollectorCommand::Delete("Foreground"))
        );
        g.upsert(deleting(node("b", &["a"]), FOREGROUND_FINALIZER));
        assert_eq!(
            plan(&g, "b"),
            Some(GarbageCollectorCommand::EnqueueDependents(vec!["c".into()]))
        );
        assert_eq!(
            plan(&g, "c"),
            Some(GarbageCollectorCommand::Delete("Foreground"))
        );
        assert_eq!(
            g.upsert(deleting(node("c", &["b"]), FOREGROUND_FINALIZER)),
            ["c"]
        );
        let done = Some(GarbageCollectorCommand::RemoveFinalizer(
            FOREGROUND_FINALIZER,
        ));
        assert_eq!(plan(&g, "c"), done);
        g.upsert(node("d", &["c"]));
        assert_eq!(
            plan(&g, "c"),
            Some(GarbageCollectorCommand::EnqueueDependents(vec!["d".into()])),
            "a dependent outside the cycle blocks the deletion"
        );
        let mut self_owned = deleting(node("x", &["x"]), FOREGROUND_FINALIZER);
        self_owned.name = "its own owner".into();
        g.upsert(self_owned);
        assert_eq!(plan(&g, "x"), done);
    }

    #[test]
    fn orphaned_dependents_are_kept() {
        let mut g = OwnerGraph::default();
        g.upsert(node("p", &["rs"]));
        g.upsert(deleting(node("rs", &[]), ORPHAN_FINALIZER));
        assert_eq!(
            g.plan("rs", &uid_set(&[]), &uid_set(&[])),
            Some(GarbageCollectorCommand::OrphanDependents(vec!["p".into()]))
        );
    }

    #[test]
    fn objects_with_unknown_or_invalid_owners_are_kept() {
        let mut g = OwnerGraph::default();
        let mut custom = node("p", &["x"]);
        custom.owners[0].api_version = "example.com/v1".into();
        g.upsert(custom);
        assert_eq!(g.plan("p", &uid_set(&[]), &uid_set(&["x"])), None);
        let mut cluster_scoped = node("n", &["rs"]);
        cluster_scoped.namespace.clear();
        g.upsert(cluster_scoped);
        assert_eq!(g.plan("n", &uid_set(&[]), &uid_set(&["rs"])), None);
        let mut foreign = node("rs", &[]);
        foreign.namespace = "other".into();
        g.upsert(foreign);
        assert_eq!(
            g.upsert(node("q", &["rs"])),
            ["q"],
            "an owner in another namespace does not count"
        );
        assert!(matches!(
            g.plan("q", &uid_set(&[]), &uid_set(&[])),
            Some(GarbageCollectorCommand::LookUpOwners(_))
        ));
        assert_eq!(
            g.plan("q", &uid_set(&[]), &uid_set(&["rs"])),
            Some(GarbageCollectorCommand::Delete("Background"))
        );
    }
}
