//! The CustomResourceDefinitions of the Gateway API, generated from the compact description in
//! `definitions.txt`.
//!
//! They accept the same objects as those of the standard channel. In addition they have the
//! experimental fields that the gateway implements, and serve the version `v1alpha2`, in which TLS,
//! TCP and UDP routes are stored.

#[cfg(test)]
mod tests;

use kontiki_reconcile::builtin_crds::DefinitionBundle;

/// The definitions. A cluster gets a change of them only if `version` changes, too.
pub static DEFINITIONS: DefinitionBundle = DefinitionBundle {
    group: super::GROUP,
    categories: &["gateway-api"],
    api_approval_url: "https://github.com/kubernetes-sigs/gateway-api",
    version_annotation: "gateway.networking.k8s.io/bundle-version",
    version: "v1.6.1+kontiki.4",
    definition_source: include_str!("../../definitions.txt"),
};
