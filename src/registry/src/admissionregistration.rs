//! The API server's strategies (defaults, validation, table columns) for the kinds of the API group `admissionregistration.k8s.io`, in
//! submodules.

pub(crate) mod admission_rules;
pub(crate) mod admissionpolicy;
pub(crate) mod admissionpolicybinding;
pub(crate) mod match_conditions;
pub(crate) mod policy_evaluation;
pub(crate) mod policy_expressions;
pub(crate) mod policy_validation;
pub(crate) mod policy_variables;
pub(crate) mod type_checking;
pub(crate) mod webhookconfiguration;
