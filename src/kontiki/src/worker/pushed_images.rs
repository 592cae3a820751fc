//! Gives the kubelet the images that were pushed to the cluster.

use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use kontiki_base::{error_chain, files};
use kontiki_containerd::ContainerdConfig;
use kontiki_kubelet::ImageSource;
use kontiki_pushedimages::{Digest, ImageClient};

/// How long masters that do not answer delay a pull from a registry.
const FIND_TIMEOUT: Duration = Duration::from_secs(10);
/// As for a pull from a registry.
const IMPORT_TIMEOUT: Duration = Duration::from_mins(30);

#[derive(Debug)]
pub(super) struct PushedImageSource {
    pub(super) masters: ImageClient,
    pub(super) runtime: ContainerdConfig,
    /// Has a file for each name that came from the masters. While they do not answer, a registry
    /// must not supply another image of that name.
    pub(super) names_dir: PathBuf,
    pub(super) imports: Imports,
}

/// Concurrent imports of one image fail. Its digest selects a lock, which has the name and the
/// end of its last import.
#[derive(Debug, Default)]
pub(super) struct Imports([tokio::sync::Mutex<Option<(String, Instant)>>; 16]);

impl Imports {
    /// Runs an import, unless another one of this image succeeds meanwhile.
    async fn run(
        &self,
        by_digest: &str,
        import: impl Future<Output = io::Result<()>>,
    ) -> io::Result<()> {
        let asked_at = Instant::now();
        let index = usize::from(by_digest.bytes().last().unwrap_or_default());
        let mut last = self.0[index % self.0.len()].lock().await;
        if !last
            .as_ref()
            .is_some_and(|(name, end)| name == by_digest && *end > asked_at)
        {
            tokio::time::timeout(IMPORT_TIMEOUT, import).await??;
            *last = Some((by_digest.to_owned(), Instant::now()));
        }
        Ok(())
    }
}

impl PushedImageSource {
    async fn try_pull(&self, name: &str, present: &[String]) -> io::Result<Option<String>> {
        let marker = self.names_dir.join(Digest::of(name.as_bytes()).to_string());
        let found = tokio::time::timeout(FIND_TIMEOUT, self.masters.find(name)).await;
        let mut image = match found.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into())) {
            Ok(image) => image,
            Err(e) if e.kind() == ErrorKind::NotFound => {
                return files::ignore_not_found(std::fs::remove_file(marker)).map(|()| None);
            }
            Err(e) if marker.exists() => return Err(e),
            Err(error) => {
                tracing::warn!(name, %error, "cannot ask the masters for a pushed image; pulling from the registry");
                return Ok(None);
            }
        };
        if !marker.exists() {
            std::fs::create_dir_all(&self.names_dir)?;
            files::replace(&marker, name, 0o644)?;
        }
        // A pull by digest sets no tag.
        name.clone_into(&mut image.name);
        let by_digest = image.name_with_digest();
        if !present.contains(&by_digest) {
            let import = self.masters.import(&image, &self.runtime);
            self.imports.run(&by_digest, import).await?;
        }
        Ok(Some(by_digest))
    }
}

#[async_trait]
impl ImageSource for PushedImageSource {
    async fn pull(&self, name: &str, present: &[String]) -> Result<Option<String>, String> {
        let pulled = self.try_pull(name, present).await;
        pulled.map_err(|e| format!("cannot get the pushed image: {}", error_chain(&e)))
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test]
    async fn concurrent_pulls_of_an_image_share_one_import() {
        let (imports, count) = (Imports::default(), Cell::new(0));
        let import = async || {
            count.set(count.get() + 1);
            tokio::time::sleep(Duration::from_millis(1)).await;
            Ok(())
        };
        let pull = || imports.run("a@sha256:1", import());
        tokio::try_join!(pull(), pull()).expect("both succeed");
        assert_eq!(count.get(), 1);
        pull().await.expect("the image may have been removed since");
        assert_eq!(count.get(), 2);
    }
}
