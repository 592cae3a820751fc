//! The controller that creates and deletes an APIService for each group version of the
//! CustomResourceDefinitions (upstream's `crd-autoregister` and `autoregister`).
//!
//! It does not touch APIServices that have a `spec.service` or that a user has created.

use std::sync::Arc;

use async_trait::async_trait;
use kontiki_api::view;
use kontiki_api::{ObjectMeta, Resource, catalogue};
use kontiki_base::Tasks;
use kontiki_json::{Value, json};
use kontiki_model::apiregistration_v1::APIServiceSpec;
use kontiki_reconcile::{
    Action, Api, CallError, Client, DeleteOptions, Informer, InformerEvent, PatchKind, Reconciler,
    Selection, WorkQueue,
};

use super::status::{BY_GROUP, DefinitionView};
use crate::engine::SERVER_FIELD_MANAGER;
use crate::kinds::api_services::{CUSTOM_VERSION_PRIORITY, default_priority};

/// The label and value that mark the APIServices which this controller manages.
const AUTOMANAGED: (&str, &str) = ("kube-aggregator.kubernetes.io/automanaged", "true");

#[view(of = apiregistration_v1::APIService)]
struct ApiServiceView {
    metadata: ObjectMeta,
    spec: Value,
}

kontiki_reconcile::impl_view!(ApiServiceView);

impl ApiServiceView {
    fn is_automanaged(&self) -> bool {
        let (label, value) = AUTOMANAGED;
        let labels = &self.metadata.labels;
        let is_local = !APIServiceSpec::of(&self.spec).service().is_set();
        labels.get(label).is_some_and(|v| v == value) && is_local
    }
}

/// A version of a group.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct GroupVersion {
    group: String,
    version: String,
}

impl GroupVersion {
    fn name(&self) -> String {
        format!("{}.{}", self.version, self.group)
    }
}

struct ApiServiceController {
    definitions: Informer<DefinitionView>,
    services: Informer<ApiServiceView>,
    client: Client,
}

/// Starts the controller. It runs until the tasks are stopped.
pub(super) fn start(api: &Arc<dyn Api>, definitions: Informer<DefinitionView>, tasks: &Tasks) {
    let queue = WorkQueue::default();
    let handler_queue = queue.clone();
    definitions.add_event_handler(move |event| {
        let before = match event {
            // A version that has been removed is in the old definition only.
            InformerEvent::Updated { old, .. } => Some(old),
            InformerEvent::Added(_) | InformerEvent::Deleted(_) => None,
        };
        for definition in before.into_iter().chain([event.object()]) {
            for (version, _) in definition.versions() {
                handler_queue.add(GroupVersion {
                    group: definition.group().to_owned(),
                    version: version.to_owned(),
                });
            }
        }
    });
    let services = Informer::<ApiServiceView>::default();
    let handler_queue = queue.clone();
    services.add_event_handler(move |event| {
        let name = &event.object().metadata.name;
        if let Some((version, group)) = name.split_once('.') {
            handler_queue.add(GroupVersion {
                group: group.to_owned(),
                version: version.to_owned(),
            });
        }
    });
    services.run(tasks, api, apiservices_resource(), Selection::default());
    let controller = ApiServiceController {
        definitions,
        services,
        client: Client::new(api.clone(), SERVER_FIELD_MANAGER),
    };
    // One worker reconciles the queue.
    kontiki_reconcile::run(tasks, &queue, 1, Arc::new(controller));
}

fn apiservices_resource() -> &'static Resource {
    catalogue::by_name("apiregistration.k8s.io", "v1", "apiservices")
        .expect("APIServices are a built-in resource")
}

#[async_trait]
impl Reconciler<GroupVersion> for ApiServiceController {
    fn name(&self) -> &'static str {
        "autoregister"
    }

    async fn reconcile(&self, key: &GroupVersion) -> Result<Action, CallError> {
        self.definitions.wait_for_sync().await;
        self.services.wait_for_sync().await;
        let name = key.name();
        let current = self.services.get("", &name);
        let definitions = self.definitions.by_index(BY_GROUP, &key.group);
        let is_served = definitions.iter().any(|d| {
            let mut versions = d.versions();
            versions.any(|(v, served)| served && v == key.version)
        });
        let spec = json!({
            "group": key.group, "version": key.version,
            "groupPriorityMinimum": default_priority(&key.group), "versionPriority": CUSTOM_VERSION_PRIORITY,
        });
        let written = match current {
            None if is_served => {
                let (label, value) = AUTOMANAGED;
                let service =
                    json!({"metadata": {"name": name, "labels": {label: value}}, "spec": spec});
                self.client
                    .create(apiservices_resource(), "", &service)
                    .await
                    .map(drop)
            }
            Some(current) if current.is_automanaged() && !is_served => {
                let options = DeleteOptions::for_uid(&current.metadata.uid);
                self.client
                    .delete(apiservices_resource(), "", &name, &options)
                    .await
            }
            Some(current) if current.is_automanaged() && current.spec != spec => {
                let revision = &current.metadata.resource_version;
                let patch = json!([
                    {"op": "add", "path": "/metadata/resourceVersion", "value": revision},
                    {"op": "replace", "path": "/spec", "value": spec},
                ]);
                let object_key = ("", name.as_str());
                let patched = self.client.patch(
                    apiservices_resource(),
                    object_key,
                    "",
                    PatchKind::Json,
                    &patch,
                );
                patched.await.map(drop)
            }
            _ => Ok(()),
        };
        match written {
            // Another master wrote first. The watch event of that write triggers another
            // reconciliation.
            Err(e) if e.is_conflict() || e.is_not_found() || e.is_already_exists() => {}
            other => other?,
        }
        Ok(Action::AwaitChange)
    }
}
