//! Addons with a chart. A Job runs `helm upgrade --install`, so that hooks, `lookup` and `helm
//! list` work as everywhere. The objects of the release are the Addon's inventory, and Helm is kept
//! from deleting those that an Addon would keep.

mod job;

use std::collections::HashSet;
use std::io::Read;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use flate2::read::GzDecoder;
use jiff::Timestamp;
use kontiki_api::catalogue::known;
use kontiki_api::object::{list, name, text};
use kontiki_api::{Resource, conditions, model};
use kontiki_cluster::admission::parse_manifests;
use kontiki_cluster::{Addon, AddonChart, AddonObject};
use kontiki_json::Value;
use kontiki_reconcile::{CallError, DeleteOptions, ListParams, PatchKind, if_exists};

use super::prune::{self, LiveObject, Verdict};
use super::{AddonController, DOWNLOAD_BYTES_MAX, Held, Kinds, NotApplied, entry_of};
use job::{HASH_ANNOTATION, HelmJob, NAMESPACE};

/// Helm does not delete an object with this annotation and the value `keep`.
const RESOURCE_POLICY_ANNOTATION: &str = "helm.sh/resource-policy";
/// The value of `status.helmHash` from the start of a Job until one succeeds.
const NOT_INSTALLED: &str = "none";
/// The time from the failure of a Job to the next one. Each adds a revision.
const RETRY_SECONDS: i64 = 60;

/// The manifest in the Secret of a revision, where Helm keeps compressed JSON in base64.
fn manifest(revision: &Value) -> Option<String> {
    let stored = STANDARD.decode(text(revision, &["data", "release"])).ok()?;
    let compressed = STANDARD.decode(stored).ok()?;
    let mut json = Vec::new();
    let mut reader = GzDecoder::new(&*compressed).take(DOWNLOAD_BYTES_MAX);
    reader.read_to_end(&mut json).ok()?;
    let release: Value = serde_json::from_slice(&json).ok()?;
    Some(text(&release, &["manifest"]).to_owned())
}

fn label<'a>(object: &'a Value, key: &str) -> &'a str {
    text(object, &["metadata", "labels", key])
}

/// The objects of a revision.
fn objects_of(revision: &Value) -> Result<Vec<Value>, String> {
    let unreadable = |why: String| {
        format!(
            "the Secret {} of Helm is not readable: {why}",
            name(revision)
        )
    };
    let manifest = manifest(revision).ok_or_else(|| unreadable("it has no release".into()))?;
    let has_content = |line: &str| {
        !line.trim_start().starts_with('#') && !line.trim_matches(['-', ' ']).is_empty()
    };
    if manifest.lines().any(has_content) {
        parse_manifests(&manifest).map_err(|e| unreadable(e.to_string()))
    } else {
        Ok(Vec::new())
    }
}

/// The objects that a release may have: those of its deployed revision, from which Helm upgrades,
/// and those of the later ones, which have got only part of the way.
fn objects_of_release(revisions: &[Value]) -> Result<Vec<Value>, String> {
    let deployed = revisions
        .iter()
        .rposition(|revision| label(revision, "status") == "deployed");
    let all = revisions[deployed.unwrap_or(0)..].iter().map(objects_of);
    Ok(all.collect::<Result<Vec<_>, _>>()?.concat())
}

