//! Fetches the discovery documents and OpenAPI locations of extension API servers in the
//! background, and keeps them in memory.
//!
//! It runs on every master. The documents of a server that does not respond are marked as stale in
//! discovery.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kontiki_api::UserInfo;
use kontiki_api::object::{list, text};
use kontiki_api::user::AUTHENTICATED;
use kontiki_base::Backoff;
use kontiki_cost::Mutex;
use kontiki_json::Value;
use kontiki_reconcile::{Action, CallError, Reconciler, run};
use kontiki_schema::openapi::AggregatedApiDocument;

use super::{Aggregator, DISCOVERY_TIME_MAX, ExtensionRequest, privileged_aggregator_user};
use crate::kinds::api_services::{ApiService, ExtensionDocuments, to_aggregated_discovery};

/// The number of concurrent fetches, so that a server that hangs does not delay the others for
/// long.
const WORKERS: usize = 3;
/// How often documents are read again.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// The first delay before a failed fetch is retried. It doubles up to [`REFRESH_INTERVAL`].
const RETRY_DELAY_INITIAL: Duration = Duration::from_millis(500);
/// The maximum number of resources in a group version.
const RESOURCES_MAX: usize = 1000;

struct DocumentController {
    aggregator: Arc<Aggregator>,
    /// The retry backoff of each failing server, keyed by the name of the APIService.
    backoffs: Mutex<HashMap<String, Backoff>>,
}

/// Starts the controller.
pub(super) fn start(aggregator: &Arc<Aggregator>) {
    let queue = &aggregator.engine.kinds().api_services().document_queue;
    let controller = DocumentController {
        aggregator: aggregator.clone(),
        backoffs: Mutex::default(),
    };
    run(&aggregator.tasks, queue, WORKERS, Arc::new(controller));
}

/// The user that reads OpenAPI documents.
pub(crate) fn openapi_reader_user() -> UserInfo {
    UserInfo {
        name: "system:aggregator".into(),
        groups: vec![AUTHENTICATED.into()],
        ..UserInfo::default()
    }
}

#[async_trait]
impl Reconciler<String> for DocumentController {
    fn name(&self) -> &'static str {
        "apiservice-documents"
    }

    async fn reconcile(&self, name: &String) -> Result<Action, CallError> {
        let services = self.aggregator.engine.kinds().api_services();
        let service = services.get(name).filter(|s| s.extension_server.is_some());
        let Some(service) = service else {
            self.backoffs.lock().remove(name);
            return Ok(Action::AwaitChange);
        };
        // The default documents are empty and marked as stale.
        if !service.is_available {
            services.set_documents(&service, ExtensionDocuments::default());
            return Ok(Action::AwaitChange);
        }
        match self.fetch_documents(&service).await {
            Ok(documents) => {
                services.set_documents(&service, documents);
                self.backoffs.lock().remove(name);
                Ok(Action::RequeueAfter(REFRESH_INTERVAL))
            }
            Err(error) => {
                tracing::warn!(
                    apiservice = name,
                    error,
                    "the resources of an extension server cannot be read"
                );
                services.set_documents(&service, ExtensionDocuments::default());
                let mut backoffs = self.backoffs.lock();
                let new = || Backoff::new(RETRY_DELAY_INITIAL, REFRESH_INTERVAL);
                let backoff = backoffs.entry(name.clone()).or_insert_with(new);
                Ok(Action::RequeueAfter(backoff.next_delay()))
            }
        }
    }
}

impl DocumentController {
    async fn fetch_documents(&self, service: &ApiService) -> Result<ExtensionDocuments, String> {
        let path = service.group_version_path();
        let resource_list = self
            .fetch_json(service, &privileged_aggregator_user(), &path)
            .await?;
        let resource_list = resource_list.ok_or_else(|| format!("{path} is not found"))?;
        let resources = list(&resource_list, &["resources"]);
        if resources.len() > RESOURCES_MAX {
            return Err(format!("{path} has more than {RESOURCES_MAX} resources"));
        }
        let resources = to_aggregated_discovery(resources)?;
        // A missing OpenAPI document must not fail discovery: old servers do not serve both v2 and
        // v3.
        let index = self
            .fetch_json(service, &openapi_reader_user(), "/openapi/v3")
            .await;
        let index = index.ok().flatten().unwrap_or_default();
        let schemas = self
            .fetch_json(service, &openapi_reader_user(), "/openapi/v2")
            .await;
        let schemas = schemas.ok().flatten();
        let schemas = schemas.map(|s| {
            Arc::new(AggregatedApiDocument::from_paths_with_prefix(
                s,
                &format!("{path}/"),
            ))
        });
        let url = text(
            &index,
            &["paths", path.trim_start_matches('/'), "serverRelativeURL"],
        );
        Ok(ExtensionDocuments {
            resources,
            is_stale: false,
            openapi_v3: (!url.is_empty()).then(|| url.to_owned()),
            openapi_v2: schemas,
        })
    }

    /// Reads a document; `None` if the server does not have it.
    async fn fetch_json(
        &self,
        service: &ApiService,
        user: &UserInfo,
        path: &str,
    ) -> Result<Option<Value>, String> {
        let call = ExtensionRequest {
            timeout: DISCOVERY_TIME_MAX,
            ..ExtensionRequest::get(user, path)
        };
        match self.aggregator.send_buffered(service, call).await? {
            (status, _) if status.as_u16() == 404 => Ok(None),
            (status, body) if status.is_success() => {
                let document = kontiki_base::run_cpu_bound(|| serde_json::from_slice(&body));
                let document = document.map_err(|e| format!("{path} is no JSON: {e}"))?;
                Ok(Some(document))
            }
            (status, _) => Err(format!("bad status from {path}: {}", status.as_u16())),
        }
    }
}
