//! Uploads, lists, reads and deletes snapshots in an S3-compatible bucket.

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use object_store::aws::{AmazonS3, AmazonS3Builder, Checksum};
use object_store::path::Path;
use object_store::{
    MultipartUpload, ObjectMeta, ObjectStore, ObjectStoreExt, PutPayload, RetryConfig,
};

use crate::Error;
use crate::credentials::CredentialSource;
use crate::transport::{BucketConnector, ChecksumChoice};

/// The size of a part of an upload. An upload has at most 10,000 parts: 160 GB.
const PART_BYTES: usize = 16 * 1024 * 1024;
/// Retries of a request, and how long they may take together.
const RETRIES_MAX: usize = 5;
const RETRY_TIMEOUT: Duration = Duration::from_secs(120);
/// The default region. Most services other than Amazon's accept it.
const DEFAULT_REGION: &str = "us-east-1";

/// The address of a bucket's service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BucketOptions {
    /// The URL of the S3-compatible service; Amazon's by default.
    pub endpoint: Option<String>,
    /// The region.
    pub region: Option<String>,
    /// A file in the format of `~/.aws/credentials`, which replaces those of the environment.
    pub credentials_file: Option<PathBuf>,
}

/// The clients of a bucket. They differ only in their uploads.
#[derive(Debug)]
struct Clients {
    plain: AmazonS3,
    with_checksum: AmazonS3,
    checksum: ChecksumChoice,
}

impl Clients {
    fn for_upload(&self, has_checksum: bool) -> &AmazonS3 {
        match has_checksum {
            true => &self.with_checksum,
            false => &self.plain,
        }
    }
}

/// A bucket with a prefix for all object names.
#[derive(Clone, Debug)]
pub(crate) struct Bucket {
    clients: Arc<Clients>,
    prefix: String,
    display_url: String,
}

impl Bucket {
    /// Opens a bucket. `destination` is its URL, as messages print it; `location` is that URL
    /// without `s3://`.
    pub(crate) fn open(
        destination: &str,
        location: &str,
        options: &BucketOptions,
    ) -> Result<Bucket, Error> {
        let invalid = |reason: String| Error::Invalid {
            destination: destination.to_owned(),
            reason,
        };
        let (bucket, prefix) = location.split_once('/').unwrap_or((location, ""));
        if bucket.is_empty() {
            return Err(invalid(
                "it names no bucket; write s3://BUCKET/PREFIX".into(),
            ));
        }
        let source = CredentialSource(options.credentials_file.clone());
        let credentials = source.read().map_err(&invalid)?;
        let checksum = ChecksumChoice::new(options.endpoint.is_none());
        let mut builder = AmazonS3Builder::new()
            .with_bucket_name(bucket)
            .with_region(options.region.as_deref().unwrap_or(DEFAULT_REGION))
            .with_disable_bulk_delete(true)
            .with_retry(RetryConfig {
                max_retries: RETRIES_MAX,
                retry_timeout: RETRY_TIMEOUT,
                ..RetryConfig::default()
            })
            .with_http_connector(BucketConnector(checksum.clone()));
        if let Some(endpoint) = &options.endpoint {
            if !endpoint.starts_with("https://") && !endpoint.starts_with("http://") {
                return Err(invalid(format!(
                    "the endpoint {endpoint:?} is not a valid URL; write https://HOST[:PORT]"
                )));
            }
            builder = builder
                .with_endpoint(endpoint)
                .with_allow_http(endpoint.starts_with("http://"));
        }
        match credentials {
            Some(_) => builder = builder.with_credentials(Arc::new(source)),
            None if options.endpoint.is_some() => {
                return Err(invalid(
                    "there are no credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or name a file that holds \
                     them with --backups-s3-credentials-file"
                        .into(),
                ));
            }
            // On EC2, the instance metadata service provides the credentials.
            None => {}
        }
        let build = |builder: AmazonS3Builder| builder.build().map_err(|e| invalid(e.to_string()));
        Ok(Bucket {
            clients: Arc::new(Clients {
                plain: build(builder.clone())?,
                with_checksum: build(builder.with_checksum_algorithm(Checksum::SHA256))?,
                checksum,
            }),
            prefix: prefix.trim_matches('/').to_owned(),
            display_url: destination.to_owned(),
        })
    }

    fn path(&self, name: &str) -> Path {
        Path::from(format!("{}/{name}", self.prefix))
    }

    fn error(&self, operation: &'static str) -> impl FnOnce(object_store::Error) -> Error {
        let destination = self.display_url.clone();
        move |source| Error::Bucket {
            operation,
            destination,
            source,
        }
    }

    /// The names and sizes of the objects.
    pub(crate) async fn list(&self) -> Result<Vec<(String, u64)>, Error> {
        let prefix = (!self.prefix.is_empty()).then(|| Path::from(self.prefix.as_str()));
        let found = self
            .clients
            .plain
            .list_with_delimiter(prefix.as_ref())
            .await
            .map_err(self.error("list the snapshots"))?;
        let objects = found.objects.into_iter();
        let entries = objects.filter_map(|o| Some((o.location.filename()?.to_owned(), o.size)));
        Ok(entries.collect())
    }

    /// The last part of the name, and the size, of each object in and below a directory.
    pub(crate) async fn list_below(&self, directory: &str) -> Result<Vec<(String, u64)>, Error> {
        let objects = self.clients.plain.list(Some(&self.path(directory)));
        let entry = |o: ObjectMeta| (o.location.filename().unwrap_or_default().to_owned(), o.size);
        let entries = objects.map_ok(entry).try_collect().await;
        entries.map_err(self.error("list a backup"))
    }

