//! [`PushedImages`]: the HTTP endpoints of `kontiki image push`, and the task that copies the
//! blobs of all images to this master.
//!
//! The store has the names and the lists of blobs; the blobs are files. A master that lacks one
//! answers 503, so that clients ask the next master.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::stream;
use kontiki_api::{ApiError, Reason};
use kontiki_base::{Backoff, Tasks, error_chain, files};
use kontiki_customendpoints::{EndpointRequest, EndpointResponse};
use kontiki_json::{Value, json};
use kontiki_pushedimages::release::{self, ReleaseFiles};
use kontiki_pushedimages::{Blob, BlobDir, Digest, Image, ImageClient, ImageStatus};
use kontiki_raft::{Op, Range, Store, Txn};
use kontiki_storage::records::NotifyingObserver;
use kontiki_storage::store_error::store_api_error;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::sync::Notify;
use tokio::task::spawn_blocking;

use crate::{Membership, api_error};

/// The name of an image follows; the value is the [`Image`].
const NAMES_PREFIX: &str = "/images/names/";
/// A member ID follows; the value has the [`content_id`] of each image whose blobs that master has.
const MASTERS_PREFIX: &str = "/images/masters/";
/// How often the files are compared with the store while nothing changes.
const SYNC_INTERVAL: Duration = Duration::from_secs(300);
const RETRY_DELAY_INITIAL: Duration = Duration::from_secs(1);
/// How long a master tries to learn whether it has missed the push of an unknown name.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// Further downloads get 503, and their clients try the next master.
const DOWNLOADS_MAX: usize = 256;
const DOWNLOADS_PER_USER_MAX: usize = 8;

/// The images of the cluster on one master.
pub struct PushedImages {
    store: Arc<dyn Store>,
    member_id: u64,
    blobs: BlobDir,
    changed: Arc<Notify>,
    /// The user of each download. The stream of the response owns the name.
    downloads: Mutex<Vec<Weak<str>>>,
}

impl PushedImages {
    /// The images in this store, with their blobs in `blobs`.
    pub fn new(store: Arc<dyn Store>, member_id: u64, blobs: BlobDir) -> Arc<PushedImages> {
        Arc::new(PushedImages {
            store,
            member_id,
            blobs,
            changed: Arc::default(),
            downloads: Mutex::default(),
        })
    }

    /// Starts to copy missing blobs from other masters, and to remove unused ones.
    ///
    /// # Errors
    /// The store has stopped.
    pub fn start_sync(self: Arc<Self>, peers: ImageClient, tasks: &Tasks) -> Result<(), ApiError> {
        let names = Range::prefix(NAMES_PREFIX.as_bytes());
        let observer = Arc::new(NotifyingObserver(self.changed.clone()));
        let registration = self.store.observe(names, observer);
        let registration = registration.map_err(|e| store_api_error(&e))?;
        tasks.spawn_until_cancelled("pushed images", async move {
            let _registration = registration;
            let mut backoff = Backoff::new(RETRY_DELAY_INITIAL, SYNC_INTERVAL);
            let mut delay = SYNC_INTERVAL;
            loop {
                let _timed_out = tokio::time::timeout(delay, self.changed.notified()).await;
                delay = match self.sync(&peers).await {
                    Ok(true) => {
                        backoff.reset();
                        SYNC_INTERVAL
                    }
                    Ok(false) => backoff.next_delay(),
                    Err(error) => {
                        tracing::warn!(%error, "cannot compare the pushed images with the store");
                        backoff.next_delay()
                    }
                };
            }
        });
        Ok(())
    }

    /// Returns whether this master has all blobs.
    async fn sync(&self, peers: &ImageClient) -> Result<bool, ApiError> {
        if self.images()?.is_empty() && !self.blobs.path.exists() {
            return Ok(true);
        }
        // A master that is catching up must not remove the blobs of newer images.
        self.catch_up().await?;
        if let Err(error) = self.save_names().await {
            tracing::warn!(%error, "a restore would lose the names of the newest pushed images");
        }
        let mut images = self.images()?;
        let all = images.clone();
        let remove = move |dir: BlobDir| dir.remove_unused(all.iter().flat_map(|i| &i.blobs));
        self.on_disk(remove).await?;
        let mut complete = self.report(&images).await?;
        // Images that no master has, as after a restore, must not delay a new one.
        let available = self.on_any_master()?;
        images.sort_by_key(|image| !available.contains(&content_id(image)));
        for image in &images {
            if complete.contains(&content_id(image)) {
                continue;
            }
            let copy = async {
                for blob in image.blobs.iter().filter(|blob| !self.blobs.has(blob)) {
                    peers.download(blob, &self.blobs).await?;
                }
                io::Result::Ok(())
            };
            match copy.await {
                Ok(()) => complete = self.report(&images).await?,
                Err(e) => {
                    let (image, error) = (&image.name, error_chain(&e));
                    tracing::warn!(image, error, "cannot copy a pushed image to this master");
                }
            }
            if self.images()?.iter().any(|new| !images.contains(new)) {
                break;
            }
        }
        Ok(images.iter().all(|i| complete.contains(&content_id(i))))
    }

