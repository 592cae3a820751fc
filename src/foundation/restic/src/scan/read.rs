//! Reads and hashes the blocks of changed files, on several threads.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use kontiki_base::inodes::XattrOwner;
use parking_lot::Mutex;
use rustix::fs::{self, FileType, Mode, OFlags, SeekFrom};
use rustix::io::Errno;
use twox_hash::XxHash3_128;

use super::walk::{ChangedFile, Draft, Walk, is_gone, status_of};
use crate::apply::is_zero;
use crate::error::{Error, Result};
use crate::id::Id;
use crate::index::BlobKind;
use crate::manifest::Fingerprints;
use crate::packer::{PackWriter, Packer};
use crate::paths::{PlaceOpener, ensure_room, read_xattrs};
use crate::tree::{Content, Node, Xattrs};
use crate::work::{Priority, in_parallel};

/// The part of a file that one thread reads at a time.
const PART_BYTES: u64 = 16 << 20;
/// Threads take so many small files at a time, which keeps neighbours in one pack.
const BATCH_FILES: usize = 256;
/// After this time, a capture ends if it would take so many times longer than it may.
const PACE_SAMPLE: Duration = Duration::from_secs(1);
const PACE_TOLERANCE: f64 = 2.0;
/// What a spool leaves free of its disk.
const SPOOL_RESERVED_BYTES: u64 = 64 << 20;

/// Blocks that were read while the writers were frozen, in a file without a name.
pub(super) struct Spool {
    file: File,
    /// The id and the place of each block.
    blocks: Mutex<Vec<(Id, Range<u64>)>>,
}

impl Spool {
    pub(super) fn new(directory: &Path) -> Result<Spool> {
        let file = tempfile::tempfile_in(directory);
        Ok(Spool {
            file: file.map_err(|e| Error::file("create a file in", directory, e))?,
            blocks: Mutex::default(),
        })
    }

    fn add(&self, directory: &Path, id: Id, block: &[u8]) -> Result<()> {
        let mut blocks = self.blocks.lock();
        let start = blocks.last().map_or(0, |(_, range)| range.end);
        let end = start + block.len() as u64;
        blocks.push((id, start..end));
        drop(blocks);
        if start / PART_BYTES != end / PART_BYTES {
            ensure_room(directory, PART_BYTES, SPOOL_RESERVED_BYTES)?;
        }
        let written = self.file.write_all_at(block, start);
        written.map_err(|e| Error::file("write to", directory, e))
    }

    pub(super) fn store(self, packer: &Packer, walk: &Walk<'_>) -> Result<()> {
        let blocks = self.blocks.into_inner();
        let stored = in_parallel(&blocks, Priority::Background, walk.progress, |queue| {
            let (mut writer, mut block) = (packer.writer()?, Vec::new());
            while let Some((id, range)) = queue.next()? {
                block.resize((range.end - range.start) as usize, 0);
                let read = self.file.read_exact_at(&mut block, range.start);
                read.map_err(|e| Error::file("read", "the captured blocks", e))?;
                writer.add((BlobKind::Data, *id), &block)?;
            }
            writer.flush()
        });
        stored.map(drop)
    }
}

/// Where new blocks go.
#[derive(Clone, Copy)]
pub(super) enum Output<'a> {
    Nowhere,
    Packs(&'a Packer),
    /// With the directory of the spool.
    Spool(&'a Packer, &'a Spool, &'a Path),
}

/// A reflink of a changed file, with the attributes of that file.
pub(super) type Reflink = (File, Xattrs);

pub(super) struct Reader<'a> {
    pub(super) root: &'a OwnedFd,
    pub(super) walk: &'a Walk<'a>,
    pub(super) block_bytes: u64,
    pub(super) output: Output<'a>,
    pub(super) fingerprints: &'a Fingerprints,
    /// Whether new blocks need no SHA-256.
    pub(super) is_difference: bool,
    pub(super) priority: Priority,
    /// Whether nothing may change meanwhile.
    pub(super) is_still: bool,
    /// These are read in place of their files, by the number of the changed file.
    pub(super) reflinks: &'a HashMap<usize, Reflink>,
}

/// Some blocks of a changed file.
struct Part {
    file: usize,
    blocks: Range<u64>,
}

/// `None` if the file has vanished. Only the first part has the attributes.
type PartContent = Option<(Vec<Id>, Xattrs)>;

