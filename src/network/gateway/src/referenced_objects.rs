//! Reads and watches the Secrets and ConfigMaps that routes and policies refer to. Each is
//! requested by name, because nodes are not allowed to list them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use kontiki_api::Resource;
use kontiki_base::{Tasks, error_chain};
use kontiki_reconcile::{Api, ChangeTracker, Client, Informer, Selection};

use crate::change::GatewayObjectChange;
use crate::views::{ObjectName, ReferencedObjectState, SecretOrConfigMapView};

/// The maximum number of watched objects; the API server allows 1,000 streams per connection.
/// Further objects are polled once a minute.
const WATCHES_MAX: usize = 500;
/// How long new routes wait for the first read of their objects.
const FIRST_READ_TIMEOUT: Duration = Duration::from_secs(2);

/// The Secrets or the ConfigMaps that the `GatewayPlan`, which computes the proxy's configuration,
/// refers to.
pub(crate) struct ReferencedObjects {
    resource: &'static Resource,
    /// Maps a changed object to a [`GatewayObjectChange`] of the plan.
    to_change: fn(ObjectName) -> GatewayObjectChange,
    api: Arc<dyn Api>,
    tasks: Tasks,
    /// The set of changed objects that the plan has not processed yet.
    changes: Arc<ChangeTracker<GatewayObjectChange>>,
    watched: BTreeMap<ObjectName, (Informer<SecretOrConfigMapView>, Tasks)>,
    /// The last state of the objects beyond `WATCHES_MAX`, which are polled instead of watched.
    polled: BTreeMap<ObjectName, ReferencedObjectState>,
}

impl ReferencedObjects {
    pub(crate) fn new(
        (resource, change): (&'static Resource, fn(ObjectName) -> GatewayObjectChange),
        api: &Arc<dyn Api>,
        tasks: &Tasks,
        changes: &Arc<ChangeTracker<GatewayObjectChange>>,
    ) -> ReferencedObjects {
        ReferencedObjects {
            resource,
            to_change: change,
            api: api.clone(),
            tasks: tasks.clone(),
            changes: changes.clone(),
            watched: BTreeMap::new(),
            polled: BTreeMap::new(),
        }
    }

    pub(crate) fn get(&self, name: &ObjectName) -> ReferencedObjectState {
        let Some((informer, _)) = self.watched.get(name) else {
            return self.polled.get(name).cloned().unwrap_or_default();
        };
        match informer.get(&name.namespace, &name.name) {
            Some(secret) => ReferencedObjectState::Found(secret),
            None if informer.has_synced() => ReferencedObjectState::Missing,
            None => ReferencedObjectState::NotReadYet,
        }
    }

    /// Tracks each object if it is used. Reads the newly added objects, and returns their changes.
    pub(crate) async fn track_and_read_new(
        &mut self,
        objects: Vec<(ObjectName, bool)>,
    ) -> BTreeSet<GatewayObjectChange> {
        let mut new = Vec::new();
        for (name, is_used) in objects {
            if !is_used {
                self.polled.remove(&name);
                if let Some((_, tasks)) = self.watched.remove(&name) {
                    tasks.token().cancel();
                }
            } else if !self.watched.contains_key(&name) && !self.polled.contains_key(&name) {
                new.push(name);
            }
        }
        for name in &new {
            if self.watched.len() < WATCHES_MAX {
                self.watch(name);
            } else {
                self.read(name).await;
            }
        }
        let informers = new.iter().filter_map(|name| self.watched.get(name));
        let synced = join_all(informers.map(|(informer, _)| informer.wait_for_sync()));
        if tokio::time::timeout(FIRST_READ_TIMEOUT, synced)
            .await
            .is_err()
        {
            tracing::warn!(
                resource = self.resource.plural,
                "some objects that routes refer to cannot be read yet"
            );
        }
        new.into_iter().map(self.to_change).collect()
    }

    fn watch(&mut self, name: &ObjectName) {
        let (informer, tasks) = (
            Informer::<SecretOrConfigMapView>::default(),
            self.tasks.child(),
        );
        let (changes, changed, change) = (self.changes.clone(), name.clone(), self.to_change);
        informer.add_event_handler(move |_| {
            changes.add(change(changed.clone()));
        });
        let selection = Selection {
            namespace: name.namespace.clone(),
            field_selector: format!("metadata.name={}", name.name),
            ..Selection::default()
        };
        informer.run(&tasks, &self.api, self.resource, selection);
        self.watched.insert(name.clone(), (informer, tasks));
    }

    async fn read(&mut self, name: &ObjectName) {
        let client = Client::new(self.api.clone(), "kontiki-gateway");
        let found = client.get_opt(self.resource, &name.namespace, &name.name);
        let state = match found.await {
            Ok(Some(object)) => ReferencedObjectState::Found(Arc::new(object)),
            Ok(None) => ReferencedObjectState::Missing,
            Err(e) => {
                tracing::warn!(resource = self.resource.plural, %name, error = error_chain(&e), "an object that a route refers to cannot be read");
                self.get(name)
            }
        };
        self.polled.insert(name.clone(), state);
    }

    /// Reads the unwatched objects again, and returns the changes of those that differ.
    pub(crate) async fn poll_unwatched(&mut self) -> BTreeSet<GatewayObjectChange> {
        let names: Vec<ObjectName> = self.polled.keys().cloned().collect();
        let mut changes = BTreeSet::new();
        for name in names {
            let before = self.get(&name);
            self.read(&name).await;
            if self.get(&name) != before {
                changes.insert((self.to_change)(name));
            }
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use kontiki_api::catalogue::known;
    use kontiki_json::json;
    use kontiki_reconcile::fake::FakeApi;

    use super::*;

    #[tokio::test]
    async fn polling_reports_the_objects_that_have_changed() {
        let (api, tasks) = (FakeApi::default(), Tasks::default());
        let put_ca = |pem: &str| {
            let metadata = json!({"name": "ca", "namespace": "shop"});
            api.put(
                known::configmaps(),
                json!({"metadata": metadata, "data": {"ca.crt": pem}}),
            );
        };
        let mut objects = ReferencedObjects::new(
            (known::configmaps(), GatewayObjectChange::ConfigMap),
            &api.api(),
            &tasks,
            &Arc::default(),
        );
        let name = ObjectName::new("shop", "ca");
        put_ca("old");
        objects.read(&name).await;
        assert!(objects.poll_unwatched().await.is_empty());
        put_ca("new");
        assert_eq!(
            objects.poll_unwatched().await,
            BTreeSet::from([GatewayObjectChange::ConfigMap(name)])
        );
    }
}
