//! The `PodSecurity` admission plugin: checks pods against the level of the Pod Security Standards
//! that the labels of their Namespace select.
//!
//! The mode `enforce` rejects pods. The modes `warn` and `audit` only report, and also check the
//! pod templates of workloads.

use std::time::{Duration, Instant};

use async_trait::async_trait;
use kontiki_api::{ApiError, Resource, field};
use kontiki_json::Value;
use kontiki_model::Field;
use kontiki_model::batch_v1::{CronJob, Job};
use kontiki_model::core_v1::{Pod, PodTemplate, PodTemplateSpec};

use crate::admission::pod_security_standards::{
    LevelVersion, NamespacePolicy, PodSecurityLevel, PodSecurityVersion, evaluate,
    namespace_label_key,
};
use crate::admission::{AdmissionContext, AdmissionOperation, AdmissionPlugin, AdmissionRequest};
use crate::metrics::{PodSecurityDecision, PodSecurityMetrics, PodSecurityRequest};
pub(crate) use configuration::PodSecurityConfiguration;

mod configuration;
// Warns of the existing pods that violate a namespace's stricter `enforce` level.
mod existing_pods;

/// The time for checking the existing pods of a namespace.
const EXISTING_PODS_TIME_MAX: Duration = Duration::from_secs(1);

/// Subresources of pods whose body is no pod, or does not change its spec.
const IGNORED_POD_SUBRESOURCES: [&str; 8] = [
    "exec",
    "attach",
    "binding",
    "eviction",
    "log",
    "portforward",
    "proxy",
    "status",
];

pub(in crate::admission) struct PodSecurity {
    pub(in crate::admission) configuration: PodSecurityConfiguration,
    pub(in crate::admission) metrics: PodSecurityMetrics,
}

#[async_trait]
impl AdmissionPlugin for PodSecurity {
    fn name(&self) -> &'static str {
        "PodSecurity"
    }

    fn handles(&self, request: &AdmissionRequest<'_>) -> bool {
        let is_write = matches!(
            request.operation,
            AdmissionOperation::Create | AdmissionOperation::Update
        );
        let is_checked = if request.is_for("", "pods") {
            !IGNORED_POD_SUBRESOURCES.contains(&request.subresource)
        } else {
            let object = request.object.as_ref();
            let has_template = object.is_some_and(|o| template(request.resource, o).is_some());
            request.subresource.is_empty() && (has_template || request.is_for("", "namespaces"))
        };
        is_write && is_checked
    }

    async fn validate(
        &self,
        request: &AdmissionRequest<'_>,
        cx: &mut AdmissionContext<'_>,
    ) -> Result<(), ApiError> {
        let Some(object) = &request.object else {
            return Ok(());
        };
        if request.is_for("", "namespaces") {
            return self.check_namespace(request, object, cx);
        }
        let exemption = if self.configuration.exempts_namespace(request.namespace) {
            Some("namespace")
        } else if self.configuration.exempts_user(&request.user.name) {
            Some("user")
        } else {
            None
        };
        if let Some(exemption) = exemption {
            self.metrics.record_exemption(&metric_labels(request));
            annotate(cx, "exempt", exemption);
            return Ok(());
        }
        match template(request.resource, object) {
            Some(template) => self.check_template(request, template.json(), cx),
            None => self.check_pod(request, object, cx),
        }
    }
}

/// The pod template of a workload; `None` for other resources.
pub(super) fn template<'a>(
    resource: &Resource,
    object: &'a Value,
) -> Option<Field<'a, PodTemplateSpec>> {
    let job = Job::of(object);
    Some(match (resource.group, resource.plural) {
        ("", "podtemplates") => job.cast::<PodTemplate>().template(),
        ("batch", "cronjobs") => job
            .cast::<CronJob>()
            .spec()
            .job_template()
            .spec()
            .template(),
        ("", "replicationcontrollers")
        | ("apps", "replicasets" | "deployments" | "statefulsets" | "daemonsets")
        | ("batch", "jobs") => job.spec().template(),
        _ => return None,
    })
}

/// Returns the metric labels of the request.
fn metric_labels(request: &AdmissionRequest<'_>) -> PodSecurityRequest {
    PodSecurityRequest {
        request_operation: match request.operation {
            AdmissionOperation::Create => "create",
            _ => "update",
        },
        resource: if request.is_for("", "pods") {
            "pod"
        } else {
            "controller"
        },
        subresource: request.subresource.to_owned(),
    }
}

