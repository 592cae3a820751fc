//! The API server's strategies (defaults, validation, table columns) for the kinds of the API group `admissionregistration.k8s.io`, in
//! submodules.

pub(crate) mod admissionpolicy;
pub(crate) mod admissionpolicybinding;
pub(crate) mod admissionrules;
pub(crate) mod matchconditions;
pub(crate) mod policyevaluation;
pub(crate) mod policyexpressions;
pub(crate) mod policytypes;
pub(crate) mod policyvalidation;
pub(crate) mod policyvariables;
pub(crate) mod webhookconfiguration;
