//! The admission plugins with fixed rules, one file each. Those that users configure with webhooks
//! and policies are beside this module.

pub(super) mod certificates {
    pub(in crate::admission) mod certificate_approval;
    pub(in crate::admission) mod certificate_signing;
    pub(in crate::admission) mod certificate_subject_restriction;
    pub(in crate::admission) mod cluster_trust_bundle_attest;
    pub(in crate::admission) mod pod_certificate_signing;
    pub(in crate::admission) mod signers;
}
pub(super) mod default_class;
pub(super) mod default_ingress_class;
pub(super) mod default_storage_class;
pub(super) mod default_toleration_seconds;
pub(super) mod expanded_size;
pub(super) mod host_claims;
pub(super) mod limit_ranger;
pub(super) mod namespace_confinement;
pub(super) mod namespace_lifecycle;
pub(super) mod node_declared_feature_validator;
pub(super) mod node_restriction;
pub(super) mod persistent_volume_claim_resize;
pub(super) mod pod_resize_validator;
pub(super) mod pod_security;
pub(super) mod pod_topology_labels;
pub(super) mod policy_params_access;
pub(super) mod priority;
pub(super) mod rbac_escalation;
pub(super) mod reserved_addresses;
pub(super) mod resource_claim_status;
pub(super) mod resource_quota;
pub(super) mod runtime_class;
pub(super) mod service_account;
pub(super) mod storage_object_in_use_protection;
pub(super) mod taint_nodes_by_condition;
