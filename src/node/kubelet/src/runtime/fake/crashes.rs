//! Test helpers that crash containers and sandboxes of the in-memory [`FakeRuntime`], and list its
//! contents for invariant checks.

use super::FakeRuntime;
use crate::runtime::cri::v1;
use crate::runtime::labels::{CONTAINER_NAME_LABEL, POD_NAME_LABEL};

/// A container whose process is alive.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct LiveContainer {
    pub(crate) id: String,
    pub(crate) pod: String,
    pub(crate) name: String,
    pub(crate) mounts: Vec<v1::Mount>,
}

impl FakeRuntime {
    /// The containers whose processes are alive.
    pub(crate) fn live_containers(&self) -> Vec<LiveContainer> {
        let state = self.state.lock();
        let all = state.containers.values();
        let live = all.filter(|c| {
            c.status.state() == v1::ContainerState::ContainerRunning && c.pending_exit.is_none()
        });
        let live = live.map(|c| LiveContainer {
            id: c.status.id.clone(),
            pod: c.config.labels[POD_NAME_LABEL].clone(),
            name: c.config.labels[CONTAINER_NAME_LABEL].clone(),
            mounts: c.config.mounts.clone(),
        });
        live.collect()
    }

    /// All sandboxes.
    pub(crate) fn sandboxes(&self) -> Vec<v1::PodSandbox> {
        let state = self.state.lock();
        state.sandboxes.values().map(|(s, _)| s.clone()).collect()
    }

    /// Lets the process of a container exit with an error.
    pub(crate) fn crash_container(&self, id: &str) {
        self.send_exit_event(id);
        if let Some(c) = self.state.lock().containers.get_mut(id) {
            c.pending_exit.get_or_insert((1, 0));
        }
    }

    /// Lets the process of a sandbox exit. Its containers keep running.
    pub(crate) fn crash_sandbox(&self, id: &str) {
        self.send_exit_event(id);
        if let Some((sandbox, _)) = self.state.lock().sandboxes.get_mut(id) {
            sandbox.set_state(v1::PodSandboxState::SandboxNotready);
        }
    }

    /// Counts one relist. The fake lists a container as exited only some relists after its exit
    /// event, as a real runtime does with a delay.
    pub(crate) fn advance_delayed_exits(&self) {
        self.state.lock().advance_pending_exits();
    }

    /// Makes the next `StartContainer` hang, without an effect.
    pub(crate) fn suspend_next_start(&self) {
        self.state.lock().suspends_next_start = true;
    }

    pub(crate) fn has_suspended_start(&self) -> bool {
        self.state.lock().suspended_start.is_some()
    }

    /// Leaves the container of the suspended start created. Returns its ID.
    pub(crate) fn drop_suspended_start(&self) -> String {
        let id = self.state.lock().suspended_start.take();
        id.expect("a start is suspended")
    }

    /// Ends the suspended start as containerd does when the connection closes. Returns the
    /// container's ID.
    pub(crate) fn cancel_suspended_start(&self) -> String {
        let id = self.drop_suspended_start();
        let mut state = self.state.lock();
        let container = state.containers.get_mut(&id).expect("it exists");
        container.fail_start("context canceled");
        id
    }

    /// Ends the suspended start as a kill of containerd does: the container cannot be started.
    pub(crate) fn abandon_suspended_start(&self) {
        let id = self.drop_suspended_start();
        self.state.lock().half_started = Some(id);
    }

    /// Ends all processes, as a power cut does.
    pub(crate) fn cut_power(&self) {
        let mut state = self.state.lock();
        let ids: Vec<String> = state.sandboxes.keys().cloned().collect();
        for id in ids {
            state.stop_sandbox(&id).expect("it was listed");
        }
    }
}
