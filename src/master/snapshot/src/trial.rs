//! Proves a snapshot: restores it into a scratch store, and reads every object from there.

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures::Stream;
use kontiki_base::files;
use kontiki_raft::backup::{self, BackupSummary, StoppedStore};
use kontiki_raft::{Member, Revision};
use kontiki_storage::encryption::ObjectDecoder;

use crate::error::{Result, SnapshotError};
use crate::keys::RecoveryKeys;
use crate::transfer::{open_backup, read_blocking};

/// What a trial leaves free on the disk, so that the running store never refuses writes for it.
const FREE_BYTES_MIN: u64 = 512 << 20;
/// The maximum number of unreadable objects that are named.
const NAMES_MAX: usize = 10;

/// What a restore of a snapshot has.
#[derive(Debug, Default)]
pub(crate) struct TrialRestore {
    pub(crate) objects: u64,
    /// The objects that are damaged or cannot be decrypted, which they are in the cluster too.
    pub(crate) unreadable: u64,
    pub(crate) first_unreadable: Vec<String>,
}

/// Whether the disk of `dir` has room for the state in its log and in its tables.
pub(crate) fn has_room(dir: &Path, snapshot: &BackupSummary) -> bool {
    let disk = rustix::fs::statvfs(dir.parent().unwrap_or(dir));
    disk.is_ok_and(|disk| disk.f_bavail * disk.f_frsize > 2 * snapshot.data_bytes + FREE_BYTES_MIN)
}

/// Removes the scratch store, which an interrupted trial leaves.
pub(crate) fn clean_up(dir: &Path) -> Result<()> {
    files::ignore_not_found(std::fs::remove_dir_all(dir))
        .map_err(|error| SnapshotError::Scratch(dir.to_owned(), error))
}

/// Restores a snapshot in `dir`, which is removed afterwards.
pub(crate) async fn restore(
    chunks: impl Stream<Item = io::Result<Bytes>> + Send + Unpin,
    keys: RecoveryKeys,
    dir: PathBuf,
) -> Result<TrialRestore> {
    read_blocking(chunks, move |input| {
        clean_up(&dir)?;
        // A thread of the runtime's pool would keep the low priority.
        let restore = || {
            crate::source::lower_thread_priority();
            restore_and_read(input, &keys, &dir)
        };
        let result = std::thread::scope(|threads| threads.spawn(restore).join());
        let result = result.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        clean_up(&dir).and(result)
    })
    .await
}

fn restore_and_read(
    input: Box<dyn io::Read + Send>,
    keys: &RecoveryKeys,
    dir: &Path,
) -> Result<TrialRestore> {
    let snapshot = open_backup(input, keys)?;
    let mut decoder = ObjectDecoder::new(&snapshot.section.keys.peer_ca_keys_pem())?;
    std::fs::create_dir(dir).map_err(|error| SnapshotError::Scratch(dir.to_owned(), error))?;
    let store = dir.join("store");
    let restored = backup::restore(snapshot.reader, &store, Member::default(), Revision::ZERO)?;
    let (mut trial, mut found) = (TrialRestore::default(), 0);
    StoppedStore::open(&store)?.for_each(|key, value| {
        found += 1;
        let Some(name) = decoder.observe(key, value) else {
            return;
        };
        trial.objects += 1;
        if decoder.decode(key, value).is_none() {
            trial.unreadable += 1;
            if trial.first_unreadable.len() < NAMES_MAX {
                trial.first_unreadable.push(name.to_string());
            }
        }
    })?;
    decoder.finish()?;
    let expected = restored.summary.records;
    if found != expected {
        return Err(SnapshotError::KeysLost { found, expected });
    }
    Ok(trial)
}

#[cfg(test)]
mod tests {
    use kontiki_membership::ClusterSettings;
    use kontiki_pki::{ClusterKeys, EncryptionKey};
    use kontiki_raft::{Op, RaftStore, Store, StoreConfig, Txn};

    use super::*;
    use crate::KeysAndSettingsSection;
    use crate::source::SnapshotSource;

    /// A trial restore of a snapshot with these keys and values. Its checksums are right.
    async fn trial_of(rows: &[(&'static str, &'static [u8])]) -> Result<TrialRestore> {
        let dir = tempfile::tempdir().expect("a directory");
        let store = RaftStore::open(StoreConfig::new(dir.path().join("store"), "c")).await;
        let store = std::sync::Arc::new(store.expect("a store"));
        let put = |(key, value): &(&'static str, &'static [u8])| Op::Put {
            key: Bytes::from_static(key.as_bytes()),
            value: Bytes::from_static(value),
            ttl: None,
        };
        let (preconditions, ops) = (Vec::new(), rows.iter().map(put).collect());
        store.txn(Txn { preconditions, ops }).await.expect("put");
        let source = SnapshotSource::new(store.clone(), "test".into(), || {
            let (keys, key) = (ClusterKeys::create()?, EncryptionKey::generate()?);
            let section = KeysAndSettingsSection::encode(&keys, &ClusterSettings::fake(), &key)?;
            Ok((section, key))
        });
        let snapshot = source.start_snapshot()?;
        let scratch = dir.path().join("trial");
        std::fs::create_dir_all(scratch.join("store/left by a crash")).expect("made");
        let trial = restore(snapshot.chunks, snapshot.key.into(), scratch.clone()).await;
        assert!(!scratch.exists());
        store.shutdown().await;
        trial
    }

    #[tokio::test]
    async fn a_trial_finds_what_checksums_do_not() {
        let trial = trial_of(&[
            ("/leader", b"no object"),
            ("/registry/core/pods/a/cut", b"\x01\x01\0{\"metadata\":{"),
            ("/registry/core/pods/a/ok", b"\x01\x01\0{\"metadata\":{}}"),
            ("/registry/core/secrets/a/foreign", &[2; 200]),
        ]);
        let trial = trial.await.expect("restored");
        assert_eq!((trial.objects, trial.unreadable), (3, 2));
        assert_eq!(trial.first_unreadable, ["pods a/cut", "secrets a/foreign"]);

        let keys = br#"{"version": 1, "keys": [{"id": "1", "created": "2026-01-01T00:00:00Z", "encrypted": ""}]}"#;
        let error = trial_of(&[("/encryption/keys", keys)]).await;
        let error = error.expect_err("no Secret could be read").to_string();
        assert!(error.contains("with another peer-ca.key"), "{error}");
    }
}
