//! Receives the snapshot and the recovery file of the machine API's `Restore` call.

use kontiki_base::files;
use tokio::io::AsyncWriteExt;
use tokio::sync::{Mutex, MutexGuard};
use tonic::{Status, Streaming};

use super::{MachineControl, RestoreRequest, next_message};

/// On the state disk, as it may not fit into memory.
const SNAPSHOT: &str = "/var/restore.snapshot";
/// In memory, so that a power cut leaves no key beside the snapshot.
const RECOVERY_FILE: &str = "/run/restore.key";

static RUNNING: Mutex<()> = Mutex::const_new(());

/// The files of a restore, which are removed when this is dropped.
pub(super) struct RestoreUpload {
    /// The arguments of `kontiki` that restore them.
    pub(super) arguments: Vec<String>,
    _running: MutexGuard<'static, ()>,
}

impl Drop for RestoreUpload {
    fn drop(&mut self) {
        for file in [SNAPSHOT, RECOVERY_FILE] {
            if let Err(error) = files::ignore_not_found(std::fs::remove_file(file)) {
                tracing::warn!(file, %error, "a file of a restore cannot be removed");
            }
        }
    }
}

pub(super) async fn receive(
    machine: &dyn MachineControl,
    mut requests: Streaming<RestoreRequest>,
) -> Result<RestoreUpload, Status> {
    machine
        .check_is_failed_master()
        .map_err(Status::failed_precondition)?;
    let busy = |_| Status::failed_precondition("another restore is in progress");
    let mut upload = RestoreUpload {
        arguments: vec!["snapshot".to_owned(), "restore".to_owned()],
        _running: RUNNING.try_lock().map_err(busy)?,
    };
    let options = next_message(&mut requests).await?.unwrap_or_default();
    let failed = |e| Status::failed_precondition(format!("cannot store the snapshot: {e}"));
    if options.replace_store {
        upload.arguments.push("--replace-store".to_owned());
    }
    if options.trust_unencrypted {
        upload.arguments.push("--trust-unencrypted".to_owned());
    }
    if !options.recovery_file.is_empty() {
        files::replace(RECOVERY_FILE.as_ref(), &options.recovery_file, 0o600).map_err(failed)?;
        upload
            .arguments
            .push(format!("--recovery-file={RECOVERY_FILE}"));
    }
    if !options.name.is_empty() {
        if options.name.contains('/') || options.name.starts_with('-') {
            return Err(Status::failed_precondition("that is no name of a snapshot"));
        }
        upload.arguments.push(options.name);
        return Ok(upload);
    }
    let mut file = tokio::fs::File::create(SNAPSHOT).await.map_err(failed)?;
    while let Some(chunk) = next_message(&mut requests).await? {
        file.write_all(&chunk.data).await.map_err(failed)?;
    }
    file.flush().await.map_err(failed)?;
    upload.arguments.push(SNAPSHOT.to_owned());
    Ok(upload)
}
