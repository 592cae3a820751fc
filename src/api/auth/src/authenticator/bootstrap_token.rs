//! Authenticates bootstrap tokens, which machines use to join the cluster, against their Secrets in
//! `kube-system`.
//!
//! Follows upstream's "Authenticating with Bootstrap Tokens". The reason for a rejection is shown
//! only to clients that know the token's secret.

use std::sync::Arc;

use async_trait::async_trait;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use kontiki_api::user::{AUTHENTICATED, UserInfo};
use kontiki_api::{ApiError, Reason};
use kontiki_base::Clock;
use kontiki_json::Value;
use kontiki_model::core_v1::Secret;
use kontiki_model::metadata;
use kontiki_pki::BootstrapToken;
use kontiki_pki::bootstrap::{
    BOOTSTRAPPERS_GROUP, NAMESPACE, SECRET_PREFIX, SECRET_TYPE, USER_PREFIX, is_valid_extra_group,
};

use super::{TokenAuthenticator, unauthorized};
use crate::ConsistentReader;

/// Authenticates bootstrap tokens by their Secrets in `kube-system`.
pub struct BootstrapTokenAuthenticator {
    objects: Arc<dyn ConsistentReader>,
    clock: Arc<dyn Clock>,
}

impl BootstrapTokenAuthenticator {
    /// An authenticator that reads Secrets from `objects`.
    pub fn new(
        objects: Arc<dyn ConsistentReader>,
        clock: Arc<dyn Clock>,
    ) -> BootstrapTokenAuthenticator {
        BootstrapTokenAuthenticator { objects, clock }
    }
}

#[async_trait]
impl TokenAuthenticator for BootstrapTokenAuthenticator {
    async fn authenticate_token(&self, token: &str) -> Result<Option<UserInfo>, ApiError> {
        let Some(token) = BootstrapToken::parse(token) else {
            return Ok(None);
        };
        let name = format!("{SECRET_PREFIX}{}", token.id());
        let find = || self.objects.get("", "secrets", NAMESPACE, &name);
        let mut secret = find();
        // Another master may have just created the Secret. `read_index` waits until the cache has
        // all committed writes.
        if secret.is_none() && self.objects.read_index().await.is_ok() {
            secret = find();
        }
        validate(&token, secret.as_ref(), self.clock.now()).map(Some)
    }
}

