//! Admission: an ordered list of plugins that mutate, validate or reject each write, with
//! upstream's names and order.
//!
//! Entry point: [`AdmissionChain`]. Its mutating phase runs on the decoded object before the kind's
//! strategy, its validating phase on the object as it would be stored. A plugin is one file here
//! and one line in [`AdmissionChain::new`].
//!
//! Plugins never access the store. They read other objects through [`AdmissionContext`], and add
//! preconditions and further writes to the transaction through [`AdmissionEffects`].

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use jiff::Timestamp;
use kontiki_api::object;
use kontiki_api::{ApiError, ObjectReader, Resource, UserInfo};
use kontiki_json::Value;
use kontiki_model::{Field, metadata};
use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;

use crate::admission::phase::AdmissionPhase;
use crate::egress::webhook_client::WebhookClient;
use crate::engine::options::{DeleteOptions, WriteOptions};
use crate::metrics::AdmissionStepMetrics;
pub use configuration::{AdmissionConfiguration, AdmissionConfigurationError, SizeLimit};
use kontiki_auth::authorizer::Attributes;
use kontiki_auth::authorizer::rbac::RbacAuthorizer;
pub(crate) use policy::AdmissionPolicies;
pub(crate) use reinvocation::Reinvocation;
pub use selection::PluginSelectionError;
use webhook::{KindVersions, WebhookConfigurations};

mod configuration;
mod mutating_admission_policy;
mod mutating_admission_webhook;
mod own_kinds;
pub(crate) mod phase;
pub(crate) mod plugins;
pub(crate) mod pod_security_standards;
// The code that the plugins of mutating and validating admission policies share.
mod policy;
mod reinvocation;
mod selection;
#[cfg(test)]
mod testing;
mod validating_admission_policy;
mod validating_admission_webhook;
pub(crate) mod webhook;

/// The operation of an admission request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AdmissionOperation {
    /// Creates an object, or posts to a subresource such as `eviction`.
    Create,
    Update,
    Delete,
    /// Opens a connection to a node, a pod or a Service, such as that of `exec`.
    Connect,
}

impl AdmissionOperation {
    /// The name in the rules of webhooks.
    fn name(self) -> &'static str {
        match self {
            AdmissionOperation::Create => "CREATE",
            AdmissionOperation::Update => "UPDATE",
            AdmissionOperation::Delete => "DELETE",
            AdmissionOperation::Connect => "CONNECT",
        }
    }
}

/// A write as plugins see it; the fields are those of `AdmissionRequest` in `admission.k8s.io`.
pub(crate) struct AdmissionRequest<'a> {
    pub(crate) operation: AdmissionOperation,
    pub(crate) resource: &'static Resource,
    /// Empty for the object itself.
    pub(crate) subresource: &'a str,
    /// Empty for cluster-scoped objects.
    pub(crate) namespace: &'a str,
    pub(crate) name: &'a str,
    /// The object after the write, or the body that was sent to a subresource. `None` for
    /// deletions.
    pub(crate) object: Option<Value>,
    /// The stored object. `None` for creations.
    pub(crate) old_object: Option<&'a Value>,
    pub(crate) options: &'a WriteOptions,
    /// The options of a delete request.
    pub(crate) delete_options: Option<&'a DeleteOptions>,
    pub(crate) user: &'a UserInfo,
}

