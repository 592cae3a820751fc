//! Checks writes to the kinds, beyond what their schemas can.

use std::collections::{BTreeSet, HashSet};
use std::fmt::Display;

use kontiki_api::object::{name, namespace, text};
use kontiki_api::own_kinds::{GROUP, OwnKindWrite, WriteRefusal};
use kontiki_api::{ObjectMeta, ObjectReader, conditions};
use kontiki_config::{FieldErrors, Layers, schema};
use kontiki_json::Value;
use kontiki_reconcile::volumes::{PersistentVolume, PersistentVolumeClaim};
use kontiki_schema::yaml;
use serde::Deserialize;

use crate::addon::{Addon, AddonChart};
use crate::config::ClusterConfig;
use crate::machine::Machine;
use crate::volumes::{self, HeldVolumes, HoldCause};
use crate::{CLUSTER_NAME, REMOVE_ANNOTATION, is_older};
use kontiki_config::{Settings, StoreSettings};

/// The longest name of a release that Helm accepts.
const RELEASE_NAME_LENGTH_MAX: usize = 53;

/// Checks that a node could start with these settings.
pub type CheckSettings = fn(&Layers) -> Result<(), FieldErrors>;

fn refusal(why: impl Display) -> WriteRefusal {
    WriteRefusal(why.to_string())
}

fn in_spec(errors: FieldErrors) -> WriteRefusal {
    WriteRefusal(errors.below("spec").to_string().replace('\n', "; "))
}

/// Returns the warnings for a write.
///
/// # Errors
/// Why the write is refused, and what to do instead.
pub fn check(
    write: &OwnKindWrite<'_>,
    check_settings: CheckSettings,
) -> Result<Vec<String>, WriteRefusal> {
    // Finalizers and labels can be changed whatever the spec is.
    if write
        .old
        .zip(write.new)
        .is_some_and(|(old, new)| old.get("spec") == new.get("spec"))
    {
        return Ok(Vec::new());
    }
    let view = |object: &Value| ClusterConfig::deserialize(object).map_err(refusal);
    let check_settings = |cluster: &Settings, machine: &Settings| {
        check_settings(&Layers::default().in_cluster(cluster, machine)).map_err(in_spec)
    };
    let [old_spec, new_spec] = [write.old, write.new].map(|o| o.and_then(|o| o.get("spec")));
    schema::check_form(old_spec.unwrap_or_default(), new_spec.unwrap_or_default())
        .map_err(in_spec)?;
    match (write.plural, write.old, write.new) {
        ("clusterconfigs", _, None) => Err(refusal(
            "it describes this cluster, and cannot be deleted; to return a setting to its default, remove its field",
        )),
        ("clusterconfigs", None, Some(_)) => Err(refusal(
            "the leader creates it from the settings of the cluster; try again in a moment",
        )),
        ("clusterconfigs", Some(old), Some(new)) => {
            let (old, new) = (view(old)?, view(new)?);
            let mut warnings = check_change(&old, &new)?;
            let settings = new.spec.settings.or(&old.status.fixed);
            check_settings(&settings, &Settings::default())?;
            check_quota(&old.spec.settings, &settings, write.objects.stored_bytes())?;
            let is_missing = |name: &String| {
                write
                    .objects
                    .get("", "secrets", "kube-system", name)
                    .is_none()
            };
            let missing = settings.secrets().into_iter().filter(is_missing);
            warnings.extend(
                missing.map(|name| format!("the change waits for the Secret kube-system/{name}")),
            );
            Ok(warnings)
        }
        ("machines", Some(machine), None) => check_removal(machine, write),
        ("machines", None, Some(machine)) if allows_removal(machine) => Err(WriteRefusal(format!(
            "the annotation {REMOVE_ANNOTATION} was meant for an earlier machine of this name; create the Machine without it"
        ))),
        ("machines", _, Some(machine)) => {
            let config = write.objects.get(GROUP, "clusterconfigs", "", CLUSTER_NAME);
            let settings = config
                .as_ref()
                .map(view)
                .transpose()?
                .unwrap_or_default()
                .spec
                .settings;
            let own = Machine::deserialize(machine).map_err(refusal)?.spec.options;
            if !own.is_empty() {
                check_settings(&settings, &own)?;
            }
            Ok(Vec::new())
        }
        ("addons", _, Some(addon)) => {
            let addon = Addon::deserialize(addon).map_err(refusal)?;
            for (index, manifest) in addon.spec.manifests.iter().enumerate() {
                if let Some(inline) = &manifest.inline {
                    parse_manifests(inline)
                        .map_err(|e| WriteRefusal(format!("spec.manifests[{index}]: {e}")))?;
                }
            }
            if let Some(chart) = &addon.spec.helm {
                check_chart(&addon.metadata.name, chart, write)
                    .map_err(|e| WriteRefusal(format!("spec.helm.{e}")))?;
            }
            Ok(Vec::new())
        }
        _ => Ok(Vec::new()),
    }
}

