//! What a takeover records in the cluster until it is finished.

use std::collections::BTreeMap;
use std::path::PathBuf;

use kontiki_api::ObjectMeta;
use serde::{Deserialize, Serialize};

/// The label of a Node that is not converted yet. Its values are [`RUNNING`] and [`CONVERTING`].
pub(crate) const FORMER_KUBELET: &str = "kontiki.dev/former-kubelet";
pub(crate) const RUNNING: &str = "running";
pub(crate) const CONVERTING: &str = "converting";
/// The annotation of a Node with the [`FormerVolumes`] on it, as JSON. It outlasts the takeover,
/// for the way back.
pub(crate) const FORMER_VOLUMES: &str = "kontiki.dev/former-volumes";
pub(crate) const SYSTEM_NAMESPACE: &str = "kube-system";
/// The ConfigMap whose key [`REMAINING_KEY`] has what is [`Remaining`], as JSON.
pub(crate) const CONFIG_MAP: &str = "kontiki-takeover";
pub(crate) const REMAINING_KEY: &str = "remaining";
pub(crate) const LOCAL_PATH_PROVISIONER: &str = "rancher.io/local-path";

/// The directories of local-path's volumes, by the names of their PersistentVolumes.
pub(crate) type FormerVolumes = BTreeMap<String, PathBuf>;

pub(crate) fn former_volumes(node: &ObjectMeta) -> FormerVolumes {
    let text = node.annotations.get(FORMER_VOLUMES);
    text.and_then(|text| serde_json::from_str(text).ok())
        .unwrap_or_default()
}

/// The add-ons that the old nodes need, and that built-ins replace after the last one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Remaining {
    pub(crate) has_kube_proxy: bool,
    pub(crate) has_stock_dns: bool,
    /// The namespace and the name of local-path's Deployment.
    pub(crate) provisioner: Option<(String, String)>,
}