impl<'a> AdmissionRequest<'a> {
    /// A write to this resource, without name and objects.
    pub(crate) fn new(
        operation: AdmissionOperation,
        resource: &'static Resource,
        namespace: &'a str,
        user: &'a UserInfo,
        options: &'a WriteOptions,
    ) -> AdmissionRequest<'a> {
        AdmissionRequest {
            operation,
            resource,
            subresource: "",
            namespace,
            name: "",
            object: None,
            old_object: None,
            options,
            delete_options: None,
            user,
        }
    }

    fn is_dry_run(&self) -> bool {
        self.options.dry_run || self.delete_options.is_some_and(|o| o.dry_run)
    }

    /// The namespace of the request. For a Namespace object this is its own name, as in upstream.
    fn namespace_or_name_of_namespace(&self) -> &str {
        if self.is_for("", "namespaces") {
            self.name
        } else {
            self.namespace
        }
    }

    /// Whether the write is to this resource or to one of its subresources.
    fn is_for(&self, group: &str, plural: &str) -> bool {
        (self.resource.group, self.resource.plural) == (group, plural)
    }

    /// Whether the write creates an object of this resource.
    fn creates(&self, group: &str, plural: &str) -> bool {
        self.operation == AdmissionOperation::Create
            && self.subresource.is_empty()
            && self.is_for(group, plural)
    }

    /// The object of a creation or an update of the object itself.
    fn written_object(&self) -> Option<&Value> {
        let is_write = matches!(
            self.operation,
            AdmissionOperation::Create | AdmissionOperation::Update
        );
        self.object
            .as_ref()
            .filter(|_| is_write && self.subresource.is_empty())
    }

    /// The object after the write, for plugins that handle no deletions.
    fn object_mut(&mut self) -> &mut Value {
        self.object.get_or_insert_default()
    }

    /// The new and the old object; one that the request lacks is not set.
    fn objects<T>(&self) -> (Field<'_, T>, Field<'_, T>) {
        (
            Field::or_unset(self.object.as_ref()),
            Field::or_unset(self.old_object),
        )
    }

    fn forbidden(&self, reason: impl std::fmt::Display) -> ApiError {
        let name = match (self.name, &self.object) {
            ("", Some(object)) => metadata(object).generate_name().get(),
            (name, _) => name,
        };
        ApiError::forbidden(self.resource, name, reason)
    }
}

/// Reads Namespaces, which most plugins depend on.
pub(crate) trait NamespaceReader: Sync {
    /// The Namespace of this name, as this server's cache has it.
    fn namespace(&self, name: &str) -> Option<Arc<Value>>;
}

/// The cluster state that plugins may read, and the effects that they add to the write.
pub(crate) struct AdmissionContext<'a> {
    /// The version of Kubernetes that is served, whose feature gates count.
    pub(crate) version: kontiki_api::KubernetesVersion,
    /// The other objects, as this server's cache has them.
    pub(crate) objects: &'a dyn ObjectReader,
    pub(crate) namespaces: &'a dyn NamespaceReader,
    pub(crate) rbac: &'a RbacAuthorizer,
    /// Whether the user of the request is authorized to do something else.
    pub(crate) is_authorized: &'a (dyn Fn(&Attributes<'_>) -> bool + Sync),
    /// Converts objects for webhooks.
    pub(crate) version_converter: &'a dyn KindVersions,
    pub(crate) now: Timestamp,
    /// The deadline for webhook calls.
    pub(crate) deadline: Instant,
    pub(crate) reinvocation: Reinvocation,
    pub(crate) effects: AdmissionEffects,
}

/// An object that an admission decision depends on, with the revision that was read.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ObjectRevision {
    /// Group and plural.
    pub(crate) resource: (&'static str, &'static str),
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) revision: u64,
}

/// The side effects and preconditions that plugins add to a write.
#[derive(Default)]
pub(crate) struct AdmissionEffects {
    /// Warnings for the client. They are sent even if the request is rejected.
    pub(crate) warnings: Vec<String>,
    /// Annotations for the event in the audit log.
    pub(crate) audit_annotations: Vec<(String, String)>,
    /// The time spent waiting for webhooks.
    pub(crate) webhook_time: Duration,
    /// Objects that the decision depends on. Admission runs again if any of them has changed when
    /// the write commits.
    pub(crate) object_dependencies: Vec<ObjectRevision>,
    /// Collections (group, plural, namespace) that the decision depends on as a whole. Admission
    /// runs again if one has gained an object.
    pub(crate) collection_dependencies: Vec<(&'static str, &'static str, String)>,
    /// Other objects that the same transaction writes, each with the resourceVersion that it
    /// replaces.
    pub(crate) additional_writes: Vec<(&'static Resource, Value)>,
    /// Locks that are held until the write has completed.
    pub(crate) locks: Vec<OwnedMutexGuard<()>>,
    /// Whether a webhook, a policy or a LimitRange has changed the object, which may now have other
    /// values in fields that clients cannot write.
    pub(crate) is_mutated_by_admission: bool,
    /// Whether a webhook has refused the write, which is final. Other rejections may come from a
    /// stale cache, so admission is repeated after the cache has caught up with the store.
    pub(crate) is_refused_by_webhook: bool,
}

impl AdmissionEffects {
    /// Makes the write depend on an object that a plugin has read; `resource` is its group and
    /// plural.
    pub(crate) fn make_write_depend_on(
        &mut self,
        resource: (&'static str, &'static str),
        object: &Value,
    ) {
        let revision = metadata(object).resource_version().get().parse();
        self.object_dependencies.push(ObjectRevision {
            resource,
            namespace: object::namespace(object).to_owned(),
            name: object::name(object).to_owned(),
            revision: revision.unwrap_or_default(),
        });
    }

