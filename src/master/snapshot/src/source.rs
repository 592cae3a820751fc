//! Takes snapshots of the running store, for the API endpoint and for the schedule.

use std::sync::Arc;

use bytes::Bytes;
use kontiki_backup::{ChunkStream, PipeWriter, pipe};
use kontiki_pki::EncryptionKey;
use kontiki_raft::backup::{BackupError, BackupHeader, BackupOptions, BackupSummary};
use kontiki_raft::{RaftStore, Store};
use tokio::sync::{Semaphore, oneshot};

use crate::envelope::EnvelopeWriter;
use crate::error::{Result, SnapshotError};

/// The maximum number of concurrent snapshots; further ones are refused.
const CONCURRENT_MAX: usize = 2;
/// The nice value of the thread that reads the store.
const NICE: i32 = 10;

/// An encoded [`crate::KeysAndSettingsSection`], and the key that encrypts the snapshot.
pub type SectionAndKey = (Bytes, EncryptionKey);

/// Takes snapshots of a store.
pub struct SnapshotSource {
    store: Arc<RaftStore>,
    program: String,
    encode_cluster_section: Box<dyn Fn() -> Result<SectionAndKey> + Send + Sync>,
    permits: Arc<Semaphore>,
}

/// A snapshot that is being taken.
pub struct SnapshotStream {
    /// Receives the header once the store has been opened for reading.
    pub header: oneshot::Receiver<BackupHeader>,
    /// The data. It ends with an error if the snapshot fails.
    pub chunks: ChunkStream,
    /// The key that encrypts it.
    pub key: EncryptionKey,
}

impl SnapshotSource {
    /// `program` names this program and its version in each snapshot. `section` returns the part of
    /// a snapshot with the cluster's keys and settings.
    pub fn new(
        store: Arc<RaftStore>,
        program: String,
        section: impl Fn() -> Result<SectionAndKey> + Send + Sync + 'static,
    ) -> SnapshotSource {
        SnapshotSource {
            store,
            program,
            encode_cluster_section: Box::new(section),
            permits: Arc::new(Semaphore::new(CONCURRENT_MAX)),
        }
    }

    /// The cluster's id.
    pub fn cluster_id(&self) -> &str {
        self.store.cluster_id()
    }

    /// The size of the keys and values, which a snapshot has if they do not compress.
    pub(crate) fn state_bytes(&self) -> u64 {
        self.store.metrics().state_bytes
    }

    /// Starts a snapshot.
    ///
    /// # Errors
    /// Too many snapshots are being taken, the cluster's keys cannot be encrypted, or the thread
    /// cannot be started.
    pub fn start_snapshot(&self) -> Result<SnapshotStream> {
        let Ok(permit) = self.permits.clone().try_acquire_owned() else {
            return Err(SnapshotError::Busy(CONCURRENT_MAX));
        };
        let store = self.store.clone();
        spawn(
            self.program.clone(),
            (self.encode_cluster_section)()?,
            move |options, begin| {
                let result = store.back_up(options, begin);
                drop(permit);
                result
            },
        )
    }
}

/// Called with the header of the snapshot; returns the writer for its data.
pub type HeaderCallback<'a> =
    Box<dyn FnOnce(&BackupHeader) -> &'a mut EnvelopeWriter<PipeWriter> + 'a>;

/// Takes a snapshot on its own thread, at low priority.
///
/// # Errors
/// The thread cannot be started.
pub fn spawn(
    program: String,
    (section, key): SectionAndKey,
    back_up: impl FnOnce(&BackupOptions, HeaderCallback<'_>) -> Result<BackupSummary, BackupError>
    + Send
    + 'static,
) -> Result<SnapshotStream> {
    let (writer, chunks) = pipe();
    let mut writer = EnvelopeWriter::new(writer, key.clone());
    let (header_sender, header) = oneshot::channel();
    let options = BackupOptions {
        program,
        section: Some(section),
    };
    let work = move || {
        lower_thread_priority();
        let out = &mut writer;
        let begin: HeaderCallback<'_> = Box::new(move |header| {
            // The API endpoint does not wait for the header.
            let _ = header_sender.send(header.clone());
            out.set_header(header.clone());
            out
        });
        let finished = back_up(&options, begin)
            .map_err(SnapshotError::from)
            .and_then(|_| {
                writer
                    .finish()
                    .and_then(PipeWriter::finish)
                    .map_err(SnapshotError::Interrupted)
            });
        if let Err(error) = finished {
            tracing::warn!(
                error = kontiki_base::error_chain(&error),
                "a snapshot failed"
            );
        }
    };
    std::thread::Builder::new()
        .name("snapshot".to_owned())
        .spawn(work)
        .map_err(SnapshotError::Thread)?;
    Ok(SnapshotStream {
        header,
        chunks,
        key,
    })
}

pub(crate) fn lower_thread_priority() {
    // On Linux this sets the priority of the thread, not of the process.
    if let Err(error) = rustix::process::setpriority_process(None, NICE) {
        tracing::debug!(%error, "cannot lower the priority of the snapshot thread");
    }
}
