//! [`Copier`]: copies a directory in passes, each of which stores what has changed since the last.

mod read;
mod walk;

use std::collections::{HashMap, HashSet};
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use jiff::{SignedDuration, Timestamp};
use kontiki_base::inodes::XattrOwner;
use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};
use crate::id::Id;
use crate::index::{BlobKey, BlobKind, Index};
use crate::manifest::{Fingerprints, Manifest};
use crate::packer::Packer;
use crate::paths::{PlaceOpener, is_of_host, open_root, read_xattrs};
use crate::repository::{BLOB_BYTES_MAX, Repository};
use crate::tree::{Directory, FileTime, Node};
use crate::work::{Priority, Progress};
use read::{Output, Reader, Reflink, Spool};
use walk::{Draft, Trust, Walk};

/// Small blocks keep the copy of scattered writes small, and large ones the index.
const BLOCK_BYTES: std::ops::RangeInclusive<u64> = 32 << 10..=8 << 20;
const BLOCKS_WANTED: u64 = 1 << 17;
/// The size of blocks changes, which copies everything again, when it is so many times too small.
const BLOCK_TOLERANCE: u64 = 8;
/// Some file systems have times in whole seconds.
const CLOCK_TICK: SignedDuration = SignedDuration::from_millis(1100);
/// A smaller file is read faster than it is cloned.
const REFLINK_BYTES_MIN: u64 = 1 << 20;
/// Each reflink is an open file.
const REFLINKS_MAX: usize = 512;

/// A finished copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopySummary {
    /// Its root tree.
    pub tree: Id,
    /// The tree to which it has only the difference, if it is not complete.
    pub base: Option<Id>,
    /// The size of the blocks of its files.
    pub block_bytes: u64,
    /// The size of its files.
    pub bytes: u64,
    /// What was added to the repository.
    pub stored_bytes: u64,
}

/// Copies one directory. After an error it is of no further use.
pub struct Copier<'a> {
    root: OwnedFd,
    packer: Packer,
    progress: &'a Progress,
    /// The last pass. The repository or the base has all of its blocks.
    latest: Option<Manifest>,
    base: Option<Id>,
    is_difference: bool,
    has_passed: bool,
    fingerprints: Fingerprints,
}

/// The changes of one moment, which are not stored yet.
pub struct Capture<'a> {
    copier: &'a Copier<'a>,
    draft: Draft<'a>,
    spool: Spool,
    reflinks: HashMap<usize, Reflink>,
    block_bytes: u64,
}

fn block_bytes_for(bytes: u64) -> u64 {
    let wanted = (bytes / BLOCKS_WANTED).next_power_of_two();
    wanted.clamp(*BLOCK_BYTES.start(), *BLOCK_BYTES.end())
}

/// Writes dirty pages, and returns the time before which files count as settled. A write through a
/// mapping changes the times of its file only if the page was clean.
fn settle(root: &OwnedFd) -> Result<FileTime> {
    let time = Timestamp::now() - CLOCK_TICK;
    rustix::fs::syncfs(root).map_err(|e| Error::file("sync", ".", e))?;
    Ok((time.as_second(), time.subsec_nanosecond().unsigned_abs()))
}