    /// Adds an annotation to the event in the audit log, if the request is logged. Keys begin with
    /// the name of the plugin or webhook, as in `pod-security.kubernetes.io/audit-violations`. The
    /// first value of a key stays.
    pub(crate) fn add_audit_annotation(
        &mut self,
        key: impl Into<String>,
        value: impl Into<String>,
    ) {
        self.audit_annotations.push((key.into(), value.into()));
    }
}

/// An admission plugin.
#[async_trait]
pub(crate) trait AdmissionPlugin: Send + Sync {
    /// The name that upstream's `--enable-admission-plugins` has for it.
    fn name(&self) -> &'static str;

    /// Whether the plugin runs for this request.
    fn handles(&self, request: &AdmissionRequest<'_>) -> bool;

    /// The mutating phase: may change the object.
    ///
    /// # Errors
    /// The refusal.
    async fn admit(
        &self,
        _request: &mut AdmissionRequest<'_>,
        _cx: &mut AdmissionContext<'_>,
    ) -> Result<(), ApiError> {
        Ok(())
    }

    /// The validating phase: sees the object as it would be stored.
    ///
    /// # Errors
    /// The refusal.
    async fn validate(
        &self,
        _request: &AdmissionRequest<'_>,
        _cx: &mut AdmissionContext<'_>,
    ) -> Result<(), ApiError> {
        Ok(())
    }
}

/// The plugins in the order in which they run.
pub(crate) struct AdmissionChain {
    plugins: Vec<Box<dyn AdmissionPlugin>>,
    metrics: AdmissionStepMetrics,
}

impl AdmissionChain {
    /// The plugins, with these webhooks and policies.
    pub(crate) fn new(
        configuration: AdmissionConfiguration,
        configurations: &Arc<WebhookConfigurations>,
        policies: &Arc<AdmissionPolicies>,
        client: WebhookClient,
    ) -> AdmissionChain {
        let mutating_policies = mutating_admission_policy::MutatingAdmissionPolicy {
            policies: policies.clone(),
        };
        let validating_policies = validating_admission_policy::ValidatingAdmissionPolicy {
            policies: policies.clone(),
        };
        let metrics = client.metrics.clone();
        let (configurations, client) = (configurations.clone(), Arc::new(client));
        let mutating_webhooks = mutating_admission_webhook::MutatingAdmissionWebhook {
            configurations: configurations.clone(),
            client: client.clone(),
        };
        let validating_webhooks = validating_admission_webhook::ValidatingAdmissionWebhook {
            configurations,
            client,
        };
        let mut plugins: Vec<Box<dyn AdmissionPlugin>> = vec![
            Box::new(plugins::namespace_lifecycle::NamespaceLifecycle),
            Box::new(plugins::limit_ranger::LimitRanger),
            Box::new(plugins::service_account::ServiceAccount),
            Box::new(plugins::node_restriction::NodeRestriction),
            Box::new(
                plugins::node_restriction::addresses::NodeAddressRestriction {
                    are_pod_ranges_binding: configuration.are_pod_ranges_binding,
                },
            ),
            Box::new(plugins::taint_nodes_by_condition::TaintNodesByCondition),
            Box::new(plugins::namespace_confinement::NamespaceConfinement(
                configuration.pod_security.clone(),
            )),
            Box::new(plugins::pod_security::PodSecurity {
                configuration: configuration.pod_security,
                metrics: metrics.pod_security.clone(),
            }),
            Box::new(plugins::priority::Priority),
            Box::new(plugins::default_toleration_seconds::DefaultTolerationSeconds),
            Box::new(plugins::default_storage_class::DefaultStorageClass),
            Box::new(plugins::storage_object_in_use_protection::StorageObjectInUseProtection),
            Box::new(plugins::persistent_volume_claim_resize::PersistentVolumeClaimResize),
            Box::new(plugins::runtime_class::RuntimeClassAdmission),
            Box::new(plugins::certificates::certificate_approval::CertificateApproval),
            Box::new(plugins::certificates::certificate_signing::CertificateSigning),
            Box::new(plugins::certificates::cluster_trust_bundle_attest::ClusterTrustBundleAttest),
            Box::new(plugins::certificates::certificate_subject_restriction::CertificateSubjectRestriction),
            Box::new(plugins::default_ingress_class::DefaultIngressClass),
            Box::new(plugins::pod_topology_labels::PodTopologyLabels),
            Box::new(plugins::node_declared_feature_validator::NodeDeclaredFeatureValidator),
            Box::new(plugins::pod_resize_validator::PodResizeValidator),
            Box::new(mutating_policies),
            Box::new(mutating_webhooks),
            Box::new(plugins::host_claims::HostClaims),
            Box::new(own_kinds::OwnKinds(configuration.check_own_kind)),
            Box::new(plugins::reserved_addresses::ReservedAddresses {
                node_ports: configuration.node_ports,
            }),
            Box::new(plugins::expanded_size::ExpandedSize(
                configuration.size_limits,
            )),
            Box::new(plugins::rbac_escalation::RbacEscalation),
            Box::new(plugins::policy_params_access::PolicyParamsAccess),
            Box::new(plugins::resource_claim_status::ResourceClaimStatus),
            Box::new(plugins::certificates::pod_certificate_signing::PodCertificateSigning),
            Box::new(validating_policies),
            Box::new(validating_webhooks),
            Box::new(plugins::resource_quota::ResourceQuotaAdmission::default()),
        ];
        plugins.retain(|plugin| !configuration.disabled_plugins.contains(plugin.name()));
        let metrics = AdmissionStepMetrics::new(&metrics, plugins.len());
        AdmissionChain { plugins, metrics }
    }

