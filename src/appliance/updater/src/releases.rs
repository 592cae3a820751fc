//! Downloads releases from the masters, verifies them, and writes those of the node image to its
//! inactive slot.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use kontiki_base::{error_chain, files};
use kontiki_cluster::is_older;
use kontiki_machine::boot_entry::{KERNEL_FILE, ROOT_FILE};
use kontiki_machine::release::{
    KEYS_FILE, MANIFEST_FILE, PROGRAM_FILE, RUNTIME_DIR, ReleaseManifest, SIGNATURE_FILE,
    TRUSTED_KEYS_PATH, program_version,
};
use kontiki_os::bootloader::{self, OsUpgrade};
use kontiki_pushedimages::release::blob_of;
use kontiki_pushedimages::{BlobDir, ImageClient};
use tokio::io::AsyncReadExt;

use crate::dirs::{SLOTS, UpdaterDirs};
use crate::launcher;

/// The directory of the download, beside those of the releases.
pub(crate) const PARTIAL_DIR: &str = ".partial";
/// How long a new program may take to print its version.
const PROBE_TIMEOUT: Duration = Duration::from_secs(30);

/// Why a release is not staged.
pub(crate) enum StageError {
    /// The machine cannot use it.
    Refused(String),
    /// The masters did not deliver it this time.
    Interrupted(io::Error),
}

impl From<io::Error> for StageError {
    fn from(error: io::Error) -> StageError {
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                StageError::Refused("its disk has no room for the release".into())
            }
            io::ErrorKind::ReadOnlyFilesystem | io::ErrorKind::PermissionDenied => {
                StageError::Refused(error.to_string())
            }
            _ => StageError::Interrupted(error),
        }
    }
}

impl UpdaterDirs {
    /// The keys that may sign a release: those of the running release, and on a host those that the
    /// administrator has put into the configuration directory.
    pub fn release_keys(&self) -> String {
        let read = |path: &Path| fs::read_to_string(path).ok();
        let installed = || {
            let beside_program = launcher::installed_program()
                .ok()?
                .parent()?
                .parent()?
                .join(RUNTIME_DIR)
                .join(KEYS_FILE);
            read(&beside_program).or_else(|| read(TRUSTED_KEYS_PATH.as_ref()))
        };
        if self.is_image {
            return installed().unwrap_or_default();
        }
        let running =
            read(&self.releases().join(program_version()).join(KEYS_FILE)).or_else(installed);
        [running, read(&self.config.join(KEYS_FILE))]
            .map(Option::unwrap_or_default)
            .join("\n")
    }

    /// The releases beside the running one to which the machine can change without a download.
    pub(crate) fn other_versions(&self) -> Vec<String> {
        let entries = fs::read_dir(self.releases())
            .into_iter()
            .flatten()
            .flatten();
        let mut all: Vec<String> = entries
            .filter_map(|entry| entry.file_name().into_string().ok())
            .collect();
        all.extend(
            launcher::installed_version()
                .into_iter()
                .chain(self.version_in_other_slot()),
        );
        all.retain(|name| !name.starts_with('.') && name != program_version());
        all.sort();
        all.dedup();
        all
    }

    fn version_in_other_slot(&self) -> Option<String> {
        let mut slots: BTreeMap<String, Option<String>> =
            self.read(SLOTS).filter(|_| self.is_image)?;
        slots.remove(launcher::slot_names()?[1])?
    }

    /// Removes the other entries of the directory of releases.
    pub(crate) fn retain_releases(&self, is_kept: impl Fn(&str) -> bool) -> io::Result<()> {
        for entry in files::if_exists(fs::read_dir(self.releases()))?
            .into_iter()
            .flatten()
        {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if !is_kept(&name) {
                fs::remove_dir_all(entry.path())?;
            }
        }
        Ok(())
    }
}

