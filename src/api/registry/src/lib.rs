//! The rules of the built-in kinds (defaults, validation, conversion, table columns) that the
//! generic API server applies, as in `pkg/registry/<group>/<kind>` of Kubernetes.
//!
//! Entry point: [`strategy`], which finds the [`Strategy`] of a resource.
//!
//! Invariants: everything here is a pure function over JSON objects. Other objects are read through
//! [`kontiki_api::ObjectReader`]; this crate depends on no store, no cache and no transport.

// This code runs within the budget of a request.
#![cfg_attr(not(test), deny(clippy::disallowed_types))]
#![cfg_attr(
    test,
    allow(
        clippy::needless_pass_by_value,
        reason = "tests pass literals by value"
    )
)]

mod conversion;
mod flowcontrol;
// Maps each built-in kind to its strategy.
mod kinds;
mod pod_spec;
mod printers;
mod strategy;
mod table;
#[cfg(test)]
mod testing;
// Fields that the API accepts but that have no effect yet.
mod unsupported;
mod validation;

// The API groups, with one file for each kind.
mod admissionregistration {
    // The match criteria (rules, selectors, match conditions) that webhook configurations and
    // policies have in common.
    pub(crate) mod admission_rules;
    pub(crate) mod admissionpolicy;
    pub(crate) mod admissionpolicybinding;
    pub(crate) mod match_conditions;
    pub(crate) mod policy_evaluation;
    // Compiles the CEL expressions of policies; `policy_evaluation` runs them.
    pub(crate) mod policy_expressions;
    pub(crate) mod policy_validation;
    pub(crate) mod policy_variables;
    // Checks a policy's expressions against the kinds that it matches, for the warnings in its
    // status.
    pub(crate) mod type_checking;
    pub(crate) mod webhookconfiguration;
}
mod apiextensions {
    pub(crate) mod customresource;
    pub(crate) mod customresourcedefinition;
}
mod apiregistration {
    pub(crate) mod apiservice;
}
mod apps {
    pub(crate) mod controllerrevision;
    pub(crate) mod daemonset;
    pub(crate) mod deployment;
    pub(crate) mod replicaset;
    pub(crate) mod statefulset;
}
mod autoscaling {
    pub(crate) mod horizontalpodautoscaler;
    pub(crate) mod scale;
}
mod batch {
    pub(crate) mod cronjob;
    pub(crate) mod job;
}
mod certificates {
    pub(crate) mod certificatesigningrequest;
    pub(crate) mod clustertrustbundle;
    pub(crate) mod podcertificaterequest;
}
mod coordination {
    pub(crate) mod lease;
}
mod core {
    pub(crate) mod binding;
    pub(crate) mod componentstatus;
    pub(crate) mod configmap;
    pub(crate) mod endpoints;
    pub(crate) mod event;
    pub(crate) mod limitrange;
    pub(crate) mod namespace;
    pub(crate) mod node;
    pub(crate) mod persistentvolume;
    pub(crate) mod persistentvolumeclaim;
    pub(crate) mod pod;
    pub(crate) mod podtemplate;
    pub(crate) mod replicationcontroller;
    pub(crate) mod resourcequota;
    pub(crate) mod secret;
    pub(crate) mod service;
    pub(crate) mod serviceaccount;
}
mod discovery {
    pub(crate) mod endpointslice;
}
mod networking {
    pub(crate) mod ingress;
    pub(crate) mod ingressclass;
    pub(crate) mod ipaddress;
    pub(crate) mod networkpolicy;
    pub(crate) mod servicecidr;
}
mod node {
    pub(crate) mod runtimeclass;
}
mod policy {
    pub(crate) mod poddisruptionbudget;
}
mod rbac {
    pub(crate) mod role;
    pub(crate) mod rolebinding;
}
mod resource {
    pub(crate) mod deviceclass;
    pub(crate) mod devicetaintrule;
    pub(crate) mod resourceclaim;
    pub(crate) mod resourceclaimtemplate;
    pub(crate) mod resourceslice;
    mod validation;
}
mod scheduling {
    pub(crate) mod priorityclass;
}
mod storage {
    pub(crate) mod csidriver;
    pub(crate) mod csinode;
    pub(crate) mod csistoragecapacity;
    pub(crate) mod storageclass;
    pub(crate) mod storageversionmigration;
    pub(crate) mod volumeattachment;
    pub(crate) mod volumeattributesclass;
}

pub use admissionregistration::match_conditions::{ConditionVariables, MatchConditions};
pub use admissionregistration::policy_evaluation::{
    ExpressionFailure, PolicyDecision, PolicyPatch, PolicyRefusal,
};
pub use admissionregistration::policy_expressions::PolicyExpressions;
pub use admissionregistration::policy_variables::PolicyVariables;
pub use admissionregistration::type_checking::{
    ExpressionWarning, check_policy_types, type_checked_api_groups,
};
pub use apiextensions::customresource::{CustomResource, STANDARD_FINALIZERS};
pub use autoscaling::scale::Scale;
pub use certificates::certificatesigningrequest::{
    InvalidCertificateRequest, parse_request as read_certificate_request,
};
pub use conversion::{convert, storage_resource};
pub use kinds::{SharedStrategy, strategy, unsupported_feature_warnings};
pub use kontiki_cel::{AuthorizationCheck, AuthorizationDecision};
pub use pod_spec::security::disabled_value_errors;
pub use printers::Column;
pub use scheduling::priorityclass::SYSTEM as SYSTEM_PRIORITY_CLASSES;
pub use strategy::{
    Context, GarbageCollectionPolicy, KindOptions, SelectableFields, Strategy, WarningRecorder,
    WritableMetadata,
};
pub use table::Printer;
pub use unsupported::Unsupported;
