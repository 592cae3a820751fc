//! Finds the listeners that cannot share their port with an earlier one. After a change it checks
//! only those that have a port and a hostname in common with a changed one. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use super::listener::{
    HOSTNAME_CONFLICT, Listener, ListenerMode, PROTOCOL_CONFLICT, Rank, Stage, refused,
};
use crate::config::{ListenerProtocol, SocketPort};
use crate::gateway_api::condition::Condition;
use crate::gateway_api::{covering_wildcards, hostname_intersection};
use crate::views::ObjectName;

/// Where listeners compete: first within their Gateway, and the winners for the nodes' sockets.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Place {
    Gateway(ObjectName, SocketPort),
    Nodes(SocketPort),
}

/// Listeners of different classes cannot share a port, whatever their hostnames are: a protocol,
/// and the Gateway if it has its own address.
type Class = (ListenerProtocol, Option<ObjectName>);

/// The order of precedence in a place. Gateways come first, so that their results are final.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Turn {
    Gateway(Rank),
    /// The service proxy gives a node port to its Service in any case, so one with its own address
    /// comes first, and then the one that has had its port for the longest time.
    Nodes(bool, String, Rank),
}

impl Turn {
    fn in_gateway(listener: &Listener) -> Turn {
        Turn::Gateway(listener.rank.clone())
    }

    fn on_nodes(listener: &Listener) -> Turn {
        let (since, rank) = (listener.since.clone(), listener.rank.clone());
        Turn::Nodes(!listener.has_own_address, since, rank)
    }

    fn rank(&self) -> &Rank {
        let (Turn::Gateway(rank) | Turn::Nodes(.., rank)) = self;
        rank
    }

    /// Where the listener competes in this turn, if it does.
    fn seat(&self, listener: &Listener) -> Option<(Place, Class)> {
        let protocol = listener.mode?.protocol();
        let place = match self {
            Turn::Gateway(_) => Place::Gateway(listener.gateway.clone(), listener.public_port()?),
            Turn::Nodes(..) => Place::Nodes(protocol.port(listener.socket_port?)),
        };
        let owner = listener.has_own_address.then(|| listener.gateway.clone());
        Some((place, (protocol, owner)))
    }
}

/// The listeners of one class in a place, by their reversed hostnames: those that a wildcard
/// matches follow it.
type ByHostname = BTreeMap<String, BTreeSet<Turn>>;

fn reversed(hostname: &str) -> String {
    hostname.chars().rev().collect()
}

/// The listeners that compete, and those that have to be checked.
#[derive(Debug, Default)]
pub(super) struct Conflicts {
    places: BTreeMap<Place, BTreeMap<Class, ByHostname>>,
    due: BTreeSet<Turn>,
    /// The listeners whose overlap with others may have changed.
    overlaps_due: BTreeSet<Rank>,
}

impl Conflicts {
    /// Enters a new listener.
    pub(super) fn add(&mut self, listener: &Listener) {
        if listener.has_claim() {
            self.enter(Turn::in_gateway(listener), listener);
        }
    }

    /// Withdraws a listener.
    pub(super) fn remove(&mut self, listener: &Listener) {
        self.leave(&Turn::in_gateway(listener), listener);
        self.leave(&Turn::on_nodes(listener), listener);
    }

    fn enter(&mut self, turn: Turn, listener: &Listener) {
        let Some((place, class)) = turn.seat(listener) else {
            return;
        };
        let hostnames = self
            .places
            .entry(place)
            .or_default()
            .entry(class)
            .or_default();
        hostnames
            .entry(reversed(&listener.hostname))
            .or_default()
            .insert(turn.clone());
        self.check_rivals(&turn, listener);
        self.due.insert(turn);
    }

    fn leave(&mut self, turn: &Turn, listener: &Listener) {
        let hostname = reversed(&listener.hostname);
        if let Some((place, class)) = turn.seat(listener)
            && let Some(classes) = self.places.get_mut(&place)
            && let Some(hostnames) = classes.get_mut(&class)
            && let Some(turns) = hostnames.get_mut(&hostname)
            && turns.remove(turn)
        {
            if turns.is_empty() {
                hostnames.remove(&hostname);
            }
            classes.retain(|_, hostnames| !hostnames.is_empty());
            if classes.is_empty() {
                self.places.remove(&place);
            }
            self.due.remove(turn);
            self.check_rivals(turn, listener);
        }
    }

