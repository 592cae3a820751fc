//! [`Record`]: the state that the cluster has reached, and the one that it is rolling out. It
//! contains the keys of the CAs, so it is encrypted, and is no object of the API.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use jiff::Timestamp;
use kontiki_api::{ApiError, Reason};
use kontiki_cluster::gate::Baseline;
use kontiki_cluster::{ClusterConfig, Login, Profile, RETRY_ANNOTATION};
use kontiki_config::Settings;
use kontiki_json::Value;
use kontiki_membership::cluster_version;
use kontiki_pki::{ClusterKeys, WrappingKey};
use kontiki_raft::{Op, Precondition, RaftStore, Revision, Store, Txn, TxnOutcome};
use kontiki_reconcile::CallError;
use kontiki_storage::store_error::store_api_error;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

const KEY: &str = "/cluster/record";
/// The first byte of the value.
const FORMAT: u8 = 1;
const PURPOSE: &str = "cluster record";

/// An error of the store or of this master, as one of a call.
pub(crate) fn internal(why: impl std::fmt::Display) -> CallError {
    CallError::Refused(ApiError::internal(why))
}

/// A refusal by this master, as the error of a call.
pub(crate) fn refusal(reason: Reason, why: impl Into<String>) -> CallError {
    CallError::Refused(ApiError::new(reason, why))
}

/// All that the machines get from the cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ClusterState {
    pub(crate) version: String,
    pub(crate) settings: Settings,
    pub(crate) logins: BTreeMap<String, Login>,
    pub(crate) keys: ClusterKeys,
    /// The IDs are stored, so that they are the same for masters of all releases.
    pub(crate) master_profile: String,
    pub(crate) worker_profile: String,
}

impl ClusterState {
    pub(crate) fn new(
        version: String,
        settings: Settings,
        logins: BTreeMap<String, Login>,
        keys: ClusterKeys,
    ) -> ClusterState {
        let mut state = ClusterState {
            version,
            settings,
            logins,
            keys,
            master_profile: String::new(),
            worker_profile: String::new(),
        };
        // With the key in the hash, an ID does not help to guess a password.
        let id = |is_master| {
            let content =
                Value::serialized(&(&state.keys.peer_ca_key_pem, state.profile(is_master)));
            hex::encode(Sha256::digest(content.to_string()))[..16].to_owned()
        };
        (state.master_profile, state.worker_profile) = (id(true), id(false));
        state
    }

    pub(crate) fn with_keys(&self, keys: ClusterKeys) -> ClusterState {
        ClusterState::new(
            self.version.clone(),
            self.settings.clone(),
            self.logins.clone(),
            keys,
        )
    }

    pub(crate) fn profile(&self, is_master: bool) -> Profile {
        let (id, settings) = if is_master {
            (&self.master_profile, self.settings.clone())
        } else {
            (&self.worker_profile, self.settings.for_workers())
        };
        let (mut logins, secrets) = (self.logins.clone(), settings.secrets());
        logins.retain(|name, _| secrets.contains(name));
        Profile {
            id: id.clone(),
            settings,
            logins,
            trust: self.keys.trust(),
            keys: is_master.then(|| self.keys.clone()),
        }
    }
}

/// A change that can still fail.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Rollout {
    pub(crate) target: ClusterState,
    /// The rollout fails unless a changed master receives a request with this user name.
    pub(crate) awaited_user: Option<String>,
}

/// A change of the spec that was undone.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Failure {
    /// Identifies the spec. It is not tried again.
    pub(crate) request: String,
    pub(crate) message: String,
}

/// A change of the release that was undone. It is not tried again for a change of other fields.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FailedUpgrade {
    pub(crate) request: UpgradeRequest,
    pub(crate) message: String,
}

/// What is asked of the CAs.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RotationRequest {
    /// Whether the old CAs are to be retired. Otherwise the rotation stops when the new ones issue.
    pub(crate) retires: bool,
    pub(crate) is_stolen: bool,
    /// When and why the last phase was undone.
    pub(crate) failure: Option<(Timestamp, String)>,
}

/// The keys beside the CAs that a stolen master has had, until they are replaced.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct StolenKeys {
    /// When the stolen CA lost its access.
    pub(crate) retired_at: Timestamp,
    /// Whether those of Secrets and snapshots are new.
    pub(crate) has_new_encryption_keys: bool,
}

/// What the ClusterConfig says about the release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UpgradeRequest {
    pub(crate) version: String,
    retry: Option<String>,
}

impl UpgradeRequest {
    pub(crate) fn of(config: &ClusterConfig) -> Option<UpgradeRequest> {
        Some(UpgradeRequest {
            version: config.spec.version.clone()?,
            retry: config.metadata.annotations.get(RETRY_ANNOTATION).cloned(),
        })
    }
}

/// The time since the last restore or recovery.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Epoch {
    /// The revision at which it began.
    pub(crate) revision: u64,
    /// What was kept from the time after the restored state.
    pub(crate) summary: String,
    /// It is not rolled out until it is made again.
    pub(crate) held_upgrade: Option<UpgradeRequest>,
}

/// The record. A field that a later release adds must not be needed before that release is
/// finalized, as an earlier one drops it.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Record {
    /// The ID of the store, which a restore changes.
    pub(crate) cluster: String,
    pub(crate) epoch: Option<Epoch>,
    pub(crate) current: ClusterState,
    pub(crate) rollout: Option<Rollout>,
    /// The health before the rollout. It stays until all machines have the change or are back, so
    /// that the damage of one attempt does not excuse the next.
    pub(crate) baseline: Option<Baseline>,
    pub(crate) failure: Option<Failure>,
    pub(crate) failed_upgrade: Option<FailedUpgrade>,
    pub(crate) rotation: Option<RotationRequest>,
    pub(crate) stolen_keys: Option<StolenKeys>,
    /// Grows when a rollout begins, and when it is undone.
    pub(crate) attempt: u64,
    /// The cluster version.
    pub(crate) finalized: String,
    /// The snapshot before the last upgrade.
    pub(crate) snapshot: Option<String>,
    #[serde(skip)]
    pub(crate) revision: u64,
}

