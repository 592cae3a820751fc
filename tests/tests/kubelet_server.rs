//! Tests of the kubelet's HTTPS server with a real containerd: exec, attach, port-forward, logs and
//! statistics.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use futures::{SinkExt, StreamExt};
use http_body_util::{BodyExt, Empty};
use hyper::body::Incoming;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use kontiki_base::{Metrics, Tasks};
use kontiki_containerd::{Containerd, ContainerdConfig, images, pause, teardown};
use kontiki_host::cgroups::KernelCgroups;
use kontiki_json::{Value, json};
use kontiki_kubelet::node::host_stats::KernelStats;
use kontiki_kubelet::node::machine_info::MachineInfo;
use kontiki_kubelet::pod::view::{Pod, PodLister};
use kontiki_kubelet::runtime::cri::{Runtime, v1 as cri};
use kontiki_kubelet::runtime::{labels, logs};
use kontiki_kubelet::server::ServerSources;
use kontiki_kubelet::{KubeletConfig, server};
use kontiki_pki::{Ca, Identity, ca::CertificateProfile, tls};
use kontiki_reconcile::fake::FakeApi;
use kontiki_tests::host::{TEST_HOST_IP, TestHost};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const NODE_NAME: &str = "node1";
const POD_UID: &str = "0b1f3c52-7d5e-4f0a-9a51-3f6c1d2e8b47";
const BUSYBOX: &str = "/bin/busybox";
/// Small, so that the log is soon rotated.
const LOG_BYTES_MAX: u64 = 8192;
const WEB_PORT: u16 = 8123;

/// The pod source of a kubelet that has not synced with the API server yet.
struct UnsyncedPods;

impl PodLister for UnsyncedPods {
    fn list(&self) -> Option<Vec<Arc<Pod>>> {
        None
    }
}

/// A containerd and the kubelet's server. Dropping it removes everything that it has created.
struct KubeletServerFixture {
    dir: tempfile::TempDir,
    containerd: ContainerdConfig,
    cgroup: String,
    executor: tokio::runtime::Runtime,
    tasks: Tasks,
    ca: Ca,
    admin: Identity,
    runtime: Runtime,
    port: u16,
    _host: TestHost,
}

impl KubeletServerFixture {
    fn start() -> Result<KubeletServerFixture> {
        let host = TestHost::enter_new_network_namespace()?;
        let executor = tokio::runtime::Builder::new_multi_thread()
            .enable_all()
            .build()?;
        let dir = tempfile::tempdir()?;
        let containerd = ContainerdConfig::new(&dir.path().join("data"), &dir.path().join("run"));
        let cgroup = format!("/{}", host.name());
        let ca = Ca::create("test")?;
        let admin = ca.issue(&CertificateProfile::client(
            "kube-apiserver-kubelet-client",
            "system:masters",
        ))?;
        let runtime = executor.block_on(async { Runtime::new(&containerd.socket) });
        let tasks = Tasks::default();
        let mut node = KubeletServerFixture {
            dir,
            containerd,
            cgroup,
            executor,
            tasks,
            ca,
            admin,
            runtime,
            port: 0,
            _host: host,
        };
        node.port = node.executor.block_on(async {
            Containerd::start(node.containerd.clone(), &node.tasks).await?;
            images::ensure_pause_image(&node.containerd).await?;
            let identity = node.ca.issue(&CertificateProfile::server(
                NODE_NAME,
                &[NODE_NAME.into()],
                &[TEST_HOST_IP.into()],
            ))?;
            let tls = tls::server(&identity, node.ca.cert_pem(), &["http/1.1"])?;
            let mut config = KubeletConfig::new(NODE_NAME, TEST_HOST_IP.into(), Arc::new(tls));
            config.listen = (TEST_HOST_IP, 0).into();
            config.root_dir = node.dir.path().to_owned();
            config.settings.pod_logs_dir = node.dir.path().join("logs");
            config.settings.container_log_max_size.0 = LOG_BYTES_MAX.cast_signed();
            config.settings.cgroup_root.clone_from(&node.cgroup);
            config.cri_socket.clone_from(&node.containerd.socket);
            let sources = ServerSources {
                volume_jobs: None,
                pods: Arc::new(UnsyncedPods),
                cgroups: Arc::new(KernelCgroups::default()),
                host: Arc::new(KernelStats),
                volume_claims: Arc::default(),
                machine: MachineInfo::detect(node.dir.path()),
                metrics: Metrics::default(),
                probe_metrics: Metrics::default(),
            };
            let api = FakeApi::default().api();
            let address = server::serve(&config, &api, &node.runtime, sources, &node.tasks).await?;
            logs::start_rotation(&config, &node.runtime, Arc::new(UnsyncedPods), &node.tasks);
            Ok::<_, anyhow::Error>(address.port())
        })?;
        Ok(node)
    }

