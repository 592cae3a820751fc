//! Compares `--runtime-config` with the API versions that Kontiki serves.

/// Whether a key stands for many versions.
pub(crate) fn is_wildcard(key: &str) -> bool {
    matches!(key, "api/all" | "api/alpha" | "api/beta")
}

/// Whether Kontiki serves what a key such as `batch/v1` or `batch/v1/jobs` names. It serves all
/// stable versions, and no others.
pub(crate) fn is_served(key: &str) -> bool {
    let mut parts = key.split('/');
    let (group, version) = match (parts.next(), parts.next()) {
        (Some("api"), Some("all" | "ga")) => return true,
        (Some("api" | ""), Some(version)) | (Some(version), None) => ("", version),
        (group, version) => (group.unwrap_or_default(), version.unwrap_or_default()),
    };
    let plural = parts.next();
    kontiki_apiserver::built_in_resources().any(|r| {
        (r.group, r.version) == (group, version) && plural.is_none_or(|plural| plural == r.plural)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stable_versions_are_served() {
        for key in ["v1", "api/v1", "api/all", "batch/v1", "batch/v1/jobs"] {
            assert!(is_served(key), "{key}");
        }
        for key in ["api/beta", "resource.k8s.io/v1beta1", "batch/v1/pods"] {
            assert!(!is_served(key), "{key}");
        }
    }
}
