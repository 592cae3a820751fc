//! Reads the host's files of which pods get parts, such as `resolv.conf` and `/etc/hosts`.

use std::path::Path;

/// The text of a file, whose comments can have any encoding; empty if it cannot be read.
pub(crate) fn read(path: impl AsRef<Path>) -> String {
    String::from_utf8_lossy_owned(std::fs::read(path).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_comment_in_another_encoding_hides_no_line() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("resolv.conf");
        assert_eq!(read(&path), "");
        std::fs::write(&path, b"# Z\xfcrich\nsearch a.test\n").expect("written");
        assert_eq!(read(&path).lines().last(), Some("search a.test"));
    }
}
