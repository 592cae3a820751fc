//! [`CacheFilter`]: matches cached objects and events against the namespace, label selector and
//! field selector of a list or watch. No I/O.

use std::sync::Arc;

use kontiki_api::field::selector;
use kontiki_api::{Resource, labels};
use kontiki_storage::keys;

use super::entry::Entry;
use super::event::{CacheEvent, EventKind, WatcherEvent};
use super::reduction::Reduction;

/// Namespace, labels and fields that an object must have.
#[derive(Clone, Debug, Default)]
pub(crate) struct CacheFilter {
    namespace: Box<str>,
    labels: labels::Selector,
    fields: selector::Selector,
    cluster_scoped: bool,
    /// The form in which the watcher gets the objects.
    pub(crate) reduction: Option<Reduction>,
}

/// The most selective part of a filter that watchers are indexed by.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum WatchScope {
    All,
    Namespace(Box<str>),
    /// One object: `NAMESPACE/NAME`, or `NAME` if it is cluster-scoped.
    Object(Box<str>),
    Node(Box<str>),
}

/// Whether the objects of a resource belong to namespaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResourceScope {
    Namespaced,
    Cluster,
}

impl ResourceScope {
    pub(crate) fn of(resource: &Resource) -> ResourceScope {
        if resource.namespaced {
            ResourceScope::Namespaced
        } else {
            ResourceScope::Cluster
        }
    }
}

impl CacheFilter {
    /// `namespace` is empty for all namespaces and for cluster-scoped resources.
    pub(crate) fn new(
        namespace: &str,
        labels: labels::Selector,
        fields: selector::Selector,
        scope: ResourceScope,
    ) -> CacheFilter {
        let cluster_scoped = scope == ResourceScope::Cluster;
        let namespace = match fields.required_value("metadata.namespace") {
            Some(ns) if namespace.is_empty() && !cluster_scoped => ns.into(),
            _ => namespace.into(),
        };
        CacheFilter {
            namespace,
            labels,
            fields,
            cluster_scoped,
            reduction: None,
        }
    }

    /// All objects of a namespace; an empty one stands for all namespaces.
    pub(crate) fn namespaced(namespace: &str) -> CacheFilter {
        CacheFilter {
            namespace: namespace.into(),
            ..CacheFilter::default()
        }
    }

    /// The part of the filter that does not depend on the API version: the namespace and the name.
    pub(crate) fn namespace_and_name_only(&self) -> CacheFilter {
        let mut fields = self.fields.clone();
        fields
            .terms
            .retain(|t| matches!(&*t.field, "metadata.name" | "metadata.namespace"));
        CacheFilter {
            namespace: self.namespace.clone(),
            labels: labels::Selector::default(),
            fields,
            cluster_scoped: self.cluster_scoped,
            reduction: self.reduction,
        }
    }

    pub(crate) fn namespace(&self) -> &str {
        &self.namespace
    }

    /// Whether there is a selector beside the namespace.
    pub(crate) fn has_selectors(&self) -> bool {
        !self.labels.is_everything() || !self.fields.is_everything()
    }

    /// The cache key (`NAMESPACE/NAME` or `NAME`) of the only object that can match, if the filter
    /// names one.
    pub(super) fn single_object_key(&self) -> Option<String> {
        let name = self.fields.required_value("metadata.name")?;
        (self.cluster_scoped || !self.namespace.is_empty())
            .then(|| keys::namespaced_name(&self.namespace, name))
    }

    /// The text that the keys of all matching objects begin with, after the prefix of their
    /// resource.
    pub(crate) fn key_prefix(&self) -> String {
        self.single_object_key()
            .unwrap_or_else(|| keys::namespaced_name(&self.namespace, ""))
    }

    /// Whether the filter selects the objects of one node.
    pub(crate) fn selects_node(&self) -> bool {
        matches!(self.index_scope(), WatchScope::Node(_))
    }

    pub(super) fn index_scope(&self) -> WatchScope {
        if let Some(p) = self.single_object_key() {
            WatchScope::Object(p.into())
        } else if let Some(node) = self
            .fields
            .required_value("spec.nodeName")
            .filter(|n| !n.is_empty())
        {
            WatchScope::Node(node.into())
        } else if self.namespace.is_empty() {
            WatchScope::All
        } else {
            WatchScope::Namespace(self.namespace.clone())
        }
    }

    /// Whether the object matches.
    pub(crate) fn matches(&self, entry: &Entry) -> bool {
        (self.namespace.is_empty() || self.namespace == entry.namespace)
            && self.labels.matches(entry)
            && self.fields.matches(|f| entry.field(f))
    }

    /// The event as a watcher with this filter gets it, or `None`.
    pub(crate) fn event_for_watcher(&self, event: &Arc<CacheEvent>) -> Option<WatcherEvent> {
        let kind = self.event_kind(event.old.as_deref(), event.new.as_deref())?;
        let is_visible = self.reduction.is_none_or(|r| event.changes_reduced_form(r));
        is_visible.then(|| WatcherEvent::for_change(kind, event.clone()))
    }

    /// The type of a change for a watcher with this filter; `None` if the change does not concern
    /// it.
    pub(crate) fn event_kind(&self, old: Option<&Entry>, new: Option<&Entry>) -> Option<EventKind> {
        let matches = |e: Option<&Entry>| e.is_some_and(|e| self.matches(e));
        match (matches(old), matches(new)) {
            (false, false) => None,
            (false, true) => Some(EventKind::Added),
            (true, true) => Some(EventKind::Modified),
            (true, false) => Some(EventKind::Deleted),
        }
    }
}
