//! The reload controller: rolls a Deployment, StatefulSet or DaemonSet when the data of its
//! ConfigMaps or Secrets changes, if it has the annotations of stakater/Reloader.
//!
//! A workload has a record of the data that its pods were started with, and one patch changes the
//! record and the template. The controller shares the garbage collector's informers, which have no
//! data, and reads a ConfigMap or Secret only when a workload depends on it and it has changed.

mod fingerprint;
mod plan;
// Finds installations of stakater/Reloader, which take precedence.
mod reloader;
mod rules;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use async_trait::async_trait;
use kontiki_api::catalogue::known;
use kontiki_api::object::time_text;
use kontiki_api::{ObjectMeta, Resource, model};
use kontiki_reconcile::{
    Action, CallError, EventRecorder, Informer, InformerEvent, NO_SUBRESOURCE, OwnershipView,
    Reconciler, Selection, View, WorkQueue,
};
use parking_lot::Mutex;
use serde_json::value::RawValue;
use tokio::sync::OnceCell;

use crate::cached_client::CachedClient;
use crate::context::{ControllerContext, ControllerKey, key_of};
use crate::monitored_resources::builtin_resource;
use crate::views::{DaemonSet, Deployment, StatefulSet};

use fingerprint::{FingerprintKey, SourceObject};
pub(crate) use plan::RECORD_ANNOTATION;
use plan::{ObservedSource, ObservedWorkload, RELOADED_AT_ANNOTATION, ReloadCommand, ReloadMemory};
use rules::{ANY_NAME, ReloadRules, Source, SourceKind};

const NAME: &str = "reload-controller";
const WORKERS: usize = 2;
/// The index of workloads by `namespace/kind/name` of their sources, or with [`ANY_NAME`] for a
/// pattern. The empty string finds all that have rules.
const BY_SOURCE: &str = "reload-source";
/// The most sources of one workload, which keeps its record far below the limit of annotations.
const SOURCES_MAX: usize = 200;

/// A kind that rolls its pods when its template changes.
trait RolledWorkload: View {
    const CONTROLLER_NAME: &'static str;

    fn raw_template(&self) -> Option<&RawValue>;

    fn observed_generation(&self) -> i64;

    /// Whether all pods have the present template.
    fn is_rolled_out(&self) -> bool;

    fn template_text(&self) -> &str {
        self.raw_template().map_or("", RawValue::get)
    }
}

macro_rules! impl_rolled_workload {
    ($($view:ty = ($name:literal, $updated:ident / $all:ident)),*) => {$(
        impl RolledWorkload for $view {
            const CONTROLLER_NAME: &'static str = $name;

            fn raw_template(&self) -> Option<&RawValue> {
                self.spec.template.as_deref()
            }

            fn observed_generation(&self) -> i64 {
                self.status.observed_generation
            }

            fn is_rolled_out(&self) -> bool {
                self.status.observed_generation >= self.metadata.generation
                    && self.status.$updated >= self.status.$all
            }
        }
    )*};
}

impl_rolled_workload!(
    Deployment = ("deployment-reload", updated_replicas / replicas),
    StatefulSet = ("statefulset-reload", updated_replicas / replicas),
    DaemonSet = (
        "daemonset-reload",
        updated_number_scheduled / current_number_scheduled
    )
);

/// What the controllers of the three kinds share.
struct ReloadContext {
    config_maps: Informer<OwnershipView>,
    secrets: Informer<OwnershipView>,
    deployments: Informer<Deployment>,
    key: OnceCell<FingerprintKey>,
    recorder: EventRecorder,
    controllers: ControllerContext,
}

/// What a leader knows of a workload. A new leader begins without it.
#[derive(Default)]
struct WorkloadMemory {
    uid: String,
    plan: ReloadMemory,
    sources: BTreeMap<Source, ObservedSource>,
    reported_problems: Vec<String>,
}

struct ReloadController<W> {
    workloads: CachedClient<W>,
    /// For workloads with rules, the revision at which the template last changed.
    template_revisions: Arc<Mutex<HashMap<ControllerKey, u64>>>,
    memories: Mutex<HashMap<ControllerKey, WorkloadMemory>>,
    shared: Arc<ReloadContext>,
}

