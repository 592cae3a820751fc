//! Selects the registry credentials for an image from pull secrets and from the node's credentials
//! file.

use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use kontiki_json::{Map, Value};

use crate::images::reference::ImageReference;
use crate::images::registry_mirrors;
use crate::pod::config_cache::ConfigData;
use crate::runtime::cri::v1 as cri;

/// The maximum number of credentials that are tried for an image. Further credentials are ignored.
const CANDIDATES_MAX: usize = 16;

/// Why the data of a pull secret, or one of its logins, cannot be used. No message quotes it.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum LoginError {
    #[error("it has neither the key .dockerconfigjson nor .dockercfg")]
    NoKey,
    #[error("it is not JSON with an object of registries")]
    NoRegistries,
    #[error("`auth` of {0} is not the base64 of USER:PASSWORD")]
    Auth(String),
}

/// The logins of a pull secret or of a similar source, each with the prefix of its images.
#[derive(Clone, Default)]
pub struct Logins(Vec<(String, cri::AuthConfig)>);

impl Logins {
    /// The usable logins of a pull secret, and the first reason for which it or a login is skipped.
    pub fn parse(data: &ConfigData) -> (Logins, Option<LoginError>) {
        let registries = match registries(data) {
            Ok(registries) => registries,
            Err(error) => return (Logins::default(), Some(error)),
        };
        let (mut logins, mut problem) = (Vec::new(), None);
        for (server, entry) in &registries {
            match auth_config(entry) {
                Some(auth) => logins.push((image_prefix(server), auth)),
                None => drop(problem.get_or_insert_with(|| LoginError::Auth(server.clone()))),
            }
        }
        (Logins(logins), problem)
    }

    /// As [`Logins::parse`], for a file that `docker login` has written. It need not exist.
    pub fn read(file: &Path) -> (Logins, Option<LoginError>) {
        std::fs::read(file)
            .map_or_default(|json| Logins::parse(&[(".dockerconfigjson".to_owned(), json)].into()))
    }
}

/// Returns the credentials for an image in the order in which they are tried: longest matching path
/// first.
pub fn for_image<'a>(
    image: &ImageReference<'_>,
    sources: impl IntoIterator<Item = &'a Logins>,
) -> Vec<cri::AuthConfig> {
    let all = sources.into_iter().flat_map(|logins| &logins.0);
    let mut found = Vec::from_iter(all.filter(|(prefix, _)| matches(prefix, image)));
    // The sort is stable, so prefixes of equal length keep the order of the secrets.
    found.sort_by_key(|(prefix, _)| std::cmp::Reverse(prefix.len()));
    let credentials = found.into_iter().map(|(_, auth)| cri::AuthConfig {
        // Without an address, containerd offers the credentials to every host of the pull.
        server_address: format!("https://{}", registry_mirrors::host_of(image.registry)),
        ..auth.clone()
    });
    credentials.take(CANDIDATES_MAX).collect()
}

/// The entries of a Docker configuration, by server.
fn registries(data: &ConfigData) -> Result<Map, LoginError> {
    let parse = |json: &Vec<u8>| serde_json::from_slice::<Value>(json).unwrap_or_default();
    let registries = match data.get(".dockerconfigjson") {
        Some(json) => field(&parse(json), "auths").cloned().unwrap_or_default(),
        None => parse(data.get(".dockercfg").ok_or(LoginError::NoKey)?),
    };
    registries
        .as_object()
        .cloned()
        .ok_or(LoginError::NoRegistries)
}

/// As in Go, the case of the name does not matter, and null is absent.
fn field<'a>(object: &'a Value, name: &str) -> Option<&'a Value> {
    let mut fields = object.as_object()?.iter();
    let found = fields.find(|(key, value)| key.eq_ignore_ascii_case(name) && !value.is_null());
    found.map(|(_, value)| value)
}

fn text_field(object: &Value, name: &str) -> String {
    field(object, name)
        .and_then(Value::as_str)
        .unwrap_or_default()
        .to_owned()
}

