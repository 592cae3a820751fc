//! Writes Kontiki's shim, and the root that it gives to sandboxes, to the disk.

use std::ffi::OsString;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use kontiki_base::files;

use crate::handlers::{STOCK_NAME, is_executable};
use crate::pause;

/// Tools, and this crate, know a shim by the start of its name.
const SHIM: &str = "containerd-shim-kontiki-v2";
/// The shim looks for it there.
const PAUSE: &str = "sandbox/pause";

fn write_program(path: &Path, program: &[u8]) -> io::Result<()> {
    let dir = path.parent().unwrap_or(path);
    fs::create_dir_all(dir)?;
    // A sandbox runs as its pod's user.
    fs::set_permissions(dir, Permissions::from_mode(0o755))?;
    match is_executable(path) && fs::read(path)? == program {
        true => Ok(()),
        false => files::replace(path, program, 0o755),
    }
}

/// Writes the files that differ. Running shims keep their program. The call blocks.
///
/// # Errors
/// The disk is full, or does not allow programs. containerd then runs the shim of an earlier start,
/// or its own.
pub fn install(dir: &Path, shim: &[u8]) -> io::Result<()> {
    write_program(&dir.join(PAUSE), pause::PROGRAM)?;
    write_program(&dir.join(SHIM), shim)?;
    if !dir.join(STOCK_NAME).is_symlink() {
        symlink(SHIM, dir.join(STOCK_NAME))?;
    }
    let refusal = || io::Error::other("its file system is mounted with noexec");
    find(dir).map(drop).ok_or_else(refusal)
}

/// The shim, if it can run.
pub(crate) fn find(dir: &Path) -> Option<PathBuf> {
    let [shim, pause] = [SHIM, PAUSE].map(|name| dir.join(name));
    (is_executable(&shim) && is_executable(&pause)).then_some(shim)
}

/// A `PATH` that begins with the shim's directory, if the shim can run.
pub(crate) fn prepend_to(path: OsString, dir: &Path) -> OsString {
    let own = find(dir).map(|_| dir.to_owned());
    std::env::join_paths(own.into_iter().chain(std::env::split_paths(&path))).unwrap_or(path)
}
