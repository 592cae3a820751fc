//! Signs and validates legacy tokens, which are stored in Secrets of type
//! `kubernetes.io/service-account-token` (upstream's `pkg/serviceaccount/legacy.go`). They do not
//! expire, and are valid as long as the Secret contains them. Their last use is recorded in a label
//! of the Secret.

use async_trait::async_trait;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use kontiki_api::user::UserInfo;
use kontiki_api::well_known::{LEGACY_TOKEN_INVALID_SINCE_LABEL, LEGACY_TOKEN_LAST_USED_LABEL};
use kontiki_api::{ApiError, ObjectReader, object};
use kontiki_json::{Value, json};
use kontiki_model::core_v1::Secret;
use kontiki_model::metadata;

use super::ServiceAccountTokens;
use super::claims::find_unless_deleted_before;
use super::verified_tokens::Dependency;

const ISSUER: &str = "kubernetes/serviceaccount";
const NAMESPACE_CLAIM: &str = "kubernetes.io/serviceaccount/namespace";
const SECRET_NAME_CLAIM: &str = "kubernetes.io/serviceaccount/secret.name";
const ACCOUNT_NAME_CLAIM: &str = "kubernetes.io/serviceaccount/service-account.name";
const ACCOUNT_UID_CLAIM: &str = "kubernetes.io/serviceaccount/service-account.uid";

/// Patches Secrets in the name of the API server.
#[async_trait]
pub trait SecretPatcher: Send + Sync {
    /// Applies a JSON merge patch.
    ///
    /// # Errors
    /// The Secret does not exist, or the store cannot accept writes now.
    async fn patch_secret(
        &self,
        namespace: &str,
        name: &str,
        patch: &Value,
    ) -> Result<(), ApiError>;
}

impl ServiceAccountTokens {
    /// Signs a token for a service account, to be stored in this Secret of the account's namespace.
    ///
    /// # Errors
    /// The key cannot sign.
    pub fn sign_for_secret(
        &self,
        (namespace, secret): (&str, &str),
        account: &str,
        account_uid: &str,
    ) -> Result<String, ApiError> {
        self.sign(&json!({
            "iss": ISSUER, "sub": super::username(namespace, account),
            NAMESPACE_CLAIM: namespace, SECRET_NAME_CLAIM: secret, ACCOUNT_NAME_CLAIM: account, ACCOUNT_UID_CLAIM: account_uid,
        }))
    }
}

/// Whether the claims are those of a token in a Secret.
pub(super) fn is_legacy(claims: &Value) -> bool {
    object::text(claims, &["iss"]) == ISSUER
}

/// The objects that the validity of a token depends on.
pub(super) fn dependencies(claims: &Value) -> Vec<Dependency> {
    let dependency = |(plural, key): (&'static str, &str)| Dependency {
        plural,
        namespace: object::text(claims, &[NAMESPACE_CLAIM]).to_owned(),
        name: object::text(claims, &[key]).to_owned(),
    };
    [
        ("secrets", SECRET_NAME_CLAIM),
        ("serviceaccounts", ACCOUNT_NAME_CLAIM),
    ]
    .map(dependency)
    .into()
}

/// The service account of the token, if it exists and the Secret has the token.
pub(super) fn user(token: &str, claims: &Value, objects: &dyn ObjectReader) -> Option<UserInfo> {
    let claim = |key: &str| object::text(claims, &[key]);
    let namespace = claim(NAMESPACE_CLAIM);
    let find =
        |plural, name| find_unless_deleted_before(objects, plural, namespace, name, Timestamp::MAX);
    let secret = find("secrets", claim(SECRET_NAME_CLAIM))?;
    let is_valid = has_token(&secret, token) && !is_labeled_invalid(&secret);
    let (name, uid) = (claim(ACCOUNT_NAME_CLAIM), claim(ACCOUNT_UID_CLAIM));
    if !is_valid || object::uid(&find("serviceaccounts", name)?) != uid {
        return None;
    }
    // The user of a legacy token has no `extra` attributes.
    Some(super::user_info(namespace, name, uid, Vec::new()))
}

/// Whether the Secret has the token, and a label that makes it invalid.
pub(super) fn is_invalidated(token: &str, claims: &Value, objects: &dyn ObjectReader) -> bool {
    let namespace = object::text(claims, &[NAMESPACE_CLAIM]);
    let name = object::text(claims, &[SECRET_NAME_CLAIM]);
    let secret = objects.get("", "secrets", namespace, name);
    secret.is_some_and(|s| has_token(&s, token) && is_labeled_invalid(&s))
}

fn is_labeled_invalid(secret: &Value) -> bool {
    let labels = metadata(secret).labels();
    !labels.entry(LEGACY_TOKEN_INVALID_SINCE_LABEL).is_empty()
}

fn has_token(secret: &Value, token: &str) -> bool {
    let stored = STANDARD.decode(Secret::of(secret).data().entry("token").get());
    stored.is_ok_and(|t| t == token.as_bytes())
}

/// Records in the Secret of a token that it was used today.
pub(super) async fn record_use(
    claims: &Value,
    objects: &dyn ObjectReader,
    secrets: &dyn SecretPatcher,
    now: Timestamp,
) {
    let namespace = object::text(claims, &[NAMESPACE_CLAIM]);
    let name = object::text(claims, &[SECRET_NAME_CLAIM]);
    let today = now.strftime("%Y-%m-%d").to_string();
    let secret = objects
        .get("", "secrets", namespace, name)
        .unwrap_or_default();
    // A master whose clock is ahead may have recorded tomorrow.
    if metadata(&secret)
        .labels()
        .entry(LEGACY_TOKEN_LAST_USED_LABEL)
        .get()
        >= today.as_str()
    {
        return;
    }
    let patch = json!({"metadata": {"uid": object::uid(&secret), "labels": {LEGACY_TOKEN_LAST_USED_LABEL: today}}});
    if let Err(e) = secrets.patch_secret(namespace, name, &patch).await {
        tracing::warn!(namespace, name, error = %e, "cannot record the use of a token in its Secret");
    }
}
