//! Decides when the CAs enter the next phase of a rotation, and publishes them to joining machines.

use std::fmt;

use jiff::{SignedDuration, Timestamp};
use kontiki_api::catalogue::known;
use kontiki_api::model;
use kontiki_client::Kubeconfig;
use kontiki_cluster::{Machine, some_of};
use kontiki_json::Value;
use kontiki_model::core_v1::ConfigMap;
use kontiki_model::metadata;
use kontiki_pki::bootstrap::SECRET_TYPE;
use kontiki_pki::bootstrap::{
    CLUSTER_INFO_FORMER_CAS, CLUSTER_INFO_KUBECONFIG, CLUSTER_INFO_NAME, CLUSTER_INFO_NAMESPACE,
};
use kontiki_pki::rotation::Validity;
use kontiki_pki::{ClusterKeys, RevocationList, RotationPhase, ca, kubeconfig};
use kontiki_reconcile::{CallError, Client, DeleteOptions, ListParams, PatchKind, if_exists};

use crate::machines::KnownMachine;
use crate::record::{Record, RotationRequest, internal};

/// A rotation starts by itself this long before the CA expires, or in the last fifth of its
/// validity. Certificates are valid for a year, so all are replaced by then without any action.
const ROTATE_BEFORE: SignedDuration = SignedDuration::from_hours(400 * 24);
/// When a phase that was undone is tried again.
const RETRY_INTERVAL: SignedDuration = SignedDuration::from_hours(6);

/// What the certificates of the CAs say.
pub(crate) struct CaFacts {
    pub(crate) generation: u32,
    pub(crate) pin: String,
    /// The end of the CA that issues.
    pub(crate) not_after: Timestamp,
    last_trusted: Option<Validity>,
}

impl CaFacts {
    pub(crate) fn of(keys: &ClusterKeys) -> Result<CaFacts, CallError> {
        let trust = keys.trust();
        let trusted = ca::split_bundle(&trust.ca_pem).unwrap_or_default();
        Ok(CaFacts {
            generation: trust.generation,
            pin: ca::public_key_pin(&keys.ca_cert_pem).map_err(internal)?,
            not_after: Validity::from_pem(&keys.ca_cert_pem)
                .map_err(internal)?
                .not_after,
            last_trusted: trusted.last().and_then(|pem| Validity::from_pem(pem).ok()),
        })
    }
}

/// The request that the age of the CAs makes: to replace one that expires soon, or to retire one
/// that has expired.
pub(crate) fn automatic_request(
    keys: &ClusterKeys,
    ca: &CaFacts,
    now: Timestamp,
) -> Option<RotationRequest> {
    let validity = ca.last_trusted.as_ref()?;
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
pub(crate) fn expiry_problem(ca: &CaFacts, now: Timestamp) -> Option<String> {
    let end = ca.not_after;
    (end < now).then(|| {
        format!(
            "the CA expired at {end}, so kubectl and pods refuse the API until it is replaced. That needs all masters, and a rollout that is not paused: see `kontiki certs list`"
        )
    })
}

/// Why a request for a rotation is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RotationRefusal {
    NothingToRetire,
    MasterDown { name: String },
    InUse { users: Vec<String> },
}

impl fmt::Display for RotationRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NothingToRetire => write!(
                f,
                "there is no old CA to retire: run `kontiki certs rotate-ca` first, and let it finish"
            ),
            Self::MasterDown { name } => write!(
                f,
                "the master {name} is down or makes no report, and each phase needs all masters; if it is lost, annotate its Machine with kontiki.dev/remove=true and delete it"
            ),
            Self::InUse { users } => write!(
                f,
                "the old CA is still used by {}. A client leaves this list ten seconds after it has connected from that address with a new certificate (`kontiki kubeconfig create` or `renew`); --force locks them out",
                some_of(users, ", ")
            ),
        }
    }
}

impl RotationRequest {
    /// The request to store; `None` if the cluster has what it asks for.
    pub(crate) fn admit(
        &self,
        record: &Record,
        machines: &[KnownMachine],
        revoked: &RevocationList,
        is_forced: bool,
    ) -> Result<Option<RotationRequest>, RotationRefusal> {
        let keys = &record.current.keys;
        let is_issuing = keys.rotation_phase() == Some(RotationPhase::Issuing);
        if self.retires && !is_issuing {
            return Err(RotationRefusal::NothingToRetire);
        }
        let mut masters = machines.iter().filter(|m| m.member.is_some());
        let down = masters.find(|m| !m.is_available() || m.observed().is_none());
        if let Some(master) = down.filter(|_| record.rotation.is_none()) {
            return Err(RotationRefusal::MasterDown {
                name: master.name.clone(),
            });
        }
        if self.retires && !is_forced {
            let present = machines.iter().filter(|m| m.takes_part());
            let objects = Vec::from_iter(present.filter_map(|m| m.object.as_deref().cloned()));
            let users = Machine::users_of_earlier_cas(&objects, revoked, keys.trust().generation);
            if !users.is_empty() {
                return Err(RotationRefusal::InUse { users });
            }
        }
        // A request that is under way is not taken back by one that asks for less.
        Ok((self.retires || !is_issuing).then(|| RotationRequest {
            is_stolen: self.is_stolen || record.rotation.as_ref().is_some_and(|r| r.is_stolen),
            ..self.clone()
        }))
    }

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
    let patch = model!(core_v1::ConfigMap, {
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
            automatic_request(keys, &CaFacts::of(keys).unwrap(), now).map(|request| request.retires)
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
        let first = CaFacts::of(&first).unwrap();
        assert_eq!(expiry_problem(&first, Timestamp::now()), None);
        assert!(expiry_problem(&first, Timestamp::MAX).is_some());
    }
}
