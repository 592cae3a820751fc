//! The view of the ConfigMap with the settings. `saved_state.rs` serializes it.

use std::collections::BTreeMap;

use kontiki_api::ObjectMeta;
use kontiki_api::meta::null_is_default;
use serde::{Deserialize, Serialize};

/// A ConfigMap.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ConfigMapView {
    pub(crate) metadata: ObjectMeta,
    #[serde(deserialize_with = "null_is_default")]
    pub(crate) data: BTreeMap<String, String>,
}

kontiki_reconcile::impl_view!(ConfigMapView);
