//! The two annotations of a Node that Kontiki drains. The client that drains writes the request,
//! and evicts the pods. The leader writes the status, which holds back the last available pods of
//! Deployments until they are replaced.
//!
//! Both are on the Node, because a worker that drains itself may read little else. Neither counts
//! unless the Node is cordoned.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::views::NodeView;

/// Holds a [`DrainRequest`] as JSON.
pub const REQUEST_ANNOTATION: &str = "kontiki.dev/drain";
/// Holds a [`DrainStatus`] as JSON. The patch that writes a request removes it.
pub const STATUS_ANNOTATION: &str = "kontiki.dev/drain-status";

/// Asks the leader to replace pods before they are evicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DrainRequest {
    /// When the drain began, by the clock of the client.
    pub time: Timestamp,
    /// How long pods may wait for their replacements.
    pub wait_seconds: u32,
}

/// The leader's answer to a [`DrainRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainStatus {
    /// When the drain began, by the clock of the leader.
    pub since: Timestamp,
    /// By `namespace/name`. Other pods can be evicted at once.
    pub pods: BTreeMap<String, PodDrainState>,
}

/// The state of a pod without which its Deployment would have no available pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PodDrainState {
    /// The Deployment's surge is in use, for another pod or for a rollout.
    Waiting,
    /// Its ReplicaSet starts a replacement.
    Surging,
    /// The replacement is available, and the pod is being taken out of its Services.
    Withdrawing,
    /// The EndpointSlices have shown it as terminating since this time. Proxies need a moment more.
    Withdrawn(Timestamp),
    /// It gets no new connections, and can be evicted.
    Replaced,
    /// The replacement is late. The pod can be evicted, and the replacement stays.
    Overdue,
    /// It gets no replacement before its eviction.
    Unreplaceable,
}

impl PodDrainState {
    /// Whether the pod must not be evicted yet.
    pub fn is_held(self) -> bool {
        !matches!(self, Self::Replaced | Self::Overdue | Self::Unreplaceable)
    }

    /// Whether its ReplicaSet runs another pod in its place.
    pub fn has_replacement(self) -> bool {
        !matches!(self, Self::Waiting | Self::Unreplaceable)
    }

    /// Whether its Services treat the pod as terminating.
    pub fn is_withdrawn(self) -> bool {
        matches!(
            self,
            Self::Withdrawing | Self::Withdrawn(_) | Self::Replaced
        )
    }
}

impl DrainRequest {
    /// The request of a cordoned Node, if it has a valid one.
    pub fn of(node: &NodeView) -> Option<DrainRequest> {
        annotation(node, REQUEST_ANNOTATION).filter(|_| node.spec.unschedulable)
    }
}

impl DrainStatus {
    /// The status of a Node that has a request, once the leader has answered.
    pub fn of(node: &NodeView) -> Option<DrainStatus> {
        DrainRequest::of(node).and_then(|_| annotation(node, STATUS_ANNOTATION))
    }
}

fn annotation<T: DeserializeOwned>(node: &NodeView, name: &str) -> Option<T> {
    serde_json::from_str(node.metadata.annotations.get(name)?).ok()
}
