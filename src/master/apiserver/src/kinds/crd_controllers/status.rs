//! The controller of CustomResourceDefinitions: writes their status (accepted names,
//! `Established`), and deletes the objects of deleted definitions.
//!
//! It runs on every master, so that a new definition is served at once. Each write has a
//! resourceVersion precondition, so one master succeeds and the others find nothing left to do.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kontiki_api::object::time_text;
use kontiki_api::view;
use kontiki_api::{ObjectMeta, Resource, catalogue};
use kontiki_apiextensions::names::{self, CLEANUP_FINALIZER, Cleanup};
use kontiki_base::{Clock, SystemClock, Tasks};
use kontiki_json::{Map, Value, json};
use kontiki_model::apiextensions_v1::CustomResourceDefinition;
use kontiki_reconcile::{
    Action, Api, CallError, Client, Informer, InformerEvent, PatchKind, Reconciler, Selection,
    WorkQueue,
};
use serde::Deserialize;
use tokio::sync::Mutex;

use super::objects::CustomObjectDeleter;
use crate::dispatch::Dispatcher;
use crate::engine::SERVER_FIELD_MANAGER;
use crate::engine::request::ResourcePath;
use crate::kinds::kind::names_built_in_resource;

/// Several workers, so that deleting objects does not delay new definitions.
const WORKERS: usize = 4;
/// How often the objects of a deleted definition are counted while finalizers keep some.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(1);

/// The index of definitions by their group.
pub(super) const BY_GROUP: &str = "group";

/// A definition without its schemas.
#[derive(Debug, Deserialize)]
#[serde(from = "StoredDefinition")]
pub(super) struct DefinitionView {
    metadata: ObjectMeta,
    /// The parts of the definition that its status depends on.
    definition: Value,
}

#[view(of = apiextensions_v1::CustomResourceDefinition)]
struct StoredDefinition {
    metadata: ObjectMeta,
    spec: StoredSpec,
    status: Value,
}

#[view(of = apiextensions_v1::CustomResourceDefinitionSpec)]
struct StoredSpec {
    versions: Vec<StoredVersion>,
    /// The other fields, which are small.
    #[serde(flatten)]
    rest: Map,
}

#[view(of = apiextensions_v1::CustomResourceDefinitionVersion)]
struct StoredVersion {
    name: String,
    served: bool,
    storage: bool,
}

impl From<StoredDefinition> for DefinitionView {
    fn from(stored: StoredDefinition) -> DefinitionView {
        let versions = stored.spec.versions.iter();
        let versions = versions
            .map(|v| json!({"name": v.name, "served": v.served, "storage": v.storage}))
            .collect();
        let mut spec = stored.spec.rest;
        spec.insert("versions".to_owned(), versions);
        DefinitionView {
            definition: json!({"metadata": stored.metadata, "spec": spec, "status": stored.status}),
            metadata: stored.metadata,
        }
    }
}

kontiki_reconcile::impl_view!(DefinitionView);

impl DefinitionView {
    pub(super) fn group(&self) -> &str {
        CustomResourceDefinition::of(&self.definition)
            .spec()
            .group()
            .get()
    }

    /// The names of the versions, and whether each is served.
    pub(super) fn versions(&self) -> impl Iterator<Item = (&str, bool)> {
        let versions = CustomResourceDefinition::of(&self.definition)
            .spec()
            .versions()
            .iter();
        versions.map(|v| (v.name().get(), v.served().get()))
    }

    fn accepted_names(&self) -> Option<&Value> {
        CustomResourceDefinition::of(&self.definition)
            .status()
            .accepted_names()
            .json()
    }

    /// Whether the definition is being deleted and its objects still have to be deleted.
    fn needs_cleanup(&self) -> bool {
        let m = &self.metadata;
        m.deletion_timestamp.is_some() && m.finalizers.iter().any(|f| f == CLEANUP_FINALIZER)
    }

