//! [`Bundle`]: the directory of a container, with its specification and the shim's records. Those
//! that containerd's own shim has too are in its format.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;

use crate::error::{Context, Result};
use crate::reaper::Exit;

const SCHEME: &str = "unix://";
const SPEC: &str = "config.json";
const ADDRESS: &str = "address";
const RUNTIME: &str = "runtime";
const EXIT: &str = "kontiki-exit.json";
/// The file with the ID of the container's first process.
pub(crate) const PID: &str = "init.pid";

#[derive(Clone)]
pub(crate) struct Bundle(pub(crate) PathBuf);

/// What the shim reads of an OCI specification.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Spec {
    pub(crate) annotations: Annotations,
    pub(crate) hostname: String,
    pub(crate) hooks: BTreeMap<String, Vec<IgnoredAny>>,
    pub(crate) process: ProcessSpec,
    pub(crate) linux: Linux,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Annotations {
    #[serde(rename = "io.kubernetes.cri.sandbox-id")]
    pub(crate) sandbox_id: Option<String>,
    #[serde(rename = "io.kubernetes.cri.container-type")]
    pub(crate) container_type: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct ProcessSpec {
    pub(crate) args: Vec<String>,
    pub(crate) user: User,
    pub(crate) oom_score_adj: Option<i32>,
    pub(crate) selinux_label: String,
    pub(crate) apparmor_profile: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct User {
    pub(crate) uid: u32,
    pub(crate) gid: u32,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Linux {
    pub(crate) cgroups_path: String,
    pub(crate) namespaces: Vec<Namespace>,
    pub(crate) sysctl: BTreeMap<String, String>,
}

#[derive(Deserialize)]
pub(crate) struct Namespace {
    #[serde(rename = "type")]
    pub(crate) kind: String,
    /// That of an existing namespace.
    pub(crate) path: Option<PathBuf>,
}

impl Spec {
    /// There is none if the container is in that of the host.
    pub(crate) fn namespace(&self, kind: &str) -> Option<&Namespace> {
        self.linux.namespaces.iter().find(|n| n.kind == kind)
    }

    pub(crate) fn creates_namespace(&self, kind: &str) -> bool {
        self.namespace(kind).is_some_and(|n| n.path.is_none())
    }
}

impl Bundle {
    pub(crate) fn sibling(&self, id: &str) -> Bundle {
        Bundle(self.0.with_file_name(id))
    }

    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    pub(crate) fn read(&self, name: &str) -> Option<String> {
        fs::read_to_string(self.file(name)).ok()
    }

    /// Only root can read the file: that of a process has its environment.
    pub(crate) fn write(&self, name: &str, content: &[u8]) -> Result<PathBuf> {
        let (path, mut options) = (self.file(name), File::options());
        options.write(true).create(true).truncate(true).mode(0o600);
        let written = options.open(&path).and_then(|mut f| f.write_all(content));
        written.to(format_args!("write {}", path.display()))?;
        Ok(path)
    }

    /// What stays is removed with the bundle.
    pub(crate) fn remove(&self, name: &str) {
        let _ = fs::remove_file(self.file(name));
    }

    pub(crate) fn spec(&self) -> Result<Spec> {
        let text = fs::read(self.file(SPEC)).to("read the specification")?;
        serde_json::from_slice(&text).to("parse the specification")
    }

    /// Makes a relative path of the cgroup absolute, as each runtime has another base for it.
    pub(crate) fn anchor_cgroup(&self, spec: &Spec) -> Result<()> {
        let path = &spec.linux.cgroups_path;
        if path.starts_with('/') {
            return Ok(());
        }
        self.edit_spec(|all| all["linux"]["cgroupsPath"] = format!("/{path}").into())
    }

    pub(crate) fn edit_spec(&self, edit: impl FnOnce(&mut Value)) -> Result<()> {
        let text = self.read(SPEC).unwrap_or_default();
        let mut all: Value = serde_json::from_str(&text).to("parse the specification")?;
        edit(&mut all);
        self.write(SPEC, all.to_string().as_bytes()).map(drop)
    }

    pub(crate) fn socket(&self) -> Option<PathBuf> {
        Some(self.read(ADDRESS)?.strip_prefix(SCHEME)?.into())
    }

    /// Returns the address. containerd reads the file after a restart.
    pub(crate) fn set_socket(&self, socket: &Path) -> Result<String> {
        let address = format!("{SCHEME}{}", socket.display());
        self.write(ADDRESS, address.as_bytes()).map(|_| address)
    }

    /// The binary of the OCI runtime, while something of the container may exist.
    pub(crate) fn runtime(&self) -> Option<String> {
        self.read(RUNTIME)
    }

    pub(crate) fn set_runtime(&self, binary: &str) -> Result<()> {
        self.write(RUNTIME, binary.as_bytes()).map(drop)
    }

    pub(crate) fn pid(&self) -> Option<u32> {
        self.read(PID)?.trim().parse().ok()
    }

    pub(crate) fn exit(&self) -> Option<Exit> {
        serde_json::from_str(&self.read(EXIT)?).ok()
    }

    pub(crate) fn set_exit(&self, exit: Exit) -> Result<()> {
        let text = serde_json::to_vec(&exit).to("encode the exit")?;
        self.write(EXIT, &text).map(drop)
    }

    /// Records that nothing is left of the container.
    pub(crate) fn set_deleted(&self) {
        self.remove(RUNTIME);
    }
}
