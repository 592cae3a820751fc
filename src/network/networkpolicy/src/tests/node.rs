//! Test helpers: network namespaces for a node with three pods and an external host, and
//! NetworkPolicy enforcement against a fake API.

use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::Arc;
use std::sync::mpsc;
use std::thread::JoinHandle;
use std::time::Duration;

use crate::{NetworkPolicies, NetworkPolicyConfig, PoliciesNotEnforced};
use kontiki_api::catalogue::{self, Resource, known};
use kontiki_base::testing::Wait;
use kontiki_base::{DualStack, IpFamily, Tasks};
pub(crate) use kontiki_host::testing::bridge_member_ip as pod_ip;
use kontiki_host::testing::{BridgedHost, NetworkNamespace};
use kontiki_host::{Nft, nft::NftProgram};
use kontiki_json::{Value, json};
use kontiki_reconcile::fake::FakeApi;

/// The time for expected answers and changes. It is long enough for a busy machine.
pub(crate) const DEADLINE: Duration = Duration::from_secs(60);
/// How long to wait for a response before a packet counts as dropped.
pub(crate) const SHORT_TIMEOUT: Duration = Duration::from_millis(300);
pub(crate) const PODS: [&str; 3] = ["a", "b", "c"];

pub(crate) fn policy_resource() -> &'static Resource {
    catalogue::by_name("networking.k8s.io", "v1", "networkpolicies").expect("it exists")
}

/// A node, its pods and an external host. Each answers on the TCP and UDP ports 80 and 8080.
pub(crate) struct TestNode {
    pub(crate) node: NetworkNamespace,
    pub(crate) pods: Vec<NetworkNamespace>,
    pub(crate) external: NetworkNamespace,
    pub(crate) api: FakeApi,
    families: DualStack<IpFamily>,
}

impl TestNode {
    pub(crate) fn new() -> TestNode {
        TestNode::with_families(IpFamily::V4.into())
    }

    /// The pods have IPv4 addresses, and IPv6 addresses if that is one of these families.
    pub(crate) fn with_families(families: DualStack<IpFamily>) -> TestNode {
        let (host, has_ipv6) = (BridgedHost::new(&PODS), families.has_family(IpFamily::V6));
        let mut any = IpAddr::from(Ipv4Addr::UNSPECIFIED);
        if has_ipv6 {
            host.add_ipv6();
            host.external.ip("route add default via 2001:db8::1");
            any = Ipv6Addr::UNSPECIFIED.into();
        }
        let BridgedHost {
            host: node,
            members: pods,
            external,
        } = host;
        external.ip("route add default via 192.0.2.1");
        for namespace in pods.iter().chain([&external]) {
            for port in [80, 8080] {
                serve(namespace, any, port);
            }
        }
        let api = FakeApi::default();
        api.put(
            known::nodes(),
            json!({"metadata": {"name": "n1"}, "spec": {"podCIDRs": ["10.244.0.0/24", "fd00:10:244::/64"]}}),
        );
        api.put(
            known::namespaces(),
            json!({"metadata": {"name": "ns", "labels": {"team": "one"}}}),
        );
        let test_node = TestNode {
            node,
            pods,
            external,
            api,
            families,
        };
        for i in 0..PODS.len() {
            test_node.put_pod(
                i,
                &[pod_ip(i), kontiki_host::testing::bridge_member_ipv6(i)],
            );
        }
        test_node
    }

    /// Writes the object of a pod, which has its name as the label `app`.
    pub(crate) fn put_pod(&self, i: usize, ips: &[IpAddr]) {
        let ips: Vec<Value> = ips.iter().map(|ip| json!({"ip": ip.to_string()})).collect();
        self.api.put(
            known::podaddresses(),
            json!({"metadata": {"name": PODS[i], "namespace": "ns", "labels": {"app": PODS[i]}, "uid": PODS[i]},
                "spec": {"nodeName": "n1", "containers": [{"ports": [{"name": "web", "containerPort": 8080}]}]},
                "status": {"phase": "Running", "podIPs": ips}}),
        );
    }

    /// Writes a policy for the pods with this label `app`.
    pub(crate) fn put_policy_for_app(&self, name: &str, app: &str, spec: &Value) {
        let mut spec = spec.clone();
        spec["podSelector"] = json!({"matchLabels": {"app": app}});
        let object = json!({"metadata": {"name": name, "namespace": "ns"}, "spec": spec});
        self.api.put(policy_resource(), object);
    }

    /// Waits until new connections succeed.
    pub(crate) fn wait_until_reachable(&self, from: &NetworkNamespace, to: &str) {
        WAIT.until_blocking(&format!("{to} is reachable"), || tcp_reaches(from, to));
    }

    /// Waits until new connections fail.
    pub(crate) fn wait_until_unreachable(&self, from: &NetworkNamespace, to: &str) {
        WAIT.until_blocking(&format!("{to} is unreachable"), || !tcp_reaches(from, to));
    }
}

