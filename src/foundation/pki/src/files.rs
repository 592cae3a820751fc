//! Reads and atomically writes key and certificate files. Keys are readable only by their owner.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use kontiki_base::files;

use crate::Error;

/// Reads a text file; `None` if it does not exist.
///
/// # Errors
/// The file exists but cannot be read.
pub fn read(path: &Path) -> Result<Option<String>, Error> {
    files::if_exists(std::fs::read_to_string(path)).map_err(|source| Error::Read {
        path: path.display().to_string(),
        source,
    })
}

/// As [`read`], with `None` for a file that is no text.
pub(crate) fn read_unless_damaged(path: &Path) -> Result<Option<String>, Error> {
    match read(path) {
        Err(e) if e.is_damage() => Ok(None),
        other => other,
    }
}

/// Renames a file to `NAME.damaged`, if it exists.
///
/// # Errors
/// The file cannot be renamed.
pub fn set_aside(path: &Path) -> Result<(), Error> {
    let mut new = path.as_os_str().to_owned();
    new.push(".damaged");
    let renamed = files::if_exists(std::fs::rename(path, new));
    renamed.map(drop).map_err(|source| Error::Write {
        path: path.display().to_string(),
        source,
    })
}

/// Who can read a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadableBy {
    /// Only its owner (mode 0600): for keys and other secrets.
    Owner,
    /// All users (mode 0644).
    Everyone,
}

/// Writes a file atomically. A file with this content and mode is left as it is, so that a start
/// needs no room on the disk.
///
/// # Errors
/// The file cannot be written.
pub fn write(path: &Path, content: &str, readable_by: ReadableBy) -> Result<(), Error> {
    let mode = match readable_by {
        ReadableBy::Owner => 0o600,
        ReadableBy::Everyone => 0o644,
    };
    let has_mode = std::fs::metadata(path).is_ok_and(|m| m.mode() & 0o777 == mode);
    if has_mode && std::fs::read(path).is_ok_and(|old| old == content.as_bytes()) {
        return Ok(());
    }
    let created = path.parent().map_or(Ok(()), std::fs::create_dir_all);
    let result = created.and_then(|()| files::replace(path, content, mode));
    result.map_err(|source| Error::Write {
        path: path.display().to_string(),
        source,
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn keys_are_secret_even_after_a_crash() {
        let dir = tempfile::tempdir().expect("a directory");
        let (leftover, key) = (dir.path().join("ca.key.new"), dir.path().join("ca.key"));
        std::fs::write(&leftover, "half a key").expect("written");
        std::fs::set_permissions(&leftover, PermissionsExt::from_mode(0o644)).expect("set");
        write(&key, "secret", ReadableBy::Owner).expect("written");
        let mode = std::fs::metadata(&key).expect("there").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        assert_eq!(read(&key).expect("read").as_deref(), Some("secret"));
    }
}
