//! Fakes and helpers for the unit tests of admission plugins. No I/O.

use std::borrow::Cow;
use std::sync::Arc;

use async_trait::async_trait;
use futures::FutureExt;
use kontiki_api::{ApiError, ObjectReader, Resource, UserInfo, catalogue};
use kontiki_base::{Metrics, Tasks};
use kontiki_cost::Lazy;
use kontiki_json::{Value, json};
use kontiki_schema::managed::merge_configuration;
use kontiki_schema::{Schemas, Strictness};

use super::webhook::KindVersions;
use super::{
    AdmissionChain, AdmissionConfiguration, AdmissionContext, AdmissionEffects, AdmissionOperation,
    AdmissionPlugin, AdmissionRequest, NamespaceReader, Reinvocation,
};
use crate::egress::service_endpoints::{EndpointDialer, ServiceEndpoint};
use crate::egress::webhook_client::WebhookClient;
use crate::engine::options::WriteOptions;
use crate::metrics::AdmissionMetrics;
use kontiki_auth::authorizer::rbac::RbacAuthorizer;
use kontiki_model::FakeObjectReader;

/// A fake [`KindVersions`]: Events are served under two groups; every other kind has one version.
pub(super) struct FakeKindVersions;

#[async_trait]
impl KindVersions for FakeKindVersions {
    fn equivalent_resources(&self, resource: &Resource) -> Vec<&'static Resource> {
        let events = catalogue::by_name("events.k8s.io", "v1", resource.plural);
        events.into_iter().collect()
    }

    fn resource_for_kind(&self, api_version: &str, kind: &str) -> Option<&'static Resource> {
        let mut resources = catalogue::all().iter();
        resources.find(|r| r.kind == kind && r.api_version() == api_version)
    }

    fn to_served<'a>(&self, stored: &'a Value, _: &Resource) -> Cow<'a, Value> {
        Cow::Borrowed(stored)
    }

    fn to_stored(&self, served: Value, _: &Resource, _: Strictness) -> Result<Value, String> {
        Ok(served)
    }

    fn merge_configuration(
        &self,
        object: &Value,
        configuration: &Value,
        _: &Resource,
        (group, version, kind): (&str, &str, &str),
    ) -> Result<Value, String> {
        let schema = Schemas::builtin().get(group, version, kind);
        merge_configuration(schema.ok_or("no schema")?, object, configuration)
            .map_err(|e| e.to_string())
    }

    fn check_subresource_body(&self, body: Value, _: (&str, &str, &str)) -> Result<Value, String> {
        Ok(body)
    }
}

/// A fake dialer that cannot reach any pod.
struct UnreachableDialer;

#[async_trait]
impl EndpointDialer for UnreachableDialer {
    async fn dial(&self, _: &ServiceEndpoint) -> std::io::Result<kontiki_http::Connection> {
        Err(std::io::Error::other("there is no network"))
    }
}

/// All plugins, with empty sets of webhook configurations and admission policies.
pub(super) fn chain() -> AdmissionChain {
    let client = WebhookClient {
        dialer: Arc::new(UnreachableDialer),
        tasks: Tasks::default(),
        metrics: AdmissionMetrics::new(&Metrics::default()),
    };
    AdmissionChain::new(
        AdmissionConfiguration::default(),
        &Arc::default(),
        &Arc::default(),
        client,
    )
}

/// Objects of the cluster: group, plural name, namespace and object.
pub(super) fn fake_reader(all: Vec<(&'static str, &'static str, &str, Value)>) -> FakeObjectReader {
    let with_namespace = |(group, plural, namespace, mut object): (_, _, &str, Value)| {
        if !namespace.is_empty() {
            object["metadata"]["namespace"] = namespace.into();
        }
        (group, plural, object)
    };
    FakeObjectReader(all.into_iter().map(with_namespace).collect())
}

struct Namespaces<'a>(&'a dyn ObjectReader);

impl NamespaceReader for Namespaces<'_> {
    fn namespace(&self, name: &str) -> Option<Arc<Value>> {
        self.0.get("", "namespaces", "", name).map(Arc::new)
    }
}

/// An admission context in which every further authorization check is denied.
pub(super) fn context(objects: &dyn ObjectReader) -> AdmissionContext<'_> {
    static RBAC: Lazy<RbacAuthorizer> = Lazy::new(RbacAuthorizer::default);
    AdmissionContext {
        version: kontiki_api::KubernetesVersion::newest(),
        objects,
        namespaces: Box::leak(Box::new(Namespaces(objects))),
        rbac: &RBAC,
        is_authorized: &|_| false,
        version_converter: &FakeKindVersions,
        now: jiff::Timestamp::UNIX_EPOCH,
        deadline: tokio::time::Instant::now() + std::time::Duration::from_secs(60),
        reinvocation: Reinvocation::default(),
        effects: AdmissionEffects::default(),
    }
}

/// The creation of an object named `x` in the namespace `ns`.
pub(super) fn create_request<'a>(
    resource: &'static Resource,
    object: Value,
    options: &'a WriteOptions,
    user: &'a UserInfo,
) -> AdmissionRequest<'a> {
    AdmissionRequest {
        operation: AdmissionOperation::Create,
        resource,
        subresource: "",
        namespace: "ns",
        name: "x",
        object: Some(object),
        old_object: None,
        options,
        delete_options: None,
        user,
    }
}

/// Runs the mutating phase of one plugin on a new object, and returns the result.
pub(super) fn admit(
    plugin: &dyn AdmissionPlugin,
    objects: &dyn ObjectReader,
    resource: &'static Resource,
    object: Value,
) -> Result<Value, ApiError> {
    admit_write(plugin, objects, resource, object, None)
}

/// Like [`admit`], but for an update of `old`.
pub(super) fn admit_write(
    plugin: &dyn AdmissionPlugin,
    objects: &dyn ObjectReader,
    resource: &'static Resource,
    object: Value,
    old: Option<&Value>,
) -> Result<Value, ApiError> {
    let (options, user) = (WriteOptions::default(), UserInfo::default());
    let mut request = create_request(resource, object, &options, &user);
    if old.is_some() {
        request.operation = AdmissionOperation::Update;
        request.old_object = old;
    }
    assert!(plugin.handles(&request), "{} does not run", plugin.name());
    let mut cx = context(objects);
    let admitted = plugin.admit(&mut request, &mut cx).now_or_never();
    admitted.expect("the plugin does not wait")?;
    Ok(request.object.expect("an object"))
}

/// Runs the validating phase of one plugin, and returns its error as text.
pub(super) fn validate(
    plugin: &dyn AdmissionPlugin,
    request: &AdmissionRequest<'_>,
    cx: &mut AdmissionContext<'_>,
) -> Result<(), String> {
    if !plugin.handles(request) {
        return Ok(());
    }
    let validated = plugin.validate(request, cx).now_or_never();
    let validated = validated.expect("the plugin does not wait");
    validated.map_err(|e| e.to_string())
}

/// A pod with one container and these fields in its spec.
pub(super) fn pod(spec: Value) -> Value {
    let Value::Object(fields) = spec else {
        panic!("the spec is not an object: {spec}");
    };
    let mut pod = json!({"metadata": {"name": "x"}, "spec": {"containers": [{"name": "c"}]}});
    let spec = pod["spec"].as_object_mut().expect("an object");
    spec.extend(fields);
    pod
}
