//! Labels and annotations by which the kubelet finds its sandboxes and containers in the runtime,
//! also after a restart. Their names are upstream's: `crictl` and log collectors read them too.

use std::collections::HashMap;

use crate::pod::view::Pod;

/// The name of the pod.
pub const POD_NAME_LABEL: &str = "io.kubernetes.pod.name";
/// The namespace of the pod.
pub const POD_NAMESPACE_LABEL: &str = "io.kubernetes.pod.namespace";
/// The uid of the pod.
pub const POD_UID_LABEL: &str = "io.kubernetes.pod.uid";
/// The name of the container in its pod.
pub const CONTAINER_NAME_LABEL: &str = "io.kubernetes.container.name";

/// The hash of the fields whose change requires a new container.
pub const HASH_ANNOTATION: &str = "io.kubernetes.container.hash";
/// The path of the termination message in the container.
pub const TERMINATION_MESSAGE_PATH_ANNOTATION: &str =
    "io.kubernetes.container.terminationMessagePath";
/// `File` or `FallbackToLogsOnError`.
pub const TERMINATION_MESSAGE_POLICY_ANNOTATION: &str =
    "io.kubernetes.container.terminationMessagePolicy";
/// How many containers of this name the pod had before.
pub const RESTART_COUNT_ANNOTATION: &str = "io.kubernetes.container.restartCount";
/// How often the restart rule `RestartAllContainers` had restarted the pod before this container
/// was created; absent for 0. Upstream has no such annotation.
pub const RESTART_ROUND_ANNOTATION: &str = "kontiki.dev/restart-round";
/// The image as the pod names it. containerd 1.6 reports only its id.
pub const IMAGE_ANNOTATION: &str = "kontiki.dev/image";
/// The termination grace period of the pod in seconds, for containers whose pod object is gone.
pub const GRACE_PERIOD_ANNOTATION: &str = "io.kubernetes.pod.terminationGracePeriod";
/// The preStop hook of a container and its place in the order of stops, for the same purpose.
pub const STOP_ANNOTATION: &str = "kontiki.dev/stop";

/// The labels that name the pod of a sandbox or container.
pub fn pod_identity_labels(pod: &Pod) -> HashMap<String, String> {
    let metadata = &pod.metadata;
    [
        (POD_NAME_LABEL, &metadata.name),
        (POD_NAMESPACE_LABEL, &metadata.namespace),
        (POD_UID_LABEL, &metadata.uid),
    ]
    .map(|(k, v)| (k.to_owned(), v.clone()))
    .into()
}
