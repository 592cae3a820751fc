//! [`Settings`]: the values that one source gives.

use std::collections::BTreeSet;

use kontiki_json::{Map, Value};
use kontiki_migrations::{UnreadableDocument, settings as migrations};
use serde::{Deserialize, Serialize};

use crate::decode;
use crate::field_error::{FieldErrors, field_path, unknown_field};
use crate::sections::{
    ApiSettings, AuthenticationSettings, BackupSettings, Config, NetworkMode, NetworkSettings,
    ProxyMode, ProxySettings, catalogue,
};
use crate::setting::{Audience, Effect, Key, Scope, Setting};
use crate::value::SettingValue;
use crate::value::documents::Document;

/// The values of one source, such as the flags or the spec of a ClusterConfig, in nested sections.
///
/// [`Settings::parse`] checks what a person has written. `Deserialize` reads stored data: it checks
/// nothing, and keeps fields of later releases, which have no effect.
#[derive(Clone, Default, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct Settings(Map);

impl<'de> Deserialize<'de> for Settings {
    fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Settings, D::Error> {
        let mut document = Map::deserialize(from)?;
        let migrated = migrations::migrate_object(&mut document);
        for setting in migrated.iter().filter_map(|path| catalogue().find(path)) {
            if let Some(Ok(value)) = setting.find(&document).map(|value| setting.check(value)) {
                setting.store(&mut document, Some(value));
            }
        }
        document.retain(|_, value| value.as_object().is_none_or(|fields| !fields.is_empty()));
        Ok(Settings(document))
    }
}

impl std::fmt::Debug for Settings {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let shown = self
            .iter()
            .map(|(s, value)| (s.to_string(), s.shown(value)));
        f.debug_map().entries(shown).finish()
    }
}

/// The setting that upstream's components, and earlier releases, have under a name or a flag.
pub(crate) fn with_flat_name(name: &str) -> Option<&'static Setting> {
    catalogue().find(migrations::path_of(name)?)
}

/// The error for a field that is neither a setting nor one of `others`.
pub(crate) fn unknown(section: &str, name: &str, others: &[&str]) -> FieldErrors {
    let all = catalogue();
    let names = all.names_in(section);
    let known = Vec::from_iter(
        names
            .iter()
            .map(String::as_str)
            .chain(others.iter().copied()),
    );
    let elsewhere = with_flat_name(name).or_else(|| all.find(name));
    let message = match elsewhere {
        Some(setting) => {
            let nest = |inner, section| format!("{section}: {{{inner}}}");
            let sections = Vec::from_iter(setting.sections()).into_iter().rev();
            let form = sections.fold(format!("{}: …", setting.name()), nest);
            format!("unknown field; write it as `{form}`")
        }
        None => unknown_field(name, &known),
    };
    FieldErrors::at(field_path(section, name), message)
}

impl Settings {
    /// Parses a `config.yaml` of this or an earlier release. An empty file sets nothing.
    ///
    /// # Errors
    /// All errors of the file.
    pub fn parse_file(text: &str) -> Result<Settings, FieldErrors> {
        let mut document = decode::parse_yaml(text)?;
        let read =
            |path: &str| Document::from_flag(path).map_err(|e| UnreadableDocument(e.to_string()));
        let mut errors = FieldErrors::default();
        for error in migrations::migrate_file(&mut document, &read) {
            errors.add(&error.field, &error);
        }
        let settings = Settings::checked(&document, &mut errors);
        errors.or(settings)
    }

    /// Parses settings in their sections.
    ///
    /// # Errors
    /// All errors of the file.
    pub fn parse(text: &str) -> Result<Settings, FieldErrors> {
        let mut errors = FieldErrors::default();
        let settings = Settings::checked(&decode::parse_yaml(text)?, &mut errors);
        errors.or(settings)
    }

    /// The valid values of a document. The others are added to `errors`.
    pub(crate) fn checked(document: &Value, errors: &mut FieldErrors) -> Settings {
        let mut settings = Settings::default();
        settings.add_section("", document, errors);
        settings
    }

