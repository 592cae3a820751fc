//! Builds the CRI `ContainerConfig` with which the runtime creates a container. It does not call
//! the runtime.

use std::collections::HashMap;
use std::path::Path;

use sha2::{Digest, Sha256};

use kontiki_api::core_v1::TerminationMessagePolicy;

use crate::config::KubeletConfig;
use crate::node::machine_info::MachineInfo;
use crate::pod::view::{Container, Pod, resources};
use crate::runtime::cri::v1 as cri;
use crate::runtime::env::VariableExpander;
use crate::runtime::labels::{
    CONTAINER_NAME_LABEL, GRACE_PERIOD_ANNOTATION, HASH_ANNOTATION, IMAGE_ANNOTATION,
    RESTART_COUNT_ANNOTATION, STOP_ANNOTATION, TERMINATION_MESSAGE_PATH_ANNOTATION,
    TERMINATION_MESSAGE_POLICY_ANNOTATION, pod_identity_labels,
};
use crate::runtime::security::{self, SecurityError};
use crate::runtime::{graceful_stop, logs};

/// The inputs for creating a container, in addition to the pod's spec.
#[derive(Debug, Default)]
pub struct ContainerInputs {
    /// The container's environment variables.
    pub env: Vec<(String, String)>,
    /// The container's mounts.
    pub mounts: Vec<cri::Mount>,
    /// The devices of the container's block volumes.
    pub devices: Vec<cri::Device>,
    /// The container's image.
    pub image: cri::Image,
    /// The node's hardware.
    pub machine: MachineInfo,
    /// For an ephemeral container, the ID of the target container whose PID namespace it shares.
    pub target_id: Option<String>,
}

/// The hash of the fields whose change requires a new container: name and image.
pub fn hash(container: &Container) -> String {
    let digest = Sha256::digest(format!("{}\0{}", container.name, container.image));
    hex::encode(&digest[..4])
}

/// The configuration of a container.
///
/// # Errors
/// The container would run as root against its security context.
pub fn config(
    pod: &Pod,
    container: &Container,
    attempt: u32,
    inputs: ContainerInputs,
    config: &KubeletConfig,
) -> Result<cri::ContainerConfig, SecurityError> {
    // `container_variables` has checked the size.
    let expanded = |words: &[String]| {
        let variables = inputs.env.iter().map(|(k, v)| (k, v.as_str()));
        VariableExpander::default()
            .expand_words(words, variables)
            .unwrap_or_default()
    };
    let mut labels = pod_identity_labels(pod);
    labels.insert(CONTAINER_NAME_LABEL.into(), container.name.clone());
    let message_path = termination_message_path(container);
    let message_policy = container
        .termination_message_policy
        .or(TerminationMessagePolicy::File);
    let annotations = [
        (HASH_ANNOTATION, hash(container)),
        (IMAGE_ANNOTATION, container.image.clone()),
        (TERMINATION_MESSAGE_PATH_ANNOTATION, message_path.into()),
        (
            TERMINATION_MESSAGE_POLICY_ANNOTATION,
            message_policy.to_string(),
        ),
        (RESTART_COUNT_ANNOTATION, attempt.to_string()),
        (GRACE_PERIOD_ANNOTATION, pod.grace_seconds().to_string()),
        (STOP_ANNOTATION, graceful_stop::annotation(pod, container)),
    ];
    let mut security_context = security::container_security_context(
        pod,
        container,
        &inputs.image,
        &inputs.machine,
        &config.root_dir.join("seccomp"),
    )?;
    let namespaces = security_context.namespace_options.iter_mut();
    for n in namespaces.filter(|n| n.pid() == cri::NamespaceMode::Container) {
        if let Some(id) = &inputs.target_id {
            n.set_pid(cri::NamespaceMode::Target);
            n.target_id.clone_from(id);
        }
    }
    Ok(cri::ContainerConfig {
        metadata: Some(cri::ContainerMetadata {
            name: container.name.clone(),
            attempt,
        }),
        image: Some(cri::ImageSpec {
            image: inputs.image.id.clone(),
            user_specified_image: container.image.clone(),
            ..cri::ImageSpec::default()
        }),
        command: expanded(&container.command),
        args: expanded(&container.args),
        working_dir: container.working_dir.clone().unwrap_or_default(),
        envs: inputs
            .env
            .iter()
            .map(|(k, v)| cri::KeyValue {
                key: k.clone(),
                value: v.clone(),
            })
            .collect(),
        mounts: inputs.mounts,
        devices: inputs.devices,
        cdi_devices: Vec::new(),
        labels,
        annotations: HashMap::from(annotations.map(|(k, v)| (k.to_owned(), v))),
        log_path: logs::container_log_path(&container.name, attempt),
        stdin: container.stdin,
        stdin_once: container.stdin_once,
        tty: container.tty,
        linux: Some(cri::LinuxContainerConfig {
            resources: Some(cri::LinuxContainerResources {
                hugepage_limits: inputs.machine.huge_pages.container_limits(pod, container),
                ..resources::container_resources(pod, container, inputs.machine.memory_bytes)
            }),
            security_context: Some(security_context),
        }),
    })
}

/// The path of the termination message in the container.
pub fn termination_message_path(container: &Container) -> &str {
    container
        .termination_message_path
        .as_deref()
        .filter(|p| !p.is_empty())
        .unwrap_or("/dev/termination-log")
}

/// The mount of a file that the kubelet writes.
pub fn file_mount(container_path: &str, host_path: &Path) -> cri::Mount {
    cri::Mount {
        container_path: container_path.to_owned(),
        host_path: host_path.to_string_lossy().into_owned(),
        ..cri::Mount::default()
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use crate::testing;

    #[test]
    fn commands_are_expanded_and_only_the_image_changes_the_hash() {
        let pod: Pod = kontiki_json::from_value(json!({
            "metadata": {"name": "p", "namespace": "n", "uid": "u"},
            "spec": {"containers": [{"name": "c", "image": "i:1", "command": ["run"], "args": ["--x=$(X)", "$$(X)"]}]},
        }))
        .expect("a pod");
        let container = &pod.spec.containers[0];
        let inputs = ContainerInputs {
            env: vec![("X".into(), "7".into())],
            ..ContainerInputs::default()
        };
        let cri_config = config(&pod, container, 2, inputs, &testing::config()).expect("allowed");
        assert_eq!(cri_config.args, ["--x=7", "$(X)"]);
        assert_eq!(
            (
                cri_config.log_path.as_str(),
                cri_config.annotations[RESTART_COUNT_ANNOTATION].as_str()
            ),
            ("c/2.log", "2")
        );
        let mut other = container.clone();
        other.args.clear();
        assert_eq!(hash(container), hash(&other));
        other.image = "i:2".into();
        assert_ne!(hash(container), hash(&other));
    }
}
