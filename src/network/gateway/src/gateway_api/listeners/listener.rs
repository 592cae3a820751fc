//! [`Listener`]: one listener of a Gateway or a ListenerSet, and its conditions. No I/O.

use std::sync::Arc;

use kontiki_api::host_claims::HostClaims;
use kontiki_api::labels::Selector;

use crate::change::{ParentId, ParentKind};
use crate::config::{ListenerProtocol, ProxyListener, SocketPort, TlsTermination};
use crate::gateway_api::condition::Condition;
use crate::objects::GatewayObjects;
use crate::views::ObjectName;
use crate::views::gateway_api::{ListenerView, RouteKind, RouteNamespaces};

pub(super) const NO_VALID_CA: &str = "NoValidCACertificate";
pub(super) const PROTOCOL_CONFLICT: &str = "ProtocolConflict";
pub(super) const HOSTNAME_CONFLICT: &str = "HostnameConflict";

/// Listeners compete within their Gateway, and the winners for the sockets of the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Gateway,
    Nodes,
}

/// The time of an object's creation, and its name.
pub(super) type Age = (Option<String>, ObjectName);

/// The order of listeners: by the age of their Gateway, then its own before those of its
/// ListenerSets by their age, and then by their position.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank(pub(super) Arc<(Age, Option<Age>)>, pub(super) usize);

/// How a listener handles connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub enum ListenerMode {
    Http,
    Https,
    TlsTerminate,
    TlsPassthrough,
    Tcp,
    Udp,
}

/// The namespaces from which a listener accepts routes, or a Gateway accepts ListenerSets.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum AllowedNamespaces {
    None,
    All,
    Only(String),
    Selected(Selector),
}

/// A listener of a Gateway that the nodes serve.
#[derive(Clone, Debug, PartialEq)]
pub struct Listener {
    pub(super) rank: Rank,
    /// The object that has the listener.
    pub parent: ParentId,
    /// The Gateway.
    pub gateway: ObjectName,
    /// The Gateway's claims, for the namespaces that it shares its hostnames with.
    pub claims: Arc<HostClaims>,
    /// Since when the Gateway has had the hostname, as RFC 3339 in UTC.
    pub hostname_since: String,
    /// Since when it has had the hostname with this port and protocol.
    pub(super) since: String,
    /// The name in its parent.
    pub name: String,
    /// The port that clients connect to.
    pub port: u16,
    /// The port of the proxy's socket; `None` until the Gateway's Service has one.
    pub socket_port: Option<u16>,
    /// Whether the socket serves this Gateway alone.
    pub has_own_address: bool,
    /// The hostname; empty for all.
    pub hostname: String,
    /// The mode; `None` if the protocol is not supported.
    pub mode: Option<ListenerMode>,
    /// The certificates of a listener that terminates TLS.
    pub tls: Option<TlsTermination>,
    /// The kinds of routes that the listener accepts.
    pub route_kinds: Vec<RouteKind>,
    pub(super) namespaces: AllowedNamespaces,
    /// The false condition `Accepted`, whatever the other listeners are.
    pub(super) own_refusal: Option<Condition>,
    /// That for a conflict, with the stage that the listener has lost.
    pub(super) conflict: Option<(Stage, Condition)>,
    /// The false condition `ResolvedRefs`.
    pub unresolved_ref: Option<Condition>,
    /// Whether another listener of the Gateway terminates TLS for some of its hostnames.
    pub(super) has_overlapping_hostname: bool,
}

impl ListenerMode {
    /// The mode of a listener; `None` if it is not supported.
    pub(super) fn of(view: &ListenerView) -> Option<ListenerMode> {
        let tls_mode = view.tls.as_ref().and_then(|t| t.mode.as_deref());
        Some(
            match (view.protocol.as_str(), tls_mode.unwrap_or("Terminate")) {
                ("HTTP", _) => ListenerMode::Http,
                ("HTTPS", "Terminate") => ListenerMode::Https,
                ("TLS", "Terminate") => ListenerMode::TlsTerminate,
                ("TLS", "Passthrough") => ListenerMode::TlsPassthrough,
                ("TCP", _) => ListenerMode::Tcp,
                ("UDP", _) => ListenerMode::Udp,
                _ => return None,
            },
        )
    }

    /// The protocol of the listener's port.
    pub fn protocol(self) -> ListenerProtocol {
        match self {
            ListenerMode::Http => ListenerProtocol::Http,
            ListenerMode::Tcp => ListenerProtocol::Tcp,
            ListenerMode::Udp => ListenerProtocol::Udp,
            _ => ListenerProtocol::Tls,
        }
    }

    /// Whether connections are told apart by hostname.
    pub fn has_hostnames(self) -> bool {
        !matches!(self, ListenerMode::Tcp | ListenerMode::Udp)
    }

    pub(super) fn terminates_tls(self) -> bool {
        matches!(self, ListenerMode::Https | ListenerMode::TlsTerminate)
    }

    pub(super) fn kinds(self) -> &'static [RouteKind] {
        match self {
            ListenerMode::Http | ListenerMode::Https => &[RouteKind::Http, RouteKind::Grpc],
            ListenerMode::TlsTerminate | ListenerMode::TlsPassthrough => &[RouteKind::Tls],
            ListenerMode::Tcp => &[RouteKind::Tcp],
            ListenerMode::Udp => &[RouteKind::Udp],
        }
    }
}