    /// Runs a pod in the host network with a container `c` that executes a shell script. Returns
    /// the container's id.
    async fn run_pod(&self, name: &str, script: &str) -> Result<String> {
        let pod_labels = HashMap::from([
            (labels::POD_NAMESPACE_LABEL.to_owned(), "default".to_owned()),
            (labels::POD_NAME_LABEL.to_owned(), name.to_owned()),
            (labels::POD_UID_LABEL.to_owned(), POD_UID.to_owned()),
        ]);
        let namespaces = cri::NamespaceOption {
            network: cri::NamespaceMode::Node.into(),
            ..Default::default()
        };
        let security = cri::LinuxSandboxSecurityContext {
            namespace_options: Some(namespaces),
            ..Default::default()
        };
        let pod = cri::PodSandboxConfig {
            metadata: Some(cri::PodSandboxMetadata {
                name: name.into(),
                uid: POD_UID.into(),
                namespace: "default".into(),
                attempt: 0,
            }),
            log_directory: self
                .dir
                .path()
                .join(format!("logs/default_{name}_{POD_UID}"))
                .to_string_lossy()
                .into_owned(),
            labels: pod_labels.clone(),
            linux: Some(cri::LinuxPodSandboxConfig {
                cgroup_parent: format!("{}/kubepods/pod{POD_UID}", self.cgroup),
                security_context: Some(security),
                ..Default::default()
            }),
            ..Default::default()
        };
        let request = cri::RunPodSandboxRequest {
            config: Some(pod.clone()),
            runtime_handler: String::new(),
        };
        let pod_sandbox_id = self.runtime.run_pod_sandbox(request).await?.pod_sandbox_id;
        let container_labels = pod_labels
            .into_iter()
            .chain([(labels::CONTAINER_NAME_LABEL.to_owned(), "c".to_owned())]);
        // The pause image, into which the machine's static busybox is mounted.
        let busybox = cri::Mount {
            container_path: BUSYBOX.into(),
            host_path: BUSYBOX.into(),
            readonly: true,
            ..Default::default()
        };
        let config = cri::ContainerConfig {
            metadata: Some(cri::ContainerMetadata {
                name: "c".into(),
                attempt: 0,
            }),
            image: Some(cri::ImageSpec {
                image: pause::IMAGE.into(),
                ..Default::default()
            }),
            command: [BUSYBOX, "sh", "-c", script].map(str::to_owned).into(),
            mounts: vec![busybox],
            labels: container_labels.collect(),
            log_path: "c/0.log".into(),
            linux: Some(cri::LinuxContainerConfig::default()),
            ..Default::default()
        };
        std::fs::create_dir_all(
            self.dir
                .path()
                .join(format!("logs/default_{name}_{POD_UID}/c")),
        )?;
        let request = cri::CreateContainerRequest {
            pod_sandbox_id,
            config: Some(config),
            sandbox_config: Some(pod),
        };
        let container_id = self.runtime.create_container(request).await?.container_id;
        self.runtime
            .start_container(cri::StartContainerRequest {
                container_id: container_id.clone(),
            })
            .await?;
        Ok(container_id)
    }

    async fn connect(&self, identity: Option<&Identity>) -> Result<TlsStream<TcpStream>> {
        let config = tls::client(self.ca.cert_pem(), identity, &["http/1.1"])?;
        let tcp = TcpStream::connect((TEST_HOST_IP, self.port)).await?;
        let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
        Ok(connector
            .connect(std::net::IpAddr::from(TEST_HOST_IP).into(), tcp)
            .await?)
    }

