//! Selects the registry credentials for an image from pull secrets and from the node's credentials
//! file.

use std::collections::BTreeMap;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::Deserialize;

use crate::images::reference::ImageReference;
use crate::images::registry_mirrors;
use crate::pod::config_cache::ConfigData;
use crate::runtime::cri::v1 as cri;

/// The maximum number of credentials that are tried for an image. Further credentials are ignored.
const CANDIDATES_MAX: usize = 16;

#[derive(Deserialize)]
struct DockerConfig {
    #[serde(default)]
    auths: BTreeMap<String, DockerAuth>,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct DockerAuth {
    username: String,
    password: String,
    auth: String,
    identitytoken: String,
    registrytoken: String,
}

/// The node's own credentials in the form of a pull secret, if it has any.
pub fn node_credentials(file: &Path) -> Option<ConfigData> {
    let json = std::fs::read(file).ok()?;
    Some([(".dockerconfigjson".to_owned(), json)].into())
}

/// Returns the credentials for an image from the data of pull secrets, in the order in which they
/// are tried: longest matching path first.
pub fn for_image<'a>(
    image: &ImageReference<'_>,
    secrets: impl Iterator<Item = &'a ConfigData>,
) -> Vec<cri::AuthConfig> {
    let mut found = Vec::new();
    for data in secrets {
        let parsed = if let Some(json) = data.get(".dockerconfigjson") {
            serde_json::from_slice::<DockerConfig>(json).map(|c| c.auths)
        } else if let Some(json) = data.get(".dockercfg") {
            serde_json::from_slice(json)
        } else {
            continue;
        };
        for (server, entry) in parsed.unwrap_or_default() {
            let prefix = image_prefix(&server);
            if matches(&prefix, image) {
                found.push((prefix, auth_config(entry, image.registry)));
            }
        }
    }
    // The sort is stable, so prefixes of equal length keep the order of the secrets.
    found.sort_by_key(|(prefix, _)| std::cmp::Reverse(prefix.len()));
    let credentials = found.into_iter().map(|(_, auth)| auth);
    credentials.take(CANDIDATES_MAX).collect()
}

/// Whether credentials for `REGISTRY[/PATH]` are meant for the image. Each part of the registry's
/// name can have `*`.
pub(super) fn matches(prefix: &str, image: &ImageReference<'_>) -> bool {
    let (registry, path) = prefix.split_once('/').unwrap_or((prefix, ""));
    let rest = image.repository.strip_prefix(path);
    let has_path = rest.is_some_and(|r| path.is_empty() || r.is_empty() || r.starts_with('/'));
    let (patterns, actual) = (registry.split('.'), image.registry.split('.'));
    has_path
        && patterns.clone().count() == actual.clone().count()
        && patterns
            .zip(actual)
            .all(|(pattern, part)| glob(pattern, part))
}

/// Whether a text matches a pattern in which `*` stands for any characters.
fn glob(pattern: &str, text: &str) -> bool {
    let Some((start, pattern)) = pattern.split_once('*') else {
        return pattern == text;
    };
    let Some(mut text) = text.strip_prefix(start) else {
        return false;
    };
    let (middle, end) = pattern.rsplit_once('*').unwrap_or(("", pattern));
    for part in middle.split('*') {
        let Some(at) = text.find(part) else {
            return false;
        };
        text = &text[at + part.len()..];
    }
    text.ends_with(end)
}

/// Normalizes the server name of credentials to the prefix of image references.
pub(super) fn image_prefix(server: &str) -> String {
    let s = server
        .trim_start_matches("https://")
        .trim_start_matches("http://")
        .trim_end_matches('/');
    let s = s
        .strip_suffix("/v1")
        .or_else(|| s.strip_suffix("/v2"))
        .unwrap_or(s);
    if s == "index.docker.io" {
        "docker.io".to_owned()
    } else {
        s.to_owned()
    }
}

