//! The `LimitRanger` admission plugin: applies the default requests and limits of a namespace's
//! LimitRanges to containers, and rejects pods and PersistentVolumeClaims outside their bounds.

use std::collections::BTreeSet;

use async_trait::async_trait;
use kontiki_api::well_known::ANNOTATIONS_BYTES_MAX;
use kontiki_api::{ApiError, Quantity};
use kontiki_json::Value;
use kontiki_model::core_v1::{
    Container, LimitRange, LimitRangeItem, LimitType, PersistentVolumeClaim, Pod,
};
use kontiki_model::resource_list::{self, ResourceField, ResourceList};
use kontiki_model::{Field, FieldMut, List, Map, metadata};

use crate::admission::{AdmissionContext, AdmissionOperation, AdmissionPlugin, AdmissionRequest};

pub(in crate::admission) struct LimitRanger;

/// The annotation that lists the defaults that a pod was given.
const ANNOTATION: &str = "kubernetes.io/limit-ranger";

#[async_trait]
impl AdmissionPlugin for LimitRanger {
    fn name(&self) -> &'static str {
        "LimitRanger"
    }

    fn handles(&self, request: &AdmissionRequest<'_>) -> bool {
        let is_limited = match request.resource.plural {
            "pods" if request.subresource.is_empty() => {
                request.operation == AdmissionOperation::Create
            }
            "pods" => request.subresource == "resize",
            "persistentvolumeclaims" => request.subresource.is_empty(),
            _ => false,
        };
        is_limited
            && request.resource.group.is_empty()
            && request.operation != AdmissionOperation::Delete
    }

    async fn admit(
        &self,
        request: &mut AdmissionRequest<'_>,
        cx: &mut AdmissionContext<'_>,
    ) -> Result<(), ApiError> {
        let is_deleting = |old: &Value| metadata(old).is_deleting();
        if request.is_for("", "pods")
            && !request.old_object.is_some_and(is_deleting)
            && set_defaults(cx, request.namespace, request.object_mut()) > ANNOTATIONS_BYTES_MAX
        {
            let why = "the defaults of the LimitRanges make the pod too large";
            return Err(request.forbidden(why));
        }
        Ok(())
    }

    async fn validate(
        &self,
        request: &AdmissionRequest<'_>,
        cx: &mut AdmissionContext<'_>,
    ) -> Result<(), ApiError> {
        match &request.object {
            Some(object)
                if !request
                    .old_object
                    .is_some_and(|old| metadata(old).is_deleting()) =>
            {
                check(request, object, cx)
            }
            _ => Ok(()),
        }
    }
}

/// Gives the containers of a new or resized pod the default requests and limits of its namespace.
/// Returns the length of the notes about them, in bytes. Each container repeats the defaults, so no
/// more are added once the notes cannot fit into the annotations of a pod.
fn set_defaults(cx: &mut AdmissionContext<'_>, namespace: &str, pod: &mut Value) -> usize {
    let mut bytes = 0;
    let (objects, effects) = (cx.objects, &mut cx.effects);
    // Admission runs again if a LimitRange is added (`collection_dependencies`) or changed
    // (`make_write_depend_on`) before the write commits.
    let collection = ("", "limitranges", namespace.to_owned());
    effects.collection_dependencies.push(collection);
    objects.for_each_in_namespace("", "limitranges", namespace, &mut |range| {
        effects.make_write_depend_on(("", "limitranges"), range);
        let (mut requests, mut limits) = (ResourceList::new(), ResourceList::new());
        let items = LimitRange::of(range).spec().limits().iter();
        for limit in items.filter(|l| l.type_().is(LimitType::Container)) {
            requests.extend(limit.default_request().amounts());
            limits.extend(limit.default().amounts());
        }
        let mut notes = Vec::new();
        let mut add_to = |containers: FieldMut<'_, List<Container>>, noun: &str| {
            for mut container in containers.items() {
                if bytes > ANNOTATIONS_BYTES_MAX {
                    return;
                }
                let name = container.read().name().get().to_owned();
                let mut resources = container.resources();
                let added = [
                    ("request", add_missing(resources.requests(), &requests)),
                    ("limit", add_missing(resources.limits(), &limits)),
                ];
                for (field, names) in added.iter().filter(|(_, names)| !names.is_empty()) {
                    let note = format!("{} {field} for {noun} {name}", names.join(", "));
                    bytes += note.len();
                    notes.push(note);
                }
            }
        };
        let mut pod = Pod::of_mut(pod);
        add_to(pod.spec().containers(), "container");
        add_to(pod.spec().init_containers(), "init container");
        if !notes.is_empty() {
            effects.is_mutated_by_admission = true;
            let note = format!("LimitRanger plugin set: {}", notes.join("; "));
            pod.metadata().annotations().insert(ANNOTATION, note);
        }
    });
    bytes
}

