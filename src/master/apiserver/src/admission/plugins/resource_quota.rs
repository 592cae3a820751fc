//! The `ResourceQuota` admission plugin: rejects writes that would exceed a quota, and updates the
//! quota's `status.used` in the same transaction as the write.

use async_trait::async_trait;
use kontiki_api::object::name;
use kontiki_api::{ApiError, ObjectReader, Quantity, catalogue};
use kontiki_json::Value;
use kontiki_model::core_v1::ResourceQuota;
use kontiki_model::metadata;
use kontiki_model::quota::{self, ExtendedResourceUsageInputs};
use kontiki_model::resource_list::{self, ResourceList};

use crate::admission::{AdmissionContext, AdmissionOperation, AdmissionPlugin, AdmissionRequest};
use locks::QuotaLocks;

mod locks;

#[derive(Default)]
pub(in crate::admission) struct ResourceQuotaAdmission {
    locks: QuotaLocks,
}

#[async_trait]
impl AdmissionPlugin for ResourceQuotaAdmission {
    fn name(&self) -> &'static str {
        "ResourceQuota"
    }

    fn handles(&self, request: &AdmissionRequest<'_>) -> bool {
        let resource = request.resource;
        let is_supported_resource =
            !request.namespace.is_empty() && quota::is_supported_resource(resource);
        let changes_usage = match request.operation {
            AdmissionOperation::Create => request.subresource.is_empty(),
            AdmissionOperation::Update => matches!(
                (resource.group, resource.plural, request.subresource),
                ("", "pods", "" | "resize")
                    | ("", "persistentvolumeclaims", "" | "status")
                    | ("", "services", "")
                    | ("resource.k8s.io", "resourceclaims", "")
            ),
            AdmissionOperation::Delete | AdmissionOperation::Connect => false,
        };
        is_supported_resource && changes_usage
    }

    async fn validate(
        &self,
        request: &AdmissionRequest<'_>,
        cx: &mut AdmissionContext<'_>,
    ) -> Result<(), ApiError> {
        let Some(object) = &request.object else {
            return Ok(());
        };
        if request
            .old_object
            .is_some_and(|old| is_exempt_update(request, object, old))
        {
            return Ok(());
        }
        let (objects, namespace) = (cx.objects, request.namespace);
        let read = || {
            let mut quotas = Vec::new();
            let visit = &mut |quota: &Value| quotas.push(quota.clone());
            objects.for_each_in_namespace("", "resourcequotas", namespace, visit);
            quotas
        };
        if read().is_empty() {
            return Ok(());
        }
        // Lock before reading the quotas, so that concurrent writes on this master are counted. The
        // lock is held until the write has completed.
        cx.effects.locks.push(self.locks.lock(namespace).await);
        let quotas = read();
        let resource = catalogue::by_name("", "v1", "resourcequotas").expect("in the catalogue");
        let is_claim = request.is_for("resource.k8s.io", "resourceclaims");
        let devices = is_claim.then(|| extended_resource_usage_inputs(objects, namespace, object));
        let now = cx.now;
        let usage = |object: &Value| {
            let mut usage = quota::usage(request.resource, object, now);
            usage.extend(devices.iter().flat_map(|d| d.usage(object, now)));
            usage
        };
        for quota in &quotas {
            let charged = charge(request, object, quota, usage)?;
            cx.effects
                .additional_writes
                .extend(charged.map(|q| (resource, q)));
        }
        Ok(())
    }
}

/// Reads the objects that decide which extended resources a ResourceClaim uses.
fn extended_resource_usage_inputs(
    objects: &dyn ObjectReader,
    namespace: &str,
    claim: &Value,
) -> ExtendedResourceUsageInputs {
    let mut found = ExtendedResourceUsageInputs::default();
    objects.for_each("resource.k8s.io", "deviceclasses", &mut |class| {
        found.classes.push(class.clone());
    });
    if let Some(owner) = quota::owner_of_extended_resource_claim(claim) {
        let pod = objects.get("", "pods", namespace, owner.name().get());
        found.pods.extend(pod);
        objects.for_each_in_namespace("resource.k8s.io", "resourceclaims", namespace, &mut |c| {
            if quota::owner_of_extended_resource_claim(c).is_some() {
                found.claims.push(c.clone());
            }
        });
    }
    found
}