/// Downloads a release, and checks that this machine trusts it and can run it. `eviction_bytes` of
/// the disk stay free.
pub(crate) async fn stage(
    dirs: &UpdaterDirs,
    masters: &ImageClient,
    version: &str,
    eviction_bytes: u64,
) -> Result<(), StageError> {
    let running = ReleaseManifest::current();
    let signed = match masters.find_release(version, &running.architecture).await {
        Err(e) if e.kind() == io::ErrorKind::NotFound => {
            return Err(StageError::Refused("the masters do not have that release; push it with `kontiki upgrade push`, or change spec.version".into()));
        }
        found => found?,
    };
    let refused = |e: &dyn std::error::Error| StageError::Refused(e.to_string());
    let release = signed
        .verify(&dirs.release_keys(), version)
        .map_err(|e| refused(&e))?;
    if !is_older(version, program_version()) {
        release
            .check_upgrade(&running, false)
            .map_err(|e| refused(&e))?;
    }
    let partial = BlobDir {
        path: dirs.releases().join(PARTIAL_DIR),
        eviction_bytes,
    };
    let mut names = if dirs.is_image {
        vec![KERNEL_FILE, ROOT_FILE]
    } else {
        vec![PROGRAM_FILE]
    };
    names.extend(Some(KEYS_FILE).filter(|name| release.files.contains_key(*name)));
    let mut blobs = Vec::new();
    for name in names {
        let blob = blob_of(release.file(name).map_err(|e| refused(&e))?)?;
        if !partial.has(&blob) {
            masters.download(&blob, &partial).await?;
        }
        blobs.push((name, blob));
    }
    for (name, blob) in blobs {
        fs::rename(
            partial.path.join(blob.digest.hex()),
            partial.path.join(name),
        )?;
    }
    files::replace(&partial.path.join(MANIFEST_FILE), signed.manifest, 0o644)?;
    files::replace(&partial.path.join(SIGNATURE_FILE), signed.signature, 0o644)?;
    if !dirs.is_image {
        probe(&partial.path.join(PROGRAM_FILE), version).await?;
    }
    let dir = dirs.releases().join(version);
    fs::rename(&partial.path, &dir)?;
    Ok(files::sync_parent(&dir)?)
}

/// Checks that a program runs on this machine, and has the version of its release.
async fn probe(program: &Path, version: &str) -> Result<(), StageError> {
    fs::set_permissions(program, fs::Permissions::from_mode(0o755))?;
    fs::File::open(program)?.sync_all()?;
    let output = tokio::process::Command::new(program)
        .arg("version")
        .kill_on_drop(true)
        .output();
    let why = match tokio::time::timeout(PROBE_TIMEOUT, output).await {
        // Another thread has started a process while the file was open.
        Ok(Err(e)) if e.kind() == io::ErrorKind::ExecutableFileBusy => return Err(e.into()),
        Ok(Err(e)) => e.to_string(),
        Err(_) => "it hangs".to_owned(),
        Ok(Ok(output)) => {
            let text =
                String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
            let first = text.lines().next().unwrap_or_default();
            if output.status.success() && first.ends_with(&format!("+kontiki{version}")) {
                return Ok(());
            }
            format!(
                "`kontiki version` ends with {} and prints {:?}",
                output.status,
                first.chars().take(200).collect::<String>()
            )
        }
    };
    Err(StageError::Refused(format!(
        "its binary does not start: {why}"
    )))
}

/// Makes the next boot of the node image try a release.
pub(crate) async fn prepare_reboot(dirs: &UpdaterDirs, version: &str) -> Result<(), String> {
    if dirs.version_in_other_slot().as_deref() == Some(version) {
        return bootloader::try_other_slot().map_err(|e| e.to_string());
    }
    let write = async || -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        let dir = dirs.releases().join(version);
        let [_, other] = launcher::slot_names().ok_or(bootloader::UpgradeError::NoSlots)?;
        let manifest = fs::read(dir.join(MANIFEST_FILE))?;
        let signature = fs::read_to_string(dir.join(SIGNATURE_FILE))?;
        launcher::record_slot(dirs, other, None)?;
        let mut upgrade = OsUpgrade::begin(&manifest, &signature, true)?;
        let mut chunk = vec![0; 1 << 20];
        for (name, part) in [
            (KERNEL_FILE, &mut upgrade.kernel),
            (ROOT_FILE, &mut upgrade.root),
        ] {
            let mut file = tokio::fs::File::open(dir.join(name)).await?;
            while let count @ 1.. = file.read(&mut chunk).await? {
                part.write(&chunk[..count]).await?;
            }
        }
        upgrade.finish().await?;
        Ok(launcher::record_slot(dirs, other, Some(version))?)
    };
    write().await.map_err(|e| error_chain(&*e))
}
