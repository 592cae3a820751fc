//! The view of the ConfigMap with the settings. `saved_state.rs` serializes it.

use std::collections::BTreeMap;

use kontiki_api::{ObjectMeta, view};
use serde::Serialize;

/// A ConfigMap.
#[view(of = core_v1::ConfigMap, Serialize)]
pub(crate) struct ConfigMapView {
    pub(crate) metadata: ObjectMeta,
    pub(crate) data: BTreeMap<String, String>,
}

kontiki_reconcile::impl_view!(ConfigMapView);