/// Adds the default requests or limits that a container lacks, and returns the names of the added
/// resources.
fn add_missing(mut amounts: FieldMut<'_, Map<Quantity>>, defaults: &ResourceList) -> Vec<String> {
    let mut missing = defaults.clone();
    missing.retain(|name, _| !amounts.read().entry(name).is_set());
    for (name, q) in &missing {
        amounts.insert(name, q.to_string());
    }
    missing.into_keys().collect()
}

/// Refuses a pod or a claim that requests less or more than its namespace allows.
fn check(
    request: &AdmissionRequest<'_>,
    object: &Value,
    cx: &mut AdmissionContext<'_>,
) -> Result<(), ApiError> {
    let (mut refusal, effects) = (None, &mut cx.effects);
    // For a pod, the mutating phase has already made the write depend on all LimitRanges.
    if !request.is_for("", "pods") {
        let collection = ("", "limitranges", request.namespace.to_owned());
        effects.collection_dependencies.push(collection);
    }
    let visit = &mut |range: &Value| {
        effects.make_write_depend_on(("", "limitranges"), range);
        let limits = LimitRange::of(range).spec().limits().iter();
        let violations: BTreeSet<String> = limits
            .flat_map(|limit| violations(request.resource.plural, limit, object))
            .collect();
        let violations: Vec<String> = violations.into_iter().collect();
        let refused = match &violations[..] {
            [] => None,
            [one] => Some(request.forbidden(one)),
            many => Some(request.forbidden(format!("[{}]", many.join(", ")))),
        };
        refusal = refusal.take().or(refused);
    };
    let namespace = request.namespace;
    cx.objects
        .for_each_in_namespace("", "limitranges", namespace, visit);
    refusal.map_or(Ok(()), Err)
}

/// Returns a message for each bound of a LimitRange item that the object violates.
fn violations(plural: &str, limit: Field<'_, LimitRangeItem>, object: &Value) -> Vec<String> {
    let kind = limit.type_().get();

    let within = |requests: &ResourceList, limits: &ResourceList| -> Vec<String> {
        let min = limit
            .min()
            .amounts()
            .into_iter()
            .filter_map(|(n, q)| check_min(kind, &n, q, requests.get(&n), limits.get(&n)));
        let max = limit
            .max()
            .amounts()
            .into_iter()
            .filter_map(|(n, q)| check_max(kind, &n, q, requests.get(&n), limits.get(&n)));
        let ratio = limit
            .max_limit_request_ratio()
            .amounts()
            .into_iter()
            .filter_map(|(n, q)| check_ratio(kind, &n, q, requests.get(&n), limits.get(&n)));
        min.chain(max).chain(ratio).collect()
    };
    match (limit.type_().variant(), plural) {
        (Some(LimitType::Container), "pods") => {
            let all = Pod::of(object)
                .spec()
                .lasting_containers()
                .map(|c| c.resources());
            all.flat_map(|r| within(&r.requests().amounts(), &r.limits().amounts()))
                .collect()
        }
        (Some(LimitType::Pod), "pods") => within(
            &resource_list::pod_total_without_overhead(object, ResourceField::Requests),
            &resource_list::pod_total_without_overhead(object, ResourceField::Limits),
        ),
        (Some(LimitType::PersistentVolumeClaim), "persistentvolumeclaims") => {
            let requests = PersistentVolumeClaim::of(object)
                .spec()
                .resources()
                .requests()
                .amounts();
            let min = limit
                .min()
                .amounts()
                .into_iter()
                .filter_map(|(n, q)| check_min(kind, &n, q, requests.get(&n), None));
            // A claim has requests only, and the maximum applies to them.
            let max = limit.max().amounts().into_iter().filter_map(|(n, q)| {
                let start = format!("maximum {n} usage per {kind} is {q}");
                match requests.get(&n) {
                    None => Some(format!("{start}.  No request is specified")),
                    Some(r) if *r > q => Some(format!("{start}, but request is {r}")),
                    Some(_) => None,
                }
            });
            min.chain(max).collect()
        }
        _ => Vec::new(),
    }
}