/// Opens the file that a node was made of; `None` if it was removed or replaced.
pub(super) fn open_file(
    opener: &mut PlaceOpener<'_>,
    place: usize,
    node: &Node,
) -> rustix::io::Result<Option<(File, fs::Stat)>> {
    let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    let opened = opener.open(place).and_then(|parent| {
        match fs::openat(parent, &*node.name, flags | OFlags::NOATIME, Mode::empty()) {
            Err(Errno::PERM) => fs::openat(parent, &*node.name, flags, Mode::empty()),
            opened => opened,
        }
    });
    let file = match opened {
        Err(e) if is_gone(e) => return Ok(None),
        opened => opened?,
    };
    let stat = fs::fstat(&file)?;
    let is_file = FileType::from_raw_mode(stat.st_mode) == FileType::RegularFile;
    Ok((is_file && stat.st_ino == node.status.inode).then(|| (file.into(), stat)))
}

/// The id of a block of zeros. Only whole blocks of holes repeat, so there are few lengths.
fn id_of_zeros(length: usize) -> Id {
    static IDS: LazyLock<Mutex<HashMap<usize, Id>>> = LazyLock::new(Mutex::default);
    let compute = || Id::of(&vec![0; length]);
    match length.is_power_of_two() {
        true => *IDS.lock().entry(length).or_insert_with(compute),
        false => compute(),
    }
}

/// What a file has lost since it was listed is read as zeros.
fn read_padded(file: &File, mut block: &mut [u8], mut offset: u64) -> io::Result<()> {
    while !block.is_empty() {
        let length = file.read_at(block, offset)?;
        if length == 0 {
            block.fill(0);
            break;
        }
        (block, offset) = (&mut block[length..], offset + length as u64);
    }
    Ok(())
}

impl Reader<'_> {
    /// Gives the changed files with these numbers their blocks.
    pub(super) fn read(
        &self,
        draft: &mut Draft<'_>,
        files: impl Iterator<Item = usize>,
    ) -> Result<()> {
        let batches = self.batches(draft, files);
        let read = in_parallel(&batches, self.priority, self.walk.progress, |queue| {
            let mut worker = ReadWorker {
                reader: self,
                draft,
                opener: PlaceOpener::new(self.root, &draft.places),
                writer: match self.output {
                    Output::Packs(packer) => Some(packer.writer()?),
                    _ => None,
                },
                block: Vec::new(),
                start: Instant::now(),
            };
            let mut done = Vec::new();
            while let Some(batch) = queue.next()? {
                for part in batch {
                    done.push(((part.file, part.blocks.start), worker.read_part(part)?));
                }
            }
            worker.writer.as_mut().map_or(Ok(()), PackWriter::flush)?;
            Ok(done)
        })?;
        let mut parts = Vec::from_iter(read.into_iter().flatten());
        parts.sort_unstable_by_key(|(key, _)| *key);
        for parts in parts.chunk_by_mut(|a, b| a.0.0 == b.0.0) {
            let slot = draft.slot(draft.changed[parts[0].0.0].position);
            let contents = parts.iter_mut().map(|(_, content)| content.take());
            let whole = contents.reduce(|all, part| {
                let ((mut blocks, xattrs), (more, _)) = all.zip(part)?;
                blocks.extend(more);
                Some((blocks, xattrs))
            });
            *slot = (slot.take().zip(whole.flatten())).map(|(node, (blocks, xattrs))| Node {
                content: Content::File(blocks.into()),
                xattrs,
                ..node
            });
        }
        Ok(())
    }

    fn batches(&self, draft: &Draft<'_>, files: impl Iterator<Item = usize>) -> Vec<Vec<Part>> {
        let part_blocks = PART_BYTES.div_ceil(self.block_bytes);
        let (mut batches, mut batch) = (Vec::new(), Vec::new());
        let (mut batch_bytes, mut total_bytes) = (0, 0_u64);
        for file in files {
            let node = draft.node(draft.changed[file].position);
            let size = node.map_or(0, |node| node.status.size);
            total_bytes = total_bytes.saturating_add(size);
            let count = size.div_ceil(self.block_bytes);
            for start in (0..count.max(1)).step_by(part_blocks as usize) {
                let blocks = start..count.min(start + part_blocks);
                batch.push(Part { file, blocks });
                batch_bytes += size.min(PART_BYTES);
                if batch_bytes >= PART_BYTES || batch.len() >= BATCH_FILES {
                    batches.push(std::mem::take(&mut batch));
                    batch_bytes = 0;
                }
            }
        }
        batches.extend(Some(batch).filter(|batch| !batch.is_empty()));
        self.walk.progress.begin(total_bytes);
        batches
    }
}

struct ReadWorker<'a> {
    reader: &'a Reader<'a>,
    draft: &'a Draft<'a>,
    opener: PlaceOpener<'a>,
    writer: Option<PackWriter<'a>>,
    block: Vec<u8>,
    start: Instant,
}

