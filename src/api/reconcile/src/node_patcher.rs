//! [`NodePatcher`]: keeps one condition or annotation of this machine's Node current.

use std::sync::Arc;
use std::time::Duration;

use kontiki_api::catalogue::known;
use kontiki_api::model;
use kontiki_api::object::time_text;
use kontiki_base::{Backoff, Clock, SystemClock, Tasks, error_chain};
use kontiki_json::Value;
use tokio::sync::watch;

use crate::{Api, Client, NO_SUBRESOURCE, PatchKind};

const RETRY_DELAY_INITIAL: Duration = Duration::from_millis(200);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(10);
/// A value is written again at this interval, as the Node may have been registered anew.
const RESYNC_INTERVAL: Duration = Duration::from_secs(300);

/// What a [`NodePatcher`] writes.
#[derive(Clone, Copy, Debug)]
pub enum NodeField {
    /// The annotation with this key.
    Annotation(&'static str),
    /// The message of a condition that the Node has only while it is true.
    Condition {
        /// The condition's type.
        kind: &'static str,
        /// Its reason.
        reason: &'static str,
    },
}

impl NodeField {
    /// The subresource and the strategic merge patch.
    fn patch(self, value: Option<&str>) -> (&'static str, Value) {
        let (kind, reason) = match self {
            NodeField::Annotation(key) => {
                return (
                    NO_SUBRESOURCE,
                    model!(core_v1::Node, {"metadata": {"annotations": {key: value}}}),
                );
            }
            NodeField::Condition { kind, reason } => (kind, reason),
        };
        let now = time_text(SystemClock.now());
        let condition = match value {
            None => model!(core_v1::NodeCondition, {"type": kind, "$patch": "delete"}),
            Some(message) => model!(core_v1::NodeCondition, {
                "type": kind, "status": "True", "reason": reason, "message": message,
                "lastHeartbeatTime": now, "lastTransitionTime": now,
            }),
        };
        let patch = model!(core_v1::Node, {"status": {"conditions": [condition]}});
        ("status", patch)
    }
}

/// Writes a field in the background, and tries again while no master answers or the Node is not
/// registered.
#[derive(Clone, Debug)]
pub struct NodePatcher(watch::Sender<Option<Option<String>>>);

impl NodePatcher {
    /// Starts the writer. The value of an earlier process stays until [`NodePatcher::set`] is
    /// called.
    pub fn start(field: NodeField, api: &Arc<dyn Api>, node: &str, tasks: &Tasks) -> NodePatcher {
        let (sender, mut desired) = watch::channel(None::<Option<String>>);
        let (client, node) = (Client::new(api.clone(), "kontiki"), node.to_owned());
        tasks.spawn_transient_until_cancelled("node-patcher", async move {
            let mut backoff = Backoff::new(RETRY_DELAY_INITIAL, RETRY_DELAY_MAX);
            let (mut pause, mut patch) = (Duration::MAX, None);
            loop {
                tokio::select! {
                    Ok(()) = desired.changed() => {
                        let value = desired.borrow_and_update().clone().flatten();
                        patch = Some((field.patch(value.as_deref()), value.is_some()));
                    }
                    () = tokio::time::sleep(pause) => {}
                }
                let Some(((subresource, patch), is_set)) = &patch else {
                    continue;
                };
                let (nodes, key) = (known::nodes(), ("", node.as_str()));
                let written = client.patch(nodes, key, subresource, PatchKind::Strategic, patch);
                pause = match written.await {
                    // A Node that does not exist has no old value.
                    Err(e) if *is_set || !e.is_not_found() => {
                        tracing::debug!(error = error_chain(&e), ?field, "not written yet");
                        backoff.next_delay()
                    }
                    _ => {
                        backoff.reset();
                        if *is_set {
                            RESYNC_INTERVAL
                        } else {
                            Duration::MAX
                        }
                    }
                };
            }
        });
        NodePatcher(sender)
    }

    /// Sets the value; `None` removes the field. Returns whether this is a change.
    pub fn set(&self, value: Option<String>) -> bool {
        let value = Some(value);
        self.0.send_if_modified(|old| {
            let is_new = *old != value;
            *old = value;
            is_new
        })
    }
}
