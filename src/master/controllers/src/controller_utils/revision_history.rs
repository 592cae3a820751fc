//! [`RevisionHistory`]: the ControllerRevisions in which StatefulSets and DaemonSets keep their
//! templates (upstream's `pkg/controller/history`).

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::sync::Arc;

use kontiki_api::labels::Selector;
use kontiki_api::model;
use kontiki_json::Value;
use kontiki_model::apps_v1::StatefulSet;
use kontiki_model::metadata;
use kontiki_reconcile::CallError;
use kontiki_schema::{Schemas, Strictness};

use super::{ControllerRefManager, Owner, name_suffix_hash};
use crate::cached_client::CachedClient;
use crate::context::ControllerContext;
use crate::monitored_resources::builtin_resource;
use crate::views::ControllerRevision;

/// The longest prefix of a revision's name, which leaves space for the hash.
const NAME_PREFIX_CHARS_MAX: usize = 223;

/// Reads and writes the revisions of workloads.
pub(crate) struct RevisionHistory {
    /// The label with the hash of a revision's template.
    hash_label: &'static str,
    revisions: CachedClient<ControllerRevision>,
}

/// The step that yields a revision with the current template.
#[derive(Debug, PartialEq, Eq)]
enum RevisionStep {
    /// The newest revision, at this index, has the template.
    Keep(usize),
    /// The older revision at this index has the template, as after a rollback. That revision gets
    /// this number.
    Renumber(usize, i64),
    /// No revision has the template. A new revision gets this number.
    Create(i64),
}

fn plan(revisions: &[Arc<ControllerRevision>], data: &Value) -> RevisionStep {
    let next = revisions.last().map_or(1, |r| r.revision.saturating_add(1));
    let wanted = LazyCell::new(|| canonical_template(data));
    let has_template = |revision: &Arc<ControllerRevision>| {
        revision.data == *data || wanted.is_some() && canonical_template(&revision.data) == *wanted
    };
    match revisions.iter().rposition(has_template) {
        Some(newest) if newest + 1 == revisions.len() => RevisionStep::Keep(newest),
        Some(older) => RevisionStep::Renumber(older, next),
        None => RevisionStep::Create(next),
    }
}

/// The template of a revision as the API server would store it today. A revision keeps the encoding
/// and the defaults of the release that made it, which may be one of upstream.
fn canonical_template(data: &Value) -> Option<Value> {
    let template = StatefulSet::of(data).spec().template().to_json();
    let mut object = model!(core_v1::PodTemplate, { "template": template });
    let schema = Schemas::builtin().get("", "v1", "PodTemplate")?;
    kontiki_schema::check(schema, &mut object, Strictness::Ignore).ok()?;
    kontiki_schema::default(schema, &mut object);
    kontiki_registry::strategy("", "podtemplates").default(&mut object);
    Some(object)
}

/// The patch that restores a template, which is the content of a revision. It fits a DaemonSet
/// too.
fn template_patch(mut template: Value) -> Value {
    template["$patch"] = "replace".into();
    model!(apps_v1::StatefulSet, {"spec": {"template": template}})
}

impl RevisionHistory {
    pub(crate) fn new(
        context: &ControllerContext,
        field_manager: &'static str,
        hash_label: &'static str,
    ) -> RevisionHistory {
        let resource = builtin_resource("apps", "v1", "controllerrevisions");
        RevisionHistory {
            hash_label,
            revisions: context.cached_client(resource, field_manager),
        }
    }

    /// Waits for the first list of revisions.
    pub(crate) async fn wait_for_sync(&self) {
        self.revisions.wait_for_sync().await;
    }

    /// The revisions of a workload, the newest last. Orphans that match are adopted.
    pub(crate) async fn claim_revisions(
        &self,
        owner: Owner<'_>,
        selector: &Selector,
    ) -> Result<Vec<Arc<ControllerRevision>>, CallError> {
        let candidates = self.revisions.in_namespace(&owner.metadata.namespace);
        let refs = ControllerRefManager::new(owner, &self.revisions);
        let matches = |r: &ControllerRevision| selector.matches(&r.metadata.labels);
        let mut owned = refs.claim(candidates, matches).await?;
        owned.sort_by(|a, b| a.sort_key().cmp(&b.sort_key()));
        Ok(owned)
    }

