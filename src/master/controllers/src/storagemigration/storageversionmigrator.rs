//! The storage version migrator: writes every object of the resource that a
//! StorageVersionMigration names, which stores it in the current form. For a custom resource it
//! then removes the other versions from `status.storedVersions` of the definition.
//!
//! The migrations of one resource run one after the other. Objects that are newer than
//! `status.resourceVersion` need no write, so another leader skips what has been rewritten.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use jiff::Timestamp;
use kontiki_api::apiextensions_v1::CustomResourceDefinitionConditionType::StorageMigrating;
use kontiki_api::catalogue::known;
use kontiki_api::conditions::{self, Condition};
use kontiki_api::core_v1::ConditionStatus;
use kontiki_api::{ObjectMeta, Resource, model, view};
use kontiki_json::Value;
use kontiki_model::apiextensions_v1::{
    CustomResourceDefinition as Definition, CustomResourceDefinitionCondition,
};
use kontiki_reconcile::{
    Action, CallError, EventRecorder, InformerEvent, ListParams, NO_SUBRESOURCE, PatchKind,
    Reconciler, WorkQueue,
};

use crate::cached_client::CachedClient;
use crate::context::ControllerContext;
use crate::custom_resources::{CustomResourceDefinition, crd_resource};
use crate::monitored_resources::builtin_resources_in_one_version;
use crate::views::PartialObjectMetadata;

const NAME: &str = "storage-version-migrator-controller";
/// Each worker has one write in flight, which leaves room for those of other clients.
const WORKERS: usize = 2;
const PAGE_OBJECTS: usize = 100;
/// How long after its creation a migration waits for its resource. It fails after that.
const RESOURCE_WAIT_SECONDS: i64 = 60;
const RESOURCE_CHECK_INTERVAL: Duration = Duration::from_secs(5);

const RUNNING: &str = "Running";
const SUCCEEDED: &str = "Succeeded";
const FAILED: &str = "Failed";

#[view(of = storagemigration_v1::StorageVersionMigration)]
struct Migration {
    metadata: ObjectMeta,
    spec: MigrationSpec,
    status: MigrationStatus,
}

#[view(of = storagemigration_v1::StorageVersionMigrationSpec)]
struct MigrationSpec {
    resource: GroupResource,
}

#[view(of = meta_v1::GroupResource)]
struct GroupResource {
    group: String,
    resource: String,
}

#[view(of = storagemigration_v1::StorageVersionMigrationStatus)]
struct MigrationStatus {
    conditions: Vec<Condition>,
    resource_version: String,
}

kontiki_reconcile::impl_view!(Migration);

impl Migration {
    /// `PLURAL.GROUP`: the key in the queue, and the name of the definition if there is one.
    fn key(&self) -> String {
        let GroupResource { group, resource } = &self.spec.resource;
        format!("{resource}.{group}")
    }

    fn is(&self, kind: &str) -> bool {
        conditions::is_true(&self.status.conditions, kind)
    }

    fn is_finished(&self) -> bool {
        self.is(SUCCEEDED) || self.is(FAILED)
    }

    /// The conditions with which it runs.
    fn running(&self, message: String, now: Timestamp) -> Vec<Condition> {
        let (mut all, reason) = (
            self.status.conditions.clone(),
            "StorageVersionMigrationInProgress",
        );
        let running = Condition::new(RUNNING, ConditionStatus::True, reason, message, now);
        conditions::set(&mut all, running);
        all
    }

    /// The conditions with which it ends.
    fn finished(&self, failure: Option<&str>, now: Timestamp) -> Vec<Condition> {
        let mut all = self.status.conditions.clone();
        let reason = "MigrationCompleted";
        let message = failure.map_or("Migration completed", |_| "Migration failed");
        let stopped = Condition::new(RUNNING, ConditionStatus::False, reason, message, now);
        conditions::set(&mut all, stopped);
        let kind = failure.map_or(SUCCEEDED, |_| FAILED);
        let reason = format!("StorageVersionMigration{kind}");
        let message = failure.unwrap_or_default();
        let result = Condition::new(kind, ConditionStatus::True, &reason, message, now);
        conditions::set(&mut all, result);
        all
    }
}

/// What the condition `StorageMigrating` of a definition reports.
#[derive(Clone, Copy)]
enum Stage<'a> {
    /// The migration of this name begins.
    Running(&'a str),
    Succeeded,
    Failed,
}