impl ReadWorker<'_> {
    fn read_part(&mut self, part: &Part) -> Result<PartContent> {
        let (reader, draft) = (self.reader, self.draft);
        let changed = &draft.changed[part.file];
        let Some(node) = draft.node(changed.position) else {
            return Ok(None);
        };
        if let Some((file, xattrs)) = reader.reflinks.get(&part.file) {
            let ids = self.read_blocks((file, true), changed, node, part)?;
            return Ok(Some((ids, xattrs.clone())));
        }
        let path = || draft.places.path(changed.position.0, &node.name);
        let failed = |e| Error::file("read", path(), e);
        let opened = open_file(&mut self.opener, changed.position.0, node).map_err(failed)?;
        let is_same = |stat| status_of(stat).ctime == node.status.ctime;
        if reader.is_still && !opened.as_ref().is_some_and(|(_, stat)| is_same(stat)) {
            return Err(Error::Changed(path()));
        }
        let Some((file, stat)) = opened else {
            return Ok(None);
        };
        let xattrs = match part.blocks.start {
            0 => read_xattrs(XattrOwner::Open(file.as_fd())).map_err(failed)?,
            _ => Xattrs::default(),
        };
        let has_holes = (stat.st_blocks as u64) * 512 < node.status.size;
        let ids = self.read_blocks((&file, has_holes), changed, node, part)?;
        Ok(Some((ids, xattrs)))
    }

    fn read_blocks(
        &mut self,
        (file, may_have_holes): (&File, bool),
        changed: &ChangedFile<'_>,
        node: &Node,
        part: &Part,
    ) -> Result<Vec<Id>> {
        let (reader, draft) = (self.reader, self.draft);
        let mut ids = Vec::new();
        for index in part.blocks.clone() {
            reader.walk.check()?;
            self.check_pace()?;
            let offset = index * reader.block_bytes;
            let length = reader.block_bytes.min(node.status.size - offset);
            let previous = changed.previous.get(index as usize);
            if let Some(id) = previous.filter(|id| changed.verified.get(index as usize) == Some(id))
            {
                ids.push(*id);
                reader.walk.progress.advance(length);
                continue;
            }
            let is_hole = may_have_holes
                && match fs::seek(file, SeekFrom::Data(offset)) {
                    Ok(data) => data >= offset + length,
                    Err(e) => e == Errno::NXIO,
                };
            self.block.resize(length as usize, 0);
            let id = if is_hole {
                id_of_zeros(length as usize)
            } else {
                read_padded(file, &mut self.block, offset).map_err(|e| {
                    Error::file("read", draft.places.path(changed.position.0, &node.name), e)
                })?;
                self.id_of_block(previous, node)
            };
            if previous != Some(&id) {
                self.store(id, is_hole)?;
            }
            ids.push(id);
            reader.walk.progress.advance(length);
        }
        Ok(ids)
    }

    fn id_of_block(&self, previous: Option<&Id>, node: &Node) -> Id {
        let (reader, fingerprint) = (self.reader, XxHash3_128::oneshot(&self.block));
        let known =
            |id: &Id| (id.fingerprint()).or_else(|| reader.fingerprints.read().get(id).copied());
        if let Some(id) = previous.filter(|id| known(id) == Some(fingerprint)) {
            return *id;
        }
        // The receiver makes a hole of it.
        if is_zero(&self.block) {
            return id_of_zeros(self.block.len());
        }
        if reader.is_difference {
            return Id::with_fingerprint(fingerprint);
        }
        let id = Id::of(&self.block);
        if node.status.size > reader.block_bytes {
            reader.fingerprints.write().insert(id, fingerprint);
        }
        id
    }

    /// Frozen writers go on at once if the deadline is out of reach.
    fn check_pace(&self) -> Result<()> {
        let walk = self.reader.walk;
        let Some(deadline) = walk.deadline.filter(|_| self.start.elapsed() > PACE_SAMPLE) else {
            return Ok(());
        };
        let (done, total) = walk.progress.bytes();
        let needed = self.start.elapsed().as_secs_f64() * total as f64 / done.max(1) as f64;
        let allowed = deadline.saturating_duration_since(self.start).as_secs_f64();
        (needed <= allowed * PACE_TOLERANCE).ok_or(Error::DeadlineExceeded)
    }

    fn store(&mut self, id: Id, is_hole: bool) -> Result<()> {
        let key = (BlobKind::Data, id);
        let (Output::Packs(packer) | Output::Spool(packer, ..)) = self.reader.output else {
            return Ok(());
        };
        if !packer.claim(key) {
            return Ok(());
        }
        if is_hole {
            self.block.fill(0);
        }
        match (self.reader.output, &mut self.writer) {
            (Output::Spool(_, spool, directory), _) => spool.add(directory, id, &self.block),
            (_, Some(writer)) => writer.add(key, &self.block),
            _ => Ok(()),
        }
    }
}
