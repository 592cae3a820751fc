//! [`apply`]: changes a directory from one copy to another.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::path::Path;

use kontiki_base::inodes::{XattrOwner, open_dir};
use rustix::fs::{self, AtFlags, FallocateFlags, FileType, Gid, Mode, OFlags, Timespec, Uid};
use rustix::io::Errno;
use twox_hash::XxHash3_128;

use crate::backend::FileKind;
use crate::error::{Error, Result};
use crate::id::Id;
use crate::index::{BlobKind, Index, PackedBlob};
use crate::manifest::{Fingerprints, Manifest};
use crate::paths::{self, PlaceOpener, Places, open_root, proc_path, read_xattrs};
use crate::repository::{BlobDecoder, Repository, missing_blob};
use crate::tree::{Content, DEPTH_MAX, Directory, Node};
use crate::work::{Priority, Progress, in_parallel};

/// Zeros are left as holes in units of this size.
const PAGE_BYTES: usize = 4096;
/// Punching a hole is slow, and the pages of databases have many short runs of zeros.
const PUNCH_BYTES_MIN: usize = 16 << 10;
/// Blobs of one pack that are further apart are fetched apart.
const GAP_BYTES_MAX: u64 = 1 << 20;

/// How [`apply`] works.
#[derive(Clone, Copy)]
pub struct ApplyOptions<'a> {
    /// What the directory equals; `None` if it is empty.
    pub base: Option<&'a Manifest>,
    /// Whether each pack is removed once it is used, so that both fit on one disk.
    pub consumes_packs: bool,
    /// What a directory that is filled leaves free of its disk.
    pub reserved_bytes: u64,
    /// The priority of the work.
    pub priority: Priority,
    /// Its progress.
    pub progress: &'a Progress,
}

/// How a regular file gets its content.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Filling {
    /// It is created when its only block has been read.
    AtOnce,
    /// It exists with its size, and has only holes.
    Empty,
    /// It has the blocks of the base.
    InPlace,
}

#[derive(Clone, Copy)]
struct Entry<'a> {
    place: usize,
    node: &'a Node,
}

struct BlockWrite<'a> {
    pack: &'a Id,
    blob: &'a PackedBlob,
    file: usize,
    offset: u64,
}

/// Changes names at once, and collects the rest.
struct Plan<'a> {
    index: &'a Index,
    block_bytes: u64,
    fingerprints: &'a Fingerprints,
    /// Whether entries may exist already, from the base or from an interrupted attempt.
    has_base: bool,
    places: Places,
    files: Vec<(Entry<'a>, Filling)>,
    writes: Vec<BlockWrite<'a>>,
    first_names: HashMap<u64, Entry<'a>>,
    /// Each further name of a file, with its first.
    links: Vec<(Entry<'a>, Entry<'a>)>,
    /// By their own numbers.
    directories: Vec<Entry<'a>>,
}

/// Makes a directory that no process uses equal to `manifest`, and syncs it. With a base, an
/// interrupted call can be repeated.
///
/// # Errors
/// The repository lacks a blob, or the disk is full. The directory is then between both states.
pub fn apply(
    directory: &Path,
    (repository, index): (&Repository, &Index),
    manifest: &Manifest,
    options: ApplyOptions<'_>,
) -> Result<()> {
    let root = open_root(directory)?;
    let mut plan = Plan {
        index,
        block_bytes: manifest.block_bytes,
        fingerprints: &manifest.fingerprints,
        has_base: options.base.is_some(),
        places: Places::default(),
        files: Vec::new(),
        writes: Vec::new(),
        first_names: HashMap::new(),
        links: Vec::new(),
        directories: Vec::new(),
    };
    let base = options.base.map(Manifest::root);
    plan.directory(&root, (0, 0), base, manifest.root(), options.progress)?;
    plan.writes
        .sort_unstable_by_key(|write| (write.pack, write.blob.offset, write.file, write.offset));
    plan.write_blocks((directory, &root), repository, options)?;
    plan.finish(&root)?;
    fs::syncfs(&root).map_err(|e| Error::file("sync", directory, e))
}

fn remove(parent: BorrowedFd<'_>, name: &[u8]) -> io::Result<()> {
    match fs::unlinkat(parent, name, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => Ok(()),
        Err(Errno::ISDIR) => std::fs::remove_dir_all(proc_path(parent, name)),
        Err(e) => Err(e.into()),
    }
}

fn open_for_writing(parent: BorrowedFd<'_>, node: &Node, flags: OFlags) -> io::Result<File> {
    let flags = flags | OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    Ok(fs::openat(parent, &*node.name, flags, Mode::RUSR | Mode::WUSR)?.into())
}

