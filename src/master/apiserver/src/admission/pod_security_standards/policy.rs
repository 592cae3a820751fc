//! The levels and versions of the Pod Security Standards, and the parsing of the
//! `pod-security.kubernetes.io/*` labels that select them for a namespace. No I/O.

use std::fmt;

use kontiki_api::field::{Error, Path};
use kontiki_api::labels::Labels;
use kontiki_json::Value;
use kontiki_model::metadata;

const PREFIX: &str = "pod-security.kubernetes.io/";

/// The label of a namespace for `enforce`, `audit` or `warn`, and for their versions, as in
/// `enforce-version`.
pub(crate) fn namespace_label_key(mode: &str) -> String {
    format!("{PREFIX}{mode}")
}

/// A level, from the least to the most strict.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PodSecurityLevel {
    Privileged,
    Baseline,
    Restricted,
}

impl PodSecurityLevel {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            PodSecurityLevel::Privileged => "privileged",
            PodSecurityLevel::Baseline => "baseline",
            PodSecurityLevel::Restricted => "restricted",
        }
    }

    /// # Errors
    /// There is no such level.
    pub(crate) fn parse(text: &str) -> Result<PodSecurityLevel, &'static str> {
        match text {
            "privileged" => Ok(PodSecurityLevel::Privileged),
            "baseline" => Ok(PodSecurityLevel::Baseline),
            "restricted" => Ok(PodSecurityLevel::Restricted),
            _ => Err("must be one of privileged, baseline, restricted"),
        }
    }
}

/// A version of the standards: that of a minor release of Kubernetes 1, or the latest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PodSecurityVersion {
    Minor(u32),
    Latest,
}

impl PodSecurityVersion {
    /// # Errors
    /// The text is neither `latest` nor a version such as `v1.30`.
    pub(crate) fn parse(text: &str) -> Result<PodSecurityVersion, &'static str> {
        if text == "latest" {
            return Ok(PodSecurityVersion::Latest);
        }
        let minor = text.strip_prefix("v1.").unwrap_or_default();
        let is_number =
            minor.bytes().all(|b| b.is_ascii_digit()) && (minor == "0" || !minor.starts_with('0'));
        let parsed = minor.parse().ok().filter(|_| is_number);
        parsed
            .map(PodSecurityVersion::Minor)
            .ok_or("must be \"latest\" or \"v1.x\"")
    }
}

/// A level with the version of the standards to apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LevelVersion {
    pub(crate) level: PodSecurityLevel,
    pub(crate) version: PodSecurityVersion,
}

impl LevelVersion {
    /// The policy that is in effect: `latest` and future versions mean the served one.
    pub(crate) fn at_most(self, served: kontiki_api::KubernetesVersion) -> LevelVersion {
        let minor = match self.version {
            PodSecurityVersion::Minor(minor) => minor.min(served.minor()),
            PodSecurityVersion::Latest => served.minor(),
        };
        LevelVersion {
            version: PodSecurityVersion::Minor(minor),
            ..self
        }
    }
}

impl fmt::Display for LevelVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let level = self.level.as_str();
        match self.version {
            PodSecurityVersion::Minor(minor) => write!(f, "{level}:v1.{minor}"),
            PodSecurityVersion::Latest => write!(f, "{level}:latest"),
        }
    }
}

/// The level and version of each mode in a namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NamespacePolicy {
    /// Pods that violate this are refused.
    pub(crate) enforce: LevelVersion,
    /// Violations of this are written to the audit log.
    pub(crate) audit: LevelVersion,
    /// Clients are warned of violations of this.
    pub(crate) warn: LevelVersion,
}

impl Default for NamespacePolicy {
    /// Everything is allowed.
    fn default() -> NamespacePolicy {
        let privileged = LevelVersion {
            level: PodSecurityLevel::Privileged,
            version: PodSecurityVersion::Latest,
        };
        NamespacePolicy {
            enforce: privileged,
            audit: privileged,
            warn: privileged,
        }
    }
}

