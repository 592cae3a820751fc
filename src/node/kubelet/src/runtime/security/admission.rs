//! Rejects pods whose security context the node does not allow or cannot enforce, with upstream's
//! reasons. No I/O.

use kontiki_api::core_v1::SeccompProfileType;

use crate::config::KubeletConfig;
use crate::config::sysctls::{HostNamespaces, rejection_reason};
use crate::node::machine_info::MachineInfo;
use crate::pod::state::StatusReason;
use crate::pod::view::Pod;
use crate::runtime::runtime_features::PodRuntimeFeatures;

/// Returns the reason for rejecting a new pod, or `None` to admit it.
pub(crate) fn rejection(
    pod: &Pod,
    config: &KubeletConfig,
    machine: &MachineInfo,
    features: &PodRuntimeFeatures,
) -> Option<StatusReason> {
    let reject = |reason: &str, message: &str| Some(StatusReason::new(reason, message));
    let spec = &pod.spec;
    let host = HostNamespaces {
        network: spec.host_network,
        ipc: spec.host_ipc,
    };
    let mut sysctls = spec.security_context.iter().flat_map(|s| &s.sysctls);
    if let Some(why) = sysctls
        .find_map(|s| rejection_reason(&config.settings.allowed_unsafe_sysctls, &s.name, host))
    {
        return reject("SysctlForbidden", &format!("forbidden sysctl: {why}"));
    }
    if pod.has_strict_supplemental_groups() && !features.supplemental_groups_policy {
        let message = "SupplementalGroupsPolicy=Strict is not supported in this node";
        return reject("SupplementalGroupsPolicyNotSupported", message);
    }
    let pod_profile = spec.security_context.iter().map(|s| &s.app_armor_profile);
    let container_contexts = pod.all_containers().flat_map(|c| &c.security_context);
    let mut profiles = pod_profile
        .chain(container_contexts.map(|s| &s.app_armor_profile))
        .flatten();
    if !machine.has_apparmor && profiles.any(|p| p.kind != SeccompProfileType::Unconfined) {
        let message = "Cannot enforce AppArmor: AppArmor is not enabled on the host";
        return reject("AppArmor", message);
    }
    None
}

#[cfg(test)]
mod tests {
    use kontiki_json::{Value, json};

    use super::*;
    use crate::testing;

    #[test]
    fn a_security_context_is_enforced_or_its_pod_is_rejected() {
        let reason = |context: Value, is_capable: bool| {
            let pod = json!({"spec": {"securityContext": context}});
            let pod: Pod = kontiki_json::from_value(pod).expect("a pod");
            let machine = MachineInfo {
                has_apparmor: is_capable,
                ..MachineInfo::default()
            };
            let features = PodRuntimeFeatures {
                supplemental_groups_policy: is_capable,
                ..PodRuntimeFeatures::default()
            };
            rejection(&pod, &testing::config(), &machine, &features).map(|r| r.reason)
        };
        let sysctl = json!({"sysctls": [{"name": "kernel.msgmax", "value": "1"}]});
        assert_eq!(reason(sysctl, true).as_deref(), Some("SysctlForbidden"));
        let strict = json!({"supplementalGroupsPolicy": "Strict"});
        let confined = json!({"appArmorProfile": {"type": "RuntimeDefault"}});
        for (context, expected) in [
            (strict, "SupplementalGroupsPolicyNotSupported"),
            (confined, "AppArmor"),
        ] {
            assert_eq!(reason(context.clone(), false).as_deref(), Some(expected));
            assert_eq!(reason(context, true), None);
        }
        assert_eq!(
            reason(json!({"appArmorProfile": {"type": "Unconfined"}}), false),
            None
        );
    }
}
