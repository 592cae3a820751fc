//! Reads what the disk of a node holds, and decides from it how a master opens its store: for a new
//! cluster, for a join, or again after a restart.

use std::path::{Path, PathBuf};

use kontiki_pki::{PeerKeyFiles, Pki};
use kontiki_raft::DirectoryOwner;

use crate::error::MembershipError;
use crate::record::{MembershipRecord, MembershipStage};

/// The CA of the Raft peers. Only Kontiki creates this file, never the administrator.
const PEER_CA: &str = "peer-ca.crt";

/// The directories in which a node keeps its state.
#[derive(Clone, Debug)]
pub struct NodeDirs {
    /// `--data-dir`.
    pub data: PathBuf,
    /// `--config-dir`.
    pub config: PathBuf,
}

impl NodeDirs {
    /// The directory of the store.
    pub fn store(&self) -> PathBuf {
        self.data.join("store")
    }

    /// The store's list of the masters, which outlasts the loss of its directory.
    pub fn store_peers(&self) -> PathBuf {
        self.data.join("masters")
    }

    /// The directory of the cluster's keys and of this node's certificates.
    pub fn pki(&self) -> PathBuf {
        self.config.join("pki")
    }

    /// The copies of this master's [`kontiki_pki::PeerKey`].
    pub fn peer_key_files(&self) -> PeerKeyFiles {
        PeerKeyFiles {
            encrypted: self.data.join("peer.key"),
            plain: self.pki().join("peer.key"),
        }
    }

    /// The recovery file, with the keys of snapshots.
    pub fn recovery_file(&self) -> PathBuf {
        kontiki_migrations::directories::recovery_file(&self.pki())
    }
}

/// The cluster state found on the disk of a node.
#[derive(Debug)]
pub struct DiskState {
    /// The cluster member that the store's directory belongs to.
    pub stored_member: Option<DirectoryOwner>,
    /// The cluster's keys, if they are complete.
    pub pki: Option<Pki>,
    /// The file `cluster.json`, which records how far this node has joined its cluster.
    pub membership: Option<MembershipRecord>,
}

impl DiskState {
    /// Reads the state of the disk, without changes.
    ///
    /// # Errors
    /// Files are damaged, belong to another program, or have a newer format version.
    pub fn read(dirs: &NodeDirs) -> Result<DiskState, MembershipError> {
        let store = kontiki_raft::directory_owner(&dirs.store())?;
        let dir = dirs.pki();
        let pki = match Pki::load(&dir) {
            // An administrator can provide the CA of a new cluster. With a peer CA the keys belong
            // to an existing cluster, and are incomplete.
            Err(kontiki_pki::Error::IncompletePair { .. })
                if store.is_none() && !dir.join(PEER_CA).exists() =>
            {
                None
            }
            other => other?,
        };
        Ok(DiskState {
            stored_member: store,
            pki,
            membership: MembershipRecord::read(&dirs.data)?,
        })
    }

    /// The membership stage.
    pub fn stage(&self) -> Option<&MembershipStage> {
        self.membership.as_ref().map(|r| &r.stage)
    }

    /// Whether this node is a master that has finished joining.
    pub fn is_joined_master(&self) -> bool {
        let is_joining = matches!(self.stage(), Some(MembershipStage::Joining { .. }));
        self.stored_member
            .as_ref()
            .is_some_and(|s| s.has_complete_database)
            && !is_joining
    }

    /// Whether this is a master whose store is lost, and is replaced by that of the others when it
    /// is opened.
    pub fn repairs_lost_store(&self, dirs: &NodeDirs) -> bool {
        self.stored_member.is_none()
            && self.pki.is_some()
            && self.stage() == Some(&MembershipStage::Member)
            && kontiki_raft::can_replace_lost_directory(&dirs.store_peers())
    }

    /// How a master with this disk opens its store.
    ///
    /// # Errors
    /// The store, the keys and the record do not fit together.
    pub fn open_mode(&self, dirs: &NodeDirs) -> Result<OpenMode, MembershipError> {
        if self.repairs_lost_store(dirs) {
            return Ok(OpenMode::Existing);
        }
        let store = self.stored_member.as_ref();
        open_mode(
            store,
            self.pki.is_some(),
            self.stage(),
            &dirs.data,
            &dirs.pki(),
        )
    }
}

/// How the store is opened.
#[derive(Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// As the first member of a new cluster.
    NewCluster,
    /// As a new member of a cluster.
    Join {
        /// The id of the cluster.
        cluster: String,
        /// The peer addresses of its masters.
        seeds: Vec<String>,
    },
    /// As the member that it holds, or as the replacement of that member.
    Existing,
}

