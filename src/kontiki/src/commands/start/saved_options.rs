//! Saves the flags of a command in the configuration file, where the service and all later
//! commands find them. The other lines of the file stay as they are.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use kontiki_machine::options::OptionHelp;

use kontiki_base::files;
use kontiki_json::Value;

use crate::config::Options;

/// Options can be tokens.
const NEW_FILE_MODE: u32 = 0o600;

/// A configuration file before and after the flags are saved.
pub(super) struct ConfigFileChange {
    path: PathBuf,
    before: Option<String>,
    after: String,
}

impl ConfigFileChange {
    /// Reads the file, and writes nothing.
    ///
    /// # Errors
    /// The file cannot be read, or its lines cannot be edited.
    pub(super) fn new(path: PathBuf, flags: &Options) -> Result<ConfigFileChange> {
        let before = files::if_exists(std::fs::read_to_string(&path))
            .with_context(|| format!("cannot read {}", path.display()))?;
        let flags = with_absolute_paths(flags, &std::env::current_dir()?)?;
        let after = with_options(before.as_deref().unwrap_or_default(), flags);
        let after =
            after.with_context(|| format!("cannot save the flags in {}", path.display()))?;
        Ok(ConfigFileChange {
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
        let written = match text {
            Some(text) => std::fs::create_dir_all(path.parent().unwrap_or(&path))
                .and_then(|()| files::replace(&path, text, mode)),
            None => files::ignore_not_found(std::fs::remove_file(&path)),
        };
        written.with_context(|| format!("cannot write {}", path.display()))
    }
}

/// The service has another working directory. An option is a path if `--help` says so.
fn with_absolute_paths(flags: &Options, working_dir: &Path) -> Result<Options> {
    let is_path = |key: &str| OptionHelp::find(key).is_some_and(|option| option.is_path);
    let mut flags = kontiki_json::to_value(flags)?;
    for (key, value) in flags.as_object_mut().into_iter().flatten() {
        // `-` is the standard output.
        if let Value::String(text) = value
            && is_path(key)
            && !text.contains("://")
            && text != "-"
        {
            *text = working_dir.join(&*text).to_string_lossy().into_owned();
        }
    }
    Ok(kontiki_json::from_value(flags)?)
}

/// Sets options in the text of a configuration file.
fn with_options(text: &str, flags: Options) -> Result<String> {
    let old = Options::parse(text)?;
    let old_values = kontiki_json::to_value(&old)?;
    let mut text = text.to_owned();
    for (key, value) in kontiki_json::to_value(&flags)?
        .as_object()
        .into_iter()
        .flatten()
    {
        if old_values.get(key) != Some(value) {
            // JSON is YAML.
            text = format!("{}{key}: {value}\n", without_key(&text, key));
        }
    }
    ensure!(
        Options::parse(&text).ok() == Some(flags.with_fallback(old)),
        "its options do not each start a line. Put the flags into the file yourself"
    );
    Ok(text)
}

/// Removes a top-level key, with the further lines of its value.
fn without_key(text: &str, key: &str) -> String {
    let mut is_in_value = false;
    let mut kept = String::new();
    for line in text.lines() {
        is_in_value = line
            .strip_prefix(key)
            .is_some_and(|rest| rest.starts_with(':'))
            || is_in_value && line.starts_with([' ', '-']);
        if !is_in_value {
            kept.extend([line, "\n"]);
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(text: &str) -> Options {
        Options::parse(text).expect("valid")
    }

    #[test]
    fn flags_replace_their_lines_and_keep_all_others() {
        let file = "# Rack 4.\ntlsSan:\n- a\n- b\nnodeName: 'one' # short\nmaxPods: 20";
        let flags = options("{tlsSan: [c], nodeName: one, logLevel: debug}");
        let saved = with_options(file, flags.clone()).expect("saved");
        assert!(saved.starts_with("# Rack 4.\nnodeName: 'one' # short\nmaxPods: 20\n"));
        assert_eq!(options(&saved), flags.clone().with_fallback(options(file)));
        assert_eq!(with_options(&saved, flags.clone()).expect("saved"), saved);
        let e = with_options("{maxPods: 20}", flags).expect_err("a flow mapping");
        assert!(e.to_string().contains("yourself"), "{e}");
    }

    #[test]
    fn relative_paths_are_resolved() {
        let resolve = |text| with_absolute_paths(&options(text), Path::new("/w")).expect("valid");
        assert_eq!(
            resolve(
                "{dataDir: d, nodeName: n, resolvConf: /r, snapshotDestination: s, containerd: c}"
            ),
            options(
                "{dataDir: /w/d, nodeName: n, resolvConf: /r, snapshotDestination: /w/s, containerd: /w/c}"
            )
        );
        let unchanged = "{snapshotDestination: 's3://b/p', auditLogPath: '-'}";
        assert_eq!(resolve(unchanged), options(unchanged));
        let dir = tempfile::tempdir().expect("a directory");
        let change = ConfigFileChange::new(dir.path().join("config.yaml"), &options("dataDir: d"));
        let data_dir = std::path::absolute("d").expect("a working directory");
        let want = format!("dataDir: {}\n", kontiki_json::json!(data_dir));
        assert_eq!(change.expect("read").after, want);
    }

    #[test]
    fn undoing_restores_the_file_or_its_absence() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("new/config.yaml");
        let change = |flags| ConfigFileChange::new(path.clone(), &options(flags)).expect("read");
        let first = change("maxPods: 1");
        first.apply().expect("written");
        let second = change("maxPods: 2");
        second.apply().expect("written");
        second.undo().expect("written");
        assert_eq!(
            std::fs::read_to_string(&path).expect("there"),
            "maxPods: 1\n"
        );
        first.undo().expect("removed");
        assert!(!path.exists());
    }
}
