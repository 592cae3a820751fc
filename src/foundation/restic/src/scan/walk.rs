//! Lists a directory tree, and finds the files that have to be read.

use std::collections::HashMap;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::Instant;

use kontiki_base::inodes::{XattrOwner, open_dir};
use rustix::fs::{self, AtFlags, Dir, FileType, Stat};
use rustix::io::Errno;

use crate::error::{Error, Result};
use crate::id::Id;
use crate::manifest::{Manifest, ROOT_NAME};
use crate::paths::{Places, proc_path, read_xattrs};
use crate::tree::{Content, DEPTH_MAX, Directory, FileTime, Node, Status, Xattrs};
use crate::work::Progress;

/// The times that restic's format holds: the years 1 to 9998.
const SECONDS: std::ops::RangeInclusive<i64> = -62_135_596_800..=253_370_764_799;
/// The ids of the blocks of a larger file would take too much memory.
const FILE_BYTES_MAX: u64 = 16 << 40;

/// The number of a directory, and the position of an entry in it.
pub(super) type Position = (usize, usize);

/// When a file has the content that the previous manifest lists.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Trust {
    /// The manifest was made of this directory.
    SameStatus,
    /// The directory was made of the manifest, so it has other inodes and ctimes.
    SameSizeAndMtime,
}

/// A file that has to be read.
pub(super) struct ChangedFile<'a> {
    pub(super) position: Position,
    /// The blocks that the previous manifest has of the same file.
    pub(super) previous: &'a [Id],
    /// Where these equal `previous`, they need not be read.
    pub(super) verified: &'a [Id],
}

#[derive(Default)]
pub(super) struct DraftDirectory<'a> {
    /// `None` for a file that has vanished.
    pub(super) nodes: Vec<Option<Node>>,
    previous: Option<&'a Arc<Directory>>,
    /// Its entry in its parent.
    position: Position,
}

/// A tree whose changed files have no blocks yet.
pub(super) struct Draft<'a> {
    pub(super) places: Places,
    pub(super) directories: Vec<DraftDirectory<'a>>,
    pub(super) changed: Vec<ChangedFile<'a>>,
    /// Each further name of a file, with its first.
    links: Vec<(Position, Position)>,
    root: Node,
    /// The size of all files.
    pub(super) bytes: u64,
}

pub(super) struct Walk<'a> {
    pub(super) previous: Option<&'a Manifest>,
    pub(super) trust: Trust,
    pub(super) deadline: Option<Instant>,
    pub(super) progress: &'a Progress,
}

struct Walker<'a> {
    walk: Walk<'a>,
    draft: Draft<'a>,
    device: u64,
    first_names: HashMap<u64, Position>,
}

/// Whether an error means that an entry was removed or replaced.
pub(super) fn is_gone(error: Errno) -> bool {
    use Errno as E;
    matches!(error, E::NOENT | E::NOTDIR | E::LOOP | E::INVAL | E::NXIO)
}

#[allow(
    clippy::unnecessary_cast,
    reason = "the types depend on the architecture"
)]
pub(super) fn status_of(stat: &Stat) -> Status {
    let time = |seconds: i64, nanoseconds: u32| -> FileTime {
        (seconds.clamp(*SECONDS.start(), *SECONDS.end()), nanoseconds)
    };
    let is_file = FileType::from_raw_mode(stat.st_mode) == FileType::RegularFile;
    Status {
        mode: stat.st_mode & 0o7777,
        uid: stat.st_uid,
        gid: stat.st_gid,
        links: if is_file { stat.st_nlink as u32 } else { 1 },
        inode: stat.st_ino,
        size: if is_file { stat.st_size as u64 } else { 0 },
        mtime: time(stat.st_mtime, stat.st_mtime_nsec as u32),
        ctime: time(stat.st_ctime, stat.st_ctime_nsec as u32),
    }
}

