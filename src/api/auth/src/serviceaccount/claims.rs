//! Validates the claims of expiring service account tokens, and checks that the objects which they
//! name still exist (upstream's `pkg/serviceaccount/claims.go`).
//!
//! The claim `kubernetes.io` names the service account and, for bound tokens, a Pod, Secret or
//! Node.

use jiff::Timestamp;
use kontiki_api::user::{CREDENTIAL_ID, UserInfo};
use kontiki_api::{ObjectReader, object};
use kontiki_json::Value;
use kontiki_model::metadata;

use super::TokenIssuer;
use super::verified_tokens::Dependency;

/// The claim with the service account and the bound objects.
pub(super) const PRIVATE_CLAIMS: &str = "kubernetes.io";
/// How long a token stays valid after the deletion of an object that finalizers still keep.
const DELETION_GRACE_SECONDS: i64 = 60;
/// How far clocks of masters may differ.
const CLOCK_SKEW_SECONDS_MAX: i64 = 60;

/// Whether issuer and times of the claims are valid. The issuer of a pod's token is left to
/// [`with_current_issuer`].
pub(super) fn has_valid_issuer_and_times(
    claims: &Value,
    issuer: &TokenIssuer,
    now: Timestamp,
) -> bool {
    let now = now.as_second();
    let seconds = |key| object::int(claims, &[key]);
    let is_of_pod = || object::get(claims, &[PRIVATE_CLAIMS, "pod"]).is_some();
    (issuer.names_this_cluster(object::text(claims, &["iss"])) || is_of_pod())
        && seconds("exp").is_some_and(|t| t > now)
        && seconds("nbf").is_none_or(|t| t <= now + CLOCK_SKEW_SECONDS_MAX)
}

/// A kubelet keeps a token for most of an hour, also if the issuer changes or a change is undone.
/// So the token of a pod of this cluster stays valid, and its issuer still stands for this API.
pub(super) fn with_current_issuer(
    mut claims: Value,
    issuer: &TokenIssuer,
    objects: &dyn ObjectReader,
    now: Timestamp,
) -> Option<Value> {
    if issuer.names_this_cluster(object::text(&claims, &["iss"])) {
        return Some(claims);
    }
    user(&claims, objects, now)?;
    if object::list(&claims, &["aud"]).contains(&claims["iss"]) {
        claims["aud"]
            .as_array_mut()?
            .push(issuer.url.as_str().into());
    }
    Some(claims)
}

/// The object, unless it was deleted before this time.
pub(super) fn find_unless_deleted_before(
    objects: &dyn ObjectReader,
    plural: &str,
    namespace: &str,
    name: &str,
    deleted_before: Timestamp,
) -> Option<Value> {
    let object = objects.get("", plural, namespace, name)?;
    let deleted = metadata(&object).deletion_timestamp().timestamp();
    deleted
        .is_none_or(|t| t >= deleted_before)
        .then_some(object)
}

/// The objects that the validity of a token depends on.
pub(super) fn dependencies(claims: &Value) -> Vec<Dependency> {
    let private = claims.get(PRIVATE_CLAIMS).unwrap_or(&Value::Null);
    let namespace = object::text(private, &["namespace"]);
    let dependency = |(kind, plural, namespace): (&str, &'static str, &str)| Dependency {
        plural,
        namespace: namespace.to_owned(),
        name: object::text(private, &[kind, "name"]).to_owned(),
    };
    let candidates = [
        ("serviceaccount", "serviceaccounts", namespace),
        ("pod", "pods", namespace),
        ("secret", "secrets", namespace),
        ("node", "nodes", ""),
    ];
    // A token that is bound to a Pod is not bound to the Pod's Node.
    let is_bound = |kind: &str| {
        private.get(kind).is_some() && (kind != "node" || private.get("pod").is_none())
    };
    let bound = candidates.into_iter().filter(|(kind, ..)| is_bound(kind));
    bound.map(dependency).collect()
}

/// The service account of the token, if it and the bound objects exist.
pub(super) fn user(claims: &Value, objects: &dyn ObjectReader, now: Timestamp) -> Option<UserInfo> {
    let private = claims.get(PRIVATE_CLAIMS)?;
    let claim = |kind, key| object::text(private, &[kind, key]);
    let namespace = object::text(private, &["namespace"]);
    let deleted_before = Timestamp::from_second(now.as_second() - DELETION_GRACE_SECONDS).ok()?;
    let exists = |plural, namespace, name, uid| {
        find_unless_deleted_before(objects, plural, namespace, name, deleted_before)
            .is_some_and(|o| object::uid(&o) == uid)
    };
    let (name, uid) = (
        claim("serviceaccount", "name"),
        claim("serviceaccount", "uid"),
    );
    if !exists("serviceaccounts", namespace, name, uid) {
        return None;
    }
    let id = format!("JTI={}", object::text(claims, &["jti"]));
    let mut extra = vec![(CREDENTIAL_ID.to_owned(), vec![id])];
    for (kind, plural, namespace) in [
        ("pod", "pods", namespace),
        ("secret", "secrets", namespace),
        ("node", "nodes", ""),
    ] {
        let (name, uid) = (claim(kind, "name"), claim(kind, "uid"));
        if name.is_empty() {
            continue;
        }
        // A token that is bound to a Pod is not bound to the Pod's Node.
        let is_bound = kind != "node" || private.get("pod").is_none();
        if is_bound && !exists(plural, namespace, name, uid) {
            return None;
        }
        if kind != "secret" {
            let key = |suffix| format!("authentication.kubernetes.io/{kind}-{suffix}");
            extra.push((key("name"), vec![name.to_owned()]));
            extra.extend((!uid.is_empty()).then(|| (key("uid"), vec![uid.to_owned()])));
        }
    }
    Some(super::user_info(namespace, name, uid, extra))
}
