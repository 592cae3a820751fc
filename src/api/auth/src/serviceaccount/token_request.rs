//! Validates a `TokenRequest` and issues its token, which has a limited lifetime and audience, and
//! is optionally bound to a Pod, Secret or Node.

use jiff::Timestamp;
use kontiki_api::{ApiError, ObjectReader, Reason, catalogue, field, object};
use kontiki_json::{Value, json};
use kontiki_model::authentication_v1::TokenRequest;
use kontiki_model::core_v1::Pod;

use super::claims::PRIVATE_CLAIMS;
use super::{ServiceAccountTokens, TOKEN_LIFETIME_MAX};

const EXPIRATION_SECONDS_MIN: i64 = 600;
const EXPIRATION_SECONDS_DEFAULT: i64 = 3600;
const EXPIRATION_SECONDS_MAX: i64 = 1 << 32;
/// The maximum lifetime. Longer requests are shortened, as with upstream's
/// `--service-account-max-token-expiration`.
#[allow(
    clippy::cast_possible_wrap,
    reason = "the seconds of a year fit in an i64"
)]
const LIFETIME_SECONDS_MAX: i64 = TOKEN_LIFETIME_MAX.as_secs() as i64;

/// The lifetime that the default token volume of pods requests. The request is recognized by this
/// value.
pub const POD_TOKEN_SECONDS: i64 = 3607;

/// An issued token.
pub struct IssuedToken {
    /// The `TokenRequest` with its status.
    pub request: Value,
    /// A warning for the client, if the token has a shorter lifetime than requested.
    pub warning: Option<String>,
}

/// Sets the defaults of a decoded `TokenRequest`.
pub fn set_defaults(request: &mut Value) {
    TokenRequest::of_mut(request)
        .spec()
        .expiration_seconds()
        .default_to(EXPIRATION_SECONDS_DEFAULT);
}

impl ServiceAccountTokens {
    /// Issues a token for a service account.
    ///
    /// # Errors
    /// The request is invalid, or the object for binding does not exist.
    pub fn issue(&self, account: &Value, request: &Value) -> Result<IssuedToken, ApiError> {
        let (namespace, name) = (object::namespace(account), object::name(account));
        check_uid(account, request)?;
        let requested_seconds = expiration_seconds(request)?;
        let expiration_seconds = requested_seconds.min(LIFETIME_SECONDS_MAX);
        let mut audiences: Vec<Value> = TokenRequest::of(request)
            .spec()
            .audiences()
            .items()
            .to_vec();
        if audiences.is_empty() {
            audiences.push(self.issuer.url.as_str().into());
        }
        let now = self.clock.now();
        let issued_at = now.as_second();
        let expires_at = issued_at + expiration_seconds;
        let mut private = json!({"namespace": namespace, "serviceaccount": {"name": name, "uid": object::uid(account)}});
        if let Some((kind, bound)) = bound_object(request, account, &*self.objects)? {
            private[kind.to_lowercase()] =
                json!({"name": object::name(&bound), "uid": object::uid(&bound)});
            let node_name = Pod::of(&bound).spec().node_name().get();
            if !node_name.is_empty() {
                private["node"] = json!({"name": node_name});
                if let Some(node) = self.objects.get("", "nodes", "", node_name) {
                    private["node"]["uid"] = object::uid(&node).into();
                }
            }
        }
        // Many clients read the token of their pod only once. As with upstream's
        // `--service-account-extend-token-expiration`, it stays valid while the pod exists, and the
        // kubelet still replaces it at the requested time.
        let is_api_audience = |audience: &Value| {
            audience
                .as_str()
                .is_some_and(|a| self.issuer.names_this_cluster(a))
        };
        let mut valid_until = expires_at;
        if requested_seconds == POD_TOKEN_SECONDS
            && private.get("pod").is_some()
            && audiences.iter().all(is_api_audience)
        {
            private["warnafter"] = expires_at.into();
            valid_until = issued_at + LIFETIME_SECONDS_MAX;
        }
        let claims = json!({
            "aud": audiences, "exp": valid_until, "iat": issued_at, "iss": self.issuer.url, "jti": uuid::Uuid::new_v4().to_string(),
            PRIVATE_CLAIMS: private, "nbf": issued_at, "sub": super::username(namespace, name),
        });
        let expiration = Timestamp::from_second(expires_at).map_err(ApiError::internal)?;
        let mut response = request.clone();
        let mut issued = TokenRequest::of_mut(&mut response);
        issued.metadata().name().set(name);
        issued.metadata().namespace().set(namespace);
        issued.metadata().uid().set(object::uid(account));
        issued
            .metadata()
            .creation_timestamp()
            .set(&object::time_text(now));
        issued.spec().expiration_seconds().set(expiration_seconds);
        issued.spec().audiences().set_json(audiences);
        issued
            .spec()
            .bound_object_ref()
            .default_to_json(Value::Null);
        issued.status().set_json(json!({"token": self.sign(&claims)?, "expirationTimestamp": object::time_text(expiration)}));
        let is_shortened = expiration_seconds < requested_seconds;
        let warning = is_shortened.then(|| {
            format!("requested expiration of {requested_seconds} seconds shortened to {expiration_seconds} seconds")
        });
        Ok(IssuedToken {
            request: response,
            warning,
        })
    }
}

