//! The controller of Addons: applies their manifests in order, and deletes the objects that have
//! left them.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use jiff::Timestamp;
use kontiki_api::conditions::{self, Condition};
use kontiki_api::object::{name, namespace, text};
use kontiki_api::{Resource, catalogue, interned, view};
use kontiki_base::{SystemClock, Tasks};
use kontiki_cluster::admission::parse_manifests;
use kontiki_cluster::{Addon, AddonManifest, AddonObject, addons};
use kontiki_json::{Value, json};
use kontiki_model::metadata;
use kontiki_reconcile::{
    Action, Api, CallError, Client, DeleteOptions, EventRecorder, Informer, ListParams, ObjectRef,
    PatchKind, Reconciler, Selection, WorkQueue,
};
use parking_lot::Mutex;
use serde::Deserialize;
use sha2::{Digest, Sha256};

use crate::download::download;
use crate::machines::set_finalizer;
use crate::operator::COMPONENT;

const FINALIZER: &str = "kontiki.dev/prune";
/// With the value `false`, an object is never deleted.
const PRUNE_ANNOTATION: &str = "kontiki.dev/prune";
/// The longest name of a field manager.
const MANAGER_LENGTH_MAX: usize = 128;
/// A download that is slow holds up one Addon, not all.
const WORKERS: usize = 2;
const DOWNLOAD_BYTES_MAX: u64 = 32 << 20;
const REAPPLY_INTERVAL: Duration = Duration::from_mins(10);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// How often an object is tried whose definition was just written, and in which interval.
const UNSERVED_TRIES: u32 = 50;
const UNSERVED_INTERVAL: Duration = Duration::from_millis(100);

/// Manifests with their content.
type Downloads = Vec<(AddonManifest, Arc<str>)>;

struct AddonController {
    addons: Informer<Addon>,
    client: Client,
    api: Arc<dyn Api>,
    events: EventRecorder,
    /// The UIDs of Addons that were deleted with `--cascade=orphan`. The garbage collector removes
    /// that finalizer at once.
    orphaning: Arc<Mutex<HashSet<String>>>,
    /// The downloads of each Addon.
    downloads: Mutex<HashMap<String, Downloads>>,
}

/// The part of a CustomResourceDefinition that names its resource.
#[view]
struct Definition {
    spec: DefinitionSpec,
}

#[view]
struct DefinitionSpec {
    group: String,
    scope: String,
    names: Value,
    versions: Vec<DefinitionVersion>,
}

#[view]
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
        served
            .find(|r| any_version || r.version == version)
            .or_else(|| {
                let spec = self
                    .0
                    .iter()
                    .map(|d| &d.spec)
                    .find(|s| s.group == group && s.names["kind"] == kind)?;
                let version = spec
                    .versions
                    .iter()
                    .find(|v| v.served && (any_version || v.name == version))?;
                let api_version = format!("{group}/{}", version.name);
                Some(interned::custom_resource(
                    &api_version,
                    text(&spec.names, &["plural"]),
                    kind,
                    spec.scope == "Namespaced",
                ))
            })
    }
}

