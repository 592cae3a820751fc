//! Replaces all files of a volume atomically: readers see the old set or the new one, never a
//! mixture.
//!
//! The layout is that of upstream's `AtomicWriter`, which programs rely on: files are links into
//! `..data`, itself a link to a directory with a timestamp in its name. An update writes a new
//! directory and replaces that one link.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown, symlink};
use std::path::{Component, Path, PathBuf};

use super::{VolumeError, file_error};

/// A file of a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumeFile {
    /// The file's content.
    pub content: Vec<u8>,
    /// The file's mode, to which read access for the pod's group is added.
    pub mode: u32,
    /// The file's owner, if it is not the kubelet's user.
    pub user: Option<u32>,
}

impl VolumeFile {
    /// A file owned by the kubelet's user.
    pub fn new(content: Vec<u8>, mode: u32) -> VolumeFile {
        VolumeFile {
            content,
            mode,
            user: None,
        }
    }
}

/// The files of a volume, by their paths in it.
pub type VolumeFiles = BTreeMap<String, VolumeFile>;

const DATA_LINK: &str = "..data";
const NEW_DATA_LINK: &str = "..data_tmp";
/// The permissions of the pod's group on files and directories. Files created in the directories
/// inherit the group.
const GROUP_FILE_MODE: u32 = 0o440;
const GROUP_DIR_MODE: u32 = 0o2550;

/// Whether a path stays in the volume and does not collide with the names of this layout.
pub fn is_safe(path: &str) -> bool {
    let p = Path::new(path);
    !path.is_empty()
        && !path.starts_with("..")
        && p.components().all(|c| matches!(c, Component::Normal(_)))
}

/// Removes the components `.` and repeated slashes, which the API allows in the paths of files.
fn clean(path: &str) -> String {
    let components = Path::new(path).components();
    let cleaned: PathBuf = components.filter(|c| *c != Component::CurDir).collect();
    cleaned.to_string_lossy().into_owned()
}

/// Replaces the contents of `dir` by these files, which the group can read. Owners and modes are
/// set before the files become visible.
///
/// `mount_points` are the relative paths at which containers mount other volumes. The runtime
/// cannot create them in a read-only volume, and their removal would unmount these volumes.
///
/// # Errors
/// A path is not safe, or a file cannot be written.
pub fn write(
    dir: &Path,
    files: &VolumeFiles,
    group: Option<u32>,
    mount_points: &[String],
) -> Result<(), VolumeError> {
    let cleaned = files.iter().map(|(path, file)| (clean(path), file.clone()));
    let is_clean = files.keys().all(|path| *path == clean(path));
    let files = if is_clean { files } else { &cleaned.collect() };
    if let Some(bad) = files.keys().find(|p| !is_safe(p)) {
        return Err(VolumeError::Invalid(format!(
            "the path {bad:?} escapes the volume"
        )));
    }
    fs::create_dir_all(dir).map_err(file_error("create", dir))?;
    let data = dir.join(DATA_LINK);
    let current = fs::read_link(&data).unwrap_or_default();
    // Interrupted updates leave files behind, which would accumulate.
    retain(dir, |name| {
        !name.starts_with("..") || name == DATA_LINK || Path::new(name) == current
    })?;
    let names: BTreeSet<&str> = files.keys().filter_map(|p| p.split('/').next()).collect();
    if !is_current(&data, files, group) {
        let now = jiff::Timestamp::now();
        let time = now.strftime("%Y_%m_%d_%H_%M_%S");
        let next = format!("..{time}.{}", now.subsec_nanosecond());
        write_files(&dir.join(&next), files, group)?;
        let link = dir.join(NEW_DATA_LINK);
        symlink(&next, &link).map_err(file_error("link", &link))?;
        fs::rename(&link, &data).map_err(file_error("move into place", &link))?;
    }
    let mut mounted = BTreeSet::new();
    for path in mount_points.iter().filter(|path| is_safe(path)) {
        let name = path.split('/').next().unwrap_or_default();
        // A file or directory of the volume serves as the mount point, unless it is the later one.
        let entry = dir.join(name);
        if !entry.is_symlink() && (entry.is_dir() || !names.contains(name)) {
            let path = dir.join(path);
            fs::create_dir_all(&path).map_err(file_error("create", &path))?;
            mounted.insert(name);
        }
    }
    // The first component of each path is a link into `..data`.
    for name in names.difference(&mounted) {
        let link = dir.join(name);
        if !link.is_symlink() {
            // A sub-path for a key that was missing has left a directory.
            if link.is_dir() {
                fs::remove_dir_all(&link).map_err(file_error("remove", &link))?;
            }
            symlink(Path::new(DATA_LINK).join(name), &link).map_err(file_error("link", &link))?;
        }
    }
    let current = fs::read_link(&data).map_err(file_error("read", &data))?;
    retain(dir, |name| {
        name == DATA_LINK
            || Path::new(name) == current
            || names.contains(name)
            || mounted.contains(name)
    })
}

