//! [`FileTree`]: an in-memory file tree of an image. It can copy files from the host, and be
//! written to a directory or a tar archive.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Component, Path, PathBuf};

use anyhow::{Context, Result, bail};

/// An entry of a tree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FileEntry {
    /// A directory with mode 0755.
    Directory,
    /// A file.
    File {
        /// The permission bits, as in `0o644`. The owner is always root.
        permissions: u32,
        /// The contents.
        contents: Vec<u8>,
    },
    /// A symbolic link with its target.
    Link(PathBuf),
}

/// Entries by absolute path, sorted. Parent directories always exist.
#[derive(Clone, Debug, Default)]
pub struct FileTree(BTreeMap<PathBuf, FileEntry>);

impl FileTree {
    /// Inserts or replaces an entry, and adds missing parent directories.
    pub fn insert(&mut self, at: impl Into<PathBuf>, entry: FileEntry) {
        let at = at.into();
        debug_assert!(at.is_absolute(), "{} is not absolute", at.display());
        for parent in at.ancestors().skip(1).filter(|d| *d != Path::new("/")) {
            self.0.entry(parent.into()).or_insert(FileEntry::Directory);
        }
        self.0.insert(at, entry);
    }

    /// Adds a file with these contents.
    pub fn add_file(
        &mut self,
        at: impl Into<PathBuf>,
        contents: impl Into<Vec<u8>>,
        permissions: u32,
    ) {
        let contents = contents.into();
        self.insert(
            at,
            FileEntry::File {
                permissions,
                contents,
            },
        );
    }

    /// Removes a file or a link.
    pub fn remove(&mut self, at: &Path) -> Option<FileEntry> {
        self.0.remove(at)
    }

    /// Adds a symbolic link.
    pub fn add_symlink(&mut self, at: impl Into<PathBuf>, target: impl Into<PathBuf>) {
        self.insert(at, FileEntry::Link(target.into()));
    }