/// The merge patch for the status of a definition; `None` if no migration is there to be ended.
fn definition_patch(crd: &Value, stage: Stage<'_>, now: Timestamp) -> Option<Value> {
    let (meta, spec) = (Definition::of(crd).metadata(), Definition::of(crd).spec());
    let generation = meta.generation().get();
    let began = Definition::of(crd).status().conditions();
    let began = began.find(|c| c.type_().is(StorageMigrating) && c.status().get() == "True");
    let mut stored_versions = None;
    let (reason, message) = match stage {
        Stage::Running(name) => ("MigrationRunning", format!("Migration {name} is running")),
        _ if !began.is_set() => return None,
        Stage::Failed => ("MigrationFailed", "The migration has failed".into()),
        Stage::Succeeded => {
            // After a change of the definition, objects may have been written in any version.
            let outcome = if began.observed_generation().get() == generation {
                let storage = spec.versions().find(|v| v.storage().get());
                stored_versions = Some([storage.name().get()]);
                "and the stored versions have been updated"
            } else {
                "but the stored versions have not been updated due to a generation mismatch"
            };
            let message = format!("The migration has succeeded {outcome}");
            ("MigrationSucceeded", message)
        }
    };
    let is_running = ConditionStatus::from(matches!(stage, Stage::Running(_)));
    let condition = Condition::new(StorageMigrating, is_running, reason, message, now);
    let mut all = conditions::of(crd).to_vec();
    let mut condition = model!(
        apiextensions_v1::CustomResourceDefinitionCondition,
        condition
    );
    CustomResourceDefinitionCondition::of_mut(&mut condition)
        .observed_generation()
        .set(generation);
    conditions::set(&mut all, condition);
    Some(model!(apiextensions_v1::CustomResourceDefinition, {
        "metadata": {"resourceVersion": meta.resource_version().get()},
        "status": {"storedVersions"?: stored_versions, "conditions": all},
    }))
}

/// Whether another attempt would fail as well. 410 is an expired list.
fn is_permanent(error: &CallError) -> bool {
    let code = error.api_error().map(kontiki_api::ApiError::code);
    code.is_some_and(|code| code < 500 && !matches!(code, 409 | 410 | 429))
}

struct Migrator {
    migrations: CachedClient<Migration>,
    recorder: EventRecorder,
    context: ControllerContext,
}

/// Starts the controller.
pub fn start(context: &ControllerContext) {
    let migrations = context.cached_client::<Migration>(known::storageversionmigrations(), NAME);
    let queue: WorkQueue<String> = WorkQueue::default();
    let q = queue.clone();
    migrations.add_event_handler(move |e| {
        // Reports of progress must not shorten the delay of a retry.
        if !matches!(e, InformerEvent::Updated { .. }) || e.object().is_finished() {
            q.add(e.object().key());
        }
    });
    let controller = Migrator {
        migrations,
        recorder: context.recorder(NAME),
        context: context.clone(),
    };
    context.run(&queue, WORKERS, controller);
}

#[async_trait]
impl Reconciler<String> for Migrator {
    fn name(&self) -> &'static str {
        "storage-version-migrator"
    }

    async fn reconcile(&self, key: &String) -> Result<Action, CallError> {
        self.migrations.wait_for_sync().await;
        let unfinished = self.migrations.list().into_iter();
        let unfinished = unfinished.filter(|m| m.key() == *key && !m.is_finished());
        let next = unfinished.min_by_key(|m| {
            let created = m.metadata.creation_timestamp.clone();
            (!m.is(RUNNING), created, m.metadata.name.clone())
        });
        let Some(migration) = next else {
            // A migration may have been deleted while it ran.
            self.report_in_definition(key, Stage::Failed).await?;
            return Ok(Action::AwaitChange);
        };
        let migrated = self.migrate(&migration).await;
        if let Err(e) = &migrated {
            let object_ref = self.migrations.object_ref(&migration);
            (self.recorder).warning(object_ref, "MigrationRetried", e.to_string());
        }
        migrated
    }
}

impl Migrator {
    async fn migrate(&self, migration: &Migration) -> Result<Action, CallError> {
        let failure = match self.find_resource(migration).await? {
            None if self.age_seconds(migration) < RESOURCE_WAIT_SECONDS => {
                return Ok(Action::RequeueAfter(RESOURCE_CHECK_INTERVAL));
            }
            None => Some("resource does not exist in discovery".to_owned()),
            Some(r) if !r.has_verb("list") || !r.has_verb("patch") => {
                let name = r.group_resource();
                Some(format!(
                    "the objects of {name} cannot be listed and patched"
                ))
            }
            Some(resource) => match self.rewrite_all(migration, resource).await {
                Err(e) if is_permanent(&e) => {
                    Some(format!("migration encountered unhandled error: {e}"))
                }
                result => result.map(|()| None)?,
            },
        };
        if let Some(current) = self.current(migration) {
            let stage = failure.as_ref().map_or(Stage::Succeeded, |_| Stage::Failed);
            self.report_in_definition(&migration.key(), stage).await?;
            let conditions = current.finished(failure.as_deref(), self.context.clock.now());
            let status = model!(storagemigration_v1::StorageVersionMigrationStatus, {
                "conditions": conditions,
            });
            self.migrations.patch_status(&current, &status).await?;
        }
        Ok(Action::AwaitChange)
    }

