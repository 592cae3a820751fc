//! The API server's strategy for Secrets: defaults, validation, field selectors and table cells.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use kontiki_api::well_known::SERVICE_ACCOUNT_NAME_ANNOTATION;
use kontiki_json::Value;
use kontiki_model::core_v1::SecretType;
use kontiki_model::{Bytes, Field, Map, Report, core_v1};

use super::configmap::{DATA_BYTES_MAX, forbid_change, validate_binary_data};
use crate::strategy::{Context, SelectableFields, Strategy};
use crate::validation::Errors;
use crate::validation::checks::Checks;
use crate::validation::labels::annotation;

pub(crate) struct Secret;

impl Strategy for Secret {
    fn carries_data(&self) -> bool {
        true
    }

    fn default(&self, object: &mut Value) {
        let mut secret = core_v1::Secret::of_mut(object);
        secret.type_().default_zero_to(SecretType::Opaque);
        // `stringData` is write-only: it is merged into `data`.
        let strings = secret.string_data().remove().unwrap_or_default();
        for (key, value) in Field::<Map<str>>::root(&strings).iter() {
            secret.data().insert(key, STANDARD.encode(value.get()));
        }
    }

    fn validate(&self, _cx: &Context<'_>, object: &Value) -> Errors {
        let mut errors = Errors::new();
        let secret = core_v1::Secret::of(object);
        if validate_binary_data(&mut errors, secret.data()) > DATA_BYTES_MAX {
            errors.too_long(secret.data(), DATA_BYTES_MAX);
        }
        validate_type(&mut errors, secret);
        errors
    }

    fn validate_update(&self, cx: &Context<'_>, new: &Value, old: &Value) -> Errors {
        let mut errors = Errors::new();
        let secret = core_v1::Secret::of(new);
        let old = core_v1::Secret::of(old);
        errors.check_immutable(secret.type_(), old.type_());
        if old.immutable().get() {
            forbid_change(&mut errors, secret.immutable(), old.immutable());
            forbid_change(&mut errors, secret.data(), old.data());
        }
        errors.extend(self.validate(cx, new));
        errors
    }

    fn selectable_fields<'a>(&self, object: &'a Value) -> SelectableFields<'a> {
        vec![("type", core_v1::Secret::of(object).type_().get().into())]
    }

    fn warnings(&self, new: &Value, _old: Option<&Value>) -> Vec<String> {
        let secret = core_v1::Secret::of(new);
        let lacks = |key, label: &str| {
            let pem = STANDARD
                .decode(secret.data().entry(key).get())
                .unwrap_or_default();
            !String::from_utf8_lossy(&pem).contains(&format!("{label}-----"))
        };
        let input = match secret.type_().variant() {
            Some(SecretType::KubernetesIoTls) if lacks("tls.crt", "CERTIFICATE") => "certificate",
            Some(SecretType::KubernetesIoTls) if lacks("tls.key", "PRIVATE KEY") => "key",
            _ => return Vec::new(),
        };
        vec![format!("tls: failed to find any PEM data in {input} input")]
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        let secret = core_v1::Secret::of(object);
        vec![secret.type_().get().into(), secret.data().len().into()]
    }
}

/// Validates the keys that the type of the secret requires.
fn validate_type(errors: &mut Errors, secret: Field<'_, core_v1::Secret>) {
    let data = secret.data();
    let missing = |keys: [&'static str; 2]| {
        keys.map(|key| data.entry(key))
            .into_iter()
            .filter(|value| !value.is_set())
    };
    match secret.type_().variant() {
        Some(SecretType::KubernetesIoTls) => {
            missing(["tls.crt", "tls.key"]).for_each(|value| errors.required(value, ""));
        }
        Some(SecretType::KubernetesIoBasicAuth)
            if missing(["username", "password"]).count() == 2 =>
        {
            missing(["username", "password"]).for_each(|value| errors.required(value, ""));
        }
        Some(SecretType::KubernetesIoSshAuth) => {
            errors.check_not_empty(data.entry("ssh-privatekey"));
        }
        Some(SecretType::KubernetesIoDockercfg) => {
            validate_docker_config(errors, data.entry(".dockercfg"));
        }
        Some(SecretType::KubernetesIoDockerconfigjson) => {
            validate_docker_config(errors, data.entry(".dockerconfigjson"));
        }
        Some(SecretType::KubernetesIoServiceAccountToken) => {
            let account = annotation(secret.metadata(), SERVICE_ACCOUNT_NAME_ANNOTATION);
            errors.check_not_empty(account);
        }
        _ => {}
    }
}

fn validate_docker_config(errors: &mut Errors, value: Field<'_, Bytes>) {
    if !value.is_set() {
        return errors.required(value, "");
    }
    let bytes = STANDARD.decode(value.get()).unwrap_or_default();
    if let Err(e) = serde_json::from_slice::<Option<kontiki_json::Map>>(&bytes) {
        errors.invalid_showing(value, "<secret contents redacted>", e.to_string());
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use crate::testing::cases::{assert_create_errors, assert_warnings};
    use crate::testing::{defaulted, empty_cluster_context, error_paths};

    #[test]
    fn string_data_is_merged_into_data() {
        let o = defaulted(
            &Secret,
            json!({"data": {"a": "AAE="}, "stringData": {"a": "y", "b": "x"}}),
        );
        assert_eq!(
            o,
            json!({"type": "Opaque", "data": {"a": "eQ==", "b": "eA=="}})
        );
    }

    #[test]
    fn types_require_their_keys() {
        let error_fields = |t: &str, data: Value| {
            error_paths(&Secret.validate(
                &empty_cluster_context(),
                &json!({"type": format!("kubernetes.io/{t}"), "data": data}),
            ))
        };
        assert_eq!(
            error_fields("tls", json!({"tls.crt": ""})),
            ["data[tls.key]"]
        );
        assert_eq!(
            error_fields("basic-auth", json!({})),
            ["data[username]", "data[password]"]
        );
        assert!(error_fields("basic-auth", json!({"username": ""})).is_empty());
        assert_eq!(
            error_fields("dockerconfigjson", json!({})),
            ["data[.dockerconfigjson]"]
        );
        assert_eq!(
            error_fields("dockercfg", json!({".dockercfg": "eA=="})),
            ["data[.dockercfg]"]
        );
        assert!(error_fields("dockercfg", json!({".dockercfg": "e30="})).is_empty());
        assert_eq!(
            error_fields("service-account-token", json!({})),
            ["metadata.annotations[kubernetes.io/service-account.name]"]
        );
    }

    #[test]
    fn the_type_is_immutable() {
        let old = json!({"type": "Opaque"});
        assert_eq!(
            error_paths(&Secret.validate_update(
                &empty_cluster_context(),
                &json!({"type": "x"}),
                &old
            )),
            ["type"]
        );
    }

    #[test]
    fn keys_of_ssh_and_tls_have_content() {
        let kind = &Secret;
        let base = defaulted(kind, json!({"type": "kubernetes.io/ssh-auth"}));
        let cases = r#"
            {"data": {"ssh-privatekey": ""}} => data[ssh-privatekey] Required;
        "#;
        assert_create_errors(kind, &base, "", cases);
        let cases = r#"
            {"type": "kubernetes.io/tls"} => failed to find any PEM data;
        "#;
        assert_warnings(kind, &base, "", cases);
    }
}
