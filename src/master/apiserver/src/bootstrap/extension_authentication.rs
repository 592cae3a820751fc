//! Writes the ConfigMap `kube-system/extension-apiserver-authentication`, which holds the CAs and
//! header names with which extension servers authenticate users and this server.

use kontiki_api::{ApiError, UserInfo, object};
use kontiki_pki::ca::FRONT_PROXY_COMMON_NAME;
use serde_json::{Value, json};

use super::{BootstrapObject, FIELD_MANAGER, server_request_context};
use crate::config::ApiServerConfig;
use crate::engine::patches::Patch;
use crate::engine::{Engine, TargetObject, WritablePart};

const NAMESPACE: &str = "kube-system";
const NAME: &str = "extension-apiserver-authentication";
const FRONT_PROXY_CA_KEY: &str = "requestheader-client-ca-file";

/// The data of the ConfigMap. Lists are encoded as JSON strings.
fn data(config: &ApiServerConfig) -> Value {
    let list = |item: &str| json!([item]).to_string();
    json!({
        "client-ca-file": config.client_ca_pem,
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

/// Adds the keys that an earlier release did not write. Existing keys are kept, because an
/// administrator may have added a CA.
pub(super) async fn add_missing_keys(
    engine: &Engine,
    config: &ApiServerConfig,
) -> Result<(), ApiError> {
    let kind = engine.kinds().kind_in_storage_version("", "configmaps");
    let kind = kind.expect("the resource is in the catalogue");
    let Some(entry) = kind.cache.get(NAMESPACE, NAME) else {
        return Ok(());
    };
    let mut missing = data(config);
    let present = entry.decode();
    let entries = missing.as_object_mut().expect("it is an object");
    entries.retain(|key, _| object::get(&present, &["data", key]).is_none());
    let cas = object::text(&present, &["data", FRONT_PROXY_CA_KEY]);
    if !cas.contains(&config.front_proxy_ca_pem) {
        // Earlier releases wrote the cluster CA here.
        let cas = config.front_proxy_ca_pem.clone() + &cas.replace(&config.client_ca_pem, "");
        entries.insert(FRONT_PROXY_CA_KEY.to_owned(), cas.into());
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
