//! Reads the static pod manifests in a directory. An invalid file does not change which pods run,
//! and does not affect the other files.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use kontiki_base::error_chain;
use kontiki_schema::yaml;

use super::manifest::{ManifestSource, StaticPod, decode};
use super::{PodKey, key_of};

/// Longer manifests are refused.
const MANIFEST_BYTES_MAX: u64 = 10 << 20;
/// The maximum number of manifests. Further files are refused.
const FILES_MAX: usize = 1000;
/// An error is reported again before its Event expires.
const REPORT_INTERVAL: SignedDuration = SignedDuration::from_mins(20);

/// A file, as of the last time that it was read.
#[derive(Debug, Default)]
struct ManifestFile {
    /// The file's pod. An invalid file keeps its previous pod.
    pod: Option<Arc<StaticPod>>,
    /// The error, if the file is invalid, and when it was last reported.
    error: Option<(String, Timestamp)>,
}

/// All files of a directory.
#[derive(Debug, Default)]
pub(crate) struct ManifestFiles(BTreeMap<PathBuf, ManifestFile>);

/// A file that has become invalid, and why.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct InvalidManifest {
    pub(crate) path: PathBuf,
    pub(crate) error: String,
}

impl ManifestFiles {
    /// Rereads all files. Returns the invalid files, each once in [`REPORT_INTERVAL`] for the same
    /// error. If the directory cannot be read, it is invalid itself, and all files count as
    /// unchanged. A missing directory has no files.
    pub(crate) fn read(
        &mut self,
        dir: &Path,
        node_name: &str,
        now: Timestamp,
    ) -> Vec<InvalidManifest> {
        let paths = match paths(dir) {
            Ok(paths) => paths,
            Err(error) => {
                let entry = self.0.entry(dir.to_owned()).or_default();
                return Vec::from_iter(entry.report(dir, error_chain(&error), now));
            }
        };
        self.0.retain(|path, _| paths.contains(path));
        let mut defined_in: BTreeMap<PodKey, PathBuf> = BTreeMap::new();
        let mut invalid = Vec::new();
        for (i, path) in paths.into_iter().enumerate() {
            let source = ManifestSource {
                node_name,
                path: &path,
                now,
            };
            let result = if i < FILES_MAX {
                read_file(source)
            } else {
                Err(format!("the directory has more than {FILES_MAX} files"))
            };
            let result = result.and_then(|pod| match defined_in.get(&key_of(&pod.pod.metadata)) {
                Some(other) => Err(format!(
                    "{} already defines a pod with this name",
                    other.display()
                )),
                None => Ok(pod),
            });
            let file = self.0.entry(path.clone()).or_default();
            match result {
                Ok(pod) => {
                    file.error = None;
                    file.replace(pod, &path);
                }
                Err(error) => invalid.extend(file.report(&path, error, now)),
            }
            if let Some(pod) = &file.pod {
                defined_in.entry(key_of(&pod.pod.metadata)).or_insert(path);
            }
        }
        invalid
    }

    /// Whether a file is invalid.
    pub(crate) fn has_errors(&self) -> bool {
        self.0.values().any(|file| file.error.is_some())
    }

    /// The pods by namespace and name. Of two files with the same pod the first one counts.
    pub(crate) fn pods(&self) -> BTreeMap<PodKey, Arc<StaticPod>> {
        let mut pods = BTreeMap::new();
        for pod in self.0.values().filter_map(|f| f.pod.as_ref()) {
            let key = key_of(&pod.pod.metadata);
            pods.entry(key).or_insert_with(|| pod.clone());
        }
        pods
    }
}

impl ManifestFile {
    /// Records an error. Returns it unless it was reported lately.
    fn report(&mut self, path: &Path, error: String, now: Timestamp) -> Option<InvalidManifest> {
        let is_known = self.error.as_ref().is_some_and(|(known, reported_at)| {
            *known == error && now.duration_since(*reported_at) < REPORT_INTERVAL
        });
        if is_known {
            return None;
        }
        self.error = Some((error.clone(), now));
        let path = path.to_owned();
        Some(InvalidManifest { path, error })
    }

    /// Replaces the pod unless it is unchanged, in which case it keeps the time when it was first
    /// read. The uid is a hash of the manifest.
    fn replace(&mut self, new: StaticPod, path: &Path) {
        if self.pod.as_ref().is_some_and(|old| old.uid() == new.uid()) {
            return;
        }
        for warning in &new.warnings {
            tracing::warn!(manifest = %path.display(), warning, "ignoring part of a static pod manifest");
        }
        self.pod = Some(Arc::new(new));
    }
}

