//! What a node and the leader write to the node's Lease. Every write is conditional on the version
//! that its writer has read.

use std::collections::BTreeSet;
use std::time::Duration;

use kontiki_api::catalogue::known;
use kontiki_api::well_known::NODE_LEASE_NAMESPACE;
use kontiki_api::{ObjectMeta, model, view};
use kontiki_json::Value;
use kontiki_reconcile::{CallError, Client, NO_SUBRESOURCE, PatchKind};
use serde::{Deserialize, Serialize};

/// Holds a [`Record`] as JSON.
const RECORD_ANNOTATION: &str = "kontiki.dev/fencing";
/// The leader's mark. Its value is the last `renewTime` before it.
const FENCED_ANNOTATION: &str = "kontiki.dev/fenced";
/// The time from the last feeding of the watchdog to the reset.
pub(crate) const WATCHDOG_TIMEOUT: Duration = Duration::from_secs(10);
pub(crate) const WITNESSES_MAX: usize = 5;

/// The names of the nodes that a node asks. It can be one of them.
pub(crate) type Witnesses = BTreeSet<String>;

/// A node's promise to reset itself.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Record {
    /// Grows by one with each renewal.
    pub(crate) sequence: u64,
    /// Changes whenever the node vouches for any node, and with each process.
    pub(crate) vouches: u32,
    /// The time from the last renewal, or majority of witnesses, to the reset.
    pub(crate) timeout_seconds: u16,
    /// The witnesses that the node asks.
    pub(crate) witnesses: Witnesses,
    /// Those that it asks once it knows that this record is stored.
    pub(crate) next_witnesses: Witnesses,
}

/// Whether so many nodes are more than half of the witnesses.
pub(crate) fn is_majority(count: usize, witnesses: &Witnesses) -> bool {
    count * 2 > witnesses.len()
}

impl Record {
    pub(crate) fn timeout(&self) -> Duration {
        Duration::from_secs(self.timeout_seconds.into())
    }

    /// Whether the node can have had a majority without the witnesses that did not vouch.
    pub(crate) fn allows_majority(&self, has_not_vouched: impl Fn(&str) -> bool) -> bool {
        [&self.witnesses, &self.next_witnesses].iter().any(|set| {
            let others = set.iter().filter(|name| !has_not_vouched(name));
            is_majority(others.count(), set)
        })
    }
}

/// The Lease of a node. All controllers use this view, so that they share one informer.
#[view(of = coordination_v1::Lease)]
pub struct NodeLease {
    /// Its name is that of the node.
    pub metadata: ObjectMeta,
    spec: LeaseSpec,
}

#[view(of = coordination_v1::LeaseSpec)]
struct LeaseSpec {
    renew_time: Option<String>,
}

kontiki_reconcile::impl_view!(NodeLease);

/// The merge patch of a Lease that removes all traces of fencing.
pub fn void_record_patch() -> Value {
    model!(coordination_v1::Lease, {"metadata": {"annotations": no_annotations()}})
}

fn no_annotations() -> Value {
    model!(Map<str>, {RECORD_ANNOTATION: null, FENCED_ANNOTATION: null})
}

impl NodeLease {
    /// Reads the newest state of a node's Lease.
    ///
    /// # Errors
    /// The API refuses the call, or cannot be reached.
    pub async fn read(client: &Client, node: &str) -> Result<Option<NodeLease>, CallError> {
        client
            .get_opt(known::leases(), NODE_LEASE_NAMESPACE, node)
            .await
    }

    /// Whether it has a record or a mark.
    pub fn is_annotated(&self) -> bool {
        self.metadata.annotations.contains_key(RECORD_ANNOTATION) || self.is_fenced()
    }

    /// Whether the leader has found that the node has been reset.
    pub fn is_fenced(&self) -> bool {
        self.metadata.annotations.contains_key(FENCED_ANNOTATION)
    }

    /// Whether the kubelet of a fenced node runs again.
    pub fn has_returned(&self) -> bool {
        let mark = self.metadata.annotations.get(FENCED_ANNOTATION);
        mark.is_some_and(|time| time != self.renew_time())
    }

    /// When the kubelet has last renewed it, by its own clock; empty if it never has.
    pub fn renew_time(&self) -> &str {
        self.spec.renew_time.as_deref().unwrap_or_default()
    }

    pub(crate) fn record(&self) -> Option<Record> {
        let text = self.metadata.annotations.get(RECORD_ANNOTATION)?;
        let record: Record = serde_json::from_str(text).ok()?;
        let sizes = [record.witnesses.len(), record.next_witnesses.len()];
        let is_bounded = sizes.iter().all(|n| (1..=WITNESSES_MAX).contains(n));
        is_bounded.then_some(record)
    }

    pub(crate) async fn write_record(
        &self,
        client: &Client,
        record: &Record,
    ) -> Result<(), CallError> {
        let text = Value::serialized(record).to_string();
        self.annotate(client, model!(Map<str>, {RECORD_ANNOTATION: text}))
            .await
    }

    pub(crate) async fn mark_as_fenced(&self, client: &Client) -> Result<(), CallError> {
        let mark = model!(Map<str>, {FENCED_ANNOTATION: self.renew_time()});
        self.annotate(client, mark).await
    }

    /// Removes the record and the mark.
    ///
    /// # Errors
    /// The Lease has changed, or the API cannot be reached.
    pub async fn void(&self, client: &Client) -> Result<(), CallError> {
        self.annotate(client, no_annotations()).await
    }

    async fn annotate(&self, client: &Client, annotations: Value) -> Result<(), CallError> {
        let version = &self.metadata.resource_version;
        let patch = model!(coordination_v1::Lease, {
            "metadata": {"resourceVersion": version, "annotations": annotations},
        });
        let key = (NODE_LEASE_NAMESPACE, self.metadata.name.as_str());
        let kind = PatchKind::Merge;
        let patched = client.patch(known::leases(), key, NO_SUBRESOURCE, kind, &patch);
        patched.await.map(drop)
    }
}
