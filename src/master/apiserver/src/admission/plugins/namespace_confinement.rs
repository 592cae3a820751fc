//! The `NamespaceConfinement` admission plugin: a user whose permissions are limited to namespaces
//! gets no access to a node. Such a user can neither create, change nor enter a container that
//! exceeds the Pod Security level `baseline`, unless an administrator has labelled the namespace.
//! Nor can that user start critical pods, which preempt all others and are never evicted.
//!
//! `PodSecurity` judges by the namespace, and sees the pods of workloads only when a controller
//! creates them. This plugin judges by the user, so it checks templates, and leaves alone what
//! administrators install. It runs before webhooks and policies, whose additions are the
//! administrator's.

mod operators;

use async_trait::async_trait;
use kontiki_api::ApiError;
use kontiki_auth::authorizer::Attributes;
use kontiki_json::Value;
use kontiki_model::core_v1::{Container, Pod};
use kontiki_model::{Field, metadata};

use super::pod_security::{PodSecurityConfiguration, template};
use crate::admission::pod_security_standards::{
    LevelVersion, PodSecurityLevel, PodSecurityVersion, evaluate,
};
use crate::admission::{AdmissionContext, AdmissionOperation, AdmissionPlugin, AdmissionRequest};

pub(in crate::admission) struct NamespaceConfinement(
    pub(in crate::admission) PodSecurityConfiguration,
);

const ENFORCE_LABEL: &str = "pod-security.kubernetes.io/enforce";
const BASELINE: LevelVersion = LevelVersion {
    level: PodSecurityLevel::Baseline,
    version: PodSecurityVersion::Latest,
};

/// The label `enforce` of a Namespace, or empty.
fn enforced_level(namespace: &Value) -> &str {
    metadata(namespace).labels().entry(ENFORCE_LABEL).get()
}

fn is_privileged(namespace: &Value) -> bool {
    enforced_level(namespace) == PodSecurityLevel::Privileged.as_str()
}

/// Whether the user may send this request in every namespace.
fn is_cluster_wide(request: &AdmissionRequest<'_>, cx: &AdmissionContext<'_>) -> bool {
    let verbs: &[&str] = match request.operation {
        AdmissionOperation::Update => &["update", "patch"],
        // A server-side apply needs `create` too.
        _ => &["create"],
    };
    verbs.iter().any(|verb| {
        (cx.is_authorized)(&Attributes {
            verb,
            group: request.resource.group,
            resource: request.resource.plural,
            subresource: request.subresource,
            ..Attributes::default()
        })
    })
}

/// The part of a pod that its containers with these names can reach. Host ports give them nothing.
fn reachable_part(pod: &Value, names: &[&str]) -> Value {
    let spec = Pod::of(pod).spec();
    let shares_processes = spec.share_process_namespace().get() && !names.is_empty();
    let is_reached = |c: &Field<'_, Container>| shares_processes || names.contains(&c.name().get());
    let containers = Vec::from_iter(spec.all_containers().filter(is_reached));
    let is_mounted = |name: &str| {
        let mut mounts = containers.iter().flat_map(|c| c.volume_mounts().iter());
        mounts.any(|mount| mount.name().get() == name)
    };
    let volumes = spec
        .volumes()
        .iter()
        .filter(|volume| is_mounted(volume.name().get()));
    let mut part = pod.clone();
    let mut fields = Pod::of_mut(&mut part);
    let mut spec = fields.spec();
    spec.volumes()
        .set_json(Vec::from_iter(volumes.map(|volume| volume.to_json())));
    spec.containers()
        .set_json(Vec::from_iter(containers.iter().map(Field::to_json)));
    for mut container in spec.containers().items() {
        container.ports().remove();
    }
    spec.init_containers().remove();
    spec.ephemeral_containers().remove();
    part
}

/// The stored pod with the containers of an update, reduced to those that are new or have another
/// image, and to the targets of new ephemeral ones. `None` if there are none.
fn changed_part(new: &Value, old: &Value) -> Option<Value> {
    let (spec, old_spec) = (Pod::of(new).spec(), Pod::of(old).spec());
    let is_known = |c: &Field<'_, Container>| {
        let mut known = old_spec.all_containers();
        known.any(|k| (k.name().get(), k.image().get()) == (c.name().get(), c.image().get()))
    };
    let mut names = Vec::from_iter(
        spec.all_containers()
            .filter(|c| !is_known(c))
            .map(|c| c.name().get()),
    );
    let mut pod = old.clone();
    let mut ephemeral = Vec::from(old_spec.ephemeral_containers().items());
    for added in spec
        .ephemeral_containers()
        .iter()
        .filter(|c| !is_known(&c.cast()))
    {
        names.push(added.target_container_name().get());
        ephemeral.extend(added.json().cloned());
    }
    Pod::of_mut(&mut pod)
        .spec()
        .ephemeral_containers()
        .set_json(ephemeral);
    (!names.is_empty()).then(|| reachable_part(&pod, &names))
}

/// The template in a ControllerRevision, to which a StatefulSet or a DaemonSet can return.
fn revision_template(object: &Value) -> Option<&Value> {
    object.get("data")?.get("spec")?.get("template")
}