/// A quota that is exceeded at once would keep the replacements of pods from being created.
fn check_quota(old: &Settings, new: &Settings, stored_bytes: u64) -> Result<(), WriteRefusal> {
    let [old, new] = [old, new].map(|settings| settings.get_or_default(StoreSettings::quota));
    if new == old || new.0.unsigned_abs() > stored_bytes {
        return Ok(());
    }
    Err(WriteRefusal(format!(
        "spec.store.quota: the store has {} MiB, which is more than {} MiB: choose a higher quota, or delete objects first",
        stored_bytes.div_ceil(1 << 20),
        new.0 >> 20
    )))
}

/// The part of [`check`] that needs only the two versions of the ClusterConfig.
///
/// # Errors
/// Why the change is refused.
pub fn check_change(old: &ClusterConfig, new: &ClusterConfig) -> Result<Vec<String>, WriteRefusal> {
    let finalized = old
        .spec
        .finalized_version
        .as_ref()
        .filter(|v| is_older(&old.status.finalized_version, v));
    let finalized = finalized.unwrap_or(&old.status.finalized_version);
    let version = new.spec.version.as_ref().unwrap_or(&old.status.version);
    if semver::Version::parse(version).is_err() && new.spec.version.is_some() {
        return Err(WriteRefusal(format!(
            "spec.version: {version:?} is not a version such as 0.2.0"
        )));
    }
    if is_older(version, finalized) {
        return Err(WriteRefusal(format!(
            "spec.version: the cluster was finalized at {finalized}, and {version} may not read its state. The only way back is to restore a snapshot from before that"
        )));
    }
    let asked = new
        .spec
        .finalized_version
        .as_ref()
        .filter(|v| is_older(finalized, v));
    if let Some(asked) = asked.filter(|v| {
        **v != old.status.version || *v != version || old.status.target_version.is_some()
    }) {
        return Err(WriteRefusal(format!(
            "spec.finalizedVersion: {asked} can be finalized when it is spec.version and its rollout is complete"
        )));
    }
    let (before, after) = (&old.spec.settings, &new.spec.settings);
    old.status.fixed.check_fixed(after).map_err(in_spec)?;
    let warning = format!(
        "this change could lock you out. It is undone unless you send a request within {} s after the masters have it, as `kontiki upgrade status --wait` or `kubectl wait --for=condition=UpToDate clusterconfig/cluster` do",
        new.spec.rollout.trial_seconds
    );
    Ok(Vec::from_iter(
        before.may_lock_out(after).then_some(warning),
    ))
}

/// Refuses what Helm would refuse only in its Job. The error begins with the field.
fn check_chart(
    addon: &str,
    chart: &AddonChart,
    write: &OwnKindWrite<'_>,
) -> Result<(), WriteRefusal> {
    if addon.len() > RELEASE_NAME_LENGTH_MAX {
        return Err(WriteRefusal(format!(
            "chart: the name of an Addon with a chart can have {RELEASE_NAME_LENGTH_MAX} characters"
        )));
    }
    let mut rival = None;
    write.objects.for_each(GROUP, "addons", &mut |other| {
        let helm = &other["spec"]["helm"];
        if name(other) != addon
            && helm["namespace"] == *chart.namespace
            && helm["releaseName"].as_str().unwrap_or(name(other))
                == chart.release_name.as_deref().unwrap_or(addon)
        {
            rival = Some(name(other).to_owned());
        }
    });
    if let Some(rival) = rival {
        return Err(WriteRefusal(format!(
            "releaseName: the Addon {rival} has this release"
        )));
    }
    if chart.repository.is_some() == chart.chart.contains("://") {
        return Err(refusal(
            "chart: give either a name and a repository, or a URL without one",
        ));
    }
    for document in yaml::parse_documents(&chart.values) {
        let document =
            document.map_err(|e| WriteRefusal(format!("values: it is not YAML: {e}")))?;
        if !document.is_object() && !document.is_null() {
            return Err(refusal("values: it has to be a map, as in a values.yaml"));
        }
    }
    Ok(())
}

