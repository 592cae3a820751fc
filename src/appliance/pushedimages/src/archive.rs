//! [`ImageArchive`]: finds the images in a file of `docker save` or with an OCI layout.
//!
//! The file is read twice, for the hashes and for the contents, so nothing is unpacked to a disk.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::{Component, Path, PathBuf};

use kontiki_containerd::images::archive::decompress;
use kontiki_json::{Value, json};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::{Blob, Digest, Image, invalid};

/// The limit of registries for a manifest.
pub(crate) const DOCUMENT_BYTES_MAX: u64 = 4 << 20;
/// Real indexes are nested twice at most.
const INDEX_DEPTH_MAX: u32 = 8;
const MANIFEST_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";
const CONFIG_TYPE: &str = "application/vnd.oci.image.config.v1+json";
const LAYER_TYPE: &str = "application/vnd.oci.image.layer.v1.tar";
pub(crate) const NAME_ANNOTATION: &str = "io.containerd.image.name";
/// Some tools put a whole reference here, others only a tag.
const REFERENCE_ANNOTATION: &str = "org.opencontainers.image.ref.name";

/// An archive that has been read once.
#[derive(Debug, Default)]
pub struct ImageArchive {
    path: PathBuf,
    /// The regular files, with the suffix of the media type for their compression.
    files: BTreeMap<PathBuf, (Blob, &'static str)>,
    /// `docker save` stores a layer that occurs twice as a link.
    links: BTreeMap<PathBuf, PathBuf>,
    /// The files with JSON, and the manifests that were generated.
    documents: BTreeMap<Digest, Vec<u8>>,
    images: Vec<Image>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Descriptor {
    #[serde(default)]
    media_type: String,
    #[serde(flatten)]
    pub(crate) blob: Blob,
    #[serde(default)]
    annotations: BTreeMap<String, String>,
    #[serde(default)]
    platform: Value,
}

/// An index, or a manifest.
#[derive(Deserialize)]
pub(crate) struct Manifest {
    pub(crate) manifests: Option<Vec<Descriptor>>,
    pub(crate) config: Option<Descriptor>,
    pub(crate) layers: Option<Vec<Descriptor>>,
}

/// An entry of Docker's `manifest.json`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DockerImage {
    config: PathBuf,
    repo_tags: Option<Vec<String>>,
    layers: Vec<PathBuf>,
}

impl ImageArchive {
    /// Reads a tar file, plain or with gzip or zstd. The call blocks.
    ///
    /// # Errors
    /// The file cannot be read, is no image archive, or lacks a part of an image.
    pub fn read(path: &Path) -> io::Result<ImageArchive> {
        if !path.metadata()?.is_file() {
            return Err(invalid("it is not a regular file; save the archive to one"));
        }
        let mut archive = ImageArchive {
            path: path.to_owned(),
            ..ImageArchive::default()
        };
        for_each_entry(path, |entry| archive.add_entry(entry))?;
        let has_names = |images: &[Image]| images.iter().all(|i| !i.name.is_empty());
        let has_docker_manifest = archive.files.contains_key(Path::new("manifest.json"));
        archive.images = archive.oci_images()?;
        if has_docker_manifest && (archive.images.is_empty() || !has_names(&archive.images)) {
            archive.images = archive.docker_images()?;
        }
        if archive.images.is_empty() {
            return Err(invalid(
                "it has no images; `docker save` and `ctr images export` write archives",
            ));
        }
        Ok(archive)
    }

    /// The images, once for each of their names. The name is as the archive has it, or empty.
    pub fn images(&self) -> &[Image] {
        &self.images
    }

    /// Passes the content of each of these blobs to `use_blob`. The call blocks.
    pub(crate) fn for_each_blob(
        &self,
        mut wanted: BTreeSet<Blob>,
        mut use_blob: impl FnMut(&Blob, &mut dyn Read) -> io::Result<()>,
    ) -> io::Result<()> {
        let is_document = |blob: &Blob| self.documents.contains_key(&blob.digest);
        for blob in wanted.extract_if(.., is_document) {
            use_blob(&blob, &mut &self.documents[&blob.digest][..])?;
        }
        if wanted.is_empty() {
            return Ok(());
        }
        for_each_entry(&self.path, |entry| {
            match self.files.get(&normalize(&entry.path()?)) {
                Some((blob, _)) if wanted.remove(blob) => use_blob(blob, entry),
                _ => Ok(()),
            }
        })
    }