/// Refuses requests for an earlier account of the same name.
fn check_uid(account: &Value, request: &Value) -> Result<(), ApiError> {
    let (uid, requested) = (object::uid(account), object::uid(request));
    if requested.is_empty() || requested == uid {
        return Ok(());
    }
    let why = format!(
        "the UID in the token request ({requested}) does not match the UID of the service account ({uid})"
    );
    let group_kind = ("authentication.k8s.io", "TokenRequest");
    Err(conflict(group_kind, object::name(account), &why))
}

/// A conflict error that names the object by its kind, as upstream does for tokens.
fn conflict((group, kind): (&str, &str), name: &str, why: &str) -> ApiError {
    let qualified_kind = if group.is_empty() {
        kind.to_owned()
    } else {
        format!("{kind}.{group}")
    };
    let message = format!("Operation cannot be fulfilled on {qualified_kind} {name:?}: {why}");
    let mut e = ApiError::new(Reason::Conflict, message);
    e.0.name = name.into();
    e.0.group = group.into();
    e.0.kind = kind.into();
    e
}

fn expiration_seconds(request: &Value) -> Result<i64, ApiError> {
    let requested = TokenRequest::of(request).spec().expiration_seconds();
    let seconds = requested.opt().unwrap_or(EXPIRATION_SECONDS_DEFAULT);
    let why = if seconds < EXPIRATION_SECONDS_MIN {
        "may not specify a duration less than 10 minutes"
    } else if seconds > EXPIRATION_SECONDS_MAX {
        "may not specify a duration larger than 2^32 seconds"
    } else {
        return Ok(seconds);
    };
    let e = field::Error::invalid(&requested.error_path(), seconds, why);
    Err(ApiError::invalid(
        "authentication.k8s.io",
        "TokenRequest",
        "",
        &[e],
    ))
}

/// The kind and the object of `boundObjectRef`.
fn bound_object<'a>(
    request: &'a Value,
    account: &Value,
    objects: &dyn ObjectReader,
) -> Result<Option<(&'a str, Value)>, ApiError> {
    let namespace = object::namespace(account);
    let reference = TokenRequest::of(request).spec().bound_object_ref();
    if !reference.is_set() {
        return Ok(None);
    }
    let [kind, name, uid] = [reference.kind(), reference.name(), reference.uid()].map(|f| f.get());
    let api_version = reference.api_version().get();
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    let (plural, namespace) = match (group, kind) {
        ("", "Pod") => ("pods", namespace),
        ("", "Secret") => ("secrets", namespace),
        ("", "Node") => ("nodes", ""),
        _ => {
            return Err(ApiError::bad_request(format!(
                "cannot bind token to object of type {group}/{version}, Kind={kind}"
            )));
        }
    };
    let resource = catalogue::by_name("", "v1", plural).expect("it is a core resource");
    let bound = objects
        .get("", plural, namespace, name)
        .ok_or_else(|| ApiError::not_found(resource, name))?;
    let pod_account = Pod::of(&bound).spec().service_account_name().get();
    if kind == "Pod" && pod_account != object::name(account) {
        return Err(ApiError::bad_request(format!(
            "cannot bind token for serviceaccount {:?} to pod running with different serviceaccount name.",
            object::name(account)
        )));
    }
    if !uid.is_empty() && uid != object::uid(&bound) {
        let why = format!(
            "the UID in the bound object reference ({uid}) does not match the UID in record. The object might have been deleted and then recreated"
        );
        return Err(conflict(("", kind), name, &why));
    }
    Ok(Some((kind, bound)))
}