    /// The others in the listener's place that have another class, or some of its hostnames.
    fn rivals<'a>(
        &'a self,
        turn: &'a Turn,
        listener: &Listener,
    ) -> impl Iterator<Item = &'a Turn> + use<'a> {
        let (place, class) = turn.seat(listener).unzip();
        let classes = place.and_then(|place| self.places.get(&place));
        let own = classes
            .zip(class.as_ref())
            .and_then(|(all, class)| all.get(class));
        let others = classes.into_iter().flatten();
        let others = others.filter(move |(other, _)| Some(*other) != class.as_ref());
        let hostname = &listener.hostname;
        let wider = covering_wildcards(hostname).into_iter();
        let wider = wider.filter_map(move |name| own?.get(&reversed(&name)));
        let start = reversed(hostname.trim_start_matches('*'));
        let is_wildcard = hostname.is_empty() || hostname.starts_with('*');
        let matched = own
            .map(|own| own.range(start.clone()..))
            .into_iter()
            .flatten();
        let matched = matched.take_while(move |(name, _)| match is_wildcard {
            true => name.starts_with(&start),
            false => **name == start,
        });
        let all = (wider.chain(matched.map(|(_, turns)| turns)))
            .chain(others.flat_map(|(_, hostnames)| hostnames.values()));
        all.flatten().filter(move |other| *other != turn)
    }

    /// Has those checked for which a change of this listener can matter.
    fn check_rivals(&mut self, turn: &Turn, listener: &Listener) {
        let rivals = Vec::from_iter(self.rivals(turn, listener).cloned());
        if matches!(turn, Turn::Gateway(_)) && terminates_tls(listener) {
            let all = rivals.iter().chain([turn]);
            self.overlaps_due.extend(all.map(|t| t.rank().clone()));
        }
        self.due
            .extend(rivals.into_iter().filter(|rival| rival > turn));
    }

    /// Decides for the listeners that are due. `changing` gets each before it is changed.
    pub(super) fn resolve(
        &mut self,
        all: &mut BTreeMap<Rank, Listener>,
        mut changing: impl FnMut(&Listener),
    ) {
        while let Some(turn) = self.due.pop_first() {
            let listener = &all[turn.rank()];
            let stage = match turn {
                Turn::Gateway(_) => Stage::Gateway,
                Turn::Nodes(..) => Stage::Nodes,
            };
            let conflict = match stage {
                Stage::Gateway => conflict_in_gateway,
                Stage::Nodes => conflict_on_nodes,
            };
            let earlier = self.rivals(&turn, listener).filter(|rival| **rival < turn);
            let refusals = earlier.filter_map(|rival| {
                let other = Some(&all[rival.rank()]).filter(|l| l.conflict_in(stage).is_none())?;
                Some((rival, conflict(other, listener)?))
            });
            let refusal = refusals
                .min_by_key(|(rival, _)| *rival)
                .map(|(_, refusal)| refusal);
            let is_changed = listener.conflict_in(stage) != refusal.as_ref();
            if is_changed {
                self.check_rivals(&turn, listener);
                changing(listener);
            }
            match (stage, &refusal) {
                (Stage::Gateway, None) => self.enter(Turn::on_nodes(listener), listener),
                (Stage::Gateway, Some(_)) => self.leave(&Turn::on_nodes(listener), listener),
                (Stage::Nodes, _) => {}
            }
            if let Some(listener) = all.get_mut(turn.rank()).filter(|_| is_changed) {
                listener.conflict = refusal.map(|refusal| (stage, refusal));
            }
        }
        for rank in std::mem::take(&mut self.overlaps_due) {
            let Some(listener) = all.get(&rank) else {
                continue;
            };
            let turn = Turn::in_gateway(listener);
            let serves_tls = |l: &Listener| {
                l.may_claim() && l.conflict_in(Stage::Gateway).is_none() && terminates_tls(l)
            };
            let overlaps = |l: &Listener| serves_tls(l) && hostnames_overlap(l, listener);
            let has_overlap = serves_tls(listener)
                && self
                    .rivals(&turn, listener)
                    .any(|t| overlaps(&all[t.rank()]));
            if let Some(listener) = all
                .get_mut(&rank)
                .filter(|l| l.has_overlapping_hostname != has_overlap)
            {
                changing(listener);
                listener.has_overlapping_hostname = has_overlap;
            }
        }
    }
}

fn terminates_tls(listener: &Listener) -> bool {
    listener.mode.is_some_and(ListenerMode::terminates_tls)
}

fn has_other_protocol(a: &Listener, b: &Listener) -> bool {
    a.mode.map(ListenerMode::protocol) != b.mode.map(ListenerMode::protocol)
}

fn hostnames_overlap(a: &Listener, b: &Listener) -> bool {
    hostname_intersection(&a.hostname, &b.hostname).is_some()
}

/// Within a Gateway the most specific hostname gets a connection, so only equal ones conflict.
fn conflict_in_gateway(earlier: &Listener, later: &Listener) -> Option<Condition> {
    let (reason, what) = if has_other_protocol(earlier, later) {
        (PROTOCOL_CONFLICT, "another protocol")
    } else if earlier.hostname == later.hostname {
        (HOSTNAME_CONFLICT, "the same hostname")
    } else {
        return None;
    };
    let message = format!(
        "an earlier listener of the Gateway has port {} with {what}",
        later.port
    );
    Some(refused(reason, message))
}

/// Gateways share a port of the nodes only if no connection could be meant for both.
fn conflict_on_nodes(earlier: &Listener, later: &Listener) -> Option<Condition> {
    let (reason, what) = if earlier.gateway == later.gateway {
        return None;
    } else if earlier.has_own_address || has_other_protocol(earlier, later) {
        (PROTOCOL_CONFLICT, "for another protocol")
    } else if !hostnames_overlap(earlier, later) {
        return None;
    } else if earlier.hostname.is_empty() {
        (HOSTNAME_CONFLICT, "for all hostnames")
    } else {
        (HOSTNAME_CONFLICT, "for some of these hostnames")
    };
    // The objects of other namespaces are not revealed.
    let other = if earlier.gateway.namespace == later.parent.1.namespace {
        format!("the Gateway {}", earlier.gateway.name)
    } else {
        "a Gateway of another namespace".to_owned()
    };
    let message = format!(
        "{other} had port {} of the nodes first, {what}. Attach the routes to that Gateway, use other ports or hostnames, or give each Gateway its own address with network.loadBalancerPool in the ClusterConfig",
        later.port
    );
    Some(refused(reason, message))
}
