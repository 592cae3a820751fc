//! Sets the defaults of a CRD (upstream's `SetDefaults_CustomResourceDefinition`). No I/O.

use kontiki_json::{Value, json};
use kontiki_model::apiextensions_v1::CustomResourceDefinition;

/// The port of a conversion webhook's Service.
const WEBHOOK_PORT: i64 = 443;

/// Fills in names, the conversion strategy and the stored versions.
pub fn set_defaults(definition: &mut Value) {
    if !definition.is_object() {
        return;
    }
    let mut crd = CustomResourceDefinition::of_mut(definition);
    let mut spec = crd.spec();
    let kind = spec.read().names().kind().get().to_owned();
    if !kind.is_empty() {
        spec.names()
            .singular()
            .default_zero_to(&kind.to_lowercase());
        spec.names()
            .list_kind()
            .default_zero_to(&format!("{kind}List"));
    }
    spec.conversion()
        .default_to_json(json!({"strategy": "None"}));
    let webhook = spec.read().conversion().webhook();
    if !webhook.client_config().is_set() && webhook.conversion_review_versions().is_empty() {
        spec.conversion().webhook().remove();
    }
    if let Some(mut service) = spec
        .conversion()
        .webhook()
        .client_config()
        .service()
        .present()
    {
        service.port().default_to(WEBHOOK_PORT);
    }
    if crd.read().status().stored_versions().is_empty() {
        record_storage_version(definition);
    }
}

/// Adds the storage version to `status.storedVersions`.
pub fn record_storage_version(definition: &mut Value) {
    let stored = CustomResourceDefinition::of(definition)
        .status()
        .stored_versions();
    if let Some(storage) = storage_version(definition)
        .filter(|name| !stored.contains(name))
        .map(Value::from)
    {
        CustomResourceDefinition::of_mut(definition)
            .status()
            .stored_versions()
            .push_json(storage);
    }
}

/// The name of the first version that is marked as storage version.
pub(super) fn storage_version(definition: &Value) -> Option<&str> {
    let versions = CustomResourceDefinition::of(definition).spec().versions();
    Some(versions.find(|v| v.storage().get()).present()?.name().get())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_fields_are_filled_in() {
        let mut v = json!({"spec": {"names": {"kind": "Ab", "singular": ""},
            "versions": [{"name": "v1"}, {"name": "v2", "storage": true}],
            "conversion": {"strategy": "Webhook", "webhook": {"clientConfig": {"service": {}}}}}});
        set_defaults(&mut v);
        assert_eq!(
            v["spec"]["names"],
            json!({"kind": "Ab", "singular": "ab", "listKind": "AbList"})
        );
        assert_eq!(
            v["spec"]["conversion"]["webhook"]["clientConfig"]["service"]["port"],
            443
        );
        assert_eq!(v["status"], json!({"storedVersions": ["v2"]}));
        let once = v.clone();
        set_defaults(&mut v);
        assert_eq!(v, once);

        let mut v = json!({"spec": {}});
        set_defaults(&mut v);
        assert_eq!(v, json!({"spec": {"conversion": {"strategy": "None"}}}));
        for mut odd in [json!(null), json!([]), json!({"spec": 1, "status": "x"})] {
            set_defaults(&mut odd);
        }
    }

    #[test]
    fn an_empty_webhook_is_dropped() {
        let mut v = json!({"spec": {"conversion": {"strategy": "None", "webhook": {"conversionReviewVersions": null}}}});
        set_defaults(&mut v);
        assert_eq!(v["spec"]["conversion"], json!({"strategy": "None"}));
    }
}