    async fn request(&self, identity: Option<&Identity>, path: &str) -> Result<Response<Incoming>> {
        let io = TokioIo::new(self.connect(identity).await?);
        let (mut sender, conn) = hyper::client::conn::http1::handshake(io).await?;
        tokio::spawn(conn);
        let request = Request::get(path)
            .header("host", NODE_NAME)
            .body(Empty::<Bytes>::new())?;
        Ok(sender.send_request(request).await?)
    }

    /// The status code and body of a response.
    async fn get(&self, path: &str) -> Result<(u16, String)> {
        let response = self.request(Some(&self.admin), path).await?;
        let code = response.status().as_u16();
        Ok((
            code,
            String::from_utf8(response.into_body().collect().await?.to_bytes().to_vec())?,
        ))
    }

    async fn websocket(
        &self,
        path: &str,
        protocols: &str,
    ) -> Result<WebSocketStream<TlsStream<TcpStream>>> {
        let mut request =
            format!("wss://{TEST_HOST_IP}:{}{path}", self.port).into_client_request()?;
        request
            .headers_mut()
            .insert("sec-websocket-protocol", protocols.parse()?);
        let io = self.connect(Some(&self.admin)).await?;
        let (ws, response) = tokio_tungstenite::client_async(request, io).await?;
        let negotiated = response
            .headers()
            .get("sec-websocket-protocol")
            .and_then(|p| p.to_str().ok());
        ensure!(
            negotiated == protocols.split(',').next(),
            "negotiated {negotiated:?}"
        );
        Ok(ws)
    }

    /// Executes a command in the container of pod `web`, and sends `input` as WebSocket messages.
    /// The first byte of a message is its channel: 0 stdin, 1 stdout, 2 stderr, 3 status, 4
    /// terminal size; 255 closes the channel named by the second byte.
    async fn exec(&self, flags: &str, command: &[&str], input: Vec<Vec<u8>>) -> Result<ExecOutput> {
        let escaped = |c: &&str| c.bytes().map(|b| format!("%{b:02X}")).collect::<String>();
        let command: String = command
            .iter()
            .map(|c| format!("&command={}", escaped(c)))
            .collect();
        let path = format!("/exec/default/web/c?{flags}{command}");
        let ws = self
            .websocket(&path, "v5.channel.k8s.io,v4.channel.k8s.io")
            .await?;
        let (mut sink, stream) = ws.split();
        let sending = async move {
            for message in input {
                sink.send(Message::binary(message)).await?;
            }
            Ok::<_, anyhow::Error>(sink)
        };
        let (sent, output) = tokio::join!(
            sending,
            tokio::time::timeout(WAIT_TIMEOUT, read_to_end(stream))
        );
        drop(sent?);
        output.context("the command does not end")?
    }
}

impl Drop for KubeletServerFixture {
    fn drop(&mut self) {
        self.executor.block_on(async {
            self.tasks.stop().await;
            teardown::remove_all(&self.containerd, teardown::ImageCleanup::Remove).await;
        });
        let groups = KernelCgroups::default();
        // Killed processes leave their control group after a moment.
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while kontiki_host::cgroups::Cgroups::remove(&groups, &self.cgroup).is_err()
            && Instant::now() < deadline
        {
            std::thread::park_timeout(Duration::from_millis(50));
        }
    }
}

/// The output and the final `Status` of a command.
#[derive(Debug, Default)]
struct ExecOutput {
    stdout: Vec<u8>,
    stderr: Vec<u8>,
    status: Value,
}

async fn read_to_end<S>(mut stream: S) -> Result<ExecOutput>
where
    S: futures::Stream<Item = Result<Message, tokio_tungstenite::tungstenite::Error>> + Unpin,
{
    let mut output = ExecOutput::default();
    while let Some(message) = stream.next().await {
        match message? {
            Message::Binary(b) => match b.split_first().context("a message has a channel")? {
                (1, data) => output.stdout.extend_from_slice(data),
                (2, data) => output.stderr.extend_from_slice(data),
                (3, data) if !data.is_empty() => output.status = serde_json::from_slice(data)?,
                _ => {}
            },
            Message::Close(frame) => {
                let code = frame.map(|f| u16::from(f.code));
                ensure!(code == Some(1000), "closed with {code:?}");
                return Ok(output);
            }
            _ => {}
        }
    }
    bail!("the connection ended without a closing frame: {output:?}")
}

