//! The kubelet's typed view of the containers in a pod's spec. No I/O.

#![allow(missing_docs, reason = "the fields are core/v1's")]

pub(super) mod handler;

use std::collections::BTreeMap;

use kontiki_api::core_v1::{
    ContainerRestartPolicy, ContainerRestartRuleAction, ContainerRestartRuleOnExitCodesOperator,
    Protocol, PullPolicy, ResourceResizeRestartPolicy, RestartPolicy, TerminationMessagePolicy,
};
use kontiki_api::meta::null_is_default;
use kontiki_api::pod::InitContainer;
use kontiki_api::{OpenEnum, view};
use serde::Serialize;

use super::JsonQuantity;
use super::security_context::SecurityContext;
use super::volume::{FieldRef, ResourceFieldRef, VolumeDevice, VolumeMount};
use handler::{Lifecycle, Probe};

/// Whether a container exits before the next one of its pod starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ContainerLifetime {
    /// An init container other than a sidecar: it runs to completion first.
    Init,
    /// A sidecar, main or ephemeral container: it runs alongside the others.
    LongRunning,
}

impl ContainerLifetime {
    /// The lifetime of an entry of `initContainers`.
    pub(crate) fn of_init_container(container: &Container) -> ContainerLifetime {
        if container.is_sidecar() {
            ContainerLifetime::LongRunning
        } else {
            ContainerLifetime::Init
        }
    }
}

/// `core/v1` Container.
#[view(of = [core_v1::Container, core_v1::EphemeralContainer])]
pub struct Container {
    pub name: String,
    pub image: String,
    pub command: Vec<String>,
    pub args: Vec<String>,
    pub working_dir: Option<String>,
    pub ports: Vec<ContainerPort>,
    pub env_from: Vec<EnvFrom>,
    pub env: Vec<EnvVar>,
    pub resources: ResourceRequirements,
    pub resize_policy: Vec<ResizePolicy>,
    pub restart_policy: OpenEnum<ContainerRestartPolicy>,
    pub restart_policy_rules: Vec<RestartRule>,
    pub volume_mounts: Vec<VolumeMount>,
    pub volume_devices: Vec<VolumeDevice>,
    pub liveness_probe: Option<Probe>,
    pub readiness_probe: Option<Probe>,
    pub startup_probe: Option<Probe>,
    pub lifecycle: Option<Lifecycle>,
    pub termination_message_path: Option<String>,
    pub termination_message_policy: OpenEnum<TerminationMessagePolicy>,
    pub image_pull_policy: OpenEnum<PullPolicy>,
    /// For ephemeral containers: the container whose process namespace they share.
    pub target_container_name: Option<String>,
    pub security_context: Option<SecurityContext>,
    #[serde(deserialize_with = "null_is_default")]
    pub stdin: bool,
    #[serde(deserialize_with = "null_is_default")]
    pub stdin_once: bool,
    #[serde(deserialize_with = "null_is_default")]
    pub tty: bool,
}

impl InitContainer for Container {
    fn own_restart_policy(&self) -> Option<ContainerRestartPolicy> {
        self.restart_policy.variant()
    }
}

impl Container {
    /// Whether the container mounts a volume, has it as a device, or reads variables from it.
    pub fn uses_volume(&self, name: &str) -> bool {
        let sources = self.env.iter().filter_map(|e| e.value_from.as_ref());
        let mut files = sources.filter_map(|s| s.file_key_ref.as_ref());
        self.volume_mounts.iter().any(|m| m.name == name)
            || self.volume_devices.iter().any(|d| d.name == name)
            || files.any(|f| f.volume_name == name)
    }

    /// Whether the container has a postStart hook.
    pub fn has_post_start_hook(&self) -> bool {
        self.lifecycle
            .as_ref()
            .is_some_and(|l| l.post_start.is_some())
    }

    /// The container's own policy, or else the pod's.
    pub fn effective_restart_policy(&self, pod_policy: RestartPolicy) -> RestartPolicy {
        match self.restart_policy.variant() {
            Some(ContainerRestartPolicy::Always) => RestartPolicy::Always,
            Some(ContainerRestartPolicy::OnFailure) => RestartPolicy::OnFailure,
            Some(ContainerRestartPolicy::Never) => RestartPolicy::Never,
            None => pod_policy,
        }
    }