impl AddonController {
    /// Takes the next step towards the chart, or towards its removal.
    pub(super) async fn sync_chart(
        &self,
        addon: &Addon,
        chart: &AddonChart,
        inventory: &mut Vec<AddonObject>,
    ) -> Result<Result<Held, NotApplied>, CallError> {
        let (job, is_deleting) = (HelmJob::new(addon, chart), addon.metadata.is_deleting());
        let is_own_status = addon.status.uid == addon.metadata.uid;
        let mut installed = if is_own_status {
            &*addon.status.helm_hash
        } else {
            ""
        };
        let present = self
            .client
            .get_opt::<Value>(known::jobs(), NAMESPACE, &job.name);
        let present = present.await?;
        if let Some(present) = &present {
            let hash = text(present, &["metadata", "annotations", HASH_ANNOTATION]);
            let is_current = !is_deleting && hash == job.hash;
            installed = match self.outcome(&job, present, is_current).await? {
                Err(not_applied) => return Ok(Err(not_applied)),
                Ok(true) if is_current => &job.hash,
                Ok(_) => NOT_INSTALLED,
            };
            self.record(addon, installed, inventory).await?;
            self.remove(&job).await?;
        }
        let (revisions, kinds) = (self.revisions(&job).await?, self.kinds(&[]).await?);
        let objects = match objects_of_release(&revisions) {
            Err(why) if !is_deleting => return Ok(Err(NotApplied::Failed(why))),
            read => read.unwrap_or_default(),
        };
        // A release that is there before the first Job is adopted, with all that it gains later.
        let is_adopted = installed.is_empty() || inventory.iter().any(|e| e.existed_before);
        let wanted = add_to_inventory(&objects, &kinds, chart, inventory, is_adopted);
        if is_deleting {
            self.remove(&job).await?;
            if self.is_orphaning(addon) {
                return Ok(Ok(Held::new()));
            }
            let pruned = self
                .replace_inventory(addon, &kinds, inventory, Vec::new())
                .await;
            if addon.spec.prune && !is_adopted && pruned.is_ok() {
                self.delete_revisions(chart, revisions.iter()).await?;
            }
            return Ok(pruned.map_err(NotApplied::Failed));
        }
        // Helm can succeed without recording that. Later, a pending revision is that of a user's
        // Helm.
        let newest = revisions
            .last()
            .map_or("", |revision| label(revision, "status"));
        let is_deployed =
            newest == "deployed" || present.is_none() && newest.starts_with("pending-");
        if installed == job.hash && is_deployed {
            let pruned = self
                .replace_inventory(addon, &kinds, inventory, wanted)
                .await;
            return Ok(pruned.map_err(NotApplied::Failed));
        }
        // Helm refuses to work on a release that a killed Job has left pending.
        let pending = revisions
            .iter()
            .filter(|r| label(r, "status").starts_with("pending-"));
        self.delete_revisions(chart, pending).await?;
        self.protect(addon, &kinds, inventory).await?;
        self.record(addon, NOT_INSTALLED, inventory).await?;
        let api_server = self.api_server(chart).await?;
        for (resource, object) in job.objects(api_server) {
            let key = (kontiki_api::object::namespace(&object), name(&object));
            if let Err(error) = self.client.force_apply(resource, key, &object).await {
                let message = format!("{} {}: {error}", resource.kind, job.name);
                return Ok(Err(NotApplied::Failed(message)));
            }
        }
        Ok(Err(NotApplied::Installing(job.progress(None))))
    }

    async fn record(
        &self,
        addon: &Addon,
        hash: &str,
        inventory: &[AddonObject],
    ) -> Result<(), CallError> {
        let status = model!("Addon.status", {
            "uid": addon.metadata.uid, "helmHash": hash, "objects": inventory,
        });
        self.patch_status(&addon.metadata.name, status).await
    }

    /// Whether a Job has succeeded, once it can be removed. One that is not current is removed as
    /// soon as that interrupts no Helm.
    async fn outcome(
        &self,
        job: &HelmJob<'_>,
        present: &Value,
        is_current: bool,
    ) -> Result<Result<bool, NotApplied>, CallError> {
        let params = ListParams {
            namespace: NAMESPACE.into(),
            label_selector: format!(
                "batch.kubernetes.io/controller-uid={}",
                kontiki_api::object::uid(present)
            ),
            ..ListParams::default()
        };
        let pod = self
            .client
            .list::<Value>(known::pods(), params)
            .await?
            .pop();
        let has = |condition| conditions::is_true(conditions::of(present), condition);
        if has("Complete") {
            return Ok(Ok(true));
        }
        if !has("Failed") {
            let is_running = pod
                .as_ref()
                .is_some_and(|pod| pod["status"]["phase"] == "Running");
            let progress = NotApplied::Installing(job.progress(pod.as_ref()));
            return Ok(if is_current || is_running {
                Err(progress)
            } else {
                Ok(false)
            });
        }
        let mut times = list(present, &["status", "conditions"]).iter();
        let failed_at =
            times.find_map(|c| text(c, &["lastTransitionTime"]).parse::<Timestamp>().ok());
        let is_due = failed_at
            .is_none_or(|at| Timestamp::now().as_second() - at.as_second() >= RETRY_SECONDS);
        let failure = NotApplied::Failed(job.failure(pod.as_ref()));
        Ok(if is_current && !is_due {
            Err(failure)
        } else {
            Ok(false)
        })
    }