/// Runs TCP and UDP echo servers until the test exits.
fn serve(namespace: &NetworkNamespace, any: IpAddr, port: u16) {
    let (listener, socket) = namespace.run_inside(|| {
        let listener = TcpListener::bind((any, port)).expect("a free port");
        (listener, UdpSocket::bind((any, port)).expect("a free port"))
    });
    namespace.spawn_thread(move || {
        for stream in listener.incoming() {
            let mut stream = stream.expect("accepts");
            std::thread::spawn(move || {
                let mut byte = [0];
                while stream.read_exact(&mut byte).is_ok() && stream.write_all(&byte).is_ok() {}
            });
        }
    });
    namespace.spawn_thread(move || {
        let mut buffer = [0; 16];
        loop {
            let (n, peer) = socket.recv_from(&mut buffer).expect("receives");
            let _gone_client = socket.send_to(&buffer[..n], peer);
        }
    });
}

/// Opens a connection; `None` if the first packet is dropped.
pub(crate) fn connect(from: &NetworkNamespace, to: &str) -> Option<TcpStream> {
    let to: SocketAddr = to.parse().expect("an address");
    match from.run_inside(|| TcpStream::connect_timeout(&to, SHORT_TIMEOUT)) {
        Ok(stream) => Some(stream),
        Err(e) if e.kind() == ErrorKind::TimedOut => None,
        Err(e) => panic!("{to}: {e}"),
    }
}

/// Whether a new TCP connection is answered.
pub(crate) fn tcp_reaches(from: &NetworkNamespace, to: &str) -> bool {
    connect(from, to).is_some_and(|mut stream| gets_echo(&mut stream))
}

/// Whether the server answers on this connection.
pub(crate) fn gets_echo(stream: &mut TcpStream) -> bool {
    let timeout = Some(SHORT_TIMEOUT);
    stream.set_read_timeout(timeout).expect("a setting");
    stream.write_all(b"x").expect("it is sent");
    stream.read_exact(&mut [0]).is_ok()
}

/// Whether a UDP request is answered.
pub(crate) fn udp_reaches(from: &NetworkNamespace, to: &str) -> bool {
    let socket = from.run_inside(|| UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).expect("a port"));
    socket
        .set_read_timeout(Some(SHORT_TIMEOUT))
        .expect("a setting");
    socket.connect(to).expect("an address");
    socket.send(b"x").expect("it is sent");
    socket.recv(&mut [0]).is_ok()
}

pub(crate) const WAIT: Wait = Wait::at_most(DEADLINE).every(Duration::from_millis(1));

type Admission = (
    String,
    Vec<IpAddr>,
    mpsc::Sender<Result<(), PoliciesNotEnforced>>,
);

/// The enforcement on a thread in the node's namespace. It stops on drop; its table stays.
pub(crate) struct Enforcement {
    admissions: Option<mpsc::Sender<Admission>>,
    thread: Option<JoinHandle<()>>,
}

impl Enforcement {
    /// Starts the enforcement, and waits until the policies are programmed.
    pub(crate) fn start(test_node: &TestNode) -> Enforcement {
        let (admissions, requests) = mpsc::channel::<Admission>();
        let (ready, is_ready) = mpsc::channel();
        let (api, families) = (test_node.api.api(), test_node.families);
        let thread = test_node.node.spawn_thread(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build();
            runtime.expect("a runtime").block_on(async {
                let tasks = Tasks::default();
                let nft: Arc<dyn Nft> = Arc::new(NftProgram::open());
                let config = NetworkPolicyConfig {
                    families,
                    ..NetworkPolicyConfig::new("n1")
                };
                let policies = NetworkPolicies::start(
                    config,
                    &kontiki_reconcile::SharedInformerFactory::new(api.clone(), tasks.clone()),
                    &nft,
                    &tasks,
                );
                policies.wait_until_enforced().await;
                ready.send(()).expect("the test waits");
                loop {
                    match requests.try_recv() {
                        Ok((pod, ips, answer)) => {
                            // Waits until the policies are enforced for the pod. Its name is also
                            // its uid.
                            let admitted = policies.admit_pod("ns", &pod, &pod, &ips).await;
                            answer.send(admitted).expect("the test waits");
                        }
                        Err(mpsc::TryRecvError::Empty) => {
                            tokio::time::sleep(Duration::from_millis(1)).await;
                        }
                        Err(mpsc::TryRecvError::Disconnected) => break,
                    }
                }
                tasks.stop().await;
                assert_eq!(tasks.failure(), None);
            });
        });
        is_ready.recv_timeout(DEADLINE).expect("it starts");
        Enforcement {
            admissions: Some(admissions),
            thread: Some(thread),
        }
    }

    /// Admits a new pod with this address, as the kubelet does.
    pub(crate) fn admit(&self, pod: &str, ip: IpAddr) -> Result<(), PoliciesNotEnforced> {
        let (sender, answer) = mpsc::channel();
        let admissions = self.admissions.as_ref().expect("it runs");
        let request = (pod.to_owned(), vec![ip], sender);
        admissions.send(request).expect("it runs");
        answer.recv_timeout(DEADLINE).expect("an answer")
    }
}

impl Drop for Enforcement {
    fn drop(&mut self) {
        self.admissions = None;
        let ended = self.thread.take().map(JoinHandle::join);
        if !std::thread::panicking() {
            assert!(
                matches!(ended, Some(Ok(()))),
                "the enforcement thread ends without a panic"
            );
        }
    }
}
