//! Pulls the images of containers and image volumes through CRI, and mounts the image volumes.

use std::collections::BTreeSet;
use std::time::Duration;

use kontiki_api::core_v1::PullPolicy;
use kontiki_api::go_duration;
use kontiki_base::error_chain;
use kontiki_reconcile::events::ObjectRef;
use tokio::time::Instant;

use crate::images::pulled_images::{NamedImage, PullCredentials, RecordedPull};
use crate::images::reference::{ImageReference, pull_failure_reason_and_message, pull_policy};
use crate::images::registry_credentials::{self, Logins};
use crate::images::registry_mirrors;
use crate::images::source::ImageSourceError;
use crate::pod::config_cache::{ConfigObjects, ConfigReferences, RECENT_AGE_MAX};
use crate::pod::events;
use crate::pod::view::volume::VolumeSource;
use crate::pod::view::{Container, Pod};
use crate::pod::workers::execute::PodExecutor;
use crate::pod::workers::execute::start::ContainerStartError;
use crate::runtime::cri::{RuntimeError, v1 as cri};

/// How long the runtime may take to list an image that the image source has loaded.
const LOADED_IMAGE_TIMEOUT: Duration = Duration::from_secs(10);
const LOADED_IMAGE_POLL_INTERVAL: Duration = Duration::from_millis(30);

/// The images that a container needs.
pub(in crate::pod::workers::execute) struct ContainerImages {
    /// The container's own image.
    pub(in crate::pod::workers::execute) container_image: cri::Image,
    /// The images of the container's image volumes, by volume name.
    pub(in crate::pod::workers::execute) volume_images: Vec<(String, cri::Image)>,
}

impl PodExecutor {
    /// Pulls the images that a container needs, as their pull policies require.
    pub(in crate::pod::workers::execute) async fn pull_images(
        &self,
        pod: &Pod,
        container: &Container,
    ) -> Result<ContainerImages, ContainerStartError> {
        let object_ref = events::container_ref(pod, &container.name);
        let policy = pull_policy(container.image_pull_policy.variant(), &container.image);
        let container_image = self
            .ensure_image(pod, &object_ref, &container.image, policy)
            .await?;
        let mut volume_images = Vec::new();
        for v in &pod.spec.volumes {
            let VolumeSource::Image(source) = &v.source else {
                continue;
            };
            if !container.volume_mounts.iter().any(|m| m.name == v.name) {
                continue;
            }
            let policy = pull_policy(source.pull_policy.variant(), &source.reference);
            let (object_ref, image) = (events::pod_ref(pod), &source.reference);
            let image = self.ensure_image(pod, &object_ref, image, policy).await?;
            volume_images.push((v.name.clone(), image));
        }
        Ok(ContainerImages {
            container_image,
            volume_images,
        })
    }

    /// Mounts the images of a container's volumes, unless another container has mounted them.
    pub(in crate::pod::workers::execute) async fn mount_images(
        &self,
        pod: &Pod,
        images: &[(String, cri::Image)],
    ) -> Result<(), ContainerStartError> {
        for (volume, image) in images {
            let uid = &pod.metadata.uid;
            let mounted = self
                .context
                .volumes
                .mount_image(uid, volume, &image.id)
                .await;
            mounted.map_err(|e| {
                let error = error_chain(&e);
                let message = format!("failed to mount the image of volume {volume:?}: {error}");
                ContainerStartError::new("CreateContainerError", message)
            })?;
        }
        Ok(())
    }

