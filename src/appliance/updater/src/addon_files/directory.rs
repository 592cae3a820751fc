//! Reads the directory `addons` with its subdirectories. Each entry is a manifest, or has a reason
//! why it is none.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;
use std::time::SystemTime;

use kontiki_machine::launch::ADDONS_DIR;
use kontiki_schema::yaml::{self, YamlError};

/// The endings of manifests, as for `kubectl apply -f`.
pub(super) const ENDINGS: [&str; 3] = ["yaml", "yml", "json"];
/// An Addon has to fit into the store with its status.
const FILE_BYTES_MAX: u64 = 3 << 20;
/// The directory is read every few seconds. Beyond these limits, the rest of it is not.
const ENTRIES_MAX: usize = 2000;
const TOTAL_BYTES_MAX: usize = 128 << 20;
const DEPTH_MAX: usize = 16;

/// The entries by their paths, which begin with `addons`. Readable directories have none.
pub(crate) type AddonFiles = BTreeMap<String, Result<ManifestFile, FileProblem>>;

/// A file with the name of a manifest.
#[derive(Debug, PartialEq)]
pub(crate) struct ManifestFile {
    pub(super) text: String,
    pub(super) modified: SystemTime,
}

/// Why an entry is not applied.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub(crate) enum FileProblem {
    #[error("its name begins with a dot")]
    Hidden,
    #[error("its name does not end with .yaml, .yml or .json")]
    Ending,
    #[error("only masters apply this directory")]
    OnWorker,
    #[error("it cannot be read: {0}")]
    Unreadable(String),
    #[error("it is a link to a directory, which is not followed; link its files")]
    LinkToDirectory,
    #[error("it is not a regular file")]
    Special,
    #[error("it has more than {} MiB; split it, or create an Addon with its URL", FILE_BYTES_MAX >> 20)]
    TooLarge,
    #[error("it is not read to its end: there are more than {ENTRIES_MAX} files, {} MiB or {DEPTH_MAX} levels", TOTAL_BYTES_MAX >> 20)]
    TooMany,
    #[error(transparent)]
    Encoding(#[from] YamlError),
}

impl From<io::Error> for FileProblem {
    fn from(error: io::Error) -> FileProblem {
        FileProblem::Unreadable(error.to_string())
    }
}

impl FileProblem {
    /// Whether the entry is not taken for a manifest, which its owner may intend.
    pub(super) fn is_skip(&self) -> bool {
        matches!(self, Self::Hidden | Self::Ending | Self::OnWorker)
    }
}

/// Reads the directory in `config`; `None` if it does not exist.
pub(crate) fn read(config: &Path, is_master: bool) -> Option<AddonFiles> {
    let dir = config.join(ADDONS_DIR);
    if fs::symlink_metadata(&dir).is_err_and(|e| e.kind() == io::ErrorKind::NotFound) {
        return None;
    }
    let mut walk = Walk {
        is_master,
        ..Walk::default()
    };
    if let Err(problem) = walk.directory(&dir, ADDONS_DIR, 0) {
        walk.files.insert(ADDONS_DIR.into(), Err(problem));
    }
    Some(walk.files)
}

#[derive(Default)]
struct Walk {
    is_master: bool,
    files: AddonFiles,
    entries: usize,
    bytes: usize,
}

impl Walk {
    fn directory(&mut self, dir: &Path, shown: &str, depth: usize) -> Result<(), FileProblem> {
        for entry in fs::read_dir(dir)? {
            self.entries += 1;
            if self.entries > ENTRIES_MAX || self.bytes > TOTAL_BYTES_MAX || depth > DEPTH_MAX {
                return Err(FileProblem::TooMany);
            }
            let entry = entry?;
            let name = entry.file_name().into_string();
            let name = name.unwrap_or_else(|raw| raw.as_encoded_bytes().escape_ascii().to_string());
            let shown = format!("{shown}/{name}");
            let found = if !self.is_master {
                Err(FileProblem::OnWorker)
            } else if name.starts_with('.') {
                Err(FileProblem::Hidden)
            } else if entry.file_type()?.is_dir() {
                match self.directory(&entry.path(), &shown, depth + 1) {
                    Ok(()) => continue,
                    Err(problem) => Err(problem),
                }
            } else {
                read_file(&entry.path(), &name)
            };
            self.bytes += found.as_ref().map_or(0, |file| file.text.len());
            self.files.insert(shown, found);
        }
        Ok(())
    }
}

fn read_file(path: &Path, name: &str) -> Result<ManifestFile, FileProblem> {
    let metadata = fs::metadata(path)?;
    let ending = name.rsplit_once('.').map_or("", |(_, ending)| ending);
    if metadata.is_dir() {
        return Err(FileProblem::LinkToDirectory);
    }
    if !ENDINGS.iter().any(|own| own.eq_ignore_ascii_case(ending)) {
        return Err(FileProblem::Ending);
    }
    // Opening a pipe would wait for a writer.
    if !metadata.is_file() {
        return Err(FileProblem::Special);
    }
    let mut bytes = Vec::new();
    let file = File::open(path)?;
    file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(FileProblem::TooLarge);
    }
    Ok(ManifestFile {
        text: yaml::file_text(&bytes)?.into_owned(),
        modified: metadata.modified()?,
    })
}
