//! The entries that a node creates in its directories, from `own-files.txt`.

use std::fs;
use std::path::{Path, PathBuf};

/// A directory that a setting names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeDir {
    /// `dataDir`
    Data,
    /// `configDir`
    Config,
    /// `runDir`
    Run,
}

/// A file, or a directory with all that is in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OwnEntry {
    /// The path below the node's directory. It may end with `*`, which stands for any text.
    pub pattern: &'static str,
    /// Whether it is a directory.
    pub is_tree: bool,
}

impl NodeDir {
    /// The entries, in the order of their removal.
    pub fn own_entries(self) -> impl Iterator<Item = OwnEntry> {
        let name = match self {
            NodeDir::Data => "data ",
            NodeDir::Config => "config ",
            NodeDir::Run => "run ",
        };
        let lines = include_str!("../own-files.txt").lines();
        let words = lines.filter_map(move |line| line.strip_prefix(name));
        words.flat_map(str::split_whitespace).map(|word| OwnEntry {
            pattern: word.trim_end_matches('/'),
            is_tree: word.ends_with('/'),
        })
    }
}

impl OwnEntry {
    /// The paths in `dir` that it stands for. They need not exist.
    pub fn paths(self, dir: &Path) -> Vec<PathBuf> {
        let Some(prefix) = self.pattern.strip_suffix('*') else {
            return vec![dir.join(self.pattern)];
        };
        let all = fs::read_dir(dir).into_iter().flatten().flatten();
        let found = all.filter(|entry| entry.file_name().to_string_lossy().starts_with(prefix));
        found.map(|entry| entry.path()).collect()
    }
}
