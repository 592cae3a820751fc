//! Reads copies back, and removes the blobs that none needs.

use std::collections::{HashMap, HashSet};

use rand::seq::SliceRandom;

use crate::backend::FileKind;
use crate::error::{Error, Result};
use crate::id::Id;
use crate::index::{BlobKey, BlobKind, Index, Pack, PackedBlob};
use crate::packer::Packer;
use crate::repository::{BlobDecoder, Repository, TreeReader, missing_blob};
use crate::tree;
use crate::work::{Priority, Progress, in_parallel};

/// Of the packs that were read back earlier, so many are read again, and one in
/// [`SAMPLE_SHARE`] more.
const SAMPLE_PACKS: usize = 4;
const SAMPLE_SHARE: usize = 50;
/// A pack of which no more is needed is repacked.
const USED_PERCENT_MIN: u64 = 50;
/// With more index files, they are merged even if no pack is removed.
const INDEX_FILES_MAX: usize = 32;

/// The blobs below these trees. All of them are in the index.
fn used_blobs(
    (repository, index): (&Repository, &Index),
    trees: &[Id],
    progress: &Progress,
) -> Result<HashSet<BlobKey>> {
    let mut reader = TreeReader::new(repository, index);
    let mut used = HashSet::from_iter(trees.iter().map(|id| (BlobKind::Tree, *id)));
    let mut unread = trees.to_vec();
    while let Some(id) = unread.pop() {
        progress.check()?;
        for key in tree::references(&reader.read(id)?)? {
            index.find(key).ok_or_else(|| missing_blob(key.1))?;
            if used.insert(key) && key.0 == BlobKind::Tree {
                unread.push(key.1);
            }
        }
    }
    Ok(used)
}

/// The packs that are missing, or have a blob that cannot be read.
fn damaged_packs(repository: &Repository, packs: &[&Pack], progress: &Progress) -> Result<Vec<Id>> {
    let bytes = |pack: &Pack| pack.blobs.last().map_or(0, |blob| blob.range().end);
    progress.begin(packs.iter().map(|pack| bytes(pack)).sum());
    let found = in_parallel(packs, Priority::Background, progress, |queue| {
        let (mut decoder, mut damaged) = (BlobDecoder::new(repository), Vec::new());
        while let Some(pack) = queue.next()? {
            let is_whole = match repository.read(FileKind::Pack.file(pack.id), None) {
                Ok(content) => {
                    let mut blobs = pack.blobs.iter();
                    Id::of(&content) == pack.id
                        && blobs.all(|blob| decoder.decode((&pack.id, blob), &content, 0).is_ok())
                }
                Err(Error::Damaged(_)) => false,
                Err(e) => return Err(e),
            };
            damaged.extend((!is_whole).then_some(pack.id));
            progress.advance(bytes(pack));
        }
        Ok(damaged)
    })?;
    Ok(found.concat())
}

/// Checks that a copy can be restored: all of its blobs are in the index and all packs exist. The
/// packs that are not `proven` are read back, and a sample of the others.
///
/// # Errors
/// [`Error::Damaged`] if a pack is damaged. Its lost blobs have then left the index, so that the
/// next copy stores them again, which also mends the earlier copies that share them.
pub fn check(
    repository: &Repository,
    tree: Id,
    proven: &HashSet<Id>,
    progress: &Progress,
) -> Result<()> {
    let index = repository.index()?;
    let sizes: HashMap<Id, u64> = repository.list(FileKind::Pack)?.into_iter().collect();
    let is_plausible = |pack: &Pack| {
        let end = pack.blobs.last().map_or(0, |blob| blob.range().end);
        let is_data = pack.blobs.iter().all(|blob| blob.kind == BlobKind::Data);
        is_data && proven.contains(&pack.id) && sizes.get(&pack.id).is_some_and(|size| *size > end)
    };
    let (mut old, mut chosen): (Vec<_>, Vec<_>) = index.packs.iter().partition(|p| is_plausible(p));
    old.shuffle(&mut rand::rng());
    chosen.extend(old.iter().take(SAMPLE_PACKS + old.len() / SAMPLE_SHARE));
    let damaged = damaged_packs(repository, &chosen, progress)?;
    if let Some(first) = damaged.first() {
        let why = format!(
            "{} is missing or changed",
            FileKind::Pack.file(*first).path()
        );
        rewrite(
            repository,
            index,
            &HashSet::from_iter(damaged),
            None,
            progress,
        )?;
        return Err(Error::Damaged(why));
    }
    used_blobs((repository, &index), &[tree], progress).map(drop)
}

