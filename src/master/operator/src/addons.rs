//! The controller of Addons: applies their manifests in order or has Helm install their charts, and
//! deletes the objects that have left them, unless data would be lost.

mod helm;
mod prune;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use jiff::Timestamp;
use kontiki_api::apiextensions_v1::ResourceScope;
use kontiki_api::conditions::{self, Condition};
use kontiki_api::object::{name, namespace, text};
use kontiki_api::{OpenEnum, Resource, catalogue, interned, model, view};
use kontiki_base::{SystemClock, Tasks};
use kontiki_cluster::admission::parse_manifests;
use kontiki_cluster::{Addon, AddonManifest, AddonObject, LifecycleTimer, addons, some_of};
use kontiki_http::{download, shown_url};
use kontiki_json::Value;
use kontiki_reconcile::{
    Action, Api, CallError, Client, DeleteOptions, EventRecorder, Informer, ListParams, ObjectRef,
    PatchKind, Reconciler, WorkQueue, if_exists,
};
use parking_lot::Mutex;
use serde::Deserialize;
use sha2::{Digest, Sha256};

use crate::machines::set_finalizer;
use crate::operator::COMPONENT;
use prune::{LiveObject, PRUNE_ANNOTATION, Verdict};

const FINALIZER: &str = "kontiki.dev/prune";
/// The field manager of an Addon is this prefix and its name.
const MANAGER_PREFIX: &str = "kontiki-addon/";
/// The longest name of a field manager.
const MANAGER_LENGTH_MAX: usize = 128;
/// A download that is slow holds up one Addon, not all.
const WORKERS: usize = 2;
const DOWNLOAD_BYTES_MAX: u64 = 32 << 20;
const REAPPLY_INTERVAL: Duration = Duration::from_mins(10);
const RETRY_INTERVAL: LifecycleTimer = LifecycleTimer::from_secs(10);
/// How often the Job of a chart is looked at.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How often an object is tried whose definition was just written, and in which interval.
const UNSERVED_TRIES: u32 = 50;
const UNSERVED_INTERVAL: Duration = Duration::from_millis(100);

/// Manifests with their content.
type Downloads = Vec<(AddonManifest, Arc<str>)>;

/// Objects that have left the manifests and were not deleted, each with the reason.
type Held = Vec<(AddonObject, String)>;

/// Why an Addon is not applied.
enum NotApplied {
    Failed(String),
    /// Helm is at work.
    Installing(String),
}

struct AddonController {
    addons: Informer<Addon>,
    client: Client,
    events: EventRecorder,
    /// The UIDs of Addons that were deleted with `--cascade=orphan`. The garbage collector removes
    /// that finalizer at once.
    orphaning: Arc<Mutex<HashSet<String>>>,
    /// The downloads of each Addon.
    downloads: Mutex<HashMap<String, Downloads>>,
}

/// The part of a CustomResourceDefinition that names its resource.
#[view(of = apiextensions_v1::CustomResourceDefinition)]
struct Definition {
    spec: DefinitionSpec,
}

#[view(of = apiextensions_v1::CustomResourceDefinitionSpec)]
struct DefinitionSpec {
    group: String,
    scope: OpenEnum<ResourceScope>,
    names: Value,
    versions: Vec<DefinitionVersion>,
}

#[view(of = apiextensions_v1::CustomResourceDefinitionVersion)]
struct DefinitionVersion {
    name: String,
    served: bool,
}

/// The kinds that the cluster serves, and those that the manifests define.
struct Kinds(Vec<Definition>, Vec<&'static Resource>);

impl Kinds {
    /// The resource of a kind. With `any_version`, that of another version will do.
    fn find(&self, api_version: &str, kind: &str, any_version: bool) -> Option<&'static Resource> {
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        let served = catalogue::all().iter().chain(self.1.iter().copied());
        let mut served =
            served.filter(|r| (r.group, r.kind) == (group, kind) && r.has_verb("patch"));
        if let Some(resource) = served.find(|r| any_version || r.version == version) {
            return Some(resource);
        }
        let mut specs = self.0.iter().map(|d| &d.spec);
        let spec = specs.find(|s| s.group == group && s.names["kind"] == kind)?;
        let mut versions = spec.versions.iter();
        let version = versions.find(|v| v.served && (any_version || v.name == version))?;
        Some(interned::custom_resource(
            &format!("{group}/{}", version.name),
            text(&spec.names, &["plural"]),
            kind,
            spec.scope == ResourceScope::Namespaced,
        ))
    }
}

