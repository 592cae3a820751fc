//! Finds the resource that a user names, and explains objects that have only their conditions.

use kontiki_api::core_v1::ConditionStatus;
use kontiki_api::{ApiError, Resource, catalogue, interned};
use kontiki_model::apiextensions_v1::CustomResourceDefinition;

use crate::inquiry::{self, Finding, Inquiry, Outcome};
use crate::objects::Object;

/// The conditions that are true for an object that works.
const GOOD: [&str; 8] = [
    "Accepted",
    "Applied",
    "Available",
    "Healthy",
    "Programmed",
    "Ready",
    "ResolvedRefs",
    "Synced",
];
/// Those that are true for one that does not.
const BAD: [&str; 3] = ["Degraded", "Failed", "Stalled"];
/// Those of a ClusterConfig that can be false while the cluster works.
const WORTH_A_NOTE: [&str; 3] = ["BackedUp", "Redundant", "UpToDate"];

/// The resource and the name in a text such as `deploy/web` or `deployment.apps/web`.
pub(crate) async fn parse_object<'a>(
    inquiry: &Inquiry,
    text: &'a str,
) -> Result<(&'static Resource, &'a str), ApiError> {
    let parts = text
        .split_once('/')
        .filter(|(_, name)| !name.is_empty() && !name.contains('/'));
    let (kind, name) = parts.ok_or_else(|| {
        ApiError::bad_request(format!("{text:?} is not KIND/NAME, as in deployment/web"))
    })?;
    let found = find(inquiry, &kind.to_lowercase()).await;
    let found = found.map_err(|f| {
        ApiError::bad_request(format!("{kind:?} is no built-in kind, and {}", f.message))
    })?;
    let unknown = || {
        ApiError::bad_request(format!(
            "there is no kind {kind:?}; `kubectl api-resources` lists them"
        ))
    };
    Ok((found.ok_or_else(unknown)?, name))
}

/// The resource with a name such as `po`, `pods.` or `widgets.example.com`.
pub(crate) async fn find(inquiry: &Inquiry, name: &str) -> Outcome<Option<&'static Resource>> {
    let (word, group) = name
        .split_once('.')
        .map_or((name, None), |(word, group)| (word, Some(group)));
    let word = if word == "claim" { "pvc" } else { word };
    let is_meant = |r: &Resource, is_short_name: bool| {
        (r.plural == word || r.kind.eq_ignore_ascii_case(word) || is_short_name)
            && group.is_none_or(|g| g == r.group)
    };
    // The first version of autoscalers has no conditions.
    let mut built_in = catalogue::all()
        .iter()
        .filter(|r| (r.group, r.version) != ("autoscaling", "v1"));
    let has_short_name = |r: &Resource| {
        kontiki_registry::strategy(r.group, r.plural)
            .options()
            .short_names
            .contains(&word)
    };
    // Users of one namespace may not read the definitions of these.
    let gateway_api = |plural, kind| {
        interned::custom_resource("gateway.networking.k8s.io/v1", plural, kind, true)
    };
    let mut own = [
        gateway_api("httproutes", "HTTPRoute"),
        gateway_api("gateways", "Gateway"),
        kontiki_cluster::machines(),
    ]
    .into_iter();
    let found = built_in
        .find(|r| is_meant(r, has_short_name(r)))
        .or_else(|| own.find(|r| is_meant(r, false)));
    if found.is_some() {
        return Ok(found);
    }
    let definitions = inquiry::resource("apiextensions.k8s.io", "customresourcedefinitions");
    let named = match group {
        Some(_) => inquiry.get::<Object>(definitions, "", name).await?,
        None => None,
    };
    let definitions = match named {
        Some(definition) => vec![definition],
        None => inquiry.list(definitions, "", "").await?,
    };
    Ok(definitions.iter().find_map(|definition| {
        let spec = definition.read::<CustomResourceDefinition>().spec();
        let version = spec.versions().find(|v| v.served().get()).present()?;
        let resource = interned::custom_resource(
            &format!("{}/{}", spec.group().get(), version.name().get()),
            spec.names().plural().get(),
            spec.names().kind().get(),
            spec.scope().get() == "Namespaced",
        );
        is_meant(
            resource,
            spec.names().short_names().iter().any(|n| n.get() == word),
        )
        .then_some(resource)
    }))
}

/// Repeats what an object's controller reports in the conventional conditions.
pub(crate) fn explain_conditions(inquiry: &mut Inquiry, kind: &str, object: &Object) -> Outcome {
    inquiry.enter(kind, &object.metadata, "exists")?;
    let with = |kinds: &'static [&str], status| {
        object
            .conditions
            .iter()
            .find(move |c| kinds.contains(&&*c.kind) && c.status == status)
    };
    let describe = |c: &kontiki_api::conditions::Condition| {
        format!(
            "its controller reports {}={} ({}): {}",
            c.kind, c.status, c.reason, c.message
        )
    };
    if let Some(c) = with(&BAD, ConditionStatus::True).or(with(&GOOD, ConditionStatus::False)) {
        return Err(Finding::cause(
            describe(c),
            "Correct what the message names. The controller's log may say more.",
        ));
    }
    match (
        with(&GOOD, ConditionStatus::Unknown),
        with(&GOOD, ConditionStatus::True),
    ) {
        (Some(c), _) => Err(Finding::waiting(describe(c))),
        (None, Some(_)) => {
            let others = object.conditions.iter();
            let others = others.filter(|c| WORTH_A_NOTE.contains(&&*c.kind));
            let others = others.filter(|c| c.status == ConditionStatus::False);
            inquiry.notes.extend(others.map(describe));
            Ok(())
        }
        (None, None) => Err(Finding::unknown(format!(
            "no controller reports whether this {kind} works"
        ))),
    }
}
