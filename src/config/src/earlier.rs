//! The flat names that settings have in stored data from before they had sections. Most are the
//! flags of upstream's components too, so an error for one of them names the setting.

use kontiki_json::{Map, Value};

use crate::sections::{KubeletSettings, catalogue};
use crate::setting::Setting;

/// The fields that hold flat names: in a ClusterConfig, and in a Machine.
pub(crate) const FLAT_FIELDS: [&str; 2] = ["machineDefaults", "options"];

/// Each flat name with the path of its setting.
pub(crate) fn flat_names() -> impl Iterator<Item = (&'static str, &'static str)> {
    let lines = include_str!("flat_names.txt").lines();
    lines.filter_map(|line| line.split_once(' '))
}

/// The setting with a flat name, which may also be written as a flag.
pub(crate) fn setting_of(name: &str) -> Option<&'static Setting> {
    let name = name.replace('-', "");
    let (_, path) = flat_names().find(|(flat, _)| flat.eq_ignore_ascii_case(&name))?;
    catalogue().find(path)
}

/// Moves the values with flat names to their sections, unless those have a value.
pub(crate) fn upgrade(document: &mut Map) {
    let mut flat = Map::new();
    for fields in FLAT_FIELDS.iter().filter_map(|name| document.remove(name)) {
        flat.extend(fields.as_object().cloned().unwrap_or_default());
    }
    // An assignment has a machine's own values at the top.
    document.retain(|name, value| {
        let is_flat = !value.is_object() && setting_of(name).is_some();
        flat.extend(is_flat.then(|| (name.clone(), value.clone())));
        !is_flat
    });
    for (name, mut value) in flat {
        let Some(setting) = setting_of(&name).filter(|s| s.find(document).is_none()) else {
            continue;
        };
        if *setting == KubeletSettings::reserved_memory {
            let items = value
                .as_array()
                .into_iter()
                .flatten()
                .filter_map(Value::as_str);
            value = items.map(|item| item.replace(":memory", "")).collect();
        }
        setting.store(document, Some(setting.check(&value).unwrap_or(value)));
    }
}
