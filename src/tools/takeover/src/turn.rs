//! Lets one machine be converted at a time, while the other nodes are healthy. A label of the Node
//! is the lock, so a worker needs no other permissions than its kubelet's.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result};
use kontiki_api::catalogue::known;
use kontiki_api::model;
use kontiki_apiserver::FormerKubeletCa;
use kontiki_json::Value;
use kontiki_reconcile::views::NodeView;
use kontiki_reconcile::volumes::PersistentVolume;
use kontiki_reconcile::{COMPONENT_FAILED, Client, ListParams, NO_SUBRESOURCE, PatchKind};

use crate::finding::{Findings, Outcome, names};
use crate::journal::{Entry, Journal, Step};
use crate::marks::{self, CONVERTING, FORMER_KUBELET, RUNNING};
use crate::pods::{self, Pod};

/// Two machines that have asked at the same time try again after a part of this time.
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// Whether Kontiki runs a Node.
pub fn is_converted(node: &NodeView) -> bool {
    node.status.node_info.kubelet_version.contains("+kontiki")
}

fn own_name(journal: &Journal) -> Result<&str> {
    journal
        .old
        .node_name
        .as_deref()
        .context("this machine has no Node")
}

async fn patch_node(api: &Client, name: &str, patch: &Value) -> Result<()> {
    api.patch(
        known::nodes(),
        ("", name),
        NO_SUBRESOURCE,
        PatchKind::Merge,
        patch,
    )
    .await?;
    Ok(())
}

async fn set_state(api: &Client, name: &str, state: Option<&str>) -> Result<()> {
    let patch = model!(core_v1::Node, {"metadata": {"labels": {FORMER_KUBELET: state}}});
    patch_node(api, name, &patch).await
}

async fn pods_of(api: &Client, node: &str) -> Result<Vec<Pod>> {
    let selection = ListParams {
        field_selector: format!("spec.nodeName={node}"),
        ..ListParams::default()
    };
    Ok(api.list(known::pods(), selection).await?)
}

/// Why a machine cannot be converted now. `accepted` has subjects such as `node/NAME`.
fn obstacle(nodes: &[NodeView], own: &str, entry: Entry, accepted: &[String]) -> Option<String> {
    let others = nodes.iter().filter(|node| node.metadata.name != own);
    let mut others =
        others.filter(|node| !accepted.contains(&format!("node/{}", node.metadata.name)));
    others.find_map(|node| {
        let name = &node.metadata.name;
        let state = if node
            .metadata
            .labels
            .get(FORMER_KUBELET)
            .is_some_and(|s| s == CONVERTING)
        {
            "is being converted"
        // The kubelets of the other masters are stopped while they wait.
        } else if entry == Entry::Worker && !node.is_ready() {
            "is not Ready"
        } else {
            return None;
        };
        Some(format!(
            "{name} {state} (to go on anyway: --accept node/{name})"
        ))
    })
}

/// Takes the lock, and records the volumes and the ready pods of the Node. Returns why it has to
/// wait, if it does.
///
/// # Errors
/// The API refuses, or does not answer.
pub async fn try_take(
    api: &Client,
    journal: &mut Journal,
    accepted: &[String],
) -> Result<Option<String>> {
    let name = own_name(journal)?.to_owned();
    let list = || api.list::<NodeView>(known::nodes(), ListParams::default());
    // The import has given it to the first master.
    if journal.entry != Entry::FirstMaster {
        if let Some(why) = obstacle(&list().await?, &name, journal.entry, accepted) {
            set_state(api, &name, Some(RUNNING)).await?;
            return Ok(Some(why));
        }
        set_state(api, &name, Some(CONVERTING)).await?;
        if let Some(why) = obstacle(&list().await?, &name, journal.entry, accepted) {
            set_state(api, &name, Some(RUNNING)).await?;
            tokio::time::sleep(BACKOFF_MAX.mul_f64(rand::random())).await;
            return Ok(Some(why));
        }
    }
    let node: NodeView = api.get(known::nodes(), "", &name).await?;
    journal.volumes = marks::former_volumes(&node.metadata);
    let ranges = list().await?.into_iter().flat_map(|n| n.spec.pod_cidrs);
    journal.pod_ranges = ranges.filter_map(|range| range.parse().ok()).collect();
    let pods = pods_of(api, &name).await?;
    let ready = |pod: &Pod| Some((pod.metadata.uid.clone(), pod.ready_container()?.to_owned()));
    journal.ready_pods = pods
        .iter()
        .filter(|pod| pod.is_lasting())
        .filter_map(ready)
        .collect();
    journal.complete(Step::TakeTurn).map(|()| None)
}

/// The pods that were ready, and have no ready container of the new kubelet yet.
fn unready_pods(
    pods: &[Pod],
    before: &BTreeMap<String, String>,
    accepted: &[String],
) -> Vec<String> {
    let is_awaited = |pod: &&Pod| {
        let former = before.get(&pod.metadata.uid).filter(|_| pod.is_lasting());
        former.is_some_and(|former| pod.ready_container().is_none_or(|now| now == former))
    };
    let awaited = pods.iter().filter(is_awaited);
    let subjects = awaited.map(|pod| format!("pod/{}", pod.metadata.key()));
    subjects
        .filter(|subject| !accepted.contains(subject))
        .collect()
}