    /// Finds an image in the runtime, or pulls it. Events are recorded for the container or pod
    /// that needs the image.
    async fn ensure_image(
        &self,
        pod: &Pod,
        object_ref: &ObjectRef,
        image: &str,
        policy: PullPolicy,
    ) -> Result<cri::Image, ContainerStartError> {
        let (context, recorder) = (&self.context, &self.context.recorder);
        let failed = |event, reason, message: String| {
            recorder.warning(object_ref.clone(), event, message.clone());
            ContainerStartError::new(reason, message).with_unavailable_image(image)
        };
        let parsed = ImageReference::parse(image).map_err(|e| {
            let message = format!(
                "Failed to apply default image tag \"{image}\": couldn't parse image name \"{image}\": {e}"
            );
            failed("InspectFailed", "InvalidImageName", message)
        })?;
        let name = parsed.name();
        let named = NamedImage {
            reference: image,
            registry_and_repository: &name,
        };
        let mut found = None;
        if policy != PullPolicy::Always {
            found = context.runtime.image(image).await.map_err(|e| {
                if e.is_disconnected() {
                    return ContainerStartError::interruption();
                }
                let message = format!("Failed to inspect image \"\": {}", e.to_go_grpc_message());
                failed("InspectFailed", "ImageInspectError", message)
            })?;
        }
        if found.is_none() && policy != PullPolicy::Always {
            // A pull is recorded on disk before it begins. The image is absent, so a record that an
            // interrupted pull has left is obsolete.
            self.pulled_images.clear_interrupted_pull(named);
        }
        let is_allowed = |credentials: &[PullCredentials]| {
            let id = found.as_ref().map(|f| &f.id);
            id.is_some_and(|id| self.pulled_images.allows(id, named, credentials))
        };
        // `pulled_images` records the credentials that each image was pulled with, and a pod may
        // use a private image only with those. Most images are available to all pods, in which case
        // no Secret has to be read.
        let needs_credentials = match &found {
            Some(_) => !is_allowed(&[]),
            None => policy != PullPolicy::Never,
        };
        let (credentials, missing_secrets) = if needs_credentials {
            self.image_credentials(pod, &parsed).await
        } else {
            (Vec::new(), Vec::new())
        };
        if is_allowed(&credentials)
            && let Some(found) = found
        {
            let message = format!(
                "Container image \"{image}\" already present on machine and can be accessed by the pod"
            );
            recorder.normal(object_ref.clone(), "Pulled", message);
            return Ok(found);
        }
        if policy == PullPolicy::Never {
            // An image that the pod may not use gets the same message, so that its presence is not
            // revealed.
            let message =
                format!("Container image \"{image}\" is not present with pull policy of Never");
            let reason = "ErrImageNeverPull";
            return Err(failed(reason, reason, message));
        }
        let message = format!("Pulling image \"{image}\"");
        recorder.normal(object_ref.clone(), "Pulling", message);
        self.pull(pod, object_ref, named, &parsed.full_name(), credentials)
            .await
            .map_err(|e| {
                if e.is_disconnected {
                    return ContainerStartError::interruption();
                }
                if !missing_secrets.is_empty() {
                    let message = format!(
                        "Unable to retrieve some image pull secrets ({}); attempting to pull the image may not succeed.",
                        missing_secrets.join(", ")
                    );
                    context.record_warning(pod, "FailedToRetrieveImagePullSecret", message);
                }
                let message = format!("Failed to pull image \"{image}\": {}", e.grpc_errors);
                recorder.warning(object_ref.clone(), "Failed", message);
                let (reason, message) =
                    pull_failure_reason_and_message(image, &e.runtime_message, &e.grpc_errors);
                ContainerStartError::new(reason, message).with_unavailable_image(image)
            })
    }

    /// Pulls an image from the image source, or else from its registry.
    async fn pull(
        &self,
        pod: &Pod,
        object_ref: &ObjectRef,
        image: NamedImage<'_>,
        full_name: &str,
        credentials: Vec<PullCredentials>,
    ) -> Result<cri::Image, PullError> {
        let context = &self.context;
        let waiting_since = Instant::now();
        let _permit = self.image_pull_permits.acquire().await;
        let pulling_since = Instant::now();
        let present = self.find_image(image.reference).await?;
        let present = present.filter(|p| self.pulled_images.allows(&p.id, image, &credentials));
        let pull = self.pulled_images.begin_pull(image);
        let pulled = match (self.pull_from_source(full_name).await, present) {
            (Ok(Some(found)), _) => Ok((found, PullCredentials::None)),
            (Ok(None), _) => self.pull_from_registry(image.reference, credentials).await,
            // A static pod may be what leads to the masters.
            (
                Err(ImageSourceError::Unanswered {
                    had_image: false, ..
                }),
                _,
            ) if pod.is_static => self.pull_from_registry(image.reference, credentials).await,
            (Err(ImageSourceError::Unanswered { why, .. }), Some(present)) => {
                let message = format!("Using the present image \"{}\": {why}", image.reference);
                let recorder = &context.recorder;
                recorder.warning(object_ref.clone(), "PullSkipped", message);
                return Ok(present);
            }
            (Err(e), _) => Err(PullError::from_text(&e.to_string())),
        };
        if pulled.is_err() && matches!(context.runtime.image(image.reference).await, Ok(None)) {
            self.pulled_images.clear_interrupted_pull(image);
        }
        let (found, credentials) = pulled?;
        self.record_pull(pull, &found, &credentials).await;
        let message = format!(
            "Successfully pulled image \"{}\" in {} ({} including waiting). Image size: {} bytes.",
            image.reference,
            go_duration::format(pulling_since.elapsed()),
            go_duration::format(waiting_since.elapsed()),
            found.size
        );
        context
            .recorder
            .normal(object_ref.clone(), "Pulled", message);
        Ok(found)
    }