    /// The resource in a served version; the storage version is preferred because it needs no
    /// conversion webhook.
    fn served_resource(&self) -> Option<ResourcePath> {
        let spec = CustomResourceDefinition::of(&self.definition).spec();
        let served = spec.versions().iter().filter(|v| v.served().get());
        let served = served.max_by_key(|v| v.storage().get())?;
        Some(ResourcePath {
            group: self.group().to_owned(),
            version: served.name().get().to_owned(),
            resource: spec.names().plural().get().to_owned(),
            ..ResourcePath::default()
        })
    }
}

/// A key of the work queue.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum CrdStatusKey {
    Definition(String),
    /// All definitions of a group, after one of them has released names.
    Group(String),
}

struct StatusController {
    definitions: Informer<DefinitionView>,
    client: Client,
    object_deleter: CustomObjectDeleter,
    queue: WorkQueue<CrdStatusKey>,
    /// Held while names are accepted, so that two definitions cannot get the same name.
    accept_names_lock: Mutex<()>,
}

/// Starts the controller. It runs until the tasks are stopped. Returns the definitions.
pub(super) fn start(
    api: &Arc<dyn Api>,
    dispatcher: &Arc<Dispatcher>,
    tasks: &Tasks,
) -> Informer<DefinitionView> {
    let queue = WorkQueue::default();
    let definitions = Informer::<DefinitionView>::default();
    definitions.add_indexer(BY_GROUP, |d| vec![d.group().to_owned()]);
    let handler_queue = queue.clone();
    definitions.add_event_handler(move |event| {
        let frees_names = match event {
            InformerEvent::Added(_) => false,
            InformerEvent::Updated { old, new } => old.accepted_names() != new.accepted_names(),
            InformerEvent::Deleted(_) => true,
        };
        let definition = event.object();
        handler_queue.add(CrdStatusKey::Definition(definition.metadata.name.clone()));
        if frees_names {
            handler_queue.add(CrdStatusKey::Group(definition.group().to_owned()));
        }
    });
    definitions.run(tasks, api, crd_resource(), Selection::default());
    let controller = StatusController {
        definitions: definitions.clone(),
        client: Client::new(api.clone(), SERVER_FIELD_MANAGER),
        object_deleter: CustomObjectDeleter {
            dispatcher: dispatcher.clone(),
        },
        queue: queue.clone(),
        accept_names_lock: Mutex::default(),
    };
    kontiki_reconcile::run(tasks, &queue, WORKERS, Arc::new(controller));
    definitions
}

fn crd_resource() -> &'static Resource {
    catalogue::by_name("apiextensions.k8s.io", "v1", "customresourcedefinitions")
        .expect("definitions are a built-in resource")
}

#[async_trait]
impl Reconciler<CrdStatusKey> for StatusController {
    fn name(&self) -> &'static str {
        "customresourcedefinition"
    }

    async fn reconcile(&self, key: &CrdStatusKey) -> Result<Action, CallError> {
        self.definitions.wait_for_sync().await;
        let name = match key {
            CrdStatusKey::Definition(name) => name,
            CrdStatusKey::Group(group) => {
                for definition in self.definitions.by_index(BY_GROUP, group) {
                    let name = definition.metadata.name.clone();
                    self.queue.add(CrdStatusKey::Definition(name));
                }
                return Ok(Action::AwaitChange);
            }
        };
        match self.definitions.get("", name) {
            Some(definition) if definition.needs_cleanup() => self.clean_up(&definition).await,
            Some(_) => self.accept_names(name).await,
            None => Ok(Action::AwaitChange),
        }
    }
}

fn now() -> String {
    time_text(SystemClock.now())
}

impl StatusController {
    /// Accepts the names of a definition, and establishes it.
    async fn accept_names(&self, name: &str) -> Result<Action, CallError> {
        let _accepting = self.accept_names_lock.lock().await;
        let Some(definition) = self.definitions.get("", name) else {
            return Ok(Action::AwaitChange);
        };
        let all = self.definitions.by_index(BY_GROUP, definition.group());
        let others = all.iter().filter(|d| d.metadata.name != name);
        let others: Vec<&Value> = others.map(|d| &d.definition).collect();
        if let Some(status) = names::updated_status(&definition.definition, &others, &now()) {
            self.patch_status(&definition, status, None).await?;
        }
        Ok(Action::AwaitChange)
    }