    fn add_section(&mut self, section: &str, fields: &Value, errors: &mut FieldErrors) {
        if !fields.is_object() && !fields.is_null() {
            let names = catalogue().names_in(section).join(", ");
            errors.add(section, format!("not a section; it has the fields {names}"));
        }
        for (name, value) in fields.as_object().into_iter().flatten() {
            let path = field_path(section, name);
            match catalogue().find(&path) {
                Some(_) if value.is_null() => {}
                Some(setting) => {
                    let value = errors.collect(setting.check(value).map_err(|e| e.below(path)));
                    self.set_value(setting, value);
                }
                None if catalogue().has_section(&path) && !name.is_empty() => {
                    self.add_section(&path, value, errors);
                }
                None => drop(errors.collect::<()>(Err(unknown(section, name, &[])))),
            }
        }
    }

    /// Whether it has no values.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The values in their sections.
    pub fn document(&self) -> &Map {
        &self.0
    }

    /// The settings that have a value, in the order of their declaration.
    pub fn iter(&self) -> impl Iterator<Item = (&'static Setting, &Value)> {
        let all = catalogue().settings.iter();
        all.filter_map(|setting| Some((setting, self.value(setting)?)))
    }

    /// The value of a setting, as it is stored.
    pub fn value(&self, setting: &Setting) -> Option<&Value> {
        setting.find(&self.0)
    }

    /// Stores or removes a value without checking it.
    pub fn set_value(&mut self, setting: &Setting, value: Option<Value>) {
        setting.store(&mut self.0, value);
    }

    /// The value of a setting; `None` if it is not set, or not valid.
    pub fn get<T: SettingValue>(&self, key: Key<T>) -> Option<T> {
        self.value(&key).and_then(|_| key.read(&self.0).ok())
    }

    /// The value of a setting, or else its default.
    ///
    /// # Panics
    /// It is not set, and only [`crate::Layers::resolve`] can compute its default.
    pub fn get_or_default<T: SettingValue>(&self, key: Key<T>) -> T {
        let value = key.read(&self.0).or_else(|_| key.read(&Map::new()));
        value.unwrap_or_else(|error| panic!("{error}"))
    }

    /// Sets a setting.
    pub fn set<T: SettingValue>(&mut self, key: Key<T>, value: &T) {
        self.set_value(&key, Some(value.write()));
    }

    /// Removes a setting.
    pub fn remove(&mut self, setting: &Setting) {
        self.set_value(setting, None);
    }

    /// Only the settings for which `is_kept` holds.
    #[must_use]
    pub fn filter(&self, is_kept: impl Fn(&Setting) -> bool) -> Settings {
        let mut kept = Settings::default();
        for setting in catalogue().settings.iter().filter(|s| is_kept(s)) {
            if let Some(value) = self.value(setting) {
                kept.set_value(setting, Some(value.clone()));
            }
        }
        kept
    }

    /// These settings, with the values of `fallback` where they have none.
    #[must_use]
    pub fn or(mut self, fallback: &Settings) -> Settings {
        for (setting, value) in fallback.iter() {
            if self.value(setting).is_none() {
                self.set_value(setting, Some(value.clone()));
            }
        }
        self
    }

    /// The settings that differ from those of `other`. One that is not set has its default.
    pub fn differences<'a>(
        &'a self,
        other: &'a Settings,
    ) -> impl Iterator<Item = &'static Setting> + use<'a> {
        catalogue().settings.iter().filter(move |setting| {
            let effective = |settings: &Settings| match settings.value(setting) {
                Some(value) => Some(setting.check(value).unwrap_or_else(|_| value.clone())),
                None => setting.default_value(),
            };
            self.value(setting) != other.value(setting) && effective(self) != effective(other)
        })
    }
}