impl NamespacePolicy {
    /// The policy of a namespace with these labels, and the errors in them. A malformed label
    /// counts as `restricted` or `latest` for `enforce`, and as `privileged` for the other modes.
    pub(crate) fn from_labels(
        namespace: &Value,
        defaults: &NamespacePolicy,
    ) -> (NamespacePolicy, Vec<Error>) {
        let labels = metadata(namespace).labels();
        let label_value = |mode: &str| labels.label(&namespace_label_key(mode));
        let mut errors = Vec::new();
        let mut policy = *defaults;
        let mut is_enforced = false;
        for (mode, setting) in [
            ("enforce", &mut policy.enforce),
            ("audit", &mut policy.audit),
            ("warn", &mut policy.warn),
        ] {
            let mut refuse = |key: &str, value: &str, why: &str| {
                let path = Path::new("metadata")
                    .child("labels")
                    .key(&namespace_label_key(key));
                errors.push(Error::invalid(&path, value, why));
            };
            if let Some(text) = label_value(mode) {
                let parsed = PodSecurityLevel::parse(text);
                is_enforced |= mode == "enforce" && parsed.is_ok();
                setting.level = parsed.unwrap_or_else(|why| {
                    refuse(mode, text, why);
                    if mode == "enforce" {
                        PodSecurityLevel::Restricted
                    } else {
                        PodSecurityLevel::Privileged
                    }
                });
            }
            let key = format!("{mode}-version");
            if let Some(text) = label_value(&key) {
                setting.version = PodSecurityVersion::parse(text).unwrap_or_else(|why| {
                    refuse(&key, text, why);
                    PodSecurityVersion::Latest
                });
            }
        }
        // With an enforced level, workloads whose pods would violate it get a warning.
        if label_value("warn").is_none() && is_enforced && policy.enforce.level > policy.warn.level
        {
            policy.warn.level = policy.enforce.level;
            if label_value("warn-version").is_none() {
                policy.warn.version = policy.enforce.version;
            }
        }
        (policy, errors)
    }

    /// Whether every mode allows everything.
    pub(crate) fn is_privileged(&self) -> bool {
        [self.enforce, self.audit, self.warn]
            .iter()
            .all(|m| m.level == PodSecurityLevel::Privileged)
    }

    /// Whether both allow the same.
    pub(crate) fn is_equivalent(&self, other: &NamespacePolicy) -> bool {
        let pairs = [
            (self.enforce, other.enforce),
            (self.audit, other.audit),
            (self.warn, other.warn),
        ];
        let is_privileged = |m: LevelVersion| m.level == PodSecurityLevel::Privileged;
        pairs
            .iter()
            .all(|(a, b)| a == b || is_privileged(*a) && is_privileged(*b))
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    fn parse(labels: &[(&str, &str)]) -> (String, Vec<String>) {
        let labels: kontiki_json::Map = labels
            .iter()
            .map(|(mode, value)| (namespace_label_key(mode), Value::from(*value)))
            .collect();
        let namespace = json!({"metadata": {"labels": labels}});
        let (p, errors) = NamespacePolicy::from_labels(&namespace, &NamespacePolicy::default());
        let shown = format!("{} {} {}", p.enforce, p.audit, p.warn);
        (shown, errors.iter().map(ToString::to_string).collect())
    }

    #[test]
    fn warnings_follow_the_enforced_level() {
        let shown = |labels: &[(&str, &str)]| parse(labels).0;
        assert_eq!(
            shown(&[]),
            "privileged:latest privileged:latest privileged:latest"
        );
        assert_eq!(
            shown(&[("enforce", "baseline"), ("enforce-version", "v1.20")]),
            "baseline:v1.20 privileged:latest baseline:v1.20"
        );
        assert_eq!(
            shown(&[
                ("enforce", "restricted"),
                ("warn", "privileged"),
                ("audit", "baseline")
            ]),
            "restricted:latest baseline:latest privileged:latest"
        );
    }

    #[test]
    fn malformed_labels_enforce_the_strictest_level() {
        let (policy, errors) =
            parse(&[("enforce", "x"), ("audit", "x"), ("warn-version", "v1.01")]);
        assert_eq!(
            policy,
            "restricted:latest privileged:latest privileged:latest"
        );
        assert_eq!(errors.len(), 3, "{errors:?}");
        assert_eq!(
            errors[0],
            "metadata.labels[pod-security.kubernetes.io/enforce]: Invalid value: \"x\": must be one of privileged, baseline, restricted"
        );
        for text in [
            "v1.",
            "v1.-1",
            "1.2",
            "v1.+1",
            "v1.99999999999999999999",
            "v2.0",
            "",
        ] {
            assert!(PodSecurityVersion::parse(text).is_err(), "{text}");
        }
    }
}
