//! [`Operator`]: the parts of a master that the controllers and their endpoints use.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use kontiki_api::Reason;
use kontiki_endpoints::PushedImages;
use kontiki_pki::{ClusterKeys, RevocationList};
use kontiki_pushedimages::ImageClient;
use kontiki_raft::MemberStatus;
use kontiki_reconcile::{Api, CallError, Client};
use kontiki_snapshot::schedule::SnapshotSchedule;
use kontiki_storage::encryption::EncryptedStore;
use kontiki_storage::service_account_keys::ServiceAccountKeys;

use crate::record::{RecordStore, internal, refusal};

/// The source of Events, and the field manager.
pub(crate) const COMPONENT: &str = "kontiki-operator";

/// The parts that exist before the API server starts.
#[allow(missing_docs, reason = "the types describe them")]
pub struct OperatorParts {
    pub node_name: String,
    pub metrics: kontiki_base::Metrics,
    pub records: RecordStore,
    /// The keys that this master runs with.
    pub keys: ClusterKeys,
    pub encryption: Arc<EncryptedStore>,
    pub service_account_keys: Arc<ServiceAccountKeys>,
    pub revocations: RevocationList,
    /// The releases on this master.
    pub images: Arc<PushedImages>,
    /// The releases on any master.
    pub masters: ImageClient,
    /// Returns the keys that may sign a release.
    pub release_keys: Box<dyn Fn() -> String + Send + Sync>,
    /// The directory into which a release is downloaded. It exists only meanwhile.
    pub download_dir: PathBuf,
}

/// A master, as the controllers see it.
pub struct Operator {
    pub(crate) parts: OperatorParts,
    started: OnceLock<(Client, Arc<SnapshotSchedule>)>,
}

impl Operator {
    /// An operator whose endpoints answer 503 until [`Operator::connect`].
    pub fn new(parts: OperatorParts) -> Arc<Operator> {
        Arc::new(Operator {
            parts,
            started: OnceLock::new(),
        })
    }

    /// Adds the parts that need the API server.
    pub fn connect(&self, api: &Arc<dyn Api>, snapshots: Arc<SnapshotSchedule>) {
        self.started
            .get_or_init(|| (Client::new(api.clone(), COMPONENT), snapshots));
    }

    pub(crate) fn started(&self) -> Result<&(Client, Arc<SnapshotSchedule>), CallError> {
        let starting = || refusal(Reason::ServiceUnavailable, "this master is starting");
        self.started.get().ok_or_else(starting)
    }

    pub(crate) async fn members(&self) -> Result<Vec<MemberStatus>, CallError> {
        self.parts.records.store.members().await.map_err(internal)
    }
}