/// Starts the controller.
pub fn start(context: &ControllerContext) {
    let without_data = |r| context.filtered_informer(r, Selection::tolerating_unserved());
    let shared = Arc::new(ReloadContext {
        config_maps: without_data(known::configmaps()),
        secrets: without_data(known::secrets()),
        deployments: context.informer(known::deployments()),
        key: OnceCell::new(),
        recorder: context.recorder(NAME),
        controllers: context.clone(),
    });
    reloader::add_indexer(&shared.deployments);
    start_for_kind::<Deployment>(&shared, known::deployments());
    start_for_kind::<StatefulSet>(&shared, builtin_resource("apps", "v1", "statefulsets"));
    start_for_kind::<DaemonSet>(&shared, builtin_resource("apps", "v1", "daemonsets"));
}

fn start_for_kind<W: RolledWorkload>(shared: &Arc<ReloadContext>, resource: &'static Resource) {
    let workloads = shared.controllers.cached_client::<W>(resource, NAME);
    workloads.add_indexer(BY_SOURCE, |w| index_values(w.metadata(), w.template_text()));
    let queue = WorkQueue::<ControllerKey>::default();
    let enqueue = {
        let (queue, workloads) = (queue.clone(), workloads.informer.clone());
        move |value: &str| {
            for workload in workloads.by_index(BY_SOURCE, value) {
                queue.add(key_of(workload.metadata()));
            }
        }
    };
    for kind in SourceKind::ALL {
        let enqueue = enqueue.clone();
        shared.sources(kind).add_change_handler(move |event| {
            let m = &event.object().metadata;
            enqueue(&index_value(&m.namespace, kind, &m.name));
            enqueue(&index_value(&m.namespace, kind, ANY_NAME));
        });
    }
    shared.deployments.add_change_handler(move |event| {
        if event.changes(reloader::service_account) {
            enqueue("");
        }
    });
    let template_revisions = Arc::new(Mutex::new(HashMap::new()));
    let (q, revisions) = (queue.clone(), template_revisions.clone());
    workloads.add_event_handler(move |event| on_workload_event(event, &q, &revisions));
    let controller = ReloadController {
        workloads,
        template_revisions,
        memories: Mutex::default(),
        shared: shared.clone(),
    };
    shared.controllers.run(&queue, WORKERS, controller);
}

fn on_workload_event<W: RolledWorkload>(
    event: &InformerEvent<W>,
    queue: &WorkQueue<ControllerKey>,
    template_revisions: &Mutex<HashMap<ControllerKey, u64>>,
) {
    let is_involved = |w: &W| {
        rules::may_have_rules(w.metadata(), w.template_text())
            || w.metadata().annotations.contains_key(RECORD_ANNOTATION)
    };
    let m = event.object().metadata();
    if let InformerEvent::Updated { old, new } = event {
        let before = old.metadata();
        let is_status_change = before.generation == m.generation
            && before.annotations == m.annotations
            && old.is_rolled_out() == new.is_rolled_out();
        if is_status_change || !is_involved(old) && !is_involved(new) {
            return;
        }
        // After a relist, the pods of the new template may be much older than this revision.
        if old.template_text() != new.template_text() && new.observed_generation() < m.generation {
            template_revisions.lock().insert(key_of(m), revision(m));
        }
    } else if !is_involved(event.object()) {
        return;
    }
    queue.add(key_of(m));
}

fn index_value(namespace: &str, kind: SourceKind, name: &str) -> String {
    format!("{namespace}/{kind}/{name}")
}

fn index_values(metadata: &ObjectMeta, template: &str) -> Vec<String> {
    let Some(rules) = ReloadRules::of(metadata, template) else {
        return Vec::new();
    };
    let mut values = BTreeSet::from([String::new()]);
    for kind in SourceKind::ALL {
        let names = rules.index_names(kind);
        values.extend(names.map(|name| index_value(&metadata.namespace, kind, name)));
    }
    values.into_iter().collect()
}

