//! [`Listeners`]: those of all Gateways and ListenerSets that the nodes serve. An update validates
//! only the changed objects, and the listeners that these compete with. No I/O.

mod conflicts;
mod listener;
mod parent;

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;

use super::covering_wildcards;
use super::gateways::ServedGateway;
use super::index::Index;
use super::references::CertificateResolver;
use crate::budget::NAMESPACE_LISTENERS_MAX;
use crate::change::{GatewayObjectChange, ParentId, ParentKind};
use crate::config::{ProxyListener, SocketPort};
use crate::objects::GatewayObjects;
use crate::views::ObjectName;
use conflicts::Conflicts;
use listener::Rank;
pub use listener::{Listener, ListenerMode};
use parent::Parent;
pub use parent::ServedListenerSet;

/// All of a Gateway or a ListenerSet on which its routes depend.
#[derive(Debug, PartialEq)]
pub struct ParentState {
    /// The Gateway, or that of the ListenerSet.
    pub gateway: Option<ServedGateway>,
    /// The ListenerSet, if it is one.
    pub set: Option<ServedListenerSet>,
    /// Its own listeners.
    pub listeners: Vec<Listener>,
}

/// The result of [`Listeners::update`].
#[derive(Debug, Default)]
pub struct ListenerUpdate {
    /// The objects that have changed, each as it was before.
    pub changed: BTreeMap<ParentId, ParentState>,
    /// The objects that were validated, each with the changes that outdate the result.
    pub causes: Vec<(ParentId, BTreeSet<GatewayObjectChange>)>,
}

/// The listeners of all Gateways that this gateway serves.
#[derive(Debug, Default)]
pub struct Listeners {
    all: BTreeMap<Rank, Listener>,
    by_parent: Index<ParentId, Rank>,
    by_gateway: Index<ObjectName, Rank>,
    by_hostname: Index<String, Rank>,
    by_namespace: Index<String, Rank>,
    conflicts: Conflicts,
    /// The objects for which the labels of Namespaces select routes or ListenerSets.
    with_selector: BTreeSet<ParentId>,
    /// The Gateways.
    pub gateways: BTreeMap<ObjectName, ServedGateway>,
    /// The ListenerSets.
    pub sets: BTreeMap<ObjectName, ServedListenerSet>,
}

impl Listeners {
    /// The listeners, oldest Gateway first. Those of a Gateway are in their order of precedence.
    pub fn all(&self) -> impl Iterator<Item = &Listener> + Clone {
        self.all.values()
    }

