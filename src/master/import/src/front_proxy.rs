//! Lets the extension API servers of the old cluster accept the new masters.

use kontiki_json::Value;
use kontiki_model::core_v1::ConfigMap;
use kontiki_pki::ca::FRONT_PROXY_COMMON_NAME;

use crate::name::ObjectName;

const CONFIG_MAP: (&str, &str) = ("kube-system", "extension-apiserver-authentication");
/// A list in JSON. An empty one allows all names.
const ALLOWED_NAMES: &str = "requestheader-allowed-names";

/// The ConfigMap from which they learn the names of the API servers' certificates, with Kontiki's
/// name. A master adds its CAs there, but keeps the names. `None` if the object needs no change.
pub(crate) fn with_own_name(name: &ObjectName, object: &Value) -> Option<Value> {
    if !name.resource.is("", "configmaps") || (&*name.namespace, &*name.name) != CONFIG_MAP {
        return None;
    }
    let names = ConfigMap::of(object).data().entry(ALLOWED_NAMES).get();
    let mut names: Vec<String> = serde_json::from_str(names).ok()?;
    if names.is_empty() || names.iter().any(|name| name == FRONT_PROXY_COMMON_NAME) {
        return None;
    }
    names.push(FRONT_PROXY_COMMON_NAME.to_owned());
    let mut changed = object.clone();
    let names = Value::from_iter(names).to_string();
    ConfigMap::of_mut(&mut changed)
        .data()
        .insert(ALLOWED_NAMES, names);
    Some(changed)
}
