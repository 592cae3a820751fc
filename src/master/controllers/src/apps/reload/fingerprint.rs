//! Fingerprints of the data of ConfigMaps and Secrets. They are stored on workloads, whose readers
//! may not read the Secrets, so they have a key: a plain hash would confirm a guessed password.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use kontiki_api::catalogue::known;
use kontiki_api::{ApiError, ObjectMeta, model};
use kontiki_pki::encryption::random_bytes;
use kontiki_reconcile::{CallError, Client};
use ring::hmac;
use serde::Deserialize;

use super::rules::Source;

const KEY_NAMESPACE: &str = "kube-system";
const KEY_NAME: &str = "kontiki-reload-key";
const KEY_ENTRY: &str = "key";
const KEY_BYTES: usize = 32;
const FINGERPRINT_BYTES: usize = 8;

/// A ConfigMap or a Secret.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct SourceObject {
    pub(super) metadata: ObjectMeta,
    data: Option<BTreeMap<String, Option<String>>>,
    binary_data: Option<BTreeMap<String, Option<String>>>,
}

/// The cluster's key for fingerprints.
pub(super) struct FingerprintKey(hmac::Key);

impl FingerprintKey {
    fn new(bytes: &[u8]) -> FingerprintKey {
        FingerprintKey(hmac::Key::new(hmac::HMAC_SHA256, bytes))
    }

    /// Reads the key from its Secret, which the first use creates.
    pub(super) async fn load_or_create(client: &Client) -> Result<FingerprintKey, CallError> {
        let internal = |text: String| CallError::Refused(ApiError::internal(text));
        let stored = client.get_opt::<SourceObject>(known::secrets(), KEY_NAMESPACE, KEY_NAME);
        if let Some(secret) = stored.await? {
            let text = secret.data.and_then(|mut data| data.remove(KEY_ENTRY)?);
            let bytes = text.and_then(|text| BASE64.decode(text).ok());
            let bytes = bytes.filter(|bytes| bytes.len() >= KEY_BYTES);
            return bytes.map(|b| FingerprintKey::new(&b)).ok_or_else(|| {
                internal(format!(
                    "the Secret {KEY_NAMESPACE}/{KEY_NAME} has no valid key: delete it"
                ))
            });
        }
        let bytes = random_bytes::<KEY_BYTES>().map_err(|e| internal(e.to_string()))?;
        let secret = model!(core_v1::Secret, {
            "apiVersion": "v1", "kind": "Secret",
            "metadata": {"namespace": KEY_NAMESPACE, "name": KEY_NAME},
            "immutable": true, "data": {KEY_ENTRY: BASE64.encode(bytes)},
        });
        let created = client.create(known::secrets(), KEY_NAMESPACE, &secret);
        created.await.map(|_| FingerprintKey::new(&bytes))
    }

    /// Differs for each key and each workload, as the fingerprints do.
    pub(super) fn id(&self, workload_uid: &str) -> String {
        self.sign([workload_uid])
    }

    /// Covers the workload and the source's name, so that a user cannot get the fingerprint of a
    /// guess by storing it in another Secret.
    pub(super) fn fingerprint(
        &self,
        workload_uid: &str,
        source: &Source,
        object: &SourceObject,
    ) -> String {
        let source = source.to_string();
        let mut parts = vec![workload_uid, &source];
        for (field, entries) in [("data", &object.data), ("binaryData", &object.binary_data)] {
            for (key, value) in entries.iter().flatten() {
                parts.extend([field, key, value.as_deref().unwrap_or_default()]);
            }
        }
        self.sign(parts)
    }

    fn sign<'a>(&self, parts: impl IntoIterator<Item = &'a str>) -> String {
        let mut context = hmac::Context::with_key(&self.0);
        for part in parts {
            context.update(format!("{}:", part.len()).as_bytes());
            context.update(part.as_bytes());
        }
        hex::encode(&context.sign().as_ref()[..FINGERPRINT_BYTES])
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use kontiki_json::{Value, json};

    use super::*;

    fn fingerprint(key: &[u8], uid: &str, source: &str, object: &Value) -> String {
        let object = kontiki_json::from_value(object.clone()).unwrap();
        FingerprintKey::new(key).fingerprint(uid, &Source::parse(source).unwrap(), &object)
    }

    #[test]
    fn a_fingerprint_depends_on_the_data_the_key_the_workload_and_the_name() {
        let object = json!({"data": {"a": "bc"}});
        let all = [
            fingerprint(b"k", "u", "Secret/s", &object),
            fingerprint(b"other", "u", "Secret/s", &object),
            fingerprint(b"k", "other", "Secret/s", &object),
            fingerprint(b"k", "u", "Secret/other", &object),
            fingerprint(b"k", "u", "Secret/s", &json!({"data": {"ab": "c"}})),
            fingerprint(b"k", "u", "Secret/s", &json!({"binaryData": {"a": "bc"}})),
            fingerprint(b"k", "u", "Secret/s", &json!({})),
        ];
        assert_eq!(BTreeSet::from_iter(&all).len(), all.len());
        let labelled = json!({"metadata": {"labels": {"x": "y"}}, "data": {"a": "bc"}});
        assert_eq!(fingerprint(b"k", "u", "Secret/s", &labelled), all[0]);
    }

    /// Another result would roll every annotated workload at the upgrade.
    #[test]
    fn fingerprints_are_the_same_in_every_release() {
        let object = json!({"data": {"a": "b"}, "binaryData": {"c": "ZA=="}});
        assert_eq!(
            fingerprint(b"k", "u", "ConfigMap/m", &object),
            "94ddfc27ded1d756"
        );
    }
}
