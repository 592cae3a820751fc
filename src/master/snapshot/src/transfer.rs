//! Copies, verifies and restores streams of snapshot data.

use std::io::{self, Read};
use std::path::PathBuf;

use bytes::Bytes;
use futures::{Stream, StreamExt};
use kontiki_backup::{SnapshotName, Upload, blocking_reader};
use kontiki_membership::cluster_version;
use kontiki_pki::encryption::KeyId;
use kontiki_raft::backup::{self, BackupHeader, BackupReader, BackupSummary, Restored};
use kontiki_raft::{Member, Revision};

use crate::envelope;
use crate::error::{Result, SnapshotError};
use crate::keys::RecoveryKeys;
use crate::section::KeysAndSettingsSection;

/// Copies a snapshot to its destination, and completes the upload. `on_chunk` gets the bytes of
/// each chunk.
///
/// # Errors
/// The source or the destination fails; no partial snapshot remains.
pub async fn copy(
    mut chunks: impl Stream<Item = io::Result<Bytes>> + Unpin,
    mut upload: Upload,
    mut on_chunk: impl FnMut(usize),
) -> Result<()> {
    let copied = async {
        while let Some(chunk) = chunks.next().await {
            let chunk = chunk.map_err(SnapshotError::Interrupted)?;
            on_chunk(chunk.len());
            upload.write(chunk).await?;
        }
        Ok(())
    };
    if let Err(error) = copied.await {
        upload.abort().await;
        return Err(error);
    }
    Ok(upload.finish().await?)
}

/// A snapshot that has been read to its end.
#[derive(Debug)]
pub struct VerifiedSnapshot {
    /// Its contents in numbers.
    pub summary: BackupSummary,
    /// The cluster's keys and settings.
    pub section: KeysAndSettingsSection,
    /// The oldest release that reads it; `None` if its cluster had no version.
    pub cluster_version: Option<String>,
    /// The key that has authenticated it; `None` if an administrator vouches for it.
    pub authenticated_by: Option<KeyId>,
}

/// A snapshot that has been read up to its first record.
pub(crate) struct OpenedBackup {
    pub(crate) reader: BackupReader<Box<dyn Read>>,
    pub(crate) section: KeysAndSettingsSection,
    pub(crate) authenticated_by: Option<KeyId>,
}

pub(crate) fn open_backup(mut input: Box<dyn Read>, keys: &RecoveryKeys) -> Result<OpenedBackup> {
    let magic = envelope::read_magic(&mut input)?;
    let is_trusted =
        keys.trusts_unencrypted && kontiki_migrations::snapshot::lacks_envelope(&magic);
    let input = io::Cursor::new(magic).chain(input);
    let (content, authenticated_by): (Box<dyn Read>, _) = if is_trusted {
        (Box::new(input), None)
    } else {
        let envelope = envelope::open(input)?;
        let (id, _) = envelope.key_and_header()?;
        let key = keys.find(&id.to_string())?;
        (Box::new(envelope.decrypt(key)), Some(id))
    };
    let reader = BackupReader::open(content)?;
    let section = reader.section().ok_or(SnapshotError::NoKeys)?;
    Ok(OpenedBackup {
        section: KeysAndSettingsSection::decode(section, keys)?,
        reader,
        authenticated_by,
    })
}

/// Verifies a whole snapshot.
///
/// # Errors
/// The snapshot is damaged or forged, or its key is missing.
pub async fn verify(
    chunks: impl Stream<Item = io::Result<Bytes>> + Send + Unpin,
    keys: RecoveryKeys,
) -> Result<VerifiedSnapshot> {
    read_blocking(chunks, move |input| {
        let backup = open_backup(input, &keys)?;
        let mut version = None;
        let summary = backup.reader.for_each(|key, value| {
            if key == cluster_version::KEY.as_bytes() {
                version = Some(String::from_utf8_lossy(value).into_owned());
            }
        })?;
        Ok(VerifiedSnapshot {
            summary,
            cluster_version: version,
            section: backup.section,
            authenticated_by: backup.authenticated_by,
        })
    })
    .await
}

/// Checks without its key that a snapshot is whole. Returns its size, and the id of the key that a
/// restore needs.
///
/// # Errors
/// The snapshot is damaged.
pub async fn verify_checksum(
    chunks: impl Stream<Item = io::Result<Bytes>> + Send + Unpin,
) -> Result<(u64, KeyId)> {
    read_blocking(chunks, |input| {
        let reader = envelope::open(input)?;
        let (key, _) = reader.key_and_header()?;
        let bytes = reader.verify_checksum().map_err(SnapshotError::Envelope)?;
        Ok((bytes, key))
    })
    .await
}

/// Creates the store of the first member of a new cluster from a snapshot, which [`verify`] has
/// found to be `authenticated_by` a key. `replaced` is the revision of the former store, or zero.
///
/// # Errors
/// The snapshot is damaged, or the directory is not empty. No store is created then.
pub async fn restore(
    chunks: impl Stream<Item = io::Result<Bytes>> + Send + Unpin,
    (keys, authenticated_by): (RecoveryKeys, Option<KeyId>),
    store: PathBuf,
    member: Member,
    replaced: Revision,
) -> Result<Restored> {
    read_blocking(chunks, move |input| {
        let backup = open_backup(input, &keys)?;
        if backup.authenticated_by != authenticated_by {
            return Err(SnapshotError::Envelope(io::Error::other(
                "it was replaced after it had been verified",
            )));
        }
        Ok(backup::restore(backup.reader, &store, member, replaced)?)
    })
    .await
}

/// Reads a stream synchronously, outside of the async runtime.
pub(crate) async fn read_blocking<S, T>(
    chunks: S,
    read: impl FnOnce(Box<dyn Read + Send>) -> Result<T> + Send + 'static,
) -> Result<T>
where
    S: Stream<Item = io::Result<Bytes>> + Send + Unpin,
    T: Send + 'static,
{
    // `input` is the reading end of a pipe, and `feed` is the future that writes the chunks into
    // it.
    let (input, feed) = blocking_reader(chunks);
    let reading = tokio::task::spawn_blocking(move || read(Box::new(input)));
    let ((), result) = tokio::join!(feed, reading);
    result?
}

/// The name of a snapshot in its destination.
pub fn snapshot_name(header: &BackupHeader) -> SnapshotName {
    let created = i64::try_from(header.created_ms).unwrap_or(0);
    let time = jiff::Timestamp::from_millisecond(created).unwrap_or_default();
    SnapshotName::new(&header.cluster, time, header.revision.0)
}

/// Formats a number of bytes, as `1.5 KiB`.
pub fn format_size(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["B", "KiB", "MiB", "GiB", "TiB"];
    let mut value = bytes as f64;
    let mut unit = 0;
    while value >= 1024.0 && unit + 1 < UNITS.len() {
        value /= 1024.0;
        unit += 1;
    }
    if unit == 0 {
        format!("{bytes} B")
    } else {
        format!("{value:.1} {}", UNITS[unit])
    }
}
