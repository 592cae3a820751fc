//! The links `containers/<pod>_<namespace>_<container>-<id>.log` beside the directory of the pods'
//! logs. Log shippers read them, and take the pod from their names.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use super::container_log_path;

/// A file name has 255 bytes, with its extension.
const STEM_BYTES_MAX: usize = 251;

/// The directory of the links.
pub fn dir(pod_logs_dir: &Path) -> PathBuf {
    pod_logs_dir.with_file_name("containers")
}

/// Links the log of a container, which is in `pod_log_dir`. A failure is logged.
pub(crate) fn create(pod_log_dir: &Path, container: &str, attempt: u32, id: &str) {
    let dir_name = pod_log_dir
        .file_name()
        .unwrap_or_default()
        .to_string_lossy();
    let mut names = dir_name.split('_');
    let (Some(root), Some(namespace), Some(pod)) =
        (pod_log_dir.parent(), names.next(), names.next())
    else {
        return;
    };
    let stem = format!("{pod}_{namespace}_{container}-{id}");
    let link = dir(root).join(format!("{stem:.STEM_BYTES_MAX$}.log"));
    let log = pod_log_dir.join(container_log_path(container, attempt));
    let linked =
        fs::create_dir_all(dir(root)).and_then(|()| std::os::unix::fs::symlink(log, &link));
    if let Some(error) = linked
        .err()
        .filter(|e| e.kind() != ErrorKind::AlreadyExists)
    {
        tracing::warn!(link = %link.display(), %error, "log shippers will not find a container's log");
    }
}

/// Removes the links to logs in `pod_logs_dir` that no longer exist.
pub fn remove_dangling(pod_logs_dir: &Path) {
    for entry in fs::read_dir(dir(pod_logs_dir))
        .into_iter()
        .flatten()
        .flatten()
    {
        let log = fs::read_link(entry.path());
        if log.is_ok_and(|log| log.starts_with(pod_logs_dir) && !log.exists()) {
            let _retried_by_the_next_call = fs::remove_file(entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_have_upstreams_names_and_go_with_their_logs() -> std::io::Result<()> {
        let temporary = tempfile::tempdir()?;
        let root = temporary.path().join("pods");
        fs::create_dir_all(root.join("shop_web_u/c"))?;
        fs::write(root.join("shop_web_u/c/1.log"), "line")?;
        create(&root.join("shop_web_u"), "c", 1, "id");
        create(&root.join("shop_web_u"), "c", 0, &"f".repeat(300));
        assert_eq!(fs::read_dir(dir(&root))?.count(), 2);
        remove_dangling(&root);
        assert_eq!(fs::read_dir(dir(&root))?.count(), 1);
        assert_eq!(fs::read(dir(&root).join("web_shop_c-id.log"))?, b"line");
        Ok(())
    }
}
