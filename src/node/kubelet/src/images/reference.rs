//! Parses image references, and defines pull policies and the reasons of failed pulls. No I/O.

use kontiki_api::core_v1::PullPolicy;

/// The policy of a spec, or the default for the tag of the image.
pub fn pull_policy(spec: Option<PullPolicy>, image: &str) -> PullPolicy {
    match spec {
        Some(policy) => policy,
        None if is_latest(image) => PullPolicy::Always,
        None => PullPolicy::IfNotPresent,
    }
}

/// Whether the image has the tag `latest`, explicitly or by default.
fn is_latest(image: &str) -> bool {
    ImageReference::parse(image)
        .is_ok_and(|r| r.tag.map_or(r.digest.is_none(), |tag| tag == "latest"))
}

/// The registry of references that do not name a registry.
const DEFAULT_REGISTRY: &str = "docker.io";
/// An older name of the default registry.
const LEGACY_REGISTRY: &str = "index.docker.io";
/// The namespace of images in the default registry that do not name a namespace.
const OFFICIAL_NAMESPACE: &str = "library/";
const REPOSITORY_CHARS_MAX: usize = 255;
const TAG_CHARS_MAX: usize = 128;
/// The number of hexadecimal digits in a digest, by algorithm.
const DIGEST_ALGORITHMS: [(&str, usize); 3] = [("sha256", 64), ("sha384", 96), ("sha512", 128)];

/// Why text is no image reference. The messages are upstream's.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReferenceError {
    /// It looks like the ID of an image.
    #[error("invalid repository name ({0}), cannot specify 64-byte hexadecimal strings")]
    ImageId(String),
    /// This repository has capital letters.
    #[error("invalid reference format: repository name ({0}) must be lowercase")]
    Uppercase(String),
    /// A part has characters that it must not have, or is empty.
    #[error("invalid reference format")]
    Format,
    /// The repository is too long.
    #[error("repository name must not be more than {REPOSITORY_CHARS_MAX} characters")]
    TooLong,
}

/// The parts of an image reference, as in `registry.example/team/web:1.2@sha256:…`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImageReference<'a> {
    /// The registry, with its port if it has one.
    pub registry: &'a str,
    /// The repository in the registry.
    pub repository: String,
    /// The tag.
    pub tag: Option<&'a str>,
    /// The digest with its algorithm.
    pub digest: Option<&'a str>,
}

impl<'a> ImageReference<'a> {
    /// Parses a reference.
    ///
    /// # Errors
    /// The reference is invalid.
    pub fn parse(image: &'a str) -> Result<ImageReference<'a>, ReferenceError> {
        let is_digest = |t: &str, len| {
            let is_hex = |b: u8| b.is_ascii_digit() || (b'a'..=b'f').contains(&b);
            t.len() == len && t.bytes().all(is_hex)
        };
        if is_digest(image, 64) {
            return Err(ReferenceError::ImageId(image.to_owned()));
        }
        let (registry, rest) = split_registry(image);
        let repository_name = rest.split(':').next().unwrap_or_default();
        if repository_name.chars().any(char::is_uppercase) {
            return Err(ReferenceError::Uppercase(repository_name.to_owned()));
        }
        let (rest, digest) = match rest.split_once('@') {
            Some((rest, digest)) => (rest, Some(digest)),
            None => (rest, None),
        };
        let (path, tag) = match rest.split_once(':') {
            Some((path, tag)) => (path, Some(tag)),
            None => (rest, None),
        };
        let is_digest_valid = digest.is_none_or(|digest| {
            let parts = digest.split_once(':');
            let mut known = DIGEST_ALGORITHMS.iter();
            parts
                .is_some_and(|(a, hex)| known.any(|(name, len)| a == *name && is_digest(hex, *len)))
        });
        let is_valid = is_registry(registry)
            && path.split('/').all(is_path_component)
            && tag.is_none_or(is_tag)
            && is_digest_valid;
        if !is_valid {
            return Err(ReferenceError::Format);
        }
        if path.len() > REPOSITORY_CHARS_MAX {
            return Err(ReferenceError::TooLong);
        }
        let is_official = registry == DEFAULT_REGISTRY && !path.contains('/');
        let namespace = if is_official { OFFICIAL_NAMESPACE } else { "" };
        Ok(ImageReference {
            registry,
            repository: format!("{namespace}{path}"),
            tag,
            digest,
        })
    }

    /// Registry and repository, as in `docker.io/library/nginx`.
    pub fn name(&self) -> String {
        format!("{}/{}", self.registry, self.repository)
    }

    /// The name with the digest or else the tag, as in `docker.io/library/nginx:latest`.
    pub fn full_name(&self) -> String {
        match self.digest {
            Some(digest) => format!("{}@{digest}", self.name()),
            None => format!("{}:{}", self.name(), self.tag.unwrap_or("latest")),
        }
    }
}

/// Splits a reference into registry and remainder. The first component is a registry only if it has
/// a dot, a port or a capital letter.
fn split_registry(image: &str) -> (&str, &str) {
    match image.split_once('/') {
        Some((LEGACY_REGISTRY, rest)) => (DEFAULT_REGISTRY, rest),
        Some((first, rest))
            if first == "localhost"
                || first.contains(['.', ':'])
                || first.chars().any(char::is_uppercase) =>
        {
            (first, rest)
        }
        _ => (DEFAULT_REGISTRY, image),
    }
}

/// A DNS name, an IPv4 address, or an IPv6 address in brackets, with an optional port.
fn is_registry(text: &str) -> bool {
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => (host, Some(port)),
        _ => (text, None),
    };
    let is_label = |label: &str| {
        let is_valid = |c: char| c.is_ascii_alphanumeric() || c == '-';
        !label.is_empty()
            && !label.starts_with('-')
            && !label.ends_with('-')
            && label.chars().all(is_valid)
    };
    let in_brackets = host.strip_prefix('[').and_then(|h| h.strip_suffix(']'));
    let is_host = match in_brackets {
        Some(address) => {
            !address.is_empty() && address.chars().all(|c| c.is_ascii_hexdigit() || c == ':')
        }
        None => host.split('.').all(is_label),
    };
    is_host && port.is_none_or(|p| !p.is_empty() && p.bytes().all(|b| b.is_ascii_digit()))
}

