//! Begins an epoch: reconciles a restored or recovered store with what its master remembers, before
//! any machine or client sees it.
//!
//! Objects, settings and the release go back to those of the store. CAs and revocations do not, and
//! the assignments and reports of the earlier epoch are void.

#[cfg(test)]
mod tests;

use jiff::{SignedDuration, Timestamp};
use kontiki_api::catalogue::known;
use kontiki_api::object::time_text;
use kontiki_api::{Resource, model};
use kontiki_cluster::{
    API_VERSION, CLUSTER_NAME, ClusterConfig, Machine, RevocationObject, cluster_configs, is_older,
    machines, revocations,
};
use kontiki_config::ApiSettings;
use kontiki_config::Settings;
use kontiki_fencing::{NodeLease, void_record_patch};
use kontiki_json::Value;
use kontiki_pki::{ClusterKeys, Revocation, RotationPhase, ca};
use kontiki_raft::Store;
use kontiki_reconcile::CallError;
use kontiki_storage::direct;
use sha2::{Digest, Sha256};

use crate::record::{ClusterState, Epoch, Record, RecordStore, StolenKeys, UpgradeRequest};

/// What a restore says on a machine without the files of a master.
pub const NOTHING_KEPT: &str = "the master had no files of the cluster, so revocations and key rotations since the snapshot are undone: repeat them";

/// What the first master of an epoch has outside of its store.
#[derive(Debug)]
pub struct MasterMemory {
    /// The keys that it runs with.
    pub keys: ClusterKeys,
    /// The settings that it has started with.
    pub settings: Settings,
    /// `None` if it has no copy of the cluster's revocations.
    pub revocations: Option<Vec<Revocation>>,
}

/// The store at the start of an epoch.
#[derive(Default)]
pub(crate) struct RestoredStore {
    pub(crate) id: String,
    pub(crate) revision: u64,
    pub(crate) config: Option<ClusterConfig>,
    pub(crate) machines: Vec<Machine>,
    pub(crate) revocations: Vec<RevocationObject>,
}

/// A merge patch, which creates its object if that does not exist.
pub(crate) struct ObjectPatch {
    pub(crate) resource: &'static Resource,
    pub(crate) name: String,
    pub(crate) patch: Value,
}

/// Orders the keys of one cluster: it grows by one with each phase of a rotation.
pub fn rotation_step(keys: &ClusterKeys) -> u32 {
    let phase = match keys.rotation_phase() {
        Some(RotationPhase::Issuing) => 0,
        None => 1,
        Some(RotationPhase::Trusting) => 2,
    };
    keys.trust().generation * 3 + phase
}

/// The keys of a restored master. Workers and clients have the later CAs, and a retired one must
/// stay retired.
pub fn keys_to_keep<'a>(own: Option<&'a ClusterKeys>, saved: &'a ClusterKeys) -> &'a ClusterKeys {
    own.filter(|own| rotation_step(own) >= rotation_step(saved))
        .unwrap_or(saved)
}

/// Whether a CA that the earlier keys trust may have been stolen. The retirement of a stolen CA
/// ends the chain of cross-signed certificates.
pub fn may_be_stolen(earlier: &ClusterKeys, later: &ClusterKeys) -> bool {
    let trusts_former = earlier.rotation_phase() == Some(RotationPhase::Issuing);
    let oldest_trusted = earlier.trust().generation - u32::from(trusts_former);
    let rotations = later.trust().generation.saturating_sub(oldest_trusted);
    ca::public_key_pins(&later.cross_signing_cas_pem()).len() < rotations as usize
}

/// The record of the new epoch, and the changes of objects that have to precede it.
pub(crate) fn plan(
    mut record: Record,
    store: &RestoredStore,
    master: &MasterMemory,
    now: Timestamp,
) -> (Record, Vec<ObjectPatch>) {
    let mut notes = vec![format!("restored or recovered at {}", time_text(now))];
    let (old, keys) = (record.current.clone(), &master.keys);
    if old.keys != *keys {
        notes.push("the CAs of the master are kept".to_owned());
        // The stored request is for earlier keys. Only a rotation that has begun goes on.
        let is_under_way = keys.rotation_phase() == Some(RotationPhase::Trusting);
        record.rotation = is_under_way.then(|| {
            let request = record.rotation.clone();
            request.filter(|r| !r.retires).unwrap_or_default()
        });
    }
    if may_be_stolen(&old.keys, keys) {
        notes.push("keys that may be stolen are replaced: save the new recovery file".to_owned());
        record.stolen_keys = Some(StolenKeys {
            retired_at: now,
            has_new_encryption_keys: false,
        });
    }
    // The cluster of the snapshot may still have its virtual IP.
    let address = master.settings.virtual_ip();
    let mut settings = old.settings;
    settings.set(ApiSettings::virtual_ip, &address);
    record.current = ClusterState::new(old.version, settings, old.logins, keys.clone());
    record.cluster.clone_from(&store.id);
    // Machines remember failed attempts, so no number may be used again.
    record.attempt = record.attempt.max(store.revision);
    record.set_rollout(None);
    record.baseline = None;

    let stored = Vec::from_iter(store.revocations.iter().map(RevocationObject::revocation));
    let remembered = master.revocations.iter().flatten();
    let mut patches = Vec::from_iter(
        remembered
            .filter(|r| !stored.contains(r))
            .map(|r| recreate(r, now)),
    );
    notes.push(match master.revocations {
        Some(_) => "the revocations that the master knew are kept".to_owned(),
        None => NOTHING_KEPT.to_owned(),
    });
    let version = &record.current.version;
    patches.extend(store.machines.iter().map(|m| void_status(m, version)));
    let config = store.config.as_ref();
    patches.extend(config.map(|config| ObjectPatch {
        resource: cluster_configs(),
        name: CLUSTER_NAME.to_owned(),
        patch: if config.spec.settings.virtual_ip() == address {
            model!("ClusterConfig", {"status": {"conditions": null}})
        } else {
            // `definitions.txt` does not have the settings.
            let spec = Value::from_iter([(
                "api",
                Value::from_iter([("virtualIP", Value::serialized(&address))]),
            )]);
            model!("ClusterConfig", {"status": {"conditions": null}, "spec": spec})
        },
    }));
    let request = config.and_then(UpgradeRequest::of);
    record.epoch = Some(Epoch {
        revision: store.revision,
        summary: notes.join("; "),
        held_upgrade: request.filter(|r| is_older(version, &r.version)),
    });
    (record, patches)
}