    pub(crate) async fn subdirectories(&self, directory: &str) -> Result<Vec<String>, Error> {
        let path = self.path(directory);
        let found = self.clients.plain.list_with_delimiter(Some(&path)).await;
        let prefixes = found
            .map_err(self.error("list the backups"))?
            .common_prefixes;
        let names = prefixes.iter().filter_map(Path::filename);
        Ok(names.map(str::to_owned).collect())
    }

    /// `None` if the object does not exist, or ends before the range.
    pub(crate) async fn read_range(
        &self,
        name: &str,
        range: Option<Range<u64>>,
    ) -> Result<Option<Bytes>, Error> {
        let (client, path) = (&self.clients.plain, self.path(name));
        let read = match range.clone() {
            Some(range) => client.get_range(&path, range).await,
            None => async { client.get(&path).await?.bytes().await }.await,
        };
        match (read, range) {
            (Ok(content), _) => Ok(Some(content)),
            (Err(object_store::Error::NotFound { .. }), _) => Ok(None),
            (Err(_), Some(range)) if client.head(&path).await.is_ok_and(|o| o.size < range.end) => {
                Ok(None)
            }
            (Err(e), _) => Err(self.error("read a backup")(e)),
        }
    }

    /// Writes an object with one request.
    pub(crate) async fn put(&self, name: &str, content: Bytes) -> Result<(), Error> {
        let mut upload = BucketUpload {
            operation: "write a backup",
            ..self.upload(name)
        };
        upload.begin(content, false).await
    }

    pub(crate) fn upload(&self, name: &str) -> BucketUpload {
        BucketUpload {
            operation: "write a snapshot",
            clients: Arc::clone(&self.clients),
            display_url: self.display_url.clone(),
            path: self.path(name),
            buffer: BytesMut::new(),
            multipart: None,
        }
    }

    pub(crate) async fn read(
        &self,
        name: &str,
    ) -> Result<Option<BoxStream<'static, io::Result<Bytes>>>, Error> {
        match self.clients.plain.get(&self.path(name)).await {
            Ok(found) => Ok(Some(found.into_stream().map_err(io::Error::other).boxed())),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(e) => Err(self.error("read a snapshot")(e)),
        }
    }

    pub(crate) async fn delete(&self, name: &str) -> Result<(), Error> {
        match self.clients.plain.delete(&self.path(name)).await {
            Err(object_store::Error::NotFound { .. }) => Ok(()),
            deleted => deleted.map_err(self.error("delete an object")),
        }
    }
}

/// An object that is being uploaded. It appears when the upload is complete.
#[derive(Debug)]
pub(crate) struct BucketUpload {
    /// For messages.
    operation: &'static str,
    clients: Arc<Clients>,
    display_url: String,
    path: Path,
    buffer: BytesMut,
    /// The multipart upload, which starts once there is a second part.
    multipart: Option<Box<dyn MultipartUpload>>,
}

impl BucketUpload {
    pub(crate) async fn write(&mut self, bytes: Bytes) -> Result<(), Error> {
        self.buffer.extend_from_slice(&bytes);
        while self.buffer.len() > PART_BYTES {
            let part = self.buffer.split_to(PART_BYTES).freeze();
            self.upload_part(part).await?;
        }
        Ok(())
    }

    async fn upload_part(&mut self, part: Bytes) -> Result<(), Error> {
        let Some(parts) = &mut self.multipart else {
            return self.begin(part, true).await;
        };
        let sent = parts.put_part(PutPayload::from_bytes(part)).await;
        sent.map_err(|source| self.error(source))
    }

    /// Sends the first part, or the whole object. If the service refuses it with a checksum it gets
    /// it without, and the other way round.
    async fn begin(&mut self, bytes: Bytes, is_part: bool) -> Result<(), Error> {
        let has_checksum = self.clients.checksum.is_sent();
        let mut sent = self.send_first(bytes.clone(), is_part, has_checksum).await;
        if sent.is_err() && self.clients.checksum.is_sent() != has_checksum {
            self.abort().await;
            sent = self.send_first(bytes, is_part, !has_checksum).await;
        }
        sent.map_err(|source| self.error(source))
    }

    async fn send_first(
        &mut self,
        bytes: Bytes,
        is_part: bool,
        has_checksum: bool,
    ) -> object_store::Result<()> {
        let client = self.clients.for_upload(has_checksum);
        if !is_part {
            return client.put(&self.path, bytes.into()).await.map(drop);
        }
        let parts = client.put_multipart(&self.path).await?;
        self.multipart.insert(parts).put_part(bytes.into()).await
    }

    fn error(&self, source: object_store::Error) -> Error {
        Error::Bucket {
            operation: self.operation,
            destination: self.display_url.clone(),
            source,
        }
    }

    pub(crate) async fn finish(mut self) -> Result<(), Error> {
        let last = std::mem::take(&mut self.buffer).freeze();
        if self.multipart.is_none() {
            return self.begin(last, false).await;
        }
        let mut finished = self.upload_part(last).await;
        if finished.is_ok()
            && let Some(parts) = &mut self.multipart
        {
            let completed = parts.complete().await;
            finished = completed.map(drop).map_err(|source| self.error(source));
        }
        if finished.is_err() {
            self.abort().await;
        }
        finished
    }

    /// Removes the parts, which the service would keep and charge for.
    pub(crate) async fn abort(&mut self) {
        if let Some(mut parts) = self.multipart.take()
            && let Err(error) = parts.abort().await
        {
            tracing::warn!(destination = self.display_url, %error, "the parts of a failed upload cannot be removed");
        }
    }
}
