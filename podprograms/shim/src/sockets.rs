//! The sockets on which a shim listens.

use std::fs::{self, DirBuilder, Permissions};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};

use rustix::rand::{GetRandomFlags, getrandom};

use crate::error::{Context, Result};

/// Where containerd's shims have theirs. The path of a bundle is too long for an address.
const DIR: &str = "/run/containerd/s";

/// Where containerd finds a new shim.
pub(crate) fn new_path() -> Result<PathBuf> {
    let created = DirBuilder::new().recursive(true).mode(0o700).create(DIR);
    created.to(format_args!("create {DIR}"))?;
    new_path_in(Path::new(DIR))
}

pub(crate) fn new_path_in(dir: &Path) -> Result<PathBuf> {
    let mut random = [0; 16];
    getrandom(&mut random, GetRandomFlags::empty()).to("name a socket")?;
    Ok(dir.join(format!("{:032x}", u128::from_ne_bytes(random))))
}

/// Only root can connect, and the listener does not block.
pub(crate) fn listen(path: &Path) -> Result<UnixListener> {
    let listen = || {
        let listener = UnixListener::bind(path)?;
        fs::set_permissions(path, Permissions::from_mode(0o600))?;
        listener.set_nonblocking(true).map(|()| listener)
    };
    listen().to(format_args!("listen on {}", path.display()))
}

pub(crate) fn is_served(path: &Path) -> bool {
    UnixStream::connect(path).is_ok()
}
