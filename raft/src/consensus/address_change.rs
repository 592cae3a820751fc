//! Announces a member's new name or address after a restart.
//!
//! The leader cannot reach a member whose address has changed, so the member sends the request to
//! all other members until the leader has updated the membership. If a majority has moved there is
//! no leader. So members first exchange the addresses that they know, which lets them elect one.

use futures::future::join_all;
use openraft::async_runtime::WatchReceiver;

use super::leader_client::LeaderClient;
use super::membership::MembershipController;
use super::transport::{PeerRequest, PeerResponse, PeerTarget};
use crate::Member;
use crate::limits::{ANNOUNCE_INTERVAL, MEMBER_CHANGE_TIMEOUT};

const KEY_LOST_MESSAGE: &str = "this master has lost the key by which the others know it: restore its file peer.key, or run `kontiki reset` and join it again";

/// Announces this member's name, address and key if they differ from the membership. `hints` are
/// further addresses at which members may be. Never returns.
pub(super) async fn announce_address_change(
    member: &Member,
    hints: &[String],
    leader: &LeaderClient,
    membership: &MembershipController,
) {
    let (raft, own_id) = (&leader.raft, leader.core.identity.node_id);
    while let Some(listed) = listed_member(leader).filter(|listed| listed != member) {
        if !listed.accepts_key(member.key_pin.as_deref())
            && member.key_pin.is_some()
            && !leader.other_members().is_empty()
        {
            leader.core.health.mark_store_failed(KEY_LOST_MESSAGE);
            break;
        }
        if raft.is_leader() {
            membership.update_member(raft, own_id, member.clone()).await;
        }
        exchange_addresses(leader, &member.address, hints).await;
        for target in leader.other_members() {
            // Asks the leader to record this member's new name and address in the membership.
            let request = PeerRequest::Relocate(member.clone());
            let response = leader
                .transport
                .call(&target, request, MEMBER_CHANGE_TIMEOUT);
            match response.await {
                Ok(PeerResponse::Done) => break,
                Ok(PeerResponse::NotMember) => leader.core.health.not_member.cancel(),
                // Another member may be the leader.
                Ok(_) | Err(_) => {}
            }
        }
        tokio::time::sleep(ANNOUNCE_INTERVAL).await;
    }
    std::future::pending::<()>().await;
}

/// This member as the membership has it.
fn listed_member(leader: &LeaderClient) -> Option<Member> {
    let metrics = leader.raft.metrics();
    let metrics = metrics.borrow_watched();
    let membership = metrics.membership_config.membership();
    membership.get_node(&leader.core.identity.node_id).cloned()
}

async fn exchange_addresses(leader: &LeaderClient, own_address: &str, hints: &[String]) {
    // The id 0 accepts any member at the address, which may have been that of another one.
    let known = leader
        .other_members()
        .into_iter()
        .map(|other| other.address);
    let addresses = known.chain(hints.iter().cloned());
    let calls = addresses.map(|address| async move {
        let request = PeerRequest::Locate(own_address.to_owned());
        let target = PeerTarget { id: 0, address };
        let answer = leader.transport.call(&target, request, ANNOUNCE_INTERVAL);
        if let Ok(PeerResponse::Addresses(addresses)) = answer.await {
            for (position, (id, address)) in addresses.iter().enumerate() {
                leader.core.addresses.announce(*id, address, position == 0);
            }
        }
    });
    join_all(calls).await;
}

/// Takes note of a member's new address, and returns the addresses that this member knows.
pub(super) fn locate(
    leader: &LeaderClient,
    own_address: &str,
    (sender, sender_address): (u64, &str),
) -> PeerResponse {
    let others = leader.other_members().into_iter();
    leader.core.addresses.announce(sender, sender_address, true);
    let own = (leader.core.identity.node_id, own_address.to_owned());
    let others = others.map(|other| (other.id, other.address));
    PeerResponse::Addresses(std::iter::once(own).chain(others).collect())
}
