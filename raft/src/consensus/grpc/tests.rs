//! Requests of a peer that has the key of the peer CA, as a removed master has.

use kontiki_pki::{Ca, CertificateProfile};
use openraft::raft::AppendEntriesRequest;

use super::*;
use crate::command::RaftCommand;
use crate::{Bootstrap, Member, RaftStore, Store, StoreConfig};

fn config(ca: &Ca, dir: &tempfile::TempDir, name: &str) -> StoreConfig {
    let listen = kontiki_base::testing::reserve_tcp_port().unwrap();
    let identity = ca.issue(&CertificateProfile::peer(name, &[])).unwrap();
    StoreConfig {
        member: Member::new(name.to_owned(), listen.to_string()),
        peers: Some(PeerConfig {
            listen,
            ca_pem: ca.cert_pem().to_owned(),
            cert_pem: identity.cert_pem,
            key_pem: identity.key_pem,
        }),
        ..StoreConfig::new(dir.path().join(name), "cluster")
    }
}

async fn call(from: &StoreConfig, node_id: u64, to: &StoreConfig, request: PeerRequest) -> String {
    let identity = MemberIdentity {
        cluster: "cluster".to_owned(),
        node_id,
    };
    let transport = from
        .peers
        .as_ref()
        .unwrap()
        .transport(identity, Arc::new(Timing::new(from)));
    let target = PeerTarget {
        id: 0,
        address: to.member.address.clone(),
    };
    format!(
        "{:?}",
        transport
            .call(&target, request, Duration::from_secs(30))
            .await
    )
}

fn heartbeat(leader: u64) -> PeerRequest {
    PeerRequest::Append(AppendEntriesRequest {
        vote: Vote::new_committed(1000, leader),
        prev_log_id: None,
        entries: Vec::new(),
        leader_commit: None,
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_of_the_peer_ca_does_not_make_a_member() {
    let (ca, dir) = (Ca::create("peers").unwrap(), tempfile::tempdir().unwrap());
    let [first, mut second, thief] = ["m1", "m2", "m3"].map(|name| config(&ca, &dir, name));
    let leader = RaftStore::open(first.clone()).await.unwrap();
    second.bootstrap = Bootstrap::Join(vec![first.member.address.clone()]);
    leader
        .invite(&second.peers.as_ref().unwrap().key_pin().unwrap())
        .await
        .unwrap();
    let follower = RaftStore::open(second.clone()).await.unwrap();
    let (leader_id, follower_id) = (leader.node_id(), follower.node_id());
    let write = || PeerRequest::Propose(Arc::new(RaftCommand::Advance { revisions: 1 }));
    let revision = leader.applied_revision();

    for (from, id, to, request, expected) in [
        (&thief, follower_id, &first, write(), "Err(Rejected"),
        (
            &thief,
            leader_id,
            &second,
            heartbeat(leader_id),
            "Err(Rejected",
        ),
        (&thief, 7, &second, heartbeat(leader_id), "Err(Rejected"),
        (&thief, 7, &second, heartbeat(7), "Ok(NotLeader"),
        (&thief, 7, &first, heartbeat(7), "Ok(NotMember"),
        (&thief, 7, &first, write(), "Ok(NotMember"),
        (
            &thief,
            7,
            &first,
            PeerRequest::Remove(follower_id),
            "Ok(NotMember",
        ),
        (&second, leader_id, &first, write(), "Err(Rejected"),
        (
            &second,
            follower_id,
            &first,
            PeerRequest::Relocate(thief.member.clone()),
            "Err(Rejected",
        ),
    ] {
        let answer = call(from, id, to, request.clone()).await;
        assert!(answer.starts_with(expected), "{request:?}: {answer}");
    }
    assert_eq!(follower.read_index().await.unwrap(), revision);
    assert!(follower.leadership().borrow().term < 1000);
}

#[tokio::test(flavor = "multi_thread")]
async fn another_key_at_the_address_of_a_member_gets_no_request() {
    let (ca, dir) = (Ca::create("peers").unwrap(), tempfile::tempdir().unwrap());
    let [sender, receiver] = ["m1", "m2"].map(|name| config(&ca, &dir, name));
    let _store = RaftStore::open(receiver.clone()).await.unwrap();
    let identity = MemberIdentity {
        cluster: "cluster".to_owned(),
        node_id: 7,
    };
    let transport = GrpcTransport::new(
        identity,
        sender.peers.as_ref().unwrap(),
        Arc::new(Timing::new(&sender)),
    );
    let target = PeerTarget {
        id: 0,
        address: receiver.member.address.clone(),
    };
    for (expected, is_served) in [(&receiver, true), (&sender, false)] {
        let key_pin = expected.peers.as_ref().unwrap().key_pin().ok();
        let endpoint = PeerEndpoint {
            address: target.address.clone(),
            key_pin,
        };
        let mut client = transport
            .connect(&endpoint, Duration::from_secs(30))
            .unwrap();
        let answer = client.call(transport.envelope(&target, codec::encode(&PeerRequest::Members)));
        assert_eq!(answer.await.is_ok(), is_served);
    }
}