    fn add_entry(&mut self, entry: &mut Entry<'_>) -> io::Result<()> {
        let (path, kind) = (normalize(&entry.path()?), entry.header().entry_type());
        if let Some(target) = entry.link_name()? {
            let dir = path.parent().filter(|_| kind.is_symlink());
            let target = normalize(&dir.unwrap_or(Path::new("")).join(target));
            self.links.insert(path, target);
        } else if kind.is_file() {
            let mut start = Vec::new();
            entry.take(DOCUMENT_BYTES_MAX).read_to_end(&mut start)?;
            let blob = Blob::read(start.chain(&mut *entry))?;
            if blob.size != entry.size() {
                return Err(invalid("it is truncated"));
            }
            let compression = match start[..] {
                [0x1f, 0x8b, ..] => "+gzip",
                [0x28, 0xb5, 0x2f, 0xfd, ..] => "+zstd",
                _ => "",
            };
            let is_json = matches!(start.trim_ascii_start(), [b'{' | b'[', ..]);
            if is_json && blob.size <= DOCUMENT_BYTES_MAX {
                self.documents.insert(blob.digest.clone(), start);
            }
            self.files.insert(path, (blob, compression));
        }
        Ok(())
    }

    fn file(&self, path: &Path) -> io::Result<&(Blob, &'static str)> {
        let path = normalize(path);
        let found = self.files.get(self.links.get(&path).unwrap_or(&path));
        found.ok_or_else(|| invalid(format!("it lacks the file {}", path.display())))
    }

    fn parse<T: DeserializeOwned>(&self, blob: &Blob) -> io::Result<T> {
        let text = self.documents.get(&blob.digest).map_or(&[][..], |t| t);
        serde_json::from_slice(text).map_err(|e| invalid(format!("a manifest is not valid: {e}")))
    }

    fn oci_images(&self) -> io::Result<Vec<Image>> {
        let Ok((index, _)) = self.file(Path::new("index.json")) else {
            return Ok(Vec::new());
        };
        let listed = self.parse::<Manifest>(index)?.manifests;
        let image = |descriptor: Descriptor| {
            let annotation = |key| descriptor.annotations.get(key);
            let reference = annotation(REFERENCE_ANNOTATION).filter(|r| r.contains([':', '/']));
            let name = annotation(NAME_ANNOTATION).or(reference).cloned();
            let (name, mut blobs) = (name.unwrap_or_default(), BTreeSet::new());
            if !self.collect_blobs(&descriptor.blob, INDEX_DEPTH_MAX, &mut blobs)? {
                let digest = &descriptor.blob.digest;
                return Err(invalid(format!(
                    "a part of the image {name}@{digest} is missing or damaged"
                )));
            }
            Ok(Image {
                name,
                media_type: descriptor.media_type,
                manifest: descriptor.blob,
                blobs,
            })
        };
        listed.into_iter().flatten().map(image).collect()
    }

    /// Adds the blobs of a manifest or an index that the archive has. Returns whether those of a
    /// platform are complete.
    fn collect_blobs(&self, root: &Blob, depth: u32, to: &mut BTreeSet<Blob>) -> io::Result<bool> {
        let has = |blob: &Blob| {
            let file = self.file(&Path::new("blobs/sha256").join(blob.digest.hex()));
            file.is_ok_and(|(found, _)| found == blob)
        };
        if depth == 0 || !has(root) || !to.insert(root.clone()) {
            return Ok(false);
        }
        let manifest: Manifest = self.parse(root)?;
        let mut is_complete = manifest.config.is_some();
        let layers = manifest.layers.into_iter().flatten();
        for part in layers.chain(manifest.config) {
            is_complete &= has(&part.blob);
            to.extend(Some(part.blob).filter(has));
        }
        for child in manifest.manifests.into_iter().flatten() {
            // Attestations have this platform.
            let is_image = child.platform["os"] != "unknown";
            is_complete |= self.collect_blobs(&child.blob, depth - 1, to)? && is_image;
        }
        Ok(is_complete)
    }

