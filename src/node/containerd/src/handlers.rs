//! Finds the runtimes that are installed beside runc, and writes their part of containerd's
//! configuration.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kontiki_host::cgroups::Cgroups;
use kontiki_json::Value;
use rustix::process::{Pid, Signal};

/// The runtime that every node has.
pub const RUNC: &str = "runc";
const CRUN: &str = "crun";
const RUNC_TYPE: &str = "io.containerd.runc.v2";
/// An older crun refuses the version of the OCI specification that containerd 2 writes.
const CRUN_VERSION_MIN: [u32; 3] = [1, 14, 3];
/// The oldest crun that Kontiki was tested with, under containerd 1 and 2. It becomes the default
/// without being asked for, and version 2 has pods in user namespaces.
const CRUN_DEFAULT_VERSIONS_MIN: [[u32; 2]; 2] = [[1, 8], [1, 21]];
const VERSION_TIMEOUT: Duration = Duration::from_secs(5);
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

pub(crate) fn toml_string(text: impl AsRef<OsStr>) -> String {
    // TOML basic strings use the escapes of JSON.
    Value::from(text.as_ref().to_string_lossy()).to_string()
}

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

/// Why the pods of an installed runtime would not start, with the remedy. Shims are not checked.
pub async fn find_problem(handlers: &Handlers, containerd: &Path) -> Option<String> {
    for (name, binary) in handlers
        .iter()
        .filter(|(_, binary)| shim_type(binary).is_none())
    {
        let text = match print_version(binary).await {
            Ok(text) => text,
            Err(why) => {
                return Some(format!(
                    "the runtime {name} does not start ({why}); reinstall or remove {}",
                    binary.display()
                ));
            }
        };
        if text.starts_with("crun ")
            && version_in(&text) < CRUN_VERSION_MIN.to_vec()
            && version_in(&print_version(containerd).await.ok()?) >= vec![2]
        {
            let needed = CRUN_VERSION_MIN.map(|number| number.to_string()).join(".");
            return Some(format!(
                "containerd 2 needs crun {needed} or newer; upgrade {}",
                binary.display()
            ));
        }
    }
    None
}

/// The handler for pods without a RuntimeClass: crun if it can run them, and else runc.
pub(crate) async fn choose_default(handlers: &Handlers, containerd: &Path) -> &'static str {
    let Some(binary) = handlers.get(CRUN) else {
        return RUNC;
    };
    let (text, containerd) = tokio::join!(print_version(binary), print_version(containerd));
    let (text, containerd) = (text.unwrap_or_default(), containerd.unwrap_or_default());
    // A containerd that has not told its version may be a new one.
    let is_version_1 = version_in(&containerd).first() == Some(&1);
    let needed = CRUN_DEFAULT_VERSIONS_MIN[usize::from(!is_version_1)];
    // Without libseccomp it would ignore the profiles of pods.
    match text.contains("+SECCOMP") && version_in(&text) >= needed.to_vec() {
        true => CRUN,
        false => RUNC,
    }
}

/// containerd 1.6 ignores the path of a handler's shim, and looks for this name in its `PATH`.
pub(crate) const STOCK_NAME: &str = "containerd-shim-runc-v2";

/// Warns of a handler for containerd's own shim, in whose place containerd 1 finds Kontiki's.
pub(crate) async fn check_stock_shim(handlers: &Handlers, containerd: &Path) {
    let is_stock = |(_, binary): &(&String, &PathBuf)| binary.ends_with(STOCK_NAME);
    if let Some((handler, _)) = handlers.iter().find(is_stock)
        && version_in(&print_version(containerd).await.unwrap_or_default()).first() == Some(&1)
    {
        tracing::warn!(
            handler,
            "the pods of this runtime get Kontiki's shim: containerd's own needs containerd 2"
        );
    }
}

async fn print_version(binary: &Path) -> Result<String, String> {
    let mut command = tokio::process::Command::new(binary);
    let output = tokio::time::timeout(
        VERSION_TIMEOUT,
        command.arg("--version").kill_on_drop(true).output(),
    )
    .await;
    let output = output
        .map_err(|e| e.to_string())?
        .map_err(|e| e.to_string())?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        false => Err(format!(
            "{}: {}",
            output.status,
            String::from_utf8_lossy(&output.stderr).trim()
        )),
    }
}

/// The numbers of the first word such as `1.8.1` or `v2.1.9~ds1`.
fn version_in(text: &str) -> Vec<u32> {
    let numbers = |word: &str| {
        let parts = word
            .trim_start_matches('v')
            .split(|c: char| !c.is_ascii_digit());
        Vec::from_iter(parts.map_while(|part| part.parse().ok()))
    };
    text.split_whitespace()
        .map(numbers)
        .find(|numbers| !numbers.is_empty())
        .unwrap_or_default()
}

/// Kills the containers whose runtime was uninstalled, and their shims. containerd cannot stop
/// them: version 1 never deletes their pods, and version 2 reports them as ended, so that they run
/// twice.
pub(crate) fn kill_containers_without_runtime(state_dir: &Path, cgroups: &dyn Cgroups) {
    let bundles = fs::read_dir(state_dir.join("io.containerd.runtime.v2.task/k8s.io"));
    for bundle in bundles
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
    {
        let read = |file| fs::read_to_string(bundle.join(file)).unwrap_or_default();
        let runtime = PathBuf::from(read("runtime"));
        if !runtime.is_absolute() || is_executable(&runtime) {
            continue;
        }
        let spec: Value = serde_json::from_str(&read("config.json")).unwrap_or_default();
        if let Some(cgroup) = spec["linux"]["cgroupsPath"]
            .as_str()
            .filter(|path| path.contains("/kubepods/"))
        {
            tracing::error!(runtime = %runtime.display(), cgroup, "killing a container whose runtime was uninstalled");
            if let Some(shim) = find_shim(&read("init.pid"), cgroup) {
                let _exited = rustix::process::kill_process(shim, Signal::KILL);
            }
            // The cgroup is busy until the processes have exited. The kubelet removes it later.
            let _killed = cgroups.remove(cgroup);
        }
    }
}

