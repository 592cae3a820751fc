//! Saves the flags of a command in the configuration file, where the service and all later
//! commands find them. The other lines of the file stay as they are.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use kontiki_base::files;
use kontiki_config::Settings;
use kontiki_installation::own_files::saved_flags_copy;
use kontiki_json::Value;
use kontiki_migrations::settings as migrations;

/// Settings can be tokens.
const NEW_FILE_MODE: u32 = 0o600;

/// A configuration file before and after the flags are saved.
pub(super) struct ConfigFileChange {
    path: PathBuf,
    before: Option<String>,
    after: String,
    /// Whether the administrator has written none of it, so that a reset removes it.
    is_own: bool,
}

impl ConfigFileChange {
    /// Reads the file, and writes nothing.
    ///
    /// # Errors
    /// The file cannot be read, or its lines cannot be edited.
    pub(super) fn new(path: PathBuf, flags: &Settings) -> Result<ConfigFileChange> {
        let before = files::if_exists(std::fs::read_to_string(&path))
            .with_context(|| format!("cannot read {}", path.display()))?;
        let after = with_settings(before.as_deref().unwrap_or_default(), flags);
        let after =
            after.with_context(|| format!("cannot save the flags in {}", path.display()))?;
        let copy = std::fs::read_to_string(saved_flags_copy(&path)).ok();
        Ok(ConfigFileChange {
            is_own: before.is_none() || before == copy,
            path,
            before,
            after,
        })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Whether the file has all flags already.
    pub(super) fn is_empty(&self) -> bool {
        self.before.as_deref().unwrap_or_default() == self.after
    }

    pub(super) fn apply(&self) -> Result<()> {
        self.write(Some(&self.after))
    }

    pub(super) fn undo(&self) -> Result<()> {
        self.write(self.before.as_deref())
    }

    fn write(&self, text: Option<&str>) -> Result<()> {
        if self.is_empty() {
            return Ok(());
        }
        // A link, as configuration management makes it, stays one.
        let path = self.path.canonicalize().unwrap_or(self.path.clone());
        let mode = path
            .metadata()
            .map_or(NEW_FILE_MODE, |m| m.permissions().mode());
        let copy = self.is_own.then(|| saved_flags_copy(&self.path));
        for path in std::iter::once(path).chain(copy) {
            let written = match text {
                Some(text) => std::fs::create_dir_all(path.parent().unwrap_or(&path))
                    .and_then(|()| files::replace(&path, text, mode)),
                None => files::ignore_not_found(std::fs::remove_file(&path)),
            };
            written.with_context(|| format!("cannot write {}", path.display()))?;
        }
        Ok(())
    }
}

/// Sets settings in the text of a configuration file. If that changes it, the flat names of an
/// earlier release move into their sections too.
fn with_settings(text: &str, flags: &Settings) -> Result<String> {
    let old = Settings::parse_file(text)?;
    if flags.iter().all(|(s, value)| old.value(s) == Some(value)) {
        return Ok(text.to_owned());
    }
    let new = flags.clone().or(&old);
    let flat_names = migrations::flat_names_in(&kontiki_schema::yaml::parse_1_2(text)?);
    let flat_paths = Vec::from_iter(flat_names.iter().filter_map(|n| migrations::path_of(n)));
    let mut lines = Vec::from_iter(text.lines().map(str::to_owned));
    for name in flat_names {
        let (start, _) = take_value(&mut lines, "", name);
        lines.remove(start);
    }
    let changed = new.iter().filter(|(setting, value)| {
        old.value(setting) != Some(value) || flat_paths.contains(&&*setting.to_string())
    });
    for (setting, value) in changed {
        let name = setting.name();
        let mut path: Vec<&str> = Vec::from_iter(setting.sections());
        path.push(&name);
        set(&mut lines, "", &path, value);
    }
    let text = lines.join("\n") + "\n";
    ensure!(
        Settings::parse_file(&text).ok() == Some(new),
        "its settings do not each start a line. Put the flags into the file yourself"
    );
    Ok(text)
}

/// Finds or adds the line of a key in a block mapping, and takes out the further lines of its
/// value. An empty mapping gets `default_indent`.
fn take_value(lines: &mut Vec<String>, default_indent: &str, name: &str) -> (usize, Vec<String>) {
    let has_content = |line: &String| !matches!(line.trim_start().chars().next(), None | Some('#'));
    let first = lines.iter().find(|line| has_content(line));
    let indent = first.map_or(default_indent, |line| {
        &line[..line.len() - line.trim_start().len()]
    });
    let (indent, key) = (indent.to_owned(), format!("{indent}{name}:"));
    let start = lines
        .iter()
        .position(|line| line.starts_with(&key))
        .unwrap_or_else(|| {
            lines.push(key.clone());
            lines.len() - 1
        });
    // The items of a list may have the indentation of its key.
    let is_inside = |line: &String| {
        !has_content(line)
            || line
                .strip_prefix(&indent)
                .is_some_and(|l| l.starts_with([' ', '-']))
    };
    let count = lines[start + 1..]
        .iter()
        .take_while(|line| is_inside(line))
        .count();
    let count = lines[start + 1..][..count]
        .iter()
        .rposition(has_content)
        .map_or(0, |last| last + 1);
    (start, lines.drain(start + 1..start + 1 + count).collect())
}

/// Sets the value at a path in the lines of a block mapping.
fn set(lines: &mut Vec<String>, default_indent: &str, path: &[&str], value: &Value) {
    let (start, mut inner) = take_value(lines, default_indent, path[0]);
    let line = &lines[start];
    let indent = line[..line.len() - line.trim_start().len()].to_owned();
    if let [name] = path {
        // JSON is YAML.
        lines[start] = format!("{indent}{name}: {value}");
    } else {
        set(&mut inner, &format!("{indent}  "), &path[1..], value);
        lines.splice(start + 1..start + 1, inner);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(text: &str) -> Settings {
        Settings::parse(text).expect("valid")
    }

    #[test]
    fn flags_replace_their_lines_and_keep_all_others() {
        let file = "# Rack 4.\napi:\n    names:\n    - a\n    # Next.\n    port: 1\n\nnode:\n  name: 'one' # short";
        let flags = "{api: {names: [c], dashboard: 'off'}, node: {name: one}, log: {level: debug}}";
        let saved = with_settings(file, &options(flags)).expect("saved");
        let want = "# Rack 4.\napi:\n    names: [\"c\"]\n    # Next.\n    port: 1\n    dashboard: \"off\"\n\n\
                    node:\n  name: 'one' # short\nlog:\n  level: \"debug\"\n";
        assert_eq!(saved, want);
        assert_eq!(
            with_settings(&saved, &options(flags)).expect("saved"),
            saved
        );
        let e = with_settings("api: {port: 1}", &options(flags)).expect_err("a flow mapping");
        assert!(e.to_string().contains("yourself"), "{e}");
    }

    #[test]
    fn a_file_with_flat_names_stays_until_a_flag_changes_it() {
        let file = "# Rack 4.\nmaxPods: 5\ntlsSan:\n- a\ncloud: aws\ndataDir: /d\n";
        let saved = |flags| with_settings(file, &options(flags)).expect("saved");
        assert_eq!(saved("kubelet: {maxPods: 5}"), file);
        let want = "# Rack 4.\ndataDir: /d\napi:\n  names: [\"a\"]\ncloud:\n  name: \"aws\"\n\
                    kubelet:\n  maxPods: 6\n";
        assert_eq!(saved("kubelet: {maxPods: 6}"), want);
    }

    #[test]
    fn undoing_restores_the_file_or_its_absence() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("new/config.yaml");
        let change = |flags| ConfigFileChange::new(path.clone(), &options(flags)).expect("read");
        let first = change("api: {port: 1}");
        first.apply().expect("written");
        let second = change("api: {port: 2}");
        second.apply().expect("written");
        second.undo().expect("written");
        assert_eq!(
            std::fs::read_to_string(&path).expect("there"),
            "api:\n  port: 1\n"
        );
        first.undo().expect("removed");
        assert!(!path.exists());
    }
}
