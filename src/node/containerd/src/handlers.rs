//! Finds the runtimes that are installed beside runc, and writes their part of containerd's
//! configuration.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use crate::config::toml_string;

/// The runtime that every node has.
pub const RUNC: &str = "runc";
const RUNC_TYPE: &str = "io.containerd.runc.v2";
const SHIM_PREFIX: &str = "containerd-shim-";

/// The binaries of runtimes, by the names that k3s, and for sandboxes their own manuals, give to
/// their RuntimeClasses.
const KNOWN: [(&str, &str); 13] = [
    ("crun", "crun"),
    ("kata", "containerd-shim-kata-v2"),
    ("lunatic", "containerd-shim-lunatic-v1"),
    ("nvidia", "nvidia-container-runtime"),
    ("nvidia-cdi", "nvidia-container-runtime.cdi"),
    (
        "nvidia-experimental",
        "nvidia-container-runtime-experimental",
    ),
    ("runsc", "containerd-shim-runsc-v1"),
    ("slight", "containerd-shim-slight-v1"),
    ("spin", "containerd-shim-spin-v2"),
    ("wasmedge", "containerd-shim-wasmedge-v1"),
    ("wasmer", "containerd-shim-wasmer-v1"),
    ("wasmtime", "containerd-shim-wasmtime-v1"),
    ("wws", "containerd-shim-wws-v1"),
];
/// Where installers put runtimes, apart from the `PATH`.
const DIRS: [&str; 5] = [
    "/usr/local/sbin",
    "/usr/local/bin",
    "/usr/local/nvidia/toolkit",
    "/opt/kata/bin",
    "/opt/kwasm/bin",
];

/// The binaries of runtimes by the name of their handler.
pub type Handlers = BTreeMap<String, PathBuf>;

pub(crate) fn is_executable(file: &Path) -> bool {
    file.is_file() && rustix::fs::access(file, rustix::fs::Access::EXEC_OK).is_ok()
}

/// The known runtimes that are installed in a `PATH`, or in their usual directories.
pub fn find(path: &OsStr) -> Handlers {
    let dirs = Vec::from_iter(std::env::split_paths(path).chain(DIRS.map(PathBuf::from)));
    let find = |(name, binary): (&str, &str)| {
        let mut files = dirs.iter().map(|dir| dir.join(binary));
        Some((name.to_owned(), files.find(|file| is_executable(file))?))
    };
    KNOWN.into_iter().filter_map(find).collect()
}

/// The runtime type that containerd derives this file name from, if it is that of a shim.
fn shim_type(binary: &Path) -> Option<String> {
    let name = binary.file_name()?.to_str()?.strip_prefix(SHIM_PREFIX)?;
    let (name, version) = name.rsplit_once('-')?;
    Some(format!("io.containerd.{name}.{version}"))
}

/// The tables of one handler, in version 2 of the format, which containerd 2 converts. Without a
/// binary, it is the runc in the `PATH`.
pub(crate) fn toml(name: &str, binary: Option<&Path>) -> String {
    let table = format!("plugins.\"io.containerd.grpc.v1.cri\".containerd.runtimes.{name}");
    let path = binary.map(toml_string);
    if let Some((kind, path)) = binary.and_then(shim_type).zip(path.as_ref()) {
        // A virtual machine cannot take all devices of the host.
        let is_kata = kind.starts_with("io.containerd.kata");
        return format!(
            "\n[{table}]\nruntime_type = {}\nruntime_path = {path}\nprivileged_without_host_devices = {is_kata}",
            toml_string(&kind)
        );
    }
    let binary = path
        .map(|path| format!("\nBinaryName = {path}"))
        .unwrap_or_default();
    format!(
        "\n[{table}]\nruntime_type = \"{RUNC_TYPE}\"\n\n[{table}.options]\nSystemdCgroup = false{binary}"
    )
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn executables_are_found_and_shims_get_their_type() {
        let dir = tempfile::tempdir().expect("a directory");
        for (file, mode) in [
            ("nvidia-container-runtime", 0o755),
            ("containerd-shim-runsc-v1", 0o755),
            ("containerd-shim-wws-v1", 0o644),
        ] {
            let path = dir.path().join(file);
            std::fs::write(&path, "").expect("written");
            std::fs::set_permissions(path, PermissionsExt::from_mode(mode)).expect("changed");
        }
        let mut found = find(dir.path().as_os_str());
        found.retain(|_, file| file.starts_with(dir.path()));
        assert_eq!(Vec::from_iter(found.keys()), ["nvidia", "runsc"]);
        let text = |name: &str| toml(name, Some(&found[name]));
        assert!(text("runsc").contains("runtime_type = \"io.containerd.runsc.v1\""));
        assert!(text("nvidia").contains(RUNC_TYPE) && text("nvidia").contains("BinaryName"));
    }
}
