//! [`Contents`]: the newest value of each key, which the readers of all sources fill.

use std::collections::{BTreeMap, HashSet};
use std::path::Path;
use std::time::Duration;

use crate::error::Result;
use crate::scratch::{Extent, ScratchFile};

/// What a source says about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SourceFacts {
    /// The revision of the last write.
    pub revision: u64,
    /// As `3.5.0`; `None` for kine.
    pub etcd_version: Option<String>,
    /// The names of etcd's members. If there are several, a stopped one can be behind the others,
    /// unless all API servers were stopped before it.
    pub etcd_members: Vec<String>,
    /// The number of writes that were only in etcd's WAL.
    pub replayed_writes: u64,
    /// Whether the server was running. Such a copy is not imported, as it lacks later writes.
    pub is_in_use: bool,
}

/// What is known of a key beside its value.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct KeyMetadata {
    pub(crate) create_revision: i64,
    pub(crate) mod_revision: i64,
    /// The number of writes since its creation.
    pub(crate) version: i64,
    /// The id of its lease; zero for none.
    pub(crate) lease: i64,
}

#[derive(Debug)]
pub(crate) struct Record {
    pub(crate) metadata: KeyMetadata,
    pub(crate) value: Extent,
}

#[derive(Debug)]
pub(crate) struct Contents {
    pub(crate) facts: SourceFacts,
    pub(crate) records: BTreeMap<Vec<u8>, Record>,
    /// The remaining time of each lease.
    pub(crate) leases: BTreeMap<i64, Duration>,
    pub(crate) values: ScratchFile,
    /// The size of the scratch copy of the whole source, if one was needed.
    pub(crate) image_bytes: u64,
    deleted: HashSet<Vec<u8>>,
}

impl Contents {
    pub(crate) fn create(scratch_dir: &Path) -> Result<Contents> {
        Ok(Contents {
            facts: SourceFacts::default(),
            records: BTreeMap::new(),
            leases: BTreeMap::new(),
            values: ScratchFile::create(scratch_dir)?,
            image_bytes: 0,
            deleted: HashSet::new(),
        })
    }

    /// Takes the next write of a history that is read backwards. `None` is a deletion.
    pub(crate) fn add_earlier_write(
        &mut self,
        key: &[u8],
        write: Option<(&[u8], KeyMetadata)>,
    ) -> Result<()> {
        if self.records.contains_key(key) || self.deleted.contains(key) {
            return Ok(());
        }
        match write {
            Some((value, metadata)) => self.put(key, value, metadata)?,
            None => drop(self.deleted.insert(key.to_vec())),
        }
        Ok(())
    }

    pub(crate) fn put(&mut self, key: &[u8], value: &[u8], metadata: KeyMetadata) -> Result<()> {
        let value = self.values.append(value)?;
        self.records
            .insert(key.to_vec(), Record { metadata, value });
        Ok(())
    }
}
