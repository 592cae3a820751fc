//! [`Registry`]: a read-only container image registry for tests, which serves the images of a
//! `docker save` archive over HTTP.
//!
//! It can require a password, and can drop connections in the middle of a layer.

use std::collections::HashMap;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use futures::stream;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Empty, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use kontiki_json::json;
use kontiki_machine::release::FileDigest;
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
const CONFIG: &str = "application/vnd.oci.image.config.v1+json";
const LAYER: &str = "application/vnd.oci.image.layer.v1.tar";
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];
/// The bytes of a layer that are read at a time.
const CHUNK_BYTES: usize = 64 << 10;

type Body = BoxBody<Bytes, std::io::Error>;

/// A part of the archive.
#[derive(Clone, Copy, Debug)]
struct Section {
    offset: u64,
    bytes: u64,
}

#[derive(Clone, Debug)]
enum Blob {
    /// A generated manifest; the archive has none in this form.
    Manifest(Bytes),
    /// The configuration of an image, or a layer.
    InArchive(Section),
}

/// The images of an archive that `docker save` has written.
#[derive(Debug)]
pub struct Images {
    archive: PathBuf,
    /// The blobs by digest.
    blobs: HashMap<String, Blob>,
    /// The digests of manifests by `REPOSITORY:TAG`, without the registry.
    tags: HashMap<String, String>,
}

/// An entry of the archive's `manifest.json`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct SavedImage {
    config: String,
    repo_tags: Option<Vec<String>>,
    layers: Vec<String>,
}

impl Images {
    /// Reads the index of an archive.
    ///
    /// # Errors
    /// The file is not a `docker save` archive.
    pub fn open(archive: &Path) -> Result<Images> {
        let file =
            File::open(archive).with_context(|| format!("cannot open {}", archive.display()))?;
        let mut sections = HashMap::new();
        for entry in tar::Archive::new(&file).entries_with_seek()? {
            let entry = entry?;
            let section = Section {
                offset: entry.raw_file_position(),
                bytes: entry.size(),
            };
            sections.insert(entry.path()?.to_string_lossy().into_owned(), section);
        }
        let section = |name: &str| {
            let found = sections.get(name).copied();
            found.with_context(|| format!("{} has no {name}", archive.display()))
        };
        let mut saved = Vec::new();
        section_reader(&file, section("manifest.json")?)?.read_to_end(&mut saved)?;
        let saved: Vec<SavedImage> = serde_json::from_slice(&saved)?;
        let mut images = Images {
            archive: archive.to_owned(),
            blobs: HashMap::new(),
            tags: HashMap::new(),
        };
        let mut layers: HashMap<String, kontiki_json::Value> = HashMap::new();
        for image in saved {
            let config = images.add_blob(&file, section(&image.config)?, CONFIG)?;
            let mut descriptors = Vec::new();
            for layer in image.layers {
                let descriptor = match layers.get(&layer) {
                    Some(descriptor) => descriptor.clone(),
                    None => images.add_blob(&file, section(&layer)?, LAYER)?,
                };
                descriptors.push(descriptor.clone());
                layers.insert(layer, descriptor);
            }
            let manifest = json!({"schemaVersion": 2, "mediaType": MANIFEST, "config": config, "layers": descriptors});
            let manifest = Bytes::from(manifest.to_string());
            let digest = digest(&manifest[..])?;
            images
                .blobs
                .insert(digest.clone(), Blob::Manifest(manifest));
            for tag in image.repo_tags.unwrap_or_default() {
                images
                    .tags
                    .insert(without_registry(&tag).to_owned(), digest.clone());
            }
        }
        Ok(images)
    }

    /// The digest of the manifest of `REPOSITORY:TAG`.
    pub fn digest_of(&self, tag: &str) -> Option<&str> {
        self.tags.get(tag).map(String::as_str)
    }

    /// Adds a part of the archive, and returns its descriptor.
    fn add_blob(
        &mut self,
        file: &File,
        section: Section,
        media_type: &str,
    ) -> Result<kontiki_json::Value> {
        let mut magic = Vec::new();
        section_reader(file, section)?
            .take(2)
            .read_to_end(&mut magic)?;
        let compression = if media_type == LAYER && magic == GZIP_MAGIC {
            "+gzip"
        } else {
            ""
        };
        let digest = digest(section_reader(file, section)?)?;
        self.blobs.insert(digest.clone(), Blob::InArchive(section));
        Ok(
            json!({"mediaType": format!("{media_type}{compression}"), "digest": digest, "size": section.bytes}),
        )
    }
}

fn section_reader(mut file: &File, section: Section) -> Result<impl Read> {
    file.seek(SeekFrom::Start(section.offset))?;
    Ok(file.take(section.bytes))
}

fn digest(content: impl Read) -> Result<String> {
    Ok(format!("sha256:{}", FileDigest::read(content)?.sha256))
}

fn without_registry(reference: &str) -> &str {
    match reference.split_once('/') {
        Some((first, rest)) if first == "localhost" || first.contains(['.', ':']) => rest,
        _ => reference,
    }
}

struct RegistryState {
    images: Images,
    /// The expected header `Authorization`.
    authorization: Mutex<Option<String>>,
    truncates_blobs: AtomicBool,
}