/// Ends the hold if the ClusterConfig has a new request. Returns whether the record has changed.
pub(crate) fn release_held_upgrade(record: &mut Record, config: &ClusterConfig) -> bool {
    let (Some(epoch), request) = (&mut record.epoch, UpgradeRequest::of(config)) else {
        return false;
    };
    let released = epoch
        .held_upgrade
        .take_if(|held| request.as_ref() != Some(&*held));
    released.is_some()
}

/// Withdraws the assignment, which a machine would follow out of turn, and marks the report as
/// outdated. The request to stage keeps the restored release on the machine's disk.
fn void_status(machine: &Machine, version: &str) -> ObjectPatch {
    let report = machine.status.observed.as_ref();
    let observed =
        report.map(|_| model!("Machine.status.observed", {"version": null, "profile": null}));
    ObjectPatch {
        resource: machines(),
        name: machine.metadata.name.clone(),
        patch: model!("Machine", {"status": {
            "assigned": null, "stage": {"version": version, "attempt": ""}, "observed": observed,
        }}),
    }
}

/// The inverse of [`RevocationObject::revocation`]. With its original time of creation, the object
/// spares the certificates that its user has got since.
fn recreate(revocation: &Revocation, now: Timestamp) -> ObjectPatch {
    let reason = "revoked after the state that was restored";
    let (spec, created) = match revocation {
        Revocation::Certificate(fingerprint) => (
            model!("Revocation.spec", {"fingerprint": fingerprint, "reason": reason}),
            now,
        ),
        Revocation::User(user, end) => (
            model!("Revocation.spec", {"user": user, "reason": reason}),
            *end - SignedDuration::from_secs(1),
        ),
    };
    let hash = hex::encode(Sha256::digest(Value::serialized(revocation).to_string()));
    ObjectPatch {
        resource: revocations(),
        name: format!("restored-{}", &hash[..16]),
        patch: model!("Revocation", {
            "apiVersion": API_VERSION, "kind": "Revocation",
            "metadata": {"creationTimestamp": time_text(created), "generation": 1},
            "spec": spec,
        }),
    }
}

/// Begins the epoch, unless the record is already that of this store. The record is written last,
/// so an interrupted call can be repeated.
///
/// # Errors
/// The store is unavailable, or the record cannot be decrypted.
pub async fn begin(records: &RecordStore, master: &MasterMemory) -> Result<(), CallError> {
    let store = &*records.store;
    let Some(record) = records
        .read()
        .await?
        .filter(|r| r.cluster != store.cluster_id())
    else {
        return Ok(());
    };
    let configs = direct::list::<ClusterConfig>(store, cluster_configs());
    let restored = RestoredStore {
        id: store.cluster_id().to_owned(),
        revision: store.applied_revision().0,
        config: configs.map_err(CallError::Refused)?.pop(),
        machines: direct::list(store, machines()).map_err(CallError::Refused)?,
        revocations: direct::list(store, revocations()).map_err(CallError::Refused)?,
    };
    let (mut record, patches) = plan(record, &restored, master, Timestamp::now());
    for object in patches {
        let merged = direct::merge(store, object.resource, ("", &object.name), &object.patch);
        merged.await.map_err(CallError::Refused)?;
    }
    // Since the snapshot, a node may have chosen other witnesses, or stopped its watchdog.
    let leases = direct::list::<NodeLease>(store, known::leases());
    let void = void_record_patch();
    for lease in leases.map_err(CallError::Refused)? {
        if lease.is_annotated() {
            let key = (&*lease.metadata.namespace, &*lease.metadata.name);
            let merged = direct::merge(store, known::leases(), key, &void);
            merged.await.map_err(CallError::Refused)?;
        }
    }
    records.write(&mut record).await
}