/// Decides how to open the store from the state of the disk. `data_dir` and `pki_dir` are used in
/// error messages.
fn open_mode(
    store: Option<&DirectoryOwner>,
    has_keys: bool,
    stage: Option<&MembershipStage>,
    data_dir: &Path,
    pki_dir: &Path,
) -> Result<OpenMode, MembershipError> {
    let (data, pki) = (data_dir.to_owned(), pki_dir.to_owned());
    let is_ready = store.is_some_and(|s| s.has_complete_database);
    match stage {
        // The store may exist already, without the cluster having added this member.
        Some(MembershipStage::Joining { cluster, seeds }) if has_keys => Ok(OpenMode::Join {
            cluster: cluster.clone(),
            seeds: seeds.clone(),
        }),
        _ if is_ready && has_keys => Ok(OpenMode::Existing),
        _ if is_ready => Err(MembershipError::KeysLost { data, pki }),
        Some(MembershipStage::Joining { .. }) => Err(MembershipError::JoinWithoutKeys(data)),
        Some(MembershipStage::Member) => Err(MembershipError::StoreLost(data)),
        Some(MembershipStage::Worker { node, .. }) => Err(MembershipError::IsWorker {
            data,
            node: node.clone(),
        }),
        // An earlier start was interrupted while it created a new cluster.
        Some(MembershipStage::New) => Ok(OpenMode::NewCluster),
        None if has_keys && store.is_none() => Err(MembershipError::KeysWithoutData { data, pki }),
        None => Ok(OpenMode::NewCluster),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mode(
        store_is_ready: Option<bool>,
        has_keys: bool,
        stage: Option<&MembershipStage>,
    ) -> Result<OpenMode, String> {
        let store = store_is_ready.map(|ready| DirectoryOwner {
            cluster: "c".into(),
            node_id: 7,
            has_complete_database: ready,
        });
        let (data, pki) = (Path::new("/data"), Path::new("/pki"));
        open_mode(store.as_ref(), has_keys, stage, data, pki).map_err(|e| e.to_string())
    }

    #[test]
    fn an_interrupted_first_start_is_continued() {
        for (store, has_keys, stage) in [
            (None, false, None),
            (None, false, Some(&MembershipStage::New)),
            (None, true, Some(&MembershipStage::New)),
            (Some(false), true, Some(&MembershipStage::New)),
        ] {
            assert_eq!(mode(store, has_keys, stage), Ok(OpenMode::NewCluster));
        }
        for stage in [
            Some(&MembershipStage::New),
            Some(&MembershipStage::Member),
            // A store that was restored from a snapshot has no record.
            None,
        ] {
            assert_eq!(mode(Some(true), true, stage), Ok(OpenMode::Existing));
        }
    }

    #[test]
    fn an_interrupted_join_is_continued() {
        let joining = MembershipStage::Joining {
            cluster: "c".into(),
            seeds: vec!["192.0.2.1:2380".into()],
        };
        for store in [None, Some(false), Some(true)] {
            let mode = mode(store, true, Some(&joining)).expect("it continues");
            assert!(matches!(mode, OpenMode::Join { cluster, .. } if cluster == "c"));
        }
        let e = mode(None, false, Some(&joining)).expect_err("no keys");
        assert!(e.contains("join again"), "{e}");
    }

    #[test]
    fn incomplete_members_are_refused_with_the_remedy() {
        let worker = MembershipStage::Worker {
            node: "w1".into(),
            // The masters that the worker joined through, and the most recent list that the cluster
            // published (`known`).
            masters: vec![],
            known: vec![],
            cluster: None,
        };
        for (store, has_keys, stage, want) in [
            (
                Some(true),
                false,
                Some(&MembershipStage::Member),
                "keys are not in /pki",
            ),
            (
                None,
                true,
                Some(&MembershipStage::Member),
                "its store is gone",
            ),
            (
                Some(false),
                true,
                Some(&MembershipStage::Member),
                "its store is gone",
            ),
            (None, true, None, "there is nothing in /data"),
            (None, false, Some(&worker), "with `kontiki agent`"),
        ] {
            let e = mode(store, has_keys, stage).expect_err(want);
            assert!(e.contains(want), "{e}");
        }
    }

    #[test]
    fn incomplete_keys_of_a_cluster_do_not_start_a_new_one() {
        let dir = tempfile::tempdir().expect("a directory");
        let dirs = NodeDirs {
            config: dir.path().join("config"),
            data: dir.path().join("data"),
        };
        let keys = dirs.pki();
        Pki::load_or_create(&keys).expect("made");
        let remove = |file: &str| std::fs::remove_file(keys.join(file)).expect("removed");
        remove("sa.key");
        let e = DiskState::read(&dirs).expect_err("it belonged to a cluster");
        assert!(
            kontiki_base::error_chain(&e).contains("restore it from a backup"),
            "{e:#}"
        );
        // A cluster CA without the peer CA counts as provided by the administrator.
        remove("peer-ca.crt");
        remove("peer-ca.key");
        let disk = DiskState::read(&dirs).expect("a new cluster");
        assert!(disk.pki.is_none());
    }
}
