//! [`ImageClient`]: the requests below `/kontiki/v1/images`.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::sync::Arc;

use bytes::Bytes;
use http::Method;
use kontiki_client::{RestClient, percent_encode};
use kontiki_containerd::ContainerdConfig;
use serde::de::DeserializeOwned;
use serde_json::json;
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;
use tokio_util::io::{StreamReader, SyncIoBridge};

use crate::archive::NAME_ANNOTATION;
use crate::{Blob, BlobDir, CHUNK_BYTES, Image, ImageArchive, ImageStatus};

const PATH: &str = "/kontiki/v1/images";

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
        let upload = move |blob: &Blob, content: &mut dyn Read| {
            for_each_chunk(blob, content, |offset, chunk| {
                let path = format!("/blobs/{}?size={}&offset={offset}", blob.digest, blob.size);
                Handle::current().block_on(client.call(Method::PUT, &path, chunk))
            })
        };
        spawn_blocking(move || archive.for_each_blob(missing, upload)).await??;
        for image in images {
            let body = serde_json::to_vec(image)?;
            self.call::<()>(Method::POST, "", body).await?;
        }
        Ok(bytes)
    }

    /// Copies a blob from any master that has it.
    pub async fn download(&self, blob: &Blob, to: &BlobDir) -> io::Result<()> {
        let (client, blob, to) = (self.clone(), blob.clone(), to.clone());
        spawn_blocking(move || {
            let write = |offset, chunk: Vec<u8>| to.write(&blob, offset, &chunk);
            for_each_chunk(&blob, &mut client.open_blob(&blob)?, write)
        })
        .await?
    }

    /// Loads an image into containerd, under its name and its digest.
    pub async fn import(&self, image: Image, to: &ContainerdConfig) -> io::Result<()> {
        let (client, name) = (self.clone(), image.name.clone());
        let write = move |out: &mut io::PipeWriter| client.write_oci_layout(&image, out);
        let imported = kontiki_containerd::images::import(to, &name, write).await;
        imported.map(drop).map_err(io::Error::other)
    }

    /// The call blocks.
    fn write_oci_layout(&self, image: &Image, out: impl Write) -> io::Result<()> {
        let mut tar = tar::Builder::new(out);
        let mut append = |path: &str, size: u64, content: &mut dyn Read| {
            let mut header = tar::Header::new_gnu();
            header.set_size(size);
            tar.append_data(&mut header, path, content)
        };
        for blob in &image.blobs {
            let path = format!("blobs/sha256/{}", blob.digest.hex());
            append(&path, blob.size, &mut self.open_blob(blob)?)?;
        }
        // The names come last, so that an interrupted import sets none.
        let Blob { digest, size } = &image.manifest;
        let manifests = BTreeSet::from([image.name.clone(), image.name_with_digest()]);
        let manifests = manifests.into_iter().map(|name| {
            json!({"mediaType": image.media_type, "digest": digest, "size": size, "annotations": {NAME_ANNOTATION: name}})
        });
        let index = json!({"schemaVersion": 2, "manifests": manifests.collect::<Vec<_>>()});
        let layout = json!({"imageLayoutVersion": "1.0.0"});
        for (path, document) in [("oci-layout", layout), ("index.json", index)] {
            let text = document.to_string();
            append(path, text.len() as u64, &mut text.as_bytes())?;
        }
        tar.finish()
    }

    /// The call and the reader block.
    fn open_blob(&self, blob: &Blob) -> io::Result<impl Read + use<>> {
        let path = format!("{PATH}/blobs/{}", blob.digest);
        let chunks = Handle::current().block_on(self.0.get_stream(&path));
        let reader = StreamReader::new(chunks.map_err(io::Error::other)?);
        Ok(SyncIoBridge::new(reader))
    }

    async fn call<T: DeserializeOwned>(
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

fn name_path(name: &str) -> String {
    format!("/name?name={}", percent_encode(name))
}

/// Passes the parts of a blob with their offsets. An empty blob has one part.
fn for_each_chunk(
    blob: &Blob,
    content: &mut dyn Read,
    mut use_chunk: impl FnMut(u64, Vec<u8>) -> io::Result<()>,
) -> io::Result<()> {
    for offset in (0..blob.size.max(1)).step_by(CHUNK_BYTES as usize) {
        let mut chunk = vec![0; CHUNK_BYTES.min(blob.size - offset) as usize];
        content.read_exact(&mut chunk)?;
        use_chunk(offset, chunk)?;
    }
    Ok(())
}