fn auth_config(entry: DockerAuth, registry: &str) -> cri::AuthConfig {
    let decoded = BASE64
        .decode(&entry.auth)
        .ok()
        .and_then(|b| String::from_utf8(b).ok());
    let (user, password) = decoded
        .as_deref()
        .and_then(|d| d.split_once(':'))
        .unwrap_or_default();
    cri::AuthConfig {
        username: if entry.username.is_empty() {
            user.to_owned()
        } else {
            entry.username
        },
        password: if entry.password.is_empty() {
            password.trim_end_matches('\0').to_owned()
        } else {
            entry.password
        },
        auth: String::new(),
        // Without an address, containerd offers the credentials to every host of the pull.
        server_address: format!("https://{}", registry_mirrors::host_of(registry)),
        identity_token: entry.identitytoken,
        registry_token: entry.registrytoken,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn credentials_for(image: &str, data: &ConfigData) -> Vec<String> {
        let image = ImageReference::parse(image).expect("valid");
        let all = for_image(&image, [data].into_iter());
        all.into_iter()
            .map(|a| format!("{}:{}", a.username, a.password))
            .collect()
    }

    #[test]
    fn credentials_for_a_longer_path_are_tried_first() {
        let json = format!(
            r#"{{"auths": {{"r.example": {{"username": "u", "password": "p"}},
                "https://r.example/team/": {{"auth": "{}"}},
                "*.cloud*.example:5000": {{"username": "any", "password": "a"}},
                "https://index.docker.io/v1/": {{"username": "hub", "password": "h"}}}}}}"#,
            BASE64.encode("t:secret")
        );
        let data: ConfigData = [(".dockerconfigjson".to_owned(), json.into_bytes())].into();
        assert_eq!(credentials_for("r.example/app:1", &data), ["u:p"]);
        assert_eq!(
            credentials_for("r.example/team/app", &data),
            ["t:secret", "u:p"]
        );
        assert_eq!(credentials_for("r.example/teamwork/app", &data), ["u:p"]);
        assert_eq!(credentials_for("nginx", &data), ["hub:h"]);
        assert_eq!(
            credentials_for("eu.cloud1.example:5000/x", &data),
            ["any:a"]
        );
        for other in [
            "other.example/x",
            "a.b.cloud1.example:5000/x",
            "eu.cloud1.example/x",
        ] {
            assert!(credentials_for(other, &data).is_empty(), "{other}");
        }
    }

    #[test]
    fn glob_matches_literal_parts_in_order() {
        for (pattern, text, expected) in [
            ("a*c", "abc", true),
            ("a*c", "ac", true),
            ("a*a", "a", false),
            ("*b*d", "abcd", true),
            ("*d*b", "abcd", false),
            ("*", "", true),
            ("a", "b", false),
        ] {
            assert_eq!(glob(pattern, text), expected, "{pattern} {text}");
        }
    }

    #[test]
    fn a_node_without_credentials_has_none() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("config.json");
        assert_eq!(node_credentials(&path), None);
        let json = r#"{"auths": {"r.example": {"username": "node", "password": "p"}}}"#;
        std::fs::write(&path, json).expect("written");
        let node_credentials = node_credentials(&path).expect("there");
        assert_eq!(
            credentials_for("r.example/app", &node_credentials),
            ["node:p"]
        );
    }

    #[test]
    fn a_login_is_sent_only_to_its_own_host() {
        let json = r#"{"auths": {"docker.io": {"username": "hub"},
            "m.example:5443/cache": {"username": "mirror"}, "off.example": {"username": "off"}}}"#;
        let data: ConfigData = [(".dockerconfigjson".to_owned(), json.as_bytes().to_vec())].into();
        let hosts = r#"server = "https://registry-1.docker.io"
            # [host."https://off.example"]
            [host."https://anonymous.example"]
            [host."https://m.example:5443/v2/cache"]
            [host."https://m.example:5443/v2/cache".header]"#;
        let image = ImageReference::parse("nginx").expect("valid");
        let logins: Vec<String> = registry_mirrors::sources(&image, hosts)
            .iter()
            .flat_map(|source| for_image(source, [&data].into_iter()))
            .map(|auth| format!("{} {}", auth.username, auth.server_address))
            .collect();
        assert_eq!(
            logins,
            [
                "mirror https://m.example:5443",
                "hub https://registry-1.docker.io"
            ]
        );
    }
}
