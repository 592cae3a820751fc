//! When each Node was last deleted. The certificates that its kubelet had until then are refused.
//!
//! The time is written in the transaction that deletes the Node, so no master knows one without the
//! other. It is no Revocation: every node holds all of those, and autoscalers delete many Nodes.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use jiff::Timestamp;
use kontiki_api::well_known::NODE_USER_PREFIX;
use kontiki_pki::CertificateSummary;
use kontiki_pki::rotation::Validity;
use kontiki_raft::{
    Observer, ObserverRegistration, Op, Range, Revision, StatePart, Store, StoreChange, StoreError,
};
use rustls_pki_types::CertificateDer;
use tokio::sync::watch;

/// The name of the Node follows. The value is a time in RFC 3339.
const PREFIX: &str = "/deleted-nodes/";

/// The operation that records the deletion of a Node.
pub(crate) fn record(node: &str, now: Timestamp) -> Op {
    Op::Put {
        key: Bytes::from(format!("{PREFIX}{node}")),
        value: Bytes::from(now.to_string()),
        // As long as a CA, and thus any certificate, is valid.
        ttl: Some(kontiki_raft::limits::TTL_MAX),
    }
}

/// The client certificate of a node.
#[derive(Clone, Debug)]
pub(crate) struct NodeCertificate {
    pub(crate) node: String,
    issued_at: Timestamp,
}

impl NodeCertificate {
    /// `None` for the certificate of another user.
    pub(crate) fn of(certificate: &CertificateDer<'_>) -> Option<NodeCertificate> {
        let summary = CertificateSummary::from_der(certificate)?;
        let valid_from = || Some(Validity::from_der(certificate).ok()?.not_before);
        Some(NodeCertificate {
            node: summary.user.strip_prefix(NODE_USER_PREFIX)?.to_owned(),
            issued_at: summary.issued_at.or_else(valid_from)?,
        })
    }

    fn predates_deletion(&self, deletions: &Deletions) -> bool {
        (deletions.get(&self.node)).is_some_and(|time| self.issued_at <= *time)
    }
}

type Deletions = HashMap<String, Timestamp>;

/// The deletions in this master's applied state.
pub(crate) struct DeletedNodes {
    store: Arc<dyn Store>,
    deletions: watch::Receiver<Deletions>,
    _registration: ObserverRegistration,
}

impl DeletedNodes {
    pub(crate) fn follow(store: Arc<dyn Store>) -> Result<DeletedNodes, StoreError> {
        let (sender, deletions) = watch::channel(Deletions::new());
        let observer = Arc::new(DeletionObserver(sender));
        Ok(DeletedNodes {
            _registration: store.observe(Range::prefix(PREFIX), observer)?,
            deletions,
            store,
        })
    }

    /// Whether a certificate has ended with its Node. That of a master has not: it needs it without
    /// a Node too, and has the key of the CA.
    pub(crate) async fn has_ended(&self, certificate: &NodeCertificate) -> bool {
        let predates_deletion = certificate.predates_deletion(&self.deletions.borrow());
        predates_deletion && !self.store.member_names().await.contains(&certificate.node)
    }

    /// Completes when a certificate ends that has not ended yet.
    pub(crate) fn wait_for_end(
        self: &Arc<Self>,
        certificate: Option<NodeCertificate>,
    ) -> impl Future<Output = ()> + Send + use<> {
        let (this, mut deletions) = (self.clone(), self.deletions.clone());
        // A client that connects afterwards is to get the reason.
        let certificate =
            certificate.filter(|c| !c.predates_deletion(&deletions.borrow_and_update()));
        async move {
            while let Some(certificate) = &certificate
                && deletions.changed().await.is_ok()
            {
                if this.has_ended(certificate).await {
                    return;
                }
            }
            std::future::pending::<()>().await;
        }
    }
}

struct DeletionObserver(watch::Sender<Deletions>);

fn apply(deletions: &mut Deletions, key: &[u8], value: Option<&[u8]>) {
    let node = String::from_utf8_lossy(&key[PREFIX.len()..]).into_owned();
    match value.and_then(|value| std::str::from_utf8(value).ok()?.parse().ok()) {
        Some(time) => deletions.insert(node, time),
        None => deletions.remove(&node),
    };
}

impl Observer for DeletionObserver {
    fn replace_state(&self, parts: Vec<StatePart<'_>>, _: Revision) {
        let mut deletions = Deletions::new();
        for stored in parts.into_iter().flatten() {
            apply(&mut deletions, &stored.key, Some(&stored.value));
        }
        self.0.send_replace(deletions);
    }

    fn apply_changes(&self, changes: &[Arc<StoreChange>]) {
        self.0.send_if_modified(|deletions| {
            for change in changes {
                apply(deletions, &change.key, change.value.as_deref());
            }
            !changes.is_empty()
        });
    }
}
