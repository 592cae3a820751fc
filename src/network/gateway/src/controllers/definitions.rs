//! Creates the Gateway API CRDs, unless the cluster already has them from another source, and the
//! GatewayClass `kontiki`.

use std::sync::Arc;

use kontiki_api::model;
use kontiki_api::well_known::GATEWAY_CONTROLLER_NAME;
use kontiki_base::Tasks;
use kontiki_reconcile::{Api, Client};

use super::COMPONENT;
use crate::gateway_api::definitions::DEFINITIONS;
use crate::gateway_api::{CLASS_NAME, GROUP, gateway_classes};

/// Creates the missing objects, with retries until the task group stops.
pub(super) fn start(api: &Arc<dyn Api>, tasks: &Tasks) {
    let class = model!("GatewayClass", {
        "apiVersion": format!("{GROUP}/v1"),
        "kind": "GatewayClass",
        "metadata": {"name": CLASS_NAME},
        "spec": {
            "controllerName": GATEWAY_CONTROLLER_NAME,
            "description": "The gateway of the cluster's nodes",
        },
    });
    let client = Client::new(api.clone(), COMPONENT);
    DEFINITIONS.install(client, (gateway_classes(), class), tasks);
}