/// Adds the audit annotation `pod-security.kubernetes.io/KEY`.
fn annotate(cx: &mut AdmissionContext<'_>, key: &str, value: impl Into<String>) {
    cx.effects
        .add_audit_annotation(namespace_label_key(key), value);
}

impl PodSecurity {
    fn record_evaluation(
        &self,
        request: &AdmissionRequest<'_>,
        mode: &'static str,
        policy: LevelVersion,
        decision: PodSecurityDecision,
    ) {
        let policy_version = match policy.version {
            _ if policy.level == PodSecurityLevel::Privileged => "latest".to_owned(),
            PodSecurityVersion::Latest => "latest".to_owned(),
            PodSecurityVersion::Minor(minor)
                if minor > kontiki_api::KubernetesVersion::newest().minor() =>
            {
                "future".to_owned()
            }
            PodSecurityVersion::Minor(minor) => format!("v1.{minor}"),
        };
        let policy = (policy.level.as_str(), &*policy_version);
        let request = metric_labels(request);
        self.metrics
            .record_evaluation(decision, policy, mode, request);
    }

    /// The policy that the labels of a namespace select, and the errors in them.
    fn policy(&self, namespace: &Value) -> (NamespacePolicy, Vec<field::Error>) {
        NamespacePolicy::from_labels(namespace, &self.configuration.defaults)
    }

    fn check_pod(
        &self,
        request: &AdmissionRequest<'_>,
        pod: &Value,
        cx: &mut AdmissionContext<'_>,
    ) -> Result<(), ApiError> {
        let Some(namespace) = cx.namespaces.namespace(request.namespace) else {
            self.metrics.record_error(metric_labels(request), true);
            let name = request.namespace;
            return Err(ApiError::internal(format!(
                "failed to lookup namespace {name:?}"
            )));
        };
        let (policy, errors) = self.policy(&namespace);
        let old = request.old_object;
        let is_significant = old.is_none_or(|old| is_significant_update(pod, old));
        if is_significant && old.is_some() {
            // The update commits only if the Namespace is unchanged. Otherwise another master could
            // store a stricter level before it. `NamespaceLifecycle` does the same for creations.
            cx.effects
                .make_write_depend_on(("", "namespaces"), &namespace);
        }
        if errors.is_empty() && policy.is_privileged() {
            self.record_evaluation(
                request,
                "enforce",
                policy.enforce,
                PodSecurityDecision::Allow,
            );
            annotate(
                cx,
                "enforce-policy",
                NamespacePolicy::default().enforce.to_string(),
            );
            return Ok(());
        }
        if !is_significant || self.exempts_runtime_class(request, pod, cx) {
            return Ok(());
        }
        self.annotate_errors(request, &errors, cx);
        annotate(cx, "enforce-policy", policy.enforce.to_string());

        let enforced = evaluate(policy.enforce.at_most(cx.version), pod);
        let decision = if enforced.is_empty() {
            PodSecurityDecision::Allow
        } else {
            PodSecurityDecision::Deny
        };
        self.record_evaluation(request, "enforce", policy.enforce, decision);
        // A mode with the same level as `enforce` needs no second check if `enforce` found no
        // violation.
        let is_checked = |mode| enforced.is_empty() && mode == policy.enforce;
        if !is_checked(policy.audit) {
            self.report_violations(request, "audit", policy.audit, pod, cx);
        }
        if !enforced.is_empty() {
            return Err(request.forbidden(format!(
                "violates PodSecurity \"{}\": {}",
                policy.enforce,
                enforced.details()
            )));
        }
        if !is_checked(policy.warn) {
            self.report_violations(request, "warn", policy.warn, pod, cx);
        }
        Ok(())
    }

    /// Checks the pod template of a workload. It never rejects, because admission may still mutate
    /// the pods.
    fn check_template(
        &self,
        request: &AdmissionRequest<'_>,
        template: Option<&Value>,
        cx: &mut AdmissionContext<'_>,
    ) -> Result<(), ApiError> {
        let Some(namespace) = cx.namespaces.namespace(request.namespace) else {
            return Ok(());
        };
        let (policy, errors) = self.policy(&namespace);
        let is_privileged = |mode: &LevelVersion| mode.level == PodSecurityLevel::Privileged;
        if errors.is_empty() && [policy.warn, policy.audit].iter().all(is_privileged) {
            return Ok(());
        }
        let Some(template) = template else {
            return Ok(());
        };
        if !self.exempts_runtime_class(request, template, cx) {
            self.annotate_errors(request, &errors, cx);
            self.report_violations(request, "audit", policy.audit, template, cx);
            self.report_violations(request, "warn", policy.warn, template, cx);
        }
        Ok(())
    }

