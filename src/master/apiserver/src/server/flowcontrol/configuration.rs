//! Watches FlowSchemas and PriorityLevelConfigurations, and applies them to this server's flow
//! control. The leader also writes the default objects and the `Dangling` condition of all
//! FlowSchemas.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use kontiki_api::object::{name, time_text, uid};
use kontiki_api::{ObjectMeta, Resource, catalogue};
use kontiki_base::{Clock, SystemClock, Tasks, error_chain};
use kontiki_flowcontrol::defaults::{FLOW_SCHEMAS, GROUP, PRIORITY_LEVELS, has_schema};
use kontiki_flowcontrol::maintenance::{self, FlowControlWrite};
use kontiki_flowcontrol::{FlowSchema, PriorityLevel};
use kontiki_json::Value;
use kontiki_raft::Leadership;
use kontiki_reconcile::{
    Api, CallError, Client, DeleteOptions, Informer, PatchKind, Request, Selection, Verb,
};
use serde::Deserialize;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::FlowControl;
use crate::server::health::Health;

/// The field manager of the default objects.
const DEFAULTS_FIELD_MANAGER: &str = "api-priority-and-fairness-config-producer-v1";
/// The field manager of conditions.
const CONDITIONS_FIELD_MANAGER: &str = "api-priority-and-fairness-config-consumer-v1";
/// How often the metrics of borrowed seats are updated and the seats of stalled clients reclaimed;
/// it is upstream's adjustment period.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(10);
/// How often a starting server's readiness is polled.
const READINESS_INTERVAL: Duration = Duration::from_millis(100);
/// The minimum time between two reconciliations, because other components may write the same
/// conditions. It is short so that a new FlowSchema gets its condition before its client reads and
/// updates it.
const ROUND_INTERVAL_MIN: Duration = Duration::from_millis(10);

/// A FlowSchema or PriorityLevelConfiguration with all of its fields.
#[derive(Debug, Deserialize)]
#[serde(from = "Value")]
struct ConfigurationObject {
    metadata: ObjectMeta,
    object: Value,
    /// The parsed form of a FlowSchema.
    schema: OnceLock<Arc<FlowSchema>>,
    /// The `levels_version` at which a FlowSchema was found to need no write.
    settled_at: AtomicU64,
}

impl From<Value> for ConfigurationObject {
    fn from(object: Value) -> ConfigurationObject {
        let metadata = ObjectMeta::deserialize(&object["metadata"]).unwrap_or_default();
        ConfigurationObject {
            metadata,
            object,
            schema: OnceLock::new(),
            settled_at: AtomicU64::new(0),
        }
    }
}

kontiki_reconcile::impl_view!(ConfigurationObject);

fn resource(plural: &str) -> &'static Resource {
    catalogue::by_name(GROUP, "v1", plural).expect("the kind is built in")
}

struct Configuration {
    schemas: Informer<ConfigurationObject>,
    levels: Informer<ConfigurationObject>,
    /// Counts the priority levels that were added or deleted, from 1.
    levels_version: Arc<AtomicU64>,
    api: Arc<dyn Api>,
}

/// Starts watching the objects, until the tasks are stopped.
pub(crate) fn start(
    control: &Arc<FlowControl>,
    api: &Arc<dyn Api>,
    leadership: watch::Receiver<Leadership>,
    health: &Arc<Health>,
    tasks: &Tasks,
) {
    let changed = Arc::new(Notify::new());
    let informer = |plural| {
        let informer = Informer::<ConfigurationObject>::default();
        let changed = changed.clone();
        informer.add_event_handler(move |_| changed.notify_one());
        informer.run(tasks, api, resource(plural), Selection::default());
        informer
    };
    let configuration = Configuration {
        schemas: informer(FLOW_SCHEMAS),
        levels: informer(PRIORITY_LEVELS),
        levels_version: Arc::new(AtomicU64::new(1)),
        api: api.clone(),
    };
    let (version, recheck) = (configuration.levels_version.clone(), changed.clone());
    configuration.levels.add_change_handler(move |event| {
        if event.changes(|_| true) {
            version.fetch_add(1, Ordering::SeqCst);
            recheck.notify_one();
        }
    });
    let (control, health) = (control.clone(), health.clone());
    tasks.spawn_until_cancelled("flow control", async move {
        configuration.schemas.wait_for_sync().await;
        configuration.levels.wait_for_sync().await;
        let mut has_changed = true;
        loop {
            let next_round = Instant::now() + ROUND_INTERVAL_MIN;
            if has_changed {
                configuration.apply_to_flow_control(&control);
            }
            // Before the server is ready, bootstrap is still creating the default objects.
            let is_ready = health.is_ready();
            if is_ready && leadership.borrow().is_leader {
                configuration.write_defaults_and_conditions().await;
            }
            let interval = if is_ready {
                MAINTENANCE_INTERVAL
            } else {
                READINESS_INTERVAL
            };
            has_changed = tokio::time::timeout(interval, changed.notified())
                .await
                .is_ok();
            if is_ready && !has_changed {
                control.reclaim_seats_and_update_metrics();
            }
            tokio::time::sleep_until(next_round).await;
        }
    });
}

