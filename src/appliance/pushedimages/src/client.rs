//! [`ImageClient`]: the requests below `/kontiki/v1/images`.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::Method;
use kontiki_base::Architecture;
use kontiki_client::{RestClient, percent_encode};
use kontiki_containerd::ContainerdConfig;
use kontiki_json::json;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc};
use tokio::task::spawn_blocking;
use tokio_stream::{Stream, StreamExt};
use tokio_util::io::StreamReader;

use crate::archive::NAME_ANNOTATION;
use crate::{Blob, BlobDir, CHUNK_BYTES, Image, ImageArchive, ImageStatus, platform};

const PATH: &str = "/kontiki/v1/images";
/// How long a download may make no progress. Pings notice only a master that is gone.
const SILENCE_MAX: Duration = Duration::from_mins(1);
/// How long containerd may accept nothing of an import, or unpack it. As for a pull from a
/// registry.
const IMPORT_STALL_MAX: Duration = Duration::from_mins(30);
const TAR_BLOCK_BYTES: usize = 512;

/// A client for the images of a cluster. An error has the answer of the master, or says that none
/// was reached; its kind is `NotFound` for an image that was not pushed.
#[derive(Clone, Debug)]
pub struct ImageClient(pub RestClient);

#[allow(clippy::missing_errors_doc, reason = "the type describes them")]
impl ImageClient {
    /// All images, by name.
    pub async fn list(&self) -> io::Result<Vec<ImageStatus>> {
        self.call(Method::GET, "", Vec::new()).await
    }

    /// The full names of all images. Nodes may read them.
    pub async fn names(&self) -> io::Result<Vec<String>> {
        self.call(Method::GET, "/names", Vec::new()).await
    }

    /// The image with a full name, which has a tag or a digest.
    pub async fn find(&self, name: &str) -> io::Result<Image> {
        self.call(Method::GET, &name_path(name), Vec::new()).await
    }

    /// Removes the image with a full name. Nodes keep their copies.
    pub async fn remove(&self, name: &str) -> io::Result<()> {
        self.call(Method::DELETE, &name_path(name), Vec::new())
            .await
    }

    /// Sends the blobs that the master lacks, and then sets the name. Returns the bytes sent.
    pub async fn push(&self, archive: Arc<ImageArchive>, images: &[Image]) -> io::Result<u64> {
        let mut missing = BTreeSet::new();
        for image in images {
            let blobs = serde_json::to_vec(&image.blobs)?;
            missing.append(&mut self.call(Method::POST, "/missing", blobs).await?);
        }
        let bytes = missing.iter().map(|blob: &Blob| blob.size).sum();
        let client = self.clone();
        let upload = move |blob: &Blob, content: &mut dyn Read| client.upload(blob, content);
        spawn_blocking(move || archive.for_each_blob(missing, upload)).await??;
        for image in images {
            let body = serde_json::to_vec(image)?;
            self.call::<()>(Method::POST, "", body).await?;
        }
        Ok(bytes)
    }

    /// Sends a blob. The call blocks.
    pub(crate) fn upload(&self, blob: &Blob, content: &mut dyn Read) -> io::Result<()> {
        empty_chunks(blob).try_for_each(|(offset, mut chunk)| {
            content.read_exact(&mut chunk)?;
            let path = format!("/blobs/{}?size={}&offset={offset}", blob.digest, blob.size);
            Handle::current().block_on(self.call(Method::PUT, &path, chunk))
        })
    }

    /// Copies a blob from any master that has it. A copy that was interrupted goes on.
    pub async fn download(&self, blob: &Blob, to: &BlobDir) -> io::Result<()> {
        let start = to.resume_offset(blob);
        let mut content = self.open_blob_at(blob, start).await?;
        for (offset, mut chunk) in empty_chunks(blob).filter(|(offset, _)| *offset >= start) {
            content.read_exact(&mut chunk).await?;
            let (blob, to) = (blob.clone(), to.clone());
            spawn_blocking(move || to.write(&blob, offset, &chunk)).await??;
        }
        Ok(())
    }

    /// Loads this machine's platform of an image into containerd, under its name and its digest.
    pub async fn import(&self, image: &Image, to: &ContainerdConfig) -> io::Result<()> {
        let read = |blob: Blob| async move {
            let (mut source, mut content) =
                (self.open_blob(&blob).await?.take(blob.size), Vec::new());
            source.read_to_end(&mut content).await?;
            Ok(content)
        };
        let image = &Image {
            blobs: platform::blobs_for(image, Architecture::CURRENT, read).await?,
            ..image.clone()
        };
        let (sender, mut receiver) = mpsc::channel::<Vec<u8>>(1);
        let progress = Arc::new(Notify::new());
        let written = progress.clone();
        let write = move |out: &mut io::PipeWriter| {
            let mut parts = std::iter::from_fn(|| receiver.blocking_recv());
            parts.try_for_each(|part| out.write_all(&part).map(|()| written.notify_one()))
        };
        let imported = kontiki_containerd::images::import(to, &image.name, write);
        let both = async { tokio::join!(self.send_oci_layout(image, sender), imported) };
        match unless_stalled(&progress, Box::pin(both)).await? {
            // The import has ended first, and has the better message.
            (Err(e), _) if e.kind() != io::ErrorKind::BrokenPipe => Err(e),
            (_, imported) => imported.map(drop).map_err(io::Error::other),
        }
    }