/// Whether an update changes nothing that quotas count.
fn is_exempt_update(request: &AdmissionRequest<'_>, new: &Value, old: &Value) -> bool {
    // Removing the last finalizer of a terminating object deletes the object.
    let meta = metadata(new);
    let is_removed = meta.is_deleting()
        && meta.deletion_grace_period_seconds().get() == 0
        && meta.finalizers().is_empty();
    let is_pod = request.resource.plural == "pods" && request.subresource.is_empty();
    // `activeDeadlineSeconds` decides between the quota scopes `Terminating` and `NotTerminating`.
    let keeps_scope = is_pod && quota::has_active_deadline(new) == quota::has_active_deadline(old);
    new == old || is_removed || keeps_scope
}

/// Returns the quota with the write's usage added, or `None` if the write adds no usage.
///
/// # Errors
/// The write exceeds the quota, or a container does not specify a resource that the quota limits.
fn charge(
    request: &AdmissionRequest<'_>,
    object: &Value,
    quota: &Value,
    usage: impl Fn(&Value) -> ResourceList,
) -> Result<Option<Value>, ApiError> {
    let resource = request.resource;
    let (spec, status) = (
        ResourceQuota::of(quota).spec(),
        ResourceQuota::of(quota).status(),
    );
    let hard = status.hard().amounts();
    let names = hard.keys().map(String::as_str);
    let tracked: Vec<&str> = names
        .filter(|n| quota::limit_applies_to_resource(resource, n))
        .collect();
    let scopes = quota::scopes(spec.json().unwrap_or(&Value::Null));
    if tracked.is_empty() || !quota::matches_scopes(resource, object, &scopes) {
        return Ok(None);
    }
    if resource.plural == "pods" {
        check_required_resources(request, object, quota, &tracked)?;
    }
    let used = status.used().amounts();
    if tracked.iter().any(|n| !used.contains_key(*n)) {
        return Err(request.forbidden(format!(
            "status unknown for quota: {}, resources: {}",
            name(quota),
            tracked.join(",")
        )));
    }
    let mut requested = usage(object);
    let counted_before = request.old_object;
    if let Some(old) = counted_before.filter(|o| quota::matches_scopes(resource, o, &scopes)) {
        let old_usage = usage(old);
        for (n, q) in &mut requested {
            *q = *q - old_usage.get(n).copied().unwrap_or(Quantity::ZERO);
        }
    }
    requested.retain(|n, q| hard.contains_key(n) && !q.is_zero() && !q.is_negative());
    if requested.is_empty() {
        return Ok(None);
    }
    let mut total = used.clone();
    resource_list::add(&mut total, &requested);
    let is_exceeded = |n: &str| requested.contains_key(n) && total[n] > hard[n];
    // A status update reports capacity that the volume already has, so rejecting it would free
    // nothing.
    if request.subresource != "status" && requested.keys().any(|n| is_exceeded(n)) {
        let exceeded = |amounts: &ResourceList| {
            let amounts = amounts.iter().filter(|(n, _)| is_exceeded(n));
            let amounts: Vec<String> = amounts.map(|(n, q)| format!("{n}={q}")).collect();
            amounts.join(",")
        };
        return Err(request.forbidden(format!(
            "exceeded quota: {}, requested: {}, used: {}, limited: {}",
            name(quota),
            exceeded(&requested),
            exceeded(&used),
            exceeded(&hard)
        )));
    }
    let mut charged = quota.clone();
    ResourceQuota::of_mut(&mut charged)
        .status()
        .used()
        .set_json(resource_list::to_json(&total));
    Ok(Some(charged))
}

/// Rejects a pod whose containers do not specify a resource that the quota limits.
fn check_required_resources(
    request: &AdmissionRequest<'_>,
    pod: &Value,
    quota: &Value,
    tracked: &[&str],
) -> Result<(), ApiError> {
    let missing = quota::missing_resources(pod, tracked).into_iter();
    let missing: Vec<String> = missing
        .map(|(n, containers)| format!("{n} for: {}", containers.join(",")))
        .collect();
    if missing.is_empty() {
        return Ok(());
    }
    Err(request.forbidden(format!(
        "failed quota: {}: must specify {}",
        name(quota),
        missing.join("; ")
    )))
}

#[cfg(test)]
mod tests {
    use kontiki_api::catalogue::known;
    use kontiki_api::{Resource, UserInfo};
    use kontiki_json::json;

