//! Parses the configuration of the `PodSecurity` plugin: the default levels for namespaces without
//! labels, and the exemptions. No I/O.

use kontiki_api::{field, names};
use kontiki_json::Value;
use kontiki_model::core_v1::Pod;
use kontiki_model::metadata;
use serde::Deserialize;

use crate::admission::pod_security_standards::{
    LevelVersion, NamespacePolicy, PodSecurityLevel, PodSecurityVersion, namespace_label_key,
};

/// `PodSecurityConfiguration` of `pod-security.admission.config.k8s.io/v1`.
#[derive(Clone, Debug, Default)]
pub(crate) struct PodSecurityConfiguration {
    /// The policy for namespaces without labels.
    pub(crate) defaults: NamespacePolicy,
    /// Whether the document names `privileged` as the level to enforce by default.
    pub(in crate::admission) allows_privileged_by_name: bool,
    exemptions: Exemptions,
}

/// The users, namespaces and runtime classes whose pods are not checked.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Exemptions {
    /// Exempt users. Most pods are created by controllers, which have their own user names.
    usernames: Vec<String>,
    namespaces: Vec<String>,
    runtime_classes: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct PodSecurityDocument {
    api_version: String,
    kind: String,
    defaults: PodSecurityDefaults,
    exemptions: Exemptions,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
struct PodSecurityDefaults {
    enforce: String,
    enforce_version: String,
    audit: String,
    audit_version: String,
    warn: String,
    warn_version: String,
}

const API_VERSIONS: [&str; 3] = [
    "pod-security.admission.config.k8s.io/v1",
    "pod-security.admission.config.k8s.io/v1beta1",
    "pod-security.admission.config.k8s.io/v1alpha1",
];

impl PodSecurityConfiguration {
    /// Parses the plugin's `configuration` in an `AdmissionConfiguration`.
    ///
    /// # Errors
    /// The document has another type, an unknown field or an invalid value.
    pub(crate) fn parse(document: Value) -> Result<PodSecurityConfiguration, String> {
        let document: PodSecurityDocument =
            kontiki_json::from_value(document).map_err(|e| e.to_string())?;
        if document.kind != "PodSecurityConfiguration"
            || !API_VERSIONS.contains(&document.api_version.as_str())
        {
            let expected = API_VERSIONS[0];
            return Err(format!("expected a PodSecurityConfiguration of {expected}"));
        }
        let defaults = document.defaults;
        let exemptions = document.exemptions;
        let mode = |key: &str, level: &str, version: &str| -> Result<LevelVersion, String> {
            let refuse = |key: &str, value: &str, why: &str| {
                let path = field::Path::new("defaults").child(key);
                field::Error::invalid(&path, value, why).to_string()
            };
            let (level, version) = (
                non_empty_or(level, "privileged"),
                non_empty_or(version, "latest"),
            );
            Ok(LevelVersion {
                level: PodSecurityLevel::parse(level).map_err(|why| refuse(key, level, why))?,
                version: PodSecurityVersion::parse(version)
                    .map_err(|why| refuse(&format!("{key}-version"), version, why))?,
            })
        };
        let allows_privileged_by_name = defaults.enforce == PodSecurityLevel::Privileged.as_str();
        let defaults = NamespacePolicy {
            enforce: mode("enforce", &defaults.enforce, &defaults.enforce_version)?,
            audit: mode("audit", &defaults.audit, &defaults.audit_version)?,
            warn: mode("warn", &defaults.warn, &defaults.warn_version)?,
        };
        let non_empty = |name: &str| match name {
            "" => vec!["it must not be empty".to_owned()],
            _ => Vec::new(),
        };
        check_names("usernames", &exemptions.usernames, &non_empty)?;
        check_names(
            "namespaces",
            &exemptions.namespaces,
            &names::dns1123_label_errors,
        )?;
        check_names(
            "runtimeClasses",
            &exemptions.runtime_classes,
            &names::dns1123_subdomain_errors,
        )?;
        Ok(PodSecurityConfiguration {
            defaults,
            allows_privileged_by_name,
            exemptions,
        })
    }

    pub(in crate::admission) fn exempts_namespace(&self, name: &str) -> bool {
        self.exemptions.namespaces.iter().any(|n| n == name)
    }

    pub(in crate::admission) fn exempts_user(&self, name: &str) -> bool {
        self.exemptions.usernames.iter().any(|n| n == name)
    }

    /// Whether the runtime class of a pod or pod template is exempt.
    pub(in crate::admission) fn exempts_runtime_class_of(&self, pod: &Value) -> bool {
        let class = Pod::of(pod).spec().runtime_class_name().get();
        self.exemptions.runtime_classes.iter().any(|n| n == class)
    }

    /// The labels of an exempt namespace that have no effect, as in `enforce=baseline:latest`.
    /// `None` if there are none.
    pub(super) fn describe_ignored_labels(
        &self,
        namespace: &Value,
        policy: &NamespacePolicy,
    ) -> Option<String> {
        if policy.is_privileged() || policy.is_equivalent(&self.defaults) {
            return None;
        }
        let labels = metadata(namespace).labels();
        let is_set = |mode: &str| {
            [mode.to_owned(), format!("{mode}-version")]
                .iter()
                .any(|m| labels.entry(&namespace_label_key(m)).is_set())
        };
        let modes = [
            ("enforce", policy.enforce),
            ("audit", policy.audit),
            ("warn", policy.warn),
        ];
        let requested = modes
            .into_iter()
            .filter(|(mode, m)| m.level != PodSecurityLevel::Privileged && is_set(mode));
        Some(
            requested
                .map(|(mode, m)| format!("{mode}={m}"))
                .collect::<Vec<_>>()
                .join(", "),
        )
    }
}

fn non_empty_or<'a>(text: &'a str, default: &'a str) -> &'a str {
    if text.is_empty() { default } else { text }
}

/// Refuses malformed names and those that occur twice.
fn check_names(
    key: &str,
    names: &[String],
    errors_of: &dyn Fn(&str) -> Vec<String>,
) -> Result<(), String> {
    for (i, name) in names.iter().enumerate() {
        let path = field::Path::new("exemptions").child(key).index(i);
        let errors = errors_of(name);
        if !errors.is_empty() {
            return Err(field::Error::invalid(&path, name.as_str(), errors.join(", ")).to_string());
        }
        if names[..i].contains(name) {
            return Err(field::Error::duplicate(&path, name.as_str()).to_string());
        }
    }
    Ok(())
}
