//! Replaces the data of a damaged or outdated member by that of the others.
//!
//! A member that has forgotten entries or votes must not vote again under its id. So it sets its
//! data aside and joins as a new member, which takes the old one's place once it has caught up.
//! Nothing is changed until a quorum of the others has answered: without one, the damaged data may
//! be the best that is left.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::Instant;

use crate::consensus::connector::PeerConnector;
use crate::consensus::timing::Timing;
use crate::consensus::transport::{
    MemberReport, PeerRequest, PeerResponse, PeerTransport, REMOVED_MEMBER_MESSAGE, call_leader,
};
use crate::datadir::peers::Peers;
use crate::datadir::set_aside::{begin_rejoin, set_aside};
use crate::datadir::sync_count::SyncCountFile;
use crate::datadir::{DataDir, MemberIdentity};
use crate::error::database_error;
use crate::storage::{Db, keys};
use crate::{Member, OpenError, Repair, StoreConfig, directory_owner, platform};

/// How long another member may take to respond.
const PEER_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const LOG_INTERVAL: Duration = Duration::from_secs(30);
/// How often a former member asks for the members, before it counts as removed.
const MEMBERS_ATTEMPTS_MAX: usize = 5;

/// Refuses a database that has lost writes which were synced, and so may have been acknowledged.
pub(crate) fn check_synced_writes(data_dir: &DataDir, db: &Db) -> Result<(), OpenError> {
    let corrupt = |reason| OpenError::CorruptDatabase {
        path: data_dir.database_path(),
        reason,
    };
    let stored: Option<u64> = db
        .get_meta(keys::META_SYNC_COUNT)
        .map_err(|error| corrupt(error.to_string()))?;
    if !data_dir.is_database_complete() {
        return Ok(());
    }
    let unknown = || corrupt("the file SYNCED is damaged, so writes may be lost".to_owned());
    let synced = SyncCountFile::read(data_dir.path()).map_err(|error| {
        let reason = format!("cannot read the file SYNCED: {error}");
        database_error(&data_dir.database_path(), reason)
    })?;
    let synced = synced.ok_or_else(unknown)?;
    match synced.saturating_sub(stored.unwrap_or(0)) {
        0 => Ok(()),
        lost => Err(corrupt(format!(
            "its write-ahead log has lost the last {lost} of the writes that were synced"
        ))),
    }
}

/// Handles an error of opening a store: if it reports damage or loss, waits for a quorum of the
/// other members, and sets the data aside.
///
/// # Errors
/// `error` itself if it is no damage, or if the others can be no quorum.
pub(crate) async fn set_aside_if_damaged(
    error: OpenError,
    config: &StoreConfig,
    connector: &dyn PeerConnector,
) -> Result<Repair, OpenError> {
    let data_dir = config.data_dir.clone();
    let Some((reason, identity, peers)) = find_damage(&error, config) else {
        return Err(error);
    };
    let is_lost = matches!(error, OpenError::Empty { .. });
    let transport = connector.transport(identity.clone(), Arc::new(Timing::new(config)));
    let others = seeds(&peers, config);
    let mut next_log = Instant::now();
    while !has_quorum(&*transport, &others, &config.member).await? {
        if !peers.others_are_quorum {
            return Err(error);
        }
        if Instant::now() >= next_log {
            next_log = Instant::now() + LOG_INTERVAL;
            tracing::error!(
                reason,
                "the store is damaged, and is repaired as soon as the other masters are a quorum. \
                 If too many are lost, run `kontiki recover` on the one with the best disk"
            );
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    let work = move || {
        let set_aside = if is_lost {
            begin_rejoin(&data_dir, &identity)?;
            None
        } else {
            Some(set_aside(&data_dir, &identity, &reason)?)
        };
        tracing::warn!(
            reason,
            ?set_aside,
            "the store is damaged, outdated or lost: this master joins again"
        );
        Ok(Repair { reason, set_aside })
    };
    platform::spawn_blocking(work).await.unwrap_or(Err(error))
}

/// The damage that an error of opening reports, the member that has it, and its peers.
fn find_damage(error: &OpenError, config: &StoreConfig) -> Option<(String, MemberIdentity, Peers)> {
    if let OpenError::Empty { .. } = error {
        let peers = Peers::read_copy(config)?;
        return Some((
            "its directory was lost".to_owned(),
            peers.owner.clone(),
            peers,
        ));
    }
    let reason = error.damage()?.to_owned();
    let owner = directory_owner(&config.data_dir).ok()??;
    let peers = Peers::read_either(config, &owner.cluster)?;
    let identity = MemberIdentity {
        cluster: owner.cluster,
        node_id: owner.node_id,
    };
    Some((reason, identity, peers))
}

/// The addresses through which a repaired member joins again.
pub(crate) fn seeds(peers: &Peers, config: &StoreConfig) -> Vec<String> {
    let listed = peers.others.iter().map(|(_, other)| &other.address);
    let all = listed.chain(&config.peer_hints);
    all.filter(|address| **address != config.member.address)
        .cloned()
        .collect()
}

/// Whether a leader confirms its quorum, to which this stopped member cannot belong.
///
/// # Errors
/// An operator has removed this member.
async fn has_quorum(
    transport: &dyn PeerTransport,
    others: &[String],
    member: &Member,
) -> Result<bool, OpenError> {
    let calls = others
        .iter()
        .map(|other| call_leader(transport, other, PeerRequest::ReadIndex, PEER_TIMEOUT));
    for answer in join_all(calls).await {
        match answer {
            Ok(PeerResponse::ReadIndex(_)) => return Ok(true),
            Ok(PeerResponse::NotMember) if is_replaced(transport, others, member).await => {
                return Ok(true);
            }
            Ok(PeerResponse::NotMember) => {
                let reason = REMOVED_MEMBER_MESSAGE.to_owned();
                return Err(OpenError::NotAdmitted { reason });
            }
            _ => {}
        }
    }
    Ok(false)
}

/// Whether the cluster of a former member has another member with its name, address and key.
pub(crate) async fn is_replaced(
    transport: &dyn PeerTransport,
    others: &[String],
    member: &Member,
) -> bool {
    for _ in 0..MEMBERS_ATTEMPTS_MAX {
        let calls = others
            .iter()
            .map(|other| call_leader(transport, other, PeerRequest::Members, PEER_TIMEOUT));
        for answer in join_all(calls).await {
            if let Ok(PeerResponse::Members(members)) = answer {
                return members.iter().any(|MemberReport { member: listed, .. }| {
                    (&listed.name, &listed.address) == (&member.name, &member.address)
                        && listed.accepts_key(member.key_pin.as_deref())
                });
            }
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    false
}