fn timestamps(node: &Node) -> fs::Timestamps {
    let time = Timespec {
        tv_sec: node.status.mtime.0,
        tv_nsec: node.status.mtime.1.into(),
    };
    fs::Timestamps {
        last_access: time,
        last_modification: time,
    }
}

fn owner(node: &Node) -> (Option<Uid>, Option<Gid>) {
    let (uid, gid) = (node.status.uid, node.status.gid);
    let uid = (uid != u32::MAX).then(|| Uid::from_raw(uid));
    (uid, (gid != u32::MAX).then(|| Gid::from_raw(gid)))
}

pub(crate) fn is_zero(bytes: &[u8]) -> bool {
    bytes
        .chunks(PAGE_BYTES)
        .all(|c| *c == [0; PAGE_BYTES][..c.len()])
}

/// Writes a block, with holes for its zeros.
fn write_block(file: &File, offset: u64, block: &[u8], filling: Filling) -> io::Result<()> {
    let mut pages = block.chunks(PAGE_BYTES).map(is_zero).enumerate().peekable();
    while let Some((first, is_hole)) = pages.next() {
        while pages.next_if(|(_, next)| *next == is_hole).is_some() {}
        let start = first * PAGE_BYTES;
        let run = &block[start..pages.peek().map_or(block.len(), |(i, _)| i * PAGE_BYTES)];
        let at = offset + start as u64;
        let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        let is_done = is_hole
            && (filling != Filling::InPlace
                || run.len() >= PUNCH_BYTES_MIN
                    && fs::fallocate(file, punch, at, run.len() as u64).is_ok());
        if !is_done {
            file.write_all_at(run, at)?;
        }
    }
    Ok(())
}

impl<'a> Plan<'a> {
    fn error(&self, entry: Entry<'_>, error: impl Into<io::Error>) -> Error {
        Error::file(
            "write",
            self.places.path(entry.place, &entry.node.name),
            error,
        )
    }

    fn directory(
        &mut self,
        directory: &OwnedFd,
        (place, depth): (usize, usize),
        old: Option<&'a Node>,
        node: &'a Node,
        progress: &Progress,
    ) -> Result<()> {
        self.directories.push(Entry { place, node });
        let old: Option<&Directory> = old.and_then(Node::directory).map(|old| &**old);
        let Some(new) = node.directory().filter(|_| depth <= DEPTH_MAX) else {
            return Err(Error::Damaged("its directories are too deep".into()));
        };
        for node in old.iter().flat_map(|old| &old.nodes) {
            if new.find(&node.name).is_none() {
                let removed = remove(directory.as_fd(), &node.name);
                removed.map_err(|e| self.error(Entry { place, node }, e))?;
            }
        }
        for node in &new.nodes {
            progress.check()?;
            let (entry, old) = (Entry { place, node }, old.and_then(|o| o.find(&node.name)));
            let is_same = old == Some(node);
            match &node.content {
                Content::File(blocks) => {
                    if !self.is_further_name(entry) && !is_same {
                        self.file(directory.as_fd(), entry, old, blocks)?;
                    }
                }
                // The first name of each file has to be found.
                Content::Directory(below) if !is_same || below.has_links => {
                    let exists = old.is_some_and(|old| old.directory().is_some());
                    let opened = self.open_or_create(directory.as_fd(), node, exists);
                    let opened = opened.map_err(|e| self.error(entry, e))?;
                    let below = self.places.add(place, &node.name);
                    self.directory(&opened, (below, depth + 1), old, node, progress)?;
                }
                _ if is_same => {}
                _ => (self.special(directory.as_fd(), node)).map_err(|e| self.error(entry, e))?,
            }
        }
        Ok(())
    }

    fn is_further_name(&mut self, entry: Entry<'a>) -> bool {
        if entry.node.status.links <= 1 {
            return false;
        }
        let first = *(self.first_names.entry(entry.node.status.inode)).or_insert(entry);
        let is_further = !std::ptr::eq(first.node, entry.node);
        self.links.extend(is_further.then_some((entry, first)));
        is_further
    }

    fn clear(&self, parent: BorrowedFd<'_>, node: &Node) -> io::Result<()> {
        match self.has_base {
            true => remove(parent, &node.name),
            false => Ok(()),
        }
    }

    fn open_or_create(
        &self,
        parent: BorrowedFd<'_>,
        node: &Node,
        exists: bool,
    ) -> io::Result<OwnedFd> {
        if !exists {
            self.clear(parent, node)?;
            fs::mkdirat(parent, &*node.name, Mode::RWXU)?;
        }
        Ok(open_dir(parent, &*node.name)?)
    }