    /// Runs the mutating phase, and once more if a webhook or a policy has changed the object.
    ///
    /// # Errors
    /// The refusal of the first plugin that refuses.
    #[tracing::instrument(name = "mutating admission", level = "debug", skip_all)]
    pub(crate) async fn admit(
        &self,
        request: &mut AdmissionRequest<'_>,
        cx: &mut AdmissionContext<'_>,
    ) -> Result<(), ApiError> {
        self.admit_once(request, cx).await?;
        if cx.reinvocation.start_second_round() {
            self.admit_once(request, cx).await?;
        }
        Ok(())
    }

    async fn admit_once(
        &self,
        request: &mut AdmissionRequest<'_>,
        cx: &mut AdmissionContext<'_>,
    ) -> Result<(), ApiError> {
        let mut timer = self
            .metrics
            .start(AdmissionPhase::Mutating, request.operation.name());
        let mut admitted = Ok(());
        for (i, plugin) in self.plugins.iter().enumerate() {
            if admitted.is_ok() && plugin.handles(request) {
                admitted = plugin.admit(request, cx).await;
                timer.record_plugin(i, plugin.name(), admitted.is_err());
                log_refusal(plugin.as_ref(), request.options, &admitted);
            }
        }
        timer.record_phase(admitted.is_err());
        admitted
    }

