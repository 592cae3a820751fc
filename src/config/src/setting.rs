//! [`Setting`]: what is declared about one setting, and [`Key`], which also has its type.

use std::fmt;
use std::marker::PhantomData;

use ipnet::IpNet;
use kontiki_base::DualStack;
use kontiki_json::{Map, Value, json};
use serde::{Deserialize, Serialize};

use crate::field_error::FieldErrors;
use crate::json_schema;
use crate::value::{SettingValue, text_of};

/// Words that are in capitals within a name, as Kubernetes' API conventions ask.
const INITIALISMS: [&str; 13] = [
    "cidr", "dns", "gc", "http", "https", "id", "ip", "jwks", "mb", "mtu", "oom", "uri", "url",
];

/// Where a setting can be set, apart from flags and files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// In the ClusterConfig. Flags and files only give it to a new cluster.
    Cluster,
    /// In a Machine, and in the ClusterConfig as the default of all machines.
    Machine,
    /// In a Machine, as it differs between all machines.
    OneMachine,
    /// Nowhere else: it names paths of the machine, or its identity.
    Local,
}

/// How a change takes effect, in the order of disruption.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Effect {
    /// Not at all: the value is only used until the machine has joined.
    FirstStart,
    /// At once.
    Live,
    /// The `kontiki` process restarts, and pods keep running.
    Restart,
    /// The machine reboots.
    Reboot,
    /// Never: it takes a reset of the machine, or in [`Scope::Cluster`] a new cluster.
    Never,
}

/// Which processes use a setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Audience {
    /// Every node.
    All,
    /// Masters. Workers do not get the value.
    Masters,
    /// Nodes that run pods.
    Workers,
    /// The leader, which reads it from the ClusterConfig.
    Leader,
}

type Form = fn(&str) -> Result<String, String>;
type FlagReader = fn(&str) -> Result<Value, FieldErrors>;

/// The declaration of a setting.
#[derive(Clone, Copy, Debug)]
pub struct Setting {
    /// The path of its section; empty at the top.
    pub section: &'static str,
    field: &'static str,
    doc: &'static str,
    /// Where it can be set.
    pub scope: Scope,
    /// How a change takes effect.
    pub effect: Effect,
    /// Which processes use it.
    pub audience: Audience,
    default: Option<&'static str>,
    computed_default: Option<&'static str>,
    range: Option<(i64, i64)>,
    form: Option<Form>,
    pub(crate) placeholder: &'static str,
    pub(crate) is_set_by_image: bool,
    pub(crate) flag_reader: Option<FlagReader>,
    normalize: fn(&Value) -> Result<Value, FieldErrors>,
    type_schema: fn() -> Value,
}

/// The options of `#[setting(…)]`.
impl Setting {
    #[doc(hidden)]
    pub const fn new<T: SettingValue>(
        (section, audience): (&'static str, Audience),
        (field, doc): (&'static str, &'static str),
        scope: Scope,
        effect: Effect,
    ) -> Setting {
        Setting {
            section,
            field,
            doc,
            scope,
            effect,
            audience,
            default: None,
            computed_default: None,
            range: None,
            form: None,
            placeholder: T::PLACEHOLDER,
            is_set_by_image: false,
            flag_reader: Some(T::from_flag),
            normalize: |value| Ok(T::read(value)?.write()),
            type_schema: T::schema,
        }
    }

    #[doc(hidden)]
    pub const fn with_default(mut self, text: &'static str) -> Setting {
        self.default = Some(text);
        self
    }

    /// Describes a default that depends on the host or on other settings.
    pub const fn computed(mut self, description: &'static str) -> Setting {
        self.computed_default = Some(description);
        self
    }

    /// Bounds a number, or the size of a map.
    pub const fn range(mut self, min: i64, max: i64) -> Setting {
        self.range = Some((min, max));
        self
    }

    /// Checks a string, or each string of a list.
    pub const fn form(mut self, form: Form) -> Setting {
        self.form = Some(form);
        self
    }

    /// Replaces the placeholder of the type in `--help`.
    pub const fn shown_as(mut self, placeholder: &'static str) -> Setting {
        self.placeholder = placeholder;
        self
    }

    /// Replaces the audience of the section.
    pub const fn used_by(mut self, audience: Audience) -> Setting {
        self.audience = audience;
        self
    }

    /// Refuses it in a machine config.
    pub const fn set_by_image(mut self) -> Setting {
        self.is_set_by_image = true;
        self
    }

    /// Replaces how the type reads a flag. With `None` the setting has no flag.
    pub const fn flag(mut self, reader: Option<FlagReader>) -> Setting {
        self.flag_reader = reader;
        self
    }
}

impl Setting {
    /// The name within its section, as in `virtualIP`.
    pub fn name(&self) -> String {
        let mut words = self.field.split('_');
        let mut name = words.next().unwrap_or_default().to_owned();
        for word in words {
            let capitals = if INITIALISMS.contains(&word) {
                word.len()
            } else {
                1
            };
            name.extend([&word[..capitals].to_uppercase(), &word[capitals..]]);
        }
        name
    }