pub(crate) fn start(informer: Informer<Addon>, api: &Arc<dyn Api>, tasks: &Tasks) {
    let queue = WorkQueue::default();
    let (changed, orphaning) = (queue.clone(), Arc::<Mutex<HashSet<String>>>::default());
    let seen = orphaning.clone();
    informer.add_event_handler(move |event| {
        let metadata = &event.object().metadata;
        if metadata.is_deleting() && metadata.finalizers.iter().any(|f| f == "orphan") {
            seen.lock().insert(metadata.uid.clone());
        }
        if event.changes(|a| (a.metadata.generation, a.metadata.is_deleting())) {
            changed.add(event.object().metadata.name.clone());
        }
    });
    let client = Client::new(api.clone(), COMPONENT);
    let controller = AddonController {
        addons: informer,
        events: EventRecorder::start(tasks, client.clone(), COMPONENT, "", Arc::new(SystemClock)),
        orphaning,
        client,
        downloads: Mutex::default(),
    };
    kontiki_reconcile::run(tasks, &queue, WORKERS, Arc::new(controller));
}

#[async_trait]
impl Reconciler<String> for AddonController {
    fn name(&self) -> &'static str {
        "addon"
    }

    async fn reconcile(&self, key: &String) -> Result<Action, CallError> {
        self.addons.wait_for_sync().await;
        let Some(addon) = self.addons.get("", key) else {
            self.downloads.lock().remove(key);
            return Ok(Action::AwaitChange);
        };
        let is_deleting = addon.metadata.is_deleting();
        let has_finalizer = addon.metadata.finalizers.iter().any(|f| f == FINALIZER);
        if is_deleting && !has_finalizer {
            return Ok(Action::AwaitChange);
        }
        if !has_finalizer {
            let patched = set_finalizer(&self.client, addons(), &addon.metadata, (FINALIZER, true));
            self.addons.cache_write_response(&patched.await?);
        }
        let mut inventory = if is_deleting && self.is_orphaning(&addon) {
            Vec::new()
        } else {
            addon.inventory().to_vec()
        };
        let result = match &addon.spec.helm {
            Some(chart) => Box::pin(self.sync_chart(&addon, chart, &mut inventory)).await?,
            None => Box::pin(self.sync(&addon, &mut inventory))
                .await?
                .map_err(NotApplied::Failed),
        };
        let about = || ObjectRef::new(addons(), &addon.metadata);
        let mut all = addon.status.conditions.clone();
        if let Ok(held) = &result {
            let condition = pruned_condition(held, is_deleting);
            let message = condition.message.clone();
            if conditions::set(&mut all, condition) && !held.is_empty() {
                tracing::warn!("{message}");
                self.events.warning(about(), "ObjectsKept", message);
            }
        }
        if is_deleting && result.is_ok() {
            set_finalizer(&self.client, addons(), &addon.metadata, (FINALIZER, false)).await?;
            self.orphaning.lock().remove(&addon.metadata.uid);
            return Ok(Action::AwaitChange);
        }
        let mut condition = match &result {
            Ok(_) => Condition::new("Applied", "True", "Applied", "", Timestamp::now()),
            Err(NotApplied::Failed(why)) => {
                Condition::new("Applied", "False", "Failed", why, Timestamp::now())
            }
            Err(NotApplied::Installing(how)) => {
                Condition::new("Applied", "False", "Installing", how, Timestamp::now())
            }
        };
        condition.other.insert(
            "observedGeneration".into(),
            addon.metadata.generation.into(),
        );
        match (conditions::set(&mut all, condition), &result) {
            (true, Ok(held)) => {
                let message = format!("{} objects are applied", inventory.len() - held.len());
                self.events.normal(about(), "Applied", message);
            }
            (true, Err(NotApplied::Failed(why))) => {
                self.events.warning(about(), "ApplyFailed", why);
            }
            _ => {}
        }
        let status = model!("Addon.status", {
            "observedGeneration": addon.metadata.generation, "uid": addon.metadata.uid,
            "objects": inventory, "objectCount": inventory.len(), "conditions": all,
        });
        self.patch_status(key, status).await?;
        Ok(Action::RequeueAfter(match result {
            Ok(_) => REAPPLY_INTERVAL,
            Err(NotApplied::Failed(_)) => RETRY_INTERVAL.get(),
            Err(NotApplied::Installing(_)) => POLL_INTERVAL,
        }))
    }
}