#[allow(clippy::missing_errors_doc, reason = "see `Error`")]
impl<'a> Copier<'a> {
    /// Makes a complete copy in a repository. `previous` saves reading unchanged files.
    pub fn complete(
        directory: &Path,
        (repository, index): (&Repository, &Index),
        previous: Option<Manifest>,
        progress: &'a Progress,
    ) -> Result<Copier<'a>> {
        let is_stored = |node: &Node| {
            (node.blocks().iter()).all(|id| index.find((BlobKind::Data, *id)).is_some())
        };
        let mut check = |tree: &Arc<Directory>| tree.nodes.iter().all(is_stored).ok_or(());
        let previous = previous.filter(|manifest| manifest.top.visit(&mut check).is_ok());
        Ok(Copier {
            root: open_root(directory)?,
            packer: Packer::new(repository.clone(), index.keys().collect()),
            progress,
            fingerprints: previous.as_ref().map_or_default(|m| m.fingerprints.clone()),
            latest: previous,
            base: None,
            is_difference: false,
            has_passed: false,
        })
    }

    /// Stores only what [`crate::apply`] needs for a directory that equals `base`. restic cannot
    /// read the result.
    pub fn difference(
        directory: &Path,
        repository: &Repository,
        base: Option<Manifest>,
        progress: &'a Progress,
    ) -> Result<Copier<'a>> {
        let root = open_root(directory)?;
        let base = base.filter(|base| !Copier::has_outgrown(base, base.bytes()));
        let trees = base.iter().flat_map(|base| base.top.by_id().into_keys());
        let known: HashSet<BlobKey> = trees.map(|id| (BlobKind::Tree, id)).collect();
        Ok(Copier {
            root,
            packer: Packer::new(repository.clone(), known),
            progress,
            base: base.as_ref().map(Manifest::tree),
            fingerprints: base.as_ref().map_or_default(|m| m.fingerprints.clone()),
            latest: base,
            is_difference: true,
            has_passed: false,
        })
    }

    fn has_outgrown(manifest: &Manifest, bytes: u64) -> bool {
        block_bytes_for(bytes) >= manifest.block_bytes * BLOCK_TOLERANCE
    }

    fn walk(&self, deadline: Option<Instant>) -> Walk<'_> {
        Walk {
            previous: self.latest.as_ref(),
            trust: Trust::SameStatus,
            deadline,
            progress: self.progress,
        }
    }

    fn block_bytes(&self, draft: &Draft<'_>) -> u64 {
        let latest = self.latest.as_ref();
        latest.map_or_else(|| block_bytes_for(draft.bytes), |m| m.block_bytes)
    }

    /// Stores what has changed. With `is_still`, nothing may write to the directory, and the copy
    /// shows one moment; otherwise files may change or vanish meanwhile.
    pub fn pass(&mut self, priority: Priority, is_still: bool) -> Result<()> {
        if !std::mem::replace(&mut self.has_passed, true) && self.base.is_none() {
            (self.latest).take_if(|latest| Copier::has_outgrown(latest, latest.bytes()));
        }
        let settled_before = match (&self.latest, priority) {
            (Some(latest), Priority::Normal) if is_still => latest.settled_before,
            _ => settle(&self.root)?,
        };
        let walk = self.walk(None);
        let mut draft = self.walk(None).run(&self.root)?;
        let reader = Reader {
            root: &self.root,
            walk: &walk,
            block_bytes: self.block_bytes(&draft),
            output: Output::Packs(&self.packer),
            fingerprints: &self.fingerprints,
            is_difference: self.is_difference,
            priority,
            is_still,
            reflinks: &HashMap::new(),
        };
        let count = draft.changed.len();
        reader.read(&mut draft, 0..count)?;
        self.latest = Some(Manifest {
            block_bytes: reader.block_bytes,
            top: draft.finish(),
            settled_before,
            fingerprints: self.fingerprints.clone(),
        });
        Ok(())
    }

    /// Keeps what has changed in `scratch`, a directory on the same file system, and is as fast as
    /// that allows. The writers have to be frozen only until it returns.
    pub fn capture(&self, scratch: &Path, deadline: Instant) -> Result<Capture<'_>> {
        let walk = self.walk(Some(deadline));
        let mut draft = self.walk(Some(deadline)).run(&self.root)?;
        let reflinks = self.reflink_large_files(&draft, scratch, &walk)?;
        let (spool, block_bytes) = (Spool::new(scratch)?, self.block_bytes(&draft));
        let reader = Reader {
            root: &self.root,
            walk: &walk,
            block_bytes,
            output: Output::Spool(&self.packer, &spool, scratch),
            fingerprints: &self.fingerprints,
            is_difference: self.is_difference,
            priority: Priority::Normal,
            is_still: true,
            reflinks: &HashMap::new(),
        };
        let others = (0..draft.changed.len()).filter(|file| !reflinks.contains_key(file));
        reader.read(&mut draft, others)?;
        Ok(Capture {
            copier: self,
            draft,
            spool,
            reflinks,
            block_bytes,
        })
    }

    /// There are none on a file system without reflinks.
    fn reflink_large_files(
        &self,
        draft: &Draft<'_>,
        scratch: &Path,
        walk: &Walk<'_>,
    ) -> Result<HashMap<usize, Reflink>> {
        let files = draft.changed.iter().enumerate();
        let files = files.filter_map(|(i, f)| Some((i, f.position.0, draft.node(f.position)?)));
        let mut large = Vec::from_iter(files.filter(|f| f.2.status.size >= REFLINK_BYTES_MIN));
        large.sort_by_key(|(_, _, node)| std::cmp::Reverse(node.status.size));
        let mut opener = PlaceOpener::new(&self.root, &draft.places);
        let mut reflinks = HashMap::new();
        for (number, place, node) in large.into_iter().take(REFLINKS_MAX) {
            walk.check()?;
            let mut reflink = || {
                let (file, _) = read::open_file(&mut opener, place, node).ok()??;
                let copy = tempfile::tempfile_in(scratch).ok()?;
                rustix::fs::ioctl_ficlone(&copy, &file).ok()?;
                Some((copy, read_xattrs(XattrOwner::Open(file.as_fd())).ok()?))
            };
            // The reader reports an error that is not one of reflinks.
            let Some(reflink) = reflink() else { break };
            reflinks.insert(number, reflink);
        }
        Ok(reflinks)
    }

    /// Stores the trees of the last pass, or of a capture that has followed it.
    ///
    /// # Panics
    /// There was no pass.
    pub fn finish(self, captured: Option<Manifest>) -> Result<(Manifest, CopySummary)> {
        let manifest = captured.or(self.latest).expect("a pass was made");
        let mut writer = self.packer.writer()?;
        manifest.top.visit(&mut |tree| {
            let key = (BlobKind::Tree, tree.id);
            if !self.packer.claim(key) {
                return Ok(());
            }
            let text = tree.encode();
            if text.len() > BLOB_BYTES_MAX {
                return Err(Error::Unsupported {
                    path: String::from_utf8_lossy(&tree.nodes[0].name)
                        .into_owned()
                        .into(),
                    why: "the list of its directory takes more than 512 MiB",
                });
            }
            writer.add(key, &text)
        })?;
        writer.flush()?;
        self.packer.flush()?;
        let summary = CopySummary {
            tree: manifest.tree(),
            base: self.base,
            block_bytes: manifest.block_bytes,
            bytes: manifest.bytes(),
            stored_bytes: self.packer.stored_bytes(),
        };
        Ok((manifest, summary))
    }
}

