//! [`ImageSource`]: the hook for images that come from another place than a registry.

use std::fmt::Debug;

use async_trait::async_trait;

/// A source that the kubelet asks before each pull from a registry. All pods may use its images.
#[async_trait]
pub trait ImageSource: Debug + Send + Sync {
    /// Loads the image with a [full name](super::reference::ImageReference::full_name) into the
    /// runtime, and returns its `REPOSITORY@DIGEST`; `None` if the source does not have it.
    /// `present` has these references of the image that the runtime has under the name.
    ///
    /// # Errors
    /// The pull has failed, and no registry is asked. The text is the reason.
    async fn pull(&self, name: &str, present: &[String]) -> Result<Option<String>, String>;
}
