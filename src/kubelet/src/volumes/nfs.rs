//! `nfs` volumes: mounts an export of an NFS server with the host's `mount`.

use std::fs;
use std::net::Ipv6Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kontiki_host::command::{CommandError, Program};
use kontiki_host::mounts::Mounts;

use super::{VolumeError, file_error};
use crate::pod::volume::NfsSource;

/// The `mount` program. For NFS it runs a helper program, and its error names the helper if that is missing.
const MOUNT: Program = Program {
    name: "mount",
    package: "mount",
};

/// The plugin.
pub(super) struct NfsPlugin {
    mounts: Arc<dyn Mounts>,
}

impl NfsPlugin {
    /// The directory of the plugin's volumes below `volumes` of each pod.
    pub(super) const DIR_NAME: &'static str = "kubernetes.io~nfs";

    pub(super) fn new(mounts: Arc<dyn Mounts>) -> NfsPlugin {
        NfsPlugin { mounts }
    }

    /// Mounts a volume on a directory, unless it is mounted. It is unmounted with all other mounts of its pod.
    pub(super) async fn set_up(
        &self,
        dir: PathBuf,
        source: &NfsSource,
        options: &[String],
    ) -> Result<PathBuf, VolumeError> {
        if self.mounts.is_mounted(&dir)? {
            return Ok(dir);
        }
        fs::create_dir_all(&dir).map_err(file_error("create", &dir))?;
        let args = arguments(source, options, &dir);
        let args: Vec<&str> = args.iter().map(String::as_str).collect();
        match MOUNT.run(&args, &[]).await {
            Ok(_) => Ok(dir),
            Err(e) => {
                // The mount point is removed so that containers cannot write to it in place of the share.
                let _kept = fs::remove_dir(&dir);
                Err(VolumeError::Invalid(failure(&e, &args)))
            }
        }
    }
}

fn arguments(source: &NfsSource, options: &[String], dir: &Path) -> Vec<String> {
    let mut options = options.to_vec();
    if source.read_only && !options.iter().any(|o| o == "ro") {
        options.push("ro".into());
    }
    let mut args = vec!["-t".to_owned(), "nfs".to_owned()];
    if !options.is_empty() {
        args.extend(["-o".to_owned(), options.join(",")]);
    }
    let (server, path) = (&source.server, &source.path);
    let exported = if server.parse::<Ipv6Addr>().is_ok() {
        format!("[{server}]:{path}")
    } else {
        format!("{server}:{path}")
    };
    // Neither the export nor the directory can be mistaken for an option.
    args.extend([
        "--".to_owned(),
        exported,
        dir.to_string_lossy().into_owned(),
    ]);
    args
}

/// Formats a failure like upstream's `mount` package.
fn failure(e: &CommandError, args: &[&str]) -> String {
    let (why, output) = match e {
        CommandError::Failed { stderr, .. } => ("exit status 32".to_owned(), &**stderr),
        other => (kontiki_base::chain(other), ""),
    };
    let args = args.join(" ");
    format!(
        "mount failed: {why}\nMounting command: mount\nMounting arguments: {args}\nOutput: {output}\n"
    )
}

#[cfg(test)]
mod tests {
    use kontiki_host::mounts::FakeMounts;

    use super::*;

    #[test]
    fn mount_gets_the_options_of_the_volume() {
        let source = NfsSource {
            server: "-o".into(),
            path: "/data".into(),
            read_only: true,
        };
        let args = arguments(&source, &["nfsvers=4.2".to_owned()], Path::new("/v"));
        let expected = ["-t", "nfs", "-o", "nfsvers=4.2,ro", "--", "-o:/data", "/v"];
        assert_eq!(args, expected);
        let server = "fd00::1".to_owned();
        let args = arguments(&NfsSource { server, ..source }, &[], Path::new("/v"));
        assert_eq!(args[5], "[fd00::1]:/data");
    }

    #[tokio::test]
    async fn a_failed_mount_leaves_no_directory_and_says_why() {
        let dir = tempfile::tempdir().expect("a directory");
        let target = dir.path().join("volume");
        let plugin = NfsPlugin::new(Arc::new(FakeMounts::default()));
        let source = NfsSource {
            server: "no-server.invalid".into(),
            path: "/".into(),
            read_only: false,
        };
        let refused = plugin.set_up(target.clone(), &source, &[]).await;
        let message = refused.expect_err("there is no such server").to_string();
        assert!(message.contains("Output: mount"), "{message}");
        assert!(!target.exists());
    }
}