    /// Deletes the Job with its values and its rights. The Job goes last, as the sign that the
    /// others may exist.
    async fn remove(&self, job: &HelmJob<'_>) -> Result<(), CallError> {
        for (resource, object) in job.objects(None) {
            self.delete(resource, kontiki_api::object::namespace(&object), &job.name)
                .await?;
        }
        Ok(())
    }

    async fn delete(
        &self,
        resource: &'static Resource,
        namespace: &str,
        name: &str,
    ) -> Result<(), CallError> {
        let options = DeleteOptions {
            propagation_policy: Some("Background"),
            ..DeleteOptions::default()
        };
        if_exists(
            self.client
                .delete(resource, namespace, name, &options)
                .await,
        )
        .map(drop)
    }

    /// The Secrets in which Helm keeps the revisions of the release, oldest first.
    async fn revisions(&self, job: &HelmJob<'_>) -> Result<Vec<Value>, CallError> {
        let params = ListParams {
            namespace: job.chart.namespace.clone(),
            label_selector: format!("owner=helm,name={}", job.release),
            ..ListParams::default()
        };
        let mut all: Vec<Value> = self.client.list(known::secrets(), params).await?;
        all.sort_by_key(|revision| label(revision, "version").parse::<u64>().ok());
        Ok(all)
    }

    async fn delete_revisions(
        &self,
        chart: &AddonChart,
        revisions: impl Iterator<Item = &Value>,
    ) -> Result<(), CallError> {
        for revision in revisions {
            self.delete(known::secrets(), &chart.namespace, name(revision))
                .await?;
        }
        Ok(())
    }

    /// Marks the objects that Helm must not delete if they leave the chart.
    async fn protect(
        &self,
        addon: &Addon,
        kinds: &Kinds,
        inventory: &[AddonObject],
    ) -> Result<(), CallError> {
        let stateful = prune::stateful_objects(&self.client, kinds).await?;
        let kept = model!(meta_v1::ObjectMeta, {
            "annotations": {RESOURCE_POLICY_ANNOTATION: "keep"},
        });
        let patch = Value::from_iter([("metadata", kept)]);
        for AddonObject {
            api_version,
            kind,
            namespace,
            name,
            ..
        } in inventory
        {
            let Some(resource) = kinds.find(api_version, kind, true) else {
                continue;
            };
            let Some(LiveObject { metadata }) =
                self.client.get_opt(resource, namespace, name).await?
            else {
                continue;
            };
            if !addon.spec.prune
                || prune::decide(resource, &metadata, &stateful, &HashSet::new()) != Verdict::Delete
            {
                let patched =
                    self.client
                        .patch(resource, (namespace, name), "", PatchKind::Merge, &patch);
                if_exists(patched.await)?;
            }
        }
        Ok(())
    }

    /// The address and the port of a master, for a Job that cannot use the Service `kubernetes`.
    async fn api_server(&self, chart: &AddonChart) -> Result<Option<(String, String)>, CallError> {
        if !chart.bootstrap {
            return Ok(None);
        }
        let slice: Value = self
            .client
            .get(known::endpointslices(), "default", "kubernetes")
            .await?;
        let address = slice["endpoints"][0]["addresses"][0].as_str();
        Ok(address.map(|address| (address.to_owned(), slice["ports"][0]["port"].to_string())))
    }
}