fn check_min(
    kind: &str,
    name: &str,
    min: Quantity,
    request: Option<&Quantity>,
    limit: Option<&Quantity>,
) -> Option<String> {
    let start = format!("minimum {name} usage per {kind} is {min}");
    match (request, limit) {
        (None, _) => Some(format!("{start}.  No request is specified")),
        (Some(r), _) if *r < min => Some(format!("{start}, but request is {r}")),
        (_, Some(l)) if *l < min => Some(format!("{start}, but limit is {l}")),
        _ => None,
    }
}

fn check_max(
    kind: &str,
    name: &str,
    max: Quantity,
    request: Option<&Quantity>,
    limit: Option<&Quantity>,
) -> Option<String> {
    let start = format!("maximum {name} usage per {kind} is {max}");
    match (request, limit) {
        (_, None) => Some(format!("{start}.  No limit is specified")),
        (_, Some(l)) if *l > max => Some(format!("{start}, but limit is {l}")),
        (Some(r), _) if *r > max => Some(format!("{start}, but request is {r}")),
        _ => None,
    }
}

fn check_ratio(
    kind: &str,
    name: &str,
    max: Quantity,
    request: Option<&Quantity>,
    limit: Option<&Quantity>,
) -> Option<String> {
    let start = format!("{name} max limit to request ratio per {kind} is {max}");
    let non_zero = |q: Option<&Quantity>| q.copied().filter(|q| !q.is_zero());
    let Some(request) = non_zero(request) else {
        return Some(format!(
            "{start}, but no request is specified or request is 0"
        ));
    };
    let Some(limit) = non_zero(limit) else {
        return Some(format!("{start}, but no limit is specified or limit is 0"));
    };
    // Upstream divides whole units if an amount has too many thousandths for 64 bits.
    let ratio = if [request, limit, max].iter().any(|q| q.millis() == i64::MAX) {
        let limit = limit.rounded_up_to_integer();
        limit.ratio(request.rounded_up_to_integer())
    } else {
        limit.ratio(request)
    };
    (ratio > max.ratio(Quantity::from_units(1)))
        .then(|| format!("{start}, but provided ratio is {ratio:.6}"))
}

#[cfg(test)]
mod tests {
    use kontiki_api::catalogue::by_name;
    use kontiki_json::json;

    use super::*;
    use crate::admission::testing;
    use crate::engine::options::WriteOptions;
    use kontiki_api::{ObjectReader, UserInfo};

    fn ranges(limit: Value) -> impl ObjectReader {
        let range = json!({"metadata": {"name": "r"}, "spec": {"limits": vec![limit]}});
        testing::fake_reader(vec![("", "limitranges", "ns", range)])
    }

