//! Partial types ("views") of Ingresses, IngressClasses, Services, EndpointSlices, Secrets and
//! Namespaces, with only the fields that the gateway reads.

#![allow(missing_docs, reason = "the fields are those of the Kubernetes API")]

pub mod gateway_api;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use kontiki_api::host_claims::{HOSTS_ADDED_ANNOTATION, SHARE_HOSTS_ANNOTATION};
use kontiki_api::networking_v1::PathType;
use kontiki_api::well_known::INGRESS_CLASS_ANNOTATION;
use kontiki_api::{ObjectMeta, OpenEnum, view};
pub use kontiki_reconcile::views::{
    EndpointSliceView, EndpointView, NamespaceView, ServicePort, ServiceView,
};
use serde::{Deserialize, Deserializer};

use crate::ingress::restrictions;
pub use crate::ingress::restrictions::NGINX_PREFIX;

/// On an Ingress: the namespace whose Ingress serves the hostname of its `auth-url`.
pub const AUTH_NAMESPACE_ANNOTATION: &str = "kontiki.dev/auth-namespace";

/// A namespace and a name.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ObjectName {
    /// The namespace; empty for cluster-scoped objects.
    pub namespace: String,
    /// The name.
    pub name: String,
}

impl ObjectName {
    /// The name of an object in a namespace.
    pub fn new(namespace: &str, name: &str) -> ObjectName {
        ObjectName {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        }
    }

    /// The name of the object with this metadata.
    pub fn of(metadata: &ObjectMeta) -> ObjectName {
        ObjectName::new(&metadata.namespace, &metadata.name)
    }
}

impl std::fmt::Display for ObjectName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

/// Looks up a Service.
pub type ServiceLookup<'a> = &'a dyn Fn(&ObjectName) -> Option<Arc<ServiceView>>;

/// An Ingress. Only the annotations that the gateway reads are kept.
#[view(of = networking_v1::Ingress, PartialEq)]
pub struct IngressView {
    /// The object's metadata.
    #[serde(deserialize_with = "ingress_metadata")]
    pub metadata: ObjectMeta,
    /// The object's spec.
    pub spec: IngressSpec,
    /// The object's status.
    pub status: IngressStatus,
}

impl IngressView {
    /// The Services of its paths and of its default backend.
    pub fn service_names(&self) -> BTreeSet<&str> {
        let rules = self.spec.rules.iter().flat_map(|rule| &rule.http);
        let backends = rules.flat_map(|http| &http.paths).map(|path| &path.backend);
        let services = backends.chain(&self.spec.default_backend);
        let services = services.filter_map(|backend| backend.service.as_ref());
        services.map(|service| service.name.as_str()).collect()
    }
}

/// `IngressSpec`.
#[view(of = networking_v1::IngressSpec, PartialEq)]
pub struct IngressSpec {
    pub ingress_class_name: Option<String>,
    pub default_backend: Option<IngressBackend>,
    pub rules: Vec<IngressRule>,
    pub tls: Vec<IngressTls>,
}

/// `IngressBackend`.
#[view(of = networking_v1::IngressBackend, PartialEq)]
pub struct IngressBackend {
    pub service: Option<ServiceBackend>,
    pub resource: Option<ResourceBackend>,
}

/// `IngressServiceBackend`.
#[view(of = networking_v1::IngressServiceBackend, PartialEq)]
pub struct ServiceBackend {
    pub name: String,
    pub port: ServiceBackendPort,
}

/// `ServiceBackendPort`.
#[view(of = networking_v1::ServiceBackendPort, PartialEq)]
pub struct ServiceBackendPort {
    pub name: String,
    pub number: u16,
}

/// `TypedLocalObjectReference`.
#[view(of = core_v1::TypedLocalObjectReference, PartialEq)]
pub struct ResourceBackend {
    pub kind: String,
    pub name: String,
}

/// `IngressRule`.
#[view(of = networking_v1::IngressRule, PartialEq)]
pub struct IngressRule {
    pub host: String,
    pub http: Option<IngressHttp>,
}

/// `HTTPIngressRuleValue`.
#[view(of = networking_v1::HTTPIngressRuleValue, PartialEq)]
pub struct IngressHttp {
    pub paths: Vec<IngressPath>,
}

/// `HTTPIngressPath`.
#[view(of = networking_v1::HTTPIngressPath, PartialEq)]
pub struct IngressPath {
    pub path: String,
    pub path_type: OpenEnum<PathType>,
    pub backend: IngressBackend,
}

/// `IngressTLS`.
#[view(of = networking_v1::IngressTLS, PartialEq)]
pub struct IngressTls {
    pub hosts: Vec<String>,
    pub secret_name: String,
}

/// `IngressStatus`.
#[view(of = networking_v1::IngressStatus, PartialEq)]
pub struct IngressStatus {
    /// `status.loadBalancer`, as raw JSON.
    pub load_balancer: kontiki_json::Value,
}

/// An IngressClass.
#[view(of = networking_v1::IngressClass, PartialEq)]
pub struct IngressClassView {
    /// The object's metadata.
    pub metadata: ObjectMeta,
    /// The object's spec.
    pub spec: IngressClassSpec,
}

/// `IngressClassSpec`.
#[view(of = networking_v1::IngressClassSpec, PartialEq)]
pub struct IngressClassSpec {
    /// The controller that serves the class.
    pub controller: String,
}

/// A Secret or a ConfigMap; the values of Secrets are in Base64.
#[view(of = [core_v1::ConfigMap, core_v1::Secret], !Debug, PartialEq)]
pub struct SecretOrConfigMapView {
    /// The object's metadata.
    #[serde(deserialize_with = "metadata_without_annotations")]
    pub metadata: ObjectMeta,
    /// The object's data.
    pub data: BTreeMap<String, String>,
    /// The cached result of checking that `tls.key` matches `tls.crt`. The check takes a
    /// millisecond with RSA.
    #[serde(skip)]
    pub(crate) key_pair_check: OnceLock<Result<(), String>>,
}

impl std::fmt::Debug for SecretOrConfigMapView {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "SecretOrConfigMapView({})", self.metadata.key())
    }
}

/// The cached state of a Secret or ConfigMap.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum ReferencedObjectState {
    /// The object has not been read yet.
    #[default]
    NotReadYet,
    /// The object does not exist.
    Missing,
    /// The object exists.
    Found(Arc<SecretOrConfigMapView>),
}

fn ingress_metadata<'de, D: Deserializer<'de>>(deserializer: D) -> Result<ObjectMeta, D::Error> {
    let mut metadata = ObjectMeta::deserialize(deserializer)?;
    let kept = [
        AUTH_NAMESPACE_ANNOTATION,
        INGRESS_CLASS_ANNOTATION,
        HOSTS_ADDED_ANNOTATION,
        SHARE_HOSTS_ANNOTATION,
    ];
    metadata
        .annotations
        .retain(|key, _| restrictions::is_relevant(key) || kept.contains(&key.as_str()));
    Ok(metadata)
}

/// The metadata without labels and annotations, which can be as large as the object.
fn metadata_without_annotations<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<ObjectMeta, D::Error> {
    let mut metadata = ObjectMeta::deserialize(deserializer)?;
    metadata.annotations.clear();
    metadata.labels.clear();
    Ok(metadata)
}

kontiki_reconcile::impl_view!(IngressView, IngressClassView, SecretOrConfigMapView);

/// The Service of a slice, if it has one.
pub(crate) fn service_of(slice: &EndpointSliceView) -> Option<ObjectName> {
    Some(ObjectName::new(&slice.metadata.namespace, slice.service()?))
}