impl Capture<'_> {
    /// Stores the blocks, and returns what [`Copier::finish`] needs.
    ///
    /// # Errors
    /// The repository fails.
    pub fn store(mut self) -> Result<Manifest> {
        let (copier, walk) = (self.copier, self.copier.walk(None));
        self.spool.store(&copier.packer, &walk)?;
        let reader = Reader {
            root: &copier.root,
            walk: &walk,
            block_bytes: self.block_bytes,
            output: Output::Packs(&copier.packer),
            fingerprints: &copier.fingerprints,
            is_difference: copier.is_difference,
            priority: Priority::Background,
            is_still: true,
            reflinks: &self.reflinks,
        };
        reader.read(&mut self.draft, self.reflinks.keys().copied())?;
        let latest = copier.latest.as_ref();
        Ok(Manifest {
            top: self.draft.finish(),
            block_bytes: self.block_bytes,
            settled_before: latest.map_or_default(|latest| latest.settled_before),
            fingerprints: copier.fingerprints.clone(),
        })
    }
}

/// Reads back a directory to which `manifest` was applied, and compares it. The files and blocks
/// that it has kept of a verified `base` are not read again.
///
/// # Errors
/// [`Error::Differs`] names the first difference.
pub fn verify(
    directory: &Path,
    manifest: &mut Manifest,
    base: Option<&Manifest>,
    priority: Priority,
    progress: &Progress,
) -> Result<()> {
    let root = open_root(directory)?;
    let settled_before = settle(&root)?;
    let walk = || Walk {
        previous: Some(manifest),
        trust: Trust::SameSizeAndMtime,
        deadline: None,
        progress,
    };
    let mut draft = walk().run(&root)?;
    for index in 0..draft.changed.len() {
        let position = draft.changed[index].position;
        let mut path = draft.places.names(position.0);
        path.extend(draft.node(position).map(|node| &*node.name));
        let (old, new) = (base.and_then(|base| base.find(&path)), manifest.find(&path));
        let kept = new.and_then(|new| Node::continued_blocks(old, &new.status));
        draft.changed[index].verified = kept.unwrap_or_default();
    }
    let reader = Reader {
        root: &root,
        walk: &walk(),
        block_bytes: manifest.block_bytes,
        output: Output::Nowhere,
        fingerprints: &manifest.fingerprints,
        is_difference: false,
        priority,
        is_still: true,
        reflinks: &HashMap::new(),
    };
    let count = draft.changed.len();
    reader.read(&mut draft, 0..count)?;
    if let Some(path) = first_difference(&draft.finish(), &manifest.top) {
        let names = path.iter().rev().skip(1);
        let names = names.map(|name| String::from_utf8_lossy(name).into_owned());
        return Err(Error::Differs(names.collect()));
    }
    manifest.settled_before = settled_before;
    Ok(())
}

/// The names on the path of an entry that differs, the last one first.
fn first_difference(found: &Directory, wanted: &Directory) -> Option<Vec<Box<[u8]>>> {
    let mut extra = found
        .nodes
        .iter()
        .filter(|n| wanted.find(&n.name).is_none());
    if let Some(node) = extra.next() {
        return Some(vec![node.name.clone()]);
    }
    wanted.nodes.iter().find_map(|node| {
        let attributes = |node: &Node| (node.status.mode, node.status.uid, node.status.gid);
        let xattrs = |node: &'_ Node| {
            let kept = node.xattrs.iter().filter(|(name, _)| !is_of_host(name));
            Vec::from_iter(kept.cloned())
        };
        let found = found.find(&node.name);
        let found =
            found.filter(|f| attributes(f) == attributes(node) && xattrs(f) == xattrs(node));
        let mut path = match (found, found.and_then(Node::directory), node.directory()) {
            (_, Some(found), Some(wanted)) => first_difference(found, wanted)?,
            (Some(found), ..) if found.content == node.content => return None,
            _ => Vec::new(),
        };
        path.push(node.name.clone());
        Some(path)
    })
}
