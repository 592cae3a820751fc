//! The service accounts controller: keeps a ServiceAccount named `default` in every namespace.

use async_trait::async_trait;
use kontiki_api::catalogue::known;
use kontiki_api::core_v1::NamespacePhase;
use kontiki_api::model;
use kontiki_reconcile::{Action, CallError, Informer, Reconciler, Selection};

use crate::cached_client::CachedClient;
use crate::context::{ControllerContext, queue_of_names};
use crate::views::{Namespace, PartialObjectMetadata};
use crate::writes::is_namespace_terminating;

const WORKERS: usize = 1;
const FIELD_MANAGER: &str = "service-account-controller";
/// The ServiceAccount of pods that do not specify one.
pub const ACCOUNT_NAME: &str = "default";

struct ServiceAccountsController {
    namespaces: Informer<Namespace>,
    accounts: CachedClient<PartialObjectMetadata>,
}

/// Starts the controller.
pub fn start(context: &ControllerContext) {
    let namespaces = context.informer::<Namespace>(known::namespaces());
    let selection = Selection {
        field_selector: format!("metadata.name={ACCOUNT_NAME}"),
        ..Selection::default()
    };
    let accounts: CachedClient<PartialObjectMetadata> =
        context.filtered_cached_client(known::serviceaccounts(), selection, FIELD_MANAGER);
    let queue = queue_of_names(&namespaces);
    let q = queue.clone();
    accounts.add_event_handler(move |e| q.add(e.object().metadata.namespace.clone()));
    let controller = ServiceAccountsController {
        namespaces,
        accounts,
    };
    context.run(&queue, WORKERS, controller);
}

/// Whether the account has to be created in a namespace.
pub fn needs_account(namespace: Option<&Namespace>, has_account: bool) -> bool {
    !has_account
        && namespace
            .is_some_and(|n| n.status.phase == NamespacePhase::Active && !n.metadata.is_deleting())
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
        let account = model!(core_v1::ServiceAccount, {
            "apiVersion": "v1", "kind": "ServiceAccount",
            "metadata": {"namespace": key, "name": ACCOUNT_NAME},
        });
        match self.accounts.ensure(key, &account).await {
            Err(e) if !is_namespace_terminating(&e) => Err(e),
            _ => Ok(Action::AwaitChange),
        }
    }
}