impl AddonController {
    fn is_orphaning(&self, addon: &Addon) -> bool {
        addon.metadata.finalizers.iter().any(|f| f == "orphan")
            || self.orphaning.lock().contains(&addon.metadata.uid)
    }

    async fn patch_status(&self, name: &str, status: Value) -> Result<(), CallError> {
        let patch = Value::from_iter([("status", status)]);
        let client = &self.client;
        let patched = client.patch(addons(), ("", name), "status", PatchKind::Merge, &patch);
        self.addons.cache_write_response(&patched.await?);
        Ok(())
    }

    /// All objects of the manifests; none for an Addon that is being deleted.
    async fn objects(&self, addon: &Addon) -> Result<Vec<Value>, String> {
        let name = &addon.metadata.name;
        let known = self.downloads.lock().get(name).cloned().unwrap_or_default();
        let (mut objects, mut downloads) = (Vec::new(), Vec::new());
        let manifests = addon.spec.manifests.iter().enumerate();
        for (index, manifest) in manifests.filter(|_| !addon.metadata.is_deleting()) {
            let documents = match (&manifest.inline, known.iter().find(|(m, _)| m == manifest)) {
                (Some(inline), _) => Arc::from(inline.as_str()),
                (None, Some((_, text))) => text.clone(),
                (None, None) => {
                    let mut content = Vec::new();
                    download(&manifest.url, DOWNLOAD_BYTES_MAX, &mut content)
                        .await
                        .map_err(|e| e.to_string())?;
                    let hash = hex::encode(Sha256::digest(&content));
                    if hash != manifest.sha256 {
                        return Err(format!(
                            "{} has the sha256 {hash}, and not {}",
                            shown_url(&manifest.url),
                            manifest.sha256
                        ));
                    }
                    let text = kontiki_schema::yaml::file_text(&content);
                    Arc::from(text.map_err(|e| format!("{}: {e}", shown_url(&manifest.url)))?)
                }
            };
            objects.extend(
                parse_manifests(&documents).map_err(|e| format!("spec.manifests[{index}]: {e}"))?,
            );
            if manifest.inline.is_none() {
                downloads.push((manifest.clone(), documents));
            }
        }
        self.downloads.lock().insert(name.clone(), downloads);
        Ok(objects)
    }

    /// The kinds that the cluster serves, and those that these objects define.
    async fn kinds(&self, objects: &[Value]) -> Result<Kinds, CallError> {
        let crds = catalogue::by_name("apiextensions.k8s.io", "v1", "customresourcedefinitions")
            .expect("it is in the catalogue");
        let own = objects.iter().filter(|o| o["kind"] == crds.kind);
        let mut definitions: Vec<_> = own
            .filter_map(|o| Definition::deserialize(o).ok())
            .collect();
        let extensions = self.client.api().extension_resources().resources;
        let installed: Vec<Definition> = self.client.list(crds, ListParams::default()).await?;
        definitions.extend(installed);
        Ok(Kinds(definitions, extensions))
    }

    /// The objects of all other Addons.
    fn objects_of_others(&self, addon: &Addon) -> Vec<AddonObject> {
        self.addons
            .list()
            .iter()
            .filter(|a| a.metadata.name != addon.metadata.name)
            .flat_map(|a| a.inventory().to_vec())
            .collect()
    }

