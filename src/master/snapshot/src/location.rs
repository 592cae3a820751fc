//! [`SnapshotLocation`]: finds a snapshot by its path or URL, or the newest whole one of a
//! directory or bucket.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::path::Path;

use bytes::Bytes;
use futures::stream::BoxStream;
use kontiki_backup::{BackupDestination, BucketOptions, SnapshotEntry};
use kontiki_base::error_chain;

use crate::error::{Result, SnapshotError};
use crate::keys::RecoveryKeys;
use crate::transfer::{self, VerifiedSnapshot};

/// Where a snapshot is. It is displayed as a path or URL.
#[derive(Debug)]
pub struct SnapshotLocation {
    /// Its directory or bucket.
    pub destination: BackupDestination,
    /// Its name there.
    pub name: String,
}

impl fmt::Display for SnapshotLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.destination, self.name)
    }
}

impl SnapshotLocation {
    /// The location of a file.
    ///
    /// # Errors
    /// The path has no file name.
    pub fn of_file(file: &Path) -> Result<SnapshotLocation> {
        let absolute = std::path::absolute(file).unwrap_or_default();
        let (Some(directory), Some(name)) = (absolute.parent(), absolute.file_name()) else {
            return Err(SnapshotError::NotAFile(file.to_owned()));
        };
        let directory = directory.to_string_lossy();
        Ok(SnapshotLocation {
            destination: BackupDestination::open(&directory, &BucketOptions::default())?,
            name: name.to_string_lossy().into_owned(),
        })
    }

    /// Whether the text is neither a path nor a URL, and so a name in a master's destination.
    pub fn is_name(text: &str) -> bool {
        !text.contains('/') && !Path::new(text).exists()
    }

    /// Finds and verifies a file, or `s3://BUCKET/PREFIX/NAME.snapshot`. A directory or a prefix
    /// stands for its newest whole snapshot that these keys open.
    ///
    /// # Errors
    /// The destination cannot be read, or has no such snapshot.
    pub async fn find(
        text: &str,
        bucket: &BucketOptions,
        keys: &RecoveryKeys,
    ) -> Result<(SnapshotLocation, VerifiedSnapshot)> {
        let verified = async |location: SnapshotLocation| {
            let snapshot = location.verify(keys).await?;
            Ok((location, snapshot))
        };
        let open = |destination: &str| BackupDestination::open(destination, bucket);
        let destination = match text.rsplit_once('/').filter(|_| text.contains("://")) {
            Some((prefix, name)) if name.ends_with(".snapshot") => {
                let (destination, name) = (open(prefix)?, name.to_owned());
                return verified(SnapshotLocation { destination, name }).await;
            }
            Some(_) => open(text)?,
            None if Path::new(text).is_dir() => {
                open(&SnapshotLocation::of_file(text.as_ref())?.to_string())?
            }
            None => return verified(SnapshotLocation::of_file(text.as_ref())?).await,
        };
        let newest = SnapshotLocation::newest_whole(destination, keys, |_| true).await?;
        newest.ok_or_else(|| SnapshotError::NoneWhole(text.to_owned()))
    }

    /// The newest snapshot that is whole and wanted. Newer ones that cannot be read are logged.
    ///
    /// # Errors
    /// The destination cannot be read, or has such snapshots of several clusters.
    pub async fn newest_whole(
        destination: BackupDestination,
        keys: &RecoveryKeys,
        is_wanted: impl Fn(&VerifiedSnapshot) -> bool,
    ) -> Result<Option<(SnapshotLocation, VerifiedSnapshot)>> {
        // `--trust-unencrypted` counts only for a file that is named.
        let keys = keys.clone().trusting_unencrypted(false);
        let mut entries = destination.list().await?;
        // Revisions compare only within one id. A time can come from a clock that was wrong.
        entries.sort_by_key(|e| Reverse((e.name.revision, e.name.time)));
        let mut newest = BTreeMap::new();
        for SnapshotEntry { name, .. } in entries {
            if newest.contains_key(&name.cluster) {
                continue;
            }
            match transfer::verify(destination.read(&name.to_string()).await?, keys.clone()).await {
                Ok(snapshot) if is_wanted(&snapshot) => {
                    newest.insert(name.cluster.clone(), (name, snapshot));
                }
                Ok(_) => {}
                Err(error) => tracing::warn!("{name} is skipped: {}", error_chain(&error)),
            }
        }
        // Nothing in a snapshot tells a cluster's successor from a rehearsal of its restore.
        if newest.len() > 1 {
            return Err(SnapshotError::SeveralClusters {
                destination: destination.to_string(),
                newest: newest.into_values().map(|(name, _)| name).collect(),
            });
        }
        Ok(newest.into_values().next().map(|(name, snapshot)| {
            let name = name.to_string();
            (SnapshotLocation { destination, name }, snapshot)
        }))
    }

    /// The data of the snapshot.
    ///
    /// # Errors
    /// It does not exist, or cannot be read.
    pub async fn read(&self) -> Result<BoxStream<'static, io::Result<Bytes>>> {
        Ok(self.destination.read(&self.name).await?)
    }

    /// Verifies the whole snapshot.
    ///
    /// # Errors
    /// It cannot be read, is damaged or forged, or its key is missing.
    pub async fn verify(&self, keys: &RecoveryKeys) -> Result<VerifiedSnapshot> {
        let verified = transfer::verify(self.read().await?, keys.clone()).await;
        verified.map_err(|e| SnapshotError::At(self.to_string(), Box::new(e)))
    }
}
