//! [`DefinitionBundle`]: CustomResourceDefinitions that are built into Kontiki and installed
//! through the API. Definitions of the same names that a user installs take precedence.

// Generates the definitions from their description, a compact text format.
mod description;

use std::sync::Arc;
use std::time::Duration;

use kontiki_api::object::{name, text};
use kontiki_api::{Resource, catalogue, model};
use kontiki_base::{Backoff, Tasks, error_chain};
use kontiki_json::Value;

use crate::api::{Api, CallError, PatchKind};
use crate::client::Client;

const RETRY_DELAY_INITIAL: Duration = Duration::from_millis(200);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);
/// The failed attempt that is logged as a warning. The first few fail at every start.
const ATTEMPTS_BEFORE_WARNING: u32 = 10;
/// The field manager of the definitions. With it, `kubectl apply --server-side` replaces them
/// without conflicts.
const MANAGER: &str = "kubectl";
/// The marker in the version of Kontiki's own definitions. A number follows it.
const VERSION_MARKER: &str = "+kontiki.";
/// Every definition in a `k8s.io` group has this annotation, so the upstream project's definitions
/// overwrite it, whichever tool installs them.
const APPROVAL_ANNOTATION: &str = "api-approved.kubernetes.io";

/// The definitions of one API group.
#[derive(Debug)]
pub struct DefinitionBundle {
    /// The API group.
    pub group: &'static str,
    /// The categories of all its resources, for `kubectl get`.
    pub categories: &'static [&'static str],
    /// The URL of the API's upstream project, for the approval annotation that definitions in
    /// `k8s.io` groups require. It is empty for other groups.
    pub api_approval_url: &'static str,
    /// The name of the version annotation.
    pub version_annotation: &'static str,
    /// The version, as in `v1.6.0+kontiki.1`. Definitions with another value of this form are
    /// replaced.
    pub version: &'static str,
    /// The resources, in the format that `builtin_crds/description.rs` explains.
    pub definition_source: &'static str,
}

impl DefinitionBundle {
    /// The definitions, by their order in the description.
    ///
    /// # Panics
    /// The description is malformed.
    pub fn definitions(&self) -> Vec<Value> {
        description::definitions(self)
    }

    /// Installs the definitions that are missing or outdated, and then creates `class`, a
    /// cluster-scoped custom object such as a GatewayClass, unless it exists. Retries until the
    /// task group stops.
    pub fn install(
        &'static self,
        client: Client,
        class: (&'static Resource, Value),
        tasks: &Tasks,
    ) {
        let token = tasks.token().clone();
        let install = async move {
            let mut backoff = Backoff::new(RETRY_DELAY_INITIAL, RETRY_DELAY_MAX);
            let mut attempts = 0;
            // The definitions are served a moment after they were written.
            while let Err(e) = self.try_install(&client, &class).await {
                let (group, error) = (self.group, error_chain(&e));
                attempts += 1;
                if attempts == ATTEMPTS_BEFORE_WARNING {
                    tracing::warn!(
                        group,
                        error,
                        "the definitions cannot be installed, retrying"
                    );
                } else {
                    tracing::debug!(group, error, "the definitions are not installed yet");
                }
                tokio::time::sleep(backoff.next_delay()).await;
            }
        };
        tasks.spawn_transient(format!("definitions-{}", self.group), async move {
            if !token.is_cancelled() {
                token.run_until_cancelled(install).await;
            }
        });
    }

    async fn try_install(
        &self,
        client: &Client,
        (resource, class): &(&'static Resource, Value),
    ) -> Result<(), CallError> {
        self.apply(client.api()).await?;
        match client.create(resource, "", class).await {
            Err(e) if !e.is_already_exists() => Err(e),
            _ => Ok(()),
        }
    }

    /// Installs the definitions that are missing, or that another version has installed.
    ///
    /// # Errors
    /// The API refuses a call, or cannot be reached.
    pub async fn apply(&self, api: &Arc<dyn Api>) -> Result<(), CallError> {
        let client = Client::new(api.clone(), MANAGER);
        let resource =
            catalogue::by_name("apiextensions.k8s.io", "v1", "customresourcedefinitions");
        let resource = resource.expect("the resource is in the catalogue");
        for definition in self.definitions() {
            let name = name(&definition);
            let present = client.get_opt::<Value>(resource, "", name).await?;
            if present.is_none_or(|p| self.is_outdated(&p)) {
                let (key, kind) = (("", name), PatchKind::Apply);
                client.patch(resource, key, "", kind, &definition).await?;
            }
        }
        Ok(())
    }

    /// The annotations of each definition. Programs compare the version annotation of an upstream
    /// project with its releases, so the whole version is in the fragment of the approval URL.
    fn annotations(&self) -> Value {
        if self.api_approval_url.is_empty() {
            return model!(Map<str>, {self.version_annotation: self.version});
        }
        let release = self.version.split(VERSION_MARKER).next();
        let url = format!("{}#{}", self.api_approval_url, self.version);
        model!(Map<str>, {self.version_annotation: release, APPROVAL_ANNOTATION: url})
    }

    /// Whether another version of Kontiki has installed this definition. Definitions that a user
    /// has installed are never replaced.
    fn is_outdated(&self, definition: &Value) -> bool {
        let annotation = |name| text(definition, &["metadata", "annotations", name]);
        let in_url = annotation(APPROVAL_ANNOTATION).split_once('#');
        let version = in_url.map_or(annotation(self.version_annotation), |(_, version)| version);
        version != self.version && version.contains(VERSION_MARKER)
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    const BUNDLE: DefinitionBundle = DefinitionBundle {
        group: "example.k8s.io",
        categories: &[],
        api_approval_url: "https://example.com",
        version_annotation: "release",
        version: "v1.6.0+kontiki.1",
        definition_source: "resource Widget widgets w,ws cluster v1*\n  spec!\n    rule it is fixed: self == oldSelf\n    size quantity\n",
    };

    #[test]
    fn only_definitions_from_other_kontiki_versions_are_outdated() {
        let with = |version: &str| json!({"metadata": {"annotations": {"release": version}}});
        assert!(BUNDLE.is_outdated(&with("v1.5.0+kontiki.1")));
        for version in [BUNDLE.version, "v1.4.0", "v1.7.0", ""] {
            assert!(!BUNDLE.is_outdated(&with(version)), "{version}");
        }
        let mut installed = BUNDLE.definitions().remove(0);
        assert_eq!(installed["metadata"]["annotations"]["release"], "v1.6.0");
        let next = DefinitionBundle {
            version: "v1.6.0+kontiki.2",
            ..BUNDLE
        };
        assert!(!BUNDLE.is_outdated(&installed) && next.is_outdated(&installed));
        installed["metadata"]["annotations"][APPROVAL_ANNOTATION] = "https://example.com/1".into();
        assert!(
            !next.is_outdated(&installed),
            "the same release, from upstream"
        );
    }

    #[test]
    fn validation_rules_and_several_short_names_are_generated() {
        let spec = &BUNDLE.definitions()[0]["spec"];
        assert_eq!(spec["names"]["shortNames"], json!(["w", "ws"]));
        let schema = &spec["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"];
        let rule = json!({"rule": "self == oldSelf", "message": "it is fixed"});
        assert_eq!(schema["x-kubernetes-validations"], json!([rule]));
        assert_eq!(
            schema["properties"].as_object().map(kontiki_json::Map::len),
            Some(1)
        );
    }
}