/// The settings of a cluster.
impl Settings {
    /// What the flags and the file of its first master give to a new cluster.
    #[must_use]
    pub fn for_new_cluster(&self) -> Settings {
        let mut seed = self.filter(|setting| setting.scope == Scope::Cluster);
        // The default mode would have to be removed for `cni: none`.
        if seed.get(NetworkSettings::mode) == Some(NetworkMode::Vxlan) {
            seed.remove(&NetworkSettings::mode);
        }
        // A replacement of the service proxy runs on all nodes.
        if self.get(ProxySettings::mode) == Some(ProxyMode::None) {
            seed.set(ProxySettings::mode, &ProxyMode::None);
        }
        seed.set(ApiSettings::virtual_ip, &self.virtual_ip());
        seed
    }

    /// The API's virtual IP, if there is one.
    pub fn virtual_ip(&self) -> Option<std::net::IpAddr> {
        let address = self.get_or_default(ApiSettings::virtual_ip);
        address.filter(|ip| !ip.is_unspecified())
    }

    /// The part that workers get.
    #[must_use]
    pub fn for_workers(&self) -> Settings {
        self.filter(|setting| matches!(setting.audience, Audience::All | Audience::Workers))
    }

    /// The part that keeps the values of the cluster's first start, also if a spec omits it.
    #[must_use]
    pub fn fixed(&self) -> Settings {
        self.filter(|setting| (setting.scope, setting.effect) == (Scope::Cluster, Effect::Never))
    }

    /// Checks that the fixed settings of `new`, as far as it has them, are those of this cluster.
    ///
    /// # Errors
    /// Those that have changed.
    pub fn check_fixed(&self, new: &Settings) -> Result<(), FieldErrors> {
        let mut errors = FieldErrors::default();
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        for (setting, before) in self.fixed().iter() {
            let after = new.value(setting).unwrap_or(before);
            let is_same = after == before || setting.check(after) == setting.check(before);
            if !is_same && !setting.adds_ip_family(Some(before), Some(after)) {
                let (before, after) = (text(before), text(after));
                let range = match before.contains('/') {
                    true => "; a range can only get a second family, after a comma",
                    false => "",
                };
                errors.add(
                    setting,
                    format!("is {before} and not {after}, for the lifetime of the cluster{range}"),
                );
            }
        }
        errors.or(())
    }

    /// The Secrets in `kube-system` that the settings name.
    pub fn secrets(&self) -> BTreeSet<String> {
        let registries = self.get_or_default(Config::registries).into_values();
        let of_bucket = self.get_or_default(BackupSettings::s3_credentials_secret);
        let of_registries = registries.filter_map(|registry| registry.credentials_secret);
        of_registries.chain(of_bucket).collect()
    }

    /// The settings of a machine's flags and file that disagree with these, and have no effect.
    pub fn disagreements(&self, local: &Settings, is_master: bool) -> Vec<String> {
        let mut local = local.clone();
        // The unspecified address stands for none, which the cluster has by omission.
        if local.virtual_ip().is_none() && self.virtual_ip().is_none() {
            local.remove(&ApiSettings::virtual_ip);
        }
        let is_ignored = |setting: &&Setting| {
            let is_known = match setting.audience {
                Audience::All | Audience::Workers => true,
                Audience::Masters => is_master,
                Audience::Leader => false,
            };
            is_known
                && setting.scope == Scope::Cluster
                && local.value(setting).is_some()
                && **setting != ApiSettings::names
        };
        let ignored = self.differences(&local).filter(is_ignored);
        ignored.map(ToString::to_string).collect()
    }

    /// Whether the change to `new` takes away a name, an address or a way to log in.
    pub fn may_lock_out(&self, new: &Settings) -> bool {
        let names = |settings: &Settings| settings.get_or_default(ApiSettings::names);
        let is_replaced = |setting: &Setting| {
            (self.value(setting)).is_some_and(|old| Some(old) != new.value(setting))
        };
        names(self).iter().any(|name| !names(new).contains(name))
            || is_replaced(&ApiSettings::virtual_ip)
            || is_replaced(&AuthenticationSettings::configuration)
    }
}