#[test]
fn the_kubelet_server_works_with_containerd() -> Result<()> {
    let node = KubeletServerFixture::start()?;
    node.executor.block_on(async {
        let web =
            format!("echo good day > /dev/shm/greeting; {BUSYBOX} httpd -p {WEB_PORT} -h /dev/shm");
        let script = format!("{web}; exec {BUSYBOX} sleep 1000");
        let id = node.run_pod("web", &script).await?;
        let mut idle = node.connect(None).await?;
        only_the_api_server_has_access(&node).await?;
        exec_returns_output_and_exit_code(&node).await?;
        concurrent_execs_get_their_own_output(&node).await?;
        stdin_ends_when_the_client_closes_it(&node).await?;
        a_terminal_gets_the_clients_size(&node).await?;
        ports_are_forwarded(&node).await?;
        statistics_have_the_usage_of_containers(&node).await?;
        node.runtime.stop_container(id, 0).await?;
        let after_exit = node
            .exec("output=1", &["/bin/busybox", "true"], vec![])
            .await;
        ensure!(after_exit.is_err(), "a command ran in an exited container");
        logs_are_followed_across_rotation(&node).await?;
        // Idle connections without a client certificate are closed.
        let ended = tokio::time::timeout(WAIT_TIMEOUT, idle.read(&mut [0; 1])).await?;
        ensure!(!matches!(ended, Ok(1..)), "{ended:?}");
        Ok(())
    })
}

async fn only_the_api_server_has_access(node: &KubeletServerFixture) -> Result<()> {
    let other = node.ca.issue(&CertificateProfile::client(
        "system:node:node2",
        "system:nodes",
    ))?;
    let path = "/exec/default/web/c?output=1&command=x";
    let code = async |identity, path| {
        Ok::<_, anyhow::Error>(node.request(identity, path).await?.status().as_u16())
    };
    for path in [
        path,
        "/healthz",
        "/pods",
        "/metrics",
        "/containerLogs/default/web/c",
        "/nothing",
    ] {
        ensure!(
            code(None, path).await? == 401,
            "{path} without a certificate"
        );
        ensure!(
            code(Some(&other), path).await? == 403,
            "{path} by another node"
        );
    }
    ensure!(node.get("/healthz").await?.0 == 200);
    ensure!(node.get("/nothing").await?.0 == 404);
    ensure!(
        node.get("/exec/default/web/c?output=1&command=x").await?.0 == 400,
        "without an upgrade"
    );
    let (code, body) = node.get("/containerLogs/default/none/c").await?;
    ensure!(
        code == 404 && serde_json::from_str::<Value>(&body)?["kind"] == "Status",
        "{code} {body}"
    );
    Ok(())
}

async fn exec_returns_output_and_exit_code(node: &KubeletServerFixture) -> Result<()> {
    let script = "echo to the out; echo to the err >&2; exit 3";
    let output = node
        .exec("output=1&error=1", &[BUSYBOX, "sh", "-c", script], vec![])
        .await?;
    ensure!(
        output.stdout == b"to the out\n" && output.stderr == b"to the err\n",
        "{output:?}"
    );
    ensure!(
        output.status["status"] == "Failure" && output.status["reason"] == "NonZeroExitCode",
        "{output:?}"
    );
    let cause = &output.status["details"]["causes"][0];
    ensure!(
        cause["reason"] == "ExitCode" && cause["message"] == "3",
        "{output:?}"
    );
    let output = node.exec("output=1", &[BUSYBOX, "true"], vec![]).await?;
    ensure!(output.status["status"] == "Success", "{output:?}");
    Ok(())
}

async fn concurrent_execs_get_their_own_output(node: &KubeletServerFixture) -> Result<()> {
    let echo = async |number: u32| {
        let text = number.to_string();
        let output = node
            .exec("output=1", &[BUSYBOX, "echo", "-n", &text], vec![])
            .await?;
        ensure!(output.stdout == text.as_bytes(), "{number}: {output:?}");
        Ok(())
    };
    futures::future::try_join_all((0..30).map(echo))
        .await
        .map(drop)
}