    /// Deletes the objects of a deleted definition, and then removes its finalizer.
    async fn clean_up(&self, definition: &DefinitionView) -> Result<Action, CallError> {
        let crd = &definition.definition;
        let mut outcome = Cleanup::NeverEstablished;
        if names::is_condition_true(crd, "Established")
            && !names_built_in_resource(&definition.metadata.name)
        {
            // The watch event of this write triggers the next step.
            if let Some(status) = names::cleanup_status(crd, Cleanup::InProgress, &now()) {
                self.patch_status(definition, status, None).await?;
                return Ok(Action::AwaitChange);
            }
            let Some(resource) = definition.served_resource() else {
                // The objects can only be deleted through a version that is served. Clients cannot
                // create others any more.
                self.serve_storage_version(definition).await?;
                return Ok(Action::AwaitChange);
            };
            let remaining = Box::pin(self.object_deleter.delete_all(&resource)).await;
            if remaining.map_err(CallError::Refused)? > 0 {
                return Ok(Action::RequeueAfter(CLEANUP_INTERVAL));
            }
            outcome = Cleanup::Completed;
        }
        let finalizers = definition.metadata.finalizers.iter();
        let finalizers = finalizers.filter(|f| *f != CLEANUP_FINALIZER).collect();
        let status = names::cleanup_status(crd, outcome, &now());
        let status = status.unwrap_or_else(|| CustomResourceDefinition::of(crd).status().to_json());
        self.patch_status(definition, status, Some(finalizers))
            .await?;
        Ok(Action::AwaitChange)
    }

    /// Writes the status, and finalizers if they change. If the definition has changed meanwhile,
    /// nothing is written: it is reconciled again with the event of that change.
    async fn patch_status(
        &self,
        definition: &DefinitionView,
        status: Value,
        finalizers: Option<Vec<&String>>,
    ) -> Result<(), CallError> {
        let mut changes = vec![("/status".to_owned(), status)];
        if let Some(finalizers) = finalizers {
            changes.push(("/metadata/finalizers".to_owned(), json!(finalizers)));
        }
        self.patch_if_unchanged(definition, "status", changes).await
    }

    async fn serve_storage_version(&self, definition: &DefinitionView) -> Result<(), CallError> {
        let mut versions = CustomResourceDefinition::of(&definition.definition)
            .spec()
            .versions()
            .iter();
        let Some(storage) = versions.position(|v| v.storage().get()) else {
            return Ok(());
        };
        let served = format!("/spec/versions/{storage}/served");
        self.patch_if_unchanged(definition, "", vec![(served, true.into())])
            .await
    }

    /// Sets the values at these paths, unless the definition has changed.
    async fn patch_if_unchanged(
        &self,
        definition: &DefinitionView,
        subresource: &'static str,
        mut changes: Vec<(String, Value)>,
    ) -> Result<(), CallError> {
        let metadata = &definition.metadata;
        let revision = metadata.resource_version.clone().into();
        changes.push(("/metadata/resourceVersion".to_owned(), revision));
        let changes = changes.iter();
        let patch: Vec<Value> = changes
            .map(|(path, value)| json!({"op": "add", "path": path, "value": value}))
            .collect();
        let object_key = ("", metadata.name.as_str());
        let written = self
            .client
            .patch(
                crd_resource(),
                object_key,
                subresource,
                PatchKind::Json,
                &patch,
            )
            .await;
        match written {
            Ok(response) => self.definitions.cache_write_response(&response),
            Err(e) if e.is_conflict() || e.is_not_found() => {}
            Err(e) => return Err(e),
        }
        Ok(())
    }
}