    /// Returns the revision with this template, and creates it if it is not in `revisions`.
    /// `collision_count` is incremented if a revision with another template already has the name of
    /// the new revision.
    pub(crate) async fn ensure_revision(
        &self,
        owner: Owner<'_>,
        template: Value,
        revisions: &mut Vec<Arc<ControllerRevision>>,
        collision_count: &mut i32,
    ) -> Result<Arc<ControllerRevision>, CallError> {
        let labels = metadata(&template).labels().to_json();
        let data = template_patch(template);
        let number = match plan(revisions, &data) {
            RevisionStep::Keep(newest) => return Ok(revisions[newest].clone()),
            RevisionStep::Renumber(older, number) => {
                let old = revisions.remove(older);
                let patch = model!(apps_v1::ControllerRevision, { "revision": number });
                self.revisions.patch(&old, patch).await?;
                let renumbered = Arc::new(ControllerRevision {
                    revision: number,
                    ..(*old).clone()
                });
                revisions.push(renumbered.clone());
                return Ok(renumbered);
            }
            RevisionStep::Create(number) => number,
        };
        let text = data.to_string();
        let (client, resource) = (&self.revisions.client, self.revisions.resource);
        loop {
            let hash = name_suffix_hash(&text, Some(*collision_count));
            let prefix: String = owner
                .metadata
                .name
                .chars()
                .take(NAME_PREFIX_CHARS_MAX)
                .collect();
            let name = format!("{prefix}-{hash}");
            let mut labels = labels.clone();
            labels[self.hash_label] = hash.into();
            let object = model!(apps_v1::ControllerRevision, {
                "apiVersion": resource.api_version(), "kind": resource.kind,
                "metadata": {
                    "name": name, "namespace": owner.metadata.namespace, "labels": labels,
                    "annotations": owner.metadata.annotations,
                    "ownerReferences": [owner.controller_ref()],
                },
                "data": data, "revision": number,
            });
            let namespace = &owner.metadata.namespace;
            let stored = match client.create(resource, namespace, &object).await {
                Ok(created) => created,
                Err(e) if e.is_already_exists() => client.get(resource, namespace, &name).await?,
                Err(e) => return Err(e),
            };
            let revision: ControllerRevision = kontiki_json::from_value(stored.clone())
                .map_err(|e| CallError::Malformed(e.to_string()))?;
            if revision.data != data {
                *collision_count += 1;
                continue;
            }
            self.revisions.cache_write_response(&stored);
            let revision = Arc::new(revision);
            revisions.push(revision.clone());
            return Ok(revision);
        }
    }

    /// Deletes the oldest revisions that are not in `live` (names), so that at most `limit` of them
    /// remain.
    pub(crate) async fn truncate(
        &self,
        revisions: &[Arc<ControllerRevision>],
        live: &BTreeSet<&str>,
        limit: i32,
    ) -> Result<(), CallError> {
        let is_live = |r: &&Arc<ControllerRevision>| live.contains(r.metadata.name.as_str());
        let old: Vec<_> = revisions.iter().filter(|r| !is_live(r)).collect();
        let Ok(limit) = usize::try_from(limit) else {
            return Ok(());
        };
        for revision in &old[..old.len().saturating_sub(limit)] {
            self.revisions.delete_if_same_uid(revision).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    fn patch_with(image: &str) -> Value {
        template_patch(json!({"spec": {"containers": [{"image": image}]}}))
    }

    fn revision(number: i64, image: &str) -> Arc<ControllerRevision> {
        Arc::new(ControllerRevision {
            revision: number,
            data: patch_with(image),
            ..ControllerRevision::default()
        })
    }

    #[test]
    fn templates_are_kept_renumbered_or_added() {
        let all = [revision(1, "one"), revision(2, "two")];
        let step = |image: &str| plan(&all, &patch_with(image));
        assert_eq!(step("two"), RevisionStep::Keep(1));
        assert_eq!(step("one"), RevisionStep::Renumber(0, 3));
        assert_eq!(step("three"), RevisionStep::Create(3));
        assert_eq!(plan(&[], &json!({})), RevisionStep::Create(1));
    }
}