    /// Sends the parts of a tar archive.
    async fn send_oci_layout(&self, image: &Image, to: mpsc::Sender<Vec<u8>>) -> io::Result<()> {
        let send = async |bytes| {
            let sent = to.send(bytes).await;
            sent.map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe))
        };
        for blob in &image.blobs {
            let mut content = self.open_blob(blob).await?;
            let mut header = tar::Header::new_gnu();
            header.set_path(format!("blobs/sha256/{}", blob.digest.hex()))?;
            header.set_size(blob.size);
            header.set_cksum();
            send(header.as_bytes().to_vec()).await?;
            for (_, mut chunk) in empty_chunks(blob) {
                content.read_exact(&mut chunk).await?;
                chunk.resize(chunk.len().next_multiple_of(TAR_BLOCK_BYTES), 0);
                send(chunk).await?;
            }
        }
        // The names come last, so that an interrupted import sets none.
        let Blob { digest, size } = &image.manifest;
        let manifests = BTreeSet::from([image.name.clone(), image.name_with_digest()]);
        let manifests = manifests.into_iter().map(|name| {
            json!({"mediaType": image.media_type, "digest": digest, "size": size, "annotations": {NAME_ANNOTATION: name}})
        });
        let index = json!({"schemaVersion": 2, "manifests": manifests.collect::<Vec<_>>()});
        let layout = json!({"imageLayoutVersion": "1.0.0"});
        let mut end = tar::Builder::new(Vec::new());
        for (path, document) in [("oci-layout", layout), ("index.json", index)] {
            let (text, mut header) = (document.to_string(), tar::Header::new_gnu());
            header.set_size(text.len() as u64);
            end.append_data(&mut header, path, text.as_bytes())?;
        }
        send(end.into_inner()?).await
    }

    pub(crate) async fn open_blob(
        &self,
        blob: &Blob,
    ) -> io::Result<impl AsyncRead + Unpin + use<>> {
        self.open_blob_at(blob, 0).await
    }

    async fn open_blob_at(
        &self,
        blob: &Blob,
        offset: u64,
    ) -> io::Result<impl AsyncRead + Unpin + use<>> {
        let path = format!("{PATH}/blobs/{}?offset={offset}", blob.digest);
        let chunks = self.0.get_stream(&path).await.map_err(io::Error::other)?;
        Ok(StreamReader::new(stall_limited(chunks)))
    }

    pub(crate) async fn call<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Vec<u8>,
    ) -> io::Result<T> {
        let (path, body) = (format!("{PATH}{path}"), Bytes::from(body));
        let content_type = "application/octet-stream";
        match self.0.request_raw(method, &path, content_type, body).await {
            Ok(response) => Ok(serde_json::from_slice(&response.body)?),
            Err(e) if e.is_not_found() => Err(io::Error::new(io::ErrorKind::NotFound, e)),
            Err(e) => Err(io::Error::other(e)),
        }
    }
}

/// Runs an import until it ends, or has not notified `progress` for [`IMPORT_STALL_MAX`].
async fn unless_stalled<T>(progress: &Notify, import: impl Future<Output = T>) -> io::Result<T> {
    let next_progress = || tokio::time::timeout(IMPORT_STALL_MAX, progress.notified());
    tokio::select! {
        result = import => Ok(result),
        () = async { while next_progress().await.is_ok() {} } => {
            let why = format!("containerd's import has made no progress for {IMPORT_STALL_MAX:?}");
            Err(io::Error::new(io::ErrorKind::TimedOut, why))
        }
    }
}

fn stall_limited(
    chunks: impl Stream<Item = io::Result<Bytes>>,
) -> impl Stream<Item = io::Result<Bytes>> + Unpin {
    let silence = |_| {
        let why = format!("the master has sent nothing for {SILENCE_MAX:?}");
        io::Error::new(io::ErrorKind::TimedOut, why)
    };
    let chunks = chunks.timeout(SILENCE_MAX);
    Box::pin(chunks.map(move |chunk| chunk.map_err(silence)?))
}

fn name_path(name: &str) -> String {
    format!("/name?name={}", percent_encode(name))
}

/// A buffer for each part of a blob, with its offset. An empty blob has one part.
pub(crate) fn empty_chunks(blob: &Blob) -> impl Iterator<Item = (u64, Vec<u8>)> {
    let offsets = (0..blob.size.max(1)).step_by(CHUNK_BYTES as usize);
    offsets.map(|offset| {
        (
            offset,
            vec![0; CHUNK_BYTES.min(blob.size - offset) as usize],
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_download_may_be_slow_but_not_silent() {
        let slow = tokio_stream::iter(0..10).map(|_| Ok(Bytes::from_static(b"x")));
        let chunks = slow
            .throttle(SILENCE_MAX / 2)
            .chain(tokio_stream::pending());
        let (mut reader, mut content) = (StreamReader::new(stall_limited(chunks)), Vec::new());
        let read = tokio::time::timeout(SILENCE_MAX * 60, reader.read_to_end(&mut content)).await;
        let error = read.expect("it ends").expect_err("it stalls");
        assert_eq!((error.kind(), content.len()), (io::ErrorKind::TimedOut, 10));
    }

    #[tokio::test(start_paused = true)]
    async fn an_import_may_take_hours_but_not_stall() {
        let progress = Notify::new();
        let import = async |pause| {
            for _ in 0..10 {
                tokio::time::sleep(pause).await;
                progress.notify_one();
            }
        };
        let slow = unless_stalled(&progress, import(IMPORT_STALL_MAX / 2)).await;
        slow.expect("it makes progress");
        let stalled = unless_stalled(&progress, import(IMPORT_STALL_MAX * 2)).await;
        assert_eq!(stalled.map_err(|e| e.kind()), Err(io::ErrorKind::TimedOut));
    }
}
