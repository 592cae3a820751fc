//! A fake node's Node and Lease, written with the requests of the kubelet.

use std::mem::replace;
use std::net::IpAddr;
use std::time::Duration;

use jiff::Timestamp;
use kontiki_api::catalogue::known;
use kontiki_api::local_volumes::{DISCARD_REQUESTS, DISCARD_RESULTS, VOLUMES_ROOT_ANNOTATION};
use kontiki_api::object::{micro_time_text, time_text};
use kontiki_api::well_known::NODE_LEASE_NAMESPACE;
use kontiki_base::{Backoff, error_chain};
use kontiki_json::{Value, json};
use kontiki_reconcile::views::NodeView;
use kontiki_reconcile::{
    CallError, Client, EventRecorder, Informer, NO_SUBRESOURCE, ObjectRef, OwnershipView, PatchKind,
};
use tokio::time::{Instant, sleep};

/// The label of fake nodes.
pub(super) const FAKE_NODE_LABEL: &str = "kontiki.dev/fake-node";
/// The kubelet's intervals and delays.
const RENEW_INTERVAL: Duration = Duration::from_secs(10);
const REPORT_INTERVAL: Duration = Duration::from_secs(300);
const RETRY_DELAY_INITIAL: Duration = Duration::from_millis(100);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(7);

/// What the tasks of a fake node share.
pub(super) struct FakeNode {
    pub(super) name: String,
    pub(super) address: IpAddr,
    pub(super) client: Client,
    pub(super) recorder: EventRecorder,
}

impl FakeNode {
    /// Registers the node, and then renews its Lease and its status for ever.
    pub(super) async fn send_heartbeats(&self, own_node: Informer<NodeView>) {
        let mut backoff = Backoff::new(RETRY_DELAY_INITIAL, RETRY_DELAY_MAX);
        let mut report_at = Instant::now();
        // The nodes of a real cluster have not all started at once.
        let [mut report_delay, mut renew_delay] =
            [REPORT_INTERVAL, RENEW_INTERVAL].map(|interval| interval.mul_f64(rand::random()));
        loop {
            let heartbeat = async {
                let is_ready = own_node.get("", &self.name).is_some_and(|n| n.is_ready());
                if !is_ready || Instant::now() >= report_at {
                    self.report_status().await?;
                    report_at = Instant::now() + replace(&mut report_delay, REPORT_INTERVAL);
                }
                self.renew_lease().await?;
                self.confirm_deleted_volumes(own_node.get("", &self.name).as_deref())
                    .await
            };
            match heartbeat.await {
                Ok(()) => {
                    backoff.reset();
                    sleep(replace(&mut renew_delay, RENEW_INTERVAL)).await;
                }
                Err(e) => {
                    let error = error_chain(&e);
                    tracing::warn!(node = self.name, error, "a heartbeat has failed");
                    sleep(backoff.next_delay()).await;
                }
            }
        }
    }

    async fn confirm_deleted_volumes(&self, node: Option<&NodeView>) -> Result<(), CallError> {
        let annotation = |key| node.and_then(|node| node.metadata.annotations.get(key));
        let requests = annotation(DISCARD_REQUESTS);
        if requests == annotation(DISCARD_RESULTS) {
            return Ok(());
        }
        let patch = json!({"metadata": {"annotations": {DISCARD_RESULTS: requests}}});
        let key = ("", self.name.as_str());
        let written = self.client.patch(
            known::nodes(),
            key,
            NO_SUBRESOURCE,
            PatchKind::Merge,
            &patch,
        );
        written.await.map(drop)
    }

    async fn report_status(&self) -> Result<(), CallError> {
        let (client, name, nodes) = (&self.client, self.name.as_str(), known::nodes());
        let current: NodeView = match client.get(nodes, "", name).await {
            Err(e) if e.is_not_found() => {
                let labels = json!({
                    FAKE_NODE_LABEL: "true",
                    "kubernetes.io/hostname": name,
                    "kubernetes.io/os": "linux",
                    "kubernetes.io/arch": "amd64",
                });
                let annotations = json!({VOLUMES_ROOT_ANNOTATION: "/volumes"});
                let metadata = json!({"name": name, "labels": labels, "annotations": annotations});
                let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": metadata});
                client.create(nodes, "", &node).await?;
                NodeView::default()
            }
            result => result?,
        };
        let patch = json!({"status": self.status(&current)});
        client
            .patch(nodes, ("", name), "status", PatchKind::Merge, &patch)
            .await?;
        if !current.is_ready() {
            let message = format!("Node {name} status is now: NodeReady");
            self.recorder
                .normal(ObjectRef::node(name), "NodeReady", message);
        }
        Ok(())
    }

    fn status(&self, current: &NodeView) -> Value {
        let now = time_text(Timestamp::now());
        let conditions = [
            ("MemoryPressure", "False", "KubeletHasSufficientMemory"),
            ("DiskPressure", "False", "KubeletHasNoDiskPressure"),
            ("PIDPressure", "False", "KubeletHasSufficientPID"),
            ("Ready", "True", "KubeletReady"),
        ]
        .map(|(kind, status, reason)| {
            let unchanged = current
                .condition(kind)
                .filter(|c| c.status.as_str() == status);
            let since = unchanged.and_then(|c| c.last_transition_time.as_ref());
            json!({
                "type": kind, "status": status, "reason": reason, "message": "the node is fake",
                "lastHeartbeatTime": now, "lastTransitionTime": since.unwrap_or(&now),
            })
        });
        let resources =
            json!({"cpu": "32", "memory": "256Gi", "ephemeral-storage": "1Ti", "pods": "110"});
        json!({
            "capacity": resources,
            "allocatable": resources,
            "conditions": conditions,
            "addresses": [
                {"type": "InternalIP", "address": self.address},
                {"type": "Hostname", "address": self.name},
            ],
            "daemonEndpoints": {"kubeletEndpoint": {"Port": 10250}},
            "nodeInfo": {
                "operatingSystem": "linux", "architecture": "amd64",
                "kubeletVersion": "fake", "containerRuntimeVersion": "fake://1",
            },
        })
    }

    async fn renew_lease(&self) -> Result<(), CallError> {
        let (client, name, leases) = (&self.client, self.name.as_str(), known::leases());
        let mut lease = json!({"spec": {
            "holderIdentity": name,
            "leaseDurationSeconds": 40,
            "renewTime": micro_time_text(Timestamp::now()),
        }});
        let key = (NODE_LEASE_NAMESPACE, name);
        let renewal = client.patch(leases, key, NO_SUBRESOURCE, PatchKind::Merge, &lease);
        match renewal.await {
            Err(e) if e.is_not_found() => {}
            result => return result.map(drop),
        }
        let node: OwnershipView = client.get(known::nodes(), "", name).await?;
        let owner =
            json!({"apiVersion": "v1", "kind": "Node", "name": name, "uid": node.metadata.uid});
        lease["metadata"] = json!({"name": name, "ownerReferences": [owner]});
        client.create(leases, key.0, &lease).await.map(drop)
    }
}
