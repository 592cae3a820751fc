//! Runs the programs that provide credentials for registries, such as those of clouds, and caches
//! their answers. Follows upstream's "Configure a kubelet image credential provider".

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use kontiki_api::go_duration::{self, GO_UNITS};
use kontiki_json::{Value, json};
use serde::Deserialize;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use super::reference::ImageReference;
use super::registry_credentials::{image_prefix, matches};
use crate::pod::config_cache::ConfigData;

const API_VERSION: &str = "credentialprovider.kubelet.k8s.io/v1";
const TIMEOUT: Duration = Duration::from_secs(60);
/// A full cache is emptied.
const CACHED_ANSWERS_MAX: usize = 1024;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Document {
    api_version: String,
    kind: String,
    providers: Vec<Provider>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Provider {
    name: String,
    match_images: Vec<String>,
    default_cache_duration: String,
    api_version: String,
    #[serde(default)]
    args: Vec<String>,
    #[serde(default)]
    env: Vec<Variable>,
    token_attributes: Option<Value>,
    /// The credentials and their expiry, by image or registry, or under the empty key for all. It
    /// is locked while the program runs, so that concurrent pulls share its answer.
    #[serde(skip)]
    cache: Mutex<HashMap<String, (ConfigData, Instant)>>,
}

#[derive(Deserialize)]
struct Variable {
    name: String,
    value: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Response {
    api_version: String,
    cache_key_type: CacheKeyType,
    cache_duration: Option<String>,
    auth: Option<BTreeMap<String, Value>>,
}

#[derive(Deserialize)]
enum CacheKeyType {
    Image,
    Registry,
    Global,
}

/// The providers of a node; by default none.
#[derive(Default)]
pub struct CredentialProviders {
    bin_dir: PathBuf,
    providers: Vec<Provider>,
}

impl std::fmt::Debug for CredentialProviders {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list()
            .entries(self.providers.iter().map(|p| &p.name))
            .finish()
    }
}

/// Why a `CredentialProviderConfig` is refused.
#[derive(Debug, thiserror::Error)]
pub enum ProviderConfigError {
    /// It is no YAML, or has unknown fields or wrong types.
    #[error(transparent)]
    Decode(#[from] kontiki_schema::yaml::YamlError),
    /// It has another kind or version.
    #[error("it is not a CredentialProviderConfig of kubelet.config.k8s.io/v1")]
    Kind,
    /// A provider is not valid.
    #[error("provider {name}: {problem}")]
    Provider {
        /// The provider's name.
        name: String,
        /// The invalid field, and what it has to be.
        problem: &'static str,
    },
}

impl CredentialProviders {
    /// Reads a `CredentialProviderConfig`. The programs need not be in `bin_dir` yet, so that a
    /// DaemonSet can install them.
    ///
    /// # Errors
    /// [`ProviderConfigError`]
    pub fn parse(text: &str, bin_dir: &Path) -> Result<CredentialProviders, ProviderConfigError> {
        let document: Document = kontiki_schema::yaml::decode(text)?;
        if (&*document.api_version, &*document.kind)
            != ("kubelet.config.k8s.io/v1", "CredentialProviderConfig")
        {
            return Err(ProviderConfigError::Kind);
        }
        for provider in &document.providers {
            let problem = if provider.name.contains('/') {
                "name has to be that of a file"
            } else if provider.match_images.is_empty() {
                "matchImages is required"
            } else if provider.api_version != API_VERSION {
                "apiVersion has to be credentialprovider.kubelet.k8s.io/v1"
            } else if go_duration::parse(&provider.default_cache_duration, GO_UNITS).is_none() {
                "defaultCacheDuration has to be a duration such as 12h"
            } else if provider.token_attributes.is_some() {
                "tokenAttributes is not supported; remove it"
            } else {
                continue;
            };
            let name = provider.name.clone();
            return Err(ProviderConfigError::Provider { name, problem });
        }
        Ok(CredentialProviders {
            bin_dir: bin_dir.to_owned(),
            providers: document.providers,
        })
    }

    /// The answer of each provider for the image, in the form of a pull secret, or why it has none.
    pub(crate) async fn for_image(
        &self,
        image: &ImageReference<'_>,
    ) -> Vec<Result<ConfigData, String>> {
        let mut answers = Vec::new();
        for provider in &self.providers {
            if provider
                .match_images
                .iter()
                .any(|pattern| matches(&image_prefix(pattern), image))
            {
                let answer = provider.provide(&self.bin_dir, image).await;
                answers.push(
                    answer.map_err(|why| format!("credential provider {}: {why}", provider.name)),
                );
            }
        }
        answers
    }
}

impl Provider {
    async fn provide(
        &self,
        bin_dir: &Path,
        image: &ImageReference<'_>,
    ) -> Result<ConfigData, String> {
        let (name, mut cache) = (image.name(), self.cache.lock().await);
        cache.retain(|_, (_, expiry)| *expiry > Instant::now());
        if let Some((data, _)) = [&name, image.registry, ""]
            .iter()
            .find_map(|key| cache.get(*key))
        {
            return Ok(data.clone());
        }
        let output = timeout(TIMEOUT, self.run(bin_dir, &name)).await;
        let output = output
            .map_err(|_| "it did not answer in time")?
            .map_err(|e| e.to_string())?;
        // The text of a parse error could quote a password.
        let response = serde_json::from_slice::<Response>(&output).ok();
        let response = response.filter(|r| r.api_version == API_VERSION);
        let response = response.ok_or("its answer is not a CredentialProviderResponse")?;
        let auth = Value::serialized(&response.auth.unwrap_or_default()).to_string();
        let data: ConfigData = [(".dockercfg".to_owned(), auth.into_bytes())].into();
        let duration = response
            .cache_duration
            .as_ref()
            .unwrap_or(&self.default_cache_duration);
        let key = match response.cache_key_type {
            CacheKeyType::Image => &name,
            CacheKeyType::Registry => image.registry,
            CacheKeyType::Global => "",
        };
        if cache.len() >= CACHED_ANSWERS_MAX {
            cache.clear();
        }
        let expiry = Instant::now() + go_duration::parse(duration, GO_UNITS).unwrap_or_default();
        cache.insert(key.to_owned(), (data.clone(), expiry));
        Ok(data)
    }

    #[allow(
        clippy::disallowed_macros,
        reason = "the protocol of the plugins is no API object"
    )]
    async fn run(&self, bin_dir: &Path, image: &str) -> std::io::Result<Vec<u8>> {
        let mut child = Command::new(bin_dir.join(&self.name))
            .args(&self.args)
            .env_remove("KONTIKI_TOKEN")
            .envs(self.env.iter().map(|v| (&v.name, &v.value)))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let request =
            json!({"apiVersion": API_VERSION, "kind": "CredentialProviderRequest", "image": image});
        if let Some(mut stdin) = child.stdin.take() {
            let _unread = stdin.write_all(format!("{request}\n").as_bytes()).await;
        }
        let output = child.wait_with_output().await?;
        if !output.status.success() {
            let why = format!("{}; the node's log has its messages", output.status);
            return Err(std::io::Error::other(why));
        }
        Ok(output.stdout)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::images::registry_credentials;

    fn parse(change: (&str, Value)) -> Result<CredentialProviders, ProviderConfigError> {
        // The password is the request, and the user the process.
        let script = r#"read -r request; printf '{"apiVersion": "%s", "cacheKeyType": "%s", "auth": {"*.r.example": {"username": "%s", "password": "%s"}}}' "$V" "$0" $$ "$(echo "$request" | tr -d '"')""#;
        let mut provider = json!({
            "name": "sh", "matchImages": ["*.r.example"], "defaultCacheDuration": "1h", "apiVersion": API_VERSION,
            "args": ["-c", script, "Registry"], "env": [{"name": "V", "value": API_VERSION}],
        });
        provider[change.0] = change.1;
        let document = json!({"apiVersion": "kubelet.config.k8s.io/v1", "kind": "CredentialProviderConfig", "providers": [provider]});
        CredentialProviders::parse(&document.to_string(), "/bin".as_ref())
    }

    async fn login(providers: &CredentialProviders, image: &str) -> Option<String> {
        let image = ImageReference::parse(image).expect("valid");
        Some(providers.for_image(&image).await.pop()?.map_or_else(
            |why| why,
            |data| {
                let found = &registry_credentials::for_image(
                    &image,
                    [&registry_credentials::Logins::parse(&data).0],
                )[0];
                format!("{}:{}", found.username, found.password)
            },
        ))
    }

    #[tokio::test]
    async fn a_program_is_asked_for_its_images_and_its_answer_is_cached() {
        let providers = parse(("name", "sh".into())).expect("valid");
        let first = login(&providers, "a.r.example/x:1").await;
        assert!(
            first
                .as_ref()
                .is_some_and(|l| l.contains("image:a.r.example/x")),
            "{first:?}"
        );
        assert_eq!(login(&providers, "a.r.example/y").await, first);
        assert_ne!(login(&providers, "b.r.example/x").await, first);
        assert_eq!(login(&providers, "other.example/x").await, None);
        let uncached = parse(("defaultCacheDuration", "0s".into())).expect("valid");
        assert_ne!(
            login(&uncached, "a.r.example/x").await,
            login(&uncached, "a.r.example/x").await
        );
        for (change, want) in [
            (("name", json!("no-such-program")), "No such file"),
            (("args", json!(["-c", "exit 3"])), "exit status: 3"),
            (("env", json!([])), "is not a CredentialProviderResponse"),
        ] {
            let why = login(&parse(change).expect("valid"), "a.r.example/x").await;
            assert!(
                why.as_ref().is_some_and(|why| why.contains(want)),
                "{why:?}"
            );
        }
    }

    #[test]
    fn an_invalid_provider_is_refused() {
        for (field, value) in [
            ("name", json!("../sh")),
            ("matchImages", json!([])),
            ("defaultCacheDuration", json!("long")),
            ("tokenAttributes", json!({})),
            ("arguments", json!([])),
        ] {
            let why = parse((field, value)).expect_err(field).to_string();
            assert!(why.contains(field), "{why}");
        }
    }
}