/// The pod, or the template of pods, that an object of the request's resource has.
fn pod_of<'a>(request: &AdmissionRequest<'_>, object: &'a Value) -> Option<&'a Value> {
    match (request.resource.group, request.resource.plural) {
        ("", "pods") => Some(object),
        ("apps", "controllerrevisions") => revision_template(object),
        _ => template(request.resource, object)?.json(),
    }
}

/// The system's priority class, if the request gives one to pods that did not have it.
fn new_critical_class<'a>(request: &'a AdmissionRequest<'_>) -> Option<&'a str> {
    let class_of = |object| {
        Some(
            Pod::of(pod_of(request, object)?)
                .spec()
                .priority_class_name()
                .get(),
        )
    };
    let (new, old) = (
        class_of(request.object.as_ref()?)?,
        request.old_object.and_then(class_of),
    );
    (new.starts_with("system-") && Some(new) != old).then_some(new)
}

/// What a request creates, changes or enters, as a pod or a template; `None` if it does none of it.
fn affected_pod(request: &AdmissionRequest<'_>, cx: &AdmissionContext<'_>) -> Option<Value> {
    let (new, old) = (request.object.as_ref()?, request.old_object);
    if request.operation == AdmissionOperation::Connect {
        let pod = cx
            .objects
            .get("", "pods", request.namespace, request.name)?;
        let all = Pod::of(&pod)
            .spec()
            .containers()
            .iter()
            .map(|c| c.name().get());
        let names = match (request.subresource, new["container"].as_str()) {
            ("portforward", _) => Vec::new(),
            (_, Some(name)) => vec![name],
            (_, None) => all.collect(),
        };
        return Some(reachable_part(&pod, &names));
    }
    if request.is_for("", "pods") {
        return old.map_or_else(|| Some(new.clone()), |old| changed_part(new, old));
    }
    let (new, old) = (
        pod_of(request, new)?,
        old.and_then(|old| pod_of(request, old)),
    );
    // Scaling and a restart leave the spec as it is. Annotations can name AppArmor profiles.
    let violations = |template| evaluate(BASELINE.at_most(cx.version), template).details();
    let is_same = old.is_some_and(|old| {
        Pod::of(old).spec().equals(Pod::of(new).spec()) && violations(old) == violations(new)
    });
    (!is_same).then(|| new.clone())
}

#[async_trait]
impl AdmissionPlugin for NamespaceConfinement {
    fn name(&self) -> &'static str {
        "NamespaceConfinement"
    }

    fn handles(&self, request: &AdmissionRequest<'_>) -> bool {
        let Some(object) = &request.object else {
            return false;
        };
        match (request.resource.group, request.resource.plural) {
            ("", "pods") => matches!(
                request.subresource,
                "" | "ephemeralcontainers" | "exec" | "attach" | "portforward"
            ),
            // A write of the status can change labels too.
            ("", "namespaces") => {
                is_privileged(object) && !request.old_object.is_some_and(is_privileged)
            }
            ("apps", "controllerrevisions") => true,
            _ => request.subresource.is_empty() && template(request.resource, object).is_some(),
        }
    }

    async fn admit(
        &self,
        request: &mut AdmissionRequest<'_>,
        cx: &mut AdmissionContext<'_>,
    ) -> Result<(), ApiError> {
        let (configuration, name) = (&self.0, request.namespace_or_name_of_namespace());
        if cx.reinvocation.round() > 0
            || is_cluster_wide(request, cx)
            || configuration.allows_privileged_by_name
            || configuration.exempts_namespace(name)
            || configuration.exempts_user(&request.user.name)
        {
            return Ok(());
        }
        if request.is_for("", "namespaces") {
            return Err(request.forbidden(format!(
                "only a user who may change all namespaces can set {ENFORCE_LABEL}=privileged"
            )));
        }
        let namespace = cx.namespaces.namespace(name).unwrap_or_default();
        if is_privileged(&namespace) {
            return Ok(());
        }
        // `PodSecurity` refuses such a pod, in upstream's words.
        let is_judged = request.creates("", "pods") && !enforced_level(&namespace).is_empty();
        let pod = (!is_judged).then(|| affected_pod(request, cx)).flatten();
        let pod = pod.filter(|pod| !configuration.exempts_runtime_class_of(pod));
        let violations = pod.map(|pod| evaluate(BASELINE.at_most(cx.version), &pod));
        let problem = match (
            violations.filter(|v| !v.is_empty()),
            new_critical_class(request),
        ) {
            (Some(violations), _) => format!(
                "violates PodSecurity \"{BASELINE}\", the limit of users whose permissions are limited to namespaces: {}",
                violations.details()
            ),
            (None, Some(class)) => format!(
                "the priority class {class} is not for users whose permissions are limited to namespaces"
            ),
            (None, None) => return Ok(()),
        };
        if operators::is_administrators_operator(request.user, cx) {
            return Ok(());
        }
        Err(request.forbidden(format!(
            "{problem}. An administrator can allow it: `kubectl label --overwrite namespace {name} {ENFORCE_LABEL}=privileged`"
        )))
    }
}

#[cfg(test)]
mod tests;
