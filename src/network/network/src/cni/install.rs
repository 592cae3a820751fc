//! Puts CNI plugins into the directory of the runtime, and removes them. All calls block.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use kontiki_base::files;

use super::{CniError, LOOPBACK, OWN_PLUGIN, Plugins, file_error};

/// Lists the files that the node has written to their directory, one per line.
const COPIES_FILE: &str = ".kontiki-copies";

/// Checks that the plugins are installed.
///
/// # Errors
/// A plugin is missing.
pub fn check_plugins(bin_dir: &Path, plugins: Plugins) -> Result<(), CniError> {
    let mut paths = plugins.names().iter().map(|p| bin_dir.join(p));
    match paths.find(|p| !p.is_file()) {
        Some(missing) => Err(CniError::PluginMissing(missing)),
        None => Ok(()),
    }
}

/// The line of a copy in [`COPIES_FILE`], which differs once the file is replaced.
fn identity(path: &Path) -> io::Result<String> {
    let file = fs::metadata(path)?;
    let (name, size) = (path.display(), file.size());
    let (seconds, nanos) = (file.mtime(), file.mtime_nsec());
    Ok(format!("{name} {size} {seconds}.{nanos}\n"))
}

/// Removes what [`provide_plugins`] and [`install_own_plugin`] have written, and no other plugins.
///
/// # Errors
/// A copy cannot be removed.
pub fn remove_copied_plugins(dir: &Path) -> io::Result<()> {
    let record = dir.join(COPIES_FILE);
    let Some(copies) = files::if_exists(fs::read_to_string(&record))? else {
        return Ok(());
    };
    for plugin in fs::read_dir(dir)? {
        let path = plugin?.path();
        if identity(&path).is_ok_and(|line| copies.contains(&line)) {
            fs::remove_file(path)?;
        }
    }
    fs::remove_file(record)
}

/// Writes a plugin, unless an add-on or the administrator has installed one of its name.
fn write_plugin(path: &Path, program: impl FnOnce() -> io::Result<Vec<u8>>) -> io::Result<()> {
    let record = path.with_file_name(COPIES_FILE);
    let mut copies = fs::read_to_string(&record).unwrap_or_default();
    let old = files::if_exists(identity(path))?;
    let is_recorded = old.as_ref().is_some_and(|old| copies.contains(old));
    // A crash may have prevented the record.
    if old.is_some() && !is_recorded && !path.ends_with(OWN_PLUGIN) {
        return Ok(());
    }
    let program = program()?;
    if let Some(old) = old.filter(|_| is_recorded) {
        if fs::read(path)? == program {
            return Ok(());
        }
        copies = copies.replace(&old, "");
    }
    fs::create_dir_all(path.parent().expect("a plugin is in a directory"))?;
    files::replace(path, program, 0o755)?;
    copies += &identity(path)?;
    files::replace(&record, &copies, 0o644)
}

/// Writes the binary of [`OWN_PLUGIN`]. It also serves as `loopback`, unless an add-on or the
/// administrator has installed one.
///
/// # Errors
/// A file cannot be written. An earlier one stays.
pub fn install_own_plugin(program: &[u8], dir: &Path) -> Result<(), CniError> {
    for path in [OWN_PLUGIN, LOOPBACK].map(|name| dir.join(name)) {
        write_plugin(&path, || Ok(program.to_vec())).map_err(file_error("write", path))?;
    }
    Ok(())
}

/// The plugins in `from` that [`install_own_plugin`] does not replace, with their paths in `to`.
fn other_plugins(from: &Path, to: &Path) -> impl Iterator<Item = (PathBuf, PathBuf)> {
    let files = fs::read_dir(from).into_iter().flatten().flatten();
    let is_own = |path: &Path| {
        [OWN_PLUGIN, LOOPBACK, COPIES_FILE]
            .iter()
            .any(|n| path.ends_with(n))
    };
    let paths = files.map(|file| (file.path(), to.join(file.file_name())));
    paths.filter(move |(source, _)| source.is_file() && !is_own(source))
}

/// Copies the plugins that `to` lacks, and updates earlier copies. What an add-on or the
/// administrator has installed stays. Pod networks such as flannel and Multus install only their
/// own, and call the standard ones. Links would lead nowhere in their containers.
///
/// # Errors
/// A plugin cannot be copied.
pub fn provide_plugins(from: &Path, to: &Path) -> Result<(), CniError> {
    for (source, path) in other_plugins(from, to) {
        write_plugin(&path, || fs::read(source)).map_err(file_error("write", path))?;
    }
    Ok(())
}

/// Links the plugins in `from` into a directory that belongs to the node.
///
/// # Errors
/// A link cannot be made.
pub fn link_plugins(from: &Path, to: &Path) -> Result<(), CniError> {
    for (source, path) in other_plugins(from, to) {
        let link = || {
            let source = std::path::absolute(source)?;
            if fs::read_link(&path).is_ok_and(|target| target == source) {
                return Ok(());
            }
            files::ignore_not_found(fs::remove_file(&path))?;
            std::os::unix::fs::symlink(source, &path)
        };
        link().map_err(file_error("write", path))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_follow_the_package_and_plugins_of_others_stay() {
        let [from, to] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
        let (from, to) = (from.path(), to.path().join("bin"));
        let install = |version| {
            for name in ["bridge", "portmap"] {
                fs::write(from.join(name), version).expect("writable");
            }
            provide_plugins(from, &to).expect("copied");
            ["bridge", "portmap"].map(|name| fs::read_to_string(to.join(name)).expect("it exists"))
        };
        assert_eq!(install("1"), ["1", "1"]);
        fs::write(to.join("portmap"), "of an add-on").expect("writable");
        assert_eq!(install("2"), ["2", "of an add-on"]);
        assert_eq!(install("3"), ["3", "of an add-on"]);
    }

    #[test]
    fn the_own_plugin_replaces_only_a_copy_of_loopback() {
        let [from, to] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
        let (from, to) = (from.path(), to.path());
        let install = |version: &str| {
            install_own_plugin(version.as_bytes(), to).expect("written");
            provide_plugins(from, to).expect("copied");
            [OWN_PLUGIN, LOOPBACK].map(|name| fs::read_to_string(to.join(name)).expect("it exists"))
        };
        fs::write(from.join(LOOPBACK), "standard").expect("writable");
        write_plugin(&to.join(LOOPBACK), || Ok(b"standard".into())).expect("as 0.2.0 does");
        assert_eq!(install("1"), ["1", "1"]);
        fs::write(to.join(LOOPBACK), "of an add-on").expect("writable");
        fs::remove_file(to.join(COPIES_FILE)).expect("it exists");
        assert_eq!(install("2"), ["2", "of an add-on"]);
        remove_copied_plugins(to).expect("removed");
        assert_eq!(fs::read_dir(to).expect("it exists").count(), 1);
    }

    #[test]
    fn links_follow_the_directory_of_the_setting() {
        let [first, second, to] = [(); 3].map(|()| tempfile::tempdir().expect("a directory"));
        for from in [&first, &first, &second] {
            let source = from.path().join("tuning");
            fs::write(&source, "").expect("writable");
            link_plugins(from.path(), to.path()).expect("linked");
            assert_eq!(fs::read_link(to.path().join("tuning")).ok(), Some(source));
        }
    }

    #[test]
    fn a_missing_plugin_names_its_package() {
        let e = check_plugins(Path::new("/nonexistent"), Plugins::Standard);
        let e = e.expect_err("there is none");
        assert!(e.to_string().contains("containernetworking-plugins"), "{e}");
    }
}