    /// Copies the names to a file, which outlives the store as the blobs do.
    async fn save_names(&self) -> Result<(), ApiError> {
        let text = json!(self.images_with_revisions()?).to_string();
        self.on_disk(move |dir| {
            let path = names_file(&dir);
            if std::fs::read_to_string(&path).is_ok_and(|saved| saved == text) {
                return Ok(());
            }
            files::replace(&path, text, 0o600)
        })
        .await
    }

    /// Adds the images to a restored store that this master has got after the snapshot.
    ///
    /// # Errors
    /// The file of the names is damaged, or the store is unavailable.
    pub async fn adopt_saved_names(&self) -> Result<(), ApiError> {
        let read = |dir: BlobDir| files::if_exists(std::fs::read(names_file(&dir)));
        let Some(saved) = self.on_disk(read).await? else {
            return Ok(());
        };
        let stored = self.images_with_revisions()?;
        for (revision, image) in parse::<Vec<(u64, Image)>>(&saved)? {
            let is_known = stored
                .iter()
                .any(|(at, i)| i.name == image.name && *at >= revision);
            if !is_known && self.has_blobs(&image) {
                let key = format!("{NAMES_PREFIX}{}", image.name);
                self.write(key, Some(json!(image))).await?;
            }
        }
        Ok(())
    }