/// Writes the files to a new directory.
fn write_files(dir: &Path, files: &VolumeFiles, group: Option<u32>) -> Result<(), VolumeError> {
    let parents = files.keys().flat_map(|p| Path::new(p).ancestors().skip(1));
    // Sorted, so parents come before their children.
    let dirs: BTreeSet<PathBuf> = parents
        .chain([Path::new("")])
        .map(|p| dir.join(p))
        .collect();
    for d in &dirs {
        fs::create_dir(d).map_err(file_error("create", d))?;
        set_owner(d, None, group, 0o755 | group.map_or(0, |_| GROUP_DIR_MODE))?;
    }
    for (path, file) in files {
        let file_path = dir.join(path);
        fs::write(&file_path, &file.content).map_err(file_error("write", &file_path))?;
        set_owner(&file_path, file.user, group, mode(file, group))?;
    }
    Ok(())
}

fn mode(file: &VolumeFile, group: Option<u32>) -> u32 {
    file.mode | group.map_or(0, |_| GROUP_FILE_MODE)
}

fn set_owner(
    path: &Path,
    user: Option<u32>,
    group: Option<u32>,
    mode: u32,
) -> Result<(), VolumeError> {
    lchown(path, user, group).map_err(file_error("change the owner of", path))?;
    fs::set_permissions(path, fs::Permissions::from_mode(mode))
        .map_err(file_error("change the mode of", path))
}

/// Removes the entries of a directory for which `is_kept` returns false.
fn retain(dir: &Path, is_kept: impl Fn(&str) -> bool) -> Result<(), VolumeError> {
    let entries = fs::read_dir(dir).map_err(file_error("read", dir))?;
    for e in entries.flatten() {
        if is_kept(&e.file_name().to_string_lossy()) {
            continue;
        }
        let path = e.path();
        let removed = if e.file_type().is_ok_and(|t| t.is_dir()) {
            fs::remove_dir_all(&path)
        } else {
            fs::remove_file(&path)
        };
        removed.map_err(file_error("remove", &path))?;
    }
    Ok(())
}

/// Whether a directory has exactly these files.
fn is_current(dir: &Path, files: &VolumeFiles, group: Option<u32>) -> bool {
    let is_same = |(path, file): (&String, &VolumeFile)| {
        let file_path = dir.join(path);
        fs::metadata(&file_path).is_ok_and(|m| {
            m.permissions().mode() & 0o7777 == mode(file, group)
                && file.user.is_none_or(|u| m.uid() == u)
                && group.is_none_or(|g| m.gid() == g)
        }) && fs::read(&file_path).is_ok_and(|c| c == file.content)
    };
    dir.is_dir() && files.iter().all(is_same) && count_files(dir) == files.len()
}