/// Lists the files of the directory, sorted by name, without hidden files. The path can also name a
/// single file.
fn paths(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match std::fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(e) if e.kind() == io::ErrorKind::NotADirectory => return Ok(vec![dir.to_owned()]),
        Err(e) => return Err(e),
    };
    let mut paths = Vec::new();
    for entry in entries {
        let entry = entry?;
        if !entry.file_name().as_encoded_bytes().starts_with(b".") {
            paths.push(entry.path());
        }
    }
    paths.sort();
    Ok(paths)
}

fn read_file(source: ManifestSource<'_>) -> Result<StaticPod, String> {
    let read = || -> io::Result<Vec<u8>> {
        // Opening a pipe would wait for a writer.
        if !std::fs::metadata(source.path)?.is_file() {
            return Err(io::Error::other("it is not a regular file"));
        }
        let mut bytes = Vec::new();
        let file = File::open(source.path)?;
        file.take(MANIFEST_BYTES_MAX + 1).read_to_end(&mut bytes)?;
        Ok(bytes)
    };
    let bytes = read().map_err(|e| error_chain(&e))?;
    if bytes.len() as u64 > MANIFEST_BYTES_MAX {
        return Err(format!("it is longer than {MANIFEST_BYTES_MAX} bytes"));
    }
    let text = yaml::file_text(&bytes).map_err(|e| e.to_string())?;
    decode(text.as_bytes(), source).map_err(|e| e.to_string())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn manifest(name: &str, image: &str) -> String {
        let container = format!("{{name: c, image: {image}}}");
        format!(
            "{{apiVersion: v1, kind: Pod, metadata: {{name: {name}}}, spec: {{containers: [{container}]}}}}"
        )
    }

    #[test]
    fn an_invalid_file_changes_nothing() {
        let dir = tempfile::tempdir().expect("a directory");
        let write =
            |file: &str, text: &str| fs::write(dir.path().join(file), text).expect("written");
        let mut files = ManifestFiles::default();
        let mut read = || {
            let invalid = files.read(dir.path(), "n", Timestamp::UNIX_EPOCH);
            let invalid: Vec<String> = invalid
                .into_iter()
                .map(|i| format!("{}", i.path.file_name().expect("a file").display()))
                .collect();
            let pods = files.pods();
            let uids: Vec<String> = pods.values().map(|p| p.uid().to_owned()).collect();
            let names: Vec<String> = pods.into_keys().map(|(_, name)| name).collect();
            (names, uids, invalid)
        };
        // The name of a static pod ends with the name of its node, here `n`.
        write("a.yaml", &manifest("a", "i"));
        write("b.json", &manifest("b", "i"));
        write(".c.yaml.swp", "no manifest");
        let (names, uids, invalid) = read();
        assert_eq!((names.join(" "), invalid.len()), ("a-n b-n".into(), 0));

        write("a.yaml", "kind: Pod\nmetadata: [");
        write("d.yaml", &manifest("b", "other"));
        let (_, kept, invalid) = read();
        assert_eq!(
            (kept, invalid),
            (uids.clone(), vec!["a.yaml".into(), "d.yaml".into()])
        );
        let (_, _, again) = read();
        assert!(again.is_empty(), "an error is reported once");

        write("a.yaml", &manifest("a", "j"));
        fs::remove_file(dir.path().join("b.json")).expect("removed");
        let (names, changed, invalid) = read();
        assert_eq!((names.join(" "), invalid.len()), ("a-n b-n".into(), 0));
        assert!(changed[0] != uids[0] && changed[1] != uids[1]);
        fs::remove_dir_all(dir.path()).expect("removed");
        assert!(read().0.is_empty());
    }

    #[test]
    fn files_as_editors_save_them_run_and_the_others_stay_reported() {
        let dir = tempfile::tempdir().expect("a directory");
        let marked = |name| format!("\u{feff}{}\r\n", manifest(name, "i"));
        let utf16 = Vec::from_iter(marked("a").encode_utf16().flat_map(u16::to_le_bytes));
        fs::write(dir.path().join("A_b.txt"), utf16).expect("written");
        fs::write(dir.path().join("b.yaml"), marked("b")).expect("written");
        fs::write(dir.path().join("empty.yaml"), "").expect("written");
        let two = [manifest("c", "i"), manifest("d", "i")].join("\n---\n");
        fs::write(dir.path().join("two.yaml"), two).expect("written");
        fs::create_dir(dir.path().join("below")).expect("created");
        let unreadable = dir.path().join("loop");
        std::os::unix::fs::symlink("loop", &unreadable).expect("linked");
        let mut files = ManifestFiles::default();
        let mut invalid = |dir: &Path, minutes| {
            let now = Timestamp::UNIX_EPOCH + SignedDuration::from_mins(minutes);
            (files.read(dir, "n", now).len(), files.pods().len())
        };
        let counts = [0, 1, 30].map(|minutes| invalid(dir.path(), minutes));
        assert_eq!(counts, [(4, 2), (0, 2), (4, 2)]);
        assert_eq!(invalid(&unreadable, 60), (1, 2));
    }
}
