//! [`RegistryConfig`]: how the images of one registry are pulled.

use kontiki_api::meta::is_default;
use kontiki_json::{Value, json};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::field_error::{FieldErrors, field_path};
use crate::secret::SecretString;
use crate::value::SettingValue;
use crate::{decode, forms, json_schema};

/// How images of a registry are pulled.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct RegistryConfig {
    /// Mirrors in order of preference, as in `https://mirror.example.com`. The registry itself
    /// comes last.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(length(max = 16), extend("x-kubernetes-list-type" = "atomic"))]
    pub mirrors: Vec<String>,
    /// The user name, if the registry requires authentication. Only in a machine config.
    #[serde(skip_serializing_if = "is_default")]
    pub username: Option<String>,
    /// The password. Only in a machine config.
    #[serde(skip_serializing_if = "is_default")]
    pub password: Option<SecretString>,
    /// A Secret in kube-system with the keys username and password. All nodes get its content. Not
    /// in a machine config.
    #[serde(skip_serializing_if = "is_default")]
    pub credentials_secret: Option<String>,
    /// The certificate authority of the registry and its mirrors, as PEM, if the machine does not
    /// trust it by default.
    #[serde(skip_serializing_if = "is_default")]
    pub ca: Option<String>,
    /// Accepts any certificate of the registry and its mirrors.
    #[serde(skip_serializing_if = "is_default")]
    pub skip_verify: bool,
}

impl RegistryConfig {
    /// Adds the errors of the entry with this name in `registries`.
    pub(crate) fn check(&self, name: &str, errors: &mut FieldErrors) {
        let path = field_path("registries", name);
        let host = name.rsplit_once(':').map_or(name, |(host, _)| host);
        if !forms::is_host(host) || name.contains('/') {
            errors.add(
                &path,
                "not the name of a registry; write it as docker.io or registry.example.com:5000",
            );
        }
        for (i, mirror) in self.mirrors.iter().enumerate() {
            if let Err(why) = forms::url(mirror) {
                errors.add(format!("{path}.mirrors[{i}]"), why);
            }
        }
        if self.username.is_some() != self.password.is_some() {
            let missing = self.username.as_ref().map_or("username", |_| "password");
            errors.add(
                format!("{path}.{missing}"),
                "required: user name and password must be set together",
            );
        }
        if let Some(Err(why)) = self.credentials_secret.as_deref().map(forms::object_name) {
            errors.add(format!("{path}.credentialsSecret"), why);
        }
        if let Some(Err(why)) = self.ca.as_deref().map(forms::certificate) {
            errors.add(format!("{path}.ca"), why);
        }
        if self.ca.is_some() && self.skip_verify {
            errors.add(
                format!("{path}.skipVerify"),
                "`ca` and `skipVerify` are mutually exclusive; remove one of them",
            );
        }
    }
}

/// Everyone who may read the ClusterConfig would see a password in it.
const LOGIN_FIELDS: [&str; 2] = ["username", "password"];

impl SettingValue for RegistryConfig {
    const PLACEHOLDER: &'static str = "REGISTRY";

    fn read(value: &Value) -> Result<RegistryConfig, FieldErrors> {
        let mut errors = FieldErrors::default();
        for name in LOGIN_FIELDS.iter().filter(|n| value.get(**n).is_some()) {
            errors.add(
                name,
                "put the login into a Secret, and name it in `credentialsSecret`",
            );
        }
        let registry = decode::decode(value.clone(), &mut errors);
        errors.or(registry.unwrap_or_default())
    }

    fn write(&self) -> Value {
        json!(self)
    }

    fn schema() -> Value {
        let mut schema = json_schema::of::<RegistryConfig>();
        if let Some(fields) = schema.get_mut("properties").and_then(Value::as_object_mut) {
            fields.retain(|name, _| !LOGIN_FIELDS.contains(&name.as_str()));
        }
        schema
    }
}
