//! [`GatewayObjectChange`] names the object that has changed, with the ids of the Gateway API.

use crate::views::ObjectName;
use crate::views::gateway_api::RouteKind;

/// The kind of an object with listeners.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs, reason = "the names are the API's")]
pub enum ParentKind {
    Gateway,
    ListenerSet,
}

/// Kind and name of an object with listeners.
pub(crate) type ParentId = (ParentKind, ObjectName);

/// Kind and name of a route.
pub(crate) type RouteId = (RouteKind, ObjectName);

/// A changed object.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum GatewayObjectChange {
    /// An IngressClass.
    IngressClasses,
    /// An Ingress.
    Ingress(ObjectName),
    /// A Service.
    Service(ObjectName),
    /// EndpointSlices of this Service.
    Endpoints(ObjectName),
    /// A Secret.
    Secret(ObjectName),
    /// A GatewayClass. All objects of the Gateway API are read again.
    GatewayClasses,
    /// A Gateway, its Service, or a ListenerSet.
    Parent(ParentId),
    /// Only the status of a Gateway or a ListenerSet.
    ParentStatus(ParentId),
    /// A ReferenceGrant in this namespace.
    Grants(String),
    /// A Namespace or its labels.
    Namespace(String),
    /// A BackendTLSPolicy.
    TlsPolicy(ObjectName),
    /// A ConfigMap with CA certificates.
    ConfigMap(ObjectName),
    /// A route of the Gateway API.
    Route(RouteId),
    /// A Node. The configuration does not depend on Nodes, but the status of objects does.
    Nodes,
    /// Time has passed: certificates may have expired.
    TimeElapsed,
}
