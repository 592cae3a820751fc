//! Requests that the API server sends: to kubelets, pods, webhooks, extension servers and issuers
//! of tokens.

pub(crate) mod aggregator;
pub(crate) mod issuer_documents;
pub(crate) mod kubelet_connection;
pub(crate) mod resource_metrics;
pub(crate) mod service_endpoints;
mod silences;
pub(crate) mod streams;
pub(crate) mod tunnels;
pub(crate) mod webhook_client;