    use super::*;
    use crate::admission::testing;
    use crate::engine::options::WriteOptions;

    /// Returns the quota's `status.used` after a write, if the write changes it.
    fn used_after(
        resource: &'static Resource,
        old: Option<&Value>,
        new: &Value,
        quota: &Value,
    ) -> Result<Vec<Value>, String> {
        let (options, user) = (WriteOptions::default(), UserInfo::default());
        let mut request = testing::create_request(resource, new.clone(), &options, &user);
        if old.is_some() {
            request.operation = AdmissionOperation::Update;
            request.old_object = old;
        }
        let plugin = ResourceQuotaAdmission::default();
        assert!(plugin.handles(&request));
        let objects = testing::fake_reader(vec![("", "resourcequotas", "ns", quota.clone())]);
        let mut cx = testing::context(&objects);
        testing::validate(&plugin, &request, &mut cx)?;
        let updated = cx.effects.additional_writes.into_iter();
        Ok(updated.map(|(_, q)| q["status"]["used"].clone()).collect())
    }

    fn quota(hard: &Value, used: &Value) -> Value {
        json!({"metadata": {"name": "q"}, "spec": {"hard": hard}, "status": {"hard": hard, "used": used}})
    }

    fn pod(cpu: &str) -> Value {
        json!({"spec": {"containers": [{"name": "c", "resources": {"requests": {"cpu": cpu}}}]}})
    }

    #[test]
    fn quantities_are_added_numerically() {
        let q = quota(
            &json!({"requests.cpu": "1", "services": "3"}),
            &json!({"requests.cpu": "600m", "services": "3"}),
        );
        assert_eq!(
            used_after(known::pods(), None, &pod("0.5"), &q),
            Err("pods \"x\" is forbidden: exceeded quota: q, requested: requests.cpu=500m, used: requests.cpu=600m, limited: requests.cpu=1".into())
        );
        assert_eq!(
            used_after(known::pods(), None, &pod("400m"), &q),
            Ok(vec![json!({"requests.cpu": "1", "services": "3"})])
        );
        assert_eq!(
            used_after(known::secrets(), None, &json!({}), &q),
            Ok(vec![])
        );
    }

    #[test]
    fn limited_resources_must_be_specified_and_have_a_known_usage() {
        let both = json!({"limits.cpu": "1", "memory": "1Gi"});
        assert_eq!(
            used_after(known::pods(), None, &pod("1"), &quota(&both, &json!({}))),
            Err("pods \"x\" is forbidden: failed quota: q: must specify limits.cpu for: c; memory for: c".into())
        );
        let q = quota(&json!({"pods": "1"}), &json!({}));
        assert_eq!(
            used_after(known::pods(), None, &pod("1"), &q),
            Err("pods \"x\" is forbidden: status unknown for quota: q, resources: pods".into())
        );
    }

    #[test]
    fn an_update_charges_an_increase_and_never_lowers_the_usage() {
        let service = |kind: &str| json!({"spec": {"type": kind, "ports": [{"port": 1}]}});
        let q = quota(
            &json!({"services": "1", "services.nodeports": "1"}),
            &json!({"services": "1", "services.nodeports": "0"}),
        );
        let (plain, node) = (service("ClusterIP"), service("NodePort"));
        assert_eq!(
            used_after(known::services(), Some(&plain), &node, &q),
            Ok(vec![json!({"services": "1", "services.nodeports": "1"})])
        );
        assert_eq!(
            used_after(known::services(), Some(&node), &plain, &q),
            Ok(vec![])
        );
    }

    #[test]
    fn a_claim_cannot_bypass_the_quota_of_an_extended_resource() {
        let claims = catalogue::by_name("resource.k8s.io", "v1", "resourceclaims").expect("served");
        let name = "requests.deviceclass.resource.kubernetes.io/gpu";
        let q = quota(&json!({name: "2"}), &json!({name: "1"}));
        let claim = |count: i64| {
            let request =
                json!({"deviceClassName": "gpu", "allocationMode": "ExactCount", "count": count});
            json!({"spec": {"devices": {"requests": [{"exactly": request}]}}})
        };
        assert_eq!(
            used_after(claims, None, &claim(1), &q),
            Ok(vec![json!({name: "2"})])
        );
        let refusal = used_after(claims, None, &claim(2), &q).expect_err("too many");
        assert!(refusal.contains("exceeded quota"), "{refusal}");
    }
}