    fn special(&self, parent: BorrowedFd<'_>, node: &Node) -> io::Result<()> {
        self.clear(parent, node)?;
        let name = &*node.name;
        let make = |kind, device| fs::mknodat(parent, name, kind, Mode::empty(), device);
        match &node.content {
            Content::Symlink(target) => fs::symlinkat(&**target, parent, name),
            Content::BlockDevice(device) => make(FileType::BlockDevice, *device),
            Content::CharacterDevice(device) => make(FileType::CharacterDevice, *device),
            Content::Socket => make(FileType::Socket, 0),
            _ => make(FileType::Fifo, 0),
        }?;
        let (uid, gid) = owner(node);
        fs::chownat(parent, name, uid, gid, AtFlags::SYMLINK_NOFOLLOW)?;
        self.set_xattrs(XattrOwner::Path(&proc_path(parent, name)), node)?;
        if !matches!(node.content, Content::Symlink(_)) {
            let mode = Mode::from_raw_mode(node.status.mode);
            fs::chmodat(parent, name, mode, AtFlags::empty())?;
        }
        let times = timestamps(node);
        Ok(fs::utimensat(
            parent,
            name,
            &times,
            AtFlags::SYMLINK_NOFOLLOW,
        )?)
    }

    fn file(
        &mut self,
        parent: BorrowedFd<'_>,
        entry: Entry<'a>,
        old: Option<&Node>,
        blocks: &[Id],
    ) -> Result<()> {
        let node = entry.node;
        let kept = Node::continued_blocks(old, &node.status);
        let filling = match (kept, blocks) {
            (Some(_), _) => Filling::InPlace,
            (None, [_]) => Filling::AtOnce,
            (None, _) => Filling::Empty,
        };
        let file = self.files.len();
        for (index, id) in blocks.iter().enumerate() {
            if kept.and_then(|kept| kept.get(index)) == Some(id) {
                continue;
            }
            let found = self.index.find((BlobKind::Data, *id));
            let (pack, blob) = found.ok_or_else(|| missing_blob(*id))?;
            let offset = index as u64 * self.block_bytes;
            let length = self
                .block_bytes
                .min(node.status.size.saturating_sub(offset));
            if blob.content_bytes() != length {
                let why = "its files are cut into other blocks; restic can restore it";
                return Err(Error::Damaged(why.into()));
            }
            self.writes.push(BlockWrite {
                pack,
                blob,
                file,
                offset,
            });
        }
        self.files.push((entry, filling));
        let prepare = || match filling {
            Filling::InPlace => open_for_writing(parent, node, OFlags::empty()).map(Some),
            Filling::AtOnce => self.clear(parent, node).map(|()| None),
            Filling::Empty => {
                self.clear(parent, node)?;
                open_for_writing(parent, node, OFlags::CREATE | OFlags::EXCL).map(Some)
            }
        };
        let sized = prepare().and_then(|f| f.map_or(Ok(()), |f| f.set_len(node.status.size)));
        sized.map_err(|e| self.error(entry, e))
    }

    fn set_xattrs(&self, owner: XattrOwner<'_>, node: &Node) -> io::Result<()> {
        // A new entry inherits the default ACL of its directory.
        if self.has_base {
            for (name, _) in read_xattrs(owner)? {
                if !paths::is_of_host(&name) && node.xattrs.iter().all(|(n, _)| *n != name) {
                    owner.set(&name, None)?;
                }
            }
        }
        for (name, value) in &node.xattrs {
            match owner.set(name, Some(value)) {
                Err(_) if paths::is_of_host(name) => {}
                set => set?,
            }
        }
        Ok(())
    }

    /// A change of the owner clears capabilities and the set-ID bits, and an ACL changes the mode.
    fn set_attributes(&self, file: BorrowedFd<'_>, node: &Node) -> io::Result<()> {
        let (uid, gid) = owner(node);
        fs::fchown(file, uid, gid)?;
        self.set_xattrs(XattrOwner::Open(file), node)?;
        fs::fchmod(file, Mode::from_raw_mode(node.status.mode))?;
        Ok(fs::futimens(file, &timestamps(node))?)
    }