fn revision(metadata: &ObjectMeta) -> u64 {
    metadata.resource_version.parse().unwrap_or(u64::MAX)
}

impl ReloadContext {
    fn sources(&self, kind: SourceKind) -> &Informer<OwnershipView> {
        match kind {
            SourceKind::ConfigMap => &self.config_maps,
            SourceKind::Secret => &self.secrets,
        }
    }

    /// The existing objects that the rules name or match, with their revisions. At the limit, the
    /// named ones are kept.
    fn candidates(
        &self,
        namespace: &str,
        rules: &ReloadRules,
        problems: &mut Vec<String>,
    ) -> Vec<(Source, u64, bool)> {
        let mut found = Vec::new();
        for kind in SourceKind::ALL {
            let informer = self.sources(kind);
            let matcher = rules.matcher(kind, problems);
            let objects = match matcher.has_patterns() {
                true => informer.in_namespace(namespace),
                false => Vec::from_iter(rules.names(kind).flat_map(|n| informer.get(namespace, n))),
            };
            for object in objects {
                let name = object.metadata.name.clone();
                if let Some(needs_match) = matcher.needs_match_annotation(&name) {
                    found.push((
                        Source { kind, name },
                        revision(&object.metadata),
                        needs_match,
                    ));
                }
            }
        }
        if found.len() > SOURCES_MAX {
            found.sort_by_key(|(source, ..)| !rules.names(source.kind).any(|n| n == source.name));
            found.truncate(SOURCES_MAX);
            problems.push(format!(
                "The annotations select more than {SOURCES_MAX} ConfigMaps and Secrets; the others are not watched"
            ));
        }
        found
    }

    /// The sources whose changes roll the workload. `cache` spares reading unchanged ones.
    async fn observe_sources(
        &self,
        workload: &ObjectMeta,
        key: &FingerprintKey,
        candidates: Vec<(Source, u64, bool)>,
        cache: &mut BTreeMap<Source, ObservedSource>,
    ) -> Result<BTreeMap<Source, ObservedSource>, CallError> {
        let client = self.controllers.client_with_field_manager(NAME);
        let mut known = std::mem::take(cache);
        let mut sources = BTreeMap::new();
        for (source, latest, needs_match) in candidates {
            let observed = if let Some(k) = known.remove(&source).filter(|k| k.revision >= latest) {
                k
            } else {
                let (resource, namespace) = (source.kind.resource(), &workload.namespace);
                let read = client.get_opt::<SourceObject>(resource, namespace, &source.name);
                let Some(object) = read.await? else { continue };
                ObservedSource {
                    fingerprint: key.fingerprint(&workload.uid, &source, &object),
                    revision: revision(&object.metadata),
                    is_ignored: rules::is_ignored(&object.metadata),
                    is_match: rules::is_match(&object.metadata),
                }
            };
            if !observed.is_ignored && (observed.is_match || !needs_match) {
                sources.insert(source.clone(), observed.clone());
            }
            cache.insert(source, observed);
        }
        Ok(sources)
    }
}

#[async_trait]
impl<W: RolledWorkload> Reconciler<ControllerKey> for ReloadController<W> {
    fn name(&self) -> &'static str {
        W::CONTROLLER_NAME
    }

    async fn reconcile(&self, key: &ControllerKey) -> Result<Action, CallError> {
        let shared = &*self.shared;
        tokio::join!(
            self.workloads.wait_for_sync(),
            shared.deployments.wait_for_sync(),
            shared.config_maps.wait_for_sync(),
            shared.secrets.wait_for_sync()
        );
        let memory = self.memories.lock().remove(key);
        let workload = self.workloads.get(&key.0, &key.1);
        let Some(workload) = workload.filter(|w| !w.metadata().is_deleting()) else {
            self.template_revisions.lock().remove(key);
            return Ok(Action::AwaitChange);
        };
        let metadata = workload.metadata();
        let rules = ReloadRules::of(metadata, workload.template_text());
        let (client, resource) = (&self.workloads.client, self.workloads.resource);
        let reloader_acts = reloader::may_update(client, &shared.deployments, resource, &key.0);
        let rules = match rules {
            Some(rules) if !reloader_acts.await? => rules,
            _ => {
                self.template_revisions.lock().remove(key);
                // A record that is not kept up to date would later cause a needless rollout.
                if metadata.annotations.contains_key(RECORD_ANNOTATION) {
                    self.write_record(&workload, None).await?;
                }
                return Ok(Action::AwaitChange);
            }
        };
        let mut memory = memory.filter(|m| m.uid == metadata.uid).unwrap_or_default();
        memory.uid.clone_from(&metadata.uid);
        let result = self.reload(&workload, &rules, &mut memory).await;
        self.memories.lock().insert(key.clone(), memory);
        result
    }
}

