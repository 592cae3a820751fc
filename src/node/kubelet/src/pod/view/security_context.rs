//! The kubelet's typed view of the security contexts of pods and containers. No I/O.

#![allow(missing_docs, reason = "the fields are core/v1's")]

use kontiki_api::core_v1::{
    PodFSGroupChangePolicy, ProcMountType, SeccompProfileType, SupplementalGroupsPolicy,
};
use kontiki_api::{OpenEnum, view};

#[view(of = core_v1::PodSecurityContext)]
pub struct PodSecurityContext {
    pub run_as_user: Option<i64>,
    pub run_as_group: Option<i64>,
    pub run_as_non_root: Option<bool>,
    pub supplemental_groups: Vec<i64>,
    pub supplemental_groups_policy: OpenEnum<SupplementalGroupsPolicy>,
    pub fs_group: Option<i64>,
    pub fs_group_change_policy: OpenEnum<PodFSGroupChangePolicy>,
    pub sysctls: Vec<Sysctl>,
    pub seccomp_profile: Option<SecurityProfile>,
    pub app_armor_profile: Option<SecurityProfile>,
    pub se_linux_options: Option<SeLinuxOptions>,
}

#[view(of = core_v1::SecurityContext)]
pub struct SecurityContext {
    pub capabilities: Option<Capabilities>,
    pub privileged: Option<bool>,
    pub run_as_user: Option<i64>,
    pub run_as_group: Option<i64>,
    pub run_as_non_root: Option<bool>,
    pub read_only_root_filesystem: Option<bool>,
    pub allow_privilege_escalation: Option<bool>,
    pub proc_mount: OpenEnum<ProcMountType>,
    pub seccomp_profile: Option<SecurityProfile>,
    pub app_armor_profile: Option<SecurityProfile>,
    pub se_linux_options: Option<SeLinuxOptions>,
}

#[view(of = core_v1::Sysctl)]
pub struct Sysctl {
    pub name: String,
    pub value: String,
}

#[view(of = [core_v1::AppArmorProfile, core_v1::SeccompProfile])]
pub struct SecurityProfile {
    #[serde(rename = "type")]
    pub kind: OpenEnum<SeccompProfileType>,
    pub localhost_profile: Option<String>,
}

#[view(of = core_v1::SELinuxOptions)]
pub struct SeLinuxOptions {
    pub user: String,
    pub role: String,
    #[serde(rename = "type")]
    pub kind: String,
    pub level: String,
}

#[view(of = core_v1::Capabilities)]
pub struct Capabilities {
    pub add: Vec<String>,
    pub drop: Vec<String>,
}
