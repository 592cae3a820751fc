//! Gives the kubelet the images that were pushed to the cluster.

use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use kontiki_base::{error_chain, files};
use kontiki_containerd::ContainerdConfig;
use kontiki_kubelet::{ImageSource, ImageSourceError};
use kontiki_pushedimages::{Digest, Image, ImageClient};
use tokio::task::spawn_blocking;

/// How often the names of the pushed images are read.
const NAMES_INTERVAL: Duration = Duration::from_mins(10);
const NAMES_RETRY_DELAY: Duration = Duration::from_secs(30);
/// How long a pull waits for masters that do not answer.
const FIND_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct PushedImageSource {
    pub(super) masters: ImageClient,
    pub(super) runtime: ContainerdConfig,
    /// Has a file for each name that is known to be pushed. While the masters do not answer, not
    /// even a static pod gets another image of that name from a registry.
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
            import.await?;
            *last = Some((by_digest.to_owned(), Instant::now()));
        }
        Ok(())
    }
}

impl PushedImageSource {
    fn marker(&self, name: &str) -> PathBuf {
        self.names_dir.join(Digest::of(name.as_bytes()).to_string())
    }

    fn mark(&self, name: &str) -> io::Result<()> {
        if self.marker(name).exists() {
            return Ok(());
        }
        std::fs::create_dir_all(&self.names_dir)?;
        files::replace(&self.marker(name), name, 0o644)
    }

    /// Records the names of all pushed images, again and again.
    pub(super) async fn follow_names(self: Arc<Self>) {
        loop {
            let source = self.clone();
            let recorded = async {
                let names = self.masters.names().await?;
                spawn_blocking(move || names.iter().try_for_each(|name| source.mark(name))).await?
            };
            let delay = recorded
                .await
                .map_or(NAMES_RETRY_DELAY, |()| NAMES_INTERVAL);
            tokio::time::sleep(delay).await;
        }
    }

    async fn load(&self, mut image: Image, name: &str, present: &[String]) -> io::Result<String> {
        self.mark(name)?;
        // A pull by digest sets no tag.
        name.clone_into(&mut image.name);
        let by_digest = image.name_with_digest();
        if !present.contains(&by_digest) {
            let import = self.masters.import(&image, &self.runtime);
            self.imports.run(&by_digest, import).await?;
        }
        Ok(by_digest)
    }
}

#[async_trait]
impl ImageSource for PushedImageSource {
    async fn pull(
        &self,
        name: &str,
        present: &[String],
    ) -> Result<Option<String>, ImageSourceError> {
        let found = tokio::time::timeout(FIND_TIMEOUT, self.masters.find(name)).await;
        let pulled = match found.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into())) {
            Ok(image) => self.load(image, name, present).await.map(Some),
            Err(e) if e.kind() == ErrorKind::NotFound => {
                files::ignore_not_found(std::fs::remove_file(self.marker(name))).map(|()| None)
            }
            Err(e) => {
                let cause = error_chain(&e);
                return Err(ImageSourceError::Unanswered {
                    why: format!(
                        "no registry is asked until a master says whether this image was pushed: {cause}"
                    ),
                    had_image: self.marker(name).exists(),
                });
            }
        };
        pulled.map_err(|e| {
            ImageSourceError::Failed(format!("cannot get the pushed image: {}", error_chain(&e)))
        })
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