    fn exempts_runtime_class(
        &self,
        request: &AdmissionRequest<'_>,
        pod: &Value,
        cx: &mut AdmissionContext<'_>,
    ) -> bool {
        let is_exempt = self.configuration.exempts_runtime_class_of(pod);
        if is_exempt {
            self.metrics.record_exemption(&metric_labels(request));
            annotate(cx, "exempt", "runtimeClass");
        }
        is_exempt
    }

    fn annotate_errors(
        &self,
        request: &AdmissionRequest<'_>,
        errors: &[field::Error],
        cx: &mut AdmissionContext<'_>,
    ) {
        let messages: Vec<String> = errors.iter().map(ToString::to_string).collect();
        let messages = match &messages[..] {
            [] => return,
            [one] => one.clone(),
            many => format!("[{}]", many.join(", ")),
        };
        self.metrics.record_error(metric_labels(request), false);
        annotate(cx, "error", format!("Failed to parse policy: {messages}"));
    }

    /// Reports violations of the non-enforcing modes: `audit` to the audit log, `warn` to the
    /// client.
    fn report_violations(
        &self,
        request: &AdmissionRequest<'_>,
        mode: &'static str,
        policy: LevelVersion,
        pod: &Value,
        cx: &mut AdmissionContext<'_>,
    ) {
        let violations = evaluate(policy.at_most(cx.version), pod);
        if violations.is_empty() {
            return;
        }
        self.record_evaluation(request, mode, policy, PodSecurityDecision::Deny);
        let details = violations.details();
        let violations = format!("would violate PodSecurity \"{policy}\": {details}");
        match mode {
            "audit" => annotate(cx, "audit-violations", violations),
            _ => cx.effects.warnings.push(violations),
        }
    }

    /// Refuses malformed labels. If the namespace gets a stricter level, the client is warned of
    /// the pods that violate it.
    fn check_namespace(
        &self,
        request: &AdmissionRequest<'_>,
        namespace: &Value,
        cx: &mut AdmissionContext<'_>,
    ) -> Result<(), ApiError> {
        let (new, errors) = self.policy(namespace);
        let old_policy = request.old_object.map(|old| self.policy(old));
        let had_same_errors = old_policy.as_ref().is_some_and(|(_, old)| *old == errors);
        if !errors.is_empty() && !had_same_errors {
            return Err(ApiError::invalid(
                "",
                request.resource.kind,
                request.name,
                &errors,
            ));
        }
        let is_exempt = self.configuration.exempts_namespace(request.name);
        if let Some((old, _)) = &old_policy {
            let is_relaxed = new.enforce.version == old.enforce.version
                && new.enforce.level <= old.enforce.level;
            if new.enforce.level == PodSecurityLevel::Privileged || is_relaxed {
                return Ok(());
            }
        }
        if is_exempt {
            let ignored = self.configuration.describe_ignored_labels(namespace, &new);
            cx.effects.warnings.extend(ignored.map(|policy| {
                format!(
                    "namespace {:?} is exempt from Pod Security, and the policy ({policy}) will be ignored",
                    request.name
                )
            }));
        } else if old_policy.is_some() {
            let time_left = cx
                .deadline
                .saturating_duration_since(tokio::time::Instant::now());
            let deadline = Instant::now() + EXISTING_PODS_TIME_MAX.min(time_left / 2);
            let is_exempt = |pod: &Value| self.configuration.exempts_runtime_class_of(pod);
            let check = || {
                existing_pods::warnings(
                    cx.objects,
                    cx.version,
                    request.name,
                    new.enforce,
                    &is_exempt,
                    deadline,
                )
            };
            let warnings = kontiki_base::run_cpu_bound(check);
            cx.effects.warnings.extend(warnings);
        }
        Ok(())
    }
}

/// Whether an update changes what the checks depend on: it adds a container, or gives one another
/// image. Other fields that matter cannot be changed.
fn is_significant_update(new: &Value, old: &Value) -> bool {
    let (new, old) = (Pod::of(new).spec(), Pod::of(old).spec());
    let [images, old_images] =
        [new, old].map(|spec| spec.lasting_containers().map(|c| c.image().get()));
    let [mut ephemeral, known] = [new, old].map(|spec| {
        spec.ephemeral_containers()
            .iter()
            .map(|c| (c.name().get(), c.image().get()))
    });
    let known = Vec::from_iter(known);
    !images.eq(old_images) || ephemeral.any(|c| !known.contains(&c))
}

#[cfg(test)]
mod tests;
