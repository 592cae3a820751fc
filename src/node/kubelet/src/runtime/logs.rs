//! Container log files: reading them in the CRI format, following, rotating and removing them.
//!
//! Entry points: [`ContainerLogReader`] reads the log of one container; [`start_rotation`] limits
//! the size of all logs.
//!
//! The runtime writes lines `<time> <stdout|stderr> <F|P> <text>` to
//! `<pod_logs_dir>/<namespace>_<name>_<uid>/<container>/<attempt>.log`. A partial line (`P`)
//! continues in the next line of the same stream. A large file is renamed to
//! `<attempt>.log.<time>`, and the runtime reopens the path. Readers start at the oldest file that
//! is kept. Those that follow the log notice the new inode and continue there.
//!
//! Invariants: a reader's buffer is bounded, however long the log and its lines are. Nothing
//! outside of the directory of logs is ever removed, except [`links`] into it.

use std::path::{Path, PathBuf};

use kontiki_api::ObjectMeta;

mod files;
mod format;
pub mod links;
mod reader;
mod rotation;
mod tail;

pub(crate) use files::LogFiles;
pub(crate) use format::parse;
pub use format::{Formatter, LogOptions};
pub use reader::{ContainerLogReader, IsContainerRunning};
pub use rotation::start_rotation;

/// The name of the directory of a pod's logs.
pub(crate) fn pod_log_dir_name(namespace: &str, name: &str, uid: &str) -> String {
    format!("{namespace}_{name}_{uid}")
}

/// Whether [`pod_log_dir_name`] can have given this name. The directory of all logs is a setting,
/// and may have other entries.
pub fn is_pod_log_dir_name(name: &str) -> bool {
    // A UUID, or the hash that is the uid of a static pod.
    let is_uid = |uid: &str| {
        matches!(uid.len(), 32 | 36) && uid.bytes().all(|b| b.is_ascii_hexdigit() || b == b'-')
    };
    matches!(Vec::from_iter(name.split('_'))[..], [_, _, uid] if is_uid(uid))
}

/// The directory of a pod's logs.
pub fn pod_log_dir(pod_logs_dir: &Path, pod: &ObjectMeta) -> PathBuf {
    pod_logs_dir.join(pod_log_dir_name(&pod.namespace, &pod.name, &pod.uid))
}

/// The existing directory of the logs of a pod whose name is unknown.
pub(crate) fn find_pod_log_dir(pod_logs_dir: &Path, uid: &str) -> Option<PathBuf> {
    let suffix = format!("_{uid}");
    let mut entries = std::fs::read_dir(pod_logs_dir).ok()?.flatten();
    let found = entries.find(|e| e.file_name().to_string_lossy().ends_with(&suffix));
    found.map(|e| e.path())
}

/// The path of a container's log in the directory of its pod.
pub fn container_log_path(container: &str, attempt: u32) -> String {
    format!("{container}/{attempt}.log")
}
