//! [`ImageSource`]: the hook for images that come from another place than a registry.

use std::fmt::Debug;

use async_trait::async_trait;

/// A failed pull from an [`ImageSource`]. The texts are the reasons.
#[derive(Debug, thiserror::Error)]
pub enum ImageSourceError {
    /// The source does not say whether it has the image.
    #[error("{why}")]
    Unanswered {
        /// The reason.
        why: String,
        /// Whether it had the image when it last answered.
        had_image: bool,
    },
    /// The source has the image, which cannot be loaded.
    #[error("{0}")]
    Failed(String),
}

/// A source that the kubelet asks before each pull from a registry. All pods may use its images.
#[async_trait]
pub trait ImageSource: Debug + Send + Sync {
    /// Loads the image with a [full name](super::reference::ImageReference::full_name) into the
    /// runtime, and returns its `REPOSITORY@DIGEST`; `None` if the source does not have it.
    /// `present` has these references of the image that the runtime has under the name.
    ///
    /// # Errors
    /// See [`ImageSourceError`].
    async fn pull(
        &self,
        name: &str,
        present: &[String],
    ) -> Result<Option<String>, ImageSourceError>;
}