impl<W: RolledWorkload> ReloadController<W> {
    async fn reload(
        &self,
        workload: &W,
        rules: &ReloadRules,
        memory: &mut WorkloadMemory,
    ) -> Result<Action, CallError> {
        let (shared, metadata) = (&*self.shared, workload.metadata());
        let about = || self.workloads.object_ref(workload);
        let mut problems = Vec::new();
        let candidates = shared.candidates(&metadata.namespace, rules, &mut problems);
        let pause = rules.pause(&mut problems);
        for problem in &problems {
            if !memory.reported_problems.contains(problem) {
                let reason = "InvalidReloadAnnotation";
                shared.recorder.warning(about(), reason, problem);
            }
        }
        memory.reported_problems = problems;
        let load_key = || FingerprintKey::load_or_create(&self.workloads.client);
        let key = shared.key.get_or_try_init(load_key).await?;
        let sources = shared.observe_sources(metadata, key, candidates, &mut memory.sources);
        let sources = sources.await?;
        let is_awaited = |s: &Source| {
            rules.names(s.kind).any(|name| name == s.name) && !memory.sources.contains_key(s)
        };
        let template_revision = self
            .template_revisions
            .lock()
            .get(&key_of(metadata))
            .copied();
        let now = shared.controllers.clock.now();
        let plan = plan::plan(
            &ObservedWorkload {
                record: metadata.annotations.get(RECORD_ANNOTATION).map(|r| &**r),
                key_id: &key.id(&metadata.uid),
                reloaded_at: rules.template_annotation(RELOADED_AT_ANNOTATION),
                template_revision: template_revision.unwrap_or(0),
                template: workload.template_text(),
                is_rolled_out: workload.is_rolled_out(),
                sources: &sources,
                is_awaited: &is_awaited,
                pause,
            },
            &memory.plan,
            now,
        );
        let record = plan.memory.record_text();
        let written = match plan.command {
            None => Ok(()),
            Some(ReloadCommand::WriteRecord) => self.write_record(workload, record).await,
            Some(ReloadCommand::Roll(changed)) => {
                // The three kinds have the template at the same path.
                let patch = model!(apps_v1::Deployment, {
                    "metadata": {"annotations": {RECORD_ANNOTATION: record}},
                    "spec": {"template": {"metadata": {"annotations": {RELOADED_AT_ANNOTATION: time_text(now)}}}},
                });
                let rolled = self
                    .workloads
                    .patch_subresource(workload, NO_SUBRESOURCE, patch);
                rolled.await.map(|_| {
                    let text = plan::describe(&changed);
                    shared.recorder.normal(about(), "Reloaded", text);
                })
            }
        };
        match &written {
            Ok(()) => memory.plan = plan.memory,
            // The write may have been executed, and only the workload can tell.
            Err(CallError::Unavailable { .. }) => memory.plan = ReloadMemory::default(),
            Err(_) => {}
        }
        written.map(|()| Action::from(plan.requeue_after))
    }

    async fn write_record(&self, workload: &W, record: Option<String>) -> Result<(), CallError> {
        let patch =
            model!(apps_v1::Deployment, {"metadata": {"annotations": {RECORD_ANNOTATION: record}}});
        // At the main resource, an annotation would raise the generation of a Deployment.
        let written = self.workloads.patch_subresource(workload, "status", patch);
        written.await.map(drop)
    }
}
