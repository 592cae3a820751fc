//! Validation of the security contexts of pods and containers.

use kontiki_api::field::ErrorKind;
use kontiki_api::{Feature, KubernetesVersion, Resource};
use kontiki_json::Value;
use kontiki_model::core_v1::{
    AppArmorProfile, AppArmorProfileType as AppArmor, PodSELinuxChangePolicy, PodSecurityContext,
    PodSpec, ProcMountType, SeccompProfile, SeccompProfileType as Seccomp, SecurityContext, Sysctl,
};
use kontiki_model::{Field, Json, List, Report};
use kontiki_model::{batch_v1, core_v1};

use super::operating_system::validate_windows_options;
use crate::validation::Errors;
use crate::validation::checks::Checks;
use crate::validation::seen::Seen;
use crate::validation::values::validate_local_descending_path;

const SYSCTL_BYTES_MAX: usize = 253;
/// `PATH_MAX` without the final zero byte.
const APP_ARMOR_PROFILE_BYTES_MAX: usize = 4095;

/// Validates the ID of a user or group.
pub(crate) fn validate_id(errors: &mut Errors, id: Field<'_, i64>) {
    errors.check_between(id, 0..=i32::MAX.into());
}

pub(super) fn validate_pod_security_context(
    errors: &mut Errors,
    context: Field<'_, PodSecurityContext>,
    spec: Field<'_, PodSpec>,
) {
    let ids = [
        context.fs_group(),
        context.run_as_user(),
        context.run_as_group(),
    ];
    for id in ids.into_iter().chain(context.supplemental_groups().iter()) {
        validate_id(errors, id);
    }
    if spec.share_process_namespace().get() && spec.host_pid().get() {
        let why = "ShareProcessNamespace and HostPID cannot both be enabled";
        errors.invalid(spec.reported_as(context).share_process_namespace(), why);
    }
    validate_sysctls(errors, context.sysctls(), spec);
    errors.check_known_if_set(context.fs_group_change_policy());
    validate_seccomp_profile(errors, context.seccomp_profile());
    validate_windows_options(errors, context.windows_options());
    validate_app_armor_profile(errors, context.app_armor_profile());
    errors.check_known_if_set(context.supplemental_groups_policy());
    errors.check_known_if_set(context.se_linux_change_policy());
}

/// The errors for values in a pod or pod template whose feature gate is off. The validation of the
/// kinds accepts the values of all versions.
pub fn disabled_value_errors(r: &Resource, version: KubernetesVersion, object: &Value) -> Errors {
    const SELINUX_MOUNT: Feature = Feature::named("SELinuxMount");
    let mut errors = Errors::new();
    let spec = match (r.group, r.kind) {
        _ if version.has(SELINUX_MOUNT) => return errors,
        ("", "Pod") => core_v1::Pod::of(object).spec(),
        ("", "PodTemplate") => core_v1::PodTemplate::of(object).template().spec(),
        ("", "ReplicationController") | ("apps", _) | ("batch", "Job") => {
            batch_v1::Job::of(object).spec().template().spec()
        }
        ("batch", "CronJob") => {
            let job = batch_v1::CronJob::of(object).spec().job_template();
            job.spec().template().spec()
        }
        _ => return errors,
    };
    let policy = spec.security_context().se_linux_change_policy();
    if policy.is(PodSELinuxChangePolicy::MountOption) {
        errors.check_enum_if_set(policy, &[PodSELinuxChangePolicy::Recursive]);
    }
    errors
}