/// Removes the blobs that no snapshot needs, from packs that have more of them than of others.
/// Nothing else may use the repository meanwhile.
///
/// # Errors
/// A snapshot cannot be read, or lacks a blob. No pack is removed then.
pub fn prune(repository: &Repository, progress: &Progress) -> Result<()> {
    let mut trees = Vec::new();
    for (id, _) in repository.list(FileKind::Snapshot)? {
        trees.push(repository.snapshot(id)?.tree);
    }
    let mut index = repository.index()?;
    let used = used_blobs((repository, &index), &trees, progress)?;
    // Interrupted copies have left these.
    for (id, _) in repository.list(FileKind::Pack)? {
        if !index.has_pack(&id) {
            repository.remove(FileKind::Pack.file(id))?;
        }
    }
    // Unused packs go first, which makes room for the repacking of the others.
    for used_percent_max in [0, USED_PERCENT_MIN] {
        let is_wasteful = |pack: &&Pack| {
            let bytes = |blob: &PackedBlob| u64::from(blob.length);
            let needed = pack.blobs.iter().filter(|blob| used.contains(&blob.key()));
            let all: u64 = pack.blobs.iter().map(bytes).sum();
            needed.map(bytes).sum::<u64>() * 100 <= all * used_percent_max
        };
        let wasteful = HashSet::from_iter(index.packs.iter().filter(is_wasteful).map(|p| p.id));
        let files_max = INDEX_FILES_MAX + index.packs.len() / 16;
        if !wasteful.is_empty() || index.is_damaged || index.files.len() > files_max {
            rewrite(repository, index, &wasteful, Some(&used), progress)?;
            index = repository.index()?;
        }
    }
    Ok(())
}

/// Replaces some packs by new ones with those of their blobs that are readable and `used`, and
/// replaces the index.
fn rewrite(
    repository: &Repository,
    index: Index,
    replaced: &HashSet<Id>,
    used: Option<&HashSet<BlobKey>>,
    progress: &Progress,
) -> Result<()> {
    let packer = Packer::new(repository.clone(), HashSet::new());
    let (old, kept): (Vec<_>, Vec<_>) = index
        .packs
        .into_iter()
        .partition(|p| replaced.contains(&p.id));
    in_parallel(&old, Priority::Background, progress, |queue| {
        let mut decoder = BlobDecoder::new(repository);
        let (mut data, mut trees) = (packer.writer()?, packer.writer()?);
        while let Some(pack) = queue.next()? {
            let blobs = pack.blobs.iter();
            let blobs = Vec::from_iter(blobs.filter(|b| used.is_none_or(|u| u.contains(&b.key()))));
            if blobs.is_empty() {
                continue;
            }
            let content = match repository.read(FileKind::Pack.file(pack.id), None) {
                Err(Error::Damaged(_)) if used.is_none() => continue,
                read => read?,
            };
            for blob in blobs {
                match (decoder.decode((&pack.id, blob), &content, 0), blob.kind) {
                    // Only a pack that is known to be damaged may lose blobs.
                    (Err(e), _) if used.is_some() => return Err(e),
                    (Err(_), _) => {}
                    (Ok(_), _) if !packer.claim(blob.key()) => {}
                    (Ok(block), BlobKind::Data) => data.add(blob.key(), &block)?,
                    (Ok(text), BlobKind::Tree) => trees.add(blob.key(), &text)?,
                }
            }
        }
        data.flush().and_then(|()| trees.flush())
    })?;
    kept.into_iter().try_for_each(|pack| packer.index(pack))?;
    packer.flush()?;
    let indexes = index.files.iter().map(|id| FileKind::Index.file(*id));
    let packs = replaced.iter().map(|id| FileKind::Pack.file(*id));
    indexes
        .chain(packs)
        .try_for_each(|file| repository.remove(file))
}
