//! Encrypts disks with LUKS 2, through `cryptsetup`.
//!
//! Each disk has the machine's recovery key, which is kept on the state disk. The state disk also
//! has a key that the [TPM](crate::tpm) seals.

use std::io;
use std::path::{Path, PathBuf};

use kontiki_host::command::{CommandError, HostProgram};
use kontiki_pki::files::{self, ReadableBy};
use parking_lot::Mutex;
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

use crate::config_store::{self, ConfigStore};
use crate::{config_volumes, tpm};

/// The label of a disk whose set-up has not been completed. It counts as empty, as its key may have
/// been lost in a power failure.
pub(crate) const INCOMPLETE_LABEL: &str = "kontiki-incomplete";
/// The name of the state disk in the device mapper.
pub(crate) const STATE: &str = "state";
/// The file with the recovery key, beside the stored config.
const KEY_FILE: &str = "recovery-key";
/// The exit code of cryptsetup if no slot of the disk has the key.
const WRONG_KEY_EXIT_CODE: i32 = 2;
const CRYPTSETUP: HostProgram = HostProgram {
    name: "cryptsetup",
    package: "cryptsetup-bin",
};
const ENROLL: HostProgram = HostProgram {
    name: "systemd-cryptenroll",
    package: "systemd-cryptsetup",
};

/// The state disk, while it waits for its recovery key.
static LOCKED_DISK: Mutex<Option<PathBuf>> = Mutex::new(None);