pub(crate) fn start(api: &Arc<dyn Api>, tasks: &Tasks) {
    let (informer, queue) = (
        Informer::<Addon>::start(tasks, api, addons(), Selection::default()),
        WorkQueue::default(),
    );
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
        api: api.clone(),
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
        let (is_deleting, has_finalizer) = (
            addon.metadata.is_deleting(),
            addon.metadata.finalizers.iter().any(|f| f == FINALIZER),
        );
        if is_deleting && !has_finalizer {
            return Ok(Action::AwaitChange);
        }
        if !has_finalizer {
            self.addons.cache_write_response(
                &set_finalizer(&self.client, addons(), &addon.metadata, (FINALIZER, true)).await?,
            );
        }
        let is_orphaning = addon.metadata.finalizers.iter().any(|f| f == "orphan")
            || self.orphaning.lock().contains(&addon.metadata.uid);
        let mut inventory = if is_deleting && is_orphaning {
            Vec::new()
        } else {
            addon.status.objects.clone()
        };
        let result = Box::pin(self.sync(&addon, &mut inventory)).await?;
        if is_deleting && result.is_ok() {
            set_finalizer(&self.client, addons(), &addon.metadata, (FINALIZER, false)).await?;
            self.orphaning.lock().remove(&addon.metadata.uid);
            return Ok(Action::AwaitChange);
        }
        let mut condition = match &result {
            Ok(()) => Condition::new("Applied", "True", "Applied", "", Timestamp::now()),
            Err(why) => Condition::new("Applied", "False", "Failed", why, Timestamp::now()),
        };
        condition.other.insert(
            "observedGeneration".into(),
            addon.metadata.generation.into(),
        );
        let (mut all, about) = (
            addon.status.conditions.clone(),
            ObjectRef::new(addons(), &addon.metadata),
        );
        match (conditions::set(&mut all, condition), &result) {
            (true, Ok(())) => self.events.normal(
                about,
                "Applied",
                format!("{} objects are applied", inventory.len()),
            ),
            (true, Err(why)) => self.events.warning(about, "ApplyFailed", why),
            (false, _) => {}
        }
        let status = json!({"observedGeneration": addon.metadata.generation, "objects": inventory, "objectCount": inventory.len(), "conditions": all});
        self.patch_status(key, status).await?;
        Ok(Action::RequeueAfter(if result.is_ok() {
            REAPPLY_INTERVAL
        } else {
            RETRY_INTERVAL
        }))
    }
}

impl AddonController {
    async fn patch_status(&self, name: &str, status: Value) -> Result<(), CallError> {
        let patch = Value::from_iter([("status", status)]);
        self.addons.cache_write_response(
            &self
                .client
                .patch(addons(), ("", name), "status", PatchKind::Merge, &patch)
                .await?,
        );
        Ok(())
    }

    /// All objects of the manifests; none for an Addon that is being deleted.
    async fn objects(&self, addon: &Addon) -> Result<Vec<Value>, String> {
        let known = self
            .downloads
            .lock()
            .get(&addon.metadata.name)
            .cloned()
            .unwrap_or_default();
        let (mut objects, mut downloads) = (Vec::new(), Vec::new());
        for (index, manifest) in addon
            .spec
            .manifests
            .iter()
            .enumerate()
            .filter(|_| !addon.metadata.is_deleting())
        {
            let documents = match (&manifest.inline, known.iter().find(|(m, _)| m == manifest)) {
                (Some(inline), _) => Arc::from(inline.as_str()),
                (None, Some((_, text))) => text.clone(),
                (None, None) => {
                    let mut content = Vec::new();
                    download(&manifest.url, DOWNLOAD_BYTES_MAX, &mut content).await?;
                    let hash = format!("{:x}", Sha256::digest(&content));
                    if hash != manifest.sha256 {
                        return Err(format!(
                            "{} has the sha256 {hash}, and not {}",
                            manifest.url, manifest.sha256
                        ));
                    }
                    Arc::from(String::from_utf8_lossy(&content))
                }
            };
            objects.extend(
                parse_manifests(&documents).map_err(|e| format!("spec.manifests[{index}]: {e}"))?,
            );
            downloads.extend(
                manifest
                    .inline
                    .is_none()
                    .then(|| (manifest.clone(), documents)),
            );
        }
        self.downloads
            .lock()
            .insert(addon.metadata.name.clone(), downloads);
        Ok(objects)
    }

