//! Computes the ComponentStatuses of `kubectl get componentstatuses`, under upstream's names.
//!
//! The store is healthy if a quorum confirms a read. The scheduler and the controllers run on the
//! leader, which may be another master, so they are healthy while their Leases are renewed.

use std::sync::Arc;

use kontiki_api::catalogue::known;
use kontiki_json::json;
use kontiki_model::coordination_v1::Lease;
use kontiki_storage::stored;

use super::Engine;
use crate::kinds::kind::Kind;
use crate::storage::cache::Entry;

impl Engine {
    /// All objects of `kind` by name, if it is ComponentStatus; `None` for any other kind.
    pub(super) async fn component_statuses(&self, kind: &Kind) -> Option<Vec<Arc<Entry>>> {
        if (kind.resource.group, kind.resource.plural) != ("", "componentstatuses") {
            return None;
        }
        let store = self.wait_for_read_index().await;
        let results = [
            (
                "controller-manager",
                self.check_lease("kube-controller-manager"),
            ),
            ("etcd-0", store.map(drop).map_err(|e| e.to_string())),
            ("scheduler", self.check_lease("kube-scheduler")),
        ];
        let revision = self.store.applied_revision().0;
        let entries = results.into_iter().filter_map(|(name, result)| {
            let (status, message) = match &result {
                Ok(()) => ("True", "ok"),
                Err(why) => ("False", why.as_str()),
            };
            let value = stored::encode(&json!({
                "apiVersion": "v1", "kind": "ComponentStatus", "metadata": {"name": name},
                "conditions": [{"type": "Healthy", "status": status, "message": message}],
            }));
            kind.cache.decode_entry(name, &value, revision)
        });
        Some(entries.map(Arc::new).collect())
    }

    fn check_lease(&self, name: &str) -> Result<(), String> {
        let leases = self.kinds.for_resource(known::leases());
        let lease = leases.and_then(|leases| leases.cache.get("kube-system", name));
        let lease = lease.map_or_default(|entry| entry.decode());
        let renewed = Lease::of(&lease)
            .spec()
            .renew_time()
            .get()
            .parse::<jiff::Timestamp>();
        let seconds = Lease::of(&lease).spec().lease_duration_seconds().get();
        match renewed {
            Ok(at) if self.now().as_second() - at.as_second() <= seconds => Ok(()),
            _ => Err(format!(
                "no master renews the Lease kube-system/{name}; see `kontiki status`"
            )),
        }
    }
}