fn count_files(dir: &Path) -> usize {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries
        .map(|e| {
            if e.file_type().is_ok_and(|t| t.is_dir()) {
                count_files(&e.path())
            } else {
                1
            }
        })
        .sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(entries: &[(&str, &str)]) -> VolumeFiles {
        let file = |c: &str| VolumeFile::new(c.as_bytes().to_vec(), 0o600);
        entries
            .iter()
            .map(|(p, c)| ((*p).to_owned(), file(c)))
            .collect()
    }

    #[test]
    fn an_update_replaces_all_files_by_one_link() {
        let dir = tempfile::tempdir().expect("a directory");
        let root = dir.path();
        let data = || fs::read_link(root.join(DATA_LINK)).expect("a link");
        write(root, &files(&[("a", "1"), ("sub/b", "2")]), None, &[]).expect("written");
        let before = data();
        write(root, &files(&[("a", "1"), ("sub/b", "2")]), None, &[]).expect("same");
        assert_eq!(before, data(), "nothing changed");
        write(root, &files(&[("a", "9")]), None, &[]).expect("written");
        assert_eq!(fs::read_to_string(root.join("a")).expect("there"), "9");
        assert!(!root.join("sub").exists() && !root.join(before).exists());
        let names = fs::read_dir(root).expect("readable").count();
        assert_eq!(names, 3, "the link, its directory, one name");
        write(root, &VolumeFiles::new(), None, &[]).expect("emptied");
        assert!(root.join(DATA_LINK).exists());
    }

    #[test]
    fn files_of_an_interrupted_update_are_removed() {
        let dir = tempfile::tempdir().expect("a directory");
        let root = dir.path();
        write(root, &files(&[("a", "1")]), None, &[]).expect("written");
        fs::create_dir(root.join("..2026_01_01_00_00_00.1")).expect("made");
        symlink("..2026_01_01_00_00_00.1", root.join(NEW_DATA_LINK)).expect("linked");
        write(root, &files(&[("a", "2")]), None, &[]).expect("written");
        assert_eq!(fs::read_to_string(root.join("a")).expect("there"), "2");
        assert_eq!(fs::read_dir(root).expect("readable").count(), 3);
    }

    #[test]
    fn the_group_can_read_all_files() {
        let dir = tempfile::tempdir().expect("a directory");
        let root = dir.path();
        let mode = |p: &str| fs::metadata(root.join(p)).expect("there").mode() & 0o7777;
        // The test's own group, so that no privileges are needed.
        let group = fs::metadata(root).expect("there").gid();
        write(root, &files(&[("sub/a", "1")]), None, &[]).expect("written");
        assert_eq!(mode("sub/a"), 0o600);
        write(root, &files(&[("sub/a", "1")]), Some(group), &[]).expect("written");
        assert_eq!((mode("sub/a"), mode("sub")), (0o640, 0o2755));
    }

    #[test]
    fn paths_outside_of_the_volume_are_rejected() {
        let dir = tempfile::tempdir().expect("a directory");
        for bad in ["../x", "/x", "a/../../x", "..data", "./..data", ".", ""] {
            let result = write(dir.path(), &files(&[(bad, "")]), None, &[]);
            assert!(result.is_err(), "{bad:?}");
        }
    }

    #[test]
    fn paths_are_cleaned() {
        let dir = tempfile::tempdir().expect("a directory");
        write(
            dir.path(),
            &files(&[("./a", "1"), ("b//c/", "2")]),
            None,
            &[],
        )
        .expect("written");
        let read = |path: &str| fs::read_to_string(dir.path().join(path)).expect("there");
        assert_eq!(["a", "b/c"].map(read), ["1", "2"]);
    }

    #[test]
    fn mount_points_are_created_and_outlast_updates() {
        let dir = tempfile::tempdir().expect("a directory");
        let volume = dir.path().join("volume");
        let mount_points = ["a", "b", "c/d", "../outside"].map(str::to_owned);
        for keys in [&["a"][..], &["a", "b"], &["a"]] {
            let file = |key: &&str| ((*key).to_owned(), VolumeFile::new(Vec::new(), 0o644));
            write(
                &volume,
                &keys.iter().map(file).collect(),
                None,
                &mount_points,
            )
            .expect("written");
            let is_dir = ["a", "b", "c/d", "../outside"].map(|path| volume.join(path).is_dir());
            assert_eq!(is_dir, [false, true, true, false], "{keys:?}");
        }
    }
}
