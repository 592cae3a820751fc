//! The service accounts controller: keeps a ServiceAccount named `default` in every namespace.

use std::sync::Arc;

use async_trait::async_trait;
use kontiki_api::catalogue::known;
use kontiki_json::json;
use kontiki_reconcile::{Action, CallError, Client, Informer, Reconciler, Selection, View, run};
use serde::Deserialize;

use crate::context::{ControllerContext, queue_of_names};
use crate::views::Namespace;
use crate::writes::is_namespace_terminating;

const WORKERS: usize = 1;
/// The ServiceAccount of pods that do not specify one.
pub const ACCOUNT_NAME: &str = "default";

/// A ServiceAccount named `default`.
#[derive(Debug, Default, Deserialize)]
struct DefaultAccount {
    metadata: kontiki_api::ObjectMeta,
}

impl View for DefaultAccount {
    fn metadata(&self) -> &kontiki_api::ObjectMeta {
        &self.metadata
    }
}

struct ServiceAccountsController {
    namespaces: Informer<Namespace>,
    accounts: Informer<DefaultAccount>,
    client: Client,
}

/// Starts the controller.
pub fn start(context: &ControllerContext) {
    let namespaces = context.informer::<Namespace>(known::namespaces());
    let selection = Selection {
        field_selector: format!("metadata.name={ACCOUNT_NAME}"),
        ..Selection::default()
    };
    let accounts = context.filtered_informer::<DefaultAccount>(known::serviceaccounts(), selection);
    let queue = queue_of_names(&namespaces);
    let q = queue.clone();
    accounts.add_event_handler(move |e| q.add(e.object().metadata.namespace.clone()));
    let controller = ServiceAccountsController {
        namespaces,
        accounts,
        client: context.client_with_field_manager("service-account-controller"),
    };
    run(&context.tasks, &queue, WORKERS, Arc::new(controller));
}

/// Whether the account has to be created in a namespace.
pub fn needs_account(namespace: Option<&Namespace>, has_account: bool) -> bool {
    !has_account
        && namespace.is_some_and(|n| n.status.phase == "Active" && !n.metadata.is_deleting())
}

#[async_trait]
impl Reconciler<String> for ServiceAccountsController {
    fn name(&self) -> &'static str {
        "serviceaccount"
    }

    async fn reconcile(&self, key: &String) -> Result<Action, CallError> {
        tokio::join!(
            self.namespaces.wait_for_sync(),
            self.accounts.wait_for_sync()
        );
        let has_account = self.accounts.get(key, ACCOUNT_NAME).is_some();
        if !needs_account(self.namespaces.get("", key).as_deref(), has_account) {
            return Ok(Action::AwaitChange);
        }
        let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"namespace": key, "name": ACCOUNT_NAME}});
        match self
            .client
            .create(known::serviceaccounts(), key, &account)
            .await
        {
            Ok(created) => {
                self.accounts.cache_write_response(&created);
                Ok(Action::AwaitChange)
            }
            Err(e) if e.is_already_exists() || is_namespace_terminating(&e) => {
                Ok(Action::AwaitChange)
            }
            Err(e) => Err(e),
        }
    }
}
