//! Settings that are documents of upstream. The component that uses one checks its content.

use kontiki_json::{Map, Value, json};
use kontiki_schema::yaml;
use serde::Deserialize;

use super::SettingValue;
use crate::field_error::FieldErrors;

/// A YAML document. Its flag names a file with it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Document(Map);

impl Document {
    /// The document as JSON, which is YAML too.
    pub fn text(&self) -> String {
        format!("{:#}\n", self.write())
    }
}

impl SettingValue for Document {
    const PLACEHOLDER: &'static str = "FILE";

    fn read(value: &Value) -> Result<Document, FieldErrors> {
        let fields = value.as_object().cloned().map(Document);
        fields.ok_or_else(|| FieldErrors::at("", "not a document; put its fields here"))
    }

    fn write(&self) -> Value {
        self.0.clone().into()
    }

    fn schema() -> Value {
        json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true})
    }

    fn from_flag(path: &str) -> Result<Value, FieldErrors> {
        let text = std::fs::read_to_string(path);
        let text = text.map_err(|e| FieldErrors::at("", format!("cannot read {path}: {e}")))?;
        yaml::decode(&text).map_err(|e| FieldErrors::at("", format!("{path} is not valid: {e}")))
    }
}

/// The `defaults` and `exemptions` of a PodSecurityConfiguration. It is also read from an
/// AdmissionConfiguration, as kube-apiserver takes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PodSecurity(Document);

#[derive(Deserialize)]
struct AdmissionConfiguration {
    plugins: Vec<AdmissionPlugin>,
}

#[derive(Deserialize)]
struct AdmissionPlugin {
    name: String,
    configuration: Map,
}

impl PodSecurity {
    /// An AdmissionConfiguration with it, as JSON.
    pub fn admission_configuration(&self) -> String {
        let mut fields = Map::from_iter([
            (
                "apiVersion".into(),
                "pod-security.admission.config.k8s.io/v1".into(),
            ),
            ("kind".into(), "PodSecurityConfiguration".into()),
        ]);
        fields.extend(self.0.0.clone());
        let document = json!({
            "apiVersion": "apiserver.config.k8s.io/v1", "kind": "AdmissionConfiguration",
            "plugins": [{"name": "PodSecurity", "configuration": fields}],
        });
        document.to_string()
    }
}

impl SettingValue for PodSecurity {
    const PLACEHOLDER: &'static str = Document::PLACEHOLDER;

    fn read(value: &Value) -> Result<PodSecurity, FieldErrors> {
        let Document(mut fields) = Document::read(value)?;
        if fields.contains_key("plugins") {
            let outer = AdmissionConfiguration::deserialize(value);
            for plugin in outer.map_err(|e| FieldErrors::at("plugins", e))?.plugins {
                if plugin.name != "PodSecurity" {
                    let name = plugin.name;
                    let why = format!("only PodSecurity is configurable, and not {name:?}");
                    return Err(FieldErrors::at("plugins", why));
                }
                fields = plugin.configuration;
            }
        }
        fields.retain(|name, _| !["apiVersion", "kind", "plugins"].contains(&name.as_str()));
        Ok(PodSecurity(Document(fields)))
    }

    fn write(&self) -> Value {
        self.0.write()
    }

    fn schema() -> Value {
        Document::schema()
    }

    fn from_flag(path: &str) -> Result<Value, FieldErrors> {
        Document::from_flag(path)
    }
}
