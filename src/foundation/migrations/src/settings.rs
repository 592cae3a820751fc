//! Up to 0.1, settings had flat names: `maxPods` for `kubelet.maxPods`. Most are the flags of
//! upstream's components too.

use kontiki_json::{Map, Value};

use crate::{FieldError, Problem, UnreadableDocument};

/// The fields that hold flat names: in a ClusterConfig, and in a Machine.
pub const FLAT_FIELDS: [&str; 2] = ["machineDefaults", "options"];

/// These named a file. Their settings have its content.
const DOCUMENT_FILES: [&str; 4] = [
    "admissionControlConfigFile",
    "auditPolicyFile",
    "authenticationConfig",
    "schedulerConfig",
];

/// Returns the document in a file, or why there is none.
pub type ReadDocument<'a> = &'a dyn Fn(&str) -> Result<Value, UnreadableDocument>;

/// Each flat name with the path of its setting.
pub fn flat_names() -> impl Iterator<Item = (&'static str, &'static str)> {
    let lines = include_str!("flat_names.txt").lines();
    lines.filter_map(|line| line.split_once(' '))
}

/// The path of the setting with a flat name, which may also be written as a flag.
pub fn path_of(name: &str) -> Option<&'static str> {
    let name = name.replace('-', "");
    let found = flat_names().find(|(flat, _)| flat.eq_ignore_ascii_case(&name));
    found.map(|(_, path)| path)
}

/// A setting under its flat name.
pub(crate) struct FlatSetting {
    pub(crate) name: &'static str,
    path: &'static str,
    value: Value,
}

/// Removes the settings with flat names. `cloud` is also the name of a section.
pub(crate) fn take(fields: &mut Map) -> Vec<FlatSetting> {
    let taken = flat_names().filter_map(|(name, path)| {
        fields.get(name).filter(|value| !value.is_object())?;
        let value = fields.remove(name).filter(|value| !value.is_null())?;
        Some(FlatSetting { name, path, value })
    });
    taken.collect()
}

impl FlatSetting {
    /// Gives a document the setting in its present form.
    pub(crate) fn add_to(self, document: &mut Map, read: ReadDocument<'_>) -> Result<(), Problem> {
        let setting = self.path;
        let value = match self.value.as_str() {
            Some(file) if DOCUMENT_FILES.contains(&self.name) => {
                read(file).map_err(|why| Problem::Document { setting, why })?
            }
            _ if self.name == "reservedMemory" => without_resource_names(self.value),
            _ => self.value,
        };
        insert(document, setting, value)
    }
}

/// Turns `0:memory=1Gi;1:memory=2Gi`, or a list of its parts, into `0=1Gi,1=2Gi`.
fn without_resource_names(value: Value) -> Value {
    match value {
        Value::String(text) => text.replace(":memory", "").replace(';', ",").into(),
        Value::Array(items) => items.into_iter().map(without_resource_names).collect(),
        other => other,
    }
}

/// Sets the field at a path with dots, unless it has another value.
pub(crate) fn insert(document: &mut Map, path: &str, value: Value) -> Result<(), Problem> {
    let conflict = || Problem::Conflict(path.to_owned());
    let mut names = path.split('.').peekable();
    let mut section = document;
    while let Some(name) = names.next() {
        let field = section.entry(name).or_insert(Value::Null);
        if names.peek().is_none() {
            if !field.is_null() && *field != value {
                return Err(conflict());
            }
            *field = value;
            break;
        }
        if field.is_null() {
            *field = Map::new().into();
        }
        section = field.as_object_mut().ok_or_else(conflict)?;
    }
    Ok(())
}

/// The flat names in a `config.yaml`.
pub fn flat_names_in(document: &Value) -> Vec<&'static str> {
    let mut fields = document.as_object().cloned().unwrap_or_default();
    take(&mut fields).iter().map(|flat| flat.name).collect()
}

/// Migrates a `config.yaml`. Returns the fields that have no place in it.
#[must_use]
pub fn migrate_file(document: &mut Value, read: ReadDocument<'_>) -> Vec<FieldError> {
    let Some(fields) = document.as_object_mut() else {
        return Vec::new();
    };
    let errors = take(fields).into_iter().filter_map(|flat| {
        let field = flat.name.to_owned();
        let problem = flat.add_to(fields, read).err()?;
        Some(FieldError { field, problem })
    });
    errors.collect()
}

/// Migrates the settings of a ClusterConfig, a Machine or an assignment, where a value in a section
/// has precedence. Returns the paths of the settings that it has added.
pub fn migrate_object(spec: &mut Map) -> Vec<&'static str> {
    // An assignment has a machine's own values at the top.
    let mut all = take(spec);
    for field in FLAT_FIELDS.iter().rev() {
        if let Some(Value::Object(mut fields)) = spec.remove(field) {
            all.extend(take(&mut fields));
        }
    }
    // Objects have never named files.
    let read = |file: &str| Err(UnreadableDocument(format!("{file} is not read")));
    let added = all.into_iter().filter_map(|flat| {
        let path = flat.path;
        flat.add_to(spec, &read).ok().map(|()| path)
    });
    added.collect()
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    fn migrated(mut document: Value) -> (Value, Vec<String>) {
        let read = |file: &str| match file {
            "/policy" => Ok(json!({"rules": []})),
            _ => Err(UnreadableDocument(format!("cannot read {file}"))),
        };
        let errors = migrate_file(&mut document, &read);
        let errors = errors.iter().map(|e| format!("{}: {e}", e.field));
        (document, errors.collect())
    }

    #[test]
    fn flat_names_move_into_their_sections() {
        let file = json!({
            "cloud": "aws", "providerId": "i", "maxPods": 5, "kubelet": {"port": 1}, "tlsSan": null,
            "reservedMemory": "0:memory=1Gi;1:memory=2Gi", "auditPolicyFile": "/policy",
            "dataDir": "/d", "maxpods": 6,
        });
        let want = json!({
            "cloud": {"name": "aws", "providerID": "i"}, "audit": {"policy": {"rules": []}},
            "kubelet": {"port": 1, "maxPods": 5, "reservedMemory": "0=1Gi,1=2Gi"},
            "dataDir": "/d", "maxpods": 6,
        });
        assert_eq!(migrated(file), (want.clone(), Vec::new()));
        assert_eq!(migrated(want.clone()), (want, Vec::new()));
    }

    #[test]
    fn no_value_of_a_file_is_dropped_in_silence() {
        let file = json!({"maxPods": 5, "kubelet": {"maxPods": 6}, "schedulerConfig": "/gone"});
        assert_eq!(
            migrated(file).1,
            [
                "schedulerConfig: cannot read /gone; or put the document itself into `scheduler.configuration`",
                "maxPods: is the earlier name of `kubelet.maxPods`, which has another value; remove one of them",
            ]
        );
    }

    #[test]
    fn the_sections_of_an_object_have_precedence() {
        let mut spec = json!({
            "kubelet": {"maxPods": 6}, "machineDefaults": {"maxPods": 5, "logLevel": "warn"},
        });
        let added = migrate_object(spec.as_object_mut().expect("an object"));
        assert_eq!(added, ["log.level"]);
        let want = json!({"kubelet": {"maxPods": 6}, "log": {"level": "warn"}});
        assert_eq!(spec, want);
    }
}