impl Record {
    /// The record of a new cluster.
    pub(crate) fn new(cluster: String, current: ClusterState) -> Record {
        Record {
            cluster,
            epoch: None,
            finalized: current.version.clone(),
            current,
            rollout: None,
            baseline: None,
            failure: None,
            failed_upgrade: None,
            rotation: None,
            stolen_keys: None,
            attempt: 0,
            snapshot: None,
            revision: 0,
        }
    }

    /// The state that the machines should run: that of the rollout, or else the current one.
    pub(crate) fn target(&self) -> &ClusterState {
        self.rollout.as_ref().map_or(&self.current, |r| &r.target)
    }

    /// The state that has the profile with this ID.
    pub(crate) fn state_of(&self, id: &str, is_master: bool) -> Option<&ClusterState> {
        [&self.current, self.target()]
            .into_iter()
            .find(|state| match is_master {
                true => state.master_profile == id,
                false => state.worker_profile == id,
            })
    }

    /// Whether the rollout is a phase of a CA rotation.
    pub(crate) fn is_rotating(&self) -> bool {
        self.target().keys != self.current.keys
    }

    pub(crate) fn changes_virtual_ip(&self) -> bool {
        self.target().settings.virtual_ip() != self.current.settings.virtual_ip()
    }

    /// Begins another rollout, or with `None` returns the machines to the current state.
    pub(crate) fn set_rollout(&mut self, rollout: Option<Rollout>) {
        self.rollout = rollout;
        self.attempt += 1;
    }

    /// The release that the spec has asked for since before the last restore.
    pub(crate) fn held_upgrade(&self) -> Option<&UpgradeRequest> {
        self.epoch.as_ref()?.held_upgrade.as_ref()
    }
}

/// Reads and writes the record.
#[derive(Clone)]
pub struct RecordStore {
    pub(crate) store: Arc<RaftStore>,
    key: WrappingKey,
}

impl RecordStore {
    /// The record in this store, for a master with the keys of these peer CAs.
    ///
    /// # Errors
    /// The keys are not usable.
    pub fn new(
        store: Arc<RaftStore>,
        peer_ca_keys_pem: &[String],
    ) -> Result<RecordStore, kontiki_pki::Error> {
        let key = WrappingKey::derive(peer_ca_keys_pem, PURPOSE)?;
        Ok(RecordStore { store, key })
    }

    /// The newest record; `None` until the first leader has written one.
    pub(crate) async fn read(&self) -> Result<Option<Record>, CallError> {
        let unavailable = |e| CallError::Refused(store_api_error(&e));
        self.store.read_index().await.map_err(unavailable)?;
        let Some(stored) = self.store.get(KEY.as_bytes(), None).map_err(unavailable)? else {
            return Ok(None);
        };
        let encrypted = stored
            .value
            .strip_prefix(&[FORMAT])
            .ok_or_else(|| internal("the cluster's record has the format of a later release"))?;
        let text = self.key.decrypt(PURPOSE.as_bytes(), encrypted);
        let text = text.map_err(|_| {
            internal("the cluster's record was encrypted by masters with another peer-ca.key")
        })?;
        let record = serde_json::from_slice(&text).map_err(internal)?;
        Ok(Some(Record {
            revision: stored.mod_revision.0,
            ..record
        }))
    }

    /// Writes the record and the cluster version, unless the record has changed since it was read.
    pub(crate) async fn write(&self, record: &mut Record) -> Result<(), CallError> {
        let encrypted = self.key.encrypt(
            PURPOSE.as_bytes(),
            Value::serialized(&record).to_string().as_bytes(),
        );
        let value = [vec![FORMAT], encrypted.map_err(internal)?].concat();
        let put = |key: &'static str, value: Vec<u8>| Op::Put {
            key: Bytes::from(key),
            value: value.into(),
            ttl: None,
        };
        let txn = Txn {
            preconditions: vec![Precondition::ModRevision {
                key: Bytes::from(KEY),
                revision: Revision(record.revision),
            }],
            ops: vec![
                put(KEY, value),
                put(cluster_version::KEY, record.finalized.clone().into_bytes()),
            ],
        };
        let outcome = self.store.txn(txn).await;
        let outcome = outcome.map_err(|e| CallError::Refused(store_api_error(&e)))?;
        let TxnOutcome::Committed { revision, .. } = outcome else {
            let why = "another change of the cluster came first; try again";
            return Err(refusal(Reason::Conflict, why));
        };
        record.revision = revision.0;
        Ok(())
    }

    /// The profile with this ID, if the cluster has it or is rolling it out.
    ///
    /// # Errors
    /// There is none, or the store is unavailable.
    pub async fn profile(&self, id: &str, is_master: bool) -> Result<Profile, CallError> {
        let record = self.read().await?;
        let state = record.as_ref().and_then(|r| r.state_of(id, is_master));
        let found = state.map(|state| state.profile(is_master));
        found.ok_or_else(|| refusal(Reason::NotFound, format!("the profile {id} is not in use")))
    }

    /// The profile for a machine that has none yet.
    ///
    /// # Errors
    /// The store is unavailable.
    pub async fn first_profile(&self, is_master: bool) -> Result<Option<Profile>, CallError> {
        Ok(self
            .read()
            .await?
            .map(|record| record.current.profile(is_master)))
    }
}
