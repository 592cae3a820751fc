//! Computes the status of containers that the runtime no longer has, from the last written status.
//! No I/O.

use kontiki_api::model;
use kontiki_json::Value;
use kontiki_model::core_v1;

use crate::pod::view::ContainerStatusView;
use crate::runtime::runtime_status::ContainerStatus;

/// The state of a container that vanished while it ran.
pub(super) fn vanished_state(container_id: &str) -> Value {
    model!(core_v1::ContainerState, {"terminated": {
        "exitCode": crate::pod::lost_containers::EXIT_CODE,
        "reason": "ContainerStatusUnknown",
        "containerID": container_id,
        "message": "The container could not be located when the pod was terminated",
    }})
}

/// The last state of a container whose predecessor has vanished. `latest` is the newest container
/// of this name in the runtime.
pub(super) fn last_state(latest: Option<&ContainerStatus>, written: &ContainerStatusView) -> Value {
    let is_predecessor = latest.is_none_or(|s| s.attempt > written.restart_count);
    let id = written.container_id.as_deref().unwrap_or_default();
    if !is_predecessor || !written.was_created() {
        written.last_state.clone()
    } else if written.typed_state().terminated().is_set() {
        written.state.clone()
    } else if written.typed_state().running().is_set() {
        vanished_state(id)
    } else {
        written.last_state.clone()
    }
}

/// Returns the written status of an exited container, which is final because the pod has
/// terminated.
pub(super) fn final_status(written: &ContainerStatusView) -> Option<Value> {
    if !written.typed_state().terminated().is_set() {
        return None;
    }
    let mut out = model!(core_v1::ContainerStatus, {
        "name": written.name,
        "image": written.image,
        "imageID": written.image_id,
        "ready": written.ready,
        "started": written.started.unwrap_or(false),
        "restartCount": written.restart_count,
        "state": written.state,
        "lastState": written.last_state,
        "containerID": written.container_id,
    });
    let mut new = core_v1::ContainerStatus::of_mut(&mut out);
    if !written.allocated_resources.is_null() {
        new.allocated_resources()
            .set_json(written.allocated_resources.clone());
    }
    if !written.resources.is_null() {
        new.resources().set_json(written.resources.clone());
    }
    Some(out)
}
