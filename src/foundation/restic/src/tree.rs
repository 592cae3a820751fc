//! The entries of a directory at one moment, in memory. Copies share unchanged directories.

mod json;

use std::collections::HashMap;
use std::sync::Arc;

use crate::error::{Error, Result};
use crate::id::Id;

pub(crate) use json::{decode, references};

/// Each level holds an open file and a frame of the stack.
pub(crate) const DEPTH_MAX: usize = 128;

/// Seconds since 1970, and nanoseconds.
pub(crate) type FileTime = (i64, u32);
/// The names and values of extended attributes, sorted.
pub(crate) type Xattrs = Box<[(String, Vec<u8>)]>;

/// What `stat` says. A change of the file changes it, unless both are in one tick of the clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Status {
    /// The permissions, with the bits for set-ID and sticky.
    pub(crate) mode: u32,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    /// 1 for all but regular files.
    pub(crate) links: u32,
    pub(crate) inode: u64,
    /// 0 for all but regular files.
    pub(crate) size: u64,
    pub(crate) mtime: FileTime,
    pub(crate) ctime: FileTime,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Content {
    /// The ids of its blocks.
    File(Arc<[Id]>),
    Directory(Arc<Directory>),
    Symlink(Box<[u8]>),
    BlockDevice(u64),
    CharacterDevice(u64),
    Fifo,
    Socket,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Node {
    pub(crate) name: Box<[u8]>,
    pub(crate) status: Status,
    pub(crate) xattrs: Xattrs,
    pub(crate) content: Content,
}

impl Node {
    pub(crate) fn directory(&self) -> Option<&Arc<Directory>> {
        match &self.content {
            Content::Directory(directory) => Some(directory),
            _ => None,
        }
    }

    /// There are none unless it is a regular file.
    pub(crate) fn blocks(&self) -> &[Id] {
        match &self.content {
            Content::File(blocks) => blocks,
            _ => &[],
        }
    }

    /// The blocks of `old`, if it is the file that now has this status. Only then are equal blocks
    /// left out of a copy, and the others written in place.
    pub(crate) fn continued_blocks<'a>(old: Option<&'a Node>, now: &Status) -> Option<&'a [Id]> {
        let old = old.filter(|old| (old.status.inode, old.status.links) == (now.inode, now.links));
        match &old?.content {
            Content::File(blocks) => Some(blocks),
            _ => None,
        }
    }
}

/// A tree of restic.
#[derive(Debug)]
pub(crate) struct Directory {
    pub(crate) id: Id,
    /// Sorted by name.
    pub(crate) nodes: Vec<Node>,
    /// Whether a file in or below it has several names.
    pub(crate) has_links: bool,
    /// The size of the files in and below it.
    pub(crate) bytes: u64,
}

impl PartialEq for Directory {
    fn eq(&self, other: &Directory) -> bool {
        self.id == other.id
    }
}

impl Eq for Directory {}

impl Directory {
    pub(crate) fn new(id: Id, nodes: Vec<Node>) -> Arc<Directory> {
        let (mut has_links, mut bytes) = (false, 0_u64);
        for node in &nodes {
            let below = node.directory();
            has_links |= node.status.links > 1 || below.is_some_and(|d| d.has_links);
            bytes = bytes.saturating_add(below.map_or(node.status.size, |d| d.bytes));
        }
        Arc::new(Directory {
            id,
            nodes,
            has_links,
            bytes,
        })
    }

    pub(crate) fn of_nodes(nodes: Vec<Node>) -> Arc<Directory> {
        Directory::new(Id::of(&json::encode(&nodes)), nodes)
    }

    /// The blob.
    pub(crate) fn encode(&self) -> Vec<u8> {
        json::encode(&self.nodes)
    }

    pub(crate) fn find(&self, name: &[u8]) -> Option<&Node> {
        let found = self.nodes.binary_search_by(|node| (*node.name).cmp(name));
        Some(&self.nodes[found.ok()?])
    }

    /// Visits each directory after those below it, and this one last.
    pub(crate) fn visit<E>(
        self: &Arc<Self>,
        visitor: &mut impl FnMut(&Arc<Directory>) -> std::result::Result<(), E>,
    ) -> std::result::Result<(), E> {
        for below in self.nodes.iter().filter_map(Node::directory) {
            below.visit(visitor)?;
        }
        visitor(self)
    }

    /// This directory and those below it, by id.
    pub(crate) fn by_id(self: &Arc<Self>) -> HashMap<Id, Arc<Directory>> {
        let mut all = HashMap::new();
        let Ok(()) = self.visit::<std::convert::Infallible>(&mut |directory| {
            all.insert(directory.id, directory.clone());
            Ok(())
        });
        all
    }

    /// Reads a tree and those below it, unless they are `known`.
    pub(crate) fn load(
        id: Id,
        known: &mut HashMap<Id, Arc<Directory>>,
        read: &mut impl FnMut(Id) -> Result<Vec<u8>>,
        depth: usize,
    ) -> Result<Arc<Directory>> {
        if let Some(directory) = known.get(&id) {
            return Ok(directory.clone());
        }
        if depth > DEPTH_MAX + 1 {
            return Err(Error::Damaged("its directories are too deep".into()));
        }
        let nodes = decode(&read(id)?, |below| {
            Directory::load(below, known, read, depth + 1)
        })?;
        let directory = Directory::new(id, nodes);
        known.insert(id, directory.clone());
        Ok(directory)
    }
}