/// A registry that runs until it is dropped.
pub struct Registry {
    address: SocketAddr,
    state: Arc<RegistryState>,
    task: JoinHandle<()>,
}

impl Registry {
    /// Serves images over plain HTTP.
    ///
    /// # Errors
    /// The address cannot be bound.
    pub async fn serve(images: Images, address: SocketAddr) -> Result<Registry> {
        let listener = TcpListener::bind(address).await?;
        let address = listener.local_addr()?;
        let state = Arc::new(RegistryState {
            images,
            authorization: Mutex::default(),
            truncates_blobs: AtomicBool::new(false),
        });
        let served = state.clone();
        let task = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let state = served.clone();
                let service = service_fn(move |request| {
                    let state = state.clone();
                    async move { handle_request(&state, &request) }
                });
                let server = hyper::server::conn::http1::Builder::new();
                // Errors of single connections, such as a client disconnect, are ignored.
                tokio::spawn(server.serve_connection(TokioIo::new(stream), service));
            }
        });
        Ok(Registry {
            address,
            state,
            task,
        })
    }

    /// Its address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Requires these credentials from now on.
    pub fn require_credentials(&self, user: &str, password: &str) {
        let expected = format!("Basic {}", BASE64.encode(format!("{user}:{password}")));
        *self.state.authorization.lock() = Some(expected);
    }

    /// Sets whether connections are dropped in the middle of a blob.
    pub fn set_truncates_blobs(&self, truncates_blobs: bool) {
        self.state
            .truncates_blobs
            .store(truncates_blobs, Ordering::Relaxed);
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        self.task.abort();
    }
}

fn handle_request(state: &RegistryState, request: &Request<Incoming>) -> Result<Response<Body>> {
    let expected = state.authorization.lock().clone();
    let presented = request.headers().get(header::AUTHORIZATION);
    if expected.is_some()
        && expected.as_deref().map(str::as_bytes) != presented.map(HeaderValue::as_bytes)
    {
        let refusal = Response::builder()
            .status(StatusCode::UNAUTHORIZED)
            .header(header::WWW_AUTHENTICATE, "Basic realm=\"test\"");
        return Ok(refusal.body(empty())?);
    }
    let path = request.uri().path();
    let Some((digest, blob)) = find_blob(&state.images, path) else {
        let status = if path == "/v2/" {
            StatusCode::OK
        } else {
            StatusCode::NOT_FOUND
        };
        return Ok(Response::builder().status(status).body(empty())?);
    };
    let (media_type, length) = match blob {
        Blob::Manifest(content) => (MANIFEST, content.len() as u64),
        Blob::InArchive(section) => ("application/octet-stream", section.bytes),
    };
    let body = match blob {
        _ if request.method() == Method::HEAD => empty(),
        Blob::Manifest(content) => Full::new(content.clone()).map_err(|e| match e {}).boxed(),
        Blob::InArchive(section) => {
            let truncates_blobs = state.truncates_blobs.load(Ordering::Relaxed);
            stream_section(&state.images.archive, *section, truncates_blobs)?
        }
    };
    Ok(Response::builder()
        .header(header::CONTENT_TYPE, media_type)
        .header(header::CONTENT_LENGTH, length)
        .header("Docker-Content-Digest", digest)
        .body(body)?)
}

/// The digest and content for `/v2/REPOSITORY/manifests/TAG|DIGEST` or
/// `/v2/REPOSITORY/blobs/DIGEST`.
fn find_blob<'a>(images: &'a Images, path: &'a str) -> Option<(&'a str, &'a Blob)> {
    let (path, reference) = path.strip_prefix("/v2/")?.rsplit_once('/')?;
    let (repository, kind) = path.rsplit_once('/')?;
    let digest: &str = if kind == "manifests" && !reference.contains(':') {
        images.tags.get(&format!("{repository}:{reference}"))?
    } else {
        reference
    };
    Some((digest, images.blobs.get(digest)?))
}

fn empty() -> Body {
    Empty::new().map_err(|e| match e {}).boxed()
}

fn stream_section(archive: &Path, section: Section, truncates_blobs: bool) -> Result<Body> {
    let mut file = File::open(archive)?;
    file.seek(SeekFrom::Start(section.offset))?;
    let truncate_at_remaining = if truncates_blobs {
        section.bytes / 2
    } else {
        0
    };
    let chunks = stream::unfold(
        (file, section.bytes),
        move |(mut file, remaining)| async move {
            if remaining == 0 {
                return None;
            }
            if remaining <= truncate_at_remaining {
                let error = std::io::Error::other("the registry truncates the blob");
                return Some((Err(error), (file, 0)));
            }
            let chunk_bytes = remaining.min(CHUNK_BYTES as u64);
            let mut chunk = vec![0; usize::try_from(chunk_bytes).unwrap_or(CHUNK_BYTES)];
            let read = file.read_exact(&mut chunk);
            Some((
                read.map(|()| Frame::data(chunk.into())),
                (file, remaining - chunk_bytes),
            ))
        },
    );
    Ok(BodyExt::boxed(StreamBody::new(chunks)))
}
