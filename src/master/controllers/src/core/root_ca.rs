//! The root CA certificate publisher: keeps the ConfigMap `kube-root-ca.crt` in every namespace,
//! which pods mount with their token.

use async_trait::async_trait;
use kontiki_api::catalogue::known;
use kontiki_api::model;
use kontiki_json::Value;
use kontiki_reconcile::{Action, CallError, Informer, NO_SUBRESOURCE, Reconciler, Selection};

use crate::cached_client::CachedClient;
use crate::context::{ControllerContext, queue_of_names};
use crate::views::{ConfigMap, Namespace};
use crate::writes::{is_namespace_terminating, replace_map_patch, uid_and_version_precondition};

const WORKERS: usize = 1;
const FIELD_MANAGER: &str = "root-ca-cert-publisher";
/// The name of the ConfigMap.
pub const CONFIG_MAP_NAME: &str = "kube-root-ca.crt";
/// The key of the CA certificate in the ConfigMap.
pub const CA_KEY: &str = "ca.crt";
const DESCRIPTION: &str = "kubernetes.io/description";
const DESCRIPTION_TEXT: &str = "Contains a CA bundle that can be used to verify the kube-apiserver when using internal endpoints such as \
                    the internal service IP or kubernetes.default.svc. No other usage is guaranteed across distributions of \
                    Kubernetes clusters.";

struct RootCaPublisher {
    namespaces: Informer<Namespace>,
    maps: CachedClient<ConfigMap>,
    ca_pem: String,
}

/// Starts the controller, which publishes this certificate.
pub fn start(context: &ControllerContext, ca_pem: &str) {
    let namespaces = context.informer::<Namespace>(known::namespaces());
    let selection = Selection {
        field_selector: format!("metadata.name={CONFIG_MAP_NAME}"),
        ..Selection::default()
    };
    let maps =
        context.filtered_cached_client::<ConfigMap>(known::configmaps(), selection, FIELD_MANAGER);
    let queue = queue_of_names(&namespaces);
    let q = queue.clone();
    maps.add_event_handler(move |e| q.add(e.object().metadata.namespace.clone()));
    let controller = RootCaPublisher {
        namespaces,
        maps,
        ca_pem: ca_pem.to_owned(),
    };
    context.run(&queue, WORKERS, controller);
}

/// The write for one namespace.
#[derive(Debug, PartialEq)]
pub enum RootCaCommand {
    /// Create the ConfigMap with this data.
    Create(Value),
    /// Patch the ConfigMap with this data.
    Update(Value),
}

/// Plans the creation or correction of the ConfigMap of a namespace.
pub fn plan(
    namespace: Option<&Namespace>,
    map: Option<&ConfigMap>,
    ca_pem: &str,
) -> Option<RootCaCommand> {
    let data = model!(Map<str>, { CA_KEY: ca_pem });
    match map {
        _ if !namespace.is_some_and(Namespace::is_active) => None,
        None => Some(RootCaCommand::Create(data)),
        Some(m) if model!(Map<str>, m.data) == data => None,
        Some(m) => Some(RootCaCommand::Update(replace_map_patch(
            m.data.keys(),
            data,
        ))),
    }
}

#[async_trait]
impl Reconciler<String> for RootCaPublisher {
    fn name(&self) -> &'static str {
        "root-ca-cert-publisher"
    }

    async fn reconcile(&self, key: &String) -> Result<Action, CallError> {
        tokio::join!(self.namespaces.wait_for_sync(), self.maps.wait_for_sync());
        let map = self.maps.get(key, CONFIG_MAP_NAME);
        let result = match plan(
            self.namespaces.get("", key).as_deref(),
            map.as_deref(),
            &self.ca_pem,
        ) {
            None => return Ok(Action::AwaitChange),
            Some(RootCaCommand::Create(data)) => {
                let metadata = model!(meta_v1::ObjectMeta, {
                    "namespace": key, "name": CONFIG_MAP_NAME,
                    "annotations": {DESCRIPTION: DESCRIPTION_TEXT},
                });
                let body = model!(core_v1::ConfigMap, {
                    "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data,
                });
                self.maps.create(key, &body).await
            }
            Some(RootCaCommand::Update(data)) => {
                let metadata = map.map_or_default(|m| uid_and_version_precondition(&m.metadata));
                let patch = model!(core_v1::ConfigMap, {"metadata": metadata, "data": data});
                let map_key = (key.as_str(), CONFIG_MAP_NAME);
                self.maps
                    .patch_by_name(map_key, NO_SUBRESOURCE, &patch)
                    .await
            }
        };
        match result {
            Err(e) if !e.is_already_exists() && !is_namespace_terminating(&e) => Err(e),
            _ => Ok(Action::AwaitChange),
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn the_config_map_is_created_corrected_and_kept() {
        let ns = Namespace::default();
        assert_eq!(
            plan(Some(&ns), None, "CA"),
            Some(RootCaCommand::Create(json!({CA_KEY: "CA"})))
        );
        let mut map = ConfigMap::default();
        map.data.insert(CA_KEY.into(), "CA".into());
        assert_eq!(plan(Some(&ns), Some(&map), "CA"), None);
        map.data.insert("x".into(), "y".into());
        assert_eq!(
            plan(Some(&ns), Some(&map), "NEW"),
            Some(RootCaCommand::Update(json!({CA_KEY: "NEW", "x": null})))
        );
        assert_eq!(plan(None, None, "CA"), None);
    }
}