    /// The names that were pushed up to a revision, and whose blobs none of these members has.
    /// Releases are left out: a rollout reports the one that it needs.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn lost_names(&self, until: u64, members: &[u64]) -> Result<Vec<String>, ApiError> {
        let mut available = BTreeSet::new();
        for member in members {
            available.extend(self.on_master(*member)?);
        }
        let mut images = self.images_with_revisions()?;
        images.retain(|(revision, image)| {
            *revision <= until
                && release::version_of(&image.name).is_none()
                && !available.contains(&content_id(image))
                && !self.has_blobs(image)
        });
        Ok(images.into_iter().map(|(_, image)| image.name).collect())
    }

    fn has_blobs(&self, image: &Image) -> bool {
        image.blobs.iter().all(|blob| self.blobs.has(blob))
    }

    /// Records in the store which of the images this master has, and returns their ids.
    async fn report(&self, images: &[Image]) -> Result<BTreeSet<Digest>, ApiError> {
        let images = images.to_vec();
        let find = move |dir: BlobDir| {
            let has = |image: &&Image| image.blobs.iter().all(|blob| dir.has(blob));
            Ok(images.iter().filter(has).map(content_id).collect())
        };
        let complete: BTreeSet<Digest> = self.on_disk(find).await?;
        if self.on_master(self.member_id)? != complete {
            let key = master_key(self.member_id);
            self.write(key, Some(json!(complete))).await?;
        }
        Ok(complete)
    }

    /// Answers a request whose path begins with `images`.
    pub(crate) async fn answer(
        &self,
        call: &EndpointRequest,
        membership: &dyn Membership,
    ) -> Result<EndpointResponse, ApiError> {
        let parts: Vec<&str> = call.path.split('/').skip(1).collect();
        let digest = |text: &str| {
            Digest::try_from(text.to_owned()).map_err(|e| ApiError::bad_request(e.to_string()))
        };
        let answer = match (call.method.as_str(), parts.as_slice()) {
            ("GET", []) => json!(self.list(membership).await?),
            ("POST", []) => self.add(parse(&call.body)?, &call.user).await?,
            ("GET", ["names"]) => json!(Vec::from_iter(self.images()?.into_iter().map(|i| i.name))),
            ("GET", ["name"]) => json!(self.find(&parameter::<String>(call, "name")?).await?),
            ("DELETE", ["name"]) => {
                self.remove(&parameter::<String>(call, "name")?, &call.user)
                    .await?
            }
            ("POST", ["missing"]) => json!(self.missing(parse(&call.body)?).await?),
            ("PUT", ["blobs", text]) => {
                let (size, offset) = (parameter(call, "size")?, parameter(call, "offset")?);
                let (digest, part) = (digest(text)?, call.body.clone());
                let write = move |dir: BlobDir| dir.write(&Blob { digest, size }, offset, &part);
                json!(self.on_disk(write).await?)
            }
            ("GET", ["blobs", text]) => {
                let offset = parameter(call, "offset").unwrap_or(0);
                return self.serve_blob(digest(text)?, offset, &call.user).await;
            }
            _ => {
                let message = format!("there is no endpoint {} {:?}", call.method, call.path);
                return Err(ApiError::new(Reason::NotFound, message));
            }
        };
        Ok(EndpointResponse::json(&answer))
    }

    /// Adds a release from files of this master.
    ///
    /// # Errors
    /// The disk is full, a file differs from the manifest, or the store is unavailable.
    pub async fn add_release(&self, release: ReleaseFiles) -> Result<(), ApiError> {
        let image = release.image.clone();
        self.on_disk(move |dir| release.copy_to(&dir)).await?;
        self.add(image, "the leader").await.map(drop)
    }

    /// Removes the releases whose versions are not needed.
    ///
    /// # Errors
    /// The store is unavailable.
    pub async fn retain_releases(&self, is_needed: impl Fn(&str) -> bool) -> Result<(), ApiError> {
        for image in self.images()? {
            if release::version_of(&image.name).is_some_and(|version| !is_needed(version)) {
                self.write(format!("{NAMES_PREFIX}{}", image.name), None)
                    .await?;
            }
        }
        Ok(())
    }

    async fn list(&self, membership: &dyn Membership) -> Result<Vec<ImageStatus>, ApiError> {
        self.catch_up().await?;
        let mut masters = Vec::new();
        for member in membership.members().await.map_err(|e| api_error(&e))? {
            masters.push((member.member.name, self.on_master(member.id)?));
        }
        masters.sort();
        let status = |image| {
            let id = content_id(&image);
            let names = |has: bool| {
                let matching = masters.iter().filter(|(_, ids)| ids.contains(&id) == has);
                matching.map(|(name, _)| name.clone()).collect()
            };
            ImageStatus {
                image,
                masters: names(true),
                missing_on: names(false),
            }
        };
        Ok(self.images()?.into_iter().map(status).collect())
    }

    async fn add(&self, image: Image, user: &str) -> Result<Value, ApiError> {
        if image.name.is_empty() || !image.blobs.contains(&image.manifest) {
            return Err(ApiError::bad_request("the image has no name or manifest"));
        }
        if let Some(blob) = self.missing(image.blobs.clone()).await?.first() {
            let message = format!("this master lacks the blob {}; push again", blob.digest);
            return Err(ApiError::new(Reason::Conflict, message));
        }
        let (name, digest) = (&image.name, &image.manifest.digest);
        let key = format!("{NAMES_PREFIX}{name}");
        self.write(key, Some(json!(image))).await?;
        tracing::info!(image = name, %digest, by = user, "an image was pushed");
        Ok(Value::Null)
    }

    async fn remove(&self, name: &str, user: &str) -> Result<Value, ApiError> {
        self.catch_up().await?;
        let image = self.find(name).await?.name;
        if image != name {
            let message = format!("this is the digest of {image}; remove the image by its tags");
            return Err(ApiError::bad_request(message));
        }
        self.write(format!("{NAMES_PREFIX}{image}"), None).await?;
        tracing::info!(image, by = user, "a pushed image was removed");
        Ok(Value::Null)
    }

    /// A known image is also found without a quorum. "Not found" sends a node to a registry, so it
    /// needs the newest state.
    async fn find(&self, name: &str) -> Result<Image, ApiError> {
        if let Some(image) = self.find_locally(name)? {
            return Ok(image);
        }
        let caught_up = tokio::time::timeout(CATCH_UP_TIMEOUT, self.catch_up()).await;
        caught_up
            .map_err(|_| ApiError::new(Reason::ServiceUnavailable, "there is no quorum"))??;
        let found = self.find_locally(name)?;
        found.ok_or_else(|| ApiError::new(Reason::NotFound, format!("{name} was not pushed")))
    }

    fn find_locally(&self, name: &str) -> Result<Option<Image>, ApiError> {
        let mut found = self.read(&format!("{NAMES_PREFIX}{name}"))?;
        if let Some((repository, _)) = name.split_once('@').filter(|_| found.is_none()) {
            let tagged = self.read_all::<Image>(&format!("{NAMES_PREFIX}{repository}:"))?;
            found = tagged.into_iter().find(|i| i.name_with_digest() == name);
        }
        Ok(found)
    }

    async fn missing(&self, mut blobs: BTreeSet<Blob>) -> Result<BTreeSet<Blob>, ApiError> {
        self.on_disk(move |dir| {
            blobs.retain(|blob| !dir.retain(blob));
            Ok(blobs)
        })
        .await
    }

    /// The download counts until the result is dropped.
    fn begin_download(&self, user: &str) -> Result<Arc<str>, ApiError> {
        let mut downloads = self.downloads.lock();
        downloads.retain(|download| download.strong_count() > 0);
        let users = downloads.iter().filter_map(Weak::upgrade);
        let of_user = users.filter(|other| **other == *user).count();
        if downloads.len() >= DOWNLOADS_MAX || of_user >= DOWNLOADS_PER_USER_MAX {
            let message = "too many images are being downloaded; the pull is tried again";
            return Err(ApiError::new(Reason::ServiceUnavailable, message));
        }
        let download = Arc::from(user);
        downloads.push(Arc::downgrade(&download));
        Ok(download)
    }

    async fn serve_blob(
        &self,
        digest: Digest,
        mut offset: usize,
        user: &str,
    ) -> Result<EndpointResponse, ApiError> {
        let download = self.begin_download(user)?;
        let chunks = self.on_disk(move |dir| dir.read(digest)).await?;
        // The bytes before the offset are read too, so that damage is found.
        let chunks = chunks.map(move |chunk| {
            let mut chunk = chunk?;
            offset -= chunk.drain(..offset.min(chunk.len())).len();
            io::Result::Ok(chunk)
        });
        let chunks = chunks.filter(|chunk| !chunk.as_ref().is_ok_and(Vec::is_empty));
        let state = (chunks, self.changed.clone(), download);
        let chunks = stream::unfold(state, |(mut chunks, changed, download)| async move {
            let (chunk, chunks) = spawn_blocking(|| (chunks.next(), chunks)).await.ok()?;
            let chunk = chunk?.map(Bytes::from).map_err(|error| {
                tracing::warn!(%error, "cannot read the blob of a pushed image");
                changed.notify_one();
                error.into()
            });
            Some((chunk, (chunks, changed, download)))
        });
        let content_type = "application/octet-stream";
        Ok(EndpointResponse::stream(content_type, Box::pin(chunks)))
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(BlobDir) -> io::Result<T> + Send + 'static,
    ) -> Result<T, ApiError> {
        let dir = self.blobs.clone();
        let done = spawn_blocking(|| work(dir)).await;
        done.map_err(ApiError::internal)?.map_err(|e| match e.kind() {
            io::ErrorKind::NotFound => ApiError::new(
                Reason::ServiceUnavailable,
                "no master that was reached has all blobs of the image; if `kontiki image list-pushed` shows it on none, push it again",
            ),
            io::ErrorKind::StorageFull => {
                ApiError::new(Reason::RequestEntityTooLarge, e.to_string())
            }
            io::ErrorKind::InvalidData => ApiError::bad_request(e.to_string()),
            _ => ApiError::internal(e),
        })
    }

    fn images(&self) -> Result<Vec<Image>, ApiError> {
        self.read_all(NAMES_PREFIX)
    }

    fn images_with_revisions(&self) -> Result<Vec<(u64, Image)>, ApiError> {
        let page = self.store.range(Range::prefix(NAMES_PREFIX), None, 0);
        let page = page.map_err(|e| store_api_error(&e))?;
        page.kvs
            .iter()
            .map(|kv| parse(&kv.value).map(|image| (kv.mod_revision.0, image)))
            .collect()
    }

    fn on_master(&self, member_id: u64) -> Result<BTreeSet<Digest>, ApiError> {
        Ok(self.read(&master_key(member_id))?.unwrap_or_default())
    }

    fn on_any_master(&self) -> Result<BTreeSet<Digest>, ApiError> {
        let lists = self.read_all::<Vec<Digest>>(MASTERS_PREFIX)?;
        Ok(lists.into_iter().flatten().collect())
    }

    async fn catch_up(&self) -> Result<(), ApiError> {
        let revision = self.store.read_index().await;
        revision.map(drop).map_err(|e| store_api_error(&e))
    }

    fn read<T: DeserializeOwned>(&self, key: &str) -> Result<Option<T>, ApiError> {
        let stored = self.store.get(key.as_bytes(), None);
        let stored = stored.map_err(|e| store_api_error(&e))?;
        stored.map(|kv| parse(&kv.value)).transpose()
    }

    fn read_all<T: DeserializeOwned>(&self, prefix: &str) -> Result<Vec<T>, ApiError> {
        let page = self.store.range(Range::prefix(prefix.to_owned()), None, 0);
        let page = page.map_err(|e| store_api_error(&e))?;
        page.kvs.iter().map(|kv| parse(&kv.value)).collect()
    }

    /// `None` deletes the key.
    async fn write(&self, key: String, value: Option<Value>) -> Result<(), ApiError> {
        let (key, ttl) = (Bytes::from(key), None);
        let ops = vec![match value.map(|value| value.to_string().into()) {
            Some(value) => Op::Put { key, value, ttl },
            None => Op::Delete { key },
        }];
        let preconditions = Vec::new();
        let outcome = self.store.txn(Txn { preconditions, ops }).await;
        outcome.map(drop).map_err(|e| store_api_error(&e))
    }
}