/// Lower-case letters and digits, with one `.`, one or two `_`, or any number of `-` between them.
fn is_path_component(text: &str) -> bool {
    let is_alphanumeric = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let mut separators = text.split(is_alphanumeric);
    // A component must start and end with a letter or digit.
    let is_enclosed = text.starts_with(is_alphanumeric) && text.ends_with(is_alphanumeric);
    is_enclosed
        && separators.all(|s| matches!(s, "" | "." | "_" | "__") || s.bytes().all(|b| b == b'-'))
}

fn is_tag(text: &str) -> bool {
    let is_word = |c: char| c.is_ascii_alphanumeric() || c == '_';
    text.len() <= TAG_CHARS_MAX
        && text.starts_with(is_word)
        && text.chars().all(|c| is_word(c) || c == '.' || c == '-')
}

/// The reason of a container whose image cannot be pulled.
pub const ERR_IMAGE_PULL: &str = "ErrImagePull";
/// The reasons that a runtime can prefix to its error message, with upstream's message for each.
const PULL_REASONS: [(&str, &str); 2] = [
    ("RegistryUnavailable", "the registry is unavailable"),
    (
        "SignatureValidationFailed",
        "the signature validation failed",
    ),
];

/// Whether a container's waiting reason means a failed pull, after which the next pull backs off.
pub fn is_pull_failure(reason: &str) -> bool {
    reason == ERR_IMAGE_PULL || PULL_REASONS.iter().any(|(r, _)| *r == reason)
}

/// Returns a container's waiting reason and message for a failed pull. `error` is the runtime's own
/// message, and `call_error` is the text of the whole gRPC error.
pub fn pull_failure_reason_and_message(
    image: &str,
    error: &str,
    call_error: &str,
) -> (&'static str, String) {
    for (reason, explanation) in PULL_REASONS {
        if let Some(details) = error.strip_prefix(reason) {
            let message = format!("image pull failed for {image} because {explanation}{details}");
            return (reason, message);
        }
    }
    (ERR_IMAGE_PULL, call_error.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_policy_depends_on_the_tag() {
        let policy = |image: &str| pull_policy(None, image);
        for image in ["nginx", "host:5000/nginx", "nginx:latest"] {
            assert_eq!(policy(image), PullPolicy::Always, "{image}");
        }
        let digest = format!("nginx@sha256:{}", "0".repeat(64));
        for image in ["nginx:1.27", "host:5000/nginx:1", &digest] {
            assert_eq!(policy(image), PullPolicy::IfNotPresent, "{image}");
        }
    }

    #[test]
    fn references_have_a_registry_and_a_repository() {
        let name = |image: &str| ImageReference::parse(image).expect("valid").name();
        assert_eq!(name("nginx:1"), "docker.io/library/nginx");
        assert_eq!(name("index.docker.io/a/b"), "docker.io/a/b");
        assert_eq!(name("localhost:5000/a/b:X"), "localhost:5000/a/b");
        assert_eq!(name("[::1]:5000/a__b"), "[::1]:5000/a__b");
        let digest = format!("sha256:{}", "a".repeat(64));
        let both = format!("r.example/a-b.c:1.2@{digest}");
        let both = ImageReference::parse(&both).expect("valid");
        assert_eq!((both.tag, both.digest), (Some("1.2"), Some(&*digest)));
    }

    #[test]
    fn invalid_references_are_refused_with_upstreams_messages() {
        let error = |image: &str| ImageReference::parse(image).expect_err(image).to_string();
        let format = "invalid reference format";
        for image in [
            "",
            "a b",
            "a/",
            "/a",
            "a//b",
            "-a",
            "a.",
            "a:",
            "a:b:c",
            "a@sha256:00",
            "r.example:x/a",
            "a._b",
        ] {
            assert_eq!(error(image), format, "{image:?}");
        }
        assert_eq!(
            error("Nginx"),
            "invalid reference format: repository name (Nginx) must be lowercase"
        );
        assert!(error(&"a".repeat(64)).ends_with("cannot specify 64-byte hexadecimal strings"));
        assert!(error(&"a".repeat(300)).contains("more than 255 characters"));
    }

    #[test]
    fn a_runtime_can_name_the_reason_of_a_failed_pull() {
        let failure = |error| pull_failure_reason_and_message("web", error, "rpc error");
        assert_eq!(
            failure("no such host"),
            (ERR_IMAGE_PULL, "rpc error".into())
        );
        let (reason, message) = failure("RegistryUnavailable: it restarts");
        assert!(is_pull_failure(reason));
        assert_eq!(
            message,
            "image pull failed for web because the registry is unavailable: it restarts"
        );
    }
}