fn allows_removal(machine: &Value) -> bool {
    Machine::deserialize(machine).is_ok_and(|machine| machine.allows_removal())
}

/// The claims whose only copy is on a node: those with provisioned volumes, and the others.
fn claims_only_on(node: &str, objects: &dyn ObjectReader) -> [BTreeSet<String>; 2] {
    let mut volumes = Vec::new();
    objects.for_each("", "persistentvolumes", &mut |volume| {
        let volume = PersistentVolume::deserialize(volume).ok();
        volumes.extend(volume.filter(|v| v.only_node(|name| name == node) == Some(node)));
    });
    let claim_of = |volume: &PersistentVolume| {
        let claim = volume.spec.claim_ref.as_ref()?;
        let claim = objects.get("", "persistentvolumeclaims", &claim.namespace, &claim.name)?;
        let claim = PersistentVolumeClaim::deserialize(&claim).ok()?;
        volumes::only_node(&claim, volume, |name| name == node).map(|_| claim.metadata.key())
    };
    let (provisioned, others): (Vec<_>, Vec<_>) =
        volumes.iter().partition(|v| v.provisioned_node().is_some());
    [provisioned, others].map(|volumes| volumes.into_iter().filter_map(claim_of).collect())
}

/// Refuses a removal that would leave volumes behind, and warns of one that waits for their moves.
fn check_volumes(
    machine: &ObjectMeta,
    objects: &dyn ObjectReader,
) -> Result<Vec<String>, WriteRefusal> {
    let name = &machine.name;
    let [mut provisioned, others] = claims_only_on(name, objects);
    if let Some(held) = HeldVolumes::of(machine, others, HoldCause::NotProvisioned) {
        return Err(refusal(held));
    }
    let node = objects.get("", "nodes", "", name);
    if !node.is_some_and(|node| conditions::is_true(conditions::of(&node), "Ready")) {
        let held = HeldVolumes::of(machine, provisioned, HoldCause::NodeNotReady);
        return Ok(Vec::from_iter(
            held.map(|held| format!("the removal waits: {held}")),
        ));
    }
    let abandoned = volumes::abandoned_claims(machine);
    provisioned.retain(|claim| !abandoned.contains(&**claim));
    Ok(Vec::from_iter((!provisioned.is_empty()).then(|| {
        format!(
            "the volumes of {} move to other nodes first; `kontiki why machine/{name}` shows the progress",
            crate::some_of(&provisioned, ", ")
        )
    })))
}

fn check_removal(machine: &Value, write: &OwnKindWrite<'_>) -> Result<Vec<String>, WriteRefusal> {
    let is_master = |m: &Value| m["status"]["raft"].is_object();
    let mut has_other = false;
    write.objects.for_each(GROUP, "machines", &mut |other| {
        let stays =
            name(other) != name(machine) && other["metadata"]["deletionTimestamp"].is_null();
        has_other |=
            stays && is_master(other) && conditions::is_true(conditions::of(other), "Ready");
    });
    if is_master(machine) && !has_other {
        return Err(refusal(
            "it is the last master that works; join another one first, or remove the whole cluster with `kontiki reset` on each machine",
        ));
    }
    let node = name(machine);
    if allows_removal(machine) {
        let metadata = Machine::deserialize(machine).map_err(refusal)?.metadata;
        return check_volumes(&metadata, write.objects);
    }
    if is_master(machine) || write.objects.get("", "nodes", "", node).is_some() {
        return Err(WriteRefusal(format!(
            "this would drain the machine, remove it from the cluster and revoke its certificates. To allow that, run `kubectl annotate machine.kontiki.dev {node} {REMOVE_ANNOTATION}=true` first. To reset only its settings, remove its spec"
        )));
    }
    Ok(vec![format!(
        "without the annotation {REMOVE_ANNOTATION}=true, the certificates of {node} stay valid; `kontiki certs revoke system:node:{node}` revokes them"
    )])
}

/// Why manifests are not applied. Documents are numbered from 1.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum ManifestError {
    #[error("document {0} is not YAML: {1}")]
    NotYaml(usize, yaml::YamlError),
    #[error("document {0} has no {1}")]
    MissingField(usize, String),
    #[error("a document has `kind` twice: put a line with --- between its objects")]
    MissingSeparator,
    #[error("it has no objects; to delete its objects, remove it")]
    NoObjects,
}

