//! Typed views of the Secrets of bootstrap tokens ([`BootstrapTokenSecret`]): the fields that the
//! controllers read. No I/O.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use kontiki_api::core_v1::SecretType;
use kontiki_api::{ObjectMeta, OpenEnum, view};
use kontiki_pki::BootstrapToken;
use kontiki_pki::bootstrap::{NAMESPACE, SECRET_PREFIX, SECRET_TYPE};
use kontiki_reconcile::Selection;

/// The Secret of a bootstrap token.
#[view(of = core_v1::Secret)]
pub struct BootstrapTokenSecret {
    /// The object's metadata.
    pub metadata: ObjectMeta,
    /// The type of the Secret.
    pub r#type: OpenEnum<SecretType>,
    data: BTreeMap<String, String>,
}

/// When a bootstrap token expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiration {
    /// The token does not expire.
    Never,
    /// The token expires at this time.
    At(Timestamp),
    /// The expiration is not a valid time. Such a token counts as expired.
    Invalid,
}

impl Expiration {
    /// Whether the token has expired.
    pub fn is_past(self, now: Timestamp) -> bool {
        match self {
            Expiration::Never => false,
            Expiration::At(t) => t <= now,
            Expiration::Invalid => true,
        }
    }
}

impl BootstrapTokenSecret {
    /// Selects the Secrets of bootstrap tokens.
    pub fn selection() -> Selection {
        Selection {
            namespace: NAMESPACE.into(),
            field_selector: format!("type={SECRET_TYPE}"),
            ..Selection::default()
        }
    }

    fn value(&self, key: &str) -> String {
        let bytes = self.data.get(key).and_then(|v| STANDARD.decode(v).ok());
        String::from_utf8(bytes.unwrap_or_default()).unwrap_or_default()
    }

    /// When the token expires.
    pub fn expiration(&self) -> Expiration {
        let text = self.value("expiration");
        match kontiki_api::object::parse_time_saturating(&text) {
            _ if text.is_empty() => Expiration::Never,
            Some(t) => Expiration::At(t),
            None => Expiration::Invalid,
        }
    }

    /// The token, if it may sign the ConfigMap `cluster-info` now.
    pub fn signing_token(&self, now: Timestamp) -> Option<BootstrapToken> {
        let token =
            BootstrapToken::for_signing(self.value("token-id"), self.value("token-secret"))?;
        let signs = self.r#type == SecretType::BootstrapKubernetesIoToken
            && self.metadata.name == format!("{SECRET_PREFIX}{}", token.id())
            && !self.metadata.is_deleting()
            && self.value("usage-bootstrap-signing") == "true"
            && !self.expiration().is_past(now);
        signs.then_some(token)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use kontiki_json::{Value, json};

    use super::*;

    /// The Secret of the token `ID.0123456789abcdef`.
    pub(crate) fn secret(id: &str, overrides: &[(&str, &str)]) -> Value {
        let mut data = vec![
            ("token-id", id),
            ("token-secret", "0123456789abcdef"),
            ("usage-bootstrap-signing", "true"),
        ];
        data.extend(overrides);
        let data: kontiki_json::Map = data
            .into_iter()
            .map(|(k, v)| (k.to_owned(), STANDARD.encode(v).into()))
            .collect();
        json!({
            "metadata": {"namespace": NAMESPACE, "name": format!("{SECRET_PREFIX}{id}"), "uid": "u"},
            "type": SECRET_TYPE, "data": data,
        })
    }

    #[test]
    fn only_valid_tokens_with_the_signing_usage_sign() {
        let now: Timestamp = "2030-01-01T00:00:00Z".parse().expect("a time");
        let signs = |more: &[(&str, &str)]| {
            let view: BootstrapTokenSecret =
                kontiki_json::from_value(secret("abcdef", more)).expect("a secret");
            view.signing_token(now).is_some()
        };
        assert!(signs(&[("expiration", "9999-12-31T23:59:59Z")]));
        assert!(signs(&[]) && signs(&[("expiration", "2030-01-01T00:00:01Z")]));
        assert!(signs(&[("token-secret", "of any form")]));
        for bad in [
            ("expiration", "2030-01-01T00:00:00Z"),
            ("expiration", "tomorrow"),
            ("usage-bootstrap-signing", "false"),
            ("token-secret", ""),
            ("token-id", "abcdee"),
        ] {
            assert!(!signs(&[bad]), "{bad:?}");
        }
    }
}