    /// Generates the manifests, which this format lacks.
    fn docker_images(&mut self) -> io::Result<Vec<Image>> {
        let listed: Vec<DockerImage> = self.parse(&self.file(Path::new("manifest.json"))?.0)?;
        let mut images = Vec::new();
        for image in listed {
            let mut blobs = BTreeSet::new();
            let mut describe = |path: &Path, media_type: &str| -> io::Result<Value> {
                let (blob, compression) = self.file(path)?;
                blobs.insert(blob.clone());
                let media_type = format!("{media_type}{compression}");
                Ok(json!({"mediaType": media_type, "digest": blob.digest, "size": blob.size}))
            };
            let config = describe(&image.config, CONFIG_TYPE)?;
            let layers = image.layers.iter().map(|path| describe(path, LAYER_TYPE));
            let layers = layers.collect::<io::Result<Vec<Value>>>()?;
            let text = json!({"schemaVersion": 2, "mediaType": MANIFEST_TYPE, "config": config, "layers": layers});
            let text = text.to_string().into_bytes();
            let manifest = Blob::read(&text[..])?;
            blobs.insert(manifest.clone());
            self.documents.insert(manifest.digest.clone(), text);
            let names = image.repo_tags.filter(|tags| !tags.is_empty());
            for name in names.unwrap_or_else(|| vec![String::new()]) {
                images.push(Image {
                    name,
                    media_type: MANIFEST_TYPE.to_owned(),
                    manifest: manifest.clone(),
                    blobs: blobs.clone(),
                });
            }
        }
        Ok(images)
    }
}

type Entry<'a> = tar::Entry<'a, io::PipeReader>;

fn for_each_entry(
    path: &Path,
    mut use_entry: impl FnMut(&mut Entry<'_>) -> io::Result<()>,
) -> io::Result<()> {
    let file = BufReader::new(File::open(path)?);
    let (reader, mut writer) = io::pipe()?;
    // The messages of `tar` quote the bytes that it cannot parse.
    let not_tar = |_| invalid("it is not a tar file, or is truncated");
    std::thread::scope(|scope| {
        let decompressed = scope.spawn(move || decompress(file, &mut writer));
        let read = (tar::Archive::new(reader).entries()?)
            .try_for_each(|entry| use_entry(&mut entry.map_err(not_tar)?));
        match decompressed.join() {
            Ok(Err(e)) if e.kind() != io::ErrorKind::BrokenPipe => Err(e),
            _ => read,
        }
    })
}

/// Resolves `.` and `..` in the path of an entry.
fn normalize(path: &Path) -> PathBuf {
    let mut normal = PathBuf::new();
    for component in path.components() {
        match component {
            Component::Normal(name) => normal.push(name),
            Component::ParentDir => drop(normal.pop()),
            _ => {}
        }
    }
    normal
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    /// A content that starts with `->` makes a symbolic link.
    fn tar_of(files: &[(String, String)]) -> Vec<u8> {
        let mut tar = tar::Builder::new(Vec::new());
        for (path, content) in files {
            let mut header = tar::Header::new_gnu();
            header.set_size(0);
            let appended = if let Some(target) = content.strip_prefix("->") {
                header.set_entry_type(tar::EntryType::Symlink);
                tar.append_link(&mut header, path, target)
            } else {
                header.set_size(content.len() as u64);
                tar.append_data(&mut header, path, content.as_bytes())
            };
            appended.expect("in memory");
        }
        tar.into_inner().expect("in memory")
    }

    /// The names of the images, and the contents of the blobs of the first.
    fn read(tar: &[u8]) -> io::Result<(Vec<String>, Vec<String>)> {
        let mut file = tempfile::NamedTempFile::new()?;
        file.write_all(tar)?;
        let archive = ImageArchive::read(file.path())?;
        let mut contents = Vec::new();
        archive.for_each_blob(archive.images[0].blobs.clone(), |blob, content| {
            let text = io::read_to_string(content)?;
            assert_eq!(Digest::of(text.as_bytes()), blob.digest);
            contents.push(text);
            Ok(())
        })?;
        let names = archive.images.into_iter().map(|image| image.name);
        Ok((names.collect(), contents))
    }

    fn refusal(tar: &[u8]) -> String {
        read(tar).expect_err("refused").to_string()
    }

    #[test]
    fn an_archive_of_docker_gets_manifests() {
        let manifest = r#"[{"Config": "c.json", "RepoTags": ["web:1", "web:2"], "Layers": ["a/l", "b/l"]},
            {"Config": "c.json", "RepoTags": null, "Layers": ["other"]}]"#;
        let files = [
            ("manifest.json", manifest),
            ("./c.json", "{}"),
            ("b/l", "->../a/l"),
            ("a/l", "layer"),
            ("other", "of another image"),
        ];
        let files = files.map(|(path, content)| (path.to_owned(), content.to_owned()));
        let tar = tar_of(&files);
        let (names, contents) = read(&tar).expect("valid");
        assert_eq!(names, ["web:1", "web:2", ""]);
        assert_eq!((contents.len(), &*contents[2]), (3, "layer"));
        let describe = |media_type: &str, text: &str| {
            let digest = Digest::of(text.as_bytes());
            json!({"mediaType": media_type, "digest": digest, "size": text.len()})
        };
        let (config, layer) = (describe(CONFIG_TYPE, "{}"), describe(LAYER_TYPE, "layer"));
        // The configuration lists a repeated layer twice, and so must the manifest.
        let generated = json!({"schemaVersion": 2, "mediaType": MANIFEST_TYPE, "config": config, "layers": [layer, layer]});
        let parse = |text: &String| serde_json::from_str::<Value>(text).ok();
        let documents: Vec<Value> = contents.iter().filter_map(parse).collect();
        assert!(documents.contains(&generated), "{contents:?}");
        assert!(refusal(&tar_of(&files[..4])).contains("lacks the file other"));
        assert!(refusal(&tar[..tar.len() - 1530]).contains("truncated"));
        assert!(refusal(&tar_of(&files[1..])).contains("no images"));
        assert!(refusal(&[b'x'; 1 << 20]).contains("not a tar file"));
    }

    #[test]
    fn an_oci_index_needs_one_whole_platform() {
        let describe = |text: &str| json!(Blob::read(text.as_bytes()).expect("in memory"));
        let manifest = json!({"config": describe("{}"), "layers": [describe("layer")]}).to_string();
        let blob = |text: &str| {
            let path = format!("blobs/sha256/{}", Digest::of(text.as_bytes()).hex());
            (path, text.to_owned())
        };
        let files_for = |os: &str| {
            let mut present = describe(&manifest);
            present["platform"] = json!({"os": os});
            let platforms = json!({"manifests": [describe("absent"), present]}).to_string();
            let mut root = describe(&platforms);
            root["annotations"] = json!({REFERENCE_ANNOTATION: "example.com/web:1"});
            let index = json!({"manifests": [root]}).to_string();
            let mut files = vec![("index.json".to_owned(), index)];
            files.extend([platforms.as_str(), manifest.as_str(), "{}", "layer"].map(blob));
            files
        };
        let only_attestation = tar_of(&files_for("unknown"));
        assert!(refusal(&only_attestation).contains("missing or damaged"));
        let mut files = files_for("linux");
        let (names, contents) = read(&tar_of(&files)).expect("valid");
        assert_eq!((&*names[0], contents.len()), ("example.com/web:1", 4));
        files[4].1 = "lazer".to_owned();
        assert!(refusal(&tar_of(&files)).contains("missing or damaged"));
    }
}