/// Identifies the set of blobs. One index can be pushed with the blobs of different platforms.
fn content_id(image: &Image) -> Digest {
    let digests: String = image.blobs.iter().map(|b| b.digest.to_string()).collect();
    Digest::of(digests.as_bytes())
}

fn names_file(blobs: &BlobDir) -> PathBuf {
    blobs.path.with_extension("json")
}

fn master_key(member_id: u64) -> String {
    format!("{MASTERS_PREFIX}{member_id:016x}")
}

fn parse<T: DeserializeOwned>(json: &[u8]) -> Result<T, ApiError> {
    serde_json::from_slice(json).map_err(|e| ApiError::bad_request(e.to_string()))
}

fn parameter<T: std::str::FromStr>(call: &EndpointRequest, name: &str) -> Result<T, ApiError> {
    let found = call.query.iter().find(|(key, _)| key == name);
    let value = found.and_then(|(_, value)| value.parse().ok());
    value
        .ok_or_else(|| ApiError::bad_request(format!("the parameter {name} is missing or invalid")))
}

#[cfg(test)]
pub(crate) mod tests {
    use futures::StreamExt;
    use kontiki_customendpoints::EndpointContent;

    use super::*;

    pub(crate) fn without_blobs() -> Arc<PushedImages> {
        let blobs = BlobDir {
            path: "/nonexistent".into(),
            eviction_bytes: 0,
        };
        PushedImages::new(Arc::new(kontiki_raft::memory()), 1, blobs)
    }