/// The user of the token, if its Secret is valid.
fn validate(
    token: &BootstrapToken,
    secret: Option<&Value>,
    now: Timestamp,
) -> Result<UserInfo, ApiError> {
    let secret = secret.ok_or_else(unauthorized)?;
    let value = |key: &str| {
        let text = Secret::of(secret).data().entry(key).get();
        String::from_utf8(STANDARD.decode(text).unwrap_or_default()).unwrap_or_default()
    };
    let is_token = Secret::of(secret).type_().get() == SECRET_TYPE
        && !metadata(secret).is_deleting()
        && value("token-id") == token.id();
    if !token.has_secret(value("token-secret").as_bytes()) || !is_token {
        return Err(unauthorized());
    }
    let refuse = |why: String| {
        let message = format!("bootstrap token {} {why}", token.id());
        Err(ApiError::new(Reason::Unauthorized, message))
    };
    let expiration = value("expiration");
    if !expiration.is_empty() {
        match kontiki_api::object::parse_time_saturating(&expiration) {
            Some(t) if t > now => {}
            Some(t) => {
                return refuse(format!(
                    "expired at {t}: make a new one with `kontiki token create`"
                ));
            }
            None => return refuse(format!("has an invalid expiration time: {expiration:?}")),
        }
    }
    if value("usage-bootstrap-authentication") != "true" {
        return refuse(
            "is not for authentication: its Secret does not set usage-bootstrap-authentication"
                .into(),
        );
    }
    let extra = value("auth-extra-groups");
    let mut groups = vec![BOOTSTRAPPERS_GROUP.to_owned()];
    for group in extra.split(',').map(str::trim).filter(|g| !g.is_empty()) {
        if !is_valid_extra_group(group) {
            return refuse(format!("has an invalid extra group: {group:?}"));
        }
        groups.push(group.to_owned());
    }
    groups.push(AUTHENTICATED.to_owned());
    Ok(UserInfo {
        name: format!("{USER_PREFIX}{}", token.id()),
        groups,
        ..UserInfo::default()
    })
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;
    use kontiki_pki::bootstrap::MASTER_JOIN_GROUP;

    use super::*;

    fn secret(overrides: &[(&str, &str)]) -> Value {
        let mut data = vec![
            ("token-id", "abcdef"),
            ("token-secret", "0123456789abcdef"),
            ("usage-bootstrap-authentication", "true"),
            ("expiration", "2030-01-02T00:00:00Z"),
        ];
        data.extend(overrides);
        let data: kontiki_json::Map = data
            .into_iter()
            .map(|(k, v)| (k.to_owned(), STANDARD.encode(v).into()))
            .collect();
        json!({"type": SECRET_TYPE, "metadata": {"name": "bootstrap-token-abcdef"}, "data": data})
    }

    fn authenticate(secret: Option<&Value>, token: &str, now: &str) -> Result<UserInfo, String> {
        let token = BootstrapToken::parse(token).expect("a token");
        validate(&token, secret, now.parse().expect("a time")).map_err(|e| e.to_string())
    }

    const TOKEN: &str = "abcdef.0123456789abcdef";
    const NOW: &str = "2030-01-01T00:00:00Z";
    const LATER: &str = "2030-01-02T00:00:00Z";

    #[test]
    fn a_valid_token_has_its_user_and_groups() {
        let u = authenticate(
            Some(&secret(&[("auth-extra-groups", MASTER_JOIN_GROUP)])),
            TOKEN,
            NOW,
        )
        .expect("valid");
        assert_eq!(u.name, "system:bootstrap:abcdef");
        assert_eq!(
            u.groups,
            [BOOTSTRAPPERS_GROUP, MASTER_JOIN_GROUP, AUTHENTICATED]
        );
        let without_expiration = secret(&[("expiration", "")]);
        assert!(authenticate(Some(&without_expiration), TOKEN, LATER).is_ok());
    }

    #[test]
    fn reasons_are_shown_only_to_clients_with_the_secret() {
        let e = authenticate(Some(&secret(&[])), TOKEN, LATER).expect_err("expired");
        assert!(e.contains("expired at 2030-01-02T00:00:00Z"), "{e}");
        for (s, token) in [
            (Some(secret(&[])), "abcdef.0123456789abcdee"),
            (None, TOKEN),
            (Some(secret(&[("token-id", "abcdee")])), TOKEN),
        ] {
            assert_eq!(
                authenticate(s.as_ref(), token, LATER).expect_err("wrong"),
                "Unauthorized"
            );
        }
        let mut deleted = secret(&[]);
        deleted["metadata"]["deletionTimestamp"] = NOW.into();
        assert_eq!(
            authenticate(Some(&deleted), TOKEN, NOW).expect_err("deleted"),
            "Unauthorized"
        );
        let mut opaque = secret(&[]);
        opaque["type"] = "Opaque".into();
        assert_eq!(
            authenticate(Some(&opaque), TOKEN, NOW).expect_err("no token"),
            "Unauthorized"
        );
    }

    #[test]
    fn unsuitable_secrets_are_refused_with_a_reason() {
        for (change, want) in [
            (
                ("usage-bootstrap-authentication", "false"),
                "not for authentication",
            ),
            (
                ("auth-extra-groups", "system:masters"),
                "\"system:masters\"",
            ),
            (("expiration", "soon"), "invalid expiration time"),
        ] {
            let e = authenticate(Some(&secret(&[change])), TOKEN, NOW).expect_err(want);
            assert!(e.contains(want), "{e}");
        }
    }
}
