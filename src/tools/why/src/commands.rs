//! The command lines that name the object of a change.

use jiff::{SignedDuration, Timestamp};
use kontiki_api::catalogue;
use kontiki_reconcile::history::Change;

/// The object of a change as kubectl names it, with its namespace, and quoted for a shell if need
/// be.
pub fn object_arguments(change: &Change) -> String {
    let is_built_in = catalogue::by_api_version(&change.api_version, &change.kind).is_some();
    let group = change.api_version.rsplit_once('/').filter(|_| !is_built_in);
    let group = group.map_or_default(|(group, _)| format!(".{group}"));
    let mut word = format!("{}{group}/{}", change.kind.to_lowercase(), change.name);
    if !(word.chars()).all(|c| c.is_ascii_alphanumeric() || "./:-_".contains(c)) {
        word = format!("'{}'", word.replace('\'', r"'\''"));
    }
    match &*change.namespace {
        "" => word,
        namespace => format!("{word} -n {namespace}"),
    }
}

/// The value of `--to` that undoes a change, and no earlier one.
pub fn time_before(change: &Change) -> Timestamp {
    change.time - SignedDuration::from_micros(1)
}

/// `kontiki undo` for the result of [`object_arguments`], with `--to` if there is a time.
pub fn undo_command(arguments: &str, to: Option<Timestamp>) -> String {
    let to = to.map_or_default(|time| format!(" --to {time}"));
    format!("kontiki undo {arguments}{to}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn custom_kinds_have_their_group_and_odd_names_are_quoted() {
        for (api_version, kind, name, want) in [
            ("apps/v1", "Deployment", "web", "deployment/web"),
            ("example.com/v1", "Service", "a", "service.example.com/a"),
            ("v1", "ConfigMap", "a'; b", r"'configmap/a'\''; b'"),
        ] {
            let change = Change {
                api_version: api_version.into(),
                kind: kind.into(),
                name: name.into(),
                namespace: "shop".into(),
                ..Change::default()
            };
            let command = undo_command(&object_arguments(&change), None);
            assert_eq!(command, format!("kontiki undo {want} -n shop"));
        }
    }
}