    /// The inner error is one of the manifests. Nothing is deleted unless all objects were applied.
    async fn sync(
        &self,
        addon: &Addon,
        inventory: &mut Vec<AddonObject>,
    ) -> Result<Result<(), String>, CallError> {
        let objects = match self.objects(addon).await {
            Ok(objects) => objects,
            Err(why) => return Ok(Err(why)),
        };
        let crds = catalogue::by_name("apiextensions.k8s.io", "v1", "customresourcedefinitions")
            .expect("it is in the catalogue");
        let own = objects
            .iter()
            .filter(|o| o["kind"] == crds.kind)
            .filter_map(|o| Definition::deserialize(o).ok());
        let mut kinds = Kinds(
            own.collect(),
            self.client.api().extension_resources().resources,
        );
        kinds.0.extend(
            self.client
                .list::<Definition>(crds, ListParams::default())
                .await?,
        );
        let others: Vec<AddonObject> = self
            .addons
            .list()
            .iter()
            .filter(|a| a.metadata.name != addon.metadata.name)
            .flat_map(|a| a.status.objects.clone())
            .collect();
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
            let namespace = match namespace(object) {
                _ if !resource.namespaced => "",
                "" => "default",
                namespace => namespace,
            };
            let mut entry = AddonObject {
                api_version: api_version.into(),
                kind: kind.into(),
                namespace: namespace.into(),
                name: name(object).into(),
                existed_before: false,
            };
            entry.existed_before = match inventory
                .iter()
                .chain(&others)
                .find(|known| known.is_same(&entry))
            {
                Some(known) => known.existed_before,
                None => !self
                    .client
                    .get::<Value>(resource, namespace, &entry.name)
                    .await
                    .is_err_and(|e| e.is_not_found()),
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
            self.patch_status(&addon.metadata.name, json!({"objects": inventory}))
                .await?;
        }
        // Addons that share an object each keep their fields.
        let mut manager = format!("kontiki-addon/{}", addon.metadata.name);
        manager.truncate(MANAGER_LENGTH_MAX);
        let applier = Client::new(self.api.clone(), interned::text(&manager));
        for (index, (resource, entry, object)) in wanted.iter().enumerate() {
            if let Err(error) = apply(&applier, resource, entry, object).await {
                // An object of such a name that appears later is not the Addon's.
                for (resource, entry, _) in &wanted[index..] {
                    if self
                        .client
                        .get::<Value>(resource, &entry.namespace, &entry.name)
                        .await
                        .is_err_and(|e| e.is_not_found())
                    {
                        inventory.retain(|known| !known.is_same(entry));
                    }
                }
                return Ok(Err(format!("{} {}: {error}", entry.kind, entry.name)));
            }
        }
        if let Some(why) = unknown {
            return Ok(Err(why));
        }
        let is_kept = |entry: &&AddonObject| {
            !addon.spec.prune
                || entry.existed_before
                || wanted
                    .iter()
                    .map(|(_, e, _)| e)
                    .chain(&others)
                    .any(|e| e.is_same(entry))
        };
        // A Namespace goes last, and stays with the objects that stay in it.
        let mut used_namespaces = HashSet::new();
        let mut order = Vec::from_iter(inventory.iter().rev());
        order.sort_by_key(|entry| entry.kind == "Namespace");
        for entry in order {
            let stays = is_kept(&entry)
                || entry.kind == "Namespace"
                    && (used_namespaces.contains(&entry.name)
                        || others.iter().any(|o| o.namespace == entry.name));
            match if stays {
                Ok(false)
            } else {
                self.prune(&kinds, entry).await
            } {
                Ok(true) => {}
                Ok(false) => _ = used_namespaces.insert(&entry.namespace),
                Err(error) => {
                    return Ok(Err(format!(
                        "{} {} cannot be deleted: {error}",
                        entry.kind, entry.name
                    )));
                }
            }
        }
        *inventory = wanted.into_iter().map(|(_, entry, _)| entry).collect();
        Ok(Ok(()))
    }

    /// Returns whether the object is gone.
    async fn prune(&self, kinds: &Kinds, entry: &AddonObject) -> Result<bool, CallError> {
        let Some(resource) = kinds.find(&entry.api_version, &entry.kind, true) else {
            return Ok(true);
        };
        let delete = async {
            let object: Value = self
                .client
                .get(resource, &entry.namespace, &entry.name)
                .await?;
            if metadata(&object)
                .annotations()
                .entry(PRUNE_ANNOTATION)
                .get()
                == "false"
            {
                return Ok(false);
            }
            let options = DeleteOptions {
                propagation_policy: Some("Background"),
                ..DeleteOptions::for_uid(kontiki_api::object::uid(&object))
            };
            self.client
                .delete(resource, &entry.namespace, &entry.name, &options)
                .await
                .map(|()| true)
        };
        delete
            .await
            .or_else(|e| e.is_not_found().then_some(true).ok_or(e))
    }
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