fn validate_sysctls(
    errors: &mut Errors,
    sysctls: Field<'_, List<Sysctl>>,
    spec: Field<'_, PodSpec>,
) {
    let is_alphanumeric = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let is_segment = |s: &str| {
        s.starts_with(is_alphanumeric)
            && s.ends_with(is_alphanumeric)
            && s.chars()
                .all(|c| is_alphanumeric(c) || c == '-' || c == '_')
    };
    let mut seen = Seen::new();
    for field in sysctls.iter().map(|sysctl| sysctl.name()) {
        let name = field.get();
        if name.is_empty() {
            errors.required(field, "");
        } else if name.len() > SYSCTL_BYTES_MAX || !name.split(['.', '/']).all(is_segment) {
            let segment = "[a-z0-9]([-_a-z0-9]*[a-z0-9])?";
            let pattern = format!("^({segment}[\\./])*{segment}$");
            let why = format!(
                "must have at most {SYSCTL_BYTES_MAX} characters and match regex {pattern}"
            );
            errors.invalid(field, why);
        } else {
            errors.check_unique(field, &mut seen);
        }
        // Such a pod would change the settings of the host.
        match name.split_once(['.', '/']) {
            Some(("net", _)) if spec.host_network().get() => {
                errors.invalid(field, "may not be specified when 'hostNetwork' is true");
            }
            Some((group, rest)) if spec.host_ipc().get() && is_ipc_sysctl(group, rest) => {
                errors.invalid(field, "may not be specified when 'hostIPC' is true");
            }
            _ => {}
        }
    }
}

fn is_ipc_sysctl(group: &str, name: &str) -> bool {
    match group {
        "fs" => name.starts_with("mqueue.") || name.starts_with("mqueue/"),
        "kernel" => {
            matches!(name, "sem" | "msg" | "msgmax" | "msgmnb" | "msgmni")
                || matches!(
                    name,
                    "shm" | "shmall" | "shmmax" | "shmmni" | "shm_rmid_forced"
                )
        }
        _ => false,
    }
}

fn validate_seccomp_profile(errors: &mut Errors, profile: Field<'_, SeccompProfile>) {
    let kind = profile.type_();
    let file = profile.localhost_profile();
    if !kind.is_empty() {
        errors.check_known(kind);
    } else if profile.is_set() {
        errors.required(kind, "type is required when seccompProfile is set");
    }
    match (kind.is(Seccomp::Localhost), file.is_set()) {
        // Otherwise a pod could name a profile that it has written to one of its volumes.
        (true, true) => validate_local_descending_path(errors, file),
        (true, false) => errors.required(file, "must be set when seccomp type is Localhost"),
        (false, true) => errors.invalid(file, "can only be set when seccomp type is Localhost"),
        (false, false) => {}
    }
}

pub(super) fn validate_app_armor_profile(errors: &mut Errors, profile: Field<'_, AppArmorProfile>) {
    let kind = profile.type_();
    let name = profile.localhost_profile();
    if kind.is_empty() {
        if profile.is_set() {
            errors.required(kind, "type is required when appArmorProfile is set");
        }
        return;
    }
    match errors.check_known(kind) {
        Some(AppArmor::Localhost) => {
            if name.is_empty() {
                errors.required(name, "must be set when AppArmor type is Localhost");
            } else if name.get().trim() != name.get() {
                errors.invalid(name, "must not be padded with whitespace");
            }
            errors.check_bytes(name, APP_ARMOR_PROFILE_BYTES_MAX);
        }
        Some(_) if name.is_set() => {
            errors.invalid(name, "can only be set when AppArmor type is Localhost");
        }
        _ => {}
    }
}

pub(super) fn validate_security_context(
    errors: &mut Errors,
    context: Field<'_, SecurityContext>,
    host_users: Option<bool>,
) {
    validate_id(errors, context.run_as_user());
    validate_id(errors, context.run_as_group());
    errors.check_known_if_set(context.proc_mount());
    if context.proc_mount().is(ProcMountType::Unmasked) && host_users != Some(false) {
        errors.invalid(
            context.proc_mount(),
            "`hostUsers` must be false to use `Unmasked`",
        );
    }
    validate_seccomp_profile(errors, context.seccomp_profile());
    if context.allow_privilege_escalation().opt() == Some(false) {
        // Upstream accepts the usual spelling `SYS_ADMIN`, and manifests rely on that.
        let is_admin = context.capabilities().add().contains("CAP_SYS_ADMIN");
        for (is_set, setting) in [
            (context.privileged().get(), "`privileged` to true"),
            (is_admin, "`capabilities.Add` CAP_SYS_ADMIN"),
        ] {
            if is_set {
                let why = format!("cannot set `allowPrivilegeEscalation` to false and {setting}");
                errors.add_with_go_value(
                    ErrorKind::Invalid,
                    context,
                    go_struct_text(context),
                    &why,
                );
            }
        }
    }
    validate_windows_options(errors, context.windows_options());
    validate_app_armor_profile(errors, context.app_armor_profile());
}