/// The objects in YAML documents, with those of a `List` in its place.
///
/// # Errors
/// A document is not YAML, or not an object with a kind and a name. No objects at all are an error
/// too, as that is the output of a generator that has failed or not finished.
pub fn parse_manifests(documents: &str) -> Result<Vec<Value>, ManifestError> {
    let (mut objects, mut count) = (Vec::new(), 0);
    for (number, document) in (1..).zip(yaml::parse_documents(documents)) {
        let document = document.map_err(|e| ManifestError::NotYaml(number, e))?;
        count += usize::from(!document.is_null());
        let found = match document.get("items") {
            Some(Value::Array(items)) if text(&document, &["kind"]).ends_with("List") => {
                items.clone()
            }
            _ => Vec::from_iter(Some(document).filter(|d| !d.is_null())),
        };
        for path in [&["apiVersion"][..], &["kind"], &["metadata", "name"]] {
            if found.iter().any(|object| text(object, path).is_empty()) {
                return Err(ManifestError::MissingField(number, path.join(".")));
            }
        }
        objects.extend(found);
    }
    // Of a repeated key the last counts, which would drop the first object.
    if documents
        .lines()
        .filter(|line| line.starts_with("kind:"))
        .count()
        > count
    {
        return Err(ManifestError::MissingSeparator);
    }
    // The output of `kubectl get` has these, and they fit only the object from which it was saved.
    for object in &mut objects {
        let mut metadata = kontiki_model::metadata_mut(object);
        metadata.uid().remove();
        metadata.resource_version().remove();
        metadata.creation_timestamp().remove();
        metadata.managed_fields().remove();
    }
    if objects.is_empty() {
        return Err(ManifestError::NoObjects);
    }
    Ok(objects)
}

/// Whether the inline manifests of an Addon have an object that is not among `objects`.
pub fn drops_objects(addon: &Addon, objects: &[Value]) -> bool {
    fn key(object: &Value) -> [&str; 3] {
        [text(object, &["kind"]), namespace(object), name(object)]
    }
    let staying: HashSet<_> = objects.iter().map(key).collect();
    let manifests = addon.spec.manifests.iter();
    let before: Vec<Value> = manifests
        .filter_map(|manifest| parse_manifests(manifest.inline.as_ref()?).ok())
        .flatten()
        .collect();
    before.iter().any(|object| !staying.contains(&key(object)))
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    fn change(spec: Value) -> Result<Vec<String>, WriteRefusal> {
        let old = json!({
            "spec": {"version": "0.3.0", "api": {"names": ["a"]}},
            "status": {"version": "0.3.0", "finalizedVersion": "0.2.0", "fixed": {"network": {"podCIDR": "10.0.0.0/16"}}},
        });
        let view = |object: &Value| ClusterConfig::deserialize(object).expect("a view");
        check_change(&view(&old), &view(&Value::from_iter([("spec", spec)])))
    }

    #[test]
    fn versions_and_ranges_change_only_in_ways_that_work() {
        for (spec, refusal) in [
            (json!({"version": "0.2.0"}), ""),
            (json!({"version": "0.1.9"}), "was finalized at 0.2.0"),
            (json!({"version": "0.03.0"}), "is not a version"),
            (json!({"finalizedVersion": "0.3.0"}), ""),
            (
                json!({"version": "0.2.0", "finalizedVersion": "0.3.0"}),
                "can be finalized when",
            ),
            (
                json!({"version": "0.4.0", "finalizedVersion": "0.4.0"}),
                "can be finalized when",
            ),
            (json!({"network": {"podCIDR": "10.0.0.0/16,fd00::/56"}}), ""),
            (
                json!({"network": {"podCIDR": "10.0.0.0/15"}}),
                "lifetime of the cluster",
            ),
        ] {
            let found = change(spec.clone()).err().map_or_default(|e| e.0);
            assert!(
                found.contains(refusal) && found.is_empty() == refusal.is_empty(),
                "{spec}: {found}"
            );
        }
        assert_eq!(
            change(json!({"api": {"names": ["a", "b"]}})),
            Ok(Vec::new())
        );
        assert!(change(json!({})).is_ok_and(|warnings| warnings[0].contains("lock you out")));
    }

    #[test]
    fn manifests_are_read_as_users_save_them_or_refused() {
        let clean = "apiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: a\n";
        let exported = format!("{clean}  uid: u\n  resourceVersion: '7'\n");
        assert_eq!(parse_manifests(&exported), parse_manifests(clean));
        let joined = parse_manifests(&format!("---\n{clean}{clean}---\n")).expect_err("refused");
        assert!(joined.to_string().contains("with --- between"), "{joined}");
    }
}
