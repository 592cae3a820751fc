//! Converts the security contexts of pods and containers to their CRI form. No I/O.

use std::path::Path;

use kontiki_api::core_v1::SeccompProfileType;

use crate::node::machine_info::MachineInfo;
use crate::pod::view::{Container, Pod, SeLinuxOptions, SecurityContext, SecurityProfile};
use crate::runtime::cri::v1 as cri;
use crate::runtime::cri::v1::security_profile::ProfileType;

// Rejects pods whose security context the node does not allow or cannot enforce.
pub(crate) mod admission;
mod proc_mount;

/// Why a container must not be created.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{violation} (pod: \"{pod}\", container: {container})")]
pub struct SecurityError {
    violation: NonRootViolation,
    pod: String,
    container: String,
}

/// How a container with `runAsNonRoot` could run as root.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
enum NonRootViolation {
    /// `runAsUser` is 0.
    #[error("container's runAsUser breaks non-root policy")]
    RunAsUserIsRoot,
    /// The image's user ID is out of range. Truncated to 32 bits, it can be root.
    #[error(
        "container has runAsNonRoot and image has an invalid user id ({0}), must be between 1 and 2147483647"
    )]
    InvalidImageUser(i64),
    /// The image's user is root.
    #[error("container has runAsNonRoot and image will run as root")]
    RunsAsRoot,
    /// The image names a user that can be root.
    #[error(
        "container has runAsNonRoot and image has non-numeric user ({0}), cannot verify user is non-root"
    )]
    NonNumericUser(String),
}

fn namespace_mode(shared_with_node: bool, otherwise: cri::NamespaceMode) -> i32 {
    if shared_with_node {
        cri::NamespaceMode::Node.into()
    } else {
        otherwise.into()
    }
}

/// The namespaces of a pod's sandbox and of each of its containers.
pub fn namespaces(pod: &Pod) -> cri::NamespaceOption {
    let spec = &pod.spec;
    let pid_mode = if spec.share_process_namespace {
        cri::NamespaceMode::Pod
    } else {
        cri::NamespaceMode::Container
    };
    cri::NamespaceOption {
        network: namespace_mode(spec.host_network, cri::NamespaceMode::Pod),
        ipc: namespace_mode(spec.host_ipc, cri::NamespaceMode::Pod),
        pid: namespace_mode(spec.host_pid, pid_mode),
        target_id: String::new(),
        userns_options: None,
    }
}

fn profile_type(requested: &SecurityProfile) -> ProfileType {
    match requested.kind.variant() {
        Some(SeccompProfileType::RuntimeDefault) => ProfileType::RuntimeDefault,
        Some(SeccompProfileType::Localhost) => ProfileType::Localhost,
        _ => ProfileType::Unconfined,
    }
}

/// The requested seccomp profile, or else one of the type `default`.
fn seccomp_profile(
    requested: Option<&SecurityProfile>,
    default: ProfileType,
    seccomp_dir: &Path,
) -> cri::SecurityProfile {
    let local = requested.filter(|r| profile_type(r) == ProfileType::Localhost);
    let file = local.map(|r| seccomp_dir.join(r.localhost_profile.as_deref().unwrap_or_default()));
    cri::SecurityProfile {
        profile_type: requested.map_or(default, profile_type).into(),
        localhost_ref: file.unwrap_or_default().to_string_lossy().into_owned(),
    }
}

fn selinux(o: Option<&SeLinuxOptions>) -> Option<cri::SeLinuxOption> {
    o.map(|o| cri::SeLinuxOption {
        user: o.user.clone(),
        role: o.role.clone(),
        r#type: o.kind.clone(),
        level: o.level.clone(),
    })
}

fn int64_value(value: Option<i64>) -> Option<cri::Int64Value> {
    value.map(|value| cri::Int64Value { value })
}

fn supplemental_groups(pod: &Pod) -> Vec<i64> {
    let Some(s) = &pod.spec.security_context else {
        return Vec::new();
    };
    s.supplemental_groups
        .iter()
        .copied()
        .chain(s.fs_group)
        .collect()
}

fn groups_policy(pod: &Pod) -> cri::SupplementalGroupsPolicy {
    if pod.has_strict_supplemental_groups() {
        cri::SupplementalGroupsPolicy::Strict
    } else {
        cri::SupplementalGroupsPolicy::Merge
    }
}