    /// The own listeners of a Gateway or a ListenerSet.
    pub fn of_parent<'a>(&'a self, id: &ParentId) -> impl Iterator<Item = &'a Listener> + use<'a> {
        self.by_parent.get(id).map(|rank| &self.all[rank])
    }

    /// The listeners of a Gateway and of its ListenerSets.
    pub fn of_gateway<'a>(
        &'a self,
        name: &ObjectName,
    ) -> impl Iterator<Item = &'a Listener> + use<'a> {
        self.by_gateway.get(name).map(|rank| &self.all[rank])
    }

    /// The listeners that match a hostname.
    pub fn covering<'a>(&'a self, hostname: &str) -> impl Iterator<Item = &'a Listener> + use<'a> {
        let names = covering_wildcards(hostname)
            .into_iter()
            .chain([hostname.to_owned()]);
        names
            .flat_map(|name| self.by_hostname.get(&name))
            .map(|rank| &self.all[rank])
    }

    /// The Gateways that the nodes serve, and the ListenerSets that name one.
    pub fn parents(&self) -> impl Iterator<Item = ParentId> {
        let gateways = self.gateways.keys().map(|name| (ParentKind::Gateway, name));
        let sets = self.sets.keys().map(|name| (ParentKind::ListenerSet, name));
        gateways
            .chain(sets)
            .map(|(kind, name)| (kind, name.clone()))
    }

    /// Whether this is a Gateway that the nodes serve, or a ListenerSet that names one.
    pub fn has_parent(&self, (kind, name): &ParentId) -> bool {
        match kind {
            ParentKind::Gateway => self.gateways.contains_key(name),
            ParentKind::ListenerSet => self.sets.contains_key(name),
        }
    }

    /// Whether the labels of Namespaces select routes or ListenerSets.
    pub fn uses_namespace_selector(&self) -> bool {
        !self.with_selector.is_empty()
    }

    /// Validates these objects again. With a Gateway, they have to include its ListenerSets.
    /// `ingress_ports` are the ports of Ingresses.
    pub fn update(
        &mut self,
        mut ids: BTreeSet<ParentId>,
        objects: &dyn GatewayObjects,
        ingress_ports: &BTreeMap<SocketPort, ProxyListener>,
        now: Timestamp,
    ) -> ListenerUpdate {
        let (mut update, mut parents) = (ListenerUpdate::default(), Vec::new());
        // The second round has those that the first has moved across the limit of a namespace.
        while !ids.is_empty() {
            update
                .changed
                .extend(ids.iter().map(|id| (id.clone(), self.state(id))));
            let namespaces = BTreeSet::from_iter(ids.iter().map(|id| &id.1.namespace));
            let before = Vec::from_iter(
                namespaces
                    .into_iter()
                    .map(|n| (n, self.first_excess(n).cloned())),
            );
            for id in &ids {
                let mut resolver = CertificateResolver::new(objects, now);
                let parent = Parent::read(id, &mut resolver);
                self.replace(id, parent.as_ref());
                parents.push((id.clone(), parent, resolver));
            }
            let moved = before
                .iter()
                .flat_map(|(n, first)| self.across_limit(n, first.as_ref()));
            let moved = moved.filter_map(|rank| self.all.get(rank));
            ids = moved.map(|listener| listener.parent.clone()).collect();
        }
        for (id, parent, mut resolver) in parents {
            let first_excess = self.first_excess(&id.1.namespace);
            let listeners = parent.map(|p| p.listeners(first_excess, ingress_ports, &mut resolver));
            for listener in listeners.into_iter().flatten() {
                self.insert(listener);
            }
            update.causes.push((id, resolver.causes));
        }
        let mut before = BTreeMap::new();
        self.conflicts.resolve(&mut self.all, |listener| {
            before
                .entry(listener.rank.clone())
                .or_insert_with(|| listener.clone());
        });
        for id in before.values().map(|listener| &listener.parent) {
            update.changed.entry(id.clone()).or_insert_with(|| {
                let old = |listener| before.get(listener).unwrap_or(&self.all[listener]).clone();
                let listeners = self.by_parent.get(id).map(old).collect();
                ParentState {
                    listeners,
                    ..self.state(id)
                }
            });
        }
        update
            .changed
            .retain(|id, before| *before != self.state(id));
        update
    }

    fn state(&self, id: &ParentId) -> ParentState {
        let set = self
            .sets
            .get(&id.1)
            .filter(|_| id.0 == ParentKind::ListenerSet);
        let gateway = self.gateways.get(set.map_or(&id.1, |set| &set.gateway));
        ParentState {
            gateway: gateway.filter(|_| self.has_parent(id)).cloned(),
            set: set.cloned(),
            listeners: self.of_parent(id).cloned().collect(),
        }
    }

    /// The first listener that a namespace may not have.
    fn first_excess(&self, namespace: &str) -> Option<&Rank> {
        let ranks = self.by_namespace.set_of(namespace);
        let ranks = ranks.filter(|ranks| ranks.len() > NAMESPACE_LISTENERS_MAX)?;
        ranks.iter().nth(NAMESPACE_LISTENERS_MAX)
    }

    /// The listeners between the former and the present [`Listeners::first_excess`].
    fn across_limit(&self, namespace: &str, former: Option<&Rank>) -> Vec<&Rank> {
        let mut ends = Vec::from_iter(former.into_iter().chain(self.first_excess(namespace)));
        ends.sort();
        match (self.by_namespace.set_of(namespace), &ends[..]) {
            (Some(ranks), [first]) => ranks.range(*first..).collect(),
            (Some(ranks), [first, last]) => ranks.range(*first..*last).collect(),
            _ => Vec::new(),
        }
    }

    /// Replaces an object. Of its listeners only the places in their namespace are taken.
    fn replace(&mut self, id: &ParentId, new: Option<&Parent>) {
        for rank in self.by_parent.remove_key(id) {
            let listener = self.all.remove(&rank).expect("the index is current");
            self.by_gateway.remove(&listener.gateway, &rank);
            self.by_hostname.remove(&listener.hostname, &rank);
            self.by_namespace.remove(&id.1.namespace, &rank);
            self.conflicts.remove(&listener);
        }
        self.with_selector.remove(id);
        match id.0 {
            ParentKind::Gateway => drop(self.gateways.remove(&id.1)),
            ParentKind::ListenerSet => drop(self.sets.remove(&id.1)),
        }
        let Some(new) = new else {
            return;
        };
        match new.set.clone() {
            None => drop(self.gateways.insert(id.1.clone(), new.served.clone())),
            Some(set) => drop(self.sets.insert(id.1.clone(), set)),
        }
        self.with_selector
            .extend(new.is_selected.then(|| id.clone()));
        for rank in new.ranks() {
            self.by_namespace.insert(&id.1.namespace, &rank);
        }
    }

    fn insert(&mut self, listener: Listener) {
        let rank = listener.rank.clone();
        self.by_parent.insert(&listener.parent, &rank);
        self.by_gateway.insert(&listener.gateway, &rank);
        self.by_hostname.insert(&listener.hostname, &rank);
        if listener.namespaces.is_selector() {
            self.with_selector.insert(listener.parent.clone());
        }
        self.conflicts.add(&listener);
        self.all.insert(rank, listener);
    }
}