impl ParentKind {
    /// The `kind` of the objects.
    pub fn name(self) -> &'static str {
        match self {
            ParentKind::Gateway => "Gateway",
            ParentKind::ListenerSet => "ListenerSet",
        }
    }
}

impl AllowedNamespaces {
    /// `own` is the namespace of the object with this field, and `default` the default of `from`.
    pub(super) fn new(view: &RouteNamespaces, own: &str, default: &str) -> AllowedNamespaces {
        match view.from.as_deref().unwrap_or(default) {
            "All" => AllowedNamespaces::All,
            "Same" => AllowedNamespaces::Only(own.to_owned()),
            "Selector" => {
                let selector = view.selector.as_ref().and_then(|s| s.to_selector().ok());
                AllowedNamespaces::Selected(selector.unwrap_or_else(Selector::nothing))
            }
            _ => AllowedNamespaces::None,
        }
    }

    pub(super) fn is_selector(&self) -> bool {
        matches!(self, AllowedNamespaces::Selected(_))
    }

    pub(super) fn allows(&self, namespace: &str, objects: &dyn GatewayObjects) -> bool {
        match self {
            AllowedNamespaces::None => false,
            AllowedNamespaces::All => true,
            AllowedNamespaces::Only(own) => namespace == own,
            AllowedNamespaces::Selected(selector) => {
                let found = objects.namespace(namespace);
                found.is_some_and(|n| selector.matches(&n.metadata.labels))
            }
        }
    }
}

impl Listener {
    /// The port that clients connect to, if the protocol is supported.
    pub fn public_port(&self) -> Option<SocketPort> {
        Some(self.mode?.protocol().port(self.port))
    }

    /// Whether the listener keeps its port and hostname from others. One whose certificates are
    /// missing does, so that its clients never reach another Gateway.
    pub fn has_claim(&self) -> bool {
        self.may_claim() && self.conflict.is_none()
    }

    /// Whether it has a claim unless another listener takes precedence.
    pub(super) fn may_claim(&self) -> bool {
        let refusal = self.own_refusal.as_ref();
        refusal.is_none_or(|condition| condition.reason == NO_VALID_CA)
    }

    /// The false condition `Accepted`.
    pub fn refusal(&self) -> Option<&Condition> {
        let conflict = self.conflict.as_ref().map(|(_, refusal)| refusal);
        conflict.or(self.own_refusal.as_ref())
    }

    /// The refusal for a conflict in this stage.
    pub(super) fn conflict_in(&self, stage: Stage) -> Option<&Condition> {
        let (lost, refusal) = self.conflict.as_ref()?;
        (*lost == stage).then_some(refusal)
    }

    /// Whether the listener is accepted, and has the certificates that it needs.
    pub fn is_valid(&self) -> bool {
        let has_tls = |mode: ListenerMode| self.tls.is_some() || !mode.terminates_tls();
        self.refusal().is_none() && self.mode.is_some_and(has_tls)
    }

    /// The proxy's socket and how it is served; `None` if the listener cannot serve routes.
    pub fn socket(&self) -> Option<(SocketPort, ProxyListener)> {
        let protocol = self.mode.filter(|_| self.is_valid())?.protocol();
        let listener = ProxyListener {
            protocol,
            public_port: self.port,
        };
        Some((protocol.port(self.socket_port?), listener))
    }

    /// Whether the listener accepts routes from this namespace.
    pub fn allows_namespace(&self, namespace: &str, objects: &dyn GatewayObjects) -> bool {
        self.namespaces.allows(namespace, objects)
    }

    /// The reason why another listener takes precedence, if one does.
    pub fn conflict(&self) -> Option<&Condition> {
        self.refusal()
            .filter(|c| [PROTOCOL_CONFLICT, HOSTNAME_CONFLICT].contains(&c.reason))
    }

    /// The conditions for the status.
    pub fn conditions(&self) -> Vec<Condition> {
        let or_true = |condition: Option<&Condition>, kind| {
            condition
                .cloned()
                .unwrap_or_else(|| Condition::new_true(kind, kind))
        };
        let conflicted = match self.conflict() {
            Some(refusal) => Condition {
                is_true: true,
                ..refusal.of_kind("Conflicted")
            },
            None => Condition::new_false("Conflicted", "NoConflicts", ""),
        };
        let programmed = if let Some(refusal) = self.conflict() {
            refusal.of_kind("Programmed")
        } else if !self.is_valid() {
            Condition::new_false("Programmed", "Invalid", "the listener is not valid")
        } else if self.socket_port.is_none() {
            Condition::new_false(
                "Programmed",
                "Pending",
                "the Gateway's Service lacks the port",
            )
        } else {
            Condition::new_true("Programmed", "Programmed")
        };
        let mut all = vec![
            or_true(self.refusal(), "Accepted"),
            conflicted,
            or_true(self.unresolved_ref.as_ref(), "ResolvedRefs"),
            programmed,
        ];
        if self.has_overlapping_hostname {
            all.push(Condition::new_true(
                "OverlappingTLSConfig",
                "OverlappingHostnames",
            ));
        }
        all
    }
}

pub(super) fn refused(reason: &'static str, message: impl Into<String>) -> Condition {
    Condition::new_false("Accepted", reason, message)
}
