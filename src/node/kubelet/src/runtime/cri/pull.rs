//! Pulls an image, for as long as it makes progress. containerd 1.6 would wait for a silent
//! registry for ever.

use std::future::Future;
use std::time::Duration;

use tokio::time::Instant;

use super::image_view::in_namespace;
use super::{CALL_TIMEOUT, Runtime, RuntimeError, call_error, content, v1, with_timeout};

/// How long no download may advance. That includes the time in which the last layers are unpacked.
const STALL_MAX: Duration = Duration::from_mins(30);

impl Runtime {
    /// Pulls an image. Returns the reference for creating containers.
    ///
    /// # Errors
    /// The call fails or stalls.
    pub async fn pull_image(
        &self,
        image: &str,
        auth: Option<v1::AuthConfig>,
    ) -> Result<String, RuntimeError> {
        let request = v1::PullImageRequest {
            image: Some(v1::ImageSpec::named(image)),
            auth,
            sandbox_config: None,
        };
        let (call, started, mut images) = ("PullImageRequest", Instant::now(), self.images.clone());
        let result = tokio::select! {
            pulled = Box::pin(images.pull_image(request)) => pulled.map_err(|s| call_error(call, &s)),
            () = Box::pin(until_stalled(|| self.downloads())) => Err(RuntimeError::Timeout { call }),
        };
        (self.metrics).observe("pull_image", started.elapsed(), result.is_err());
        Ok(result?.into_inner().image_ref)
    }

    /// The layers that are being downloaded for all pulls, with their bytes so far. `None` if the
    /// runtime does not tell.
    async fn downloads(&self) -> Option<Vec<content::Status>> {
        let mut client = self.content.clone();
        let listed = client.list_statuses(in_namespace(content::ListStatusesRequest {}));
        let listed = with_timeout("ListStatusesRequest", CALL_TIMEOUT, listed).await;
        Some(listed.ok()?.statuses)
    }
}

/// Returns when the progress has been the same for [`STALL_MAX`].
async fn until_stalled<T: PartialEq, F: Future<Output = Option<T>>>(progress: impl Fn() -> F) {
    const CHECKS: u32 = 30;
    let (mut last, mut unchanged) = (None, 0);
    while unchanged < CHECKS {
        tokio::time::sleep(STALL_MAX / CHECKS).await;
        let now = progress().await;
        unchanged = if now.is_some() && now == last {
            unchanged + 1
        } else {
            0
        };
        last = now;
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_pull_goes_on_and_a_stalled_one_ends() {
        let started = Instant::now();
        let minutes = || started.elapsed().as_secs() / 60;
        until_stalled(|| ready(Some(minutes().min(300) / 20))).await;
        assert_eq!(minutes(), 330);
        let unknown = until_stalled(|| ready(None::<u64>));
        assert!(tokio::time::timeout(STALL_MAX * 10, unknown).await.is_err());
    }
}