async fn stdin_ends_when_the_client_closes_it(node: &KubeletServerFixture) -> Result<()> {
    let blocks = (0..64_u8).map(|i| [&[0][..], &vec![i; 16 << 10]].concat());
    let sent: Vec<Vec<u8>> = blocks.chain([vec![255, 0]]).collect();
    let output = node
        .exec("input=1&output=1", &[BUSYBOX, "cat"], sent)
        .await?;
    let want: Vec<u8> = (0..64_u8).flat_map(|i| vec![i; 16 << 10]).collect();
    ensure!(
        output.stdout == want,
        "{} bytes came back",
        output.stdout.len()
    );
    ensure!(output.status["status"] == "Success", "{:?}", output.status);
    Ok(())
}

async fn a_terminal_gets_the_clients_size(node: &KubeletServerFixture) -> Result<()> {
    let size = [&[4][..], br#"{"Width":132,"Height":43}"#].concat();
    let line = [&[0][..], b"go\n"].concat();
    // The runtime sets the size after it has started the program, so the script waits for it.
    let script = "read x; n=0; \
        until /bin/busybox stty size | /bin/busybox grep '43 132' || [ $n = 200 ]; do n=$((n+1)); /bin/busybox sleep 0.05; done; \
        /bin/busybox tty; exit 7";
    let output = node
        .exec(
            "input=1&output=1&error=1&tty=1",
            &[BUSYBOX, "sh", "-c", script],
            vec![size, line],
        )
        .await?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    ensure!(
        text.contains("43 132") && text.contains("/dev/pts/"),
        "{text}"
    );
    ensure!(
        output.status["details"]["causes"][0]["message"] == "7",
        "{output:?}"
    );
    Ok(())
}

async fn ports_are_forwarded(node: &KubeletServerFixture) -> Result<()> {
    let path = format!("/portForward/default/web?port={WEB_PORT}");
    let mut ws = node.websocket(&path, "v4.channel.k8s.io").await?;
    for channel in [0, 1] {
        let first = ws
            .next()
            .await
            .context("no message with the port")??
            .into_data();
        ensure!(
            first[..] == [&[channel][..], &WEB_PORT.to_le_bytes()].concat(),
            "{first:?}"
        );
    }
    ws.send(Message::binary(
        [&[0][..], b"GET /greeting HTTP/1.0\r\n\r\n"].concat(),
    ))
    .await?;
    let mut answer = Vec::new();
    while let Some(Ok(Message::Binary(b))) = ws.next().await {
        ensure!(b[0] == 0, "{}", String::from_utf8_lossy(&b[1..]));
        answer.extend_from_slice(&b[1..]);
    }
    let answer = String::from_utf8(answer)?;
    ensure!(
        answer.starts_with("HTTP/1.") && answer.ends_with("good day\n"),
        "{answer}"
    );

    let mut ws = node
        .websocket("/portForward/default/web?port=1", "v4.channel.k8s.io")
        .await?;
    let mut refused = String::new();
    while let Some(Ok(Message::Binary(b))) = ws.next().await {
        if b[0] == 1 && b.len() > 3 {
            refused.push_str(&String::from_utf8_lossy(&b[1..]));
        }
    }
    ensure!(refused.contains("refused"), "{refused:?}");
    Ok(())
}

async fn statistics_have_the_usage_of_containers(node: &KubeletServerFixture) -> Result<()> {
    let (code, body) = node.get("/stats/summary").await?;
    let summary: Value = serde_json::from_str(&body)?;
    ensure!(
        code == 200 && summary["node"]["memory"]["workingSetBytes"].as_u64() > Some(0),
        "{body}"
    );
    // Upstream's resource monitor reads these of the node and of both daemons.
    let (system, whole) = (&summary["node"]["systemContainers"], &summary["node"]);
    ensure!(
        system[0]["name"] == "kubelet" && system[1]["name"] == "runtime",
        "{body}"
    );
    for stats in [whole, &system[0], &system[1]] {
        let memory = ["usageBytes", "workingSetBytes", "rssBytes"];
        ensure!(
            memory
                .iter()
                .all(|name| stats["memory"][name].as_u64() > Some(0))
                && stats["cpu"]["usageNanoCores"].is_u64(),
            "{stats}"
        );
    }
    let pod = &summary["pods"][0];
    ensure!(
        pod["podRef"] == json!({"name": "web", "namespace": "default", "uid": POD_UID}),
        "{body}"
    );
    ensure!(
        pod["containers"][0]["name"] == "c"
            && pod["containers"][0]["memory"]["workingSetBytes"].as_u64() > Some(0),
        "{body}"
    );
    let (_, metrics) = node.get("/metrics/resource").await?;
    ensure!(
        metrics.contains(
            "container_cpu_usage_seconds_total{container=\"c\",namespace=\"default\",pod=\"web\"}"
        ),
        "{metrics}"
    );
    let (_, metrics) = node.get("/metrics/cadvisor").await?;
    let of_container = metrics.lines().find(|l| {
        l.starts_with("container_memory_working_set_bytes{container=\"c\"")
            && l.contains("namespace=\"default\",pod=\"web\"")
            && !l.ends_with(" 0")
    });
    ensure!(of_container.is_some(), "{metrics}");
    let (_, running) = node.get("/runningpods/").await?;
    ensure!(
        serde_json::from_str::<Value>(&running)?["items"][0]["metadata"]["name"] == "web",
        "{running}"
    );
    Ok(())
}

async fn logs_are_followed_across_rotation(node: &KubeletServerFixture) -> Result<()> {
    let script = "i=0; while true; do echo line $i; i=$((i+1)); /bin/busybox usleep 20000; done";
    let id = node.run_pod("talker", script).await?;
    let mut attached = node
        .websocket("/attach/default/talker/c?output=1", "v5.channel.k8s.io")
        .await?;
    let mut text = String::new();
    while text.lines().count() < 3 {
        let message = tokio::time::timeout(WAIT_TIMEOUT, attached.next())
            .await?
            .context("attached")??;
        let Message::Binary(b) = message else {
            continue;
        };
        text.push_str(std::str::from_utf8(&b[1..])?);
    }
    ensure!(text.starts_with("line "), "{text}");
    drop(attached);
    let path = "/containerLogs/default/talker/c";
    let mut following = node
        .request(Some(&node.admin), &format!("{path}?follow=true"))
        .await?
        .into_body();
    let dir = node
        .dir
        .path()
        .join(format!("logs/default_talker_{POD_UID}/c"));
    let rotated = || {
        std::fs::read_dir(&dir).map(|d| {
            d.flatten()
                .any(|f| f.file_name().to_string_lossy().starts_with("0.log."))
        })
    };
    let (mut text, mut stopped) = (String::new(), false);
    let mut rotated_at_line = None;
    let deadline = Instant::now() + WAIT_TIMEOUT;
    // The response ends when the container is stopped below, after the rotation.
    while let Some(frame) = tokio::time::timeout(WAIT_TIMEOUT, following.frame())
        .await
        .context("no new log lines")?
    {
        if let Some(data) = frame?.data_ref() {
            text.push_str(std::str::from_utf8(data)?);
        }
        ensure!(Instant::now() < deadline, "the log was not rotated");
        let lines = text.lines().count();
        if rotated_at_line.is_none() && rotated()? {
            rotated_at_line = Some(lines);
        }
        // Some more lines, so that the new file has the end of the log, which is read below.
        if !stopped && rotated_at_line.is_some_and(|at| lines > at + 10) {
            node.runtime.stop_container(id.clone(), 0).await?;
            stopped = true;
        }
    }
    ensure!(stopped, "the log ended before its container");
    let lines = text.lines().count();
    ensure!(lines > 100, "{lines} lines");
    for (i, line) in text.lines().enumerate() {
        ensure!(line == format!("line {i}"), "line {i} is {line:?}");
    }
    let (_, tail) = node
        .get(&format!("{path}?tailLines=2&timestamps=true"))
        .await?;
    let last: Vec<&str> = tail.lines().collect();
    ensure!(
        last.len() == 2 && last[1].ends_with(&format!("Z line {}", lines - 1)),
        "{tail}"
    );
    let (_, limited) = node
        .get(&format!("{path}?tailLines=1&limitBytes=4"))
        .await?;
    ensure!(limited == "line", "{limited}");
    Ok(())
}