impl Configuration {
    fn apply_to_flow_control(&self, control: &FlowControl) {
        let (schemas, levels) = (self.schemas.list(), self.levels.list());
        let schemas = schemas.iter().map(|s| {
            let parse = || Arc::new(FlowSchema::new(&s.object));
            s.schema.get_or_init(parse).clone()
        });
        let levels = levels.iter().map(|l| PriorityLevel::new(&l.object));
        control.configure(schemas.collect(), levels.collect());
    }

    /// Writes missing default objects and conditions. Failed writes are retried in the next
    /// reconciliation.
    async fn write_defaults_and_conditions(&self) {
        let version = self.levels_version.load(Ordering::SeqCst);
        let (mut schemas, levels) = (self.schemas.list(), self.levels.list());
        // The plan creates the default objects that it does not see.
        schemas.retain(|s| {
            s.settled_at.load(Ordering::Relaxed) != version || has_schema(&s.metadata.name)
        });
        let objects: Vec<&Value> = schemas.iter().map(|s| &s.object).collect();
        let levels: Vec<&Value> = levels.iter().map(|l| &l.object).collect();
        let changes = maintenance::plan(&objects, &levels, &time_text(SystemClock.now()));
        if changes.is_empty() {
            for schema in &schemas {
                schema.settled_at.store(version, Ordering::Relaxed);
            }
        }
        for change in changes {
            match self.write(change).await {
                Ok(()) => {}
                // Another client wrote first.
                Err(e) if e.is_conflict() || e.is_not_found() || e.is_already_exists() => {}
                Err(e) => {
                    tracing::warn!(
                        error = error_chain(&e),
                        "the objects of flow control cannot be written"
                    );
                    return;
                }
            }
        }
    }

    async fn write(&self, change: FlowControlWrite) -> Result<(), CallError> {
        let client = Client::new(self.api.clone(), DEFAULTS_FIELD_MANAGER);
        match change {
            FlowControlWrite::Create(plural, object) => {
                let created = client.create(resource(plural), "", &object).await?;
                self.informer(plural).cache_write_response(&created);
            }
            FlowControlWrite::Update(plural, object) => {
                let object_key = ("", name(&object));
                let updated = client
                    .update(resource(plural), object_key, "", &object)
                    .await?;
                self.informer(plural).cache_write_response(&updated);
            }
            FlowControlWrite::Delete(plural, object) => {
                let options = DeleteOptions::for_uid(uid(&object));
                let deleted = client.delete(resource(plural), "", name(&object), &options);
                deleted.await?;
            }
            FlowControlWrite::ApplyStatus(status) => {
                let force = ("force", "true".to_owned());
                let request = Request {
                    verb: Verb::Patch(PatchKind::Apply),
                    resource: resource(FLOW_SCHEMAS),
                    namespace: String::new(),
                    name: name(&status).to_owned(),
                    subresource: "status",
                    query: vec![("fieldManager", CONDITIONS_FIELD_MANAGER.to_owned()), force],
                    body: Bytes::from(status.to_string()),
                };
                let applied = self.api.call(request).await?;
                if let Ok(applied) = serde_json::from_slice(&applied) {
                    self.schemas.cache_write_response(&applied);
                }
            }
        }
        Ok(())
    }

    fn informer(&self, plural: &str) -> &Informer<ConfigurationObject> {
        if plural == FLOW_SCHEMAS {
            &self.schemas
        } else {
            &self.levels
        }
    }
}