/// Adds the objects of a release to the inventory, and returns their entries. An object that the
/// chart itself marks with `keep` is left to its user, and so out of both.
fn add_to_inventory(
    objects: &[Value],
    kinds: &Kinds,
    chart: &AddonChart,
    inventory: &mut Vec<AddonObject>,
    is_adopted: bool,
) -> Vec<AddonObject> {
    let mut entries = Vec::new();
    for object in objects {
        let (api_version, kind) = (text(object, &["apiVersion"]), text(object, &["kind"]));
        let Some(resource) = kinds.find(api_version, kind, true) else {
            continue;
        };
        let mut entry = entry_of(object, resource, &chart.namespace);
        let known = inventory.iter().find(|known| known.is_same(&entry));
        entry.existed_before = known.map_or(is_adopted, |known| known.existed_before);
        if object["metadata"]["annotations"][RESOURCE_POLICY_ANNOTATION] == "keep" {
            inventory.retain(|known| !known.is_same(&entry));
            continue;
        }
        if known.is_none() {
            inventory.push(entry.clone());
        }
        if !entries.contains(&entry) {
            entries.push(entry);
        }
    }
    entries
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use std::io::Write;

    use flate2::write::GzEncoder;
    use kontiki_base::Tasks;
    use kontiki_cluster::addons;
    use kontiki_reconcile::fake::FakeApi;

    use super::*;

    /// Writes the objects and the Secret of a revision, as Helm does.
    fn install(
        api: &FakeApi,
        (version, status): (u32, &str),
        objects: &[(&'static Resource, &str)],
    ) {
        let mut manifest = String::new();
        for (resource, name) in objects {
            let metadata = json!({"name": name, "namespace": "shop"});
            let object = json!({"apiVersion": "v1", "kind": resource.kind, "metadata": metadata});
            manifest += &["---\n", &object.to_string(), "\n"].concat();
            api.put(resource, object);
        }
        let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::fast());
        write!(encoder, "{}", json!({"manifest": manifest})).expect("written");
        let release = STANDARD.encode(STANDARD.encode(encoder.finish().expect("compressed")));
        let labels = json!({"owner": "helm", "name": "web", "version": version.to_string(), "status": status});
        let metadata =
            json!({"name": format!("web.v{version}"), "namespace": "shop", "labels": labels});
        api.put(
            known::secrets(),
            json!({"metadata": metadata, "data": {"release": release}}),
        );
    }

    #[tokio::test]
    async fn a_release_is_adopted_and_its_claim_is_protected_before_helm_runs() {
        let (api, tasks) = (FakeApi::default(), Tasks::default());
        let claims = known::persistentvolumeclaims();
        install(
            &api,
            (1, "deployed"),
            &[(claims, "data"), (known::services(), "web")],
        );
        install(&api, (2, "failed"), &[]);
        let helm = json!({"chart": "oci://example.com/web", "namespace": "shop", "values": "a: b"});
        api.put(
            addons(),
            json!({"metadata": {"name": "web"}, "spec": {"helm": helm, "prune": true}}),
        );
        let all = kontiki_reconcile::Selection::default();
        let informer = kontiki_reconcile::Informer::start(&tasks, &api.api(), addons(), all);
        super::super::start(informer, &api.api(), &tasks);
        api.wait_for(known::jobs(), "created", |jobs| jobs.len() == 1)
            .await;
        let policy = |resource| {
            api.objects(resource)[0]["metadata"]["annotations"][RESOURCE_POLICY_ANNOTATION].clone()
        };
        assert_eq!(
            [claims, known::services()].map(policy),
            ["keep".into(), Value::Null]
        );

        install(
            &api,
            (3, "deployed"),
            &[(known::services(), "web"), (known::configmaps(), "new")],
        );
        let mut job = api.objects(known::jobs()).remove(0);
        job["status"] = json!({"conditions": [{"type": "Complete", "status": "True"}]});
        api.put(known::jobs(), job);
        let is_applied = |all: &[Value]| conditions::is_true(conditions::of(&all[0]), "Applied");
        api.wait_for(addons(), "applied", is_applied).await;
        let addon = api.objects(addons()).remove(0);
        let entries = list(&addon, &["status", "objects"]).iter();
        let entries =
            Vec::from_iter(entries.map(|e| (text(e, &["name"]), e["existedBefore"] == true)));
        assert_eq!(entries, [("web", true), ("new", true)]);
        assert_eq!(api.objects(claims).len(), 1);
        assert!(
            api.objects(known::jobs()).is_empty()
                && api.objects(known::serviceaccounts()).is_empty()
        );
        tasks.stop().await;
    }
}
