//! The file `PEERS`: a copy of the membership outside the database, with which a member finds the
//! others when its database or its marker is damaged.

use std::io;
use std::path::Path;

use kontiki_base::files;
use serde::{Deserialize, Serialize};

use super::{MemberIdentity, read_with_checksum, with_checksum};
use crate::{Member, StoreConfig};

const FILE: &str = "PEERS";

/// The members of a cluster, as one of them last knew them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Peers {
    /// The member that wrote the file.
    pub(crate) owner: MemberIdentity,
    /// The other members, with their ids.
    pub(crate) others: Vec<(u64, Member)>,
    /// Whether the other voters are a quorum without the owner.
    pub(crate) others_are_quorum: bool,
}

impl Peers {
    /// Reads the file; `None` if it is missing or damaged.
    pub(crate) fn read(data_dir: &Path) -> Option<Peers> {
        read_with_checksum(&data_dir.join(FILE))
    }

    /// Reads the [copy](StoreConfig::peers_copy) outside the data directory.
    pub(crate) fn read_copy(config: &StoreConfig) -> Option<Peers> {
        read_with_checksum(config.peers_copy.as_deref()?)
    }

    /// Reads the file, or else its copy, unless that is left from another cluster.
    pub(crate) fn read_either(config: &StoreConfig, cluster: &str) -> Option<Peers> {
        Peers::read(&config.data_dir)
            .or_else(|| Peers::read_copy(config).filter(|copy| copy.owner.cluster == cluster))
    }

    /// Replaces the file and its copy, unless they have these contents.
    pub(crate) fn write(&self, data_dir: &Path, copy: Option<&Path>) -> io::Result<()> {
        let file = data_dir.join(FILE);
        for path in [file.as_path()].into_iter().chain(copy) {
            if read_with_checksum::<Peers>(path).as_ref() != Some(self) {
                files::replace(path, with_checksum(self), 0o600)?;
            }
        }
        Ok(())
    }
}

/// Whether the other members in a [`StoreConfig::peers_copy`] can replace a lost data directory.
pub fn can_replace_lost_directory(peers_copy: &Path) -> bool {
    read_with_checksum::<Peers>(peers_copy).is_some_and(|peers| peers.others_are_quorum)
}
