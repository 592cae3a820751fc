//! Selects admission plugins by the names of kube-apiserver's `--enable-admission-plugins`. A
//! cluster runs all plugins; only the stand-in for kube-apiserver in tests selects.

use super::AdmissionConfiguration;

/// The plugins that kube-apiserver runs by default.
const DEFAULT: [&str; 25] = [
    "CertificateApproval",
    "CertificateSigning",
    "CertificateSubjectRestriction",
    "ClusterTrustBundleAttest",
    "DefaultIngressClass",
    "DefaultStorageClass",
    "DefaultTolerationSeconds",
    "LimitRanger",
    "MutatingAdmissionPolicy",
    "MutatingAdmissionWebhook",
    "NamespaceLifecycle",
    "NodeDeclaredFeatureValidator",
    "PersistentVolumeClaimResize",
    "PodResizeValidator",
    "PodSecurity",
    "PodTopologyLabels",
    "Priority",
    "ResourceQuota",
    "RuntimeClass",
    "ServiceAccount",
    "StorageObjectInUseProtection",
    "TaintNodesByCondition",
    "ValidatingAdmissionPolicy",
    "ValidatingAdmissionWebhook",
    // It admits everything.
    "AlwaysAdmit",
];

/// The plugin that kube-apiserver runs on request.
const OPTIONAL: &str = "NodeRestriction";

/// The plugins that kube-apiserver does not have.
const OWN: [&str; 6] = [
    "ExpandedSize",
    "HostClaims",
    "NamespaceConfinement",
    "NodeAddressRestriction",
    "OwnKinds",
    "ReservedAddresses",
];

/// The plugins that only kube-apiserver has. None has an effect with its default flags.
const MISSING: [&str; 14] = [
    "AlwaysDeny",
    "AlwaysPullImages",
    "DenyServiceExternalIPs",
    "EventRateLimit",
    "ExtendedResourceToleration",
    "ImagePolicyWebhook",
    "LimitPodHardAntiAffinityTopology",
    "NamespaceAutoProvision",
    "NamespaceExists",
    "OwnerReferencesPermissionEnforcement",
    "PodGroupProtection",
    "PodGroupWorkloadExists",
    "PodNodeSelector",
    "PodTolerationRestriction",
];

/// Why a plugin cannot be enabled or disabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PluginSelectionError {
    /// Only kube-apiserver has it.
    #[error("Kontiki does not have this plugin")]
    Missing,
    /// kube-apiserver has no plugin of this name.
    #[error("there is no such plugin")]
    Unknown,
}

impl AdmissionConfiguration {
    /// Disables the plugins that kube-apiserver does not run by default.
    pub fn use_upstreams_default_plugins(&mut self) {
        self.disabled_plugins = OWN.into_iter().chain([OPTIONAL]).collect();
    }

    /// Enables or disables a plugin of kube-apiserver.
    ///
    /// # Errors
    /// There is no such plugin.
    pub fn set_plugin_enabled(
        &mut self,
        name: &str,
        is_enabled: bool,
    ) -> Result<(), PluginSelectionError> {
        let known = DEFAULT.into_iter().chain([OPTIONAL]).find(|n| *n == name);
        match (known, is_enabled) {
            (Some(name), true) => drop(self.disabled_plugins.remove(name)),
            (Some(name), false) => drop(self.disabled_plugins.insert(name)),
            (None, _) if !MISSING.contains(&name) => return Err(PluginSelectionError::Unknown),
            (None, true) => return Err(PluginSelectionError::Missing),
            (None, false) => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admission::testing;

    /// A new plugin must not run in the stand-in for kube-apiserver by accident.
    #[test]
    fn only_the_checks_of_upstreams_storage_layer_are_in_no_list() {
        let chain = testing::chain();
        let names = chain.plugins.iter().map(|plugin| plugin.name());
        let is_listed = |n: &&str| DEFAULT.contains(n) || OWN.contains(n) || *n == OPTIONAL;
        assert_eq!(
            Vec::from_iter(names.filter(|name| !is_listed(name))),
            [
                "RbacEscalation",
                "PolicyParamsAccess",
                "ResourceClaimStatus",
                "PodCertificateSigning"
            ]
        );
    }
}