/// A disk cannot be encrypted or decrypted.
#[derive(Debug, thiserror::Error)]
pub enum EncryptionError {
    /// The machine has no TPM.
    #[error("`disks.encryption` needs a TPM 2.0; enable it in the firmware, or remove the field")]
    NoTpm,
    /// The TPM does not release the key.
    #[error(
        "the state disk is locked, as the TPM or the settings of Secure Boot have changed; run `kontiki machine unlock` with its recovery key and the code on its console"
    )]
    Locked,
    /// A further disk has another key.
    #[error(
        "{0} is encrypted with the recovery key of another installation; add this machine's with `cryptsetup luksAddKey`, or erase the disk"
    )]
    ForeignKey(String),
    /// There is nothing to unlock.
    #[error("the state disk is not locked")]
    NotLocked,
    /// There is no recovery key.
    #[error("the state disk is not encrypted, or is still locked")]
    NoRecoveryKey,
    /// A program failed.
    #[error(transparent)]
    Program(#[from] CommandError),
    /// A key cannot be passed on or stored.
    #[error("cannot store the key")]
    File(#[from] kontiki_pki::Error),
    /// The TPM or a new disk cannot be used.
    #[error("cannot use the TPM, or set up the encryption")]
    Io(#[from] io::Error),
}

/// The decrypted device of this name.
pub(crate) fn mapped_device(name: &str) -> PathBuf {
    Path::new("/dev/mapper").join(format!("kontiki-{name}"))
}

/// Whether the state disk is encrypted and open.
pub fn is_active() -> bool {
    mapped_device(STATE).exists()
}

/// The recovery key of this machine.
///
/// # Errors
/// It has none.
pub fn recovery_key() -> Result<String, EncryptionError> {
    files::read(&Path::new(config_store::DIRECTORY).join(KEY_FILE))?
        .ok_or(EncryptionError::NoRecoveryKey)
}

/// 160 random bits, in groups of hexadecimal digits.
pub(crate) fn new_recovery_key() -> String {
    let groups = rand::random::<[u32; 5]>().map(|group| format!("{group:08x}"));
    groups.join("-")
}

/// Encrypts a disk and opens it. It counts as empty until [`complete`].
pub(crate) async fn format(device: &str, name: &str, key: &str) -> Result<(), EncryptionError> {
    if name == STATE && !Path::new(tpm::DEVICE).exists() {
        return Err(EncryptionError::NoTpm);
    }
    // The key is random, so a slow derivation adds nothing.
    let arguments = "luksFormat --batch-mode --type=luks2 --pbkdf=pbkdf2 --pbkdf-force-iterations=1000 --luks2-keyslots-size=2m --key-file=- --label";
    let arguments: Vec<&str> = arguments
        .split(' ')
        .chain([INCOMPLETE_LABEL, device])
        .collect();
    CRYPTSETUP.run(&arguments, key.as_bytes()).await?;
    if name == STATE {
        seal(device, key).await?;
    }
    open(device, name, Some(key)).await
}

/// Closes a disk, if it is open.
pub(crate) async fn close(name: &str) -> Result<(), EncryptionError> {
    if mapped_device(name).exists() {
        CRYPTSETUP
            .run(&["close", &format!("kontiki-{name}")], b"")
            .await?;
    }
    Ok(())
}

/// Ends the set-up of a disk that has a file system. It must get no data before.
pub(crate) async fn complete(device: &str, name: &str, key: &str) -> Result<(), EncryptionError> {
    const MOUNT_POINT: &str = "/run/volumes/new-state";
    if name == STATE {
        config_volumes::create_private_dir(MOUNT_POINT)?;
        let mounted = mount(
            mapped_device(name),
            MOUNT_POINT,
            "xfs",
            MountFlags::empty(),
            None,
        );
        mounted.map_err(io::Error::from)?;
        let dir = config_store::DIRECTORY.replacen("/var", MOUNT_POINT, 1);
        let written = ConfigStore::in_dir(dir.as_ref()).accept_source();
        let written = written
            .and_then(|()| files::write(&Path::new(&dir).join(KEY_FILE), key, ReadableBy::Owner));
        unmount(MOUNT_POINT, UnmountFlags::empty()).map_err(io::Error::from)?;
        written?;
    }
    CRYPTSETUP
        .run(&["config", "--label=kontiki", device], b"")
        .await?;
    Ok(())
}

/// Opens a disk with a key, or else with the TPM, unless it is open.
pub(crate) async fn open(
    device: &str,
    name: &str,
    key: Option<&str>,
) -> Result<(), EncryptionError> {
    if mapped_device(name).exists() {
        return Ok(());
    }
    let source = key.map_or("--token-only", |_| "--key-file=-");
    let arguments = [
        "open",
        "--allow-discards",
        source,
        device,
        &format!("kontiki-{name}"),
    ];
    let opened = CRYPTSETUP.run(&arguments, key.unwrap_or_default().as_bytes());
    match opened.await {
        Err(error) if key.is_none() => {
            tracing::error!(%error, "the TPM does not release the key of the state disk");
            *LOCKED_DISK.lock() = Some(device.into());
            Err(EncryptionError::Locked)
        }
        Err(CommandError::Failed {
            exit_code: Some(WRONG_KEY_EXIT_CODE),
            ..
        }) => Err(EncryptionError::ForeignKey(device.into())),
        other => Ok(other.map(drop)?),
    }
}

/// Opens the state disk with its recovery key, and seals a new key for the next boot.
///
/// # Errors
/// The disk is not locked, or the key is wrong. If only the sealing fails, the disk is open.
pub async fn unlock(key: &str) -> Result<(), EncryptionError> {
    let device = LOCKED_DISK.lock().clone().filter(|_| !is_active());
    let device = device.ok_or(EncryptionError::NotLocked)?;
    let device = device.to_string_lossy();
    let key = key.trim();
    let check = ["open", "--test-passphrase", "--key-file=-", &device];
    CRYPTSETUP.run(&check, key.as_bytes()).await?;
    let sealed = seal(&device, key).await;
    open(&device, STATE, Some(key)).await?;
    sealed
}

async fn seal(device: &str, key: &str) -> Result<(), EncryptionError> {
    // systemd reads no keys from pipes.
    const KEY_COPY: &str = "/run/recovery-key";
    files::write(KEY_COPY.as_ref(), key, ReadableBy::Owner)?;
    let unlock = format!("--unlock-key-file={KEY_COPY}");
    let tpm = format!("--tpm2-device={}", tpm::DEVICE);
    // With an unchanged policy, systemd would keep the key of a TPM that was replaced.
    let wiped = ENROLL.run(&["--wipe-slot=tpm2", device], b"").await;
    let sealed = ENROLL
        .run(&[&unlock, &tpm, &tpm::policy_argument(), device], b"")
        .await;
    std::fs::remove_file(KEY_COPY)?;
    Ok(wiped.and(sealed).map(drop)?)
}