/// The security context of a sandbox.
pub fn sandbox(pod: &Pod, seccomp_dir: &Path) -> cri::LinuxSandboxSecurityContext {
    let pod_context = pod.spec.security_context.clone().unwrap_or_default();
    let privileged =
        |c: &Container| c.security_context.as_ref().and_then(|s| s.privileged) == Some(true);
    cri::LinuxSandboxSecurityContext {
        namespace_options: Some(namespaces(pod)),
        selinux_options: selinux(pod_context.se_linux_options.as_ref()),
        run_as_user: int64_value(pod_context.run_as_user),
        run_as_group: int64_value(
            pod_context
                .run_as_group
                .filter(|_| pod_context.run_as_user.is_some()),
        ),
        readonly_rootfs: false,
        supplemental_groups: supplemental_groups(pod),
        supplemental_groups_policy: groups_policy(pod).into(),
        privileged: pod.all_containers().any(privileged),
        seccomp: Some(seccomp_profile(
            pod_context.seccomp_profile.as_ref(),
            ProfileType::RuntimeDefault,
            seccomp_dir,
        )),
    }
}

/// Returns the security context of a container, whose own fields override the pod's.
///
/// # Errors
/// The container would run as root despite `runAsNonRoot`.
pub fn container_security_context(
    pod: &Pod,
    container: &Container,
    image: &cri::Image,
    machine: &MachineInfo,
    seccomp_dir: &Path,
) -> Result<cri::LinuxContainerSecurityContext, SecurityError> {
    let pod_context = pod.spec.security_context.clone().unwrap_or_default();
    let context = container.security_context.clone().unwrap_or_default();
    let run_as_user = context.run_as_user.or(pod_context.run_as_user);
    let run_as_group = context.run_as_group.or(pod_context.run_as_group);
    if context.run_as_non_root.or(pod_context.run_as_non_root) == Some(true) {
        check_not_root(run_as_user, image).map_err(|violation| SecurityError {
            violation,
            pod: pod.key(),
            container: container.name.clone(),
        })?;
    }
    // The runtime accepts a group only together with a user, so the image's user is set if the pod
    // has none.
    let image_user = image.uid.as_ref().map_or(0, |u| u.value);
    let has_named_user = run_as_user.is_none() && !image.username.is_empty();
    let user = match (run_as_user, run_as_group) {
        (None, Some(_)) if !has_named_user => Some(image_user),
        (user, _) => user,
    };
    let seccomp = context
        .seccomp_profile
        .as_ref()
        .or(pod_context.seccomp_profile.as_ref());
    let apparmor = context
        .app_armor_profile
        .as_ref()
        .or(pod_context.app_armor_profile.as_ref());
    let (masked_paths, readonly_paths) =
        proc_mount::protected_paths(&context, &machine.thermal_throttle_paths);
    Ok(cri::LinuxContainerSecurityContext {
        capabilities: context.capabilities.as_ref().map(|c| cri::Capability {
            add_capabilities: c.add.clone(),
            drop_capabilities: c.drop.clone(),
        }),
        privileged: context.privileged == Some(true),
        namespace_options: Some(namespaces(pod)),
        selinux_options: selinux(
            context
                .se_linux_options
                .as_ref()
                .or(pod_context.se_linux_options.as_ref()),
        ),
        run_as_user: int64_value(user),
        run_as_username: if has_named_user && run_as_group.is_some() {
            image.username.clone()
        } else {
            String::new()
        },
        run_as_group: int64_value(run_as_group),
        readonly_rootfs: context.read_only_root_filesystem == Some(true),
        supplemental_groups: supplemental_groups(pod),
        supplemental_groups_policy: groups_policy(pod).into(),
        no_new_privs: forbids_new_privileges(&context),
        masked_paths,
        readonly_paths,
        seccomp: Some(seccomp_profile(
            seccomp,
            ProfileType::Unconfined,
            seccomp_dir,
        )),
        apparmor: apparmor.map(|a| cri::SecurityProfile {
            localhost_ref: a.localhost_profile.clone().unwrap_or_default(),
            profile_type: profile_type(a).into(),
        }),
    })
}

fn forbids_new_privileges(context: &SecurityContext) -> bool {
    context.allow_privilege_escalation == Some(false) && context.privileged != Some(true)
}