    fn refusal(limit: Value, plural: &str, object: &Value) -> Option<String> {
        let resource = by_name("", "v1", plural).expect("it is served");
        let (options, user, objects) =
            (WriteOptions::default(), UserInfo::default(), ranges(limit));
        let request = AdmissionRequest {
            name: kontiki_api::object::name(object),
            ..testing::create_request(resource, object.clone(), &options, &user)
        };
        testing::validate(&LimitRanger, &request, &mut testing::context(&objects)).err()
    }

    #[test]
    fn containers_get_defaults_for_missing_requests_and_limits() {
        let range = ranges(
            json!({"type": "Container", "defaultRequest": {"cpu": "100m", "memory": "1Gi"}, "default": {"cpu": "500m"}}),
        );
        let bare = || json!({"spec": {"containers": [{"name": "a"}, {"name": "b", "resources": {"requests": {"cpu": "1"}, "limits": {"cpu": "2"}}}]}});
        let mut pod = bare();
        let mut cx = testing::context(&range);
        set_defaults(&mut cx, "ns", &mut pod);
        assert_eq!(
            cx.effects.object_dependencies[0].name, "r",
            "the write depends on the LimitRange"
        );
        assert_eq!(
            pod["spec"]["containers"][0]["resources"],
            json!({"requests": {"cpu": "100m", "memory": "1Gi"}, "limits": {"cpu": "500m"}})
        );
        assert_eq!(
            pod["spec"]["containers"][1]["resources"],
            json!({"requests": {"cpu": "1", "memory": "1Gi"}, "limits": {"cpu": "2"}})
        );
        assert_eq!(
            pod["metadata"]["annotations"][ANNOTATION],
            "LimitRanger plugin set: cpu, memory request for container a; cpu limit for container a; memory request for container b"
        );
        let mut pod = bare();
        set_defaults(&mut testing::context(&range), "other", &mut pod);
        assert_eq!(pod, bare());
    }

    #[test]
    fn resources_outside_the_bounds_are_rejected() {
        let pod = |cpu: &str, cpu_limit: &str| json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c", "resources": {"requests": {"cpu": cpu}, "limits": {"cpu": cpu_limit}}}]}});
        let limit = |kind: &str| json!({"type": kind, "min": {"cpu": "500m"}, "max": {"cpu": "1"}, "maxLimitRequestRatio": {"cpu": "1500m"}});
        for kind in ["Container", "Pod"] {
            let error_for = |pod: &Value| refusal(limit(kind), "pods", pod);
            assert_eq!(error_for(&pod("0.8", "1")), None);
            let start = "pods \"p\" is forbidden: ";
            assert_eq!(
                error_for(&pod("0.4", "0.5")),
                Some(format!(
                    "{start}minimum cpu usage per {kind} is 500m, but request is 400m"
                ))
            );
            assert_eq!(
                error_for(&pod("500m", "1")),
                Some(format!(
                    "{start}cpu max limit to request ratio per {kind} is 1500m, but provided ratio is 2.000000"
                ))
            );
            let why = error_for(&pod("500m", "1E")).expect("refused");
            assert!(why.contains("ratio is 1000000000000000000.000000"), "{why}");
            let bare = json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c"}]}});
            let why = error_for(&bare).expect("refused");
            assert!(why.starts_with(&format!("{start}[")), "{why}");
            assert!(why.contains("No limit is specified"), "{why}");
        }
    }

    #[test]
    fn claims_are_limited_by_their_size() {
        let claim = |size: &str| json!({"metadata": {"name": "c"}, "spec": {"resources": {"requests": {"storage": size}}}});
        let limit = || json!({"type": "PersistentVolumeClaim", "min": {"storage": "1Gi"}, "max": {"storage": "2Gi"}});
        let error_for = |size: &str| refusal(limit(), "persistentvolumeclaims", &claim(size));
        assert_eq!(error_for("2Gi"), None);
        let start = "persistentvolumeclaims \"c\" is forbidden: ";
        assert_eq!(
            error_for("3Gi"),
            Some(format!(
                "{start}maximum storage usage per PersistentVolumeClaim is 2Gi, but request is 3Gi"
            ))
        );
    }
}