    /// The name of its flag, as in `api-virtual-ip`.
    pub fn flag_name(&self) -> Option<String> {
        let words = self.sections().chain(self.field.split('_'));
        self.flag_reader.map(|_| Vec::from_iter(words).join("-"))
    }

    /// The names of the sections around it, from the top.
    pub fn sections(&self) -> impl Iterator<Item = &'static str> + use<> {
        self.section.split_terminator('.')
    }

    /// What it does.
    pub fn description(&self) -> &'static str {
        self.doc.trim_start()
    }

    /// The default in words, if it has one.
    pub fn default_text(&self) -> Option<&'static str> {
        self.computed_default.or(self.default)
    }

    /// The description with the default.
    pub fn help(&self) -> String {
        let default = self.default_text().map(|d| format!(" [default: {d}]"));
        format!("{}{}", self.description(), default.unwrap_or_default())
    }

    pub(crate) fn has_computed_default(&self) -> bool {
        self.computed_default.is_some()
    }

    /// The default, as far as it depends on nothing else.
    pub(crate) fn default_value(&self) -> Option<Value> {
        self.check(&self.default?.into()).ok()
    }

    /// The structural schema of its values.
    pub fn schema(&self) -> Value {
        let mut schema = (self.type_schema)();
        let is_map = schema.get("additionalProperties").is_some();
        let bounds = match self.range {
            Some((_, max)) if is_map => json!({"maxProperties": max}),
            Some((min, max)) => json!({"minimum": min, "maximum": max}),
            None => json!({}),
        };
        if let (Some(keywords), Value::Object(bounds)) = (schema.as_object_mut(), bounds) {
            keywords.extend(bounds);
            keywords.insert("description".into(), self.help().into());
        }
        schema
    }

    /// A value as people may see it: without a secret.
    pub fn shown(&self, value: &Value) -> Value {
        match json_schema::hides(&(self.type_schema)(), value) {
            true => "a secret".into(),
            false => value.clone(),
        }
    }

    /// Returns a value in the form of the schema.
    ///
    /// # Errors
    /// It is not valid. The paths start at the value.
    pub(crate) fn check(&self, value: &Value) -> Result<Value, FieldErrors> {
        let mut value = (self.normalize)(value)?;
        let mut errors = FieldErrors::default();
        let size = value.as_object().map(|fields| fields.len() as i64);
        match (self.range, value.as_i64(), size) {
            (Some((min, max)), Some(n), _) if !(min..=max).contains(&n) => {
                errors.add("", format!("{n} is not between {min} and {max}"));
            }
            (Some((_, max)), _, Some(n)) if n > max => {
                errors.add("", format!("has {n} entries, and {max} are allowed"));
            }
            _ => {}
        }
        if let Some(form) = self.form {
            let items = match &mut value {
                Value::Array(items) => &mut items[..],
                single => std::slice::from_mut(single),
            };
            for item in items {
                match form(&text_of(item).unwrap_or_default()) {
                    Ok(text) => *item = text.into(),
                    Err(why) => errors.add("", why),
                }
            }
        }
        errors.or(value)
    }

    /// Whether a change only gives address ranges a second family, which even
    /// [`Effect::Never`] allows. A missing value is the default.
    pub(crate) fn adds_ip_family(&self, old: Option<&Value>, new: Option<&Value>) -> bool {
        let ranges = |value: Option<&Value>| {
            DualStack::<IpNet>::read(&value.cloned().or_else(|| self.default_value())?).ok()
        };
        (ranges(old).zip(ranges(new))).is_some_and(|(old, new)| new.adds_second_family_to(old))
    }

    /// Its value in a document.
    pub(crate) fn find<'a>(&self, document: &'a Map) -> Option<&'a Value> {
        let section = (self.sections()).try_fold(document, |map, name| map.get(name)?.as_object());
        section?.get(&self.name()).filter(|value| !value.is_null())
    }

    /// Sets or removes its value in a document. No empty section is left.
    pub(crate) fn store(&self, document: &mut Map, value: Option<Value>) {
        fn store(map: &mut Map, sections: &[&str], name: String, value: Option<Value>) {
            let Some((section, rest)) = sections.split_first() else {
                match value {
                    Some(value) => map.insert(name, value),
                    None => map.remove(&name),
                };
                return;
            };
            let inner = map.remove(section);
            let mut inner = (inner.and_then(|v| v.as_object().cloned())).unwrap_or_default();
            store(&mut inner, rest, name, value);
            if !inner.is_empty() {
                map.insert((*section).to_owned(), inner.into());
            }
        }
        let value = value.filter(|value| !value.is_null());
        store(
            document,
            &Vec::from_iter(self.sections()),
            self.name(),
            value,
        );
    }
}