/// The shim of a container's first process. The ID of one that has exited may be another's by now.
fn find_shim(init_pid: &str, cgroup: &str) -> Option<Pid> {
    let read = |pid: &str, file| fs::read_to_string(format!("/proc/{pid}/{file}")).ok();
    read(init_pid, "cgroup").filter(|all| all.contains(cgroup))?;
    let status = read(init_pid, "status")?;
    let parent = status
        .lines()
        .find_map(|line| line.strip_prefix("PPid:"))?
        .trim();
    read(parent, "comm").filter(|name| name.starts_with("containerd-shim"))?;
    Pid::from_raw(parent.parse().ok()?)
}

/// The runtime type that containerd derives this file name from, if it is that of a shim.
fn shim_type(binary: &Path) -> Option<String> {
    let name = binary.file_name()?.to_str()?.strip_prefix(SHIM_PREFIX)?;
    let (name, version) = name.rsplit_once('-')?;
    Some(format!("io.containerd.{name}.{version}"))
}

/// The tables of one handler, in version 2 of the format, which containerd 2 converts. Without a
/// binary, it is the runc in the `PATH`. Without a shim, containerd runs its own.
pub(crate) fn toml(name: &str, binary: Option<&Path>, shim: Option<&Path>) -> String {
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
    let binary = path.map_or_default(|path| format!("\nBinaryName = {path}"));
    let shim = shim.map_or_default(|shim| format!("\nruntime_path = {}", toml_string(shim)));
    format!(
        "\n[{table}]\nruntime_type = \"{RUNC_TYPE}\"{shim}\n\n[{table}.options]\nSystemdCgroup = false{binary}"
    )
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[tokio::test]
    async fn a_runtime_that_cannot_run_pods_is_named_and_is_not_the_default() {
        const CONTAINERD_2: &str = "echo containerd github.com/containerd/containerd/v2 v2.1.9";
        const CONTAINERD_1: &str = "echo containerd 1.6.20~ds1";
        let crun = |version: &str| format!("echo crun version {version}");
        let broken = "echo no libyajl >&2; exit 127".to_owned();
        for (crun, containerd, want, default) in [
            (
                crun("1.8.1 +SECCOMP"),
                CONTAINERD_2,
                "needs crun 1.14.3",
                RUNC,
            ),
            (crun("1.21 +SECCOMP"), CONTAINERD_2, "", CRUN),
            (crun("1.20 +SECCOMP"), CONTAINERD_2, "", RUNC),
            (crun("1.21"), CONTAINERD_2, "", RUNC),
            (crun("1.8.1 +SECCOMP"), CONTAINERD_1, "", CRUN),
            (crun("1.8.1 +SECCOMP"), "exit 1", "", RUNC),
            (crun("0.17 +SECCOMP"), CONTAINERD_1, "", RUNC),
            (broken, CONTAINERD_2, "no libyajl", RUNC),
        ] {
            let dir = tempfile::tempdir().expect("a directory");
            let script = |name: &str, body: &str| {
                let file = dir.path().join(name);
                fs::write(&file, format!("#!/bin/sh\n{body}\n")).expect("written");
                fs::set_permissions(&file, PermissionsExt::from_mode(0o755)).expect("set");
                file
            };
            let handlers = Handlers::from([("crun".to_owned(), script("crun", &crun))]);
            let containerd = script("containerd", containerd);
            assert_eq!(
                choose_default(&handlers, &containerd).await,
                default,
                "{crun}"
            );
            let problem = find_problem(&handlers, &containerd).await;
            let problem = problem.unwrap_or_default();
            assert!(
                problem.contains(want) && problem.is_empty() == want.is_empty(),
                "{crun}: {problem}"
            );
        }
    }

    #[test]
    fn executables_are_found_and_shims_get_their_type() {
        let dir = tempfile::tempdir().expect("a directory");
        for (file, mode) in [
            ("nvidia-container-runtime", 0o755),
            ("containerd-shim-runsc-v1", 0o755),
            ("containerd-shim-wws-v1", 0o644),
        ] {
            let path = dir.path().join(file);
            fs::write(&path, "").expect("written");
            fs::set_permissions(path, PermissionsExt::from_mode(mode)).expect("changed");
        }
        let mut found = find(dir.path().as_os_str());
        found.retain(|_, file| file.starts_with(dir.path()));
        assert_eq!(Vec::from_iter(found.keys()), ["nvidia", "runsc"]);
        let text = |name: &str| toml(name, Some(&found[name]), Some(Path::new("/own")));
        assert!(text("nvidia").contains("\"/own\"") && !text("runsc").contains("\"/own\""));
        assert!(text("runsc").contains("runtime_type = \"io.containerd.runsc.v1\""));
        assert!(text("nvidia").contains(RUNC_TYPE) && text("nvidia").contains("BinaryName"));
    }
}