    /// `None` if the image source does not have the image.
    async fn pull_from_source(&self, name: &str) -> Result<Option<cri::Image>, ImageSourceError> {
        let Some(source) = &self.context.config.image_source else {
            return Ok(None);
        };
        let find = async || {
            let found = self.find_image(name).await;
            found.map_err(|e| ImageSourceError::Failed(e.grpc_errors))
        };
        let present = find().await?.unwrap_or_default();
        let Some(by_digest) = source.pull(name, &present.repo_digests).await? else {
            return Ok(None);
        };
        // Until the runtime has noticed the import, the name is missing or has its earlier image.
        let deadline = Instant::now() + LOADED_IMAGE_TIMEOUT;
        while Instant::now() < deadline {
            let found = find().await?;
            if let Some(found) = found.filter(|found| found.repo_digests.contains(&by_digest)) {
                return Ok(Some(found));
            }
            tokio::time::sleep(LOADED_IMAGE_POLL_INTERVAL).await;
        }
        let why = "the runtime does not list the pushed image; it may be for another platform";
        Err(ImageSourceError::Failed(why.to_owned()))
    }

    /// Pulls with each of the credentials, and returns those that were accepted.
    async fn pull_from_registry(
        &self,
        image: &str,
        mut credentials: Vec<PullCredentials>,
    ) -> Result<(cri::Image, PullCredentials), PullError> {
        if credentials.is_empty() {
            credentials.push(PullCredentials::None);
        }
        let mut errors: Vec<RuntimeError> = Vec::new();
        for attempt in credentials {
            let auth = match &attempt {
                PullCredentials::None => None,
                PullCredentials::Node(auth) | PullCredentials::Pod(auth) => Some(auth.clone()),
            };
            if let Err(e) = self.context.runtime.pull_image(image, auth).await {
                errors.push(e);
                continue;
            }
            let found = self.find_image(image).await?;
            let found =
                found.ok_or_else(|| PullError::from_text("the pulled image cannot be found"))?;
            return Ok((found, attempt));
        }
        Err(PullError::new(&errors))
    }

    async fn find_image(&self, image: &str) -> Result<Option<cri::Image>, PullError> {
        let found = self.context.runtime.image(image).await;
        found.map_err(|e| PullError::new(&[e]))
    }

    async fn record_pull(
        &self,
        pull: RecordedPull<'_>,
        found: &cri::Image,
        credentials: &PullCredentials,
    ) {
        match self.context.runtime.images().await {
            Ok(images) => {
                let ids = images.into_iter().map(|i| i.id);
                let present: BTreeSet<String> = ids.chain([found.id.clone()]).collect();
                // This also removes the records of images that are no longer on the node.
                pull.finish(&found.id, credentials, &present);
            }
            Err(e) => {
                tracing::warn!(error = error_chain(&e), "cannot list the images");
                // The pull stays on record as unfinished, so the next pod has to pull the image to
                // prove its access.
                pull.keep_unverified();
            }
        }
    }

