//! The machine config: the YAML document that configures a machine of the node image. It has the
//! settings of the `kontiki` process at their usual paths, and beside them the machine's role, its
//! cluster and its operating system.

pub mod diff;
mod document;
mod file_mode;
mod validation;
pub mod versions;

use kontiki_json::{Map, Value, json};
use kontiki_migrations::settings::FLAT_FIELDS;
use kontiki_schema::yaml;

use crate::field_error::{FieldErrors, field_path};
use crate::sections::{ApiSettings, InitSettings, catalogue};
use crate::setting::Setting;
use crate::settings::{self, Settings};
use crate::{decode, forms, json_schema, schema};

pub use document::*;
pub use validation::KERNEL_ARGUMENT_PREFIX;

/// Parses and validates a machine config of any supported version.
///
/// # Errors
/// All errors of the document.
pub fn parse(text: &str) -> Result<MachineConfig, FieldErrors> {
    decode_and_validate(parse_document(text)?)
}

/// Parses a document, and migrates it to the newest version.
///
/// # Errors
/// It is not YAML, or not a machine config of a known version.
pub fn parse_document(text: &str) -> Result<Value, FieldErrors> {
    versions::upgrade(decode::parse_yaml(text)?)
}

/// Decodes and validates a document of the newest version.
///
/// # Errors
/// All errors of the document.
pub fn decode_and_validate(mut document: Value) -> Result<MachineConfig, FieldErrors> {
    let (own_schema, mut errors) = (json_schema::of::<MachineConfig>(), FieldErrors::default());
    let settings = take_settings("", &mut document, &own_schema, &mut errors);
    let settings = Settings::checked(&settings.into(), &mut errors);
    let Some(config) = decode::decode::<MachineConfig>(document, &mut errors) else {
        return Err(errors);
    };
    let config = MachineConfig { settings, ..config };
    // Decoding has removed invalid fields. Errors that only follow from that are dropped, as are
    // errors in lists whose indices have shifted.
    let list_path = |path: &str| path.split('[').next().unwrap_or(path).to_owned();
    let reported = Vec::from_iter(errors.iter().map(|e| list_path(&e.path)));
    for error in validation::validate(&config).iter() {
        let path = &error.path;
        if !(reported.iter()).any(|r| path.starts_with(r.as_str()) || r.starts_with(path)) {
            errors.add(path, &error.message);
        }
    }
    errors.or(config)
}

/// Leaves in a section only the fields of `own_schema`, and returns the settings among the others.
fn take_settings(path: &str, section: &mut Value, own: &Value, errors: &mut FieldErrors) -> Map {
    let mut taken = Map::new();
    let own_names = Vec::from_iter(json_schema::fields(own).map(|(name, _)| name.as_str()));
    let setting_names = catalogue().names_in(path);
    let Some(fields) = section.as_object_mut() else {
        return taken;
    };
    fields.retain(|name, value| {
        let (inner, is_own) = (field_path(path, name), own_names.contains(&name.as_str()));
        if is_own && catalogue().has_section(&inner) {
            let below = take_settings(&inner, value, json_schema::child(own, Some(name)), errors);
            taken.insert(name.clone(), below.into());
        } else if !is_own && setting_names.contains(name) {
            taken.insert(name.clone(), value.clone());
        } else if !is_own && FLAT_FIELDS.contains(&name.as_str()) {
            for flat in value.as_object().into_iter().flat_map(Map::keys) {
                errors.collect::<()>(Err(settings::unknown("", flat, &[]).below(&inner)));
            }
        } else if !is_own {
            errors.collect::<()>(Err(settings::unknown(path, name, &own_names)));
        }
        is_own
    });
    taken
}

/// Adds the fields of `other` that an object lacks, at any depth.
fn merge(object: &mut Value, other: &Value) {
    let (Some(fields), Some(others)) = (object.as_object_mut(), other.as_object()) else {
        return;
    };
    for (name, value) in others {
        merge(fields.entry(name).or_insert(value.clone()), value);
    }
}

/// The schema of the whole document, with `x-effect`.
pub(crate) fn full_schema() -> Value {
    let mut whole = json_schema::of::<MachineConfig>();
    let with_effect = |setting: &Setting| {
        let mut schema = setting.schema();
        merge(&mut schema, &json!({"x-effect": setting.effect}));
        (!setting.is_set_by_image).then_some(schema)
    };
    merge(&mut whole, &schema::of_section("", &with_effect));
    whole
}

/// The JSON Schema of the machine config.
pub fn json_schema() -> Value {
    let mut whole = full_schema();
    let head = json!({"properties": {
        "apiVersion": {"const": versions::newest_api_version()},
        "kind": {"const": versions::KIND},
    }});
    merge(&mut whole, &head);
    schema::for_editors(whole, "Kontiki's machine config")
}

/// The paths of the tokens, keys and passwords in a document.
pub fn secret_paths(document: &Value) -> Vec<String> {
    fn walk(path: &str, value: &Value, schema: &Value, found: &mut Vec<String>) {
        if json_schema::is_secret(schema) {
            found.push(path.to_owned());
        }
        for (name, value) in value.as_object().into_iter().flatten() {
            let schema = json_schema::child(schema, Some(name));
            walk(&field_path(path, name), value, schema, found);
        }
    }
    let mut found = Vec::new();
    walk("", document, &full_schema(), &mut found);
    found
}

impl MachineConfig {
    /// The document without `apiVersion` and `kind`.
    pub(crate) fn to_document(&self) -> Value {
        let mut document = json!(self);
        merge(&mut document, &json!(self.settings));
        document
    }

    /// The config as YAML, in the newest version.
    pub fn to_yaml(&self) -> String {
        // The struct keeps the order of its fields, but has no settings in its section `network`.
        let mut own = self.clone();
        let mut rest = json!(self.settings);
        if rest.get("network").is_some() {
            merge(
                &mut rest,
                &json!({"network": std::mem::take(&mut own.network)}),
            );
        }
        let (version, kind) = (versions::newest_api_version(), versions::KIND);
        let mut text = format!(
            "apiVersion: {version}\nkind: {kind}\n{}",
            yaml::encode(&own)
        );
        if !self.settings.is_empty() {
            text += &yaml::encode(&rest);
        }
        text
    }

    /// The settings of the `kontiki` process, with those that other fields imply.
    pub fn process_settings(&self) -> Settings {
        let mut settings = self.settings.clone();
        let init = self.cluster.init.clone().unwrap_or_default();
        settings.set(InitSettings::master_token, &init.master_token);
        settings.set(InitSettings::worker_token, &init.worker_token);
        if self.role.is_master() && !self.cluster.endpoints.is_empty() {
            let mut names = settings.get_or_default(ApiSettings::names);
            let hosts = self
                .cluster
                .endpoints
                .iter()
                .filter_map(|e| forms::host_of(e));
            names.extend(hosts.map(str::to_owned));
            names.sort();
            names.dedup();
            settings.set(ApiSettings::names, &names);
        }
        settings
    }
}
