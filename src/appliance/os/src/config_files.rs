//! Writes the files of the machine config to the machine's file system: the files that it lists,
//! and generated options and keys.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use kontiki_base::files;
use kontiki_machine::LaunchSpec;

/// A file could not be written.
#[derive(Debug, thiserror::Error)]
#[error("cannot write {}", path.display())]
pub struct FileError {
    /// The file.
    pub path: PathBuf,
    /// The cause.
    #[source]
    pub source: io::Error,
}

/// Clears the directory of generated files and writes all files of the config. `root` is the
/// machine's root directory.
///
/// # Errors
/// A file cannot be written, or the directory cannot be cleared.
pub fn write(launch: &LaunchSpec, root: &Path) -> Result<(), FileError> {
    let under_root = |path: &Path| root.join(path.strip_prefix("/").unwrap_or(path));
    for path in launch.dirs_to_clear.iter().map(|dir| under_root(dir)) {
        let removed = files::ignore_not_found(fs::remove_dir_all(&path));
        removed
            .and_then(|()| fs::create_dir_all(&path))
            .map_err(|source| FileError { path, source })?;
    }
    for file in &launch.files {
        let path = under_root(&file.path);
        if !(file.keep_existing && path.exists()) {
            write_atomically(&path, file.content.expose().as_bytes(), file.mode)
                .map_err(|source| FileError { path, source })?;
        }
    }
    Ok(())
}

/// Writes a file atomically, even across a power failure: a truncated file with `keep_existing`
/// would never be repaired.
fn write_atomically(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    if let Some(parent) = path.parent() {
        fs::create_dir_all(parent)?;
    }
    files::replace(path, content, mode)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    const DOCUMENT: &str = "apiVersion: kontiki.dev/v1\nkind: MachineConfig\nrole: master-worker\n\
        cluster: {init: {}}\nfiles: [{path: /run/motto, content: first, mode: '0600'}]\n";

    #[test]
    fn files_are_rewritten_and_those_of_the_previous_config_removed() {
        let dir = tempfile::tempdir().expect("a directory");
        let config = kontiki_config::machine::parse(DOCUMENT).expect("valid");
        let mut launch = LaunchSpec::of(&config);
        let old = dir.path().join("etc/kontiki/registries/old/hosts.toml");
        write_atomically(&old, b"x", 0o644).expect("written");
        let motto = dir.path().join("run/motto");
        write_atomically(&motto, b"before", 0o644).expect("written");
        // A leftover from a power failure during the first write.
        let leftover = dir.path().join("run/motto.new");
        fs::write(&leftover, "fir").expect("written");
        write(&launch, dir.path()).expect("written");
        assert!(!old.exists() && !leftover.exists());
        assert_eq!(fs::read_to_string(&motto).expect("there"), "first");
        let mode = fs::metadata(&motto).expect("there").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        for file in &mut launch.files {
            (file.keep_existing, file.content) = (true, "second".into());
        }
        write(&launch, dir.path()).expect("written");
        assert_eq!(fs::read_to_string(&motto).expect("there"), "first");
    }
}
