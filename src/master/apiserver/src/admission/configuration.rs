//! Parses the `AdmissionConfiguration` that `--admission-pod-security` names. No I/O.

use std::collections::BTreeSet;

use kontiki_api::ObjectReader;
use kontiki_api::own_kinds::CheckOwnKind;
use kontiki_base::budget::Budget;
use kontiki_json::Value;
use kontiki_schema::yaml;
use serde::Deserialize;

use crate::admission::plugins::pod_security::PodSecurityConfiguration;

/// The configuration of the admission plugins. The default applies if there is no file.
#[derive(Clone, Debug, Default)]
pub struct AdmissionConfiguration {
    pub(crate) pod_security: PodSecurityConfiguration,
    pub(crate) disabled_plugins: BTreeSet<&'static str>,
    /// The limits of the components that expand objects.
    pub size_limits: Vec<SizeLimit>,
    /// Whether pods have addresses of their Node's `podCIDRs`, which other CNI plugins ignore.
    pub are_pod_ranges_binding: bool,
    /// The first and the last node port.
    pub node_ports: (u16, u16),
    /// Checks the objects of Kontiki's own kinds.
    pub check_own_kind: Option<CheckOwnKind>,
}

/// The limit for the expanded size of the objects of one resource.
#[derive(Clone, Copy, Debug)]
pub struct SizeLimit {
    /// Group and plural.
    pub resource: (&'static str, &'static str),
    /// The budget of the component that expands the objects.
    pub budget: Budget,
    /// The size of an object in the unit of the budget; 0 if the component ignores the object.
    pub size: fn(&Value, &dyn ObjectReader) -> u64,
}

/// An invalid configuration. The message names the field.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct AdmissionConfigurationError(String);

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct AdmissionDocument {
    api_version: String,
    kind: String,
    #[serde(default)]
    plugins: Vec<Plugin>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Plugin {
    name: String,
    #[serde(default)]
    configuration: Value,
}

impl AdmissionConfiguration {
    /// Parses an `AdmissionConfiguration` of `apiserver.config.k8s.io/v1`, in YAML.
    ///
    /// # Errors
    /// The text is no such document, or configures a plugin that has no configuration.
    pub fn parse(text: &str) -> Result<AdmissionConfiguration, AdmissionConfigurationError> {
        let refuse = |why: String| Err(AdmissionConfigurationError(why));
        let document: AdmissionDocument =
            yaml::decode(text).map_err(|e| AdmissionConfigurationError(e.to_string()))?;
        if document.kind != "AdmissionConfiguration"
            || document.api_version != "apiserver.config.k8s.io/v1"
        {
            return refuse(
                "expected an AdmissionConfiguration of apiserver.config.k8s.io/v1".into(),
            );
        }
        let mut out = AdmissionConfiguration::default();
        for plugin in document.plugins {
            let name = &plugin.name;
            if name != "PodSecurity" {
                return refuse(format!(
                    "plugins: {name:?} has no configuration; only PodSecurity is configurable"
                ));
            }
            match PodSecurityConfiguration::parse(plugin.configuration) {
                Ok(parsed) => out.pod_security = parsed,
                Err(why) => return refuse(format!("plugins: {name}: {why}")),
            }
        }
        Ok(out)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(configuration: &str) -> Result<PodSecurityConfiguration, String> {
        let text = format!(
            "apiVersion: apiserver.config.k8s.io/v1
kind: AdmissionConfiguration
plugins:
- name: PodSecurity
  configuration:
    apiVersion: pod-security.admission.config.k8s.io/v1
    kind: PodSecurityConfiguration
    {configuration}"
        );
        let parsed = AdmissionConfiguration::parse(&text);
        parsed.map(|c| c.pod_security).map_err(|e| e.to_string())
    }

    #[test]
    fn defaults_and_exemptions_are_read_and_checked() {
        let parsed = parse("defaults: {enforce: baseline, enforce-version: v1.30}").expect("valid");
        assert_eq!(parsed.defaults.enforce.to_string(), "baseline:v1.30");
        assert_eq!(parsed.defaults.warn.to_string(), "privileged:latest");
        for (configuration, refusal) in [
            (
                "defaults: {warn: strict}",
                "defaults.warn: Invalid value: \"strict\": must be one of",
            ),
            (
                "defaults: {warnVersion: v1.2}",
                "unknown field `warnVersion`",
            ),
            (
                "exemptions: {namespaces: [a, a]}",
                "exemptions.namespaces[1]: Duplicate value: \"a\"",
            ),
            ("exemptions: {usernames: ['']}", "exemptions.usernames[0]"),
            (
                "exemptions: {runtimeClasses: [A_B]}",
                "exemptions.runtimeClasses[0]",
            ),
        ] {
            let e = parse(configuration).expect_err(configuration);
            assert!(
                e.starts_with("plugins: PodSecurity: ") && e.contains(refusal),
                "{e}"
            );
        }
    }
}
