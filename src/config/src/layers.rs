//! [`Layers`]: the sources of a node's settings in their order of precedence.

use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};

use kontiki_json::Value;

use crate::defaults::{self, HostFacts};
use crate::field_error::FieldErrors;
use crate::sections::{ApiSettings, Config};
use crate::setting::{Key, Scope, Section, Setting};
use crate::settings::Settings;
use crate::value::SettingValue;

/// Where a value comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// Its declaration.
    Default,
    /// The host, or other settings.
    Computed,
    /// What the machine has recorded at its first start.
    Joined,
    /// The ClusterConfig.
    Cluster,
    /// A configuration file.
    File(PathBuf),
    /// The command line.
    Flag,
    /// The machine's Machine.
    Machine,
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Origin::Default => "default",
            Origin::Computed => "computed",
            Origin::Joined => "recorded",
            Origin::Cluster => "ClusterConfig",
            Origin::File(path) => return path.display().fmt(f),
            Origin::Flag => "flag",
            Origin::Machine => "Machine",
        })
    }
}

/// Sources of settings. A later one overrides those before it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Layers(Vec<(Origin, Settings)>);

impl Layers {
    /// One source.
    pub fn of(origin: Origin, settings: Settings) -> Layers {
        Layers(vec![(origin, settings)])
    }

    /// Adds a source that overrides all others.
    #[must_use]
    pub fn overridden_by(mut self, origin: Origin, settings: Settings) -> Layers {
        self.0.push((origin, settings));
        self
    }

    /// Adds a source that all others override.
    #[must_use]
    pub fn with_defaults(mut self, origin: Origin, settings: Settings) -> Layers {
        self.0.insert(0, (origin, settings));
        self
    }

    /// Removes a setting from all sources.
    #[must_use]
    pub fn without(mut self, setting: &Setting) -> Layers {
        self.0
            .iter_mut()
            .for_each(|(_, layer)| layer.remove(setting));
        self
    }

    /// These local sources in a cluster, with the specs of its ClusterConfig and of the machine's
    /// Machine. Each source only keeps the settings that their [`Scope`] allows it.
    #[must_use]
    pub fn in_cluster(&self, cluster: &Settings, machine: &Settings) -> Layers {
        let cluster = cluster.filter(|s| matches!(s.scope, Scope::Cluster | Scope::Machine));
        // A master may have further names of its own, such as a public address.
        let (own_names, mut both) = (self.get(ApiSettings::names), Settings::default());
        if !own_names.is_empty() {
            let mut names = BTreeSet::from_iter(own_names);
            names.extend(cluster.get_or_default(ApiSettings::names));
            both.set(ApiSettings::names, &Vec::from_iter(names));
        }
        let local = self.0.iter().map(|(origin, settings)| {
            (
                origin.clone(),
                settings.filter(|s| s.scope != Scope::Cluster),
            )
        });
        let machine = machine.filter(|s| matches!(s.scope, Scope::Machine | Scope::OneMachine));
        Layers(local.collect())
            .with_defaults(Origin::Cluster, cluster)
            .overridden_by(Origin::Computed, both)
            .overridden_by(Origin::Machine, machine)
    }

    /// The values of all sources but the file, and the path of that.
    pub fn flags_and_file(&self) -> (Settings, Option<&Path>) {
        let (mut flags, mut file) = (Settings::default(), None);
        for (origin, layer) in self.0.iter().rev() {
            match origin {
                Origin::File(path) => file = Some(path.as_path()),
                _ => flags = flags.or(layer),
            }
        }
        (flags, file)
    }

    /// The values that count, without defaults.
    pub fn merged(&self) -> Settings {
        let layers = self.0.iter().rev();
        layers.fold(Settings::default(), |all, (_, layer)| all.or(layer))
    }

    fn source_of(&self, setting: &Setting) -> Option<&(Origin, Settings)> {
        (self.0.iter()).rfind(|(_, layer)| layer.value(setting).is_some())
    }

    /// The value of one setting, which is known without the host.
    ///
    /// # Panics
    /// As [`Settings::get_or_default`].
    pub fn get<T: SettingValue>(&self, key: Key<T>) -> T {
        let source = self.source_of(&key).map(|(_, layer)| layer.clone());
        source.unwrap_or_default().get_or_default(key)
    }

    /// Checks the values, and adds the defaults.
    ///
    /// # Errors
    /// All values that are not valid, or else all that do not fit together.
    pub fn resolve(&self, host: &HostFacts) -> Result<Resolved, FieldErrors> {
        let (mut given, mut errors) = (Settings::default(), FieldErrors::default());
        for (setting, value) in self.merged().iter() {
            let value = errors.collect(setting.check(value).map_err(|e| e.below(setting)));
            given.set_value(setting, value);
        }
        let mut values = errors.or(given.clone())?;
        defaults::compute(&mut values, host)?;
        let config = Config::read(values.document())?;
        crate::check::check(&config, &given)?;
        Ok(Resolved {
            config,
            values,
            layers: self.clone(),
        })
    }
}

/// The settings of a node, and where each comes from.
#[derive(Clone, Debug)]
pub struct Resolved {
    /// The typed values.
    pub config: Config,
    /// The given and the computed values.
    pub values: Settings,
    layers: Layers,
}

impl Resolved {
    /// The value in effect, if there is one, and its origin.
    pub fn value_of(&self, setting: &Setting) -> (Option<Value>, Origin) {
        let value = self.values.value(setting).cloned();
        let origin = match self.layers.source_of(setting) {
            Some((origin, _)) => origin.clone(),
            None if value.is_some() && setting.has_computed_default() => Origin::Computed,
            None => Origin::Default,
        };
        (value.or_else(|| setting.default_value()), origin)
    }
}
