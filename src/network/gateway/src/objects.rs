//! [`GatewayObjects`]: read access to the cached API objects from which the proxy's configuration
//! is computed.

use std::sync::Arc;

use crate::views::gateway_api::{
    BackendTlsPolicyView, GatewayClassView, GatewayView, ListenerSetView, ReferenceGrantView,
    RouteKind, RouteView,
};
use crate::views::{
    EndpointSliceView, IngressClassView, IngressView, NamespaceView, ObjectName,
    ReferencedObjectState, ServiceView,
};

/// The current state of the objects.
pub trait GatewayObjects {
    /// An Ingress of any class.
    fn ingress(&self, name: &ObjectName) -> Option<Arc<IngressView>>;
    /// All Ingresses.
    fn ingresses(&self) -> Vec<Arc<IngressView>>;
    /// All IngressClasses.
    fn ingress_classes(&self) -> Vec<Arc<IngressClassView>>;
    /// A Service.
    fn service(&self, name: &ObjectName) -> Option<Arc<ServiceView>>;
    /// The EndpointSlices of a Service.
    fn endpoint_slices(&self, service: &ObjectName) -> Vec<Arc<EndpointSliceView>>;
    /// A Secret that an Ingress or a Gateway refers to.
    fn secret(&self, name: &ObjectName) -> ReferencedObjectState;
    /// All GatewayClasses.
    fn gateway_classes(&self) -> Vec<Arc<GatewayClassView>>;
    /// A Gateway of any class.
    fn gateway(&self, name: &ObjectName) -> Option<Arc<GatewayView>>;
    /// A ListenerSet.
    fn listener_set(&self, name: &ObjectName) -> Option<Arc<ListenerSetView>>;
    /// All Gateways.
    fn gateways(&self) -> Vec<Arc<GatewayView>>;
    /// All ListenerSets.
    fn listener_sets(&self) -> Vec<Arc<ListenerSetView>>;
    /// The routes of a kind.
    fn routes(&self, kind: RouteKind) -> Vec<Arc<RouteView>>;
    /// A route.
    fn route(&self, kind: RouteKind, name: &ObjectName) -> Option<Arc<RouteView>>;
    /// The ReferenceGrants of a namespace.
    fn reference_grants(&self, namespace: &str) -> Vec<Arc<ReferenceGrantView>>;
    /// All BackendTLSPolicies.
    fn all_tls_policies(&self) -> Vec<Arc<BackendTlsPolicyView>>;
    /// A BackendTLSPolicy.
    fn tls_policy(&self, name: &ObjectName) -> Option<Arc<BackendTlsPolicyView>>;
    /// The BackendTLSPolicies with a target of this name.
    fn tls_policies(&self, target: &ObjectName) -> Vec<Arc<BackendTlsPolicyView>>;
    /// A ConfigMap that a Gateway or a BackendTLSPolicy refers to.
    fn config_map(&self, name: &ObjectName) -> ReferencedObjectState;
    /// A Namespace.
    fn namespace(&self, name: &str) -> Option<Arc<NamespaceView>>;
}
