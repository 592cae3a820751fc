//! Announces a member's new name or address after a restart.
//!
//! The leader cannot reach a member whose address has changed, so the member sends the request to
//! all other members until the leader has updated the membership.

use openraft::async_runtime::WatchReceiver;

use super::Raft;
use super::leader_client::LeaderClient;
use super::membership::MembershipController;
use super::transport::{PeerRequest, PeerResponse, PeerTarget, REMOVED_MEMBER_MESSAGE};
use crate::Member;
use crate::limits::{ANNOUNCE_INTERVAL, MEMBER_CHANGE_TIMEOUT};

/// Announces this member's name and address if they differ from the membership. Never returns.
pub(super) async fn announce_address_change(
    member: &Member,
    leader: &LeaderClient,
    membership: &MembershipController,
) {
    let (raft, own_id) = (&leader.raft, leader.core.identity.node_id);
    while let Some(others) = members_to_inform(raft, own_id, member) {
        if raft.is_leader() {
            membership.update_member(raft, own_id, member.clone()).await;
        }
        for target in others {
            // Asks the leader to record this member's new name and address in the membership.
            let request = PeerRequest::Relocate(member.clone());
            let response = leader
                .transport
                .call(&target, request, MEMBER_CHANGE_TIMEOUT);
            match response.await {
                Ok(PeerResponse::Done) => break,
                // This member was removed from the cluster, so its store is marked as failed.
                Ok(PeerResponse::NotMember) => {
                    leader.core.health.mark_store_failed(REMOVED_MEMBER_MESSAGE);
                }
                // Another member may be the leader.
                Ok(_) | Err(_) => {}
            }
        }
        tokio::time::sleep(ANNOUNCE_INTERVAL).await;
    }
    std::future::pending::<()>().await;
}

/// Returns the other members if the membership has an outdated name or address for this member.
fn members_to_inform(raft: &Raft, own_id: u64, member: &Member) -> Option<Vec<PeerTarget>> {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let membership = metrics.membership_config.membership();
    membership
        .get_node(&own_id)
        .filter(|known| *known != member)?;
    let others = membership.nodes().filter(|(id, _)| **id != own_id);
    let target = |(id, member): (&u64, &Member)| PeerTarget {
        id: *id,
        address: member.address.clone(),
    };
    Some(others.map(target).collect())
}