fn directory_node(name: &[u8], directory: &OwnedFd) -> rustix::io::Result<Node> {
    Ok(Node {
        name: name.into(),
        status: status_of(&fs::fstat(directory)?),
        xattrs: read_xattrs(XattrOwner::Open(directory.as_fd()))?,
        // `Draft::finish` replaces it.
        content: Content::Fifo,
    })
}

impl<'a> Walk<'a> {
    pub(super) fn run(self, root: &OwnedFd) -> Result<Draft<'a>> {
        let failed = |e| Error::file("read", ".", e);
        let previous = self.previous.and_then(|m| m.root().directory());
        let mut walker = Walker {
            walk: self,
            draft: Draft {
                places: Places::default(),
                directories: vec![DraftDirectory {
                    previous,
                    ..DraftDirectory::default()
                }],
                changed: Vec::new(),
                links: Vec::new(),
                root: directory_node(ROOT_NAME, root).map_err(failed)?,
                bytes: 0,
            },
            device: fs::fstat(root).map_err(failed)?.st_dev,
            first_names: HashMap::new(),
        };
        walker.directory(root, 0, 0)?;
        Ok(walker.draft)
    }

    pub(super) fn check(&self) -> Result<()> {
        match self.deadline.is_some_and(|end| Instant::now() > end) {
            true => Err(Error::DeadlineExceeded),
            false => self.progress.check(),
        }
    }

    fn is_unchanged(&self, old: &Node, now: &Status) -> bool {
        let is_settled = self.previous.is_some_and(|m| now.ctime < m.settled_before);
        is_settled
            && match self.trust {
                Trust::SameStatus => old.status == *now,
                Trust::SameSizeAndMtime => {
                    (old.status.size, old.status.mtime) == (now.size, now.mtime)
                }
            }
    }
}

impl<'a> Walker<'a> {
    fn directory(&mut self, directory: &OwnedFd, place: usize, depth: usize) -> Result<()> {
        let list = || -> rustix::io::Result<Vec<Box<[u8]>>> {
            let names = Dir::read_from(directory)?.map(|e| Ok(e?.file_name().to_bytes().into()));
            names.collect()
        };
        let mut names = match list() {
            Err(Errno::NOENT) if depth > 0 => Vec::new(),
            names => {
                names.map_err(|e| Error::file("list", self.draft.places.path(place, b""), e))?
            }
        };
        names.retain(|name| !matches!(&**name, b"." | b".."));
        names.sort_unstable();
        names.dedup();
        let mut nodes = Vec::with_capacity(names.len());
        for name in names {
            self.walk.check()?;
            nodes.extend(
                self.entry(directory, (place, nodes.len()), &name, depth)?
                    .map(Some),
            );
        }
        self.draft.directories[place].nodes = nodes;
        Ok(())
    }