    /// Whether the container is restarted after an exit: by one of its restart rules, or else by
    /// its own policy, or else by the pod's policy. Not called for an init container that has
    /// succeeded.
    pub fn should_restart_after_exit(&self, exit_code: i32, pod_policy: RestartPolicy) -> bool {
        self.restart_rule(exit_code).is_some()
            || match self.effective_restart_policy(pod_policy) {
                RestartPolicy::Always => true,
                RestartPolicy::OnFailure => exit_code != 0,
                RestartPolicy::Never => false,
            }
    }

    /// The first of the container's `restartPolicyRules` that matches an exit code.
    pub fn restart_rule(&self, exit_code: i32) -> Option<&RestartRule> {
        self.restart_policy_rules.iter().find(|rule| {
            let codes = rule.exit_codes.as_ref();
            codes.is_some_and(|c| {
                c.values.contains(&exit_code)
                    == (c.operator == ContainerRestartRuleOnExitCodesOperator::In)
            })
        })
    }
}

/// `core/v1` ContainerRestartRule.
#[view(of = core_v1::ContainerRestartRule)]
pub struct RestartRule {
    pub action: OpenEnum<ContainerRestartRuleAction>,
    pub exit_codes: Option<ExitCodes>,
}

impl RestartRule {
    /// Whether all containers of the pod are restarted, and not only the container with this rule.
    pub fn restarts_all_containers(&self) -> bool {
        self.action == ContainerRestartRuleAction::RestartAllContainers
    }
}

/// `core/v1` ContainerRestartRuleOnExitCodes.
#[view(of = core_v1::ContainerRestartRuleOnExitCodes)]
pub struct ExitCodes {
    pub operator: OpenEnum<ContainerRestartRuleOnExitCodesOperator>,
    pub values: Vec<i32>,
}

/// `core/v1` ContainerResizePolicy: whether a container is restarted when one of its resources
/// changes.
#[view(of = core_v1::ContainerResizePolicy)]
pub struct ResizePolicy {
    pub resource_name: String,
    pub restart_policy: OpenEnum<ResourceResizeRestartPolicy>,
}

#[view(of = core_v1::ContainerPort)]
pub struct ContainerPort {
    pub name: Option<String>,
    pub container_port: u16,
    pub host_port: Option<u16>,
    #[serde(rename = "hostIP")]
    pub host_ip: Option<String>,
    pub protocol: OpenEnum<Protocol>,
}

#[view(of = core_v1::EnvFromSource)]
pub struct EnvFrom {
    pub prefix: Option<String>,
    pub config_map_ref: Option<OptionalReference>,
    pub secret_ref: Option<OptionalReference>,
}

#[view(of = [core_v1::ConfigMapEnvSource, core_v1::SecretEnvSource])]
pub struct OptionalReference {
    pub name: String,
    pub optional: Option<bool>,
}

#[view(of = core_v1::EnvVar)]
pub struct EnvVar {
    pub name: String,
    pub value: Option<String>,
    pub value_from: Option<EnvVarSource>,
}

#[view(of = core_v1::EnvVarSource)]
pub struct EnvVarSource {
    pub field_ref: Option<FieldRef>,
    pub resource_field_ref: Option<ResourceFieldRef>,
    pub config_map_key_ref: Option<KeyRef>,
    pub secret_key_ref: Option<KeyRef>,
    pub file_key_ref: Option<FileKeyRef>,
}

#[view(of = core_v1::FileKeySelector)]
pub struct FileKeyRef {
    pub volume_name: String,
    pub path: String,
    pub key: String,
    pub optional: Option<bool>,
}

#[view(of = [core_v1::ConfigMapKeySelector, core_v1::SecretKeySelector])]
pub struct KeyRef {
    pub name: String,
    pub key: String,
    pub optional: Option<bool>,
}

/// `core/v1` ResourceRequirements.
#[view(of = core_v1::ResourceRequirements, PartialEq, Serialize, omit_empty)]
pub struct ResourceRequirements {
    pub requests: BTreeMap<String, JsonQuantity>,
    pub limits: BTreeMap<String, JsonQuantity>,
    pub claims: Vec<kontiki_json::Value>,
}
