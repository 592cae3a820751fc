//! [`Manifest`]: what a directory had at its last copy.

use std::collections::HashMap;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::sync::Arc;

use kontiki_base::files;
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};
use crate::id::Id;
use crate::index::Index;
use crate::repository::{COMPRESSION_LEVEL, Repository, TreeReader};
use crate::tree::{self, Directory, FileTime, Node};

/// The name under which restic shows the directory.
pub(crate) const ROOT_NAME: &[u8] = b"data";
const FORMAT: u32 = 1;

/// The XXH3 hashes of blocks of large files, by their ids. With them, the unchanged blocks of a
/// changed file are found at the speed of memory. Only the volume's own pods could provoke a
/// collision.
pub(crate) type Fingerprints = Arc<RwLock<HashMap<Id, u128>>>;

/// The names, attributes and block ids of all files of a copy.
#[derive(Clone, Debug)]
pub struct Manifest {
    /// The tree of a snapshot. Its only entry is the directory.
    pub(crate) top: Arc<Directory>,
    pub(crate) block_bytes: u64,
    /// A file whose ctime is before this time has the content that the manifest lists, for as long
    /// as its status is the same.
    pub(crate) settled_before: FileTime,
    pub(crate) fingerprints: Fingerprints,
}

/// The first line of the file. Each further one is a tree, after those below it.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Header {
    format: u32,
    tree: Id,
    block_bytes: u64,
    settled_before: FileTime,
    fingerprints: HashMap<Id, u128>,
}

impl Manifest {
    /// The id of its root tree.
    pub fn tree(&self) -> Id {
        self.top.id
    }

    /// The size of its files.
    pub fn bytes(&self) -> u64 {
        self.top.bytes
    }

    /// The size of the blocks into which its files are cut.
    pub fn block_bytes(&self) -> u64 {
        self.block_bytes
    }

    pub(crate) fn root(&self) -> &Node {
        &self.top.nodes[0]
    }

    pub(crate) fn find(&self, path: &[&[u8]]) -> Option<&Node> {
        (path.iter()).try_fold(self.root(), |parent, name| parent.directory()?.find(name))
    }

    fn checked(self) -> Result<Manifest> {
        match &self.top.nodes[..] {
            [root] if root.directory().is_some() && self.block_bytes > 0 => Ok(self),
            _ => Err(Error::Damaged("it is not that of one directory".into())),
        }
    }

    /// Reads the trees that `base` lacks from a repository.
    ///
    /// # Errors
    /// One is missing or damaged.
    pub fn fetch(
        (repository, index): (&Repository, &Index),
        tree: Id,
        block_bytes: u64,
        base: Option<&Manifest>,
    ) -> Result<Manifest> {
        let mut known = base.map_or_default(|base| base.top.by_id());
        let mut reader = TreeReader::new(repository, index);
        let manifest = Manifest {
            top: Directory::load(tree, &mut known, &mut |id| reader.read(id), 0)?,
            block_bytes,
            settled_before: base.map_or_default(|base| base.settled_before),
            fingerprints: base.map_or_default(|base| base.fingerprints.clone()),
        };
        manifest.checked()
    }

    /// Replaces a file durably.
    ///
    /// # Errors
    /// It cannot be written.
    pub fn save(&self, path: &Path) -> Result<()> {
        let (known, mut fingerprints) = (self.fingerprints.read(), HashMap::new());
        let Ok(()) = self.top.visit::<std::convert::Infallible>(&mut |tree| {
            let blocks = tree.nodes.iter().flat_map(Node::blocks);
            fingerprints.extend(blocks.filter_map(|id| Some((*id, *known.get(id)?))));
            Ok(())
        });
        let header = Header {
            fingerprints,
            format: FORMAT,
            tree: self.tree(),
            block_bytes: self.block_bytes,
            settled_before: self.settled_before,
        };
        let write = || {
            let mut out = zstd::Encoder::new(Vec::new(), COMPRESSION_LEVEL)?;
            serde_json::to_writer(&mut out, &header)?;
            out.write_all(b"\n")?;
            self.top.visit(&mut |tree| out.write_all(&tree.encode()))?;
            files::replace(path, out.finish()?, 0o600)
        };
        write().map_err(|e| Error::file("write", path, e))
    }

    /// Reads a file. `None` if it is missing, damaged or of another format: everything is then
    /// copied again.
    pub fn load(path: &Path) -> Option<Manifest> {
        let file = std::fs::File::open(path).ok()?;
        let mut lines = BufReader::new(zstd::Decoder::new(file).ok()?);
        let mut line = Vec::new();
        lines.read_until(b'\n', &mut line).ok()?;
        let header: Header = serde_json::from_slice(&line).ok()?;
        let mut trees = HashMap::<Id, Arc<Directory>>::new();
        while header.format == FORMAT && !trees.contains_key(&header.tree) {
            line.clear();
            lines.read_until(b'\n', &mut line).ok()?;
            let below = |id| trees.get(&id).cloned().ok_or(Error::Cancelled);
            let nodes = tree::decode(&line, below).ok()?;
            let id = Id::of(&line);
            trees.insert(id, Directory::new(id, nodes));
        }
        let manifest = Manifest {
            top: trees.remove(&header.tree)?,
            block_bytes: header.block_bytes,
            settled_before: header.settled_before,
            fingerprints: Arc::new(header.fingerprints.into()),
        };
        manifest.checked().ok()
    }
}