    fn write_blocks(
        &self,
        (directory, root): (&Path, &OwnedFd),
        repository: &Repository,
        options: ApplyOptions<'_>,
    ) -> Result<()> {
        let sizes = self.writes.iter().map(|write| write.blob.content_bytes());
        options.progress.begin(sizes.sum());
        let packs = Vec::from_iter(self.writes.chunk_by(|a, b| a.pack == b.pack));
        let written = in_parallel(&packs, options.priority, options.progress, |queue| {
            let mut decoder = BlobDecoder::new(repository);
            let mut opener = PlaceOpener::new(root, &self.places);
            let mut last = None;
            while let Some(writes) = queue.next()? {
                let file = FileKind::Pack.file(*writes[0].pack);
                let is_near = |a: &BlockWrite<'_>, b: &BlockWrite<'_>| {
                    b.blob.range().start <= a.blob.range().end + GAP_BYTES_MAX
                };
                for near in writes.chunk_by(is_near) {
                    let start = near[0].blob.range().start;
                    let end = near[near.len() - 1].blob.range().end;
                    // A difference was accepted only if there was room, and has to be completed.
                    if !self.has_base {
                        paths::ensure_room(directory, end - start, options.reserved_bytes)?;
                    }
                    let part = repository.read(file, Some(start..end))?;
                    for same in near.chunk_by(|a, b| a.blob == b.blob) {
                        let block = decoder.decode((same[0].pack, same[0].blob), &part, start)?;
                        // Reading it back then needs no second SHA-256.
                        let id = same[0].blob.id;
                        if block.len() as u64 == self.block_bytes && id.fingerprint().is_none() {
                            let fingerprint = XxHash3_128::oneshot(&block);
                            self.fingerprints.write().insert(id, fingerprint);
                        }
                        self.write_all(same, &block, &mut opener, &mut last)?;
                        (options.progress).advance((block.len() * same.len()) as u64);
                    }
                }
                if options.consumes_packs {
                    repository.remove(file)?;
                }
            }
            Ok(())
        });
        written.map(drop)
    }

    /// Writes one block to all of its places. `last` is the file that was written last.
    fn write_all(
        &self,
        writes: &[BlockWrite<'_>],
        block: &[u8],
        opener: &mut PlaceOpener<'_>,
        last: &mut Option<(usize, File)>,
    ) -> Result<()> {
        let is_hole = is_zero(block);
        for write in writes {
            let (entry, filling) = self.files[write.file];
            let mut write_one = || {
                let node = entry.node;
                if filling == Filling::AtOnce {
                    let flags = OFlags::CREATE | OFlags::EXCL;
                    let file = open_for_writing(opener.open(entry.place)?, node, flags)?;
                    write_block(&file, 0, block, filling)?;
                    if block.last() == Some(&0) {
                        file.set_len(node.status.size)?;
                    }
                    return self.set_attributes(file.as_fd(), node);
                }
                if is_hole && filling == Filling::Empty {
                    return Ok(());
                }
                let file = match last.take().filter(|(number, _)| *number == write.file) {
                    Some((_, file)) => file,
                    None => open_for_writing(opener.open(entry.place)?, node, OFlags::empty())?,
                };
                write_block(
                    &last.insert((write.file, file)).1,
                    write.offset,
                    block,
                    filling,
                )
            };
            write_one().map_err(|e| self.error(entry, e))?;
        }
        Ok(())
    }

    /// Sets attributes and creates links. Directories are last, as new entries change their times.
    fn finish(&self, root: &OwnedFd) -> Result<()> {
        let mut opener = PlaceOpener::new(root, &self.places);
        let mut other = PlaceOpener::new(root, &self.places);
        for (entry, _) in self.files.iter().filter(|(_, f)| *f != Filling::AtOnce) {
            let mut set = || {
                let file = open_for_writing(opener.open(entry.place)?, entry.node, OFlags::empty());
                self.set_attributes(file?.as_fd(), entry.node)
            };
            set().map_err(|e| self.error(*entry, e))?;
        }
        for (link, first) in &self.links {
            let mut create = || -> io::Result<()> {
                let (from, to) = (other.open(first.place)?, opener.open(link.place)?);
                let (old, new) = (&*first.node.name, &*link.node.name);
                let inode = |parent, name| {
                    fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW).map(|stat| stat.st_ino)
                };
                if inode(to, new) != Ok(inode(from, old)?) {
                    remove(to, new)?;
                    fs::linkat(from, old, to, new, AtFlags::empty())?;
                }
                Ok(())
            };
            create().map_err(|e| self.error(*link, e))?;
        }
        for entry in self.directories.iter().rev() {
            let opened = opener.open(entry.place).map_err(io::Error::from);
            let set = opened.and_then(|directory| self.set_attributes(directory, entry.node));
            set.map_err(|e| Error::file("write", self.places.path(entry.place, b""), e))?;
        }
        Ok(())
    }
}
