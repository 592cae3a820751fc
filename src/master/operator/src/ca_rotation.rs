//! Decides when the CAs enter the next phase of a rotation, and publishes them to joining machines.

use jiff::{SignedDuration, Timestamp};
use kontiki_api::catalogue::known;
use kontiki_client::Kubeconfig;
use kontiki_json::{Value, json};
use kontiki_model::core_v1::ConfigMap;
use kontiki_model::metadata;
use kontiki_pki::bootstrap::SECRET_TYPE;
use kontiki_pki::bootstrap::{
    CLUSTER_INFO_FORMER_CAS, CLUSTER_INFO_KUBECONFIG, CLUSTER_INFO_NAME, CLUSTER_INFO_NAMESPACE,
};
use kontiki_pki::rotation::Validity;
use kontiki_pki::{ClusterKeys, RotationPhase, ca, kubeconfig};
use kontiki_reconcile::{CallError, Client, DeleteOptions, ListParams, PatchKind, if_exists};

use crate::record::{RotationRequest, internal};

/// A rotation starts by itself this long before the CA expires, or in the last fifth of its
/// validity. Certificates are valid for a year, so all are replaced by then without any action.
const ROTATE_BEFORE: SignedDuration = SignedDuration::from_hours(400 * 24);
/// When a phase that was undone is tried again.
const RETRY_INTERVAL: SignedDuration = SignedDuration::from_hours(6);

/// The request that the age of the CAs makes: to replace one that expires soon, or to retire one
/// that has expired.
pub(crate) fn automatic_request(keys: &ClusterKeys, now: Timestamp) -> Option<RotationRequest> {
    let trusted = ca::split_bundle(&keys.trust().ca_pem).ok()?;
    let validity = Validity::from_pem(trusted.last()?).ok()?;
    let remaining = validity.not_after.duration_since(now);
    let lifetime = validity.not_after.duration_since(validity.not_before);
    let retires = match keys.rotation_phase() {
        None if remaining < ROTATE_BEFORE.min(lifetime / 5) => false,
        Some(RotationPhase::Issuing)
            if remaining.is_negative() && !keys.is_former_ca_in_grace(now) =>
        {
            true
        }
        _ => return None,
    };
    Some(RotationRequest {
        retires,
        ..RotationRequest::default()
    })
}

/// Why clients refuse the cluster, if the CA that issues has expired.
pub(crate) fn expiry_problem(keys: &ClusterKeys, now: Timestamp) -> Option<String> {
    let end = Validity::from_pem(&keys.ca_cert_pem).ok()?.not_after;
    (end < now).then(|| {
        format!(
            "the CA expired at {end}, so kubectl and pods refuse the API until it is replaced. That needs all masters, and a rollout that is not paused: see `kontiki certs list`"
        )
    })
}

impl RotationRequest {
    /// Whether it needs no further phase. The keys have had at least one since it was made.
    pub(crate) fn is_fulfilled_by(&self, keys: &ClusterKeys) -> bool {
        keys.rotation_phase() == (!self.retires).then_some(RotationPhase::Issuing)
    }

    pub(crate) fn is_due(&self, now: Timestamp) -> bool {
        self.failure
            .as_ref()
            .is_none_or(|(time, _)| now.duration_since(*time).abs() > RETRY_INTERVAL)
    }
}

/// Deletes all bootstrap tokens. A stolen disk has them too, and one for masters gives new keys
/// away.
pub(crate) async fn delete_bootstrap_tokens(client: &Client) -> Result<(), CallError> {
    let tokens = ListParams {
        namespace: "kube-system".into(),
        field_selector: format!("type={SECRET_TYPE}"),
        ..ListParams::default()
    };
    let options = DeleteOptions::default();
    for token in client.list::<Value>(known::secrets(), tokens).await? {
        let name = kontiki_api::object::name(&token);
        let deleted = client.delete(known::secrets(), "kube-system", name, &options);
        if_exists(deleted.await)?;
    }
    Ok(())
}

/// Puts the CAs into the ConfigMap `cluster-info`.
pub(crate) async fn publish(client: &Client, keys: &ClusterKeys) -> Result<(), CallError> {
    let key @ (namespace, name) = (CLUSTER_INFO_NAMESPACE, CLUSTER_INFO_NAME);
    let found = client.get_opt::<Value>(known::configmaps(), namespace, name);
    let Some(info) = found.await? else {
        // The next start of a master creates it.
        return Ok(());
    };
    let entry = |key| ConfigMap::of(&info).data().entry(key).get();
    let published =
        Kubeconfig::parse(entry(CLUSTER_INFO_KUBECONFIG), "".as_ref()).map_err(internal)?;
    let (trusted, former) = (keys.trust().ca_pem, keys.cross_signing_cas_pem());
    if published.ca_pem == trusted && entry(CLUSTER_INFO_FORMER_CAS) == former {
        return Ok(());
    }
    let patch = json!({
        "metadata": {"resourceVersion": metadata(&info).resource_version().get()},
        "data": {
            CLUSTER_INFO_KUBECONFIG: kubeconfig::without_user(&published.server, &trusted),
            CLUSTER_INFO_FORMER_CAS: (!former.is_empty()).then_some(former),
        },
    });
    client
        .patch(known::configmaps(), key, "", PatchKind::Merge, &patch)
        .await
        .map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ca_is_replaced_before_it_expires_and_retired_afterwards() {
        let first = ClusterKeys::create().expect("keys");
        let issuing = first
            .in_next_phase(false)
            .and_then(|k| k.in_next_phase(false))
            .expect("keys");
        let retires = |keys, days: i64| {
            let now = Timestamp::now() + SignedDuration::from_hours(days * 24);
            automatic_request(keys, now).map(|request| request.retires)
        };
        assert_eq!(
            [retires(&first, 3200), retires(&first, 3300)],
            [None, Some(false)]
        );
        assert_eq!(
            [retires(&issuing, 3600), retires(&issuing, 3700)],
            [None, Some(true)]
        );
        // The cluster was off for years.
        assert_eq!(
            [retires(&first, 6000), retires(&issuing, 6000)],
            [Some(false), Some(true)]
        );
        assert_eq!(expiry_problem(&first, Timestamp::now()), None);
        assert!(expiry_problem(&first, Timestamp::MAX).is_some());
    }
}