    /// `None` if it has vanished.
    fn entry(
        &mut self,
        parent: &OwnedFd,
        position: Position,
        name: &[u8],
        depth: usize,
    ) -> Result<Option<Node>> {
        let place = position.0;
        let previous = self.draft.directories[place].previous;
        let old = previous.and_then(|directory| directory.find(name));
        let path = |walker: &Self| walker.draft.places.path(place, name);
        let unsupported = |path, why| Err(Error::Unsupported { path, why });
        let read = fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW).and_then(|stat| {
            Ok(match FileType::from_raw_mode(stat.st_mode) {
                FileType::RegularFile => (self.file(position, name, &stat, old), None),
                FileType::Directory => {
                    let directory = open_dir(parent, name)?;
                    (directory_node(name, &directory)?, Some(directory))
                }
                _ => (special_node(parent, name, &stat)?, None),
            })
        });
        match read {
            Ok((node, None)) if node.status.size > FILE_BYTES_MAX => {
                unsupported(path(self), "it is larger than 16 TiB")
            }
            Ok((node, None)) => Ok(Some(node)),
            Ok(_) if depth >= DEPTH_MAX => {
                unsupported(path(self), "it is more than 128 directories deep")
            }
            Ok((node, Some(directory))) => {
                let below = self.draft.places.add(place, name);
                self.draft.directories.push(DraftDirectory {
                    nodes: Vec::new(),
                    previous: old.and_then(Node::directory),
                    position,
                });
                self.directory(&directory, below, depth + 1)?;
                Ok(Some(node))
            }
            Err(e) if is_gone(e) => Ok(None),
            Err(e) => Err(Error::file("read", path(self), e)),
        }
    }

    fn file(
        &mut self,
        position: Position,
        name: &[u8],
        stat: &Stat,
        old: Option<&'a Node>,
    ) -> Node {
        let mut status = status_of(stat);
        // The inodes of another file system, such as a subvolume, are numbered apart.
        if stat.st_dev != self.device {
            status.links = 1;
        }
        let mut node = Node {
            name: name.into(),
            status,
            xattrs: Xattrs::default(),
            content: Content::File(Arc::default()),
        };
        if status.links > 1 {
            let first = *self.first_names.entry(status.inode).or_insert(position);
            if first != position {
                self.draft.links.push((position, first));
                return node;
            }
        }
        self.draft.bytes = self.draft.bytes.saturating_add(status.size);
        let old_file = old.filter(|old| matches!(old.content, Content::File(_)));
        match old_file.filter(|old| self.walk.is_unchanged(old, &status)) {
            Some(old) => (node.xattrs, node.content) = (old.xattrs.clone(), old.content.clone()),
            None => self.draft.changed.push(ChangedFile {
                position,
                verified: &[],
                previous: match self.walk.trust {
                    Trust::SameStatus => Node::continued_blocks(old, &status).unwrap_or_default(),
                    Trust::SameSizeAndMtime => old.map_or_default(Node::blocks),
                },
            }),
        }
        node
    }
}

fn special_node(parent: &OwnedFd, name: &[u8], stat: &Stat) -> rustix::io::Result<Node> {
    Ok(Node {
        name: name.into(),
        status: status_of(stat),
        xattrs: read_xattrs(XattrOwner::Path(&proc_path(parent.as_fd(), name)))?,
        content: match FileType::from_raw_mode(stat.st_mode) {
            FileType::Symlink => {
                Content::Symlink(fs::readlinkat(parent, name, [])?.into_bytes().into())
            }
            FileType::BlockDevice => Content::BlockDevice(stat.st_rdev),
            FileType::CharacterDevice => Content::CharacterDevice(stat.st_rdev),
            FileType::Fifo => Content::Fifo,
            _ => Content::Socket,
        },
    })
}

impl Draft<'_> {
    pub(super) fn node(&self, (place, index): Position) -> Option<&Node> {
        self.directories[place].nodes[index].as_ref()
    }

    pub(super) fn slot(&mut self, (place, index): Position) -> &mut Option<Node> {
        &mut self.directories[place].nodes[index]
    }

    /// The top of the tree, once the changed files have their blocks.
    pub(super) fn finish(mut self) -> Arc<Directory> {
        for (link, first) in std::mem::take(&mut self.links) {
            let (first, link) = (self.node(first).cloned(), self.slot(link));
            *link = first.zip(link.take()).map(|(first, link)| Node {
                name: link.name,
                ..first
            });
        }
        // A directory has a higher number than its parent.
        while let Some(draft) = self.directories.pop() {
            let nodes = Vec::from_iter(draft.nodes.into_iter().flatten());
            let content = Content::Directory(match draft.previous {
                Some(previous) if previous.nodes == nodes => previous.clone(),
                _ => Directory::of_nodes(nodes),
            });
            if self.directories.is_empty() {
                self.root.content = content;
            } else if let Some(node) = self.slot(draft.position) {
                node.content = content;
            }
        }
        Directory::of_nodes(vec![self.root])
    }
}
