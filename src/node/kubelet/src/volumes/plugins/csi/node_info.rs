//! Publishes this node's CSI drivers in the API: writes the CSINode, and an annotation and labels
//! of the Node.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_api::catalogue::{self, known};
use kontiki_api::{ApiError, ObjectMeta, Resource, model};
use kontiki_json::Value;
use kontiki_model::metadata;
use kontiki_model::storage_v1::{CSINode, CSINodeDriver};
use kontiki_reconcile::OwnershipView;
use kontiki_reconcile::{CallError, DeleteOptions, PatchKind};

use super::CsiPlugin;
use super::v1::NodeGetInfoResponse;

/// The Node annotation with each driver's ID for the node.
const NODE_ID_ANNOTATION: &str = "csi.volume.kubernetes.io/nodeid";

fn csi_nodes() -> &'static Resource {
    catalogue::by_name("storage.k8s.io", "v1", "csinodes")
        .expect("the resource is in the catalogue")
}

/// Sets the number of attachable volumes in a driver's entry of the CSINode. Zero means no limit.
fn set_allocatable(entry: &mut Value, info: &NodeGetInfoResponse) {
    if info.max_volumes_per_node > 0 {
        CSINodeDriver::of_mut(entry)
            .allocatable()
            .count()
            .set(info.max_volumes_per_node);
    } else {
        CSINodeDriver::of_mut(entry).allocatable().remove();
    }
}

impl CsiPlugin {
    async fn node(&self) -> Result<ObjectMeta, CallError> {
        let node = self
            .client
            .get::<OwnershipView>(known::nodes(), "", &self.node_name);
        Ok(node.await?.metadata)
    }

    /// Returns the CSINode of this node, creating it if necessary.
    pub(super) async fn ensure_csi_node(&self) -> Result<Value, CallError> {
        let (resource, name) = (csi_nodes(), &self.node_name);
        let node = self.node().await?;
        match self.client.get::<Value>(resource, "", name).await {
            Ok(found) => {
                let owners = metadata(&found).owner_references();
                if owners.iter().any(|o| o.uid().get() == node.uid) {
                    return Ok(found);
                }
                // The CSINode belongs to an earlier Node of the same name.
                let uid = metadata(&found).uid().get();
                let options = DeleteOptions::for_uid(uid);
                self.client.delete(resource, "", name, &options).await?;
            }
            Err(e) if e.is_not_found() => {}
            Err(e) => return Err(e),
        }
        let object = model!(storage_v1::CSINode, {
            "apiVersion": resource.api_version(), "kind": resource.kind,
            "metadata": {"name": name, "ownerReferences": [
                {"apiVersion": "v1", "kind": "Node", "name": name, "uid": node.uid},
            ]},
            "spec": {"drivers": []},
        });
        self.client.create(resource, "", &object).await
    }

    /// Publishes a driver's node information for the scheduler and the driver's controllers.
    pub(super) async fn publish_driver_node_info(
        &self,
        driver: &str,
        info: &NodeGetInfoResponse,
    ) -> Result<(), CallError> {
        let topology = info.accessible_topology.as_ref();
        let topology: BTreeMap<&String, &String> =
            topology.map_or_default(|t| t.segments.iter().collect());
        let node = self.node().await?;
        for (key, value) in &topology {
            let other = node.labels.get(*key).filter(|v| v != value);
            if let Some(other) = other {
                let why = format!(
                    "detected topology value collision: driver reported {key:?}:{value:?} but existing label is {key:?}:{other:?}"
                );
                let refusal = ApiError::conflict(known::nodes(), &self.node_name, why);
                return Err(CallError::Refused(refusal));
            }
        }
        self.set_node_id(&node, driver, Some(&info.node_id), &topology)
            .await?;
        let mut entry = model!(storage_v1::CSINodeDriver, {
            "name": driver, "nodeID": info.node_id,
            "topologyKeys": topology.keys().collect::<BTreeSet<_>>(),
        });
        set_allocatable(&mut entry, info);
        self.change_driver(driver, |_| Some(entry)).await
    }

    /// Publishes how many volumes a driver can attach, unless it has unregistered.
    pub(super) async fn set_attach_limit(
        &self,
        driver: &str,
        info: &NodeGetInfoResponse,
    ) -> Result<(), CallError> {
        let change = |entry: Option<Value>| {
            let mut entry = entry?;
            set_allocatable(&mut entry, info);
            Some(entry)
        };
        self.change_driver(driver, change).await
    }

    /// Undoes [`CsiPlugin::publish_driver_node_info`], except for the labels, which volumes may
    /// refer to.
    pub(super) async fn remove_driver_node_info(&self, driver: &str) -> Result<(), CallError> {
        self.change_driver(driver, |_| None).await?;
        let node = self.node().await?;
        self.set_node_id(&node, driver, None, &BTreeMap::new())
            .await
    }

    async fn set_node_id(
        &self,
        node: &ObjectMeta,
        driver: &str,
        id: Option<&str>,
        labels: &BTreeMap<&String, &String>,
    ) -> Result<(), CallError> {
        let ids = node.annotations.get(NODE_ID_ANNOTATION);
        let before: BTreeMap<String, String> = ids
            .and_then(|text| serde_json::from_str(text).ok())
            .unwrap_or_default();
        let mut ids = before.clone();
        match id {
            Some(id) => ids.insert(driver.to_owned(), id.to_owned()),
            None => ids.remove(driver),
        };
        let has_labels = labels.keys().all(|key| node.labels.contains_key(*key));
        if ids == before && has_labels {
            return Ok(());
        }
        let ids = (!ids.is_empty()).then(|| Value::serialized(&ids).to_string());
        let patch = model!(core_v1::Node, {"metadata": {
            "resourceVersion": node.resource_version,
            "annotations": {NODE_ID_ANNOTATION: ids},
            "labels": labels,
        }});
        let (resource, node_key) = (known::nodes(), ("", &*self.node_name));
        let patched = self
            .client
            .patch(resource, node_key, "", PatchKind::Merge, &patch);
        patched.await.map(drop)
    }

    /// Adds, replaces or removes a driver's entry in the CSINode.
    async fn change_driver(
        &self,
        driver: &str,
        change: impl FnOnce(Option<Value>) -> Option<Value>,
    ) -> Result<(), CallError> {
        let csi_node = self.ensure_csi_node().await?;
        let before = CSINode::of(&csi_node).spec().drivers().items();
        let mut drivers = before.to_vec();
        let index = drivers
            .iter()
            .position(|d| CSINodeDriver::of(d).name().get() == driver);
        if let Some(entry) = change(index.map(|i| drivers.remove(i))) {
            drivers.insert(index.unwrap_or(drivers.len()), entry);
        }
        if drivers == before {
            return Ok(());
        }
        let version = metadata(&csi_node).resource_version().get();
        let patch = model!(storage_v1::CSINode, {
            "metadata": {"resourceVersion": version}, "spec": {"drivers": drivers},
        });
        let key = ("", &*self.node_name);
        let patched = self
            .client
            .patch(csi_nodes(), key, "", PatchKind::Merge, &patch);
        patched.await.map(drop)
    }
}