/// Releases the lock if the Node and its pods are ready again. Returns what is not, otherwise.
///
/// # Errors
/// The API refuses, or does not answer.
pub async fn try_end(
    api: &Client,
    journal: &mut Journal,
    accepted: &[String],
) -> Result<Option<String>> {
    let name = own_name(journal)?;
    let node: NodeView = api.get(known::nodes(), "", name).await?;
    if !is_converted(&node) || !node.is_ready() {
        return Ok(Some("the Node is not Ready".to_owned()));
    }
    if let Some(failed) = node
        .status
        .conditions
        .iter()
        .find(|c| c.reason == COMPONENT_FAILED)
    {
        return Ok(Some(format!("{}: {}", failed.kind, failed.message)));
    }
    let unready = unready_pods(&pods_of(api, name).await?, &journal.ready_pods, accepted);
    if !unready.is_empty() {
        return Ok(Some(format!("not Ready again: {}", names(unready))));
    }
    set_state(api, name, None).await?;
    journal.complete(Step::Verify).map(|()| None)
}

/// What the conversion of a worker does to its pods and volumes.
///
/// # Errors
/// The API refuses, or does not answer.
pub async fn add_effects(api: &Client, node: &NodeView, findings: &mut Findings) -> Result<()> {
    let pods = pods_of(api, &node.metadata.name).await?;
    pods::name_ending(&pods, findings);
    let volumes = marks::former_volumes(&node.metadata);
    if !volumes.is_empty() {
        let dirs = names(volumes.values().map(|dir| dir.display()));
        let text = format!("they are renamed, and links take their places: {dirs}");
        findings.add(Outcome::CarriedOver, "volumes of local-path", text);
    }
    Ok(())
}

/// Whether the cluster no longer has what the old kubelet of this machine needs.
///
/// # Errors
/// The API refuses, or does not answer.
pub async fn is_finished(api: &Client, journal: &Journal) -> Result<bool> {
    let node: NodeView = api.get(known::nodes(), "", own_name(journal)?).await?;
    Ok(!node.metadata.labels.contains_key(FormerKubeletCa::LABEL))
}

/// The volumes of local-path that were deleted or moved since the import, with their former nodes.
///
/// # Errors
/// The API refuses, or does not answer.
pub async fn displaced_volumes(api: &Client) -> Result<Vec<(String, String)>> {
    let nodes: Vec<NodeView> = api.list(known::nodes(), ListParams::default()).await?;
    let volumes: Vec<PersistentVolume> = api
        .list(known::persistentvolumes(), ListParams::default())
        .await?;
    let places = BTreeMap::from_iter(
        volumes
            .iter()
            .map(|v| (&v.metadata.name, v.provisioned_node())),
    );
    let mut displaced = Vec::new();
    for node in nodes {
        let former = node.metadata.name.clone();
        let mut names = marks::former_volumes(&node.metadata);
        names.retain(|name, _| {
            places
                .get(name)
                .is_none_or(|now| now.is_some_and(|now| now != former))
        });
        displaced.extend(names.into_keys().map(|name| (name, former.clone())));
    }
    Ok(displaced)
}

/// Marks a Node as one of the old kubelet again, in a cluster that stays with Kontiki.
///
/// # Errors
/// The API refuses, or does not answer.
pub async fn give_back(api: &Client, journal: &Journal) -> Result<()> {
    let name = own_name(journal)?;
    let node: NodeView = api.get(known::nodes(), "", name).await?;
    let own = node.metadata.annotations.keys();
    let own = own.filter(|key| key.starts_with("kontiki.dev/") && *key != marks::FORMER_VOLUMES);
    let removed = Value::from_iter(own.map(|key| (key.clone(), Value::Null)));
    let patch = model!(core_v1::Node, {"metadata": {"annotations": removed}});
    patch_node(api, name, &patch).await?;
    set_state(api, name, Some(RUNNING)).await
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn a_worker_waits_for_the_lock_and_for_the_other_nodes() {
        let node = |name: &str, state: &str, ready: &str| {
            let node = json!({"metadata": {"name": name, "labels": {FORMER_KUBELET: state}},
                "status": {"conditions": [{"type": "Ready", "status": ready}]}});
            kontiki_json::from_value::<NodeView>(node).unwrap()
        };
        let waits = |other: NodeView, entry, accepted: &[String]| {
            obstacle(
                &[node("own", CONVERTING, "False"), other],
                "own",
                entry,
                accepted,
            )
            .is_some()
        };
        assert!(!waits(node("b", RUNNING, "True"), Entry::Worker, &[]));
        assert!(waits(node("b", CONVERTING, "True"), Entry::Master, &[]));
        assert!(waits(node("b", RUNNING, "Unknown"), Entry::Worker, &[]));
        assert!(!waits(node("b", RUNNING, "Unknown"), Entry::Master, &[]));
        assert!(!waits(
            node("b", RUNNING, "Unknown"),
            Entry::Worker,
            &["node/b".into()]
        ));
    }

    #[test]
    fn the_status_of_the_old_kubelet_does_not_count_as_ready_again() {
        let pod = |name: &str, container: &str, ready: &str| {
            let pod = json!({"metadata": {"name": name, "namespace": "n", "uid": name},
                "spec": {"restartPolicy": "Always"},
                "status": {"conditions": [{"type": "Ready", "status": ready}],
                    "containerStatuses": [{"containerID": container}]}});
            kontiki_json::from_value::<Pod>(pod).unwrap()
        };
        let before = ["stale", "starting", "again", "gone"].map(|uid| (uid.into(), "old".into()));
        let pods = [
            pod("stale", "old", "True"),
            pod("starting", "new", "False"),
            pod("again", "new", "True"),
            pod("broken-before", "new", "False"),
        ];
        assert_eq!(
            unready_pods(&pods, &before.into(), &[]),
            ["pod/n/stale", "pod/n/starting"]
        );
    }
}