/// A security context as upstream prints its Go struct in errors, with every field.
fn go_struct_text(context: Field<'_, SecurityContext>) -> String {
    let text = |field: Field<'_, Json>| field.json().unwrap_or(&Value::Null).to_string();
    let capabilities = context.capabilities().present().map_or("null".into(), |c| {
        format!(
            "{{\"Add\":{},\"Drop\":{}}}",
            text(c.add().cast()),
            text(c.drop().cast())
        )
    });
    let fields = [
        ("Privileged", context.privileged().cast()),
        ("SELinuxOptions", context.se_linux_options().cast()),
        ("WindowsOptions", context.windows_options().cast()),
        ("RunAsUser", context.run_as_user().cast()),
        ("RunAsGroup", context.run_as_group().cast()),
        ("RunAsNonRoot", context.run_as_non_root().cast()),
        (
            "ReadOnlyRootFilesystem",
            context.read_only_root_filesystem().cast(),
        ),
        (
            "AllowPrivilegeEscalation",
            context.allow_privilege_escalation().cast(),
        ),
        ("ProcMount", context.proc_mount().cast()),
        ("SeccompProfile", context.seccomp_profile().cast()),
        ("AppArmorProfile", context.app_armor_profile().cast()),
    ];
    let fields = fields.map(|(name, field)| format!("\"{name}\":{}", text(field)));
    format!("{{\"Capabilities\":{capabilities},{}}}", fields.join(","))
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use crate::testing::cases::errors_at;
    use crate::testing::error_paths;

    #[test]
    fn privileged_containers_allow_privilege_escalation() {
        let errors_of = |context: Value| {
            errors_at("sc", &context, |e, c| validate_security_context(e, c, None))
        };
        let e = errors_of(json!({"privileged": true, "allowPrivilegeEscalation": false}));
        assert_eq!(error_paths(&e), ["sc"]);
        assert!(
            e[0].value
                .as_ref()
                .is_some_and(|v| v.starts_with("{\"Capabilities\":null,\"Privileged\":true,"))
        );
        assert!(errors_of(json!({"privileged": true})).is_empty());
    }

    #[test]
    fn ids_and_profiles_are_validated() {
        let context = json!({"runAsUser": -1, "supplementalGroups": [1, -2], "seccompProfile": {"type": "Localhost"},
            "sysctls": [{"name": "net.core.somaxconn"}, {"name": "A"}]});
        let e = errors_at("sc", &context, |e, c| {
            validate_pod_security_context(e, c, Field::unset());
        });
        assert_eq!(
            error_paths(&e),
            [
                "sc.runAsUser",
                "sc.supplementalGroups[1]",
                "sc.sysctls[1].name",
                "sc.seccompProfile.localhostProfile"
            ]
        );
    }

    #[test]
    fn sys_admin_can_be_added_without_privilege_escalation() {
        for (capability, refusals) in [("SYS_ADMIN", 0), ("CAP_SYS_ADMIN", 1)] {
            let context = kontiki_json::json!({"allowPrivilegeEscalation": false, "capabilities": {"add": [capability]}});
            let errors = errors_at("c", &context, |e, c| validate_security_context(e, c, None));
            assert_eq!(errors.len(), refusals, "{capability}");
        }
    }

    #[test]
    fn a_sysctl_can_be_set_only_once() {
        let context = json!({"sysctls": [{"name": "kernel.msgmax"}, {"name": "kernel.sem"}, {"name": "kernel.msgmax"}]});
        let errors = errors_at("sc", &context, |e, c| {
            validate_pod_security_context(e, c, Field::unset());
        });
        assert_eq!(error_paths(&errors), ["sc.sysctls[2].name"]);
    }
}