fn check_not_root(user: Option<i64>, image: &cri::Image) -> Result<(), NonRootViolation> {
    match (user, &image.uid) {
        (Some(0), _) => Err(NonRootViolation::RunAsUserIsRoot),
        (Some(_), _) => Ok(()),
        (None, _) if !image.username.is_empty() => {
            Err(NonRootViolation::NonNumericUser(image.username.clone()))
        }
        (None, Some(uid)) if !(0..=i64::from(i32::MAX)).contains(&uid.value) => {
            Err(NonRootViolation::InvalidImageUser(uid.value))
        }
        (None, Some(uid)) if uid.value != 0 => Ok(()),
        (None, _) => Err(NonRootViolation::RunsAsRoot),
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::{Value, json};

    use super::*;

    #[allow(
        clippy::needless_pass_by_value,
        reason = "a json! reads better at the calls"
    )]
    fn pod(spec: Value) -> Pod {
        kontiki_json::from_value(json!({"metadata": {"name": "p", "namespace": "n"}, "spec": spec}))
            .expect("a pod")
    }

    fn container_context(
        spec: Value,
        image: &cri::Image,
    ) -> Result<cri::LinuxContainerSecurityContext, SecurityError> {
        let pod = pod(spec);
        let machine = MachineInfo::default();
        container_security_context(
            &pod,
            &pod.spec.containers[0],
            image,
            &machine,
            Path::new("/s"),
        )
    }

    #[test]
    fn fields_of_the_container_override_those_of_the_pod() {
        let c = container_context(
            json!({
                "securityContext": {"runAsUser": 1000, "fsGroup": 7, "seccompProfile": {"type": "RuntimeDefault"}},
                "containers": [{"name": "c", "securityContext": {
                    "runAsUser": 5, "allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]},
                    "readOnlyRootFilesystem": true}}],
            }),
            &cri::Image::default(),
        )
        .expect("fine");
        assert_eq!(c.run_as_user.map(|u| u.value), Some(5));
        assert_eq!(c.supplemental_groups, [7]);
        assert!(c.no_new_privs && c.readonly_rootfs);
        assert!(!c.masked_paths.is_empty() && !c.readonly_paths.is_empty());
        assert_eq!(c.seccomp.map(|s| s.profile_type), Some(0));
        assert_eq!(
            c.capabilities.map(|c| c.drop_capabilities),
            Some(vec!["ALL".to_owned()])
        );
    }

    #[test]
    fn run_as_non_root_rejects_root_and_unknown_users() {
        let spec =
            json!({"securityContext": {"runAsNonRoot": true}, "containers": [{"name": "c"}]});
        let root = cri::Image {
            uid: int64_value(Some(0)),
            ..cri::Image::default()
        };
        let user = cri::Image {
            uid: int64_value(Some(7)),
            ..cri::Image::default()
        };
        let named = cri::Image {
            username: "www".into(),
            ..cri::Image::default()
        };
        assert!(matches!(
            container_context(spec.clone(), &root),
            Err(SecurityError {
                violation: NonRootViolation::RunsAsRoot,
                ..
            })
        ));
        assert!(container_context(spec.clone(), &user).is_ok());
        assert!(matches!(
            container_context(spec, &named),
            Err(SecurityError {
                violation: NonRootViolation::NonNumericUser(_),
                ..
            })
        ));
    }

    #[test]
    fn run_as_non_root_names_run_as_user_if_that_is_root() {
        let context = json!({"runAsNonRoot": true, "runAsUser": 0});
        let spec = json!({"securityContext": context, "containers": [{"name": "c"}]});
        assert!(matches!(
            container_context(spec, &cri::Image::default()),
            Err(SecurityError {
                violation: NonRootViolation::RunAsUserIsRoot,
                ..
            })
        ));
    }

    #[test]
    fn run_as_non_root_rejects_an_image_user_that_is_out_of_range() {
        let spec =
            json!({"securityContext": {"runAsNonRoot": true}, "containers": [{"name": "c"}]});
        for uid in [-1, 1 << 31, 1 << 32] {
            let image = cri::Image {
                uid: int64_value(Some(uid)),
                ..cri::Image::default()
            };
            assert!(matches!(
                container_context(spec.clone(), &image),
                Err(SecurityError {
                    violation: NonRootViolation::InvalidImageUser(_),
                    ..
                })
            ));
        }
    }

    #[test]
    fn namespaces_are_those_of_the_pods_spec() {
        use cri::NamespaceMode as M;
        let n = namespaces(&pod(json!({"hostNetwork": true})));
        assert_eq!((n.network, n.pid), (M::Node.into(), M::Container.into()));
        assert_eq!(
            namespaces(&pod(json!({"shareProcessNamespace": true}))).pid,
            i32::from(M::Pod)
        );
    }
}
