//! A node and its pods.

use std::fs::File;
use std::io::Write;
use std::net::{IpAddr, TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;
use std::time::Duration;

use rustix::thread::move_into_link_name_space;
use serde_json::{Value, json};
use tempfile::TempDir;

pub(crate) const PLUGIN: &str = env!("CARGO_BIN_EXE_kontiki-cni");
pub(crate) const TIMEOUT: Duration = Duration::from_secs(10);
const STANDARD_DIR: &str = "/usr/lib/cni";

/// It has no name, and ends with the test's process.
pub(crate) struct Namespace {
    file: File,
    pub(crate) id: String,
    /// It is bound once: the child of a concurrent test could still hold a closed one.
    listener: OnceLock<TcpListener>,
}

impl Namespace {
    pub(crate) fn new(id: &str) -> Namespace {
        let mut holder = Command::new("unshare")
            .args(["--net", "sh", "-c", "echo; read _"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("unshare starts");
        let stdout = holder.stdout.as_mut().expect("piped");
        std::io::Read::read_exact(stdout, &mut [0]).expect("root may create a namespace");
        let file = File::open(format!("/proc/{}/ns/net", holder.id())).expect("it runs");
        holder.wait().expect("it ends with its input");
        Namespace {
            file,
            id: id.to_owned(),
            listener: OnceLock::new(),
        }
    }

    pub(crate) fn path(&self) -> String {
        let fd = std::os::fd::AsRawFd::as_raw_fd(&self.file);
        format!("/proc/{}/fd/{fd}", std::process::id())
    }

    pub(crate) fn run<T: Send>(&self, inside: impl FnOnce() -> T + Send) -> T {
        std::thread::scope(|scope| {
            let thread = scope.spawn(|| {
                move_into_link_name_space(self.file.as_fd(), None).expect("a namespace");
                inside()
            });
            thread.join().expect("no panic")
        })
    }

    pub(crate) fn sh(&self, script: &str) -> String {
        let output = self.run(|| Command::new("sh").args(["-ec", script]).output());
        let output = output.expect("sh starts");
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8(output.stdout).expect("text")
    }

    /// The address that port 80 of `server` sees when this namespace connects to `to`.
    pub(crate) fn source_seen_by(&self, server: &Namespace, to: &str) -> Option<String> {
        let bind = || server.run(|| TcpListener::bind("[::]:80").expect("a free port"));
        let listener = server.listener.get_or_init(bind);
        let address = to.parse().expect("an address");
        let _client = self
            .run(|| TcpStream::connect_timeout(&address, TIMEOUT))
            .ok()?;
        let source: IpAddr = listener.accept().expect("a connection").1.ip();
        Some(source.to_canonical().to_string())
    }
}

/// Runs a plugin. An error is its output.
pub(crate) fn execute(command: &mut Command, input: &str) -> Result<Value, Value> {
    let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
    let mut child = child.expect("the plugin starts");
    drop(
        child
            .stdin
            .take()
            .expect("piped")
            .write_all(input.as_bytes()),
    );
    let output = child.wait_with_output().expect("it ends");
    let answer = serde_json::from_slice(&output.stdout).unwrap_or_default();
    if output.status.success() {
        Ok(answer)
    } else {
        Err(answer)
    }
}

pub(crate) struct Node {
    pub(crate) namespace: Namespace,
    /// A host on the node's link: 192.0.2.2 and 2001:db8::2.
    pub(crate) neighbour: Namespace,
    pub(crate) config: Value,
    dir: TempDir,
}

impl Node {
    pub(crate) fn new() -> Node {
        let (namespace, neighbour) = (Namespace::new("node"), Namespace::new("neighbour"));
        namespace.sh(&format!(
            "echo 0 >/proc/sys/net/ipv6/conf/default/accept_dad
            ip link add out0 type veth peer name eth0 netns {}
            echo 1 >/proc/sys/net/ipv6/conf/default/accept_dad
            for ip in 192.0.2.1/24 192.0.2.11/24 2001:db8::1/64; do ip address add $ip dev out0; done
            ip link set lo up; ip link set out0 up
            echo 1 >/proc/sys/net/ipv4/ip_forward; echo 1 >/proc/sys/net/ipv6/conf/all/forwarding",
            neighbour.path()
        ));
        neighbour.sh(
            "echo 0 >/proc/sys/net/ipv6/conf/eth0/accept_dad; ip link set eth0 up
            ip address add 192.0.2.2/24 dev eth0; ip address add 2001:db8::2/64 dev eth0",
        );
        let dir = tempfile::tempdir().expect("a directory");
        let config = json!({
            "cniVersion": "0.4.0", "name": "kontiki", "type": "kontiki-cni", "bridge": "kontiki0",
            "mtu": 1450, "ranges": ["10.244.1.0/24", "fd00:1::/64"], "dataDir": dir.path(),
            "serviceRanges": ["10.96.0.0/12"],
        });
        Node {
            namespace,
            neighbour,
            config,
            dir,
        }
    }

    pub(crate) fn addresses_dir(&self) -> PathBuf {
        self.dir.path().join("kontiki")
    }

    /// The reserved addresses, and the ports of the bridge.
    pub(crate) fn leftovers(&self) -> Vec<String> {
        let files = std::fs::read_dir(self.addresses_dir())
            .into_iter()
            .flatten();
        let names = files.map(|f| f.expect("readable").file_name().display().to_string());
        let links = self.namespace.sh("ip -brief link");
        let ports = links
            .lines()
            .filter(|line| line.starts_with("veth"))
            .map(str::to_owned);
        names
            .filter(|name| name.parse::<IpAddr>().is_ok())
            .chain(ports)
            .collect()
    }

    pub(crate) fn call_program(
        &self,
        program: &Path,
        command: &str,
        (id, namespace): (&str, &str),
        config: &Value,
    ) -> Result<Value, Value> {
        let mut plugin = Command::new(program);
        plugin.envs([
            ("CNI_COMMAND", command),
            ("CNI_CONTAINERID", id),
            ("CNI_NETNS", namespace),
            ("CNI_IFNAME", "eth0"),
            ("CNI_PATH", STANDARD_DIR),
        ]);
        self.namespace
            .run(|| execute(&mut plugin, &config.to_string()))
    }

    /// The node's configuration with further fields.
    pub(crate) fn config_with(&self, fields: &Value) -> Value {
        let mut config = self.config.clone();
        for (name, value) in fields.as_object().into_iter().flatten() {
            config[name] = value.clone();
        }
        config
    }

    pub(crate) fn call(
        &self,
        command: &str,
        pod: &Namespace,
        fields: &Value,
    ) -> Result<Value, Value> {
        let config = self.config_with(fields);
        self.call_program(PLUGIN.as_ref(), command, (&pod.id, &pod.path()), &config)
    }

    pub(crate) fn add(&self, id: &str, fields: &Value) -> (Namespace, Value) {
        let pod = Namespace::new(id);
        let result = self.call("ADD", &pod, fields).expect("ADD");
        (pod, result)
    }

    /// Runs a standard plugin with the configuration of 0.2.0.
    pub(crate) fn call_standard(
        &self,
        plugin: &str,
        command: &str,
        pod: &Namespace,
        fields: &Value,
    ) -> Value {
        let mut config = self.config_with(fields);
        config["type"] = json!(plugin);
        config["isGateway"] = json!(true);
        config["hairpinMode"] = json!(true);
        config["ipam"] = json!({
            "type": "host-local", "dataDir": self.dir.path(),
            "ranges": [[{"subnet": "10.244.1.0/24"}], [{"subnet": "fd00:1::/64"}]],
            "routes": [{"dst": "0.0.0.0/0"}, {"dst": "::/0"}],
        });
        let program = Path::new(STANDARD_DIR).join(plugin);
        self.call_program(&program, command, (&pod.id, &pod.path()), &config)
            .expect(plugin)
    }
}