    #[tokio::test]
    async fn a_node_that_does_not_read_takes_few_downloads() {
        let dir = tempfile::tempdir().expect("a directory");
        let blobs = BlobDir {
            path: dir.path().into(),
            eviction_bytes: 0,
        };
        let blob = Blob {
            digest: Digest::of(b"a"),
            size: 1,
        };
        blobs.write(&blob, 0, b"a").expect("written");
        let images = PushedImages::new(Arc::new(kontiki_raft::memory()), 1, blobs);
        let serve = || images.serve_blob(blob.digest.clone(), 0, "a");
        let mut unread = Vec::new();
        for _ in 0..=DOWNLOADS_PER_USER_MAX {
            unread.extend(serve().await.ok());
        }
        assert_eq!(unread.len(), DOWNLOADS_PER_USER_MAX);
        let begin = |user: usize| images.begin_download(&user.to_string()).ok();
        let mut others: Vec<_> = (0..1000).filter_map(begin).collect();
        assert_eq!(unread.len() + others.len(), DOWNLOADS_MAX);
        unread.clear();
        others.clear();
        assert!(serve().await.is_ok());
    }

    #[tokio::test]
    async fn a_download_goes_on_at_its_offset() {
        let dir = tempfile::tempdir().expect("a directory");
        let blobs = BlobDir {
            path: dir.path().into(),
            eviction_bytes: 0,
        };
        let blob = Blob {
            digest: Digest::of(b"abc"),
            size: 3,
        };
        blobs.write(&blob, 0, b"abc").expect("written");
        let images = PushedImages::new(Arc::new(kontiki_raft::memory()), 1, blobs);
        let response = images.serve_blob(blob.digest, 2, "a").await;
        let EndpointContent::Stream(mut chunks) = response.expect("served").content else {
            panic!("no stream");
        };
        assert_eq!(chunks.next().await.expect("a chunk").expect("read"), "c");
    }
}