/// The path, as in `api.virtualIP`.
impl fmt::Display for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.sections().try_for_each(|name| write!(f, "{name}."))?;
        f.write_str(&self.name())
    }
}

impl<T> PartialEq<Key<T>> for Setting {
    fn eq(&self, key: &Key<T>) -> bool {
        (self.section, self.field) == (key.section, key.field)
    }
}

/// A setting with its type. A section has one for each field, as in `ApiSettings::virtual_ip`.
#[derive(Debug)]
pub struct Key<T>(Setting, PhantomData<fn() -> T>);

impl<T: SettingValue> Key<T> {
    #[doc(hidden)]
    pub const fn new(setting: Setting) -> Key<T> {
        Key(setting, PhantomData)
    }

    /// The value in a document, or else the default.
    ///
    /// # Errors
    /// It is not valid, or is required.
    pub fn read(&self, document: &Map) -> Result<T, FieldErrors> {
        let value = (self.find(document).cloned()).or_else(|| self.default.map(Value::from));
        let read = match value {
            Some(value) => self.check(&value).and_then(|value| T::read(&value)),
            None => T::unset().ok_or_else(|| FieldErrors::at("", "required")),
        };
        read.map_err(|errors| errors.below(self))
    }
}

impl<T> Clone for Key<T> {
    fn clone(&self) -> Key<T> {
        *self
    }
}

impl<T> Copy for Key<T> {}

impl<T> std::ops::Deref for Key<T> {
    type Target = Setting;

    fn deref(&self) -> &Setting {
        &self.0
    }
}

impl<T> fmt::Display for Key<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// All declarations, in their order.
#[derive(Debug, Default)]
pub struct Catalogue {
    /// The path and the description of each section.
    pub sections: Vec<(&'static str, &'static str)>,
    /// The settings.
    pub settings: Vec<Setting>,
}

impl Catalogue {
    /// The names of the settings and sections in the section at this path.
    pub(crate) fn names_in(&self, section: &str) -> Vec<String> {
        let settings = self.settings.iter().filter(|s| s.section == section);
        let sections = self.sections.iter().filter_map(|(path, _)| {
            let (parent, name) = path.rsplit_once('.').unwrap_or(("", path));
            (parent == section && !name.is_empty()).then(|| name.to_owned())
        });
        settings.map(Setting::name).chain(sections).collect()
    }

    pub(crate) fn has_section(&self, path: &str) -> bool {
        self.sections.iter().any(|(known, _)| *known == path)
    }

    /// The setting at a path.
    pub fn find(&self, path: &str) -> Option<&Setting> {
        let (section, name) = path.rsplit_once('.').unwrap_or(("", path));
        let mut all = self.settings.iter();
        all.find(|setting| setting.section == section && setting.name() == name)
    }
}

/// A struct that [`settings!`](crate::settings!) has declared.
pub trait Section: Sized {
    /// Adds itself, its settings and its sections.
    fn declare(catalogue: &mut Catalogue);

    /// Reads its settings from a whole document.
    ///
    /// # Errors
    /// The first that is not valid, or is required.
    fn read(document: &Map) -> Result<Self, FieldErrors>;
}