    /// Runs the validating phase.
    ///
    /// # Errors
    /// The refusal of the first plugin that refuses.
    #[tracing::instrument(name = "validating admission", level = "debug", skip_all)]
    pub(crate) async fn validate(
        &self,
        request: &AdmissionRequest<'_>,
        cx: &mut AdmissionContext<'_>,
    ) -> Result<(), ApiError> {
        let mut timer = self
            .metrics
            .start(AdmissionPhase::Validating, request.operation.name());
        let mut validated = Ok(());
        for (i, plugin) in self.plugins.iter().enumerate() {
            if validated.is_ok() && plugin.handles(request) {
                validated = plugin.validate(request, cx).await;
                timer.record_plugin(i, plugin.name(), validated.is_err());
                log_refusal(plugin.as_ref(), request.options, &validated);
            }
        }
        timer.record_phase(validated.is_err());
        validated
    }
}

fn log_refusal(
    plugin: &dyn AdmissionPlugin,
    options: &WriteOptions,
    result: &Result<(), ApiError>,
) {
    if let Err(e) = result {
        let (plugin, dry_run) = (plugin.name(), options.dry_run);
        tracing::debug!(plugin, dry_run, error = %e, "admission refused a write");
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use kontiki_api::catalogue;
    use kontiki_json::json;

    use super::*;

    #[test]
    fn plugins_have_upstreams_order() {
        let chain = testing::chain();
        let names: Vec<&str> = chain.plugins.iter().map(|p| p.name()).collect();
        assert_eq!(
            names,
            [
                "NamespaceLifecycle",
                "LimitRanger",
                "ServiceAccount",
                "NodeRestriction",
                "NodeAddressRestriction",
                "TaintNodesByCondition",
                "NamespaceConfinement",
                "PodSecurity",
                "Priority",
                "DefaultTolerationSeconds",
                "DefaultStorageClass",
                "StorageObjectInUseProtection",
                "PersistentVolumeClaimResize",
                "RuntimeClass",
                "CertificateApproval",
                "CertificateSigning",
                "ClusterTrustBundleAttest",
                "CertificateSubjectRestriction",
                "DefaultIngressClass",
                "PodTopologyLabels",
                "NodeDeclaredFeatureValidator",
                "PodResizeValidator",
                "MutatingAdmissionPolicy",
                "MutatingAdmissionWebhook",
                "HostClaims",
                "OwnKinds",
                "ReservedAddresses",
                "ExpandedSize",
                "RbacEscalation",
                "PolicyParamsAccess",
                "ResourceClaimStatus",
                "PodCertificateSigning",
                "ValidatingAdmissionPolicy",
                "ValidatingAdmissionWebhook",
                "ResourceQuota",
            ]
        );
    }

    #[test]
    fn plugins_do_not_panic_on_incomplete_objects() {
        // An object is given as group, plural, namespace and content.
        let objects = testing::fake_reader(vec![("", "serviceaccounts", "default", json!({}))]);
        let chain = testing::chain();
        for resource in catalogue::all() {
            for object in [
                json!({}),
                json!({"metadata": null, "spec": null}),
                json!({"spec": {"containers": [null]}}),
            ] {
                let mut cx = testing::context(&objects);
                let options = WriteOptions::default();
                let user = UserInfo::api_server();
                let mut request = testing::create_request(resource, object, &options, &user);
                let _ = chain
                    .admit(&mut request, &mut cx)
                    .now_or_never()
                    .expect("no plugin waits");
                let _ = chain
                    .validate(&request, &mut cx)
                    .now_or_never()
                    .expect("no plugin waits");
            }
        }
    }

    #[test]
    fn the_mutating_phase_is_idempotent() {
        let objects = testing::fake_reader(vec![
            ("", "namespaces", "", json!({"metadata": {"name": "ns"}})),
            (
                "",
                "serviceaccounts",
                "ns",
                json!({"metadata": {"name": "default"}}),
            ),
        ]);
        let (options, user) = (WriteOptions::default(), UserInfo::default());
        let chain = testing::chain();
        for (resource, object) in [
            (catalogue::known::pods(), testing::pod(json!({}))),
            (catalogue::known::nodes(), json!({})),
        ] {
            let mut cx = testing::context(&objects);
            let mut request = testing::create_request(resource, object, &options, &user);
            let mut admit = || {
                let admitted = chain.admit(&mut request, &mut cx).now_or_never();
                admitted.expect("no plugin waits").expect("admitted");
                request.object.clone()
            };
            let first = admit();
            assert_eq!(admit(), first);
        }
    }
}