    /// The newest state of a migration; `None` if it has been deleted or ended.
    fn current(&self, migration: &Migration) -> Option<Arc<Migration>> {
        let current = self.migrations.get("", &migration.metadata.name);
        current.filter(|m| m.metadata.uid == migration.metadata.uid && !m.is_finished())
    }

    fn age_seconds(&self, migration: &Migration) -> i64 {
        let created = migration.metadata.creation_timestamp.as_deref();
        let created = created.and_then(|time| time.parse::<Timestamp>().ok());
        let now = self.context.clock.now();
        now.duration_since(created.unwrap_or_default()).as_secs()
    }

    async fn find_resource(&self, m: &Migration) -> Result<Option<&'static Resource>, CallError> {
        let GroupResource { group, resource } = &m.spec.resource;
        let extensions = self.context.api.extension_resources().resources;
        let mut known = builtin_resources_in_one_version().chain(extensions);
        if let Some(found) = known.find(|r| r.group == group && r.plural == resource) {
            return Ok(Some(found));
        }
        let (client, name) = (&self.migrations.client, m.key());
        let crd = client.get_opt::<CustomResourceDefinition>(crd_resource(), "", &name);
        Ok((crd.await?).and_then(|crd| crd.served_version_resources().first().copied()))
    }

    /// Begins or continues a migration. Returns early if it is deleted or ended by another client.
    async fn rewrite_all(
        &self,
        migration: &Migration,
        resource: &'static Resource,
    ) -> Result<(), CallError> {
        let mut began_at = migration.status.resource_version.clone();
        if began_at.is_empty() {
            // This comes first, so that the generation in it is not newer than the list.
            let stage = Stage::Running(&migration.metadata.name);
            self.report_in_definition(&migration.key(), stage).await?;
            // The first list can fail for a long time, as while a conversion webhook is down.
            let message = "The migration is running: 0 objects are done".to_owned();
            let status = model!(storagemigration_v1::StorageVersionMigrationStatus, {
                "conditions": migration.running(message, self.context.clock.now()),
            });
            self.migrations.patch_status(migration, &status).await?;
        }
        let mut params = ListParams {
            limit: PAGE_OBJECTS,
            ..ListParams::default()
        };
        let mut done = 0;
        while let Some(current) = self.current(migration) {
            let page = self.context.api.list(resource, params.clone()).await?;
            if began_at.is_empty() {
                began_at = page.resource_version;
            }
            let message = format!("The migration is running: {done} objects are done");
            let conditions = current.running(message, self.context.clock.now());
            let status = model!(storagemigration_v1::StorageVersionMigrationStatus, {
                "conditions": conditions, "resourceVersion": began_at,
            });
            self.migrations.patch_status(&current, &status).await?;
            for item in &page.items {
                self.rewrite(resource, item, &began_at).await?;
            }
            done += page.items.len();
            if page.continue_token.is_empty() {
                break;
            }
            params.continue_token = page.continue_token;
        }
        Ok(())
    }

    /// Sends a patch that changes nothing, unless the object has been written since `began_at`.
    async fn rewrite(
        &self,
        resource: &'static Resource,
        object: &[u8],
        began_at: &str,
    ) -> Result<(), CallError> {
        let object: PartialObjectMetadata =
            serde_json::from_slice(object).map_err(|e| CallError::Malformed(e.to_string()))?;
        let m = &object.metadata;
        if (m.resource_version.len(), &*m.resource_version) > (began_at.len(), began_at) {
            return Ok(());
        }
        let (client, key) = (&self.migrations.client, (&*m.namespace, &*m.name));
        let patch =
            model!(Map<meta_v1::ObjectMeta>, {"metadata": {"resourceVersion": m.resource_version}});
        let written = client.patch(resource, key, NO_SUBRESOURCE, PatchKind::Merge, &patch);
        match written.await {
            // Another client has written or deleted it.
            Err(e) if e.is_conflict() || e.is_not_found() => Ok(()),
            written => written.map(drop),
        }
    }

    /// Updates the definition of this name, if there is one.
    async fn report_in_definition(&self, name: &str, stage: Stage<'_>) -> Result<(), CallError> {
        let client = &self.migrations.client;
        let crd: Option<Value> = client.get_opt(crd_resource(), "", name).await?;
        let now = self.context.clock.now();
        if let Some(patch) = crd.and_then(|crd| definition_patch(&crd, stage, now)) {
            let key = ("", name);
            let written = client.patch(crd_resource(), key, "status", PatchKind::Merge, &patch);
            written.await?;
        }
        Ok(())
    }
}