    /// The inner error is one of the manifests. Nothing is deleted unless all objects were applied.
    async fn sync(
        &self,
        addon: &Addon,
        inventory: &mut Vec<AddonObject>,
    ) -> Result<Result<Held, String>, CallError> {
        let objects = match self.objects(addon).await {
            Ok(objects) => objects,
            Err(why) => return Ok(Err(why)),
        };
        let (kinds, others) = (self.kinds(&objects).await?, self.objects_of_others(addon));
        let (mut wanted, mut unknown) = (Vec::new(), None);
        for object in &objects {
            let (api_version, kind) = (text(object, &["apiVersion"]), text(object, &["kind"]));
            // An earlier object may start the operator that defines this kind.
            let Some(resource) = kinds.find(api_version, kind, false) else {
                unknown = Some(format!(
                    "{kind} {}: the cluster does not serve this kind in {api_version}",
                    name(object)
                ));
                break;
            };
            let mut entry = entry_of(object, resource, "default");
            let mut recorded = inventory.iter().chain(&others);
            entry.existed_before = match recorded.find(|known| known.is_same(&entry)) {
                Some(known) => known.existed_before,
                None => !self.is_missing(resource, &entry).await,
            };
            wanted.push((resource, entry, object));
        }
        // An object is recorded before it is created, so that no crash leaves one behind.
        let new: Vec<_> = wanted
            .iter()
            .map(|(_, entry, _)| entry.clone())
            .filter(|e| !inventory.iter().any(|known| known.is_same(e)))
            .collect();
        if !new.is_empty() {
            inventory.extend(new);
            let status = model!("Addon.status", {"uid": addon.metadata.uid, "objects": inventory});
            self.patch_status(&addon.metadata.name, status).await?;
        }
        // Addons that share an object each keep their fields.
        let mut manager = format!("{MANAGER_PREFIX}{}", addon.metadata.name);
        manager.truncate(MANAGER_LENGTH_MAX);
        let applier = Client::new(self.client.api().clone(), interned::text(&manager));
        for (index, (resource, entry, object)) in wanted.iter().enumerate() {
            if let Err(error) = apply(&applier, resource, entry, object).await {
                // An object of such a name that appears later is not the Addon's.
                for (resource, entry, _) in &wanted[index..] {
                    if self.is_missing(resource, entry).await {
                        inventory.retain(|known| !known.is_same(entry));
                    }
                }
                let why = match &error {
                    // The message can quote a value, and more users read a status than a Secret.
                    CallError::Refused(e)
                        if entry.kind == "Secret" && matches!(e.code(), 400 | 422 | 500) =>
                    {
                        "it is not valid; `kubectl apply --server-side --dry-run=server` says why"
                            .to_owned()
                    }
                    error => error.to_string(),
                };
                return Ok(Err(format!("{} {}: {why}", entry.kind, entry.name)));
            }
        }
        if let Some(why) = unknown {
            return Ok(Err(why));
        }
        let wanted = wanted.into_iter().map(|(_, entry, _)| entry).collect();
        Ok(self
            .replace_inventory(addon, &kinds, inventory, wanted)
            .await)
    }

    /// Makes `wanted` the inventory, and deletes the objects that leave it. Those that are held
    /// back stay in it.
    async fn replace_inventory(
        &self,
        addon: &Addon,
        kinds: &Kinds,
        inventory: &mut Vec<AddonObject>,
        wanted: Vec<AddonObject>,
    ) -> Result<Held, String> {
        let others = self.objects_of_others(addon);
        let is_kept = |entry: &&AddonObject| {
            !addon.spec.prune
                || entry.existed_before
                || wanted.iter().chain(&others).any(|e| e.is_same(entry))
        };
        let (kept, left): (Vec<&AddonObject>, Vec<&AddonObject>) =
            inventory.iter().rev().partition(is_kept);
        let used_namespaces: HashSet<String> = kept
            .into_iter()
            .chain(&others)
            .map(|entry| entry.namespace.clone())
            .collect();
        let held = self.prune(kinds, left, used_namespaces).await?;
        *inventory = wanted;
        inventory.extend(held.iter().rev().map(|(entry, _)| entry.clone()));
        Ok(held)
    }