    /// Adds a copy of a file of the host, following links.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn copy_host_file(&mut self, from: &Path, at: &Path) -> Result<()> {
        let unreadable = || format!("cannot read {}", from.display());
        let contents = fs::read(from).with_context(unreadable)?;
        let permissions = fs::metadata(from).with_context(unreadable)?.permissions();
        self.add_file(at, contents, permissions.mode() & 0o777);
        Ok(())
    }

    /// Adds a copy of a file of the host, or of a directory with its contents.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn copy_host_tree(&mut self, from: &Path, at: &Path) -> Result<()> {
        if !from.is_dir() {
            return self.copy_host_file(from, at);
        }
        let entries =
            fs::read_dir(from).with_context(|| format!("cannot read {}", from.display()))?;
        for entry in entries {
            let entry = entry?;
            self.copy_host_tree(&entry.path(), &at.join(entry.file_name()))?;
        }
        Ok(())
    }

    /// Moves the contents of a directory to the root of another tree.
    pub fn move_subtree_to(&mut self, directory: &Path, to: &mut FileTree) {
        let subtree = self.0.extract_if(.., |p, _| p.starts_with(directory));
        for (path, entry) in subtree {
            if let Ok(rest) = path.strip_prefix(directory)
                && rest != Path::new("")
            {
                to.insert(Path::new("/").join(rest), entry);
            }
        }
    }

    /// The entry at a path.
    pub fn get(&self, at: &Path) -> Option<&FileEntry> {
        self.0.get(at)
    }

    /// All paths with their entries, sorted.
    pub fn entries(&self) -> impl Iterator<Item = (&Path, &FileEntry)> {
        self.0.iter().map(|(path, entry)| (path.as_path(), entry))
    }

    /// The contents of the file at a path, following links.
    ///
    /// # Errors
    /// The file does not exist.
    pub fn contents(&self, at: &Path) -> Result<&[u8]> {
        /// The longest chain of links that is followed.
        const LINKS_MAX: usize = 8;
        let mut path = at.to_owned();
        for _ in 0..LINKS_MAX {
            match self.get(&path) {
                Some(FileEntry::File { contents, .. }) => return Ok(contents),
                Some(FileEntry::Link(target)) => path = resolve_link(&path, target),
                Some(FileEntry::Directory) | None => break,
            }
        }
        bail!("there is no file {}", at.display())
    }

    /// Writes all entries below a directory of the host.
    ///
    /// # Errors
    /// An entry cannot be written.
    pub fn write_to_dir(&self, directory: &Path) -> io::Result<()> {
        for (path, entry) in self.entries() {
            let to = directory.join(path.strip_prefix("/").unwrap_or(path));
            match entry {
                FileEntry::Directory => {
                    fs::create_dir_all(&to)?;
                    fs::set_permissions(to, fs::Permissions::from_mode(0o755))?;
                }
                FileEntry::File {
                    permissions,
                    contents,
                } => {
                    fs::write(&to, contents)?;
                    fs::set_permissions(to, fs::Permissions::from_mode(*permissions))?;
                }
                FileEntry::Link(target) => std::os::unix::fs::symlink(target, to)?,
            }
        }
        Ok(())
    }

    /// Writes all entries as a tar archive. Equal trees give equal bytes.
    ///
    /// # Errors
    /// The archive cannot be written.
    pub fn write_tar(&self, out: impl Write) -> io::Result<()> {
        let mut archive = tar::Builder::new(out);
        for (path, entry) in self.entries() {
            let name = path.strip_prefix("/").unwrap_or(path);
            let mut header = tar::Header::new_gnu();
            header.set_mtime(0);
            header.set_uid(0);
            header.set_gid(0);
            match entry {
                FileEntry::Directory => {
                    header.set_entry_type(tar::EntryType::Directory);
                    header.set_mode(0o755);
                    header.set_size(0);
                    archive.append_data(&mut header, name, io::empty())?;
                }
                FileEntry::File {
                    permissions,
                    contents,
                } => {
                    header.set_mode(*permissions);
                    header.set_size(contents.len() as u64);
                    archive.append_data(&mut header, name, &**contents)?;
                }
                FileEntry::Link(target) => {
                    header.set_entry_type(tar::EntryType::Symlink);
                    header.set_mode(0o777);
                    header.set_size(0);
                    archive.append_link(&mut header, name, target)?;
                }
            }
        }
        archive.into_inner()?.flush()
    }
}

/// Resolves the target of a link at `path` to an absolute path without `..`.
pub fn resolve_link(path: &Path, target: &Path) -> PathBuf {
    let mut to = path.parent().unwrap_or(path).to_owned();
    for part in target.components() {
        match part {
            Component::RootDir => to = "/".into(),
            Component::ParentDir => {
                to.pop();
            }
            Component::Normal(name) => to.push(name),
            Component::CurDir | Component::Prefix(_) => {}
        }
    }
    to
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_are_followed_within_the_tree() {
        let mut tree = FileTree::default();
        tree.add_file("/usr/lib/a.so.1.2", "x", 0o644);
        tree.add_symlink("/usr/lib/a.so.1", "a.so.1.2");
        tree.add_symlink("/lib/a.so", "../usr/lib/a.so.1");
        tree.add_symlink("/loop", "loop");
        let read = |at: &str| tree.contents(Path::new(at)).map(<[u8]>::to_vec);
        assert_eq!(read("/lib/a.so").expect("there"), b"x");
        assert!(read("/loop").is_err());
        assert!(read("/usr").is_err());
        assert_eq!(tree.get(Path::new("/usr/lib")), Some(&FileEntry::Directory));
    }

    #[test]
    fn archives_do_not_depend_on_the_insertion_order() {
        let archive = |files: &[&str]| {
            let mut tree = FileTree::default();
            for file in files {
                tree.add_file(*file, *file, 0o600);
            }
            let mut out = Vec::new();
            tree.write_tar(&mut out).expect("written");
            out
        };
        assert_eq!(archive(&["/a/b", "/c"]), archive(&["/c", "/a/b"]));
        assert_ne!(archive(&["/a/b"]), archive(&["/a/c"]));
    }
}
