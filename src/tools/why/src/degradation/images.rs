//! Containers whose image has a tag that now names another image.

use std::collections::BTreeMap;

use crate::inquiry::{Finding, Inquiry, RunningImage, RunningPod};
use crate::objects::Pod;

/// An answer lists so many images.
const IMAGES_MAX: usize = 16;

/// The name, the image and the image's ID of each running container that pulls a tag.
fn tagged(pod: &Pod) -> impl Iterator<Item = (&str, &str, &str)> {
    pod.status().lasting_containers().filter_map(|status| {
        let name = status.name().get();
        let container = pod.containers().find(|c| c.name().get() == name)?;
        // An import can give the same image another digest than a push.
        if container.image_pull_policy().get() == "Never" {
            return None;
        }
        let image = container.image().get();
        let id = status.image_id().get();
        let counts = status.state().running().is_set() && !image.contains('@') && !id.is_empty();
        counts.then_some((name, image, id))
    })
}

fn digest(id: &str) -> &str {
    id.rsplit('@').next().unwrap_or(id)
}

async fn remedy(inquiry: &Inquiry, pod: &Pod, container: &str) -> String {
    let mut containers = pod.containers().filter(|c| c.name().get() == container);
    match containers.any(|c| c.image_pull_policy().get() == "Always") {
        true => super::stale::restart_remedy(inquiry, pod, "image").await,
        false => "Give each image a tag of its own, or set imagePullPolicy: Always. Without that, a node keeps its image even for a new pod.".into(),
    }
}

/// Lists the images in the inquiry. Returns the pods that differ from another of their workload,
/// by their index.
pub(super) async fn explain(inquiry: &mut Inquiry, pods: &[RunningPod]) -> Vec<(usize, Finding)> {
    let mut found = Vec::new();
    let mut first: BTreeMap<(&str, &str), (&Pod, &str)> = BTreeMap::new();
    for (index, RunningPod { pod, .. }) in pods.iter().enumerate() {
        for (container, image, id) in tagged(pod) {
            let (other, other_id) = *first.entry((super::group(pod), image)).or_insert((pod, id));
            // The ID of an imported image is that of its platform, which may differ by node.
            let is_comparable = id.contains('@') && other_id.contains('@')
                || !id.contains('@')
                    && !other_id.contains('@')
                    && pod.node_name() == other.node_name();
            if is_comparable && digest(id) != digest(other_id) && found.is_empty() {
                let message = format!(
                    "the pods {} and {} run different images, as the tag {image} has named another one for each",
                    other.metadata.name, pod.metadata.name
                );
                let finding = Finding::cause(message, remedy(inquiry, pod, container).await);
                found.push((index, finding.stale()));
            }
            let is_same = |known: &RunningImage| known.name == image && known.digest == digest(id);
            if inquiry.images.iter().any(is_same) {
                continue;
            }
            if inquiry.images.len() >= IMAGES_MAX {
                let why = format!("there are more than {IMAGES_MAX}");
                inquiry.note_unchecked("whether further images are outdated", &why);
                continue;
            }
            let remedy = remedy(inquiry, pod, container).await;
            inquiry.images.push(RunningImage {
                name: image.to_owned(),
                digest: digest(id).to_owned(),
                pod: pod.metadata.name.clone(),
                remedy,
            });
        }
    }
    found
}