    async fn is_missing(&self, resource: &'static Resource, entry: &AddonObject) -> bool {
        let found = self
            .client
            .get_opt::<Value>(resource, &entry.namespace, &entry.name);
        matches!(found.await, Ok(None))
    }

    /// Deletes the objects that have left the manifests, except those that hold data.
    async fn prune(
        &self,
        kinds: &Kinds,
        mut left: Vec<&AddonObject>,
        mut used_namespaces: HashSet<String>,
    ) -> Result<Held, String> {
        let mut held = Held::new();
        if left.is_empty() {
            return Ok(held);
        }
        let client = &self.client;
        let stateful = prune::stateful_objects(client, kinds).await;
        let stateful = stateful
            .map_err(|e| format!("nothing is deleted while the owners of data are unknown: {e}"))?;
        // A Namespace goes last, and stays with the objects that stay in it.
        left.sort_by_key(|entry| entry.kind == "Namespace");
        for entry in left {
            let (namespace, name) = (&entry.namespace, &entry.name);
            let failed = |e: CallError| format!("{} {name} cannot be deleted: {e}", entry.kind);
            let Some(resource) = kinds.find(&entry.api_version, &entry.kind, true) else {
                continue;
            };
            let found = client.get_opt::<LiveObject>(resource, namespace, name);
            let Some(LiveObject { metadata }) = found.await.map_err(failed)? else {
                continue;
            };
            match prune::decide(resource, &metadata, &stateful, &used_namespaces) {
                Verdict::Delete => {
                    let options = DeleteOptions {
                        propagation_policy: Some("Background"),
                        ..DeleteOptions::for_uid(&metadata.uid)
                    };
                    let deleted = client.delete(resource, namespace, name, &options).await;
                    if_exists(deleted).map_err(failed)?;
                    continue;
                }
                Verdict::Release => {}
                Verdict::Hold(why) => held.push((entry.clone(), why)),
            }
            used_namespaces.insert(namespace.clone());
        }
        Ok(held)
    }
}

/// The entry of an object in an inventory. `default_namespace` is for one that names none.
fn entry_of(object: &Value, resource: &Resource, default_namespace: &str) -> AddonObject {
    let namespace = match namespace(object) {
        _ if !resource.namespaced => "",
        "" => default_namespace,
        namespace => namespace,
    };
    AddonObject {
        api_version: text(object, &["apiVersion"]).into(),
        kind: text(object, &["kind"]).into(),
        namespace: namespace.into(),
        name: name(object).into(),
        existed_before: false,
    }
}

fn pruned_condition(held: &[(AddonObject, String)], is_deleting: bool) -> Condition {
    if held.is_empty() {
        return Condition::new("Pruned", "True", "Pruned", "", Timestamp::now());
    }
    let objects = held.iter().map(|(entry, why)| {
        let key = format!("{}/{}", entry.namespace, entry.name);
        format!("{} {} ({why})", entry.kind, key.trim_start_matches('/'))
    });
    let mut message = format!(
        "not deleted: {}. Delete them with kubectl if their data is no longer needed",
        some_of(objects, ", ")
    );
    if !is_deleting {
        message += &format!(", or keep them with the annotation {PRUNE_ANNOTATION}=false");
    }
    Condition::new("Pruned", "False", "ObjectsKept", message, Timestamp::now())
}

async fn apply(
    applier: &Client,
    resource: &'static Resource,
    entry: &AddonObject,
    object: &Value,
) -> Result<(), CallError> {
    let mut tries = if catalogue::is_builtin(resource.group, resource.plural) {
        1
    } else {
        UNSERVED_TRIES
    };
    loop {
        tries -= 1;
        match applier
            .force_apply(resource, (&entry.namespace, &entry.name), object)
            .await
        {
            Err(e) if e.is_not_found() && tries > 0 => tokio::time::sleep(UNSERVED_INTERVAL).await,
            applied => return applied,
        }
    }
}
