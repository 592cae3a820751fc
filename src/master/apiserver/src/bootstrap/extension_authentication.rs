//! Writes the ConfigMap `kube-system/extension-apiserver-authentication`, which holds the CAs and
//! header names with which extension servers authenticate users and this server.

use kontiki_api::{ApiError, UserInfo};
use kontiki_json::{Value, json};
use kontiki_migrations::objects::front_proxy_cas;
use kontiki_model::core_v1::ConfigMap;
use kontiki_pki::ca::{FRONT_PROXY_COMMON_NAME, split_bundle};

use super::{BootstrapObject, FIELD_MANAGER, server_request_context};
use crate::config::ApiServerConfig;
use crate::engine::patches::Patch;
use crate::engine::{Engine, TargetObject, WritablePart};

const NAMESPACE: &str = "kube-system";
const NAME: &str = "extension-apiserver-authentication";
const CLIENT_CA_KEY: &str = "client-ca-file";
const FRONT_PROXY_CA_KEY: &str = "requestheader-client-ca-file";

/// The data of the ConfigMap. Lists are encoded as JSON strings.
fn data(config: &ApiServerConfig) -> Value {
    let list = |item: &str| json!([item]).to_string();
    json!({
        CLIENT_CA_KEY: config.client_ca_pem,
        "requestheader-allowed-names": list(FRONT_PROXY_COMMON_NAME),
        FRONT_PROXY_CA_KEY: config.front_proxy_ca_pem,
        "requestheader-extra-headers-prefix": list("X-Remote-Extra-"),
        "requestheader-group-headers": list("X-Remote-Group"),
        "requestheader-username-headers": list("X-Remote-User"),
    })
}

pub(super) fn config_map(config: &ApiServerConfig) -> BootstrapObject {
    BootstrapObject {
        group: "",
        plural: "configmaps",
        namespace: NAMESPACE,
        object: json!({"metadata": {"name": NAME}, "data": data(config)}),
    }
}

/// Adds missing keys and CAs, and removes retired CAs. Those that an administrator has added stay.
pub(super) async fn update(engine: &Engine, config: &ApiServerConfig) -> Result<(), ApiError> {
    let kind = engine.kinds().built_in_kind("", "configmaps");
    let Some(entry) = kind.cache.get(NAMESPACE, NAME) else {
        return Ok(());
    };
    let mut missing = data(config);
    let present = entry.decode();
    let entries = missing.as_object_mut().expect("it is an object");
    entries.retain(|key, _| !ConfigMap::of(&present).data().entry(key).is_set());
    for (key, trusted) in [
        (CLIENT_CA_KEY, &config.client_ca_pem),
        (FRONT_PROXY_CA_KEY, &config.front_proxy_ca_pem),
    ] {
        let old = ConfigMap::of(&present).data().entry(key).get();
        let mut stored = split(old);
        if key == FRONT_PROXY_CA_KEY {
            stored = front_proxy_cas(stored, &split(&config.client_ca_pem));
        }
        let new = updated_bundle(stored, trusted, config.retired_cas_pem.iter());
        if split_bundle(&new).ok() != split_bundle(old).ok() {
            entries.insert(key.to_owned(), new.into());
        }
    }
    if entries.is_empty() {
        return Ok(());
    }
    let target = TargetObject {
        kind: &kind,
        namespace: NAMESPACE,
        name: NAME,
    };
    let patch = Patch::Merge(json!({"data": missing}).to_string().into());
    let user = UserInfo::api_server();
    let call = server_request_context(&user, FIELD_MANAGER);
    let patched = Box::pin(engine.patch(target, WritablePart::Object, &patch, &call)).await;
    patched.map(drop)
}

fn split(pem: &str) -> Vec<String> {
    split_bundle(pem).unwrap_or_default()
}

/// The trusted certificates that a bundle lacks, and its own except for the unwanted ones.
fn updated_bundle<'a>(
    mut kept: Vec<String>,
    trusted: &str,
    unwanted: impl Iterator<Item = &'a String>,
) -> String {
    let mut missing = split(trusted);
    let unwanted: Vec<String> = unwanted.flat_map(|pem| split(pem)).collect();
    kept.retain(|certificate| missing.contains(certificate) || !unwanted.contains(certificate));
    missing.retain(|certificate| !kept.contains(certificate));
    [missing, kept].concat().concat()
}