/// The user and the password of an entry. `auth` takes precedence; `None` if it is invalid.
fn login(entry: &Value) -> Option<(String, String)> {
    let auth = text_field(entry, "auth").replace(['\r', '\n', ' ', '='], "");
    if auth.is_empty() {
        return Some((text_field(entry, "username"), text_field(entry, "password")));
    }
    let decoded = String::from_utf8(STANDARD_NO_PAD.decode(auth).ok()?).ok()?;
    let (user, password) = decoded.split_once(':')?;
    Some((user.to_owned(), password.trim_end_matches('\0').to_owned()))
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
    let mut parts = s.split('/').peekable();
    let registry = parts.next().unwrap_or_default();
    let registry = if registry == "index.docker.io" {
        "docker.io"
    } else {
        registry
    };
    // The version of the registry's API is no part of an image's name.
    parts.next_if(|part| ["v1", "v2"].contains(part));
    Vec::from_iter([registry].into_iter().chain(parts)).join("/")
}

fn auth_config(entry: &Value) -> Option<cri::AuthConfig> {
    let (mut username, password) = login(entry)?;
    let identity_token = text_field(entry, "identitytoken");
    if password.is_empty() && !identity_token.is_empty() {
        // `az acr login` writes both, and containerd ignores a token beside a user.
        username.clear();
    }
    Some(cri::AuthConfig {
        username,
        password,
        identity_token,
        registry_token: text_field(entry, "registrytoken"),
        ..cri::AuthConfig::default()
    })
}

#[cfg(test)]
mod tests {
    use base64::engine::general_purpose::STANDARD as BASE64;

    use super::*;

    fn credentials_for(image: &str, data: &ConfigData) -> Vec<String> {
        let image = ImageReference::parse(image).expect("valid");
        let all = for_image(&image, [&Logins::parse(data).0]);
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

    fn check(data: &ConfigData) -> Result<(), LoginError> {
        Logins::parse(data).1.map_or(Ok(()), Err)
    }

    fn secret(json: &str) -> ConfigData {
        [(".dockerconfigjson".to_owned(), json.into())].into()
    }

    #[test]
    fn the_forms_that_upstream_reads_give_the_same_login() {
        for entries in [
            r#""r.example": {"auth": "dTpwdw=="}"#,
            r#""r.example": {"auth": "dTpwdw"}"#,
            r#""r.example": {"auth": "dTpw\r\ndw==\n"}"#,
            r#""r.example": {"username": "u", "password": "pw", "auth": null}"#,
            r#""r.example": {"Username": "u", "PASSWORD": "pw"}"#,
            r#""r.example": {"username": "u", "password": "former", "auth": "dTpwdw=="}"#,
            r#""r.example": {"auth": "dTpwdw=="}, "b.example": {"username": null}, "c": null"#,
            r#""https://r.example/v2/team/": {"auth": "dTpwdw=="}"#,
        ] {
            let data = secret(&format!(r#"{{"Auths": {{{entries}}}}}"#));
            assert_eq!(
                credentials_for("r.example/team/app", &data),
                ["u:pw"],
                "{entries}"
            );
            assert_eq!(check(&data), Ok(()), "{entries}");
        }
    }

    #[test]
    fn an_identity_token_goes_without_a_user() {
        let data = secret(r#"{"auths": {"r.example": {"auth": "dTo=", "identitytoken": "t"}}}"#);
        let image = ImageReference::parse("r.example/app").expect("valid");
        let found = &for_image(&image, [&Logins::parse(&data).0])[0];
        assert_eq!((&*found.username, &*found.identity_token), ("", "t"));
    }

    #[test]
    fn what_cannot_be_read_is_named() {
        assert_eq!(check(&ConfigData::default()), Err(LoginError::NoKey));
        for json in ["{", r#"{"r.example": {}}"#] {
            assert_eq!(check(&secret(json)), Err(LoginError::NoRegistries));
        }
        let data = secret(r#"{"auths": {"r.example": {"auth": "u:pw"}}}"#);
        assert_eq!(check(&data), Err(LoginError::Auth("r.example".into())));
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
    fn the_file_of_a_node_may_be_missing_but_not_unreadable() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("config.json");
        let read = || {
            let (logins, problem) = Logins::read(&path);
            (logins.0.len(), problem)
        };
        assert_eq!(read(), (0, None));
        let json = r#"{"auths": {"r.example": {"username": "node", "password": "p"}}}"#;
        std::fs::write(&path, json).expect("written");
        assert_eq!(read(), (1, None));
        std::fs::write(&path, "{").expect("written");
        assert_eq!(read(), (0, Some(LoginError::NoRegistries)));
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
            .flat_map(|source| for_image(source, [&Logins::parse(&data).0]))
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
