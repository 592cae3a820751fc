//! The ReplicationController controller: the ReplicaSet controller for the older kind, which
//! selects pods by plain labels.

use crate::apps::replicaset::{ReplicaKind, start_for_kind};
use crate::context::ControllerContext;
use crate::monitored_resources::builtin_resource;

/// Starts the controller.
pub fn start(context: &ControllerContext) {
    let kind = ReplicaKind {
        resource: builtin_resource("", "v1", "replicationcontrollers"),
        controller_name: "replicationcontroller",
        field_manager: "replicationcontroller-controller",
        event_component: "replication-controller",
    };
    start_for_kind(context, kind);
}
