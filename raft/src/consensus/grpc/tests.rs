//! Requests of a peer that has the key of the peer CA, as a removed master has, and snapshots
//! on slow links.

use kontiki_pki::{Ca, CertificateProfile};
use openraft::raft::AppendEntriesRequest;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;
use crate::command::RaftCommand;
use crate::storage::ColumnFamily;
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
            .connect(&endpoint, PEER_PING_TIMEOUT, Duration::from_secs(30))
            .unwrap();
        let answer = client.call(transport.envelope(&target, codec::encode(&PeerRequest::Members)));
        assert_eq!(answer.await.is_ok(), is_served);
    }
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_may_be_slow_but_not_stand_still() {
    let pause = SNAPSHOT_STALL_MAX / 2;
    for (taken, expected) in [(100, SNAPSHOT_STALL_MAX), (1000, SNAPSHOT_RESPONSE_TIMEOUT)] {
        let (parts, stalled) = watch_for_stall(futures::stream::iter(0..200));
        let mut parts = std::pin::pin!(parts);
        let receive = parts.as_mut().take(taken);
        let receive = receive.for_each(|_| tokio::time::sleep(pause));
        let begun = tokio::time::Instant::now();
        let ((), waited) = tokio::join!(receive, async { (stalled.await, begun.elapsed()) });
        assert_eq!(waited.0, expected);
        assert!(waited.1 >= pause * 99 + expected, "{waited:?}");
    }
}

/// Reads a snapshot to its end.
struct SnapshotSink;

#[async_trait]
impl Peer for SnapshotSink {
    async fn call(&self, _: tonic::Request<Envelope>) -> Result<tonic::Response<Answer>, Status> {
        Err(Status::unimplemented("only snapshots"))
    }

    async fn install_snapshot(
        &self,
        request: tonic::Request<Streaming<SnapshotPart>>,
    ) -> Result<tonic::Response<Answer>, Status> {
        let mut parts = request.into_inner();
        while parts.message().await?.is_some() {}
        Ok(response(&PeerResponse::Done))
    }
}

/// Forwards one connection, with 5 Mbit/s towards the server.
async fn slow_link(listener: TcpListener, server: SocketAddr) -> io::Result<()> {
    let (mut from_client, mut to_client) = listener.accept().await?.0.into_split();
    let (mut from_server, mut to_server) =
        tokio::net::TcpStream::connect(server).await?.into_split();
    let slow = async {
        let mut buffer = vec![0; 16 << 10];
        while let length @ 1.. = from_client.read(&mut buffer).await? {
            to_server.write_all(&buffer[..length]).await?;
            tokio::time::sleep(Duration::from_nanos(1600) * length as u32).await;
        }
        Ok(())
    };
    tokio::try_join!(slow, tokio::io::copy(&mut from_server, &mut to_client)).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_passes_a_link_on_which_pings_wait_behind_it() {
    let (ca, dir) = (Ca::create("peers").unwrap(), tempfile::tempdir().unwrap());
    let sender = config(&ca, &dir, "m1");
    let (_state_dir, core) = StoreCore::temporary();
    let mut batch = core.state.db.batch();
    let value: Vec<u8> = rand::random_iter().take(2 << 20).collect();
    batch.put(ColumnFamily::Current, "key", value);
    core.state.db.write(batch).unwrap();

    let identity = ca.issue(&CertificateProfile::peer("m2", &[])).unwrap();
    let tls = kontiki_pki::tls::mutual_grpc_server(&identity, ca.cert_pem()).unwrap();
    let server = HttpListener {
        stream_window_bytes: PEER_WINDOW_BYTES,
        ..HttpListener::new(HttpTransport::Tls(Arc::new(tls)))
    };
    let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let link = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let target = PeerTarget {
        id: 0,
        address: link.local_addr().unwrap().to_string(),
    };
    let mut tasks = JoinSet::new();
    tasks.spawn(slow_link(link, socket.local_addr().unwrap()).map(drop));
    tasks.spawn(server.serve(socket, CancellationToken::new(), |peer| {
        peer.set_authenticated();
        let service = PeerServer::new(SnapshotSink);
        move |request| call_grpc(&service, request)
    }));

    let peers = sender.peers.as_ref().unwrap();
    let timing = Timing::new(&StoreConfig {
        // It is also the time for the TLS handshake on a busy machine.
        heartbeat: Duration::from_secs(10),
        ..sender.clone()
    });
    let transport = GrpcTransport::new(core.identity.clone(), peers, Arc::new(timing));
    let sent = transport.send_snapshot(&target, Vote::new(1, 1), &core.snapshots);
    let sent = sent.await;
    assert!(matches!(sent, Ok(PeerResponse::Done)), "{sent:?}");
}