    /// The credentials for each mirror of an image and for its registry: those of the pod's pull
    /// secrets, and then those of the node. Also returns the pull secrets that cannot be read.
    async fn image_credentials(
        &self,
        pod: &Pod,
        image: &ImageReference<'_>,
    ) -> (Vec<PullCredentials>, Vec<String>) {
        let context = &self.context;
        let secrets = pod.spec.image_pull_secrets.iter().map(|s| &s.name);
        let references = ConfigReferences {
            secrets: secrets.filter(|n| !n.is_empty()).cloned().collect(),
            ..ConfigReferences::default()
        };
        let objects = self
            .config_cache
            .get(&pod.metadata.namespace, &references, RECENT_AGE_MAX)
            .await
            .unwrap_or_else(|e| {
                let error = error_chain(&e);
                tracing::warn!(error, "cannot read pull secrets, pulling without them");
                ConfigObjects::default()
            });
        let (mut of_pod, mut missing) = (Vec::new(), Vec::new());
        for name in &references.secrets {
            let Some((logins, problem)) = objects.secret(name).map(Logins::parse) else {
                missing.push(name.clone());
                continue;
            };
            of_pod.push(logins);
            missing.extend(problem.map(|why| format!("{name}: {why}")));
        }
        let mut of_node = Vec::new();
        for file in &context.config.registry_credentials {
            let (logins, problem) = Logins::read(file);
            if let Some(error) = problem {
                tracing::warn!(file = %file.display(), %error, "a registry login of the node is not used");
            }
            of_node.push(logins);
        }
        let hosts_file =
            registry_mirrors::read_hosts_file(&context.config.registries_dir, image.registry);
        let mut credentials = Vec::new();
        for source in registry_mirrors::sources(image, &hosts_file) {
            let pod_credentials = registry_credentials::for_image(&source, &of_pod);
            let mut provided = Vec::new();
            for answer in context.config.credential_providers.for_image(&source).await {
                match answer {
                    Ok(data) => provided.push(Logins::parse(&data).0),
                    Err(why) => {
                        context.record_warning(pod, "FailedToRetrieveImageCredentials", why);
                    }
                }
            }
            let node_credentials =
                registry_credentials::for_image(&source, of_node.iter().chain(&provided));
            credentials.extend(pod_credentials.into_iter().map(PullCredentials::Pod));
            credentials.extend(node_credentials.into_iter().map(PullCredentials::Node));
        }
        (credentials, missing)
    }
}

/// Why an image was not pulled.
struct PullError {
    /// The errors of all attempts, formatted as by Go's gRPC client.
    grpc_errors: String,
    /// The runtime's own message for the last attempt.
    runtime_message: String,
    /// Whether the last attempt got no response from the runtime.
    is_disconnected: bool,
}

impl PullError {
    fn new(errors: &[RuntimeError]) -> PullError {
        let mut texts: Vec<String> = errors
            .iter()
            .map(RuntimeError::to_go_grpc_message)
            .collect();
        texts.dedup();
        PullError {
            grpc_errors: match &texts[..] {
                [one] => one.clone(),
                all => format!("[{}]", all.join(", ")),
            },
            is_disconnected: errors.last().is_some_and(RuntimeError::is_disconnected),
            runtime_message: errors.last().map_or_default(|e| e.message().to_owned()),
        }
    }

    fn from_text(text: &str) -> PullError {
        PullError {
            grpc_errors: text.to_owned(),
            is_disconnected: false,
            runtime_message: String::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kontiki_json::{Value, json};
    use parking_lot::Mutex;

    use super::*;
    use crate::ImageSource;
    use crate::testing::kubelet::TestKubelet;

    /// Masters that have no image, and answer while the flag is set.
    #[derive(Debug)]
    struct Masters(Mutex<bool>);

    #[async_trait::async_trait]
    impl ImageSource for Masters {
        async fn pull(&self, _: &str, _: &[String]) -> Result<Option<String>, ImageSourceError> {
            let silence = ImageSourceError::Unanswered {
                why: "no master answers".into(),
                had_image: false,
            };
            self.0.lock().then_some(None).ok_or(silence)
        }
    }

    #[tokio::test]
    async fn no_registry_is_asked_while_the_masters_do_not_answer() {
        let masters = Arc::new(Masters(Mutex::new(true)));
        let kubelet = TestKubelet::start_with(|c| c.image_source = Some(masters.clone()));
        let image = |name: &str| json!({"image": name, "imagePullPolicy": "Always"});
        let is_running = |s: &Value| s["phase"] == "Running";
        kubelet.put_pod("first", json!({}), &image("example/known:1"));
        kubelet.wait_for_status("first", "ran", is_running).await;
        *masters.0.lock() = false;
        kubelet.put_pod("again", json!({}), &image("example/known:1"));
        kubelet.wait_for_status("again", "ran", is_running).await;
        kubelet.put_pod("new", json!({}), &image("example/absent:1"));
        let waits = |s: &Value| s.to_string().contains("no master answers");
        kubelet.wait_for_status("new", "waited", waits).await;
    }
}
